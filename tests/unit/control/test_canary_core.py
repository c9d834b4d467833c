"""Canaries and paused rollouts: which actions wait, and how the figures decide."""

import math
import random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.config import RolloutLimits
from zlayer.control.rollout.canary_core import apply_canary, canary_decision, why_held
from zlayer.control.rollout.rollout_core import (
    Create,
    Drain,
    Forget,
    Halt,
    Release,
    RolloutStep,
    Yield,
    next_rollout_step,
)
from zlayer.control.rollout.service_core import Origin, ServiceState
from zlayer.control.rollout.stand_in_core import add_stand_ins
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import Canary, ImageSpec, Service, Update, Volume
from zlayer.model.edge.traffic import AllocationLatency, AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats
from zlayer.model.records import CanaryRecord, RolloutRecord

NODE = NodeId("n1")
LIMITS = RolloutLimits(keep_stopped_s=0.0)
START = 1_000_000.0
OWN = Volume(name="data", target="/data", per_replica=True)
CANARY = Canary(weight_percent=10, hold_s=60.0, max_error_ratio=0.01)
MOST_TURNS = 400


class World:
    """One service on one node where replicas are healthy at once. Tests set the counts of requests."""

    def __init__(
        self, wanted: int, canary: Canary | None = CANARY, max_parallel: int = 1, volumes: tuple[Volume, ...] = ()
    ) -> None:
        update = Update(max_parallel=max_parallel, min_healthy_time_s=0.0, canary=canary)
        self.spec = Service(name="web", image=ImageSpec(name="web:2"), update=update, volumes=volumes)
        self.wanted = wanted
        self.now = START
        self.views = {f"old{number}": _view(f"old{number}", number, "old") for number in range(1, wanted + 1)}
        self.counts: dict[str, AllocationTraffic] = {}
        self.took: dict[str, tuple[int, ...]] = {}  # latencies by bucket
        self.rollout = None
        self.rolled_back = ""
        self.told: list[str] = []
        self.wants_canary = True
        self.proven: frozenset[str] = frozenset()
        self.is_autoscaled = False
        self._made = 0

    def state(self) -> ServiceState:
        traffic = Traffic(
            at=self.now,
            generation=1,
            allocations=tuple(self.counts.values()),
            latencies=tuple(AllocationLatency(AllocationId(key), 8, counts) for key, counts in self.took.items()),
        )
        return ServiceState(
            deployment="shop",
            service="web",
            revision=2,
            spec=self.spec,
            workload="new",
            wanted=self.wanted,
            views=tuple(self.views.values()),
            rollout=self.rollout,
            stats=(NodeStats(node=NODE, at=self.now, routing_revision=2**40, traffic=traffic),),
            can_roll_back=True,
            proven=self.proven,
            repeatable=self.proven,
            last_good=Origin(1, "old"),
            is_autoscaled=self.is_autoscaled,
        )

    def turn(self) -> RolloutStep:
        """Decide one step and carry it out at once."""
        state = self.state()
        decided = apply_canary(
            state, next_rollout_step(state, self.now, LIMITS), self.now, wants_canary=self.wants_canary
        )
        decided = add_stand_ins(state, decided, self.now)
        if decided.rollout is not None:
            note = canary_decision(state, decided.rollout, self.now)
            self.told += [note.kind] if note is not None else []
            self.rollout = decided.rollout
        self.rolled_back = self.rolled_back or decided.roll_back
        for action in decided.actions:
            if isinstance(action, Create):
                self._made += 1
                workload = action.copy_of.workload if action.copy_of is not None else "new"
                key = f"added{self._made}" if action.copy_of is not None else f"new{self._made}"
                made = _view(key, action.replica, workload)
                self.views[made.allocation.id] = _prepared(made) if action.is_prepared else made
            elif isinstance(action, Yield | Drain | Halt | Forget):
                self.views.pop(action.view.allocation.id, None)
            else:
                assert isinstance(action, Release)
                key, number = action.view.allocation.id, action.view.allocation.replica
                assert [one.allocation.id for one in self.views.values() if one.allocation.replica == number] == [key]
                self.views[key] = _view(key, number, "new")
        return decided

    def settle(self) -> None:
        """Run turns until no action is left, without advancing the clock."""
        for _ in range(MOST_TURNS):
            decided = self.turn()
            if not decided.actions and decided.rollout is None:
                return
        raise AssertionError("it never comes to rest")

    def serve(self, requests: int, errors: int = 0, ejections: int = 0, unanswered: int = 0, by: str = "new") -> None:
        """Count more requests for the first canary, or the first old replica."""
        key = next(key for key in self.views if key.startswith(by))
        before = self.counts.get(key, AllocationTraffic(AllocationId(key)))
        self.counts[key] = AllocationTraffic(
            before.id,
            before.requests + requests,
            before.errors + errors,
            before.ejections + ejections,
            unanswered=before.unanswered + unanswered,
        )

    def count(self, workload: str) -> int:
        return sum(view.allocation.workload == workload for view in self.views.values())


