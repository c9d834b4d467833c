"""Simulates the controllers' cores on a virtual clock: random deploys, scales, deletes and crashes between two writes.

Each run is determined by its seed, which hypothesis prints when a run fails.
"""

import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from zlayer.config import RestartLimits, RolloutLimits, SchedulerLimits
from zlayer.control.replicas import restart_core
from zlayer.control.replicas.readiness_core import drain_s, is_gone, is_ready
from zlayer.control.rollout.deployment_core import last_good, stop_of, upkeep
from zlayer.control.rollout.rollout_core import (
    Action,
    Create,
    Drain,
    Forget,
    Halt,
    Release,
    Yield,
    next_rollout_step,
)
from zlayer.control.rollout.service_core import ServiceState
from zlayer.control.scheduler import Candidate, PendingReplica, place_replicas
from zlayer.model.allocation import PHASES, Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import Deployment, FixedScale, Health, ImageSpec, Service, Stop, TcpCheck, Update, Volume
from zlayer.model.ids import AllocationId, NodeId, allocation_id
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.records import DeploymentRecord, RevisionRecord, RolloutRecord, ScaleRecord
from zlayer.model.workload import fingerprint

pytestmark = pytest.mark.timeout(240)  # each test runs thousands of steps, which takes longer on a busy machine

NODE = NodeId("n1")
LIMITS = RolloutLimits(keep_stopped_s=60.0)
TICK_S = 0.5
IN_PARTS = pytest.mark.parametrize(  # splits the longest tests between two processes
    ("strategy", "part"), [(strategy, part) for strategy in ("rolling", "recreate") for part in (1, 2)]
)


def service(image: str, replicas: int, max_parallel: int = 1, strategy: str = "rolling") -> Service:
    return Service(
        name="web",
        image=ImageSpec(name=image),
        scale=FixedScale(replicas=replicas),
        health=Health(check=TcpCheck(port=80)),
        update=Update(
            strategy=strategy,  # type: ignore[arg-type]
            max_parallel=max_parallel,
            min_healthy_time_s=2.0,
            healthy_deadline_s=40.0,
        ),
        stop=Stop(drain_s=8.0, grace_s=2.0),
    )


