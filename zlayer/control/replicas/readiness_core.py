"""Decides from an allocation's status and the nodes' stats how ready a replica is. Pure.

A replica counts as routed by comparison of revisions: each node's leased stats record names the store revision of the
routing that its data plane serves. Without any stats record nothing is known: the replica is neither routed, drained
nor gone. Nodes that serve no routing yet are not waited for, nor are those that no longer apply new routing; status
names the latter.
"""

from collections.abc import Sequence
from datetime import UTC, datetime

from zlayer.control.nodes.node_reports import NodeReports
from zlayer.model.allocation import HOLD_TEXTS, AllocationView
from zlayer.model.deployment import Stop
from zlayer.model.diagnosis.advice_core import TOO_LARGE_FIX
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.node import NodeStats

_CLOSED = ("volume-locked", "volume-missing")  # kinds of waits that the end of a move or restore ends


def is_serving(view: AllocationView) -> bool:
    """Return whether the replica's process runs, so that it may have open requests."""
    return view.status is not None and view.status.phase == "running"


def is_prepared(view: AllocationView) -> bool:
    """Return whether the replica is prepared: it can start, and waits for the replica that it replaces."""
    status = view.status
    return status is not None and status.prepared and status.attempt == view.allocation.attempt


def is_healthy(view: AllocationView) -> bool:
    """Return whether the current attempt is healthy, as far as is known."""
    status = view.status
    if status is None or view.silent_since is not None:
        return False
    return status.is_ready and status.attempt == view.allocation.attempt


def is_ready(view: AllocationView, stats: Sequence[NodeStats]) -> bool:
    """Return whether the replica is healthy and the data planes of all live nodes route to it."""
    if not is_healthy(view) or view.allocation.draining_since is not None or view.allocation.desired != "running":
        return False
    return _is_applied(view.routed_from or view.status_revision, stats)


def is_due(at: float, now: float, span_s: float) -> bool:
    """Return whether the stored time `at` has come; it was set `span_s` ahead. A time further ahead was written before
    the clock was set back: it counts as come, since its owner would otherwise wait until the clock catches up."""
    return not now < at <= now + span_s


def available_at(view: AllocationView, min_healthy_time_s: float) -> float | None:
    """Return when the allocation will have been healthy for `min_healthy_time_s` (Unix seconds); None: it is not
    healthy, or has yet to answer its first request again."""
    if not is_healthy(view) or view.status is None or view.status.healthy_since is None:
        return None
    if view.status.is_unconfirmed and not view.status.asleep:
        return None
    return view.status.healthy_since + min_healthy_time_s


def is_coming(view: AllocationView) -> bool:
    """Return whether the replica is on its way to its first healthy state, and nothing has failed so far."""
    allocation, status = view.allocation, view.status
    if allocation.attempt > 1 or allocation.desired == "frozen" or view.silent_since is not None:
        return False
    if allocation.unplaced and read_message(allocation.unplaced, allocation.unplaced_reason)[1].kind not in _CLOSED:
        return False
    return status is None or (status.phase not in ("stopping", "stopped") and status.health in ("unknown", "starting"))


def is_about_to_listen(view: AllocationView) -> bool:
    """Return whether a new replica does not listen yet, although the one before it did."""
    is_silent = view.status is None or view.status.ports is None
    return bool(view.allocation.expected_ports) and is_silent and is_coming(view)


def drain_s(view: AllocationView, stop: Stop) -> float:
    """Return how long a draining replica may take to finish its open requests."""
    return stop.drain_s if view.allocation.drain_s is None else min(view.allocation.drain_s, stop.drain_s)


def drain_ends_at(view: AllocationView, stop: Stop) -> float:
    """Return the time at which a draining replica stops even if requests are still open."""
    return (view.allocation.draining_since or 0.0) + drain_s(view, stop)


def yield_ends_at(view: AllocationView, stop: Stop) -> float:
    """Return the time until which a yielding replica may wait for a moment without open requests."""
    return (view.allocation.yielding_since or 0.0) + stop.drain_s


