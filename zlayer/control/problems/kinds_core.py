"""What finders yield. Each kind of problem has a row in zlayer/model/diagnosis/problem_kinds.py. Pure."""

import re
from collections.abc import Mapping, Set
from typing import TypeAlias

import msgspec

from zlayer.base.redact import hide_passwords
from zlayer.model.problems import Severity

# Output of health checks and init steps (zlayer.node.probes), and of backup tools
_OUTPUT = re.compile(r"( exited with code -?\d+): .*", re.DOTALL)
_MAX_CAUSE = 300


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
    consequence: str = ""  # sentences that messages add to the cause; `status` and `why` show the whole way back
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
    fix: str = ""  # if the change does not finish without an operator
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


def without_output(text: str) -> str:
    """Return a message without the output of commands in containers, which may have secrets, and without passwords."""
    text = hide_passwords(" ".join(_OUTPUT.sub(r"\1", text).split()))
    return text if len(text) <= _MAX_CAUSE else text[:_MAX_CAUSE] + "…"
