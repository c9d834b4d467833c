"""The table of the kinds of conditions: how bad each is, and what to do about it. Pure.

`status`, `why`, notifications and a failed deploy all take their advice from here. To add a kind, add a row, yield it
in `zlayer/control/diagnosis`, and add a case to `tests/unit/control/diagnosis/test_same_advice.py`. If the kind changes
the state of a service, also add it to a table of `zlayer/control/status/state_core.py`.
"""

from collections.abc import Iterable, Mapping
from typing import get_args

import msgspec

from zlayer.base.redact import hide_options
from zlayer.model.diagnosis.conditions import Condition, ConditionSeverity

UNKNOWN_DEPLOY = "zlayer deploy FILE"
TOO_LARGE_FIX = "reduce `resources`, or add a larger node"
# For an overloaded service that `zlayer scale` cannot give another replica; `{p}` is a `Place`
RAISE_MAX = "raise `scale.max` of {p.name}, then: {p.deploy}"
RAISE_RESOURCES = "give {p.name} more workers or `resources`, then: {p.deploy}"
PROGRESS = "progress"  # the step of the kinds that sum up a service; other conditions have the details
_SEVERITIES = get_args(ConditionSeverity)


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """The names that advice may contain."""

    deployment: str = ""
    name: str = ""  # of the service, without its deployment
    number: int = 0  # of the replica or run; 0: the whole service
    deploy: str = UNKNOWN_DEPLOY  # the command that deploys the project
    revision: int = 0
    node: str = "NODE"
    volume: str = ""
    other: str = ""  # a second name, such as that of a dependency, a field or a certificate
    count: int = 0  # a number of replicas, a port or a revision

    @property
    def service(self) -> str:
        """DEPLOYMENT/SERVICE."""
        return f"{self.deployment}/{self.name}"

    @property
    def subject(self) -> str:
        """The service, replica or run, as commands take it."""
        return f"{self.service}/{self.number}" if self.number else self.service

    @property
    def undo(self) -> str:
        """The way back to the revision before, as a part of a sentence; empty for a first revision."""
        return f"to go back: zlayer rollout undo {self.deployment}; " if self.revision > 1 else ""


class Kind(msgspec.Struct, frozen=True):
    """One row of the table."""

    step: str  # the name of the fact of `why` that shows it
    severity: ConditionSeverity
    advice: str = ""  # `{p}` is a `Place`
    may_follow: bool = False  # it can be the effect of a full disk, or of a needed service that is down
    outlasts_replica: bool = False  # the advice holds after a roll-back has removed the replica


_RESTORE = "zlayer restore --all"
_LOGS = "zlayer logs {p.subject}"
_DOCTOR = "on that node, run `zlayer doctor`, then read the log of `zlayer serve`"
_CORRECT = "correct the mistake, then: {p.deploy}"

