import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.config import RolloutLimits
from zlayer.control.nodes.node_reports import NodeReports
from zlayer.control.replicas.dependencies_core import Gate
from zlayer.control.rollout.deployment_snapshot import DeploymentSnapshot
from zlayer.control.rollout.rollout_core import (
    Await,
    Create,
    Drain,
    Forget,
    Halt,
    Release,
    Yield,
    next_rollout_step,
)
from zlayer.control.rollout.service_core import Groups, ServiceState
from zlayer.control.rollout.service_inputs import list_active_services, state_of_service
from zlayer.control.rollout.startup_core import Others
from zlayer.control.rollout.steady_core import is_steady
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import Deployment, Endpoint, Health, ImageSpec, Service, Stop, TcpCheck, Update, Volume
from zlayer.model.edge.traffic import AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import AllocationUsage, NodeStats
from zlayer.model.records import DeploymentRecord, RolloutRecord
from zlayer.store import Record

NODE = NodeId("n1")
LIMITS = RolloutLimits()
NOW = 1000.0
SPEC = Service(
    name="web",
    image=ImageSpec(name="web:1"),
    health=Health(check=TcpCheck(port=80)),
    update=Update(max_parallel=1, min_healthy_time_s=5.0, healthy_deadline_s=300.0),
    stop=Stop(drain_s=30.0, grace_s=10.0),
)
OWN = msgspec.structs.replace(SPEC, volumes=(Volume(name="data", target="/data", per_replica=True),))
ROLLING = RolloutRecord(revision=2, state="rolling", started_at=NOW, progress_at=NOW)
STATS = (NodeStats(node=NODE, at=NOW, routing_revision=100),)


def view(
    replica: int = 1,
    workload: str = "new",
    *,
    health: str | None = "healthy",
    phase: str = "running",
    healthy_since: float = 0.0,
    prepared: bool = False,
    status_revision: int = 50,
    **more: object,
) -> AllocationView:
    """Return an allocation; `health` None: without a status."""
    key = AllocationId(f"{workload}{replica}")
    allocation = Allocation(
        id=key, deployment="shop", service="web", replica=replica, revision=1, workload=workload, node=NODE
    )
    status = None
    if health is not None:
        status = AllocationStatus(
            id=key,
            node=NODE,
            attempt=1,
            phase=phase,  # type: ignore[arg-type]
            health=health,  # type: ignore[arg-type]
            prepared=prepared,
            healthy_since=healthy_since if health == "healthy" else None,
        )
    return AllocationView(
        allocation=msgspec.structs.replace(allocation, **more),
        status=status,
        mod_revision=60,
        status_revision=status_revision,
    )


def state(*views: AllocationView, wanted: int = 2, **more: object) -> ServiceState:
    base = ServiceState(
        deployment="shop",
        service="web",
        revision=2,
        spec=SPEC,
        workload="new",
        stop=SPEC.stop,
        wanted=wanted,
        views=views,
        rollout=ROLLING,
        stats=STATS,
    )
    return msgspec.structs.replace(base, **more)


def actions(given: ServiceState, now: float = NOW) -> tuple[object, ...]:
    return next_rollout_step(given, now, LIMITS).actions


def test_a_first_deploy_creates_all_replicas_at_once() -> None:
    assert actions(state(wanted=3)) == (Create(1), Create(2), Create(3))


def test_a_rollout_starts_with_one_new_replica_and_stops_no_old_one() -> None:
    assert actions(state(view(1, "old"), view(2, "old"))) == (Create(1),)


def test_max_parallel_is_how_many_start_beside_the_old_ones() -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(max_parallel=2))
    assert actions(state(view(1, "old"), view(2, "old"), spec=spec)) == (Create(1), Create(2))


def test_an_old_replica_drains_only_after_the_new_one_was_healthy_for_long_enough() -> None:
    olds = (view(1, "old"), view(2, "old"))
    young = state(view(1, healthy_since=NOW - 4.0), *olds)
    assert actions(young) == ()
    assert next_rollout_step(young, NOW, LIMITS).wake_at == NOW + 1.0
    assert actions(young, NOW + 1.0) == (Drain(olds[0], "replaced by revision 2"),)


def test_an_old_replica_does_not_drain_before_the_new_one_is_routed_to() -> None:
    unrouted = view(1, status_revision=101)
    assert actions(state(unrouted, view(1, "old"), view(2, "old"))) == ()


def test_without_any_live_stats_record_nothing_drains() -> None:
    assert actions(state(view(1), view(1, "old"), view(2, "old"), stats=())) == ()


def test_an_unhealthy_old_replica_stops_first() -> None:
    sick = view(2, "old", health="unhealthy")
    assert actions(state(view(1), view(1, "old"), sick)) == (Drain(sick, "replaced by revision 2"),)


def test_the_next_new_replica_waits_for_the_drained_one_to_be_gone() -> None:
    draining = view(1, "old", draining_since=NOW, health="healthy")
    assert (
        actions(state(view(1), draining, view(2, "old"), stats=(NodeStats(node=NODE, at=NOW, routing_revision=1),)))
        == ()
    )


def test_a_drained_replica_is_stopped() -> None:
    draining = view(1, "old", draining_since=NOW)
    assert Halt(draining, "drained") in actions(state(view(1), draining, view(2, "old")))


def test_open_requests_hold_a_drain_until_its_time_is_over() -> None:
    draining = view(1, "old", draining_since=NOW)
    busy = (NodeStats(node=NODE, at=NOW, routing_revision=100, draining_open=(draining.allocation.id,)),)
    given = state(view(1), draining, view(2, "old"), stats=busy)
    assert actions(given, NOW + 29.0) == ()
    (halt,) = actions(given, NOW + 30.0)
    assert halt == Halt(draining, "open requests did not finish within 30 s")


