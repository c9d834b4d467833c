"""Finds problems of which operators are told, in the states that `zlayer status` shows. Pure.

Texts never contain the output of containers, which may have secrets.
"""

import re
from collections.abc import Iterator, Mapping, Sequence, Set

import msgspec

from zlayer.base.redact import hide_passwords
from zlayer.base.units import format_days
from zlayer.model.api import CertificateView, DeploymentProgress, ServiceDetails
from zlayer.model.job_api import JobDetails
from zlayer.model.node import NodeRecord, NodeStats, OutageRecord
from zlayer.model.notices import ProblemKind
from zlayer.model.storage.data_summary import DataProblem
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volume_copies import CopyRecord

DISK_FULL_PERCENT = 90
DISK_GOOD_PERCENT = 85  # a disk that was full has enough space below this
CERTIFICATE_LEFT_S = 10 * 86400.0
CERTIFICATE_LEFT_SHARE = 1 / 6  # of its lifetime, for certificates that are valid for less than 60 days
STATE = "cluster state"  # subject of problems with backups of the cluster's own state
BACKUP_PROBLEMS = {
    "failed": "backups of {} fail",
    "late": "the last good backup of {} is too old",
    "unproven": "no recent backup of {} was restored as a test",
}
_OUTPUT = re.compile(
    r"( exited with code -?\d+): .*", re.DOTALL
)  # of health checks and init steps (zlayer.node.probes)
_MAX_CAUSE = 300


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that exists now."""

    kind: ProblemKind
    subject: str  # shop/web, a host, the name of a node
    summary: str  # one sentence without a full stop
    cause: str = ""
    command: str = ""  # shows more, or solves the problem
    since: float | None = None  # Unix seconds; None: since now
    is_due: bool = False  # it has already lasted long enough for a message
    occurrence: str = ""  # a new value is a new problem of the same subject, such as the next failed revision
    part_of: str = ""  # ID of the problem that causes this one, and whose messages include it
    services: tuple[str, ...] = ()  # services that the problem affects

    @property
    def id(self) -> str:
        """The key of the problem's record."""
        return problem_id(self.kind, self.subject)


class ClusterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader knows about the cluster."""

    deployments: Sequence[DeploymentProgress] = ()
    served: Set[str] = frozenset()  # DEPLOYMENT/SERVICE of services that were ready in an earlier revision
    jobs: Sequence[JobDetails] = ()
    certificates: Sequence[CertificateView] = ()
    nodes: Sequence[NodeRecord] = ()
    outages: Mapping[str, OutageRecord] = {}  # by node
    stats: Mapping[str, NodeStats] = {}  # by node
    backup: str = ""  # why the cluster's state is not backed up
    data_plans: Set[str] = frozenset()  # DEPLOYMENT/SERVICE of services whose data is backed up on a schedule
    data_problems: Sequence[DataProblem] = ()
    data_notes: Mapping[str, str] = {}  # by DEPLOYMENT/SERVICE: why a database's files are backed up instead of a dump
    copies: Mapping[str, CopyRecord] = {}  # of volumes on other nodes, by DEPLOYMENT/NAME[/REPLICA]
    standbys: Sequence[StandbyView] = ()


class Observation(msgspec.Struct, frozen=True):
    """The state of everything that can have a problem, by the problem's ID. Other subjects do not exist any more, or
    were stopped by an operator."""

    problems: Mapping[str, Problem]
    good: Set[str] = frozenset()
    undecided: Set[str] = frozenset()  # not known now, for example while a deploy is in progress


def problem_id(kind: ProblemKind, subject: str) -> str:
    """Return the ID of a problem: a subject has at most one of each kind."""
    return f"{kind}/{subject}"


def find_problems(status: ClusterStatus, now: float) -> Observation:
    """Return everything that operators should know."""
    problems: list[Problem] = []
    good: set[str] = set()  # may also contain subjects with a problem
    undecided: set[str] = set()
    problems += _find_lost_nodes(status)
    for node in status.nodes:
        good.add(problem_id("disk", node.name))
        if node.id not in status.outages or status.outages[node.id].state == "behind":
            good.add(problem_id("node", node.name))
        machine = status.stats[node.id].machine if node.id in status.stats else None
        percent = machine.disk_percent if machine is not None else 0
        if percent >= DISK_FULL_PERCENT:
            summary = f"the disk of {node.name} is {percent} % full"
            command = f"zlayer images prune --node {node.name}"
            problems.append(Problem(kind="disk", subject=node.name, summary=summary, command=command))
        elif percent >= DISK_GOOD_PERCENT or machine is None:
            undecided.add(problem_id("disk", node.name))
    lost = {problem.subject: problem.id for problem in problems if problem.kind == "node"}
    for progress in status.deployments:
        problems += _find_in_deployment(progress, status.served, lost, undecided)
        good.add(problem_id("deploy", progress.deployment.name))
        services = (service for service in progress.services if service.replicas or service.is_asleep)
        good |= {problem_id("service", f"{service.deployment}/{service.name}") for service in services}
    failed = {problem.subject for problem in problems if problem.kind == "deploy"}
    good |= {problem_id("job", _job_name(job)) for job in status.jobs}
    problems += _find_failed_jobs(status.jobs, failed, undecided)
    problems += _find_certificates(status.certificates, now)
    good |= {problem_id("certificate", certificate.name) for certificate in status.certificates}
    problems += _find_missing_backups(status)
    good |= {problem_id("backup", subject) for subject in (STATE, *status.data_plans)}
    good |= {problem_id("backup", f"the database {name}") for name in status.data_plans}
    good |= {problem_id("backup", _copy_name(volume)) for volume in status.copies}
    problems += _find_standbys(status.standbys, good, undecided)
    return Observation({problem.id: problem for problem in problems}, good, undecided)


def _find_missing_backups(status: ClusterStatus) -> Iterator[Problem]:
    if status.backup:
        yield Problem(
            kind="backup",
            subject=STATE,
            summary="the cluster's state is not backed up",
            cause=without_output(status.backup),
            command="zlayer backup create",
        )
    for name, note in status.data_notes.items():
        yield Problem(
            kind="backup",
            subject=f"the database {name}",
            summary=f"{name} is backed up as files, not as a dump; `backup: {{method: files}}` ends this message",
            cause=without_output(note.partition(": exit code")[0]),  # the tools' output may contain rows
            command=f"zlayer backup ls {name}",
            is_due=True,
        )
    for problem in status.data_problems:
        subject = f"{problem.deployment}/{problem.service}"
        yield Problem(
            kind="backup",
            subject=subject,
            summary=BACKUP_PROBLEMS[problem.kind].format(subject),
            cause=without_output(problem.message),
            command=problem.fix,
            since=problem.since,
            is_due=True,
            occurrence=problem.kind,
        )

    for volume, copy in status.copies.items():
        if copy.has_problem:
            yield Problem(
                kind="backup",
                subject=_copy_name(volume),
                summary=f"copies of volume {volume} to another node fail",
                cause=without_output(copy.problem),
                command=copy.fix or f"zlayer volume describe {volume}",
                since=copy.failed_since,
                is_due=True,
            )


def _copy_name(volume: str) -> str:
    return f"copy of {volume}"


def _find_standbys(standbys: Sequence[StandbyView], good: set[str], undecided: set[str]) -> Iterator[Problem]:
    """Yield the standbys that could not take over now."""
    for standby in standbys:
        subject = f"standby of {standby.service}"
        if standby.state in ("waiting", "interrupted"):
            yield Problem(
                kind="backup",
                subject=subject,
                summary=f"{standby.service} has no current standby",
                cause=without_output(standby.problem),
                command=standby.fix or "zlayer status",
                since=standby.since,
            )
        else:
            (good if standby.state == "streaming" else undecided).add(problem_id("backup", subject))


def _find_lost_nodes(status: ClusterStatus) -> Iterator[Problem]:
    users: dict[str, list[str]] = {}
    for progress in status.deployments:
        for service in progress.services:
            for name in {replica.node for replica in service.instances}:
                users.setdefault(name, []).append(f"{service.deployment}/{service.name}")
    for node in status.nodes:
        outage = status.outages.get(node.id)
        if outage is None or outage.state == "behind" or node.is_drained:  # a drained node may be switched off
            continue
        yield Problem(
            kind="node",
            subject=node.name,
            summary=f"node {node.name} does not report",
            cause="it is down or cut off; its replicas are replaced on other nodes where possible",
            command=f"zlayer node describe {node.name}",
            since=outage.since,
            services=tuple(sorted(users.get(node.name, ()))),
        )


def _find_in_deployment(
    progress: DeploymentProgress, served: Set[str], lost: Mapping[str, str], undecided: set[str]
) -> Iterator[Problem]:
    """Yield a failed deploy, and services without a ready replica. `lost`: problems of nodes by the node's name."""
    details = progress.deployment
    name = details.name
    if details.rolled_back_from is not None or details.status == "failed":
        is_back = details.rolled_back_from is not None
        revision = details.rolled_back_from or details.revision
        end = "failed and was rolled back" if is_back else "failed"
        cause = (details.rolled_back_because if is_back else "") or details.message
        yield Problem(
            kind="deploy",
            subject=name,
            summary=f"revision {revision} of {name} {end}",
            cause=without_output(cause),
            command=f"zlayer why {name}",
            occurrence=str(revision),
        )
    elif not details.is_settled or details.status == "deleting":
        undecided.add(problem_id("deploy", name))
    for service in progress.services:
        subject = f"{name}/{service.name}"
        if subject not in served or not is_down(service):  # if a first deploy fails, that is the problem
            continue
        nodes = sorted({lost[replica.node] for replica in service.instances if replica.node in lost})
        yield Problem(
            kind="service",
            subject=subject,
            summary=f"{subject} has no ready replica",
            cause=without_output(service.message),
            command=f"zlayer why {subject}",
            part_of=nodes[0] if nodes else "",
        )