class World:
    """One deployment with one service on one node. Does what the controllers' loops do, with guarded writes."""

    def __init__(self, seed: int, *, chaos: bool) -> None:
        self.random = random.Random(seed)
        self.chaos = chaos
        self.now = 1_000_000.0
        self.rev = 1
        self.record: DeploymentRecord | None = None
        self.record_rev = 0
        self.revisions: dict[int, RevisionRecord] = {}
        self.scale = ScaleRecord(wanted=0, by="spec", reason="", at=0.0)
        self.scale_rev = 0
        self.rollout: RolloutRecord | None = None
        self.rollout_rev = 0
        self.allocations: dict[AllocationId, tuple[Allocation, int]] = {}
        self.statuses: dict[AllocationId, tuple[AllocationStatus, int]] = {}
        self.routing_revision = 0
        self.open_until: dict[AllocationId, float] = {}
        self.ids: set[AllocationId] = set()
        self.node = NodeRecord(id=NODE, name="n1", version="0", cpu_millicores=4000, memory_bytes=2**34)

    # -- what users do -------------------------------------------------------------------------------------------------

    def deploy(self, spec: Service) -> None:
        assert self.record is None or not self.record.deleting
        number = self.record.revision + 1 if self.record is not None else 1
        deployment = Deployment(name="shop", services={"web": spec})
        self._accept(deployment, number, None)

    def _accept(self, deployment: Deployment, number: int, rolled_back_from: int | None) -> None:
        self.rev += 1
        self.record = DeploymentRecord(
            spec=deployment,
            revision=number,
            created_at=self.now,
            updated_at=self.now,
            rolled_back_from=rolled_back_from,
        )
        self.record_rev = self.rev
        self.revisions[number] = RevisionRecord(spec=deployment, revision=number, created_at=self.now)
        self.set_scale(deployment.services["web"].initial_replicas)

    def set_scale(self, wanted: int) -> None:
        self.rev += 1
        self.scale = ScaleRecord(wanted=wanted, by="operator", reason="", at=self.now)
        self.scale_rev = self.rev

    def delete(self) -> None:
        assert self.record is not None
        self.rev += 1
        self.record = msgspec.structs.replace(self.record, deleting=True)
        self.record_rev = self.rev

    # -- what the controllers do ---------------------------------------------------------------------------------------

    def views(self) -> list[AllocationView]:
        found = []
        for key, (allocation, rev) in self.allocations.items():
            status, status_rev = self.statuses.get(key, (None, 0))
            found.append(
                AllocationView(allocation=allocation, status=status, mod_revision=rev, status_revision=status_rev)
            )
        return found

    def stats(self) -> tuple[NodeStats, ...]:
        draining = [
            key for key, (one, _) in self.allocations.items() if (one.draining_since or one.yielding_since) is not None
        ]
        still = tuple(key for key in draining if self.open_until.get(key, 0.0) > self.now)
        return (NodeStats(node=NODE, at=self.now, routing_revision=self.routing_revision, draining_open=still),)

    def state(self) -> ServiceState:
        assert self.record is not None
        spec = None if self.record.deleting else self.record.spec.services["web"]
        return ServiceState(
            deployment="shop",
            service="web",
            revision=self.record.revision,
            rolled_back_from=self.record.rolled_back_from,
            spec=spec,
            workload=fingerprint(spec) if spec is not None else "",
            stop=stop_of("web", self.record, self.revisions),
            wanted=self.scale.wanted,
            views=tuple(self.views()),
            rollout=self.rollout,
            stats=self.stats(),
            can_roll_back=last_good(self.record, self.revisions) is not None,
        )

    def run_rollout(self) -> None:
        if self.record is None:
            return
        state, base = self.state(), self.rev
        decided = next_rollout_step(state, self.now, LIMITS)
        assert decided == next_rollout_step(state, self.now, LIMITS)
        if self._killed():
            return
        if decided.roll_back:
            good = last_good(self.record, self.revisions)
            assert good is not None
            self.rollout = decided.rollout
            self._accept(good.spec, self.record.revision + 1, self.record.revision)
            return
        self.rev += 1
        if decided.rollout is not None:
            self.rollout = decided.rollout
        actions = decided.actions
        if self.chaos and actions:
            actions = actions[: self.random.randint(1, len(actions))]  # one transaction may not hold all actions
        for action in actions:
            self._act(state, action, base)
        if not self._killed():
            self._upkeep()

    def _act(self, state: ServiceState, action: Action, base: int) -> None:
        match action:
            case Release(view):
                released = msgspec.structs.replace(view.allocation, desired="running", released_at=self.now)
                self.allocations[view.allocation.id] = (released, self.rev)
            case Create(replica, is_prepared):
                key = allocation_id("shop", "web", replica, base)
                assert key not in self.ids, "an id was used twice"
                self.ids.add(key)
                made = Allocation(
                    id=key,
                    deployment="shop",
                    service="web",
                    replica=replica,
                    revision=state.revision,
                    workload=state.workload,
                    desired="prepared" if is_prepared else "running",
                    created_at=self.now,
                )
                self.allocations[key] = (made, self.rev)
            case Yield(view, _):
                yielding = msgspec.structs.replace(view.allocation, yielding_since=self.now)
                self.allocations[view.allocation.id] = (yielding, self.rev)
            case Drain(view, _, within_s):
                assert view.allocation.draining_since is None
                draining = msgspec.structs.replace(view.allocation, draining_since=self.now, drain_s=within_s)
                self.allocations[view.allocation.id] = (draining, self.rev)
            case Halt(view, _, was_idle):
                status = view.status
                if status is not None and status.phase == "running":
                    since = view.allocation.draining_since
                    assert not was_idle
                    assert since is not None, "stopped without draining"
                    is_open = self.open_until.get(view.allocation.id, 0.0) > self.now
                    timed_out = self.now >= since + drain_s(view, state.stop)
                    assert not is_open or timed_out, "stopped before it was drained"
                    assert self.routing_revision >= view.mod_revision or timed_out, "still routed to"
                stopped = msgspec.structs.replace(view.allocation, desired="stopped", stopped_at=self.now)
                self.allocations[view.allocation.id] = (stopped, self.rev)
            case Forget(view):
                assert view.allocation.desired == "stopped"
                assert view.status is None or view.status.phase == "stopped", "a running allocation was forgotten"
                del self.allocations[view.allocation.id]
                self.statuses.pop(view.allocation.id, None)

    def _upkeep(self) -> None:
        assert self.record is not None
        views = self.views()
        stop = stop_of("web", self.record, self.revisions)
        busy = not all(is_gone(view, self.stats(), self.now, stop) for view in views)
        rollouts = {"web": self.rollout} if self.rollout is not None else {}
        due = upkeep(
            self.record,
            self.revisions,
            rollouts,
            views,
            frozenset({"web"} if busy else ()),
            frozenset({"web"}),
            LIMITS,
        )
        if due.is_over:
            assert not any(view.status is not None and view.status.phase == "running" for view in views)
            self.allocations, self.statuses, self.revisions = {}, {}, {}
            self.record, self.rollout = None, None
            self.set_scale(0)
            return
        if due.marked is not None:
            self.rev += 1
            self.revisions[due.marked.revision] = due.marked
        for number in due.prune:
            del self.revisions[number]

    def run_restart(self) -> None:
        if self.record is None:
            return
        for view in self.views():
            due = restart_core.next_attempt(view, self.record.spec.services["web"], self.now, RestartLimits())
            if due is not None and not self._killed():
                assert due.allocation.attempt == view.allocation.attempt + 1
                assert 0 < due.delay_s <= 60.0 or (due.delay_s, due.allocation.failures) == (0.0, 1)
                self.rev += 1
                self.allocations[view.allocation.id] = (due.allocation, self.rev)

    def run_scheduler(self) -> None:
        waiting = [one for one, _ in self.allocations.values() if one.node is None and one.desired != "stopped"]
        spec = service("any", 1)
        pending = [PendingReplica(id=one.id, deployment="shop", service=spec) for one in waiting]
        for one in place_replicas(pending, [Candidate(node=self.node, is_alive=True)], SchedulerLimits()):
            if self._killed():
                return
            self.rev += 1
            allocation = self.allocations[one.id][0]
            self.allocations[one.id] = (msgspec.structs.replace(allocation, node=one.node), self.rev)

    # -- what the node does --------------------------------------------------------------------------------------------

    def run_node(self) -> None:
        for key, (allocation, _) in list(self.allocations.items()):
            if allocation.node is not None:
                self._run_replica(key, allocation)
        if self.random.random() < 0.8:
            self.routing_revision = self.rev  # the data plane applies the newest routing, sometimes a tick later
        stats = self.stats()
        for view in self.views():
            if is_ready(view, stats) and self.random.random() < 0.5:
                self.open_until[view.allocation.id] = self.now + self.random.uniform(0.0, 12.0)

    def _run_replica(self, key: AllocationId, allocation: Allocation) -> None:
        status = self.statuses[key][0] if key in self.statuses else None
        if self.random.random() < 0.3:
            return  # slow node: nothing happens in this tick
        attempt = status.attempt if status is not None else allocation.attempt
        phase = status.phase if status is not None else "waiting"
        if allocation.desired == "stopped" or (status is not None and allocation.attempt > attempt):
            if phase in ("running", "stopping", "pulling", "creating"):
                self._report(key, attempt, "stopping" if phase == "running" else "stopped")
                return
            if allocation.desired == "stopped":
                self._report(key, attempt, "stopped")
                return
            if self.now >= allocation.start_at:
                self._report(key, allocation.attempt, "waiting")
            return
        is_broken = self._image(allocation).startswith("broken")
        if allocation.desired == "prepared" and phase != "stopped":
            self._report(key, attempt, "pulling", prepared=phase == "pulling" and not self._is_absent(allocation))
        elif phase in ("waiting", "pulling") and self._is_absent(allocation):
            self._report(key, attempt, "pulling")
        elif phase in ("waiting", "pulling", "creating"):
            self._report(key, attempt, PHASES[PHASES.index(phase) + 1])
        elif phase == "running" and status is not None:
            if is_broken or (self.chaos and self.random.random() < 0.01):
                self._report(key, attempt, "stopped")
            elif status.health != "healthy":
                self._report(key, attempt, "running", healthy_since=self.now)
            elif self.chaos and self.random.random() < 0.01:
                self._report(key, attempt, "running")

    def _is_absent(self, allocation: Allocation) -> bool:
        return self._image(allocation).startswith("absent")

    def _image(self, allocation: Allocation) -> str:
        return self.revisions[allocation.revision].spec.services["web"].image.name

    def _report(
        self, key: AllocationId, attempt: int, phase: str, healthy_since: float | None = None, *, prepared: bool = False
    ) -> None:
        old = self.statuses[key][0] if key in self.statuses else None
        status = AllocationStatus(
            id=key,
            node=NODE,
            attempt=attempt,
            phase=phase,  # type: ignore[arg-type]
            health="healthy" if healthy_since is not None else "starting",
            healthy_since=healthy_since,
            prepared=prepared,
            address4="10.200.1.2",
            started_at=self.now if phase == "running" and (old is None or old.phase != "running") else None,
            exit=ExitRecord(code=1, at=self.now, reason="exit 1") if phase == "stopped" else None,
        )
        if old is not None and old.started_at is not None and phase != "creating":
            status = msgspec.structs.replace(status, started_at=old.started_at)
        assert old is None or status.order >= old.order
        self.rev += 1
        self.statuses[key] = (status, self.rev)

    # -- time ----------------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        turns = [self.run_rollout, self.run_restart, self.run_scheduler, self.run_node]
        self.random.shuffle(turns)
        for turn in turns:
            turn()
        self.now += TICK_S

    def _killed(self) -> bool:
        return self.chaos and self.random.random() < 0.1

    # -- what is seen --------------------------------------------------------------------------------------------------

    def ready(self) -> int:
        """Return how many replicas can get requests: healthy and not draining. (The routing may be a tick older.)"""
        return sum(
            view.allocation.desired == "running"
            and view.allocation.draining_since is None
            and view.status is not None
            and view.status.is_ready
            for view in self.views()
        )

    def occupied(self) -> int:
        return sum(not is_gone(view, self.stats(), self.now, Stop()) for view in self.views())

    def is_converged(self) -> bool:
        if self.record is None:
            return not self.allocations
        if self.record.deleting:
            return False
        workload = fingerprint(self.record.spec.services["web"])
        left = [view for view in self.views() if not is_gone(view, self.stats(), self.now, Stop())]
        return (
            self.rollout is not None
            and self.rollout.revision == self.record.revision
            and self.rollout.state in ("done", "rolled-back")
            and len(left) == self.scale.wanted
            and all(view.allocation.workload == workload and is_ready(view, self.stats()) for view in left)
            and sorted(view.allocation.replica for view in left) == list(range(1, self.scale.wanted + 1))
        )

    def settle(self, ticks: int = 1500) -> None:
        self.chaos = False
        for _ in range(ticks):
            if self.is_converged():
                return
            self.tick()
        raise AssertionError(f"not converged: {self.rollout} {self.scale} {[v.allocation for v in self.views()]}")