def test_requests_that_never_finished_are_reported_with_the_whole_time() -> None:
    draining = view(1, "old", yielding_since=NOW - 30.0, draining_since=NOW, drain_s=0.5)
    busy = (NodeStats(node=NODE, at=NOW, routing_revision=100, draining_open=(draining.allocation.id,)),)
    (halt, *_) = actions(state(draining, wanted=1, stats=busy), NOW + 0.5)
    assert halt == Halt(draining, "open requests did not finish within 30 s")


def test_a_drain_waits_for_every_live_node() -> None:
    draining = view(1, "old", draining_since=NOW)
    late = (*STATS, NodeStats(node=NodeId("n2"), at=NOW, routing_revision=59))
    assert actions(state(view(1), draining, view(2, "old"), stats=late)) == ()


def test_a_replica_that_does_not_run_is_stopped_without_draining() -> None:
    starting = view(2, health="unknown", phase="pulling")
    assert actions(state(view(1), starting, wanted=1)) == (Halt(starting, "scaled to 1", was_idle=True),)


def test_scaling_down_stops_unhealthy_replicas_then_the_highest_numbers() -> None:
    sick = view(1, health="unhealthy")
    others = (view(2), view(3), view(4))
    assert actions(state(sick, *others, wanted=2)) == (
        Drain(sick, "scaled to 2"),
        Drain(others[2], "scaled to 2"),
    )


def busy(*, streams: dict[str, int], millicores: dict[str, int]) -> tuple[NodeStats, ...]:
    counts = tuple(AllocationTraffic(AllocationId(key), count, open=count) for key, count in streams.items())
    usage = (AllocationUsage(id=AllocationId(key), cpu_millicores=n, memory_bytes=1) for key, n in millicores.items())
    traffic = Traffic(at=NOW, generation=1, allocations=counts)
    return (msgspec.structs.replace(STATS[0], traffic=traffic, usage=tuple(usage)),)


def test_the_autoscaler_removes_the_least_busy_replica() -> None:
    views, stats = (view(1), view(2), view(3)), busy(streams={"new1": 8, "new2": 1}, millicores={"new3": 900})
    assert actions(state(*views, stats=stats, is_autoscaled=True)) == (Drain(views[1], "scaled to 2"),)


@pytest.mark.parametrize(("health", "leaving"), [("healthy", 2), ("unhealthy", 1)])
def test_replica_1_is_the_last_of_equally_healthy_ones_to_leave(health: str, leaving: int) -> None:
    views, stats = (view(1, health=health), view(2)), busy(streams={"new2": 8}, millicores={})
    step = actions(state(*views, wanted=1, stats=stats, is_autoscaled=True))
    assert [action.view.allocation.replica for action in step] == [leaving]


def test_an_old_replica_with_a_number_above_the_wanted_count_stops_first() -> None:
    olds = (view(2, "old"), view(3, "old"), view(4, "old"))
    stopped = [one.view for one in actions(state(view(1), *olds, wanted=3)) if isinstance(one, Drain)]
    assert stopped == [olds[2]]


@pytest.mark.parametrize("more", [{"is_autoscaled": False}, {"spec": OWN}, {"is_network_shared": True}])
def test_the_highest_number_leaves_where_numbers_matter(more: dict[str, object]) -> None:
    views, stats = (view(1), view(2), view(3)), busy(streams={"new3": 8}, millicores={})
    assert actions(state(*views, stats=stats, **{"is_autoscaled": True} | more)) == (Drain(views[2], "scaled to 2"),)


def test_a_replica_yields_on_the_node_that_needs_the_room() -> None:
    views, stats = (view(1, node="n2"), view(2), view(3)), busy(streams={"new1": 8}, millicores={})
    given = state(*views, stats=stats, is_autoscaled=True, yields_on="n2")
    assert actions(given) == (Drain(views[0], "scaled to 2"),)


def with_long_drains(*views: AllocationView, **more: object) -> ServiceState:
    open_ids = tuple(one.allocation.id for one in views if one.allocation.draining_since is not None)
    stats = (msgspec.structs.replace(STATS[0], draining_open=open_ids),)
    return state(*views, stats=stats, stop=Stop(drain_s=600.0), **more)


def test_leaving_replicas_block_no_scale_up() -> None:
    leaving = [view(number, draining_since=NOW) for number in (2, 3, 4, 5)]
    assert actions(with_long_drains(view(1), *leaving, wanted=3)) == (Create(2), Create(3))


def test_replicas_that_a_scale_down_left_behind_block_no_deploy() -> None:
    leaving = [view(number, "old", draining_since=NOW - 1) for number in (2, 3, 4, 5)]
    assert actions(with_long_drains(view(1, "old"), *leaving, wanted=1)) == (Create(1),)


def test_a_long_drain_delays_the_next_step_of_an_update_only_briefly() -> None:
    given = with_long_drains(view(1), view(1, "old", draining_since=NOW), view(2, "old"))
    assert actions(given, NOW + 44.0) == ()
    assert next_rollout_step(given, NOW + 44.0, LIMITS).wake_at == NOW + 45.0
    assert actions(given, NOW + 45.0) == (Create(2),)


def test_with_recreate_no_replica_starts_in_place_of_a_leaving_one() -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))
    assert actions(with_long_drains(view(1, draining_since=NOW - 100), wanted=1, spec=spec)) == ()


def test_the_deadline_does_not_run_while_a_new_replica_waits_for_the_room_of_a_draining_one() -> None:
    views = (view(1, health=None, node=None, unplaced="memory"), view(1, "old"), view(2, "old", draining_since=NOW))
    given = with_long_drains(*views, wanted=1, can_roll_back=True)
    assert next_rollout_step(given, NOW + 400.0, LIMITS).roll_back
    assert not next_rollout_step(msgspec.structs.replace(given, awaits_room=True), NOW + 400.0, LIMITS).roll_back


def test_scaling_up_uses_the_lowest_free_numbers() -> None:
    assert actions(state(view(2), view(4), wanted=4)) == (Create(1), Create(3))


