"""Finds failing paths, and deploys that broke one, from the counts of all nodes (node/history/breaks_core.py). Pure."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise

import msgspec

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Problem, Undecided
from zlayer.control.problems.outages_core import had_outage
from zlayer.control.problems.services_core import is_down
from zlayer.model.deployment import Deployment, Service
from zlayer.model.diagnosis.advice_core import Place, advise
from zlayer.model.diagnosis.problem_kinds import FAILING_PATH
from zlayer.model.edge.results import FailingPath
from zlayer.model.records import DEPLOYED, RevisionRecord

LEAST_REQUESTS = 10
FAILING_S = 60.0  # for so long after its last error, a path counts as failing now
RECONNECT_S = 30.0  # after an outage, the database starts and the app replaces its connections


def find_broken_paths(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield one problem for each running revision with which most requests for a path fail, although it worked
    before."""
    broken = defaultdict(list)
    for path in _add_reports(status):
        if (
            path.worked_in
            and path.requests >= LEAST_REQUESTS
            and 2 * path.errors > path.requests
            and not _has_other_cause(path, status)
        ):
            broken[path.service, path.revision].append(path)
    by_revision: dict[tuple[str, int], list[tuple[str, FailingPath]]] = defaultdict(list)
    for name, service in status.services():
        running = {replica.revision for replica in service.instances if replica.desired != "stopped"}
        revisions = running or {service.revision}  # an idle service may have no replica
        originals = {status.originals.get((service.deployment.lower(), one), one) for one in revisions}
        for revision in sorted(revisions | originals):
            paths = () if service.in_maintenance else broken[f"{service.deployment.lower()}/{service.name}", revision]
            by_revision[service.deployment, revision] += [(name, path) for path in paths]
    for (deployment, revision), found in by_revision.items():
        subject = f"revision {revision} of {deployment}"
        if not found:  # never solved while the revision runs, so that it causes one message at most
            yield Undecided("path", subject)
            continue
        name, worst = max(found, key=lambda item: item[1].errors)
        others = ", ".join(sorted({path.path for _, path in found} - {worst.path})[:3])
        counts = f"{worst.errors} of {worst.requests} requests got a status 5xx"
        yield Problem(
            kind="path",
            subject=subject,
            summary=f"{worst.path} of {name} fails with revision {revision}",
            cause=f"{counts}; it worked with revision {worst.worked_in}{f'; also failing: {others}' if others else ''}",
            command=advise("path-broken", Place(deployment=deployment, count=worst.worked_in)),
            deployment=deployment,
            services=tuple(sorted({name for name, _ in found})),
        )


def find_failing_paths(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the services with a path that has worked, and whose last ten requests have failed, for any reason."""
    failures: dict[str, Counter[str]] = defaultdict(Counter)
    for report in (report for stats in status.stats.values() for report in stats.failing_paths):
        if report.failed_in_row and now < report.failed_at + FAILING_S:
            failures[report.service][report.path] += report.failed_in_row
    for name, service in status.services() if failures else ():
        counts = failures[f"{service.deployment.lower()}/{service.name}"].most_common()
        if not (paths := [path for path, count in counts if count >= LEAST_REQUESTS]) or service.in_maintenance:
            continue
        others = f"; also failing: {', '.join(paths[1:4])}" if paths[1:] else ""
        yield Problem(
            kind=FAILING_PATH,
            subject=name,
            summary=f"{paths[0]} of {name} fails",
            cause=f"its last {counts[0][1]} requests got a status 5xx{others}",
            command=advise("requests-fail", Place(deployment=service.deployment, name=service.name)),
            deployment=service.deployment,
            services=(name,),
            is_silent=True,  # one client can cause it, with requests that the app cannot handle
        )


def _has_other_cause(path: FailingPath, status: ClusterStatus) -> bool:
    """Return whether another service of the deployment is down, or an outage lasted until the path's last error."""
    prefix = path.service.partition("/")[0] + "/"
    silent = {node.name for node in status.nodes if node.id not in status.stats}
    for name, service in status.services():
        if name.lower().startswith(prefix) and name.lower() != path.service.lower():
            nodes = {replica.node for replica in service.instances if replica.desired == "running"}
            if is_down(service) or (nodes and nodes <= silent):
                return True
    standbys = (standby for standby in status.standbys if standby.service.lower().startswith(prefix))
    if any(path.failed_at < standby.failover_at + RECONNECT_S for standby in standbys):
        return True
    deployment, _, service_name = path.service.partition("/")
    specs = (observed.record.spec for name, observed in status.records.items() if name.lower() == deployment)
    since = path.failed_at - RECONNECT_S
    return any(had_outage(status.history, spec, service_name, since, path.failed_at) for spec in specs)


def find_originals(revisions: Iterable[RevisionRecord]) -> dict[tuple[str, int], int]:
    """Return `ClusterStatus.originals`. A restart or a rotated secret makes a revision, but repairs no code."""
    originals: dict[tuple[str, int], int] = {}
    for before, after in pairwise(sorted(revisions, key=lambda one: (one.spec.key, one.revision))):
        key = after.spec.key
        is_next = (before.spec.key, before.revision + 1) == (key, after.revision)
        if is_next and after.why != DEPLOYED and _list_code(before.spec) == _list_code(after.spec):
            originals[key, after.revision] = originals.get((key, before.revision), before.revision)
    return originals


def _list_code(spec: Deployment) -> dict[str, Service]:
    return {name: msgspec.structs.replace(one, secrets={}, restarts=0) for name, one in spec.services.items()}


def _as_original(report: FailingPath, status: ClusterStatus) -> FailingPath:
    """Return the report as one about the revision that has brought the code. If a path began to fail only with a
    rotated secret, that rotation is the suspect."""
    original = status.originals.get((report.service.partition("/")[0], report.revision))
    if original is None or report.worked_in >= original:
        return report
    earlier = report.failed_before if 2 * report.errors > report.requests else 0
    return msgspec.structs.replace(
        report, revision=original, requests=report.requests + earlier, errors=report.errors + earlier
    )


def _add_reports(status: ClusterStatus) -> Iterator[FailingPath]:
    reports = defaultdict(list)
    for stats in status.stats.values():
        for report in stats.failing_paths:
            own = _as_original(report, status)
            reports[own.service, own.path, own.revision].append(own)
    for same in reports.values():
        yield msgspec.structs.replace(
            max(same, key=lambda report: report.worked_in),
            requests=sum(report.requests for report in same),
            errors=sum(report.errors for report in same),
            failed_at=max(report.failed_at for report in same),
        )
