"""Runs all finders, and combines what they yield. Pure."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain

import msgspec

from zlayer.control.problems import (
    backups_core,
    certificates_core,
    databases_core,
    hung_core,
    jobs_core,
    metadata_core,
    nodes_core,
    paths_core,
    services_core,
    visitors_core,
)
from zlayer.control.problems.causes_core import link_causes
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Change, Finding, Good, Observation, Problem, Undecided, problem_id


def find_missing_receivers(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield what keeps operators from getting messages."""
    if status.unsent:
        yield Problem(kind="messages", subject="delivery", summary=status.unsent, command="zlayer notify ls")
    if status.deployments and not status.has_receiver:
        yield Problem(
            kind="messages",
            subject="address",
            summary="there is no address for messages, so no outage is reported",
            command="zlayer notify add phone ntfys://ntfy.sh/TOPIC",
            is_silent=True,
        )


# The order of the list: problems of nodes come first, because they often cause the others
FINDERS: Sequence[Callable[[ClusterStatus, float], Iterable[Finding]]] = (
    nodes_core.find_lost_nodes,
    nodes_core.find_full_disks,
    nodes_core.find_failed_checks,
    nodes_core.find_downtime,
    services_core.find_failed_deploys,
    services_core.find_unready_services,
    services_core.find_failing_requests,
    hung_core.find_hung_replicas,
    paths_core.find_broken_paths,
    paths_core.find_failing_paths,
    visitors_core.find_turned_away,
    services_core.find_repeated_kills,
    services_core.find_failing_dns,
    metadata_core.find_refused_metadata,
    nodes_core.find_full_volumes,
    databases_core.find_exhausted_databases,
    jobs_core.find_failed_jobs,
    certificates_core.find_bad_certificates,
    certificates_core.find_unordered_certificates,
    backups_core.find_failed_backups,
    backups_core.find_missing_key,
    backups_core.find_unsent_changes,
    backups_core.find_lost_targets,
    backups_core.find_broken_copies,
    backups_core.find_failovers,
    backups_core.find_stray_data,
    backups_core.find_unprotected_data,
    backups_core.find_unmounted_databases,
    find_missing_receivers,
)


def find_problems(status: ClusterStatus, now: float, further: Iterable[Finding] = ()) -> Observation:
    """Return everything that operators should know. `further`: from finders that have other facts.

    Of several problems with one ID, the first counts. Those of previews are silent.
    """
    problems: dict[str, Problem] = {}
    good: set[str] = set()
    undecided: set[str] = set()
    changes: list[Change] = []
    deployments = {progress.deployment.name.lower(): progress.deployment for progress in status.deployments}
    for finding in chain(*(finder(status, now) for finder in FINDERS), further):
        match finding:
            case Problem():
                problem = finding
                if (owner := deployments.get(finding.deployment.lower())) is not None:
                    is_silent = finding.is_silent or bool(owner.branch)
                    problem = msgspec.structs.replace(finding, deployment=owner.name, is_silent=is_silent)
                problems.setdefault(problem.id, problem)
            case Change():
                changes.append(finding)
            case Good():
                good.add(problem_id(finding.kind, finding.subject))
            case Undecided():
                undecided.add(problem_id(finding.kind, finding.subject))
    return Observation(link_causes(problems, status, now), good, undecided, tuple(changes))