def heir(replica: int, *, prepared: bool) -> AllocationView:
    """Return a prepared allocation; `prepared`: whether its node has finished preparing it."""
    return view(replica, health="unknown", phase="pulling", prepared=prepared, desired="prepared")


def test_recreate_stops_all_old_replicas_between_preparing_and_starting_new_ones() -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))
    olds = (view(1, "old"), view(2, "old"))
    assert actions(state(*olds, spec=spec)) == (Create(1, is_prepared=True), Create(2, is_prepared=True))
    first, second = heir(1, prepared=True), heir(2, prepared=True)
    assert actions(state(*olds, first, heir(2, prepared=False), spec=spec)) == ()
    assert [type(one) for one in actions(state(*olds, first, second, spec=spec))] == [Drain, Drain]
    stopping = view(1, "old", desired="stopped", stopped_at=NOW)
    assert actions(state(stopping, first, second, spec=spec)) == ()
    gone = view(1, "old", phase="stopped", desired="stopped", stopped_at=NOW)
    assert actions(state(gone, first, second, spec=spec)) == (Release(first), Release(second))
    assert actions(state(gone, spec=spec)) == (Create(1), Create(2))


def test_a_replica_without_substitute_yields_before_it_drains_briefly() -> None:
    web = msgspec.structs.replace(
        SPEC, update=Update(strategy="recreate"), endpoints=(Endpoint(name="http", protocol="http", port=80),)
    )
    next_one, why = heir(1, prepared=True), "replaced by revision 2"
    old = view(1, "old")
    assert actions(state(old, next_one, wanted=1, spec=web)) == (Yield(old, why),)
    yielding = view(1, "old", yielding_since=NOW)
    busy = state(yielding, next_one, wanted=1, spec=web, stats=busy_with(yielding))
    assert actions(busy, NOW + 29.0) == ()
    assert next_rollout_step(busy, NOW + 1.0, LIMITS).wake_at == NOW + 30.0
    assert actions(busy, NOW + 30.0) == (
        Drain(yielding, why, 2.0),
    )  # such as a WebSocket, which may stay open for ever
    assert actions(state(yielding, next_one, wanted=1, spec=web)) == (Drain(yielding, why, 2.0),)
    draining = view(1, "old", yielding_since=NOW, draining_since=NOW, drain_s=0.5)
    brief = state(draining, next_one, wanted=1, spec=web, stats=busy_with(draining))
    assert actions(brief, NOW + 0.4) == ()
    assert [type(one) for one in actions(brief, NOW + 0.5)] == [Halt]


def test_open_tcp_connections_delay_an_update_by_a_second_only() -> None:
    database = msgspec.structs.replace(
        SPEC, update=Update(strategy="recreate"), endpoints=(Endpoint(name="sql", protocol="tcp", port=5432),)
    )
    old = view(1, "old")
    given = state(old, heir(1, prepared=True), wanted=1, spec=database, stats=busy_with(old))
    assert actions(given) == (Drain(old, "replaced by revision 2", 1.0),)


def test_prepared_replicas_of_a_superseded_revision_are_removed() -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))
    needless = msgspec.structs.replace(
        heir(1, prepared=False), allocation=msgspec.structs.replace(heir(1, prepared=False).allocation, workload="x")
    )
    given = state(view(1), needless, wanted=1, spec=spec)
    assert actions(given) == (Halt(needless, "no longer needed", was_idle=True),)


def test_the_deadline_of_a_prepared_replica_starts_after_the_drain_it_waits_for() -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))
    draining = view(1, "old", draining_since=NOW)
    waiting = state(heir(1, prepared=True), draining, wanted=1, spec=spec, stats=busy_with(draining))
    assert next_rollout_step(waiting, NOW + 400.0, LIMITS).rollout is None
    begun = state(view(1, health="unhealthy", released_at=NOW + 400.0), wanted=1, spec=spec)
    assert next_rollout_step(begun, NOW + 699.0, LIMITS).rollout is None
    late = next_rollout_step(begun, NOW + 700.0, LIMITS).rollout
    assert late is not None
    assert late.state == "failed"


def busy_with(leaving: AllocationView) -> tuple[NodeStats, ...]:
    return (NodeStats(node=NODE, at=NOW, routing_revision=100, draining_open=(leaving.allocation.id,)),)


def test_a_replica_with_its_own_volume_stops_before_its_successor_starts() -> None:
    first, second = view(1, "old"), view(2, "old")
    ready = heir(1, prepared=True)
    assert actions(state(first, second, spec=OWN)) == (Create(1, is_prepared=True),)
    assert actions(state(first, second, heir(1, prepared=False), spec=OWN)) == ()
    assert actions(state(first, second, ready, spec=OWN)) == (Drain(first, "replaced by revision 2"),)
    draining = view(1, "old", draining_since=NOW)
    assert actions(state(draining, second, ready, spec=OWN, stats=busy_with(draining))) == ()
    stopping = view(1, "old", desired="stopped", stopped_at=NOW)
    assert actions(state(stopping, second, ready, spec=OWN), NOW + 60.0) == ()
    gone = view(1, "old", phase="stopped", desired="stopped", stopped_at=NOW)
    assert actions(state(gone, second, ready, spec=OWN)) == (Release(ready),)
    assert actions(state(view(1), second, spec=OWN)) == (Create(2, is_prepared=True),)
    assert actions(state(view(1), second, heir(2, prepared=True), spec=OWN)) == (
        Drain(second, "replaced by revision 2"),
    )


def test_a_replica_with_data_in_image_volumes_stops_before_its_successor_starts() -> None:
    def keeping(one: AllocationView) -> AllocationView:
        assert one.status is not None
        return msgspec.structs.replace(one, status=msgspec.structs.replace(one.status, keeps_data=True))

    old, ready = keeping(view(1, "old")), heir(1, prepared=True)
    assert actions(state(old, wanted=1)) == (Create(1, is_prepared=True),)
    assert actions(state(old, ready, wanted=1)) == (Drain(old, "replaced by revision 2", 1.0),)
    gone = keeping(view(1, "old", phase="stopped", desired="stopped", stopped_at=NOW))
    assert actions(state(gone, ready, wanted=1)) == (Release(ready),)