def _view(key: str, replica: int, workload: str) -> AllocationView:
    allocation = Allocation(
        id=AllocationId(key),
        deployment="shop",
        service="web",
        replica=replica,
        revision=1,
        workload=workload,
        node=NODE,
        created_at=START,
    )
    status = AllocationStatus(
        id=allocation.id, node=NODE, attempt=1, phase="running", health="healthy", healthy_since=START
    )
    return AllocationView(allocation=allocation, status=status, mod_revision=1, status_revision=1)


def _prepared(view: AllocationView) -> AllocationView:
    assert view.status is not None
    status = msgspec.structs.replace(view.status, phase="pulling", health="unknown", prepared=True, healthy_since=None)
    allocation = msgspec.structs.replace(view.allocation, desired="prepared")
    return msgspec.structs.replace(view, allocation=allocation, status=status)


def test_one_new_replica_starts_first_and_the_others_follow_after_hold() -> None:
    world = World(3)
    world.settle()
    assert (world.count("old"), world.count("new")) == (3, 1)
    world.serve(1000, errors=3)
    world.now += 59.0
    world.settle()
    assert (world.count("old"), world.count("new")) == (3, 1)
    world.now += 1.0
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, 3)
    assert world.rollout is not None
    assert world.rollout.state == "done"
    assert world.told == ["canary", "canary-passed"]


@pytest.mark.parametrize(
    ("requests", "errors", "ejections", "why"),
    [
        (1000, 100, 0, "the canary answered 100 of 1000 requests (10.00%) with an error; 1.00% are allowed"),
        (7, 7, 1, "the proxy sends no more requests to canary shop.web.1: 7 of 7 requests failed"),
    ],
)
def test_errors_fail_a_canary_before_hold_has_passed(requests: int, errors: int, ejections: int, why: str) -> None:
    world = World(3)
    world.settle()
    world.serve(requests, errors, ejections)
    world.turn()
    assert world.rolled_back == why
    assert (world.count("old"), world.count("new")) == (3, 1)
    assert world.rollout is not None
    assert world.rollout.state == "failed"


def test_an_early_error_fails_no_canary_but_one_at_the_end_of_hold_does() -> None:
    world = World(3)
    world.settle()
    world.serve(10, errors=1)
    world.settle()
    assert not world.rolled_back
    world.now += 60.0
    world.turn()
    assert "1 of 10 requests" in world.rolled_back


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (
            {"phase": "stopped", "exit": ExitRecord(code=1, reason="exit code 1", at=START + 1.0, cause="ended")},
            "canary shop.web.1 exited: exit code 1",
        ),
        (
            {"health": "unhealthy", "message": "answered 500"},
            "canary shop.web.1 became unhealthy: answered 500",
        ),
    ],
    ids=["ended", "unhealthy"],
)
def test_a_canary_that_exits_or_becomes_unhealthy_has_failed(change: dict[str, object], why: str) -> None:
    world = World(2)
    world.settle()
    key = next(key for key in world.views if key.startswith("new"))
    view = world.views[key]
    assert view.status is not None
    world.views[key] = msgspec.structs.replace(view, status=msgspec.structs.replace(view.status, **change))
    world.now += 2.0
    world.turn()
    assert world.rolled_back == why