def is_down(service: ServiceDetails) -> bool:
    """Return whether a service should get requests, and has no replica for them."""
    is_intended = service.is_asleep or service.in_maintenance or service.status in ("stopped", "deleting")
    is_frozen = bool(service.instances) and all(replica.desired == "frozen" for replica in service.instances)
    return service.desired_replicas > 0 and service.replicas == 0 and not is_intended and not is_frozen


def _job_name(job: JobDetails) -> str:
    """Return the name of a job as commands accept it."""
    return f"{job.deployment}/{job.service}"


def _find_failed_jobs(jobs: Sequence[JobDetails], failed: Set[str], undecided: set[str]) -> Iterator[Problem]:
    """Yield the jobs whose newest run failed. `failed`: deployments whose last deploy failed."""
    for job in jobs:
        name, run = _job_name(job), job.last_run
        if run is None or run.status == "succeeded" or job.is_failure_obsolete:
            continue
        if run.status != "failed":
            undecided.add(problem_id("job", name))
            continue
        is_deploy = run.trigger == "deploy" and job.deployment in failed
        yield Problem(
            kind="job",
            subject=name,
            summary=f"the job {name} failed",
            cause=f"run {run.run}: {without_output(run.message)}" if run.message else "",
            command=f"zlayer job logs {name}/{run.run}",
            part_of=problem_id("deploy", job.deployment) if is_deploy else "",
        )


def _find_certificates(certificates: Sequence[CertificateView], now: float) -> Iterator[Problem]:
    for certificate in certificates:
        command = f"zlayer certificate show {certificate.name}"
        if certificate.state == "missing":
            summary, occurrence = f"there is no certificate {certificate.name}: clients cannot connect", "missing"
        elif certificate.not_after is not None and certificate.not_before is not None:
            life_s, left_s = certificate.not_after - certificate.not_before, certificate.not_after - now
            if left_s > min(CERTIFICATE_LEFT_S, life_s * CERTIFICATE_LEFT_SHARE):
                continue
            end = "has expired" if left_s <= 0 else f"expires in {format_days(left_s)}"
            summary, occurrence = f"the certificate {certificate.name} {end}", "expired" if left_s <= 0 else "expiring"
        else:
            continue
        cause = without_output(certificate.message)
        yield Problem(
            kind="certificate",
            subject=certificate.name,
            summary=summary,
            cause=cause,
            command=command,
            occurrence=occurrence,
            services=certificate.endpoints,
        )


def without_output(text: str) -> str:
    """Return a message without the output of commands in containers, and without passwords."""
    text = hide_passwords(" ".join(_OUTPUT.sub(r"\1", text).split()))
    return text if len(text) <= _MAX_CAUSE else text[:_MAX_CAUSE] + "…"