def test_the_number_of_a_replica_with_its_own_volume_is_free_when_it_is_gone() -> None:
    leaving = view(3, draining_since=NOW)
    given = state(view(1), view(2), leaving, wanted=3, stats=busy_with(leaving))
    assert actions(given) == (Create(3),)
    for strategy in ("rolling", "recreate"):
        update = msgspec.structs.replace(SPEC.update, strategy=strategy)
        own = msgspec.structs.replace(OWN, update=update)
        assert actions(msgspec.structs.replace(given, spec=own)) == ()
        more = actions(msgspec.structs.replace(given, spec=own, wanted=4))
        assert more == (Create(4),)


def test_a_replica_that_does_not_stop_delays_a_rolling_update_only_briefly() -> None:
    stuck = view(1, "old", desired="stopped", stopped_at=NOW)
    given = state(view(1), view(2, "old"), stuck, wanted=2, stats=())
    assert actions(given, NOW + 29.0) == ()
    assert actions(given, NOW + 30.0) == (Create(2),)


def test_a_rollout_is_done_when_all_replicas_are_ready_and_no_old_one_is_left() -> None:
    done = next_rollout_step(state(view(1), view(2)), NOW, LIMITS).rollout
    assert done is not None
    assert done.state == "done"
    old = next_rollout_step(state(view(1), view(2), view(3, "old", draining_since=NOW)), NOW, LIMITS).rollout
    assert old is None or old.state == "rolling"


def test_without_a_check_replicas_must_run_for_a_while_before_the_rollout_is_done() -> None:
    spec = msgspec.structs.replace(SPEC, health=Health())
    given = state(view(1, healthy_since=NOW), wanted=1, spec=spec)
    assert next_rollout_step(given, NOW, LIMITS).rollout is None
    later = next_rollout_step(given, NOW + 5.0, LIMITS).rollout
    assert later is not None
    assert later.state == "done"


def test_a_rollout_past_its_deadline_rolls_back_to_the_last_good_revision() -> None:
    given = state(view(1, health="unhealthy"), view(1, "old"), view(2, "old"), can_roll_back=True)
    assert next_rollout_step(given, NOW + 299.0, LIMITS).roll_back == ""
    late = next_rollout_step(given, NOW + 300.0, LIMITS)
    assert late.roll_back == "shop.web.1 was not ready within 300 s: runs, but its health is unhealthy"
    assert late.rollout is not None
    assert late.rollout.state == "failed"


def test_a_first_rollout_past_its_deadline_fails_and_is_retried() -> None:
    late = next_rollout_step(state(view(1, health="unhealthy"), wanted=1), NOW + 300.0, LIMITS)
    assert (late.roll_back, late.actions) == ("", ())
    assert late.rollout is not None
    assert late.rollout.state == "failed"


def test_auto_rollback_false_and_a_failed_roll_back_do_not_roll_back() -> None:
    sick = (view(1, health="unhealthy"), view(1, "old"), view(2, "old"))
    spec = msgspec.structs.replace(SPEC, update=Update(auto_rollback=False))
    assert next_rollout_step(state(*sick, can_roll_back=True, spec=spec), NOW + 300.0, LIMITS).roll_back == ""
    assert next_rollout_step(state(*sick, can_roll_back=True, rolled_back_from=1), NOW + 300.0, LIMITS).roll_back == ""


def test_the_deadline_restarts_with_each_replica_that_becomes_healthy() -> None:
    given = state(view(1), view(2, health="unhealthy"), wanted=2, can_roll_back=True)
    first = next_rollout_step(given, NOW + 200.0, LIMITS).rollout
    assert first is not None
    assert (first.available, first.progress_at) == (1, NOW + 200.0)
    assert next_rollout_step(msgspec.structs.replace(given, rollout=first), NOW + 499.0, LIMITS).roll_back == ""
    assert next_rollout_step(msgspec.structs.replace(given, rollout=first), NOW + 500.0, LIMITS).roll_back != ""


def test_the_deadline_does_not_run_while_a_rollout_only_waits_for_drains() -> None:
    leaving = view(1, "old", draining_since=NOW)
    busy = (NodeStats(node=NODE, at=NOW, routing_revision=100, draining_open=(leaving.allocation.id,)),)
    begun = msgspec.structs.replace(ROLLING, available=1)
    waiting = state(
        view(1), leaving, view(2, "old"), rollout=begun, stats=busy, stop=Stop(drain_s=3600.0), can_roll_back=True
    )
    seen = next_rollout_step(waiting, NOW + 290.0, LIMITS).rollout
    assert seen is not None
    sick = msgspec.structs.replace(waiting, views=(view(1, health="unhealthy"), *waiting.views[1:]), rollout=seen)
    assert next_rollout_step(sick, NOW + 589.0, LIMITS).roll_back == ""
    assert next_rollout_step(sick, NOW + 590.0, LIMITS).roll_back != ""


def test_the_deadline_does_not_run_while_no_control_process_runs() -> None:
    given = state(view(1, health="unhealthy"), wanted=1, can_roll_back=True, watched_since=NOW + 5000.0)
    assert next_rollout_step(given, NOW + 5299.0, LIMITS).roll_back == ""


def test_a_finished_roll_back_keeps_the_reason() -> None:
    failed = RolloutRecord(revision=1, state="failed", started_at=0.0, progress_at=0.0, message="it broke")
    rolled = next_rollout_step(state(view(1), view(2), rollout=failed, rolled_back_from=1), NOW, LIMITS).rollout
    assert rolled is not None
    assert (rolled.state, rolled.message) == ("rolled-back", "it broke")