@settings(max_examples=60, deadline=None)
@given(
    seed=st.integers(0, 2**32),
    before=st.integers(0, 5),
    after=st.integers(0, 5),
    max_parallel=st.integers(1, 3),
)
def test_a_rollout_without_failures_keeps_capacity_and_limits(
    seed: int, before: int, after: int, max_parallel: int
) -> None:
    world = World(seed, chaos=False)
    world.deploy(service("one", before, max_parallel))
    world.settle()
    world.deploy(service("two", after, max_parallel))
    most = max(before, after + max_parallel)
    for _ in range(1500):
        world.tick()
        assert world.ready() >= min(before, after)
        assert world.occupied() <= most
        if world.is_converged():
            return
    raise AssertionError("not converged")


@IN_PARTS
@settings(max_examples=15, deadline=None)
@given(seed=st.integers(0, 2**32))
def test_any_history_ends_in_the_desired_state(seed: int, strategy: str, part: int) -> None:
    del part
    world = World(seed, chaos=True)
    draw = world.random
    world.deploy(service("one", draw.randint(0, 4), draw.randint(1, 3), strategy))
    for _ in range(draw.randint(2, 8)):
        for _ in range(draw.randint(0, 120)):
            world.tick()
        kind = draw.choice(["deploy", "broken", "scale", "delete"])
        if world.record is None or not world.record.deleting:
            if kind in ("deploy", "broken"):
                image = f"{'broken' if kind == 'broken' else 'good'}-{draw.randint(1, 3)}"
                world.deploy(service(image, draw.randint(0, 4), draw.randint(1, 3), strategy))
            elif kind == "scale":
                world.set_scale(draw.randint(0, 6))
            elif world.record is not None:
                world.delete()
    if world.record is not None and world.record.deleting:
        world.settle()
        assert world.record is None
        world.deploy(service("last", 2, 1, strategy))
    else:
        world.deploy(service("last", draw.randint(0, 4), 1, strategy))
    world.settle()


