"""Decides whether a node is in order: does it report, and does its proxy apply new routing? Pure.

A node whose lease has expired is `unknown`: its replicas may still run. After `lost_s` without a report it is `lost`,
and replicas that can run elsewhere are replaced. What must never run twice is replaced when the node is `gone`: after
`gone_s` it has stopped these replicas itself (agent/fence.py), or an operator has confirmed that it runs nothing.
Which nodes stop which services is decided in model/fencing_core.py.

Silence counts from the start of this control process, where that is later: nodes cannot report to a server that is
down.
"""

import msgspec

from zlayer.config import NodeLimits
from zlayer.model.fencing_core import can_be_gone, find_deadlines
from zlayer.model.node import NodeRecord, NodeStats, OutageRecord


class RoutingLag(msgspec.Struct, frozen=True):
    """A revision of the routing that a node's proxy has not applied yet."""

    revision: int
    since: float


def update_lag(before: RoutingLag | None, applied: int, newest: int, now: float) -> RoutingLag | None:
    """Return the routing that the node has yet to apply; None: it has the newest. Each revision that it applies gives
    it new time."""
    if applied >= newest:
        return None
    if before is None or applied >= before.revision or before.since > now:
        return RoutingLag(newest, now)
    return before


def detect_outage(
    node: NodeRecord,
    stats: NodeStats | None,
    lag: RoutingLag | None,
    before: OutageRecord | None,
    now: float,
    listening_since: float,
    limits: NodeLimits,
) -> tuple[OutageRecord | None, float | None]:
    """Return the node's outage (None: none), and when to check again even if nothing changes."""
    if stats is not None:
        if lag is None or stats.routing_revision == 0:  # the node serves nothing yet, and rollouts do not wait for it
            return None, None
        late_at = lag.since + limits.follow_s
        if now < late_at:
            return None, late_at
        is_known = before is not None and before.state == "behind"
        return before if is_known else OutageRecord(state="behind", since=now), None
    if before is None or before.state == "behind":
        begun_at = max(listening_since, node.started_at if node.started_at <= now else 0.0)
        if before is None and now < begun_at + limits.lease_s:
            return None, begun_at + limits.lease_s  # the node has only just started to report
        return OutageRecord(state="unknown", since=now), now + max(0.0, limits.lost_s - limits.lease_s)
    # `since` is now the time of its last report
    since = max(before.since if before.since <= now else 0.0, listening_since) - limits.lease_s
    lost_at, gone_at = since + limits.lost_s, since + find_deadlines(limits).elsewhere_s
    state = before.state
    if now >= lost_at and state == "unknown":
        state = "lost"
    if now >= gone_at and can_be_gone(node):
        state = "gone"
    wake_at = min((at for at in (lost_at, gone_at) if at > now), default=None)
    return msgspec.structs.replace(before, state=state), wake_at


TEXTS = {
    "behind": "its proxy does not apply new routing; rollouts no longer wait for it",
    "unknown": "it does not report; its replicas may still run",
    "lost": "it has not reported for {lost_s:g} s: its replicas are replaced on other nodes where possible",
    "gone": "it has not reported for {gone_s:g} s: its singletons may start on other nodes, too",
}