def test_a_service_that_is_no_longer_declared_drains() -> None:
    left = view(1)
    assert actions(state(left, spec=None)) == (Drain(left, "no longer declared"),)


def test_records_of_a_gone_allocation_are_kept_for_an_hour() -> None:
    gone = view(9, "old", phase="stopped", desired="stopped", stopped_at=NOW)
    assert actions(state(view(1), view(2), gone), NOW + 3599.0) == ()
    assert actions(state(view(1), view(2), gone), NOW + 3600.0) == (Forget(gone),)


def test_records_of_an_allocation_without_a_node_are_removed_at_once() -> None:
    never = view(9, "old", health=None, desired="stopped", stopped_at=NOW, node=None)
    assert actions(state(view(1), view(2), never)) == (Forget(never),)


def test_a_stopped_allocation_is_not_gone_before_its_node_reports_it() -> None:
    silent = view(9, "old", health=None, desired="stopped", stopped_at=NOW)
    given = state(view(1), view(2), silent, stats=())
    assert actions(given, NOW + 10_000.0) == ()
    assert actions(msgspec.structs.replace(given, stats=STATS), NOW + 10_000.0) == (Forget(silent),)


AHEAD = NOW + 7200.0  # a time that was written before the clock was set back by two hours


def test_a_clock_that_was_set_back_delays_no_rollout() -> None:
    seen = state(view(1, healthy_since=AHEAD), view(1, "old"), view(2, "old"), rollout=ROLLING)
    assert any(isinstance(one, Drain) for one in next_rollout_step(seen, NOW, LIMITS).actions)


def test_replicas_on_a_node_with_a_fast_clock_must_stay_healthy_as_long_as_others() -> None:
    olds = (view(1, "old"), view(2, "old"))
    young = state(view(1, healthy_since=NOW + 1.5), *olds)
    assert actions(young) == ()
    assert next_rollout_step(young, NOW, LIMITS).wake_at == NOW + 6.5
    assert actions(young, NOW + 6.5) == (Drain(olds[0], "replaced by revision 2"),)


def test_a_clock_that_was_set_back_delays_no_drain() -> None:
    draining = view(1, "old", draining_since=AHEAD)
    seen = state(draining, view(1), view(2), stats=(msgspec.structs.replace(STATS[0], draining_open=("old1",)),))
    assert any(isinstance(one, Halt) for one in next_rollout_step(seen, NOW, LIMITS).actions)


def test_a_clock_that_was_set_back_neither_fails_nor_blocks_a_rollout() -> None:
    ahead = msgspec.structs.replace(ROLLING, progress_at=AHEAD)
    sick = view(1, health="starting", created_at=AHEAD)
    begun = state(sick, rollout=ahead, wanted=1, watched_since=NOW - 1.0)
    later = state(sick, rollout=ahead, wanted=1, watched_since=NOW - 301.0)
    assert next_rollout_step(begun, NOW, LIMITS).rollout is None
    failed = next_rollout_step(later, NOW, LIMITS).rollout
    assert failed is not None
    assert failed.state == "failed"


OTHER = NodeId("n2")
FULL = (msgspec.structs.replace(STATS[0], full_disk="the disk of /x is full"),)


def stuck(message: str = "cannot write the allocation's state (/x): No space left on device", **more: object):
    """Return a replica that was placed before its node reported a full disk."""
    placed = view(1, health="unknown", phase="pulling", **more)
    return msgspec.structs.replace(placed, status=msgspec.structs.replace(placed.status, message=message))


def test_a_replica_that_cannot_start_on_a_full_disk_is_placed_again() -> None:
    halt = Halt(stuck(), "the disk of its node is full", was_idle=True)
    assert actions(state(stuck(), view(2), stats=FULL)) == (halt, Create(1))


@pytest.mark.parametrize(
    "given",
    [
        state(stuck(), view(2)),
        state(stuck("pulling web:1"), view(2), stats=FULL),
        state(stuck(), view(2), stats=FULL, spec=OWN),
        state(
            stuck(), view(2), stats=FULL, spec=msgspec.structs.replace(SPEC, volumes=(Volume(name="a", target="/a"),))
        ),
        state(stuck(inherits_data=True), view(2), stats=FULL),
        state(stuck(attempt=2), view(2), stats=FULL),
    ],
    ids=["not reported", "its pull fills the disk", "own volume", "shared volume", "inherited data", "it has run"],
)
def test_other_replicas_stay_on_a_full_disk(given: ServiceState) -> None:
    assert actions(given) == ()


def test_a_replica_on_a_broken_disk_serves_until_its_successor_does() -> None:
    assert actions(state(view(1), wanted=1, broken=frozenset({NODE}))) == (Create(1),)


def test_a_replica_with_data_stays_on_a_broken_disk() -> None:
    assert actions(state(view(1), wanted=1, spec=OWN, broken=frozenset({NODE}))) == ()


@pytest.mark.parametrize(("strategy", "is_forgotten"), [("rolling", True), ("recreate", False)])
def test_a_stop_that_hangs_on_a_broken_disk_delays_only_what_must_not_run_twice(strategy, is_forgotten) -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(strategy=strategy))
    given = state(view(1, desired="stopped", stopped_at=NOW - 11), spec=spec, broken=frozenset({NODE}))
    assert bool(Groups(given, NOW).gone) == is_forgotten


@pytest.mark.parametrize(("spec", "is_awaited"), [(SPEC, False), (OWN, True)])
def test_a_deletion_waits_on_a_broken_disk_only_for_replicas_with_data(spec, is_awaited) -> None:
    deployment = Deployment(version="v1", name="shop", services={"web": spec})
    record = DeploymentRecord(spec=deployment, revision=2, created_at=1.0, updated_at=1.0, deleting=True)
    snapshot = DeploymentSnapshot(
        record=Record(("shop",), record, 1),
        views={"web": [view(1, desired="stopped", stopped_at=NOW - 11)]},
        services_with_address=frozenset(),
        drained=frozenset(),
        broken=frozenset({NODE}),
        stats=NodeReports(STATS),
        **{name: {} for name in ("revisions", "scales", "rollouts", "runs", "unrecorded_volumes")},
    )
    assert bool(Groups(state_of_service(snapshot, "web", 0.0), NOW).stopping) == is_awaited
    assert bool(list_active_services(snapshot, NOW)) == is_awaited


