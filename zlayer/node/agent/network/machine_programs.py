"""Programs of the machine that containers may use, such as a database. Pure.

Many programs listen on 127.0.0.1 only, which containers cannot reach. So the data plane listens at the address of the
DNS service and connects to 127.0.0.1.
"""

from collections.abc import Iterable

from zlayer.config import NodePolicy
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.http_rules import MACHINE
from zlayer.model.edge.routing import Backend, Listener, Route
from zlayer.model.ids import AllocationId
from zlayer.model.machine_grants import with_grants
from zlayer.model.network import FIRST_MACHINE_PORT, MachinePort
from zlayer.node.agent.network.dns import Attached


def machine_ports(
    containers: Iterable[Attached], policy: NodePolicy, listen: dict[int, int]
) -> tuple[MachinePort, ...]:
    """Return which container may use which port: one that its service names and is allowed.

    `listen`: the data plane's port for each one so far. New ports are added, so that no port changes its meaning.
    """
    usable = sorted(
        (attachment.address4, port)
        for assignment, attachment in containers
        for port in assignment.service.network.host_ports
        if port in with_grants(policy, [assignment.service]).host_ports
    )
    for port in (*policy.host_ports, *sorted(port for _, port in usable)):
        listen.setdefault(port, FIRST_MACHINE_PORT + len(listen))
    return tuple(MachinePort(address4, port, listen[port]) for address4, port in usable)


def machine_listeners(address: str, ports: Iterable[MachinePort]) -> tuple[Listener, ...]:
    """Return the data plane's listeners for these ports at `address`."""
    return tuple(
        Listener(
            address=address,
            port=listen,
            internal=True,
            kind="tcp",
            routes=(
                Route(
                    deployment=MACHINE,
                    service=MACHINE,
                    endpoint=str(port),
                    hosts=(),
                    path="/",
                    strip_prefix=False,
                    lb="round_robin",
                    retries=0,
                    timeouts=Timeouts(),
                    max_body_bytes=None,
                    backends=(
                        Backend(
                            allocation=AllocationId(f"machine-{port}"), address4="127.0.0.1", address6="", port=port
                        ),
                    ),
                ),
            ),
        )
        for listen, port in sorted({(entry.listen, entry.port) for entry in ports})
    )
