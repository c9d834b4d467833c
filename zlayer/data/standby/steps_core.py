"""Decides the next step of a PostgreSQL standby, above all whether it takes over. Pure.

Two databases must never acknowledge commits. A takeover therefore needs one of these proofs:

- The standby is synchronous. After its promotion, the former primary's commits wait for ever.
- The primary's node has stopped the database (model/fencing_core.py).
- An operator has confirmed that the node is off.
"""

import math
from typing import Literal, NamedTuple

import msgspec

from zlayer.config import NodeLimits
from zlayer.model.fencing_core import Stopped, find_deadlines
from zlayer.model.node import OutageRecord
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord, advise_on_old_data

MAX_BEHIND_S = 60.0  # a standby that received nothing for so long before the node was lost takes over only by command
UNREACHED_S = 3.0  # a synchronous standby takes over only from a primary that has not answered it for so long
EXITING_S = 120.0  # a synchronous standby takes over from a database that has kept exiting for so long
EXITING_PAUSE_S = 3600.0  # between two such takeovers: both machines may have the same cause

CopyState = Literal["running", "stopped", "silent", "removed", "undeployed"]  # silent, removed: its node
Action = Literal[
    "wait",
    "build",
    "deploy",
    "watch",
    "build again",
    "remove",
    "inherit",
    "hold",
    "switch over",
    "pass the lead",
    "take over",
    "replace exiting",
    "lock again",
    "await shutdown",
    "promote",
    "switch",
]


class Step(NamedTuple):
    """What the leader does next."""

    action: Action
    why: str = ""  # for users; with `wait`, it is the standby's problem
    fix: str = ""


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader knows about a database and its standby, besides the standby's record."""

    home: str = ""  # name of the database's node
    other: str = ""  # name of the standby's node
    logs: str = ""  # the command that shows the standby's log
    is_locked: bool = False  # a takeover has locked the volume
    is_outdated: bool = False  # the database's data was replaced after the standby was built
    is_home_empty: bool = False
    is_copy_empty: bool = False
    # The standby's node has the database's own folder instead, so the store has forgotten a takeover
    has_taken_over: bool = False
    way_back: str = ""  # the command that uses that folder, once it is a former copy
    copy: CopyState = "running"
    outage: OutageRecord | None = None  # of the database's node, if that is silent or removed
    stopped: Stopped = "later"
    must_lose_nothing: bool = False  # the file asks for a synchronous standby, and its node allows that
    is_scaled_to_zero: bool = False
    operation: str = ""  # what another operation does with the volume
    is_moving: bool = False  # that operation keeps the data; each takeover ends with such a move
    can_switch_over: bool = False
    unanswered_s: float = 0.0  # for so long, the database's node has not answered the leader
    may_pass_lead: bool = False  # another server could lead, and this leader did reach the database before
    unreached_s: float = 0.0  # for so long, the database has not answered the standby
    received: int = 0  # the standby's position
    quiet_s: float = 0.0  # for so long, the standby has received nothing
    machine_fault: str = ""  # why the node cannot run a definition that the standby runs
    faulty_s: float = 0.0
    # For so long, the database has kept exiting with a definition that the standby runs. 0 while its process runs: a
    # crash recovery may take long
    exiting_s: float = 0.0
    since_crash_takeover_s: float = math.inf
    is_disk_suspect: bool = False  # the last test write of the database's node has failed or is late
    disk_fault: str = ""  # why the database cannot write its log, if the standby's node is healthy
    is_running: bool = False  # the database's replica has not stopped, and its node reports


def next_step(record: StandbyRecord, facts: Facts, limits: NodeLimits) -> Step:
    """Return what the leader does next."""
    if record.state in TAKING_OVER:
        return _continue_takeover(record, facts)
    if facts.has_taken_over and not facts.is_outdated:
        return _after_forgotten_takeover(record, facts)
    if record.is_behind and facts.outage is None and not facts.is_outdated:
        return _with_old_data(record, facts)
    # The standby's login would be given to data that is being replaced
    if facts.operation and not (facts.is_moving or record.copy):
        return Step("wait", facts.operation, "zlayer volume ls")
    if not (record.copy and record.build):
        return Step("remove" if record.copy else "build")
    if facts.is_outdated or facts.copy == "removed":
        return Step("build again", "the database was restored" if facts.is_outdated else "its node was removed")
    if not record.has_data:
        return Step("watch")
    step = _without_folder(record, facts) or _without_primary(record, facts, limits)
    if step is None and facts.is_disk_suspect:  # a command in the database would hang, and delay a takeover
        return Step("wait", f"the disk of {facts.home} does not answer", f"zlayer node describe {facts.home}")
    return step or Step("switch over" if facts.can_switch_over else "watch")


def _continue_takeover(record: StandbyRecord, facts: Facts) -> Step:
    if not facts.is_locked:
        return Step("lock again")
    if record.state == "switching":
        return Step("switch")
    if record.switchover == "stopping":  # a database cannot shut down without its disk
        return _without_disk(record, facts) or Step("await shutdown")
    if record.is_behind and facts.is_running:
        return Step("wait", "the database with the old data stops")
    return Step("promote")


def _after_forgotten_takeover(record: StandbyRecord, facts: Facts) -> Step:
    """Return the step if a server's snapshot has set the store back to before a takeover."""
    if not facts.way_back:
        return Step("wait", f"{facts.other} has data of the database in place of the standby's", "zlayer volume ls")
    why = f"{facts.other} has newer data, from a failover that the servers have forgotten"
    fix = (
        f"to use that data: {facts.way_back}; to use that of {facts.home}, deploy once without `standby`. "
        "The other data is kept as a former copy"
    )
    return Step("wait" if record.mark is None or record.is_behind else "hold", why, fix)


