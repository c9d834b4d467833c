"""Standbys: the stored record of those for PostgreSQL, and what the API shows of all."""

from typing import Literal

import msgspec

from zlayer.model.ids import NodeId

# waiting: there is none yet. building: it copies the database. streaming: it receives all changes. interrupted: it has
# the database, but receives no changes now. promoting, switching: it takes over, see `zlayer.data.standby.standbys`.
# copied: a regular copy of the volumes, which does not take over automatically
StandbyState = Literal["waiting", "building", "streaming", "interrupted", "promoting", "switching", "copied"]
TAKING_OVER: frozenset[StandbyState] = frozenset({"promoting", "switching"})
NEEDS_SECOND_NODE = "waits for a second node"  # in the warning of a deploy


class LogMark(msgspec.Struct, frozen=True, kw_only=True):
    """The furthest point of a database's write-ahead log that a leader has seen. Positions are bytes of that log."""

    # The data that the mark is of: whatever replaces it on purpose changes one of these
    system_id: str
    replaced_at: float
    restored_at: float
    timeline: int = 0
    position: int = 0
    flushed: int = 0  # by the standby, while it was synchronous
    at: float = 0.0  # when the positions last changed
    boot: str = ""  # `AllocationStatus.boot` of the database that may serve
    uncompared: int | None = None  # the log's end at a boot after which the standby has not answered yet
    is_behind: bool = False  # the database lacks commits; that lasts until its data is replaced
    has_heir: bool = False  # the standby has them all, and the database has none of its own


class StandbyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/standbys/D/S`: the standby of a service. Written by the leader."""

    state: StandbyState = "waiting"
    since: float  # when `state` began, in Unix seconds
    copy: str = ""  # the deployment that runs the standby; empty: none
    build: str = ""  # identifies the standby's copy of the database
    folder: str = ""  # the database's folder in the container
    address: str = ""  # where the standby reaches the primary
    port: int = 0
    revision: int = 0  # of the service's deployment, from which `copy` was made
    node: NodeId | None = None  # that runs the standby
    current_at: float = 0.0  # when the standby was last known to receive all changes
    delay_s: float = 0.0  # its delay then
    replied_at: float = 0.0  # its last reply to the primary, by its own clock
    problem: str = ""
    fix: str = ""  # what to type next
    lost_node: NodeId | None = None  # whose database the standby replaces
    # of a takeover from a drained node: the primary shuts down; the standby has its last change. Empty: it was lost
    switchover: Literal["", "stopping", "complete"] = ""
    transaction_at: float = 0.0  # time of the last transaction that the standby had when it was promoted
    promoted_with: int = 0  # its position then
    system_id: str = ""  # PostgreSQL's identifier of the database that the standby has
    is_only_copy: bool = False  # the service has another database now, and no restore explains that
    restored_at: float = 0.0  # of the service's last restore before the standby was built
    replaced_at: float = 0.0  # of the service's volume, when the standby was built
    # Set by a restore of the state, until the database answers again: the standby may have the newest data. current: it
    # was streaming, and takes over if the database's volume is lost
    survivor: Literal["", "current", "behind"] = ""
    # See data/standby/commits_core.py
    period: str = ""  # ID of the period in which commits wait for the standby; empty: they should not
    is_synchronous: bool = False  # the standby has every acknowledged commit
    waiting_volume: str = ""  # name of the volume whose settings may still let commits wait
    last_period: str = ""  # the ID in those settings
    why_one_copy: str = ""
    is_ending: bool = False  # the standby was synchronous, and PostgreSQL has not shown yet that commits no longer wait
    is_exhausted: bool = False  # clients have held all of the database's connections within the last half minute
    crash_takeover_at: float = 0.0  # when a standby last took over from a database that kept exiting
    limits: str = ""  # the higher settings for which the standby was last restarted
    backlog_bytes: int = 0  # received, but not replayed; a promotion replays it first
    # Of a takeover that relies on the standby's silence: its position then. The promotion clears it if nothing more
    # has arrived; otherwise the takeover waits for the former primary's fence again.
    quiet_position: int | None = None
    failover: str = ""  # describes the last takeover that was not planned
    failover_at: float = 0.0
    mark: LogMark | None = None  # see data/standby/positions_core.py
    is_log_stuck: bool = False  # the database has not finished a write to its log for 30 s
    unreplicated: tuple[str, ...] = ()  # what a takeover loses in any case, such as "unlogged table shop/carts"

    @property
    def is_behind(self) -> bool:
        """Whether the database lacks commits that it once had."""
        return self.mark is not None and self.mark.is_behind

    @property
    def may_have_more(self) -> bool:
        """Whether the standby may have commits that the database lacks."""
        return bool(self.survivor) or self.is_behind or (self.mark is not None and self.mark.uncompared is not None)

    @property
    def is_still_awaited(self) -> bool:
        """Whether commits may wait for the standby, although they should no longer."""
        return bool(self.waiting_volume) and not self.period

    @property
    def is_heir(self) -> bool:
        """Whether the standby takes over if the database's volume turns out to be lost."""
        return self.survivor == "current" and self.has_data and bool(self.build)

    @property
    def has_data(self) -> bool:
        """Whether the standby has a complete copy of the database."""
        return self.state in ("streaming", "interrupted")


def advise_on_old_data(home: str) -> str:
    """Return the two commands that end a conflict between the data of a database and that of its standby."""
    return (
        f"to use the standby's data, switch {home} off: zlayer node lost {home}; to use the database's, "
        "deploy once without `standby`. The other data is kept as a former copy"
    )


def describe_unreplicated(names: tuple[str, ...]) -> str:
    """Return the end of a sentence about a takeover; empty: it loses nothing of that kind."""
    return f"; PostgreSQL does not replicate, so a takeover loses: {', '.join(names)}" if names else ""


class StandbyView(msgspec.Struct, frozen=True, kw_only=True):
    """The standby of a service."""

    service: str  # DEPLOYMENT/SERVICE
    state: StandbyState
    since: float  # Unix seconds
    node: str = ""  # name of the node that runs it
    delay_s: float | None = None  # None: not streaming
    runs_as: str = ""  # DEPLOYMENT/SERVICE of its container, for `zlayer logs`
    volumes: tuple[str, ...] = ()  # of a regular copy, as DEPLOYMENT/NAME[/REPLICA]; `since` is the time of its data
    problem: str = ""
    fix: str = ""
    can_switch_over: bool = False  # it takes over without a loss when the database's node is drained
    is_heir: bool = False  # after a restore of the state: it takes over if the database's volume is lost
    is_synchronous: bool = False  # it has every acknowledged commit
    why_one_copy: str = ""  # why it is not synchronous, although the service asks for that
    backlog_bytes: int = 0  # write-ahead log that it has to replay before it takes over
    failover: str = ""  # the last failover, with what it may have lost
    failover_at: float = 0.0  # Unix seconds
    # It counts as interrupted only because the database, which reports its progress, runs but is not ready
    is_unchecked: bool = False
    is_database_behind: bool = False  # the database lacks commits that it once had, and gets no clients
    is_log_stuck: bool = False  # the database has not finished a write to its log for 30 s
    unreplicated: tuple[str, ...] = ()  # unlogged tables with rows and the user's slots, which a takeover loses
    is_still_awaited: bool = False  # it is no longer synchronous, but commits may still wait for it
    is_database_exhausted: bool = False  # clients hold all of the database's connections
