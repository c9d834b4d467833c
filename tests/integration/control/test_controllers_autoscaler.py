"""The autoscaler over a real store: which node records it reads, and what it writes."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
import pytest

from zlayer.base.clock import ManualClock, SteadyClock
from zlayer.config import Config
from zlayer.control import Admission, Decisions, Deployments
from zlayer.control.scaling.autoscale import Autoscaler
from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.deployment import AdaptiveScale, Deployment, Endpoint, ImageSpec, Resources, Service, Targets
from zlayer.model.edge.traffic import AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.machine import MachineUsage
from zlayer.model.node import AllocationUsage, NodeRecord, NodeStats
from zlayer.model.records import ScaleRecord
from zlayer.store import SqliteStore, Tables, WatchCache

NODE = NodeId("n1")
CONFIG = Config()
SERVICE = Service(
    name="web",
    image=ImageSpec(name="web:1"),
    scale=AdaptiveScale(min=1, max=10, targets=Targets(rps=100)),
    endpoints=(Endpoint(name="http", protocol="http", port=80),),
)


class Scaled:
    """The service `shop.web` with records of replicas that the test writes."""

    def __init__(self, store: SqliteStore) -> None:
        self.clock = ManualClock()
        self.tables = Tables(store)
        self.cache = WatchCache(store, self.tables.watched, SteadyClock(), CONFIG.store, CONFIG.loop)
        self.admission = Admission(store, self.tables, self.cache, self.clock, CONFIG)
        self.deployments = Deployments(self.tables, self.cache, self.clock, CONFIG)
        self.decisions = Decisions(store, self.tables, self.clock, CONFIG.rollout, CONFIG.store)
        self.autoscaler = Autoscaler(self.tables, self.cache, self.clock, CONFIG)
        self._ready_at: list[float] = []
        self.memory: dict[str, object] = {}  # further fields of the node's reports

    async def serve(self, count: int) -> None:
        """Write records of `count` healthy replicas."""
        for number in range(1, count + 1):
            await self._put_replica(number)

    async def _put_replica(self, number: int, healthy_since: float | None = None) -> None:
        key = AllocationId(f"a{number}")
        made = Allocation(id=key, deployment="shop", service="web", replica=number, revision=1, workload="w", node=NODE)
        await self.tables.allocations.put(key, made)
        status = AllocationStatus(
            id=key, node=NODE, attempt=1, phase="running", health="healthy", healthy_since=healthy_since
        )
        await self.tables.status.put(key, status)

    async def run(self, seconds: int, rps: float | None) -> None:
        """Advance the clock. The first replica gets all requests; `rps=None`: the node reports no traffic."""
        for _ in range(0, seconds, 5):
            self.clock.advance(5)
            now = self.clock.now()
            counts = (AllocationTraffic(AllocationId("a1"), 1, rps=rps or 0.0),)
            traffic = Traffic(at=now, generation=1, over_s=3.0, allocations=counts) if rps is not None else None
            await self.tables.stats.put(NODE, NodeStats(node=NODE, at=now, traffic=traffic, **self.memory))
            await self.settle()
            await self.autoscaler.run_once()

    async def run_with_cpu(self, seconds: int, percent: Callable[[int, float], int]) -> None:
        """Advance the clock, and start the wanted replicas. `percent`: cpu usage by a replica's number and age."""
        for _ in range(0, seconds, 5):
            for number in range(len(self._ready_at) + 1, self.live.wanted + 1):
                self._ready_at.append(self.clock.now())
                await self._put_replica(number, healthy_since=self.clock.now())
            self.clock.advance(5)
            now, usage = self.clock.now(), []
            for number, ready_at in enumerate(self._ready_at, 1):
                key, millicores = AllocationId(f"a{number}"), 10 * percent(number, now - ready_at)
                usage.append(AllocationUsage(id=key, cpu_millicores=millicores, memory_bytes=1, cpu_since=now - 5))
            await self.tables.stats.put(NODE, NodeStats(node=NODE, at=now, usage=tuple(usage)))
            await self.settle()
            await self.autoscaler.run_once()

    async def settle(self) -> None:
        """Wait until the cache has everything written so far."""
        await self.cache.reached((await self.tables.deployments.list()).revision)

    @property
    def live(self) -> ScaleRecord:
        return self.cache.snapshot(self.tables.scale)["shop", "web"].value


@contextlib.asynccontextmanager
async def scaled(tmp_path: Path) -> AsyncIterator[Scaled]:
    async with SqliteStore(tmp_path / "state.db", SteadyClock(), CONFIG.store, CONFIG.loop) as store:
        made = Scaled(store)
        watching = asyncio.create_task(made.cache.run())
        try:
            node = NodeRecord(id=NODE, name="n1", version="0", cpu_millicores=4000, memory_bytes=2**34)
            await made.tables.nodes.put(NODE, node)
            await made.settle()
            await made.admission.admit(Deployment(name="shop", services={"web": SERVICE}))
            yield made
        finally:
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)


