"""A site with one replica, and the product's decision on each machine whether visitors should avoid it."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace

from histories.failover.simulated_machine import Machine
from histories.virtual_time import VirtualClock
from zlayer.model.allocation import Allocation, Assignment
from zlayer.model.deployment import ImageSpec, Service, Timeouts
from zlayer.model.edge.routing import Listener, Route, Routing
from zlayer.node.agent.network.isolation import Isolation

_ROUTE = Route(
    deployment="site",
    service="web",
    endpoint="http",
    hosts=(),
    path="/",
    strip_prefix=False,
    lb="round_robin",
    retries=0,
    backends=(),
    timeouts=Timeouts(),
    max_body_bytes=None,
)
_ROUTING = Routing(revision=1, listeners=(Listener(address="::", port=80, internal=False, routes=(_ROUTE,)),))
_REPLICA = Assignment(
    allocation=Allocation(id="web", deployment="site", service="web", replica=1, revision=1, workload=""),
    service=Service(name="web", image=ImageSpec(name="web:1")),
)


class SimulatedSite:
    """`find_silent`: returns the machines that the servers have named silent in their last orders to a machine."""

    def __init__(
        self,
        home: Machine,
        machines: dict[str, Machine],
        is_linked: Callable[[Machine, Machine], bool],
        find_silent: Callable[[Machine], set[str]],
    ) -> None:
        self._home, self._machines, self._is_linked, self._find_silent = home, machines, is_linked, find_silent
        self._isolations: dict[str, Isolation] = {}

    def visit(self, name: str) -> tuple[bool, bool]:
        """Return whether the machine is ready, and whether it serves the page."""
        return not self._isolations[name].is_useless, self._is_linked(self._machines[name], self._home)

    async def run(self) -> None:
        await asyncio.gather(*map(self._check_isolation, self._machines.values()))

    async def _check_isolation(self, machine: Machine) -> None:
        others = [one for one in self._machines.values() if one is not machine]

        async def reaches_any() -> bool:
            return any(self._is_linked(machine, other) for other in others)

        replica = SimpleNamespace(
            state=SimpleNamespace(assignment=_REPLICA), status=lambda: SimpleNamespace(is_ready=True, healthy_since=0.0)
        )
        replicas = {"web": replica} if machine is self._home else {}
        isolation = Isolation(replicas, VirtualClock(), machine.fence.servers, SimpleNamespace(disk=None))
        isolation.reaches_any_node = reaches_any
        self._isolations[machine.name] = isolation
        peers = [SimpleNamespace(node=other.name) for other in others]
        while True:
            isolation.orders = SimpleNamespace(routing=_ROUTING, peers=peers, silent=self._find_silent(machine))
            await isolation.turn()
