"""The list of problems, which the server makes and all clients show. Times are Unix seconds."""

from typing import Literal, TypeAlias

import msgspec

# error: visitors get no answer, a job does not run, or a volume cannot be written. notice: no problem, only news
Severity: TypeAlias = Literal["error", "warning", "notice"]
# The checks of a node (`NodeView.checks`) whose failure is an error; all others are warnings
ERROR_CHECKS = frozenset(
    {"store", "store writes", "api", "restored", "agent", "routing", "firewalls", "public ports", "proxy", "server"}
)
VISITORS = "visitors"  # name of the check by which a node reports that it fails `/.zlayer/ready`
DOWNTIME = "downtime"  # name of the check by which a node reports that it was off; also the kind of that problem
REPLACED_COPY = "replaced copy"  # name of the check by which a server reports changes that the others may lack


class ProblemView(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that exists now, or that was solved in the last week."""

    kind: str  # such as service, job, certificate, node, disk; later releases may add others
    subject: str  # shop/web, a host, the name of a node
    severity: Severity
    summary: str  # one sentence without a full stop
    cause: str = ""
    command: str = ""  # shows more, or solves the problem
    deployment: str = ""  # empty: the problem concerns a node or the cluster
    services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of the services that it affects
    since: float = 0.0
    solved_at: float | None = None  # null: it exists now
    fix: str = ""  # the advice that `zlayer why` gives, if `command` only shows more
    condition: str = ""  # the kind of the service's condition that the problem reports; empty: none
    concurrent: str = ""  # what is down at the same time and may be the cause, as a sentence without a full stop
    concurrent_service: str = ""  # DEPLOYMENT/SERVICE, if `concurrent` is about a needed service
    part_of: str = ""  # KIND/SUBJECT of the listed problem that is, or may be, the cause

    @property
    def id(self) -> str:
        """KIND/SUBJECT."""
        return f"{self.kind}/{self.subject}"

    @property
    def headline(self) -> str:
        """The summary, after what may be its cause."""
        return name_cause_first(self.concurrent, self.summary)

    @property
    def advice(self) -> str:
        """What to do next."""
        return self.fix or self.command


def name_cause_first(concurrent: str, summary: str) -> str:
    """Return one sentence about an effect and its probable cause, for which there is no proof."""
    return f"{concurrent}; at the same time, {summary}" if concurrent else summary


class ProblemList(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of `GET /api/v1/problems`, errors first."""

    problems: tuple[ProblemView, ...] = ()
    solved: tuple[ProblemView, ...] = ()  # only with `?since=TIME`: those that were solved after that time
    # Deploys, deletions and pauses for a backup that are in progress, of the kind `change`. They are no problems, but
    # have the severity `error`: `status` exits with 1 until they have ended.
    changes: tuple[ProblemView, ...] = ()


class ProblemRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`problems/ID@TIME`: a problem as it was first observed, until a week after it was solved."""

    problem: ProblemView
    occurrence: str = ""  # distinguishes problems of one subject, such as two failed revisions