def failed_after_its_pull(created_at: float, phase: str = "stopped") -> ServiceState:
    """Return a rollout whose only replica has failed on a full disk, while another node has space."""
    failed = view(1, health="unknown", phase=phase, attempt=2, created_at=created_at)
    failed = msgspec.structs.replace(failed, status=msgspec.structs.replace(failed.status, image_digest="sha256:1"))
    return state(failed, wanted=1, rollout=ROLLING, stats=(*FULL, msgspec.structs.replace(STATS[0], node=OTHER)))


@pytest.mark.parametrize("phase", ["pulling", "creating", "stopped"])
def test_a_new_replica_that_fails_after_its_pull_leaves_a_full_disk(phase: str) -> None:
    assert Create(1) in actions(failed_after_its_pull(ROLLING.started_at, phase))
    assert actions(failed_after_its_pull(ROLLING.started_at - 1, phase)) == ()


def test_a_rollout_whose_replicas_return_to_a_full_disk_fails_and_names_it() -> None:
    step = next_rollout_step(failed_after_its_pull(ROLLING.progress_at + 300), NOW + 1000, LIMITS)
    assert (step.rollout.state, step.rollout.message.endswith("the disk of /x is full")) == ("failed", True)


DRAINED = frozenset({NODE})
AWAY = "its node is drained"


def drained(*views: AllocationView, **more: object) -> ServiceState:
    """Return a finished rollout on a node that is drained."""
    return state(*views, rollout=msgspec.structs.replace(ROLLING, state="done"), drained=DRAINED, **more)


def test_a_replica_leaves_a_drained_node_when_its_successor_is_ready() -> None:
    first, second = view(1), view(2)
    assert actions(drained(first, second)) == (Create(1),)
    starting = view(1, health="starting", node=OTHER)
    assert actions(drained(first, second, starting)) == ()
    moved = view(1, node=OTHER)
    assert actions(drained(first, second, moved)) == (Drain(first, AWAY),)


def test_an_unhealthy_replica_leaves_a_drained_node_at_once() -> None:
    sick = view(1, health="unhealthy")
    assert Drain(sick, AWAY) in actions(drained(sick, view(2, node=OTHER)))


def test_a_replica_whose_successor_fits_on_no_node_leaves_a_drained_node_at_once() -> None:
    first, second, third = view(1), view(2), view(3)
    nowhere = view(1, health=None, node=None, unplaced="n2: memory")
    assert actions(drained(first, second, third, nowhere, wanted=3)) == (Drain(first, AWAY),)


def test_a_replica_whose_data_is_on_a_drained_node_leaves_at_once() -> None:
    first = view(1)
    assert actions(drained(first, wanted=1, spec=OWN))[0] == Drain(first, AWAY)


def test_recreate_pulls_the_image_before_a_replica_leaves_a_drained_node() -> None:
    spec = msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))
    old = view(1)
    assert actions(drained(old, wanted=1, spec=spec)) == (Create(1, is_prepared=True),)
    ready = heir(1, prepared=True)
    ready = msgspec.structs.replace(ready, allocation=msgspec.structs.replace(ready.allocation, node=OTHER))
    assert actions(drained(old, ready, wanted=1, spec=spec)) == (Drain(old, AWAY, 1.0),)


def test_an_update_stops_replicas_on_a_drained_node_first() -> None:
    stays, leaves = view(1, "old", node=OTHER), view(2, "old")
    rolling = state(stays, leaves, view(1, node=OTHER), drained=DRAINED)
    assert actions(rolling) == (Drain(leaves, AWAY),)


def test_a_replica_that_is_frozen_during_a_rollout_does_not_block_it() -> None:
    olds = (view(1, "old"), view(2, "old"))
    assert actions(state(view(1, desired="frozen"), *olds)) == (Drain(olds[0], "replaced by revision 2"),)


def test_a_rollout_does_not_wait_for_frozen_replicas() -> None:
    given = state(view(1), view(2, desired="frozen"), rollout=ROLLING)
    late = next_rollout_step(given, NOW + SPEC.update.healthy_deadline_s + 1, LIMITS)
    assert late.rollout is not None
    assert late.rollout.state == "done"


def test_the_delay_before_an_attempt_does_not_count_towards_its_deadline() -> None:
    """The database may have become ready during the delay, so the deadline is extended by the delay."""
    late = NOW + 300.0
    waiting = view(1, health="unknown", phase="stopped", attempt=2, start_at=late + 20.0)
    ended = msgspec.structs.replace(waiting.status, exit=ExitRecord(code=1, at=late - 10.0))
    waiting = msgspec.structs.replace(waiting, status=ended)
    assert next_rollout_step(state(waiting, wanted=1), late, LIMITS).rollout is None
    assert next_rollout_step(state(waiting, wanted=1), late + 29.0, LIMITS).rollout is None
    failed = next_rollout_step(state(waiting, wanted=1), late + 31.0, LIMITS).rollout
    assert failed is not None
    assert failed.state == "failed"


def test_a_permanent_failure_fails_the_rollout_at_once() -> None:
    def ended(*, temporary: bool, at: float = NOW) -> ServiceState:
        given = view(1, health="unknown", phase="stopped")
        why = ExitRecord(reason="no such image", at=at, cause="never-started", temporary=temporary)
        failed = msgspec.structs.replace(given, status=msgspec.structs.replace(given.status, exit=why))
        return state(failed, view(1, "old"), wanted=1, can_roll_back=True)

    assert (
        next_rollout_step(ended(temporary=False), NOW + 1.0, LIMITS).roll_back
        == "shop.web.1 cannot start: no such image"
    )
    assert next_rollout_step(ended(temporary=True), NOW + 1.0, LIMITS).rollout is None
    before = ended(temporary=False, at=NOW - 1.0)  # exited in an earlier rollout, and about to be restarted
    assert next_rollout_step(before, NOW + 1.0, LIMITS).rollout is None