def test_after_too_few_requests_the_canary_waits_for_an_operator() -> None:
    world = World(2, msgspec.structs.replace(CANARY, min_requests=100))
    world.settle()
    world.serve(99)
    for _ in range(5):
        world.now += 60.0
        world.settle()
    assert (world.count("old"), world.count("new")) == (2, 1)
    assert world.rollout is not None
    assert world.rollout.canary is not None
    assert "the canary waits for a decision" in world.rollout.message
    assert world.told == ["canary", "canary-waits"]
    passed = msgspec.structs.replace(world.rollout.canary, passed_at=world.now)  # as `rollout promote` writes it
    world.rollout = msgspec.structs.replace(world.rollout, canary=passed)
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, 2)


@pytest.mark.parametrize(("bucket", "is_slow"), [(41, False), (50, True)])
def test_a_slow_canary_fails_at_the_end_of_hold(bucket: int, is_slow: bool) -> None:
    world = World(2, Canary(hold_s=60.0, max_p99_ratio=1.5))
    world.took = {"old1": (0,) * 60 + (5000,), "old2": ()}  # slow requests from before the canary
    world.settle()
    world.took |= {"old1": (0,) * 40 + (500,) + (0,) * 19 + (5000,), "old2": (0,) * 40 + (500,)}
    world.took["new1"] = (0,) * bucket + (120,)
    world.now += 59.0
    world.settle()
    assert (world.count("old"), world.rolled_back) == (2, "")
    world.now += 1.0
    world.turn()
    assert ("the canary's p99 is" in world.rolled_back) == is_slow
    if not is_slow:
        world.settle()
        assert world.count("old") == 0


def test_with_too_few_latencies_to_compare_the_canary_waits_for_an_operator() -> None:
    world = World(2, Canary(hold_s=60.0, max_p99_ratio=1.5))
    world.settle()
    world.now += 60.0
    world.settle()
    assert world.rollout is not None
    assert "a p99 needs 100 requests on either side" in world.rollout.message
    assert world.count("old") == 2


def test_a_roll_back_and_a_first_deploy_have_no_canary() -> None:
    back = World(2)
    back.wants_canary = False
    first = World(2)
    first.views.clear()
    for world in (back, first):
        world.settle()
        assert (world.count("old"), world.count("new")) == (0, 2)
        assert world.told == []


@given(wanted=st.integers(2, 9), max_parallel=st.integers(1, 5), weight=st.integers(1, 99), more=st.integers(0, 3))
def test_a_canary_with_its_own_data_replaces_an_old_replica(
    wanted: int, max_parallel: int, weight: int, more: int
) -> None:
    world = World(wanted, msgspec.structs.replace(CANARY, weight_percent=weight), max_parallel, (OWN,))
    world.wanted += more  # scaled up in the same deploy
    world.settle()
    tried = min(max_parallel, wanted - 1, math.ceil((wanted + more) * weight / 100))
    added = sum(
        view.allocation.replica > wanted for view in world.views.values()
    )  # additional replicas replace no old one, so they start first
    assert (world.count("old"), world.count("new")) == (wanted - tried + added, tried)
    assert len({view.allocation.replica for view in world.views.values()}) == len(world.views)
    assert world.told == ["canary"]
    world.now += 60.0
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, wanted + more)


def test_a_single_replica_with_data_has_no_canary_and_an_event_says_so() -> None:
    world = World(1, volumes=(OWN,))
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, 1)
    assert world.told == ["canary-skipped"]
    assert world.rollout is not None
    assert world.rollout.state == "done"


