"""Finds the deploys that have broken a path, from the counts of all nodes (node/history/breaks_core.py). Pure."""

from collections import defaultdict
from collections.abc import Iterator

import msgspec

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Problem, Undecided
from zlayer.control.problems.services_core import is_down
from zlayer.model.edge.results import FailingPath

LEAST_REQUESTS = 10
RECONNECT_S = 30.0  # after a failover, the database starts and the app replaces its connections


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
        for revision in running or {service.revision}:  # an idle service may have no replica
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
            command=f"zlayer rollout undo {deployment} --to {worst.worked_in}",
            deployment=deployment,
            services=tuple(sorted({name for name, _ in found})),
        )


def _has_other_cause(path: FailingPath, status: ClusterStatus) -> bool:
    """Return whether another service of the deployment is down, or was failing over until the path's last error."""
    prefix = path.service.partition("/")[0] + "/"
    silent = {node.name for node in status.nodes if node.id not in status.stats}
    for name, service in status.services():
        if name.lower().startswith(prefix) and name.lower() != path.service.lower():
            nodes = {replica.node for replica in service.instances if replica.desired == "running"}
            if is_down(service) or (nodes and nodes <= silent):
                return True
    standbys = (standby for standby in status.standbys if standby.service.lower().startswith(prefix))
    return any(path.failed_at < standby.failover_at + RECONNECT_S for standby in standbys)


def _add_reports(status: ClusterStatus) -> Iterator[FailingPath]:
    reports = defaultdict(list)
    for stats in status.stats.values():
        for report in stats.failing_paths:
            reports[report.service, report.path, report.revision].append(report)
    for same in reports.values():
        yield msgspec.structs.replace(
            max(same, key=lambda report: report.worked_in),
            requests=sum(report.requests for report in same),
            errors=sum(report.errors for report in same),
            failed_at=max(report.failed_at for report in same),
        )