def has_yielded(view: AllocationView, stats: Sequence[NodeStats], now: float, stop: Stop) -> bool:
    """Return whether a yielding replica may stop now: it has no open requests, or has waited long enough."""
    return is_due(yield_ends_at(view, stop), now, stop.drain_s) or _is_idle(view, stats)


def is_drained(view: AllocationView, stats: Sequence[NodeStats], now: float, stop: Stop) -> bool:
    """Return whether a draining replica may stop now: it has no open requests, or its drain time is over."""
    if not is_serving(view) or is_due(drain_ends_at(view, stop), now, drain_s(view, stop)):
        return True
    return _is_idle(view, stats)


def _is_idle(view: AllocationView, stats: Sequence[NodeStats]) -> bool:
    """Return whether all nodes report no open requests to the replica since its record was last written."""
    is_open = any(view.allocation.id in node.draining_open for node in stats)
    return not is_open and _is_applied(view.mod_revision, stats)


def gone_at(view: AllocationView, stop: Stop) -> float:
    """Return when an allocation counts as gone if its node has received the order to stop it, but never reported it."""
    return (view.allocation.stopped_at or 0.0) + stop.grace_s


def is_gone(view: AllocationView, stats: Sequence[NodeStats], now: float, stop: Stop) -> bool:
    """Return whether nothing of a stopped allocation runs or can start again."""
    allocation, status = view.allocation, view.status
    if allocation.desired != "stopped":
        return False
    if allocation.node is None or view.is_lost:
        return True  # the scheduler places no stopped allocations, and a node that comes back starts none
    if status is not None and status.phase == "stopped" and status.attempt >= allocation.attempt:
        return True
    node_stats = next((node for node in stats if node.node == allocation.node), None)
    # Orders arrive together with their routing
    has_order = node_stats is not None and node_stats.routing_revision >= view.mod_revision
    if not has_order:
        return False
    if status is None:
        return is_due(gone_at(view, stop), now, stop.grace_s)
    # The status is from an earlier attempt; the stopped allocation starts no later one
    return status.phase == "stopped"


def _is_applied(revision: int, stats: Sequence[NodeStats]) -> bool:
    """Return whether the data planes of all live nodes serve a routing of at least this revision. Callers with many
    replicas pass NodeReports, for which this is one comparison."""
    reports = stats if isinstance(stats, NodeReports) else NodeReports(stats)
    return reports.applied_revision >= revision


def why_unknown(view: AllocationView) -> str:
    """Return what is known of a replica whose node does not report."""
    if not view.silent_since:
        return f"its node {view.node} was removed"
    since = datetime.fromtimestamp(view.silent_since, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return f"unknown since {since}: its node {view.node} does not report"


def why_not_ready(view: AllocationView, stats: Sequence[NodeStats]) -> str:
    """Return what an allocation waits for, or why it failed, for people; empty when it is ready."""
    allocation, status = view.allocation, view.status
    if is_ready(view, stats):
        return ""
    if allocation.node is None:
        fix = f". Try: {TOO_LARGE_FIX}" if allocation.is_too_large else ""
        return f"no node: {allocation.unplaced}{fix}" if allocation.unplaced else "waits for a node"
    if view.silent_since is not None:
        return why_unknown(view)
    if status is None:
        return f"waits until node {view.node} starts it"
    if view.is_completed:
        return "completed"
    exited = status.exit or status.last_exit
    if status.phase == "stopped" or status.attempt < allocation.attempt:
        why = (exited.reason if exited is not None else "") or status.message or "its process exited"
        return f"{why}; it was frozen; to start it again: zlayer thaw" if allocation.desired == "frozen" else why
    previous = f"; the previous attempt: {exited.reason}" if exited is not None and exited.reason else ""
    if status.prepared and allocation.desired == "running":
        return "is starting"
    if status.prepared and allocation.waits_for:
        return allocation.waits_for
    if status.phase != "running":
        return (status.message or status.phase) + previous
    if allocation.desired == "frozen":
        return "frozen; to undo: zlayer thaw" if status.frozen else "finishes its requests, then it is frozen"
    if status.hold:
        return HOLD_TEXTS[status.hold]
    if not is_healthy(view):
        return (status.message or f"runs, but its health is {status.health}") + previous
    return "healthy, but the proxy does not route to it yet"
