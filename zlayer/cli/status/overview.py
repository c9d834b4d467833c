"""Renders the overview of `zlayer top`: first problems, then services with their traffic, then nodes.

Pure, except that ages depend on the clock. The server lists the problems (zlayer/control/problems); the rules in
`find_problems` serve only for servers before 0.3.0, which do not.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from zlayer.base.units import format_size
from zlayer.cli.output import format_table, printable, slashed_name
from zlayer.cli.tables import usage_cells
from zlayer.model.api import CertificateView, DeploymentDetails, DeploymentProgress, NodeView, ServiceDetails
from zlayer.model.cluster_api import NodeSummary
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.problems import ProblemList, ProblemView
from zlayer.model.storage.data_summary import DataProblem, DataSummary

if TYPE_CHECKING:  # slow to import, and `zlayer status` needs none of them in most clusters
    from zlayer.model.edge.proxy import ProxyTop
    from zlayer.model.edge.service_traffic import Traffic
    from zlayer.model.job_api import JobDetails

MAX_FINDINGS = 8  # problems in the overview; those of nodes come first, because they often cause the others

_GOOD_STATES = ("ready", "stopped")
_CHANGING_STATES = ("pending", "deploying", "deleting")
_GOOD_NODE_STATES = ("ready", "joined")
_GOOD_CERTIFICATE_STATES = ("ok", "issuing", "self-signed")
_SHOWN_EFFECTS = 3
_MIN_ERROR_SHARE = 0.01  # share of a service's requests; fewer errors are not reported
_MIN_ERROR_COUNT = 5


class ClusterState(NamedTuple):
    """What the API reports at one moment."""

    node: NodeView | None  # None: the caller is limited to deployments
    nodes: Sequence[NodeSummary]
    deployments: Sequence[DeploymentProgress]
    certificates: Sequence[CertificateView]
    jobs: "Sequence[JobDetails]"
    traffic: "ProxyTop | None"  # None: the data plane does not run
    data: DataSummary | None = None  # None: an older server, or the caller is limited to deployments
    problems: ProblemList | None = None  # None: an older server


class Finding(msgspec.Struct, frozen=True):
    """A problem, or a change in progress."""

    state: str
    name: str
    text: str
    is_in_progress: bool = False
    command: str = ""  # shows more about the problem
    is_listed: bool = False  # by the server: `state` is the severity, and `text` names the subject
    is_advice: bool = False  # nothing fails now
    fix: str = ""  # what to do, if `command` only shows more
    effects: str = ""  # the problems that are parts of this one
    log_of: str = ""  # the job whose log explains the problem; empty: the log of `name` does


def render_overview(before: ClusterState, now: ClusterState) -> str:
    """Return the page: a sentence, then tables."""
    from zlayer.model.edge.service_traffic import measure_traffic

    traffic_of = measure_traffic(before.traffic, now.traffic)
    problems = list_findings(now, traffic_of)
    parts = [headline(problems, now)]
    if problems:
        rows = [
            (one.state, one.name, "; ".join(filter(None, (one.text, one.effects)))) for one in problems[:MAX_FINDINGS]
        ]
        rest = f"and {len(problems) - MAX_FINDINGS} more\n" if len(problems) > MAX_FINDINGS else ""
        parts.append(format_table(("STATE", "OBJECT", "WHY"), rows) + rest)
    services = [service for deployment in now.deployments for service in deployment.services]
    if services:
        headings = ("SERVICE", "STATE", "READY", "REQ/S", "P50", "P99", "ERR/S", "CPU", "MEMORY")
        parts.append(format_table(headings, [_service_row(service, traffic_of) for service in services]))
    else:
        parts.append("nothing is deployed: zlayer deploy FILE\n")
    if now.node is not None:
        headings_of_nodes = ("NODE", "STATE", "REPLICAS", "CPU", "MEMORY", "DISK")
        parts.append(format_table(headings_of_nodes, [_node_row(node) for node in now.nodes]))
    return "\n".join(parts)


def headline(findings: Sequence[Finding], now: ClusterState) -> str:
    """Return the state of everything in one sentence."""
    warnings = sum(finding.state == "warning" for finding in findings)
    changes = sum(finding.is_in_progress for finding in findings)
    problems = len(findings) - warnings - changes
    counts = [_count(problems, "problem")] if problems else [f"{_count(changes, 'change')} in progress"] * bool(changes)
    counts += ["no problems"] * all(finding.is_advice for finding in findings)
    text = ", ".join(counts + [_count(warnings, "warning")] * bool(warnings))
    ready = sum(service.replicas for deployment in now.deployments for service in deployment.services)
    size = f"{_count(len(now.deployments), 'deployment')}, {_count(ready, 'replica')} ready"
    subject = "your deployments" if now.node is None else printable(now.node.node)
    return f"{subject}: {text}; {size}\n"


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def list_findings(now: ClusterState, traffic_of: "Mapping[str, Traffic]") -> list[Finding]:
    """Return what to show: errors, changes in progress, warnings."""
    if now.problems is None:
        return sorted(find_problems(now, traffic_of), key=lambda finding: finding.is_in_progress)
    return findings_of(now.problems)


def findings_of(listed: ProblemList) -> list[Finding]:
    """Return the server's list without its notices. Problems with one cause are one finding."""
    causes = {problem.id: problem for problem in listed.problems}
    parts: dict[str, list[ProblemView]] = {}
    errors, warnings = list[ProblemView](), list[ProblemView]()
    for problem in listed.problems:
        cause = causes.get(problem.part_of)
        if cause is not None and cause.severity in ("error", problem.severity):
            parts.setdefault(cause.id, []).append(problem)
        elif problem.severity != "notice":
            (errors if problem.severity == "error" else warnings).append(problem)
    return [_finding(problem, parts.get(problem.id, ())) for problem in (*errors, *listed.changes, *warnings)]


