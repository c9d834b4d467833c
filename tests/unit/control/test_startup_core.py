"""Which services of a revision have started, are starting, or crash repeatedly."""

import msgspec

from zlayer.control.rollout.startup_core import Others, Startup, others_of, startup_of
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import ImageSpec, Service, Volume
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats
from zlayer.model.records import RolloutRecord
from zlayer.model.workload import fingerprint

NODE = NodeId("n1")
STATS = (NodeStats(node=NODE, at=0.0, routing_revision=100),)
WEB = Service(name="web", image=ImageSpec(name="web:2"))
JOB = msgspec.structs.replace(WEB, rtype="job")
DONE = RolloutRecord(revision=2, state="done", started_at=1.0, progress_at=9.0)


def replica(service: Service = WEB, phase: str = "running", **more: object) -> AllocationView:
    """Return a replica of revision 2: ready with `healthy_since`, crashed with `failures` and `phase`."""
    key = AllocationId("a")
    allocation = Allocation(
        id=key, deployment="shop", service="web", replica=1, revision=2, workload=fingerprint(service), node=NODE
    )
    fields = {name: more.pop(name) for name in ("healthy_since", "started_at", "exit") if name in more}
    status = AllocationStatus(
        id=key,
        node=NODE,
        attempt=1,
        phase=phase,  # type: ignore[arg-type]
        health="healthy" if "healthy_since" in fields else "starting",
        **fields,  # type: ignore[arg-type]
    )
    return AllocationView(allocation=msgspec.structs.replace(allocation, **more), status=status)


def crashed(failures: int, started_at: float) -> AllocationView:
    ended = ExitRecord(code=1, at=started_at + 0.1, cause="ended")
    return replica(phase="stopped", failures=failures, started_at=started_at, exit=ended)


def startup(*views: AllocationView, service: Service = WEB, wanted: int = 1) -> Startup:
    return startup_of(service, views, DONE, wanted, 2, STATS)


def test_a_service_has_started_with_its_first_ready_replica() -> None:
    assert startup(replica(healthy_since=7.0), replica()) == Startup(ready_at=7.0, done_at=9.0)
    assert startup(replica()) == Startup(done_at=9.0, is_starting=True)
    assert startup(wanted=0) == Startup(done_at=9.0)


def test_a_replica_that_waits_for_dependencies_does_not_count_as_starting() -> None:
    assert not startup(replica(desired="prepared", waits_for="waits until web is healthy")).is_starting


def test_a_job_counts_as_starting_while_the_revisions_run_is_running() -> None:
    assert startup(replica(JOB), service=JOB).is_starting
    ended = replica(JOB, "stopped", desired="stopped", exit=ExitRecord(code=0, at=8.0))
    assert startup(ended, service=JOB) == Startup(ready_at=8.0)


def test_a_new_replica_that_runs_on_its_own_data_may_be_changing_it() -> None:
    database = msgspec.structs.replace(WEB, volumes=(Volume(name="data", target="/data"),))
    assert startup(replica(database), service=database).is_changing_data
    assert not startup_of(database, [replica(database, revision=1)], DONE, 1, 2, STATS, 1).is_changing_data


def test_a_roll_back_waits_until_the_records_show_whether_a_replica_has_worked_on_its_data() -> None:
    database = msgspec.structs.replace(WEB, volumes=(Volume(name="data", target="/data"),))
    healthy, recorded = replica(database, healthy_since=7.0), msgspec.structs.replace(DONE, data_revision=2)
    assert startup(healthy, service=database).is_changing_data
    assert not startup_of(database, [healthy], recorded, 1, 2, STATS).is_changing_data
    released = [replica(database, "creating", released_at=100.0)]
    assert startup_of(database, released, DONE, 1, 2, STATS, now=101.0).is_changing_data
    assert not startup_of(database, released, DONE, 1, 2, STATS, now=200.0).is_changing_data


def test_two_services_that_both_crash_do_not_wait_for_each_other() -> None:
    looping = startup(crashed(2, started_at=6.0))
    assert others_of("web", {"web": looping, "worker": looping}) == Others(done_at=9.0)


def test_a_crash_before_the_database_was_ready_does_not_count() -> None:
    services = {"db": Startup(ready_at=7.0), "api": startup(crashed(2, started_at=6.0)), "web": Startup()}
    assert others_of("web", services).ready_at is None
    assert others_of("web", services | {"api": startup(crashed(3, started_at=8.0))}).ready_at == 7.0