@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 2**32), replicas=st.integers(1, 4), max_parallel=st.integers(1, 3))
def test_a_broken_revision_rolls_back_and_never_costs_capacity(seed: int, replicas: int, max_parallel: int) -> None:
    world = World(seed, chaos=False)
    world.deploy(service("good", replicas, max_parallel))
    world.settle()
    world.deploy(service("broken", replicas, max_parallel))
    for _ in range(1500):
        world.tick()
        assert world.ready() >= replicas
        if world.is_converged():
            break
    assert world.record is not None
    assert world.record.rolled_back_from == 2
    assert world.record.spec.services["web"].image.name == "good"
    assert world.rollout is not None
    assert world.rollout.state == "rolled-back"
    assert "was not ready within 40 s" in world.rollout.message


@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 2**32), replicas=st.integers(1, 4))
def test_recreate_never_runs_two_revisions_at_once(seed: int, replicas: int) -> None:
    world = World(seed, chaos=False)
    world.deploy(service("one", replicas, strategy="recreate"))
    world.settle()
    world.deploy(service("two", replicas, strategy="recreate"))
    while not world.is_converged():
        world.tick()
        running = {
            view.allocation.workload
            for view in world.views()
            if view.status is not None and view.status.phase in ("creating", "running", "stopping")
        }
        assert len(running) <= 1


