"""When a service sleeps, wakes, is stopped and started again."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from zlayer.control.scaling.sleep_core import (
    Scale,
    Sleep,
    SleepState,
    SleepStep,
    TrafficHistory,
    Wake,
    next_sleep_step,
)
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.deployment import AdaptiveScale, ImageSpec, Service
from zlayer.model.edge.traffic import AllocationTraffic, HeldTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats
from zlayer.model.records import RolloutRecord, ScaleRecord

NODE = NodeId("n")
NOW = 10_000.0
RULE = AdaptiveScale(min=0, idle_s=60.0, stop_after_s=600.0)
SPEC = Service(name="web", image=ImageSpec(name="web:1"), scale=RULE)
DONE = RolloutRecord(revision=3, state="done", started_at=0.0, progress_at=0.0)
ONE = ScaleRecord(wanted=1, by="spec", reason="", at=0.0)
STOPPED = ScaleRecord(wanted=0, by="demand", reason="", at=0.0, wakes_to=2)


def view(number: int = 1, *, asleep_since: float | None = None, roused: bool = False, **more: object) -> AllocationView:
    key = AllocationId(f"{number:012x}")
    allocation = Allocation(
        id=key,
        deployment="shop",
        service="web",
        replica=number,
        revision=3,
        workload="w",
        node=NODE,
        asleep_since=asleep_since,
    )
    status = AllocationStatus(
        id=key,
        node=NODE,
        attempt=1,
        phase="running",
        health="healthy",
        asleep=asleep_since is not None and not roused,
        roused_from=asleep_since if roused else None,
    )
    return AllocationView(allocation=msgspec.structs.replace(allocation, **more), status=status)


def sent(requests: int = 0, *, held: int = 0, is_open: int = 0, at: float = NOW) -> NodeStats:
    counted = (AllocationTraffic(AllocationId(f"{1:012x}"), requests, open=is_open),)
    waiting = (HeldTraffic("shop", "web", held, held),) if held else ()
    return NodeStats(
        node=NODE, at=NOW, routing_revision=9, traffic=Traffic(at=at, generation=1, allocations=counted, held=waiting)
    )


def state(*views: AllocationView, stats: NodeStats | None = None, **more: object) -> SleepState:
    made = SleepState(
        deployment="shop",
        service="web",
        revision=3,
        spec=SPEC,
        workload="w",
        scale=ONE,
        rollout=DONE,
        views=views or (view(),),
        stats=(stats or sent(),),
    )
    return msgspec.structs.replace(made, **more)


def quiet_for(seconds_s: float, requests: int = 0) -> TrafficHistory:
    return TrafficHistory(idle_since=NOW - seconds_s, counted={(1, AllocationId(f"{1:012x}")): requests})


def test_a_service_sleeps_after_idle_without_a_request() -> None:
    assert next_sleep_step(state(), quiet_for(59), NOW).wake_at == NOW + 1
    assert next_sleep_step(state(), quiet_for(60), NOW).action == Sleep((view(),), "no request for 1m")


def test_a_request_or_an_open_connection_restarts_the_idle_time() -> None:
    assert next_sleep_step(state(stats=sent(8)), quiet_for(99, 7), NOW).wake_at == NOW + 60
    assert next_sleep_step(state(stats=sent(7, is_open=1)), quiet_for(99, 7), NOW).wake_at == NOW + 60
    assert isinstance(next_sleep_step(state(stats=sent(7)), quiet_for(99, 7), NOW).action, Sleep)


def test_a_new_control_process_waits_for_the_whole_idle_time() -> None:
    assert next_sleep_step(state(stats=sent(7)), None, NOW).wake_at == NOW + 60


def test_without_counts_from_every_node_no_service_sleeps() -> None:
    unknown = msgspec.structs.replace(sent(), traffic=None)
    assert next_sleep_step(state(stats=unknown), quiet_for(99), NOW).action is None
    assert next_sleep_step(msgspec.structs.replace(state(), stats=()), quiet_for(99), NOW).action is None


def behind(revision: int) -> NodeStats:
    """Return stats of a node whose proxy still uses the routing of this revision."""
    return msgspec.structs.replace(sent(), is_behind=True, routing_revision=revision)


def test_no_service_falls_asleep_while_a_proxy_is_behind() -> None:
    both = (msgspec.structs.replace(sent(), node=NodeId("n2")), behind(9))
    assert next_sleep_step(msgspec.structs.replace(state(), stats=both), quiet_for(99), NOW).action is None


def test_a_service_wakes_if_a_proxy_that_is_behind_does_not_know_that_it_sleeps() -> None:
    asleep = msgspec.structs.replace(view(asleep_since=NOW - 90), mod_revision=5)
    assert next_sleep_step(state(asleep, stats=behind(5)), quiet_for(99), NOW).action is None
    found = next_sleep_step(state(asleep, stats=behind(4)), quiet_for(99), NOW)
    assert found.action == Wake((asleep,), "the proxy on n does not apply new routing")


def test_a_sleeping_service_is_not_stopped_while_a_proxy_is_behind() -> None:
    asleep = view(asleep_since=NOW - 600)
    assert isinstance(next_sleep_step(state(asleep), quiet_for(999), NOW).action, Scale)
    assert next_sleep_step(state(asleep, stats=behind(9)), quiet_for(999), NOW).action is None


def test_the_idle_time_starts_after_the_rollout() -> None:
    rolling = msgspec.structs.replace(DONE, state="rolling")
    for given_state in (
        state(rollout=rolling),
        state(rollout=None),
        state(revision=4),
        state(view(), view(2, workload="old")),
        state(view(draining_since=1.0)),
    ):
        after = next_sleep_step(given_state, quiet_for(99), NOW)
        assert after.action is None
        assert after.history is not None
        assert after.history.idle_since == NOW


def test_a_request_at_one_replica_wakes_all() -> None:
    both = (view(1, asleep_since=NOW - 90), view(2, asleep_since=NOW - 90, roused=True))
    two = msgspec.structs.replace(ONE, wanted=2)
    found = next_sleep_step(state(*both, scale=two), quiet_for(999), NOW)
    assert found.action == Wake(both, "a request came after 90s")
    assert found.history is not None
    assert found.history.idle_since == NOW


def test_a_wake_from_an_earlier_sleep_does_not_count() -> None:
    asleep = view(asleep_since=NOW - 9)
    status = msgspec.structs.replace(asleep.status, roused_from=NOW - 500)  # type: ignore[type-var]
    assert next_sleep_step(state(msgspec.structs.replace(asleep, status=status)), quiet_for(999), NOW).action is None


def test_a_service_that_slept_for_stop_after_is_stopped_and_restarts_with_all_replicas() -> None:
    both = (view(1, asleep_since=NOW - 600), view(2, asleep_since=NOW - 600))
    two = msgspec.structs.replace(ONE, wanted=2)
    found = next_sleep_step(state(*both, scale=two), quiet_for(999), NOW).action
    assert isinstance(found, Scale)
    assert (found.scale.wanted, found.scale.by, found.scale.wakes_to) == (0, "demand", 2)
    waiting = sent(held=3, at=NOW + 5)
    later = next_sleep_step(state(stats=waiting, views=(), scale=found.scale), None, NOW + 5).action
    assert isinstance(later, Scale)
    assert (later.scale.wanted, later.scale.reason) == (2, "3 requests are waiting")


def test_a_stopped_service_stays_stopped_until_a_request_waits() -> None:
    assert next_sleep_step(state(views=(), scale=STOPPED), None, NOW) == SleepStep(
        history=TrafficHistory(idle_since=NOW)
    )


def test_requests_from_before_the_stop_start_nothing() -> None:
    just_stopped = msgspec.structs.replace(STOPPED, at=NOW)
    assert next_sleep_step(state(stats=sent(held=3), views=(), scale=just_stopped), None, NOW + 1).action is None


def test_no_request_starts_a_service_that_an_operator_stopped() -> None:
    by_hand = ScaleRecord(wanted=0, by="operator", reason="stopped", at=0.0)
    assert next_sleep_step(state(stats=sent(held=3), views=(), scale=by_hand), None, NOW).action is None


def test_a_service_that_may_no_longer_sleep_is_woken() -> None:
    awake = msgspec.structs.replace(SPEC, scale=AdaptiveScale(min=1))
    asleep = view(asleep_since=NOW - 9)
    assert next_sleep_step(state(asleep, spec=awake), None, NOW) == SleepStep(
        action=Wake((asleep,), "the service may no longer sleep")
    )


def test_a_clock_that_was_set_back_does_not_prevent_sleep() -> None:
    ahead = TrafficHistory(idle_since=NOW + 9999, counted={(1, AllocationId(f"{1:012x}")): 0})
    assert next_sleep_step(state(), ahead, NOW).wake_at == NOW + 60
    asleep = view(asleep_since=NOW + 9999)
    assert isinstance(next_sleep_step(state(asleep), quiet_for(9), NOW).action, Scale)


@given(
    wanted=st.integers(0, 3),
    asleep=st.lists(st.booleans(), max_size=4),
    roused=st.booleans(),
    held=st.integers(0, 2),
    by=st.sampled_from(["spec", "operator", "autoscale", "demand"]),
    quiet_s=st.floats(0, 1000),
)
def test_no_request_is_left_waiting_and_no_step_undoes_the_previous_one(
    wanted: int, asleep: list[bool], roused: bool, held: int, by: str, quiet_s: float
) -> None:
    views = tuple(view(n + 1, asleep_since=NOW - 5 if one else None, roused=roused) for n, one in enumerate(asleep))
    scale = ScaleRecord(wanted=wanted, by=by, reason="", at=0.0)  # type: ignore[arg-type]
    given_state = state(stats=sent(held=held), scale=scale, views=views)
    found = next_sleep_step(given_state, quiet_for(quiet_s), NOW)
    if wanted == 0 and by == "demand" and held:
        assert isinstance(found.action, Scale)
        assert found.action.scale.wanted > 0
    if isinstance(found.action, Wake):
        awake = {one.allocation.id for one in found.action.views}
        after = tuple(
            msgspec.structs.replace(one, allocation=msgspec.structs.replace(one.allocation, asleep_since=None))
            if one.allocation.id in awake
            else one
            for one in views
        )
        assert not isinstance(
            next_sleep_step(msgspec.structs.replace(given_state, views=after), found.history, NOW).action, Sleep
        )
    if isinstance(found.action, Sleep):
        assert not any(asleep)
        assert quiet_s >= 60


def test_a_service_of_a_preview_is_stopped_without_being_frozen() -> None:
    spec = msgspec.structs.replace(SPEC, scale=msgspec.structs.replace(RULE, stop_after_s=0.0))
    scale = next_sleep_step(state(spec=spec), quiet_for(60), NOW).action.scale
    assert (scale.wanted, scale.by, scale.wakes_to) == (0, "demand", 1)
