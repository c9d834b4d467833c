"""What finders yield, and the table of kinds: when a problem is worth a message, and what its solution is called.
Pure."""

import re
from collections.abc import Mapping, Set
from typing import TypeAlias

import msgspec

from zlayer.base.redact import hide_passwords
from zlayer.model.problems import Severity

# Output of health checks and init steps (zlayer.node.probes), and of backup tools
_OUTPUT = re.compile(r"( exited with code -?\d+): .*", re.DOTALL)
_MAX_CAUSE = 300
FAILING_PATH = "failing-path"
SLOW_PATH = "slow-path"
RATE_LIMIT = "rate-limit"
REMOVED_HOST = "removed-host"
BROKEN = "failed"  # the occurrence of a disk that does not work


class Kind(msgspec.Struct, frozen=True):
    """How messages treat one kind of problem. Times are names of fields of `NoticeLimits`; empty: none."""

    solved: str = "the problem with {} is solved"  # gets the subject; empty: the end is no message
    delay: str = ""  # how long a problem lasts before a message
    absent: str = ""  # how long it is absent before it counts as solved
    has_good: bool = False  # its finder yields `Good` for each subject, so any other subject was removed or stopped
    is_repeated: bool = True  # a message reminds of it every day
    is_immediate: bool = False  # each one is sent at once, even beyond the limit: the next one would replace it
    outage: str = ""  # what was the matter, before "from … to …" in the message of its end; gets the subject
    solved_by_occurrence: Mapping[str, str] = {}  # in place of `solved`


KINDS: Mapping[str, Kind] = {
    "deploy": Kind("a later deploy of {} works", has_good=True),
    "rollout": Kind("the rollout of {} no longer waits", "degraded_after_s"),
    "service": Kind("{} is ready again", "service_after_s", "service_absent_s", has_good=True, outage="{} was down"),
    "replicas": Kind(
        "{} has all its replicas again",
        "degraded_after_s",
        "service_absent_s",
        has_good=True,
        outage="{} lacked replicas",
    ),
    "requests": Kind(
        "{} answers again",
        "requests_after_s",
        "service_absent_s",
        has_good=True,
        outage="{} was down for most requests",
    ),
    # The delay outlasts the seconds in which a lost database still counts as ready
    "path": Kind("{} no longer runs", "requests_after_s", "service_absent_s", is_repeated=False),
    # Their end is no message: it may only mean that the visitors stay away
    RATE_LIMIT: Kind("", "requests_after_s", "degraded_after_s", is_repeated=False),
    REMOVED_HOST: Kind("", "requests_after_s", "degraded_after_s", is_repeated=False),
    "restarts": Kind("{} is no longer restarted", has_good=True),
    "volume": Kind("the volumes of {} have space again", absent="service_absent_s"),
    "dns": Kind("the DNS records of {} are written again", "degraded_after_s"),
    "job": Kind("the job {} succeeded", has_good=True),
    "missed-run": Kind("", "service_after_s", is_repeated=False),
    "skipped-runs": Kind("", is_repeated=False),
    "certificate": Kind("the certificate {} was renewed", "service_after_s", has_good=True),
    "node": Kind(
        "node {} reports again", "node_after_s", "node_absent_s", has_good=True, outage="{} was down or cut off"
    ),
    "check": Kind("the check {} passes again", "node_after_s", "node_absent_s"),
    "disk": Kind(
        "the disk of {} has enough space again",
        has_good=True,
        solved_by_occurrence={BROKEN: "the disk of {} works again"},
    ),
    "connections": Kind("{} has free connections again", "service_after_s", "service_absent_s"),
    "backup": Kind("backups of {} are good again", "backup_after_s", has_good=True),
    "continuous": Kind("the changes of {} are uploaded again", has_good=True),
    "gap": Kind("", is_repeated=False),
    "target": Kind("the backup target {} can be read again", "degraded_after_s", has_good=True),
    "no-target": Kind("there is a backup target now", "backup_after_s"),
    "fork": Kind("the fork of the {} is settled"),
    "record": Kind("the records of the {} can be read again"),
    "failover": Kind("", is_repeated=False, is_immediate=True),
    "stray-data": Kind(""),
    "missing-data": Kind("", "backup_after_s", is_repeated=False),
    "unused-backup": Kind("", "backup_after_s", is_repeated=False),
    "messages": Kind("messages can be sent again"),
    "no-volume": Kind(
        "{} has no data outside its volumes any more", "backup_after_s", "backup_after_s", is_repeated=False
    ),
    "no-backup": Kind("{} is no longer without a backup", "backup_after_s", is_repeated=False),
    "images": Kind("{} has all uploaded images"),
    "lost-image": Kind("{} no longer lacks its image"),
    "target-images": Kind("the backup target {} needs no attention any more", "backup_after_s", is_repeated=False),
    "downtime": Kind("", is_repeated=False),
    "run": Kind("the run {} has ended"),
    "push": Kind("pushes to {} are deployed again", "service_after_s", has_good=True),
    "push-warning": Kind("", is_repeated=False),
    "key": Kind("the key {} needs no attention any more", is_repeated=False),
}


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that exists now. A subject has at most one of each kind."""

    kind: str
    subject: str  # shop/web, a host, the name of a node
    summary: str  # one sentence without a full stop
    severity: Severity = "warning"
    cause: str = ""  # may quote a command's output, which messages and stored records leave out
    command: str = ""  # shows more, or solves the problem
    deployment: str = ""  # empty: the problem concerns a node or the cluster
    services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of the services that it affects
    since: float | None = None  # Unix seconds; None: since it was first observed
    is_due: bool = False  # it has already lasted long enough for a message
    occurrence: str = ""  # a new value is a new problem of the same subject, such as the next failed revision
    part_of: str = ""  # ID of the problem that causes this one, and whose messages include it
    is_silent: bool = False  # it is listed, but no message is sent
    fix: str = ""  # see `ProblemView`, as for the next three
    condition: str = ""
    concurrent: str = ""
    concurrent_service: str = ""
    keeps_entry: bool = False  # with `part_of`: webhooks get it as an entry of its own, in the message of its cause

    @property
    def id(self) -> str:
        """The key of the problem's records."""
        return problem_id(self.kind, self.subject)


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """A service or deployment that is not ready, because zlayer does what an operator or a schedule asked for."""

    subject: str
    summary: str
    cause: str = ""
    deployment: str
    since: float


class Good(msgspec.Struct, frozen=True):
    """A subject that exists and should work. It may have a problem all the same."""

    kind: str
    subject: str


class Undecided(msgspec.Struct, frozen=True):
    """A subject whose state is not known now. An open problem of it is not reported as solved."""

    kind: str
    subject: str


Finding: TypeAlias = Problem | Change | Good | Undecided


class Observation(msgspec.Struct, frozen=True):
    """What all finders have yielded at one moment, by ID."""

    problems: Mapping[str, Problem]
    good: Set[str] = frozenset()
    undecided: Set[str] = frozenset()
    changes: tuple[Change, ...] = ()


def problem_id(kind: str, subject: str) -> str:
    """Return the ID of a problem."""
    return f"{kind}/{subject}"


def kind_of(name: str) -> Kind:
    """Return the row of a kind. Problems of a kind without a row are sent at once."""
    return KINDS.get(name, Kind())


def without_output(text: str) -> str:
    """Return a message without the output of commands in containers, which may have secrets, and without passwords."""
    text = hide_passwords(" ".join(_OUTPUT.sub(r"\1", text).split()))
    return text if len(text) <= _MAX_CAUSE else text[:_MAX_CAUSE] + "…"