KINDS: Mapping[str, Kind] = {
    # The deployment and its revision
    "deleting": Kind("declared", "off"),
    "rolled-back": Kind("declared", "note", _CORRECT),
    "rollout-failed": Kind("deploy", "wrong", _CORRECT, may_follow=True),
    "rollout-paused": Kind("roll", "off", "zlayer rollout resume {p.deployment}"),
    "canary": Kind("roll", "waits"),
    "canary-undecided": Kind(
        "roll", "waits", "zlayer rollout promote {p.deployment}, or: zlayer rollout undo {p.deployment}"
    ),
    "login-refused": Kind("deploy", "wrong", _CORRECT),
    # How far the service is as a whole
    "pending": Kind(PROGRESS, "waits", may_follow=True),
    "rolling-out": Kind(PROGRESS, "waits", may_follow=True),
    "rollout-blocked": Kind(PROGRESS, "waits"),  # its advice is that of the replica without a node
    "scaling": Kind(PROGRESS, "waits", may_follow=True),
    "replicas-leaving": Kind(PROGRESS, "waits", may_follow=True),
    "replicas-starting": Kind(PROGRESS, "waits", may_follow=True),
    "replicas-unready": Kind(PROGRESS, "waits", may_follow=True),
    "login-pending": Kind(PROGRESS, "waits", may_follow=True),
    "roll-back-ended": Kind(PROGRESS, "note"),
    "completed": Kind(PROGRESS, "note"),
    # What operators and the file ask for
    "not-rolled-out": Kind("wanted", "waits"),
    "missing-data": Kind("wanted", "wrong", _RESTORE + "; to start it without a restore: zlayer start {p.service}"),
    "lost-copy": Kind("wanted", "off", "zlayer down {p.deployment}"),
    "stopped": Kind("wanted", "off", "zlayer scale {p.service} {p.count}"),
    "no-replicas": Kind("wanted", "off", "zlayer scale {p.service} {p.count}"),
    "asleep-stopped": Kind("wanted", "note"),
    "maintenance": Kind("maintenance", "off", "zlayer maintenance off {p.service}"),
    "paused": Kind("paused", "off", "zlayer proxy resume {p.service}"),
    "not-created": Kind("replicas", "waits"),
    "leaving": Kind("replica", "waits"),
    # A replica's node
    "not-placed": Kind("node", "waits"),
    "no-room": Kind("node", "wrong", "change {p.other} of {p.name}, or remove another deployment"),
    "too-large": Kind("node", "wrong", TOO_LARGE_FIX, outlasts_replica=True),
    "node-drained": Kind("node", "wrong", "zlayer node undrain {p.node}", outlasts_replica=True),
    "volume-locked": Kind("node", "wrong", "wait until that has ended: zlayer volume ls"),
    "volume-lock-stuck": Kind(
        "node", "wrong", "if that waits for {p.other}, bring the node back, or: zlayer node rm {p.node} --force"
    ),
    "volume-missing": Kind("node", "wrong", _RESTORE),
    "volume-node-away": Kind(
        "node", "wrong", "bring that node back; if it is lost for good, remove it, and then: " + _RESTORE
    ),
    "volume-node-unfit": Kind(
        "node", "wrong", "make {p.name} fit on {p.node}, or: zlayer volume move {p.deployment}/{p.volume} NODE"
    ),
    "volume-node-removed": Kind(
        "node",
        "wrong",
        _RESTORE + "; without a backup: zlayer volume release {p.deployment}/{p.volume} "
        "(the next replica starts without its data)",
    ),
    "volumes-apart": Kind(
        "node",
        "wrong",
        "bring them together: zlayer volume move {p.deployment}/{p.volume} {p.node}; "
        "if the other one has no data yet: zlayer volume release {p.deployment}/{p.other}",
    ),
    "node-silent": Kind("node", "wrong", _DOCTOR),
    "node-silent-with-volume": Kind(
        "node", "wrong", _DOCTOR + "; if it does not come back: zlayer node rm {p.node} --force, and then: " + _RESTORE
    ),
    "node-silent-with-folder": Kind(
        "node", "wrong", _DOCTOR + "; if it does not come back: zlayer node lost {p.node}, then restore a backup"
    ),
    # Its start. The node's own error usually has a fix, which takes precedence
    "starting": Kind("start", "waits"),
    "waits-for-need": Kind("start", "waits", "zlayer why {p.deployment}/{p.other}", may_follow=True),
    "cannot-start": Kind("start", "wrong", _CORRECT, outlasts_replica=True),
    "uninitialized": Kind("start", "wrong", _LOGS),
    "init-failed": Kind("start", "wrong", _LOGS, may_follow=True),
    "disk-missing": Kind("start", "wrong", "mount that disk on {p.node}", outlasts_replica=True),
    "state-unwritten": Kind("start", "wrong", "free some space on the disk of {p.node}", may_follow=True),
    # Its process
    "crashed": Kind("process", "wrong", "its last log lines may say more: " + _LOGS, may_follow=True),
    "exited": Kind(
        "process",
        "wrong",
        "if it is meant to exit, declare {p.name} with `rtype: job`; else see: " + _LOGS,
        may_follow=True,
    ),
    "given-up": Kind("process", "wrong", _LOGS + "; to start it again: zlayer restart {p.service}", may_follow=True),
    "out-of-memory": Kind(
        "process", "wrong", "raise `resources.memory` of {p.name}{p.other}, then: {p.deploy}", outlasts_replica=True
    ),
    "machine-out-of-memory": Kind(
        "process",
        "wrong",
        "limit the largest user with `resources.memory`, or add memory to {p.node}; to find it: "
        "zlayer why {p.deployment} --since 1h",
        outlasts_replica=True,
    ),
    "frozen": Kind("process", "off", "zlayer thaw {p.service}"),
    "stopping": Kind("process", "waits"),
    "asleep": Kind("process", "note"),
    "unlogged": Kind("process", "note", "zlayer restart {p.service}"),
    "restarted": Kind("process", "note"),
    # Its health
    "check-pending": Kind("health", "waits", may_follow=True),
    "not-listening": Kind("health", "waits", _LOGS, may_follow=True),
    "check-fails": Kind(
        "health", "wrong", "correct {p.other} of {p.name}, or what its program answers: " + _LOGS, may_follow=True
    ),
    "overloaded": Kind("health", "wrong", "zlayer scale {p.service} {p.count}", may_follow=True),
    "wrong-port": Kind(
        "health", "wrong", "set `port: {p.other}` on the endpoint of {p.name}, or have its program listen on {p.count}"
    ),
    "loopback-only": Kind("health", "wrong", "have the program of {p.name} listen on 0.0.0.0 or ::"),
    "answers-error": Kind(
        "health",
        "wrong",
        "zlayer logs {p.service}; {p.undo}if that answer is intended, write `health: {{first_request: false}}` in the "
        "service",
        may_follow=True,
    ),
    "unanswered": Kind(
        "health",
        "wrong",
        "zlayer logs {p.service}; to wait longer: zlayer rollout status {p.deployment}",
        may_follow=True,
    ),
    "server-error": Kind("health", "note", _LOGS, may_follow=True),
    # The way of requests to it
    "log-uncompared": Kind("routing", "waits"),
    "old-data": Kind("routing", "wrong"),
    "not-routed": Kind("routing", "waits"),
    "unreached": Kind("routing", "note"),
    "port-in-use": Kind("listener", "wrong", "free the port, or change `listen` of the endpoint, then: {p.deploy}"),
    "endpoint-refused": Kind("listener", "wrong", _CORRECT),
    "certificate-not-issued": Kind("certificate", "wrong", "zlayer certificate renew {p.other}"),
    "certificate-not-added": Kind("certificate", "wrong", "zlayer certificate add {p.other} --cert FILE --key FILE"),
    # Jobs and crons
    "schedule-disabled": Kind("schedule", "off", "zlayer cron enable {p.service}"),
    "schedule-invalid": Kind("schedule", "wrong", "zlayer job run {p.service}"),
    "schedule-held": Kind("wanted", "waits", _RESTORE),
    "run-open": Kind("run", "waits"),
    "run-failed": Kind(
        "run", "wrong", "zlayer job logs {p.subject}; fix the cause, then: zlayer job run {p.service}", may_follow=True
    ),
    "run-undid-deploy": Kind("run", "wrong", "zlayer job logs {p.subject}; " + _CORRECT),
    "deploy-run-held": Kind(PROGRESS, "waits", may_follow=True),
    "deploy-run-open": Kind(PROGRESS, "waits", may_follow=True),
    "deploy-run-failed": Kind(
        PROGRESS,
        "wrong",
        "zlayer logs {p.service}; fix the cause, then: zlayer job run {p.service}; for corrected code: {p.deploy}",
        may_follow=True,
    ),
    "deploy-run-repeated": Kind(PROGRESS, "waits", may_follow=True),
    # What only the reports of all nodes show (zlayer/control/problems)
    "requests-fail": Kind("requests", "wrong", "zlayer logs {p.service}", may_follow=True),
    "too-many-requests": Kind("requests", "wrong", "zlayer scale {p.service} {p.count}", may_follow=True),
    "blocked-by-run": Kind("requests", "wrong", "if that run locks the database: zlayer job cancel {p.subject}"),
    "hung-replica": Kind("answers", "note", "zlayer restart {p.service} --same-image; {p.other}"),
    "path-broken": Kind("path", "note", "zlayer rollout undo {p.deployment} --to {p.count}", may_follow=True),
    "slow-path": Kind(
        "path", "note", "to see where the time goes: zlayer proxy slow --endpoint {p.service}", may_follow=True
    ),
    "rate-limit": Kind("rate-limit", "note", "raise `limits.rate` of {p.name}, then: {p.deploy}"),
    "removed-host": Kind("removed-host", "note", "add {p.other} to `host` of {p.name} again, then: {p.deploy}"),
}
_LATER_KIND = Kind("", "wrong")


def kind_of(name: str) -> Kind:
    """Return the row of a kind. A kind that a later release has stored has no advice."""
    return KINDS.get(name, _LATER_KIND)


def advise(kind: str, place: Place) -> str:
    """Return what to do about a condition; empty: nothing but to wait."""
    return kind_of(kind).advice.format(p=place)


def make_condition(kind: str, place: Place, summary: str, cause: str = "", fix: str = "") -> Condition:
    """Return a condition without the passwords of command lines. `fix`: that of the error itself, if it has one."""
    return Condition(
        kind=kind,
        severity=kind_of(kind).severity,
        subject=place.subject,
        summary=hide_options(summary),
        cause=hide_options(cause),
        fix=hide_options(fix or advise(kind, place)),
    )


def rank(condition: Condition) -> int:
    """Return a smaller number for a worse condition."""
    return _SEVERITIES.index(condition.severity)


def is_progress(condition: Condition) -> bool:
    """Return whether the condition only sums up a service, so that an equally bad one explains more."""
    return kind_of(condition.kind).step == PROGRESS


def find_fix(conditions: Iterable[Condition]) -> str:
    """Return the advice for the worst condition; empty: there is none."""
    worst = min(conditions, key=rank, default=None)
    return worst.fix if worst is not None else ""
