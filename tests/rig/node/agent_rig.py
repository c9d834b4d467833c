"""In-memory fakes of everything that an agent uses, except the runtime (`MockRuntime`)."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from pathlib import Path

from zlayer.errors import NetworkError, RegistryUnavailableError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.edge.names import Names
from zlayer.model.edge.routing import LeftOut, Routing, RoutingApplied
from zlayer.model.edge.traffic import Arrivals
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import ImageConfig, StoredImage
from zlayer.model.network import Attachment, Policy, PrivatePort
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.orders import NodeOrders
from zlayer.model.records import Decision
from zlayer.model.security.certificates import NodeCertificates
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.node.images import PullProgress

IMAGE = StoredImage(
    reference="web:1", digest="sha256:1", layers=(), config=ImageConfig(architecture="amd64", os="linux")
)


class FakeNetwork:
    """Assigns addresses in memory. `fail`: no address is left."""

    def __init__(self) -> None:
        self.held: dict[str, Attachment] = {}
        self.fail = False
        self.notify: Callable[[], None] = lambda: None
        self.private_ports: tuple[PrivatePort, ...] = ()
        self.keeps_client_addresses = False
        self.firewall_problem = ""

    async def reserve(self, name: str, first_user_id: int | None = None) -> Attachment:
        del first_user_id
        if self.fail:
            raise NetworkError("no address is left")
        address = f"10.0.0.{len(self.held) + 9}"
        self.held.setdefault(
            name, Attachment(id=name, address4=address, address6="", mac="", host_link="zlv", netns=Path("/n"))
        )
        return self.held[name]

    async def attach(self, name: str, policy: Callable[[], Policy] | None = None) -> Attachment:
        del policy
        return await self.reserve(name)

    async def detach(self, name: str) -> None:
        self.held.pop(name, None)

    async def nameservers(self) -> tuple[str, ...]:
        return ()

    async def attachments(self) -> tuple[Attachment, ...]:
        return tuple(self.held.values())

    async def apply_policy(self, policy: Callable[[], Policy]) -> None:
        del policy

    def list_refused_links(self) -> frozenset[str]:
        return frozenset()

    async def reconcile(self) -> list[object]:
        return []

    @contextlib.contextmanager
    def disturbances(self, notify: Callable[[], None]) -> Iterator[None]:
        self.notify = notify
        yield


class FakeImages:
    """Has one image; a pull waits until `gate` is set."""

    def __init__(self) -> None:
        self.gate = asyncio.Event()
        self.gate.set()
        self.is_pulling = False
        self.was_cancelled = False
        self.fail = False
        self.progress: PullProgress | None = None  # reported once, at the beginning of a pull
        self.holders: set[str] = set()

    async def ensure(
        self,
        name: str,
        policy: str,
        on_progress: Callable[[PullProgress], None],
        credential: object = None,
        holder: str = "",
        digest: str = "",
    ) -> StoredImage:
        del name, policy, credential, digest
        self.holders.add(holder)
        self.is_pulling = True
        if self.progress is not None:
            on_progress(self.progress)
        try:
            await self.gate.wait()
        except asyncio.CancelledError:
            self.was_cancelled = True
            raise
        if self.fail:
            raise RegistryUnavailableError("the registry is away")
        return IMAGE

    async def resolved_digest(self, name: str, manifest: str) -> str:
        del name
        return manifest

    def release(self, holder: str) -> None:
        self.holders.discard(holder)


class FakeEvents:
    """Records events."""

    def __init__(self) -> None:
        self.told: list[Decision] = []

    def note(self, decision: Decision) -> None:
        self.told.append(decision)

    @property
    def kinds(self) -> list[str]:
        return [one.kind for one in self.told]


class FakeUpstream:
    """Delivers the orders that a test sets, and records the reports. `failures`: errors of the next reports."""

    def __init__(self) -> None:
        self.current: NodeOrders | None = None
        self.statuses: dict[AllocationId, AllocationStatus] = {}
        self.stats: NodeStats | None = None
        self.decisions: list[Decision] = []
        self.failures: list[Exception] = []
        self._changed = asyncio.Event()

    def order(self, orders: NodeOrders) -> None:
        self.current = orders
        self._changed.set()

    async def register(self, node: NodeRecord) -> None:
        del node

    async def orders(self, node: NodeId) -> AsyncIterator[NodeOrders]:
        del node
        while True:
            self._changed.clear()
            if self.current is not None:
                yield self.current
            await self._changed.wait()

    async def report_status(self, statuses: Sequence[AllocationStatus]) -> None:
        if self.failures:
            raise self.failures.pop()
        self.statuses |= {one.id: one for one in statuses}

    async def report_stats(self, stats: NodeStats) -> None:
        self.stats = stats

    async def registry_secret(self, name: str) -> SealedCredential | None:
        del name

    async def record(self, decisions: Sequence[Decision]) -> None:
        if self.failures:
            raise self.failures.pop()
        self.decisions += decisions


class FakeProxy:
    """Applies routing at once. `failures`: errors of the next calls."""

    def __init__(self) -> None:
        self.failures: list[Exception] = []
        self.served: Routing | None = None
        self.certificates = NodeCertificates()
        self.open: dict[AllocationId, int] = {}
        self.held = 0
        self.names = Names()

    async def apply(self, routing: Routing, certificates: NodeCertificates, names: Names = Names()) -> RoutingApplied:
        self.certificates = certificates
        self.names = names
        if self.failures:
            raise self.failures.pop()
        self.served = routing
        return RoutingApplied(revision=routing.revision)

    def names_at(self) -> tuple[str, ...]:
        return self.names.listen

    def unbound(self) -> tuple[tuple[str, int, str], ...]:
        return ()

    async def has_former_worker(self) -> bool:
        return False

    def left_out(self) -> tuple[LeftOut, ...]:
        return ()

    def open_requests(self) -> Mapping[AllocationId, int]:
        return self.open

    def old_event_streams(self, allocation: AllocationId, age_s: float) -> int:
        return 0

    def last_page_servers(self) -> frozenset[AllocationId]:
        return frozenset()

    def recent_latency(self, allocation: AllocationId) -> None:
        return None

    def first_request(self, allocation: AllocationId) -> None:
        return None

    def held_requests(self) -> int:
        return self.held

    def arrivals(self) -> Mapping[str, Arrivals]:
        return {}

    def traffic(self) -> None:
        return None