def crashed(times: int, *, began_at: float = NOW, **more: object) -> AllocationView:
    """Return a new replica whose process has exited `times` times in a row."""
    given = view(1, health="unknown", phase="stopped", failures=times - 1, created_at=NOW, **more)
    ended = ExitRecord(code=1, reason="exited with code 1", at=began_at + 0.1, cause="ended")
    status = msgspec.structs.replace(given.status, started_at=began_at, exit=ended)
    return msgspec.structs.replace(given, status=status)


def test_an_update_fails_with_the_third_crash_in_a_row() -> None:
    def roll_back(times: int) -> str:
        return next_rollout_step(
            state(crashed(times), view(1, "old"), wanted=1, can_roll_back=True), NOW + 4.0, LIMITS
        ).roll_back

    assert (roll_back(2), roll_back(3)) == ("", "shop.web.1 crashed 3 times: exited with code 1")


def test_crashes_before_every_other_service_was_ready_do_not_count() -> None:
    def roll_back(ready_at: float | None) -> str:
        looping = state(crashed(5, began_at=NOW + 7.0), view(1, "old"), wanted=1, can_roll_back=True)
        return next_rollout_step(
            msgspec.structs.replace(looping, others=Others(ready_at=ready_at)), NOW + 8.0, LIMITS
        ).roll_back

    assert (roll_back(None), roll_back(NOW + 7.5)) == ("", "")
    assert roll_back(NOW + 6.0) != ""


def test_a_first_deploy_that_crashes_is_retried_until_its_deadline() -> None:
    assert next_rollout_step(state(crashed(5), wanted=1), NOW + 20.0, LIMITS).rollout is None


DATABASE = msgspec.structs.replace(
    SPEC, update=Update(strategy="recreate", healthy_deadline_s=300.0), volumes=(Volume(name="data", target="/data"),)
)


def test_no_roll_back_while_a_replica_may_be_changing_its_data() -> None:
    without = msgspec.structs.replace(DATABASE, volumes=())
    hanging = state(view(1, health="unhealthy", revision=2), wanted=1, spec=without, can_roll_back=True)
    assert next_rollout_step(hanging, NOW + 300.0, LIMITS).roll_back != ""
    for spec in (DATABASE, OWN):
        migrating = state(view(1, health="unhealthy", revision=2), wanted=1, spec=spec, can_roll_back=True)
        late = next_rollout_step(migrating, NOW + 5000.0, LIMITS)
        assert late.roll_back == ""
        assert late.rollout is not None
        assert late.rollout.state == "rolling"
        assert "shop.web.1 was not ready within 300 s" in late.rollout.message
        again = next_rollout_step(msgspec.structs.replace(migrating, rollout=late.rollout), NOW + 5001.0, LIMITS)
        assert again.rollout is None
        healthy = msgspec.structs.replace(  # healthy, but not routed to yet
            migrating, views=(view(1, healthy_since=NOW + 5000.0, status_revision=101, revision=2),)
        )
        assert next_rollout_step(healthy, NOW + 5001.0, LIMITS).roll_back == ""


def test_no_roll_back_for_another_service_while_a_replica_may_be_changing_its_data() -> None:
    failing = state(view(1, health="unhealthy"), view(1, "old"), wanted=1, can_roll_back=True)
    beside = msgspec.structs.replace(failing, others=Others(is_data_changing=True))
    assert next_rollout_step(beside, NOW + 400.0, LIMITS).roll_back == ""
    done = msgspec.structs.replace(failing, others=Others(done_at=NOW + 400.0))
    assert next_rollout_step(done, NOW + 699.0, LIMITS).roll_back == ""
    assert next_rollout_step(done, NOW + 700.0, LIMITS).roll_back != ""


def test_replicas_of_a_revision_that_was_never_rolled_out_completely_stop_first() -> None:
    faulty, olds = view(5, "canary"), tuple(view(number, "old") for number in range(1, 5))
    given = state(*olds, faulty, wanted=4, proven=frozenset({"old"}))
    assert actions(given) == (Drain(faulty, "replaced by revision 2"),)
    short = msgspec.structs.replace(given, views=(*olds[:3], faulty))  # one of the four wanted replicas
    assert actions(short) == (Create(1),)
    assert actions(msgspec.structs.replace(short, views=(view(1), *short.views))) == (
        Drain(faulty, "replaced by revision 2"),
    )


def test_a_replica_that_is_too_large_for_every_node_fails_the_rollout_at_once() -> None:
    def unplaced(*, is_too_large: bool, revision: int = 2) -> ServiceState:
        waiting = view(1, health=None, node=None, unplaced="n1: memory", is_too_large=is_too_large, revision=revision)
        return state(waiting, view(1, "old"), wanted=1, can_roll_back=True)

    found = next_rollout_step(unplaced(is_too_large=True), NOW + 1.0, LIMITS).roll_back
    assert found == "shop.web.1 cannot start: no node: n1: memory. Try: reduce `resources`, or add a larger node"
    assert next_rollout_step(unplaced(is_too_large=False), NOW + 1.0, LIMITS).rollout is None
    assert (
        next_rollout_step(unplaced(is_too_large=True, revision=1), NOW + 1.0, LIMITS).rollout is None
    )  # the new revision may need fewer resources


