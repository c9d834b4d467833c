"""Decides which members vote, which ones are removed, and how many servers may fail. Pure.

An even number of voters tolerates no more failures than the odd number below it, and needs a larger majority. So the
second server of a cluster is only a learner until there is a third, and the fourth until there is a fifth.
"""

from collections.abc import Collection, Sequence
from typing import Literal

import msgspec

MOST_VOTERS = 7  # more voters would slow down writes, which wait for a majority


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A member of the etcd cluster, and its status."""

    id: int
    node: str  # ID of the member's node; empty: the member has never started
    place: str = ""  # address:port for clients; empty: the member has never started
    peer: str = ""  # address:port for the other members
    is_learner: bool = False
    answers: bool = True  # a voter must also have stored all changes
    size_bytes: int = 0
    used_bytes: int = 0
    version: str = ""  # empty: the member has not reported its status
    is_leader: bool = False
    is_full: bool = False  # there is an alarm, so the store accepts no writes


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """A membership change. Only one is made at a time."""

    do: Literal["remove", "promote"]
    member: int
    why: str


def next_step(members: Sequence[Member], nodes: Collection[str], *, is_asked: bool = False) -> Step | None:
    """Return the next membership change. None: there is none.

    `nodes` are the IDs of the cluster's servers. With `is_asked`, another server wants to join, which etcd allows only
    if there is no other learner.
    """
    for member in members:
        if member.node and member.node not in nodes and can_be_removed(members, member):
            return Step(do="remove", member=member.id, why=f"its node {member.node} was removed")
    learner = next((member for member in members if member.is_learner and member.answers), None)
    voters = sum(not member.is_learner for member in members)
    is_needed = is_asked or any(member.node and member.node not in nodes for member in members)  # replaces that voter
    if learner is not None and voters < MOST_VOTERS and (voters % 2 == 0 or is_needed):
        return Step(do="promote", member=learner.id, why=f"afterwards, {voters + 1} servers vote")
    return None


def find_unclaimed(members: Sequence[Member], nodes: Collection[str]) -> Member | None:
    """Return a member that was never started although every server has one. Its server was removed before its first
    start."""
    if not set(nodes) <= {member.node for member in members if member.answers}:
        return None
    return next((member for member in members if not member.node and not member.answers), None)


def can_be_removed(members: Sequence[Member], leaving: Member) -> bool:
    """Whether the remaining members would still have a majority."""
    remaining = [member for member in members if member.id != leaving.id and not member.is_learner]
    return leaving.is_learner or sum(member.answers for member in remaining) > len(remaining) // 2


def can_leave(members: Sequence[Member], node: str) -> bool:
    """Whether `next_step` would remove the node's member, if necessary after it has promoted a learner."""
    promoted = [msgspec.structs.replace(one, is_learner=one.is_learner and not one.answers) for one in members]
    return all(can_be_removed(promoted, member) for member in members if member.node == node)


def count_spare_servers(members: Sequence[Member]) -> int:
    """Return how many more servers may fail before writes stop. Below 0: they have stopped."""
    voters = [member for member in members if not member.is_learner]
    return sum(member.answers for member in voters) - (len(voters) // 2 + 1)


def choose_leader(members: Sequence[Member], decides: str) -> Member | None:
    """Return the member that should become etcd's leader. None: the current one stays.

    etcd's leader should not run on the node that leads the cluster. Otherwise, the loss of that node first costs an
    election in etcd, which then restarts the time of that node's lease.
    """
    if not any(member.is_leader and member.node == decides for member in members):
        return None
    others = [member for member in members if member.answers and not member.is_learner and not member.is_leader]
    return min(others, key=lambda member: member.id, default=None)


def choose_defragmentation(members: Sequence[Member]) -> Member | None:
    """Return the member to defragment: one whose file has become much larger than its content. None: there is none.

    etcd does not answer for some seconds during defragmentation. So one member is defragmented at a time, the leader
    last, and none while another member is absent. A full store has no writes to delay: there, every member that answers
    is defragmented if that frees anything. etcd cannot defragment learners.
    """
    voters = [member for member in members if not member.is_learner]
    if any(member.is_full for member in members):
        oversized = [
            member for member in voters if member.answers and member.used_bytes < member.size_bytes * _WORTH_WHEN_FULL
        ]
    elif all(member.answers for member in members):
        # All members have the same content, but some learn later than others how much is free.
        used = min((member.used_bytes for member in members), default=0)
        oversized = [member for member in voters if member.size_bytes > _WORTH_BYTES and used * 2 < member.size_bytes]
    else:
        return None
    return min(oversized, key=lambda member: (member.is_leader, member.id), default=None)


_WORTH_BYTES = 64 << 20
_WORTH_WHEN_FULL = 0.8