def _describe_effects(parts: Sequence[ProblemView]) -> str:
    if not parts:
        return ""
    more = f"; and {len(parts) - _SHOWN_EFFECTS} more" if len(parts) > _SHOWN_EFFECTS else ""
    link = "at the same time" if any(part.concurrent for part in parts) else "also"
    return f"{link}: {'; '.join(part.summary for part in parts[:_SHOWN_EFFECTS])}{more}"


def _finding(problem: ProblemView, parts: Sequence[ProblemView]) -> Finding:
    is_change = problem.kind == "change"
    text = f"{problem.headline}: {problem.cause}" if problem.cause else problem.headline
    state = "in progress" if is_change else problem.severity
    is_advice = row_of(problem.kind).is_advice or (problem.kind, problem.subject) == ("messages", "address")
    return Finding(
        state,
        problem.subject,
        text,
        is_change,
        problem.command,
        is_listed=True,
        is_advice=is_advice,
        fix=problem.fix,
        effects=_describe_effects(parts),
        log_of=next((part.subject for part in parts if (problem.kind, part.kind) == ("deploy", "job")), ""),
    )


def find_problems(now: ClusterState, traffic_of: "Mapping[str, Traffic]") -> Iterator[Finding]:
    """Yield the problems and changes of an older server. `traffic_of`: by `DEPLOYMENT/SERVICE`."""
    if (own := now.node) is not None:
        for name, text in own.checks.items():
            if text != "ok":
                yield Finding("not ready", f"{own.node} {name}", text)
    for node in now.nodes:
        if node.state not in _GOOD_NODE_STATES:
            yield Finding(node.state, node.name, node.message, command=f"zlayer node describe {node.name}")
    reported = set()
    for entry in now.deployments:
        for finding in _find_in_deployment(entry.deployment, entry.services):
            reported.add(finding.name)
            yield finding
    for certificate in now.certificates:
        if certificate.state not in _GOOD_CERTIFICATE_STATES:
            text = certificate.message or "certificate problem"
            command = f"zlayer certificate show {certificate.name}"
            yield Finding(certificate.state, certificate.name, text, command=command)
    for job in now.jobs:
        run = job.last_run
        name = slashed_name(job.name)
        if run is not None and run.status == "failed" and name not in reported and not job.is_failure_obsolete:
            command = f"zlayer job logs {name}/{run.run}"
            yield Finding("failed", name, run.message or "the last run failed", command=command)
    yield from map(_describe_backup_problem, now.data.problems if now.data is not None else ())
    for name, traffic in traffic_of.items():
        share = traffic.errors / traffic.rate if traffic.rate else 0
        if share >= _MIN_ERROR_SHARE and share * traffic.requests >= _MIN_ERROR_COUNT:
            yield Finding("errors", name, f"{share * 100:.0f} % of requests return 5xx")


