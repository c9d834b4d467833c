"""Which node stops which service, and what the leader concludes from its silence, also with nodes of 0.4.0."""

import pytest
from msgspec.structs import replace

from zlayer.config import NodeLimits
from zlayer.control.nodes.outages_core import detect_outage
from zlayer.model.deployment import ImageSpec, Placement, Service, StandbyPolicy, Volume
from zlayer.model.editions import KNOWN, Editions
from zlayer.model.fencing_core import can_be_outvoted, find_deadlines, has_stopped, is_fenced_on, outage_for
from zlayer.model.node import NodeRecord, OutageRecord

ALONE = NodeRecord(id="n", name="n", version="0", cpu_millicores=1, memory_bytes=1, editions=KNOWN)
SERVER, WORKER = replace(ALONE, is_fenced=True), replace(ALONE, role="worker")
ONE = Service(name="one", image=ImageSpec(name="app:1"), placement=Placement(singleton=True))
DATA = replace(ONE, volumes=(Volume(name="data", target="/data"),))
BOUND = (
    DATA,
    replace(DATA, standby=StandbyPolicy(every_s=60)),
    replace(ONE, volumes=(Volume(host="/srv", target="/data"),)),
    replace(ONE, placement=Placement(singleton=True, nodes=("n",))),
)
DATABASE = replace(DATA, standby=StandbyPolicy())


@pytest.mark.parametrize(
    ("node", "movable", "bound", "database"),
    [
        (WORKER, "yes", "yes", "unless replicating"),
        (SERVER, "yes", "never", "unless replicating"),
        (ALONE, "never", "never", "never"),
        (replace(WORKER, editions=Editions(1, 4)), "yes", "yes", "yes"),
        (replace(SERVER, editions=Editions(1, 4)), "never", "never", "yes"),
    ],
)
def test_the_leader_relies_only_on_what_the_node_stops(node, movable, bound, database) -> None:
    unknown = OutageRecord(state="unknown", since=10.0)
    early, late = (detect_outage(node, None, None, unknown, now, 0.0, NodeLimits())[0] for now in (119.0, 120.0))
    for service, stopped in ((ONE, movable), (DATABASE, database), *((service, bound) for service in BOUND)):
        assert is_fenced_on(node, service) == (stopped != "never")
        assert has_stopped(node, service, early) == ("never" if stopped == "never" else "later")
        assert has_stopped(node, service, late, is_overdue=True) == stopped
        assert stopped != "never" or outage_for(node, service, late).state == "lost"
        confirmed = OutageRecord(state="gone", since=0.0, is_confirmed=True)
        assert (has_stopped(node, service, confirmed), outage_for(node, service, confirmed)) == ("yes", confirmed)
    assert not is_fenced_on(node, replace(ONE, placement=Placement()))


def test_a_server_fences_only_if_the_others_have_a_majority() -> None:
    assert [can_be_outvoted(is_voter=True, voters=count) for count in (1, 2, 3, 4)] == [False, False, True, True]
    assert can_be_outvoted(is_voter=False, voters=1)


def test_both_kinds_of_contact_leave_the_whole_margin() -> None:
    times = find_deadlines(NodeLimits())
    assert times.elsewhere_s - times.kill_s == times.quiet_s - (times.kill_s - times.standby_age_s) == 20
