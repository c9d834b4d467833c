"""Fencing: when a node without contact stops a service, and when another node may start it. Pure.

A node and the leader apply these rules to the same `NodeRecord`. The node fences before its record says so, and until
its record says otherwise. Each side measures durations on its own clock.

A database with a standby has a second kind of contact: its standby confirms new write-ahead log. So the loss of the
servers does not stop a healthy pair, and the node's silence does not prove that the database has stopped.
"""

from typing import Literal, NamedTuple

import msgspec

from zlayer.config import NodeLimits
from zlayer.model.deployment import Service
from zlayer.model.node import NodeRecord, OutageRecord

# Before this edition, servers fence only databases with a standby, and only the servers' answers count as contact
FENCING_EDITION = 5

# never: only an operator can confirm the stop. later: the node has not been silent for long enough.
# unless replicating: the service has stopped if its standby has received nothing for `Deadlines.quiet_s`
Stopped = Literal["never", "later", "unless replicating", "yes"]


class Deadlines(NamedTuple):
    """The times of fencing, in seconds since a node's last contact."""

    ask_standby_s: float  # the node starts to check whether a database reaches its standby
    stop_s: float  # the node sends the stop signal
    kill_s: float  # the node's watcher sends SIGKILL
    elsewhere_s: float  # another node may start the service
    # A standby's confirmation counts as this much older: the leader starts to watch only when the lease has expired
    standby_age_s: float

    @property
    def quiet_s(self) -> float:
        """How long a standby must have received nothing until its confirmations no longer keep the database running."""
        return self.elsewhere_s - self.standby_age_s


def find_deadlines(limits: NodeLimits) -> Deadlines:
    """Return the times of fencing."""
    stop_s = limits.fence_s
    return Deadlines(stop_s / 4, stop_s, stop_s + limits.fence_grace_s, limits.gone_s, limits.lease_s)


def can_be_outvoted(*, is_voter: bool, voters: int) -> bool:
    """Return whether the store has a majority without a server. Otherwise nothing can replace that server's services
    while it is away, so it needs no fence."""
    return not is_voter or voters - 1 > voters // 2


def has_fence(node: NodeRecord) -> bool:
    """Return whether the cluster can decide without the node, which therefore fences."""
    return node.role == "worker" or node.is_fenced


def has_streaming_standby(service: Service) -> bool:
    """Return whether a PostgreSQL standby may take the service over."""
    return service.standby is not None and service.standby.is_streaming


def is_fenced_on(node: NodeRecord, service: Service) -> bool:
    """Return whether the node stops the service when it has no contact. A server stops only what could start elsewhere
    without a command."""
    if not (service.placement.singleton and has_fence(node)):
        return False
    if node.role == "worker" or has_streaming_standby(service):
        return True
    has_data = service.writes_to_host or any(volume.name is not None for volume in service.volumes)
    return can_be_gone(node) and not has_data and service.placement.nodes != (node.name,)


def can_be_gone(node: NodeRecord) -> bool:
    """Return whether silence alone makes the node `gone`."""
    return node.role == "worker" or (node.is_fenced and node.editions.newest >= FENCING_EDITION)


def outage_for(node: NodeRecord, service: Service, outage: OutageRecord) -> OutageRecord:
    """Return the outage as it applies to one service: a node is only `lost` for a service that it does not fence."""
    is_unproven = outage.state == "gone" and not outage.is_confirmed and not is_fenced_on(node, service)
    return msgspec.structs.replace(outage, state="lost") if is_unproven else outage


def has_stopped(
    node: NodeRecord, service: Service, outage: OutageRecord | None, *, is_overdue: bool = False
) -> Stopped:
    """Return whether a silent node has stopped a singleton. `is_overdue`: the outage has lasted for
    `Deadlines.elsewhere_s`, which matters for servers that never become `gone`."""
    if outage is not None and outage.is_confirmed:
        return "yes"
    if not is_fenced_on(node, service):
        return "never"
    if outage is None or not (outage.state == "gone" if can_be_gone(node) else outage.state == "lost" and is_overdue):
        return "later"
    return "unless replicating" if has_streaming_standby(service) and node.editions.newest >= FENCING_EDITION else "yes"