def test_counts_after_a_restart_of_the_data_plane_are_added() -> None:
    world = World(2)
    world.settle()
    world.serve(40)
    world.settle()
    world.counts.clear()
    world.serve(5)
    world.settle()
    assert world.rollout is not None
    assert world.rollout.canary is not None
    assert world.rollout.canary.requests == 45


@given(wanted=st.integers(1, 12), max_parallel=st.integers(1, 5), weight=st.integers(1, 99), turns=st.integers(0, 30))
def test_while_a_canary_runs_all_old_replicas_serve(wanted: int, max_parallel: int, weight: int, turns: int) -> None:
    world = World(wanted, msgspec.structs.replace(CANARY, weight_percent=weight), max_parallel)
    for _ in range(turns):
        world.turn()
        assert world.count("old") == wanted
        assert world.count("new") <= max_parallel
    world.settle()
    world.now += 60.0
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, wanted)


@given(wanted=st.integers(1, 12), max_parallel=st.integers(1, 5), turns=st.integers(0, 20))
def test_a_paused_rollout_keeps_all_replicas_and_can_continue(wanted: int, max_parallel: int, turns: int) -> None:
    world = World(wanted, None, max_parallel)
    for _ in range(turns + 1):
        world.turn()
    assert world.rollout is not None
    was_done = world.rollout.state == "done"
    world.rollout = msgspec.structs.replace(world.rollout, paused_at=None if was_done else world.now)
    world.settle()
    held = world.count("old"), world.count("new")
    assert sum(held) == wanted
    world.now += 10_000.0  # any pause
    world.settle()
    assert (world.count("old"), world.count("new")) == held
    world.rollout = msgspec.structs.replace(world.rollout, paused_at=None)
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, wanted)
    assert not world.rolled_back


def test_a_canary_of_an_earlier_revision_holds_no_rollout() -> None:
    canary = CanaryRecord(
        workload="new", weight_percent=10, replicas=1, began_at=START, routed_at=START, is_waiting=True
    )
    waiting = RolloutRecord(
        revision=2, state="rolling", started_at=START, progress_at=START, canary=canary, message="it waits"
    )
    assert why_held(waiting, "shop", 2) == ("it waits", True)
    assert why_held(waiting, "shop", 3) == ("", False)


def proven_world(wanted: int, canary: Canary | None = CANARY, volumes: tuple[Volume, ...] = ()) -> World:
    world = World(wanted, canary, volumes=volumes)
    world.proven, world.is_autoscaled = frozenset({"old"}), True
    return world


def test_the_proven_revision_grows_during_a_canary_and_is_replaced_afterwards() -> None:
    world = proven_world(1)
    world.settle()
    world.wanted = 4
    world.settle()
    assert (world.count("old"), world.count("new")) == (4, 1)
    world.now += CANARY.hold_s
    world.settle()
    assert (world.count("old"), world.count("new")) == (0, 4)


def test_a_canary_grows_with_the_service_so_that_it_can_carry_its_share() -> None:
    world = proven_world(1, msgspec.structs.replace(CANARY, weight_percent=50))
    world.settle()
    world.wanted = 8
    world.settle()
    assert (world.count("old"), world.count("new"), world.rollout.canary.is_running) == (5, 4, True)


def test_the_proven_revision_grows_during_a_pause() -> None:
    world = proven_world(3, canary=None)
    world.turn()
    world.rollout = msgspec.structs.replace(world.rollout, paused_at=world.now)
    world.wanted = 6
    world.settle()
    assert (world.count("old"), world.count("new")) == (5, 1)


@pytest.mark.parametrize(("is_autoscaled", "counts"), [(True, (4, 1)), (False, (1, 4))])
def test_load_gets_proven_replicas_until_a_new_one_is_available(is_autoscaled: bool, counts: tuple[int, int]) -> None:
    world = proven_world(1, canary=None)
    world.wanted, world.is_autoscaled = 4, is_autoscaled
    numbers = [action.replica for action in world.turn().actions if isinstance(action, Create)]
    assert (world.count("old"), world.count("new")) == counts
    assert sorted(numbers) == [1, 2, 3, 4]


