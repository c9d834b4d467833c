"""How machines join the cluster: join tokens, the enrolment of machines, and the listener that they contact."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial

from zlayer.api import BindAddress, JoinApp, TcpLimits, TcpListener
from zlayer.base.clock import WallClock
from zlayer.config import Config
from zlayer.control import Enrolments, JoinTokens
from zlayer.control.certificates import Certificates
from zlayer.control.members import invite_server
from zlayer.daemon.addresses import advertised, place_of, ranked, with_port
from zlayer.daemon.cluster.host_certificates import HostCertificates
from zlayer.model.cluster import API_NAME, JOIN_PORT, LINK_NAME, LINK_PORT, ClusterSettings
from zlayer.model.ids import NodeId
from zlayer.node.network import Ranges, subnet_numbers, subnets_of_node
from zlayer.security.keys import Leaf
from zlayer.store import AUTHORITY, Tables, WatchCache

LIMITS = TcpLimits(  # the listener is open to machines without any credentials, so its limits are strict
    connections=64,
    of_address=8,
    handshake_s=5.0,
    head_s=10.0,
    idle_s=10.0,
    connection_s=30.0,
    connection_bytes=80 << 10,  # a request has about 2 KiB
)


def container_range(settings: ClusterSettings, number: int) -> str:
    """Return the addresses for containers on the node with this subnet number."""
    return str(subnets_of_node(_ranges(settings), number)[0])


def _slices(settings: ClusterSettings) -> Sequence[int]:
    return subnet_numbers(_ranges(settings))


def _ranges(settings: ClusterSettings) -> Ranges:
    return Ranges(settings.address_range, settings.service_range, settings.ula_prefix)


class EnrolmentService:
    """Opens no port as long as no join token exists. If the API uses the same port, one listener serves both."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        certificates: Certificates,
        node: NodeId,
        config: Config,
        *,
        join_port: int = JOIN_PORT,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._node = node
        self._config = config
        self._certificates = certificates
        self._is_open = False  # whether machines may join; once True it stays True
        self.join_port = join_port
        self.api_place: BindAddress | None = None  # where the API is served; None: not served, or not yet
        self._api_host: str | None = None  # host at which this listener also serves the API; None: it does not
        state, clock, authority = (tables, cache, certificates.sealer), WallClock(), certificates.authority
        self.tokens = JoinTokens(*state, clock, authority=authority, servers=lambda: self._places(join_port))
        self.enrolments = Enrolments(
            *state,
            clock,
            config,
            tokens=self.tokens,
            authority=authority,
            servers=lambda: self._places(LINK_PORT),
            subnet_numbers=_slices,
            invite=partial(invite_server, tables.store),
        )

        async def authority_pem() -> str:
            return (await authority()).trusted_pem

        self.join_app = JoinApp(self.enrolments.join, authority_pem, self.enrolments.readmit)
        self.listener = TcpListener(
            "join",
            self.join_app,
            LIMITS,
            get_address=self._place,
            changed=cache.changed(tables.tokens, tables.nodes),
            certify=self.leaf,
            certify_hosts=self.host_leaves,
            grace_s=config.api.shutdown_grace_s,
        )
        self.turn = self.listener.turn
        self.shown = [self.listener]  # all listeners that present the certificate of `leaf`
        self._host_certificates = HostCertificates(tables, cache, certificates.sealer)
        self._issued_for: object = None  # signing CA and certificates of hosts that the listeners use
        self._certificates_changed = cache.changed(tables.authority, tables.access_providers, tables.certificates)
        self.close = self.listener.close

    def share(self, host: str | None, limits: TcpLimits) -> None:
        """Serve the API on the join listener, too, at `host` and with the API's limits. None: only join requests."""
        self._api_host = host
        self.listener.limits = LIMITS if host is None else limits
        self.listener.recheck()

    async def follow_authority(self) -> None:
        """One turn of a loop: when the signing CA or the certificate of a host has changed, issue new certificates to
        the listeners."""
        await self._certificates_changed.wait()
        signer = self._cache.find(self._tables.authority, AUTHORITY).mod_revision
        needed = signer, self._host_certificates.revisions()
        if needed != self._issued_for:
            self._issued_for = needed
            for listener in self.shown:
                listener.renew_certificate()

    async def host_leaves(self) -> Mapping[str, Leaf]:
        """Return the certificates for hosts at which people sign in. Raises SealError."""
        return self._host_certificates.leaves()

    async def leaf(self) -> Leaf:
        """Return this server's certificate for joining machines and API clients. Raises SealError, ConfigError."""
        authority = await self._certificates.authority()
        hosts = [name for name in await asyncio.to_thread(advertised, self._config) if name.isascii()]
        hosts += [host for host, _ in filter(None, (self.api_place, self.api_wanted()))]
        usual = (API_NAME, LINK_NAME, "localhost", "127.0.0.1", "::1")
        names = tuple(dict.fromkeys((*usual, *filter(None, hosts))))
        life_s = self._config.certificates.leaf_life_s
        return await asyncio.to_thread(partial(authority.issue, names, now=WallClock().now(), life_s=life_s))

    def api_wanted(self) -> BindAddress | None:
        """Return the API's address according to the settings; None if the API is not configured, and in a rehearsal."""
        return place_of(self._config.api_listen) if self._config.api_listen and not self._config.is_rehearsal else None

    async def api_addresses(self) -> tuple[str, ...]:
        """Return where others can reach the API, best first; empty if it is not served. Raises ConfigError."""
        place = self.api_place or self.api_wanted()
        if place is None:
            return ()
        host, port = place
        must_advertise = self._config.advertise or not host
        hosts = await asyncio.to_thread(advertised, self._config) if must_advertise else (host,)
        return tuple(with_port(one, port) for one in hosts)

    async def _places(self, port: int) -> Sequence[str]:
        """Return the link addresses of this server and of the others, which replace it when it is down; the best
        address of each server first."""
        own = await asyncio.to_thread(advertised, self._config)
        nodes = self._cache.snapshot(self._tables.nodes).values() if self._cache.revision else ()
        others = [
            node.value.mesh_hosts for node in nodes if node.value.role == "server" and node.value.id != self._node
        ]
        return [with_port(host, port) for host in ranked(own, *others)]

    async def certify(self, request_pem: str) -> str:
        """Sign this server's certificate for its links to nodes. Raises SealError."""
        return await self.enrolments.certify(self._node, request_pem, is_server=True)

    def _place(self) -> BindAddress | None:
        """Return where to listen now: at every address from the first token on, before that only where the API is
        configured."""
        self._is_open = self._is_open or self.is_needed()
        host = "" if self._is_open else self._api_host
        return None if host is None else (host, self.join_port)

    def is_needed(self) -> bool:
        """Whether a machine has joined, or a token allows one to."""
        if self._cache.revision == 0:
            return False
        has_others = any(key != (self._node,) for key in self._cache.snapshot(self._tables.nodes))
        return has_others or bool(self._cache.snapshot(self._tables.tokens))
