"""Which attempts `zlayer logs` reads."""

from zlayer.api.streams.logs import LogQuery, _log_sources
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView


def replica(name, attempt, started_at):
    allocation = Allocation(
        id=name, deployment="lab", service="echo", replica=1, revision=1, workload=name, node="n", attempt=attempt
    )
    phase = "running" if started_at else "pulling"
    status = AllocationStatus(id=name, node="n", attempt=attempt, phase=phase, started_at=started_at)
    return AllocationView(allocation=allocation, status=status, mod_revision=1)


def test_a_newer_replica_that_never_ran_does_not_hide_the_previous_attempt():
    query = LogQuery(
        deployment="lab",
        service="echo",
        lines=10,
        follow=False,
        replica=1,
        allocation="",
        since=None,
        previous=True,
        timestamps=False,
    )
    (source,) = _log_sources([replica("old", 2, 5.0), replica("new", 1, None)], query)
    assert (source.allocation, source.attempt) == ("old", 1)