def test_a_rollout_without_replicas_is_judged_when_the_first_replica_starts() -> None:
    done = next_rollout_step(state(wanted=0), NOW, LIMITS).rollout
    assert done is not None
    assert (done.state, done.is_unproven) == ("done", True)
    later = NOW + 5000.0
    begun = next_rollout_step(state(view(1, health="unhealthy"), wanted=1, rollout=done), later, LIMITS).rollout
    assert begun is not None
    assert (begun.state, begun.started_at, begun.is_unproven) == ("rolling", later, False)
    late = next_rollout_step(
        state(view(1, health="unhealthy"), wanted=1, rollout=begun, can_roll_back=True), later + 300.0, LIMITS
    )
    assert late.roll_back != ""


# -- dependencies ------------------------------------------------------------------------------------------------------

WAITING = Gate(state="waiting", why="waits until db is healthy", ask_at=NOW + 300.0)
FAILED = Gate(state="failed", why="db was not healthy within 300 s")


def test_while_dependencies_are_not_met_replicas_are_prepared() -> None:
    held = state(gate=WAITING)
    assert actions(held) == tuple(Create(number, is_prepared=True, waits_for=WAITING.why) for number in (1, 2))
    assert next_rollout_step(held, NOW, LIMITS).wake_at == WAITING.ask_at


def test_prepared_replicas_start_when_the_gate_opens() -> None:
    waiting = heir(1, prepared=True)
    waiting = msgspec.structs.replace(
        waiting, allocation=msgspec.structs.replace(waiting.allocation, waits_for=WAITING.why)
    )
    assert actions(state(waiting, wanted=1, gate=WAITING)) == ()
    assert actions(state(waiting, wanted=1, gate=Gate(why="db is healthy"))) == (Release(waiting, "db is healthy"),)
    other = Gate(state="waiting", why="waits until cache runs")
    assert actions(state(waiting, wanted=1, gate=other)) == (Await(waiting, other.why),)


def test_no_old_replica_stops_before_the_gate_opens() -> None:
    recreate = msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))
    for spec in (SPEC, OWN, recreate):
        new, old = heir(1, prepared=True), view(1, "old")
        held = msgspec.structs.replace(new, allocation=msgspec.structs.replace(new.allocation, waits_for=WAITING.why))
        assert actions(state(held, old, wanted=1, spec=spec, gate=WAITING)) == ()


def test_a_failed_gate_rolls_back_with_its_reason() -> None:
    decided = next_rollout_step(state(view(1, "old"), wanted=1, gate=FAILED, can_roll_back=True), NOW, LIMITS)
    assert decided.roll_back == "shop.web did not start: db was not healthy within 300 s"
    assert decided.actions == ()


def test_with_a_ready_replica_the_gate_no_longer_matters() -> None:
    assert actions(state(view(1), gate=WAITING)) == (Create(2),)
    assert next_rollout_step(state(view(1), view(2), gate=FAILED), NOW, LIMITS).roll_back == ""


def test_waiting_for_dependencies_does_not_count_towards_the_deadline() -> None:
    held = msgspec.structs.replace(heir(1, prepared=True))
    late = state(held, wanted=1, gate=WAITING, can_roll_back=True)
    assert next_rollout_step(late, NOW + 5000.0, LIMITS).roll_back == ""
    released = msgspec.structs.replace(
        view(1, health="starting"),
        allocation=msgspec.structs.replace(view(1).allocation, created_at=NOW, released_at=NOW + 5000.0),
    )
    started = state(released, wanted=1, can_roll_back=True)
    assert next_rollout_step(started, NOW + 5299.0, LIMITS).roll_back == ""
    assert "was not ready within 300 s" in next_rollout_step(started, NOW + 5300.0, LIMITS).roll_back


_NEW = st.builds(heir, st.integers(1, 4), prepared=st.booleans())


@given(
    olds=st.integers(0, 4),
    news=st.lists(_NEW, max_size=4, unique_by=lambda one: one.allocation.replica),
    more=st.integers(0, 2),
    spec=st.sampled_from([SPEC, OWN, msgspec.structs.replace(SPEC, update=Update(strategy="recreate"))]),
    gate=st.sampled_from([WAITING, FAILED]),
)
def test_while_the_gate_is_closed_nothing_starts_and_no_serving_replica_stops(
    olds: int, news: list[AllocationView], more: int, spec: Service, gate: Gate
) -> None:
    serving = [view(number, "old") for number in range(1, olds + 1)]
    wanted = max(olds, len(news)) + more
    for action in actions(state(*serving, *news, wanted=wanted, spec=spec, gate=gate)):
        assert isinstance(action, Create | Await)
        assert isinstance(action, Await) or action.is_prepared


# -- steady -----------------------------------------------------------------------------------------------------------

DONE = msgspec.structs.replace(ROLLING, state="done", available=2)


def rests(seen: ServiceState) -> bool:
    return is_steady(seen, next_rollout_step(seen, NOW, LIMITS))


def test_a_service_with_only_ready_and_stopped_replicas_is_steady() -> None:
    ended = view(3, "old", phase="stopped", desired="stopped", stopped_at=NOW)
    given = state(view(1), view(2), ended, rollout=DONE)
    assert rests(given)
    later = msgspec.structs.replace(given, stats=(NodeStats(node=NODE, at=NOW + 9, routing_revision=900),))
    assert next_rollout_step(later, NOW, LIMITS) == next_rollout_step(given, NOW, LIMITS)


@pytest.mark.parametrize(
    "seen",
    [
        state(view(1), rollout=DONE),  # a replica is missing
        state(view(1), view(2), rollout=ROLLING),
        state(view(1), view(2, status_revision=500), rollout=DONE),  # the second replica is not routed to yet
        state(view(1), view(2, health="unhealthy"), rollout=DONE),
        state(view(1), view(2), rollout=DONE, stats=()),
        state(view(1), view(2), view(3, draining_since=NOW), rollout=DONE),
        state(view(1), view(2, yielding_since=NOW), rollout=DONE),
        state(view(1), view(2), rollout=DONE, spec=None),
    ],
)
def test_a_service_whose_step_depends_on_reports_is_not_steady(seen: ServiceState) -> None:
    assert not rests(seen)
