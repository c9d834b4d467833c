"""Notifications: where messages go, problems that are open, and bodies of the API. Times are Unix seconds."""

import re
from typing import Annotated, Literal, TypeAlias

import msgspec

from zlayer.model.problems import Severity
from zlayer.model.security.sealed import Sealed

TARGET_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
MAX_ADDRESS_CHARS = 4096

Channel: TypeAlias = Literal["apprise", "json", "heartbeat"]
# The kinds that releases before 0.3.0 can read in a record
ProblemKind: TypeAlias = Literal["deploy", "service", "job", "certificate", "node", "disk", "backup"]


class NoticeTarget(msgspec.Struct, frozen=True, kw_only=True):
    """`notices/targets/NAME`: an address that gets messages, or, for a heartbeat, regular requests."""

    id: str  # changes with the address, whose receiver knows of no earlier message
    name: str
    channel: Channel  # apprise: by the library of this name; json: POST of a Message to a URL
    service: str = ""  # what receives the messages, for people: ntfy, Slack, hooks.example.com
    address: Sealed  # the whole address, since any part of it may be a secret
    added_at: float


class DeliveryRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`notices/deliveries/NAME`: what was sent to a target."""

    sent: tuple[float, ...] = ()  # when messages were sent, within the last hour
    urgent: dict[str, float] = {}  # by ID: when an error was sent beyond the limit, within the last hour
    held_back: int = 0  # changes of which the target was not told at once, because it had too many messages
    held_until: float = 0.0  # the time up to which changes are counted in `held_back`
    sent_at: float = 0.0  # the last message or heartbeat that arrived; 0: none yet
    tried_at: float = 0.0
    failures: int = 0  # consecutive failed attempts
    problem: str = ""  # why the last attempt failed; empty: it succeeded
    updates_at: float = 0.0  # the last message with notices


class Notified(msgspec.Struct, frozen=True, kw_only=True):
    """The last message to a target that contained a problem."""

    at: float
    is_resolved: bool = False


class OpenProblem(msgspec.Struct, frozen=True, kw_only=True):
    """`notices/open/ID`: a problem until every target knows that it was solved. The next leader continues with it."""

    kind: ProblemKind
    subject: str
    summary: str
    cause: str = ""
    command: str = ""
    occurrence: str = ""
    part_of: str = ""  # ID of an open problem whose messages include this one
    services: tuple[str, ...] = ()
    opened_at: float
    due_at: float  # when the problem has lasted long enough for a message
    absent_since: float | None = None  # since then, no observation has shown the problem
    resolved_at: float | None = None  # when it had been absent for long enough
    is_gone: bool = False  # resolved, because the subject was removed or stopped by an operator
    notified: dict[str, Notified] = {}  # by the target's ID
    later_kind: str = ""  # the real kind, if it is no `ProblemKind`
    severity: Severity = "error"
    fix: str = ""  # see `ProblemView`, as for the next one
    concurrent: str = ""
    keeps_entry: bool = False  # with `part_of`: it causes no message, but is an entry in those that are sent
    returns: int = 0  # how often the problem came back before it counted as solved
    absent_s: float = 0.0  # the sum of the times before those returns

    @property
    def real_kind(self) -> str:
        """The kind that the list of problems shows."""
        return self.later_kind or self.kind


class NoticeTargetRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An address for messages, or for heartbeats."""

    address: Annotated[str, msgspec.Meta(min_length=1, max_length=MAX_ADDRESS_CHARS)]
    is_heartbeat: bool = False

    def __repr__(self) -> str:
        return "NoticeTargetRequest(…)"  # never in a log


class NoticeTargetView(msgspec.Struct, frozen=True, kw_only=True):
    """A target without its address."""

    name: str
    channel: Channel
    service: str = ""
    added_at: float = 0.0
    sent_at: float | None = None  # null: nothing was sent yet
    failures: int = 0  # consecutive failed attempts
    problem: str = ""  # why the last attempt failed


class SendResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a test message."""

    took_s: float = 0.0
    error: str = ""  # empty: the message was accepted