def _describe_backup_problem(problem: DataProblem) -> Finding:
    name = "the cluster's state" if problem.deployment.startswith("@") else f"{problem.deployment}/{problem.service}"
    return Finding(f"backup {problem.kind}", name, problem.message, command=problem.fix)


def _find_in_deployment(deployment: DeploymentDetails, services: Sequence[ServiceDetails]) -> Iterator[Finding]:
    name, status = deployment.name, deployment.status
    for service in services:
        if service.awaits_decision:
            command = f"zlayer rollout status {name}"
            yield Finding("needs your decision", f"{name}/{service.name}", service.held, command=command)
        for problem in service.dns_problems:
            yield Finding("DNS failing", f"{name}/{service.name}", problem)
    if status in _GOOD_STATES:
        return
    affected = [service for service in services if service.status not in _GOOD_STATES]
    if status == "rolled-back" or not affected:
        text = deployment.rolled_back_because or deployment.message
        is_changing = status in _CHANGING_STATES
        command = "" if is_changing else f"zlayer why {name}"
        yield Finding(status, name, text, is_in_progress=is_changing, command=command)
        return
    for service in affected:
        is_changing = service.status in _CHANGING_STATES
        is_failing = is_changing and any(replica.restarts and not replica.is_ready for replica in service.instances)
        text = service.message or f"{service.replicas} of {service.desired_replicas} ready"
        state = "restarting" if is_failing else service.status
        is_in_progress = is_changing and not is_failing
        command = "" if is_in_progress else f"zlayer why {name}/{service.name}"
        yield Finding(state, f"{name}/{service.name}", text, is_in_progress, command)


def _service_row(service: ServiceDetails, traffic_of: "Mapping[str, Traffic]") -> tuple[str, ...]:
    name = f"{service.deployment}/{service.name}"
    traffic = traffic_of.get(name)
    cpu = [replica.cpu_millicores for replica in service.instances if replica.cpu_millicores is not None]
    memory = [replica.memory_bytes for replica in service.instances if replica.memory_bytes is not None]
    return (
        name,
        service.shown_state,
        f"{service.replicas}/{service.desired_replicas}" if service.rtype == "service" else service.rtype,
        _format_rate(traffic.rate) if traffic else "-",
        _format_latency(traffic.latency.quantile_us(0.5)) if traffic else "-",
        _format_latency(traffic.latency.quantile_us(0.99)) if traffic else "-",
        _format_rate(traffic.errors) if traffic else "-",
        f"{sum(cpu)}m" if cpu else "-",
        format_size(sum(memory)) if memory else "-",
    )


def _node_row(node: NodeSummary) -> tuple[str, ...]:
    scheduling = " drained" if node.is_drained else " cordoned" if node.is_cordoned else ""
    return node.name, node.state + scheduling, str(node.replicas), *usage_cells(node)


def _format_rate(per_second: float) -> str:
    return f"{per_second:.1f}" if 0 < per_second < 10 else f"{per_second:.0f}"


def _format_latency(us: float | None) -> str:
    if us is None:
        return "-"
    return f"{us:.0f}us" if us < 1000 else f"{us / 1000:.1f}ms" if us < 1e6 else f"{us / 1e6:.2f}s"