@pytest.mark.parametrize(("wanted", "counts"), [(1, (0, 1)), (6, (6, 1))])
def test_a_burst_at_a_stopped_service_gets_proven_replicas(wanted: int, counts: tuple[int, int]) -> None:
    world = proven_world(0, canary=None)
    world.wanted = wanted
    world.turn()
    assert (world.count("old"), world.count("new")) == counts


def test_replicas_with_their_own_volumes_get_no_stand_ins() -> None:
    world = proven_world(3, volumes=(OWN,))
    world.settle()
    world.wanted = 5
    world.settle()
    assert (world.count("old"), world.count("new")) == (2, 1)


# -- the comparison with the old replicas ------------------------------------------------------------------------------

PLAIN = Canary(hold_s=60.0)


def judge(new: dict[str, int], old: dict[str, int], canary: Canary = PLAIN) -> tuple[str, str]:
    """Return why the canary has failed with these requests: at once, and at the end of `hold`."""
    world = World(2, canary)
    world.serve(50_000, errors=25_000, by="old")  # an outage before the canary excuses nothing
    world.settle()
    world.serve(**new)
    world.serve(**old, by="old")
    world.turn()
    early = world.rolled_back
    world.now += canary.hold_s
    world.turn()
    return early, world.rolled_back


@pytest.mark.parametrize("kind", ["errors", "unanswered"])
def test_a_canary_without_limits_fails_at_once_with_far_more_failures(kind: str) -> None:
    early, _ = judge({"requests": 100, kind: 25}, {"requests": 900, kind: 2})
    assert early == (
        "25 of 100 requests to the canary got an error or no response, but only 2 of 900 to the old replicas"
    )


@pytest.mark.parametrize(("requests", "errors"), [(1000, 30), (8, 6)])
def test_a_small_excess_or_sample_fails_the_canary_only_at_the_end(requests: int, errors: int) -> None:
    early, final = judge({"requests": requests, "errors": errors}, {"requests": 9 * requests})
    assert (early, bool(final)) == ("", True)


@pytest.mark.parametrize(
    ("new", "old"),
    [
        pytest.param((3, 2), (27, 0), id="few requests"),
        pytest.param((1000, 270), (9000, 2250), id="the old revision errs as much"),
        pytest.param((100_000, 100), (900_000, 0), id="a few errors in many requests"),
        pytest.param((100, 50), (0, 0), id="nothing to compare with"),
    ],
)
def test_a_canary_that_only_resembles_a_bad_one_passes(new: tuple[int, int], old: tuple[int, int]) -> None:
    assert judge({"requests": new[0], "errors": new[1]}, {"requests": old[0], "errors": old[1]}) == ("", "")


def test_a_written_limit_decides_on_errors_but_not_on_unanswered_requests() -> None:
    tolerant = Canary(hold_s=60.0, max_error_ratio=0.5)
    assert judge({"requests": 100, "errors": 25}, {"requests": 900}, tolerant) == ("", "")
    assert "got no response" in judge({"requests": 100, "unanswered": 25}, {"requests": 900}, tolerant)[0]


@pytest.mark.parametrize("seed", range(20))
def test_chance_fails_no_canary_that_is_as_good_as_the_old_revision(seed: int) -> None:
    chance, world = random.Random(seed), World(2, PLAIN)
    share, each_second = chance.choice((0.01, 0.05, 0.3)), chance.choice((1, 3, 20))
    world.settle()
    for _ in range(60):
        for by, requests in (("new", each_second), ("old", 9 * each_second)):
            world.serve(requests, errors=sum(chance.random() < share for _ in range(requests)), by=by)
        world.now += 1
        world.turn()
    assert (world.rolled_back, world.told) == ("", ["canary", "canary-passed"])