def _with_old_data(record: StandbyRecord, facts: Facts) -> Step:
    """Return the step for a database that lacks commits. Nothing builds the standby again, which may have them."""
    if record.mark is not None and record.mark.has_heir:
        return _find_delay(facts) or Step("take over", f"{facts.home} has returned with old data")
    if not (record.build and record.has_data) or facts.copy == "removed":
        fix = "restore a backup; or, to accept the old data, deploy once without `standby`"
        return Step("wait", f"{facts.home} has returned with old data, and no standby has the newer", fix)
    if facts.copy != "running":
        why = f"{facts.home} has returned with old data, and the standby on {facts.other} does not run"
        return Step("wait", why, f"start {facts.other}; or, to accept the old data, deploy once without `standby`")
    why = f"{facts.home} has returned with old data, and the standby on {facts.other} may lack commits, too"
    return Step("wait", why, advise_on_old_data(facts.home))


def _without_disk(record: StandbyRecord, facts: Facts) -> Step | None:
    """Return the takeover from a database that can acknowledge no commit, and after it never will."""
    can_take_over = record.is_synchronous and facts.copy == "running" and not facts.is_scaled_to_zero
    return Step("take over", facts.disk_fault) if facts.disk_fault and can_take_over else None


def _without_folder(record: StandbyRecord, facts: Facts) -> Step | None:
    if facts.is_home_empty and record.is_heir:
        return Step("inherit")
    if facts.is_copy_empty:
        return Step("build again", "its folder is missing")
    if not facts.is_home_empty:
        return None
    if record.is_synchronous:
        return _find_delay(facts) or Step("take over", f"the database's folder on {facts.home} is missing")
    return Step("build again", "the database's folder is missing, so the standby's data is kept as a former copy")


def _without_primary(record: StandbyRecord, facts: Facts, limits: NodeLimits) -> Step | None:
    """Return the step if the database is lost; None: it is not."""
    if facts.outage is not None:
        doubt = None if facts.outage.is_confirmed else _find_doubt(record, facts, facts.outage, limits)
        return _find_delay(facts) or doubt or Step("take over", f"{facts.home} is lost")
    if not record.is_synchronous or _find_delay(facts):
        return None
    if step := _without_disk(record, facts):
        return step
    if facts.machine_fault and facts.faulty_s >= limits.lost_s:
        return Step("take over", f"{facts.home} cannot run the database: {facts.machine_fault}")
    if facts.exiting_s >= EXITING_S:
        return _with_exiting_primary(facts)
    # The node reports through another server. Its commits wait, and only a leader that reaches it can end that.
    if facts.unanswered_s >= 2 * limits.lease_s and facts.unreached_s >= UNREACHED_S:
        why = f"neither the leader nor the standby reaches {facts.home}"
        return Step("pass the lead" if facts.may_pass_lead else "take over", why)
    return None


def _with_exiting_primary(facts: Facts) -> Step:
    why = f"the database on {facts.home} keeps exiting"
    if facts.since_crash_takeover_s >= EXITING_PAUSE_S:
        return Step("replace exiting", why)
    text = f"{why}, as it did on another node less than an hour ago, so the standby takes over only after that hour"
    return Step("wait", text, f"to let it take over now, switch {facts.home} off: zlayer node lost {facts.home}")


def _find_delay(facts: Facts) -> Step | None:
    """Return what must happen before any takeover."""
    if facts.is_scaled_to_zero:
        return Step("wait", "the database is stopped")
    if facts.operation:
        return Step("wait", f"the standby takes over later: {facts.operation}", "zlayer volume ls")
    if facts.copy == "undeployed":
        return Step("deploy")
    if facts.copy == "silent":
        return Step(
            "wait", "the database and the node of its standby are both lost", advise_start(facts.home, facts.other)
        )
    if facts.copy == "stopped":
        return Step("wait", "the standby cannot take over, because it does not run", facts.logs)
    return None


def advise_start(home: str, other: str) -> str:
    """Return the advice for a database whose two nodes are lost."""
    return f"start {home} or {other}; only if both disks are lost for good: zlayer node rm {other} --force"


def _find_doubt(record: StandbyRecord, facts: Facts, outage: OutageRecord, limits: NodeLimits) -> Step | None:
    """Return why the standby does not take over from a silent node without a command."""
    silent = f"{facts.home} does not report"
    accepting = f"start the node again, or give up what is missing: zlayer node lost {facts.home}"
    if record.mark is not None and record.is_behind and not record.mark.has_heir:
        return Step("wait", f"{silent}, and had returned with old data; the standby may lack commits, too", accepting)
    if record.is_synchronous and record.mark is not None and 0 <= facts.received < record.mark.flushed:
        return Step("wait", f"{silent}, and the standby lacks commits that it once had", accepting)
    if record.is_synchronous:
        is_lost = facts.unreached_s >= UNREACHED_S
        return None if is_lost else Step("wait", f"{silent}; the standby takes over if the database does not answer")
    if facts.must_lose_nothing:
        return Step("wait", f"{silent}, and the standby may lack acknowledged commits", accepting)
    if facts.stopped == "never":
        fix = f"switch it off, then: zlayer node lost {facts.home}"
        return Step("wait", f"{silent}, and may still run the database", fix)
    is_quiet = facts.quiet_s >= find_deadlines(limits).quiet_s
    if facts.stopped == "later" or (facts.stopped == "unless replicating" and not is_quiet):
        return Step("wait", f"{silent}; the standby takes over after 2 minutes without contact")
    if (behind_s := outage.since - record.current_at) > MAX_BEHIND_S:
        text = f"the standby does not take over: it received nothing for {behind_s:.0f} s before the node was lost"
        return Step("wait", text, accepting)
    return None