@settings(max_examples=40, deadline=None)
@given(seed=st.integers(0, 2**32), replicas=st.integers(1, 3), has_own_volumes=st.booleans())
def test_an_image_that_cannot_be_pulled_never_stops_a_database(seed: int, replicas: int, has_own_volumes: bool) -> None:
    volumes = (Volume(name="data", target="/data", per_replica=True),) if has_own_volumes else ()
    strategy = "rolling" if has_own_volumes else "recreate"
    world = World(seed, chaos=False)
    world.deploy(msgspec.structs.replace(service("good", replicas, strategy=strategy), volumes=volumes))
    world.settle()
    world.deploy(msgspec.structs.replace(service("absent", replicas, strategy=strategy), volumes=volumes))
    for _ in range(1500):
        world.tick()
        assert world.ready() == replicas
        if world.is_converged():
            break
    assert world.record is not None
    assert world.record.rolled_back_from == 2


@IN_PARTS
@settings(max_examples=10, deadline=None)
@given(seed=st.integers(0, 2**32))
def test_no_two_replicas_write_to_the_same_volume(seed: int, strategy: str, part: int) -> None:
    del part
    world = World(seed, chaos=True)
    draw = world.random
    volumes = (Volume(name="data", target="/data", per_replica=True),)
    for number in range(6):
        made = service(f"web:{number}", draw.randint(1, 4), draw.randint(1, 3), strategy)
        world.deploy(msgspec.structs.replace(made, volumes=volumes))
        world.chaos = number < 5
        for _ in range(draw.randint(0, 90) if world.chaos else 1500):
            if draw.random() < 0.02 and world.chaos:
                world.set_scale(draw.randint(0, 5))
            world.tick()
            writers = [
                view.allocation.replica
                for view in world.views()
                if view.status is not None and view.status.phase in ("creating", "running", "stopping")
            ]
            assert len(writers) == len(set(writers))
            if not world.chaos and world.is_converged():
                break
    assert world.is_converged()


@settings(max_examples=20, deadline=None)
@given(seed=st.integers(0, 2**32))
def test_a_first_deploy_that_fails_stays_failed_and_is_retried(seed: int) -> None:
    world = World(seed, chaos=False)
    world.deploy(service("broken", 2))
    for _ in range(300):
        world.tick()
    assert world.rollout is not None
    assert world.rollout.state == "failed"
    before = max(allocation.attempt for allocation, _ in world.allocations.values())
    for _ in range(300):
        world.tick()
    assert max(allocation.attempt for allocation, _ in world.allocations.values()) > before
    world.deploy(service("good", 2))
    world.settle()
