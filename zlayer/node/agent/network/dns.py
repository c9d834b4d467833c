"""DNS for the containers of this node: the data for the data plane's DNS service, and the name servers in resolv.conf.

Containers use the data plane's DNS service. When it does not run, or a firewall blocks it, they get the machine's own
name servers.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import TypeAlias

from zlayer.base.clock import Clock
from zlayer.config import NetworkConfig
from zlayer.model.allocation import Assignment
from zlayer.model.edge.names import PORT, NamedService, Names, NamesClient
from zlayer.model.edge.routing import Listener
from zlayer.model.network import Attachment, PolicyEndpoint, PolicyService
from zlayer.node.agent.data_plane import Proxy
from zlayer.node.agent.events import NodeEvents
from zlayer.node.agent.network.own_hosts import OwnHosts
from zlayer.node.network import (
    NodeNetwork,
    can_reach_dns,
    machine_ndots,
    machine_resolvers,
    machine_search_domains,
)

DECIDED_S = 5.0
CHECK_EVERY_S = 2.0  # polled: there is no reliable event when the machine's resolv.conf is replaced
PROBE_EVERY_S = 30.0  # pause between two test queries from inside a container

Attached: TypeAlias = tuple[Assignment, Attachment]  # one container of this node


class NodeDns:
    """The DNS settings of one node."""

    def __init__(
        self, config: NetworkConfig, network: NodeNetwork, proxy: Proxy, clock: Clock, events: NodeEvents
    ) -> None:
        service4, service6 = IPv4Network(config.service_prefix4), IPv6Network(config.service_prefix6)
        # The first address of each range; services start with the second.
        self._listen = (str(service4.network_address), str(service6.network_address))
        self._config = config
        self._network = network
        self._proxy = proxy
        self._clock = clock
        self._events = events
        self._resolvers: tuple[str, ...] = ()
        self._own_hosts = OwnHosts(clock)
        self._is_cut_off = False  # a test query from a container was not answered
        self._probed_at = -PROBE_EVERY_S
        self._last_settings: object = None  # the settings at the last check, to detect changes
        self._is_decided = asyncio.Event()  # set once the data plane has reported whether its DNS service runs

    @property
    def address(self) -> str:
        """The IPv4 address of the DNS service, where containers also reach programs of the machine."""
        return self._listen[0]

    def names(self, services: tuple[NamedService, ...], containers: Iterable[Attached]) -> Names:
        """Return all that the data plane needs to answer DNS queries."""
        config = self._config
        clients = [
            NamesClient(
                deployment=assignment.allocation.deployment,
                address4=attachment.address4,
                address6=attachment.address6,
                networks=assignment.networks,
                is_enclosed=not assignment.service.network.internet,
            )
            for assignment, attachment in containers
        ]
        return Names(
            listen=self._listen,
            overlay=(config.overlay_prefix4, config.overlay_prefix6),
            containers=(config.container_prefix4, config.container_prefix6),
            resolvers=self._resolvers,
            clients=tuple(sorted(clients, key=lambda client: client.address4)),
            services=services,
            own_hosts=self._own_hosts.hosts,
        )

    def policy(self) -> PolicyService:
        """Return the firewall rule that lets every container query the DNS service."""
        ports = (PolicyEndpoint("tcp", PORT, for_cluster=True), PolicyEndpoint("udp", PORT, for_cluster=True))
        return PolicyService(address4=self._listen[0], address6=self._listen[1], networks=(), endpoints=ports)

    def note_applied(self) -> None:
        """Record that the data plane has applied the names, or refused them."""
        self._is_decided.set()

    async def nameservers(self) -> tuple[str, ...]:
        """Return the name servers for a container's resolv.conf. Only one address of the DNS service, since some
        programs query every listed server for each name."""
        if not self._is_decided.is_set():  # the process has just started, and the data plane has not reported yet
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DECIDED_S):
                    await self._is_decided.wait()
            self._is_decided.set()  # no report in time: the DNS service does not run
        served_at = self._proxy.names_at()
        return served_at[:1] if served_at and not self._is_cut_off else await self._network.nameservers()

    async def refresh(self, containers: Iterable[Attached]) -> bool:
        """Check the machine's resolvers and whether containers reach the DNS service. Return whether anything
        changed."""
        resolvers, search = machine_resolvers(), (machine_search_domains(), machine_ndots())
        self._resolvers = tuple(address for address in resolvers if address not in self._listen) or self._resolvers
        now = self._clock.now()
        container = next(
            (attachment for assignment, attachment in containers if not assignment.service.is_offline), None
        )
        served_at = self._proxy.names_at()
        if container is not None and served_at and now >= self._probed_at + PROBE_EVERY_S:
            self._probed_at = now
            self._note(is_answered=await can_reach_dns(container.netns, served_at[0]))
        before, self._last_settings = self._last_settings, (self._resolvers, search, self._is_cut_off, served_at)
        return before != self._last_settings

    async def refresh_own_hosts(self, listeners: Sequence[Listener]) -> bool:
        """Check which public hosts the machine's resolvers know by a loopback address. Return whether that changed."""
        before = self._own_hosts.hosts
        await self._own_hosts.refresh(listeners, self._resolvers)
        return before != self._own_hosts.hosts

    def _note(self, *, is_answered: bool) -> None:
        if self._is_cut_off != is_answered:
            return
        self._is_cut_off = not is_answered
        if is_answered:
            self._events.note_node("names-reached", "containers can reach the DNS service again")
            return
        text = (
            f"containers cannot reach the DNS service at {self._listen[0]} port {PORT} and use the machine's name "
            "servers: allow input from zlv* in the firewall, for example `ufw allow in on zlv+`"
        )
        self._events.note_node("names-out-of-reach", text, "warning")
