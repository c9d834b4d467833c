"""Computes a service's load from node stats, and reports missing stats as unknown."""

import msgspec

from zlayer.control.scaling.load_core import Load, Measurements, compute_load, read_measurements
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.deployment import AdaptiveScale, ImageSpec, Resources, Service, Targets
from zlayer.model.edge.traffic import AllocationTraffic, HeldTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import AllocationUsage, NodeRecord, NodeStats

N1, N2 = NodeId("n1"), NodeId("n2")
NODES = {id_: NodeRecord(id=id_, name=id_, version="0", cpu_millicores=4000, memory_bytes=1000) for id_ in (N1, N2)}
WEB = Service(name="web", image=ImageSpec(name="web:1"), resources=Resources(cpu_millicores=500, memory_bytes=100))


def view(replica: int, node: NodeId = N1, **more: object) -> AllocationView:
    key = AllocationId(f"a{replica}")
    allocation = Allocation(id=key, deployment="shop", service="web", replica=replica, revision=1, workload="w")
    status = AllocationStatus(id=key, node=node, attempt=1, phase="running", health="healthy", healthy_since=10.0)
    return AllocationView(allocation=msgspec.structs.replace(allocation, node=node, **more), status=status)


def stats(node: NodeId, *replicas: int, since: float = 20.0, rps: float = 5.0, over_s: float = 3.0) -> NodeStats:
    ids = [AllocationId(f"a{replica}") for replica in replicas]
    return NodeStats(
        node=node,
        at=30.0,
        usage=tuple(AllocationUsage(id=id_, cpu_millicores=490, memory_bytes=50, cpu_since=since) for id_ in ids),
        traffic=Traffic(
            at=30.0, generation=1, over_s=over_s, allocations=tuple(AllocationTraffic(id_, 9, rps=rps) for id_ in ids)
        ),
    )


def load(views: list[AllocationView], *found: NodeStats) -> Load:
    return compute_load(WEB, views, read_measurements(found, NODES), 95.0)


def test_replicas_of_all_nodes_count_together() -> None:
    seen = load(
        [view(1), view(2, N2)], stats(N1, 1), stats(N2, 2, 1)
    )  # the second proxy sends requests to both replicas
    assert (seen.replicas, seen.cpu_total_percent, seen.memory_percent) == (2, 196.0, 50.0)
    assert (seen.rps, seen.at_limit) == (15.0, 2)
    assert (seen.cpu_percent, seen.is_full) == (98.0, True)


def test_cpu_usage_during_the_start_does_not_count_as_load() -> None:
    seen = load([view(1), view(2)], stats(N1, 1, 2, since=9.0))
    assert (seen.cpu_total_percent, seen.at_limit, seen.memory_percent) == (None, 0, 50.0)


def test_the_load_is_unknown_if_one_node_does_not_report_it() -> None:
    both = [view(1), view(2, N2)]
    assert load(both, stats(N1, 1)) == Load(replicas=2, at_limit=1)
    assert load(both, stats(N1, 1), stats(N2, 2, over_s=0.0)).rps is None
    assert load(both) == Load(replicas=2)


def test_draining_sleeping_and_frozen_replicas_do_not_count() -> None:
    others = [view(2, draining_since=1.0), view(3, asleep_since=1.0), view(4, desired="frozen")]
    assert load([view(1), *others], stats(N1, 1, 2, 3, 4)).replicas == 1


def test_an_overloaded_replica_counts_with_its_load() -> None:
    busy = view(1)
    assert busy.status is not None
    status = msgspec.structs.replace(busy.status, health="unhealthy", is_overloaded=True)
    assert load([msgspec.structs.replace(busy, status=status)], stats(N1, 1)) == load([busy], stats(N1, 1))


SLEEPER = msgspec.structs.replace(WEB, scale=AdaptiveScale(min=0, targets=Targets(cpu_percent=70)))
HELD = HeldTraffic("Shop", "web", 100, 30, rps=40.0, released_rps=10.0)


def requests(*counts: AllocationTraffic, held: HeldTraffic | None = None) -> Measurements:
    traffic = Traffic(at=30.0, generation=1, over_s=1.0, allocations=counts, held=(held,) if held else ())
    return read_measurements([NodeStats(node=N1, at=30.0, traffic=traffic)], NODES)


def test_a_held_request_counts_once() -> None:
    measured = requests(AllocationTraffic(AllocationId("a1"), 50, open=10, rps=10.0), held=HELD)
    seen = compute_load(SLEEPER, [view(1)], measured, 95.0)
    assert (seen.rps, seen.concurrency, seen.held) == (40.0, 40.0, 30)


def test_requests_that_wait_for_a_pause_an_update_or_a_crashing_replica_need_no_further_replica() -> None:
    measured = requests(held=HELD)
    assert compute_load(SLEEPER, [view(1)], measured, 95.0, is_paused=True).concurrency == 0
    assert compute_load(WEB, [view(1)], measured, 95.0).concurrency == 0
    assert compute_load(SLEEPER, [view(1, attempt=2)], measured, 95.0).concurrency == 0


def test_refused_requests_count_as_open_and_streams_of_a_leaving_replica_do_not() -> None:
    shed = AllocationTraffic(AllocationId("a1"), 50, open=4, rps=30.0, refused_rps=20.0)
    streams = AllocationTraffic(AllocationId("a2"), 50, open=25)
    assert compute_load(WEB, [view(1), view(2, draining_since=1.0)], requests(shed, streams), 95.0).concurrency == 64