async def test_a_scaling_writes_one_record_and_one_event_with_its_reason(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.serve(1)
        await shop.run(15, rps=130.0)
        assert (shop.live.wanted, shop.live.by) == (2, "autoscale")
        events = [event for event in await shop.decisions.list("shop") if event.kind == "scaled"]
        assert [event.message for event in events] == ["1 → 2: 130 requests/s each, target 100"]
        before = shop.live
        await shop.serve(2)
        await shop.run(300, rps=170.0)
        assert shop.live == before


async def test_no_replica_is_removed_while_a_node_reports_no_traffic(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.serve(3)
        await shop.admission.scale("shop", "web", 3)
        await shop.run(300, rps=None)
        assert shop.live.wanted == 3
        await shop.run(60, rps=10.0)
        assert shop.live.wanted == 1


async def test_an_operators_count_holds_for_the_cooldown_and_is_shown(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.serve(4)
        await shop.run(60, rps=10.0)
        await shop.admission.scale("shop", "web", 4)
        asked_at = shop.clock.now()
        await shop.run(25, rps=10.0)
        shown = shop.deployments.service("shop", "web").scale
        assert shown is not None
        assert (shown.by, shown.held_until) == ("operator", asked_at + 30)
        assert shop.live.wanted == 4
        await shop.run(60, rps=10.0)
        assert shop.live.wanted == 1
        shown = shop.deployments.service("shop", "web").scale
        assert shown is not None
        assert (shown.by, shown.held_until) == ("autoscale", None)


async def test_confirming_the_current_count_holds_it_for_the_cooldown(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.serve(2)
        await shop.run(15, rps=170.0)
        assert (shop.live.wanted, shop.live.by) == (2, "autoscale")
        for _ in range(3):
            await shop.run(25, rps=10.0)
            await shop.admission.scale("shop", "web", 2)
        assert (shop.live.wanted, shop.live.by) == (2, "operator")
        events = [event.message for event in await shop.decisions.list("shop") if event.kind == "scaled"]
        assert events[1:] == ["stays at 2: set by an operator"] * 3


async def test_a_service_without_targets_and_a_deleted_one_are_not_scaled(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.serve(1)
        plain = msgspec.structs.replace(SERVICE, scale=AdaptiveScale(min=1, max=10))
        await shop.admission.admit(Deployment(name="shop", services={"web": plain}))
        await shop.run(60, rps=900.0)
        assert shop.live.wanted == 1
        await shop.admission.admit(Deployment(name="shop", services={"web": SERVICE}))
        await shop.admission.delete("shop")
        await shop.run(60, rps=900.0)
        assert shop.live.wanted == 1


BY_CPU = msgspec.structs.replace(
    SERVICE, resources=Resources(cpu_millicores=1000), scale=AdaptiveScale(max=8, targets=Targets(cpu_percent=70))
)


async def test_a_replica_that_uses_all_its_cpu_time_for_its_start_adds_no_replica(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.admission.admit(Deployment(name="shop", services={"web": BY_CPU}))
        await shop.run_with_cpu(300, lambda _, age_s: 100 if age_s <= 60 else 2)
        assert (shop.live.wanted, shop.live.by) == (1, "spec")


async def test_the_start_of_an_added_replica_adds_no_further_one(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.admission.admit(Deployment(name="shop", services={"web": BY_CPU}))
        await shop.run_with_cpu(100, lambda _, __: 2)
        await shop.run_with_cpu(300, lambda _, age_s: 100 if age_s <= 60 else 90 // shop.live.wanted)
        events = [event.message for event in await shop.decisions.list("shop") if event.kind == "scaled"]
        assert [message.partition(":")[0] for message in events] == ["1 → 2"]


async def test_replicas_that_stay_at_their_cpu_limit_are_doubled_after_the_warm_up(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.admission.admit(Deployment(name="shop", services={"web": BY_CPU}))
        await shop.run_with_cpu(180, lambda _, __: 100)
        assert shop.live.wanted == 8


async def test_a_new_replica_that_is_busy_from_its_start_is_not_removed(tmp_path: Path) -> None:
    async with scaled(tmp_path) as shop:
        await shop.admission.admit(Deployment(name="shop", services={"web": BY_CPU}))
        await shop.admission.scale("shop", "web", 3)
        await shop.run_with_cpu(100, lambda number, _: 0 if number == 1 else 100)
        assert shop.live.wanted == 3


@pytest.mark.parametrize(
    ("available_mib", "used_mib", "wanted"), [(300, 80, 3), (100, 80, 1), (None, 80, 9), (9, 0, 9)]
)
async def test_no_replica_is_added_that_the_available_memory_cannot_hold(
    tmp_path: Path, available_mib: int | None, used_mib: int, wanted: int
) -> None:
    async with scaled(tmp_path) as shop:
        await shop.serve(1)
        available_bytes = available_mib and available_mib << 20
        shop.memory = {
            "machine": MachineUsage(memory_bytes=0, disk_bytes=0, disk_total_bytes=0, available_bytes=available_bytes),
            "usage": (AllocationUsage(id=AllocationId("a1"), cpu_millicores=0, memory_bytes=used_mib << 20),),
        }
        await shop.run(120, rps=900.0)
        limits = [event for event in await shop.decisions.list("shop") if event.kind == "scale-limit"]
        assert (shop.live.wanted, len(limits)) == (wanted, int(wanted < 9))
