"""Links each problem to its cause, so that one cause is one line of `status` and one notification. Pure.

Invariants: `part_of` names a listed problem that is not part of another one, and no problem is lost but a failing
or slow path that another problem explains.
"""

import math
from collections.abc import Mapping, Sequence
from functools import cache

from msgspec.structs import replace

from zlayer.control.diagnosis.causes_core import Causes, may_follow
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.history_core import view_of
from zlayer.control.problems.kinds_core import Problem, problem_id, without_output
from zlayer.control.problems.services_core import explain_exit
from zlayer.model.api import DeploymentProgress, ServiceDetails
from zlayer.model.diagnosis.advice_core import advise
from zlayer.model.diagnosis.problem_kinds import FAILING_PATH, SLOW_PATH, row_of

_RUN_BEFORE_S = 600.0  # a run is suspected of a lock if it has begun so shortly before the first failed request
_MARGIN_S = 15.0  # nodes count the results of requests at intervals


def link_causes(problems: Mapping[str, Problem], status: ClusterStatus, now: float) -> dict[str, Problem]:
    """Return the problems with what may cause each, by ID. Causes come before their effects."""
    if not problems:
        return {}
    problems = _without_explained_paths(problems)
    services = {name.lower(): service for name, service in status.services()}
    by_deployment: dict[str, list[Problem]] = {}
    for problem in problems.values():
        for deployment in {name.partition("/")[0].lower() for name in problem.services}:
            by_deployment.setdefault(deployment, []).append(problem)
    states = {progress.deployment.name: progress.services for progress in status.deployments}

    @cache
    def causes_of(deployment: str) -> Causes:
        views = [view_of(problem, now) for problem in by_deployment.get(deployment.lower(), ())]
        return Causes(status.records[deployment].record.spec, states[deployment], views)

    linked = {}
    for key, problem in problems.items():
        service = services.get(problem.services[0].lower()) if len(problem.services) == 1 else None
        linked[key] = _with_fix_of_job(problem, service)
        if service is not None and service.deployment in status.records and not problem.part_of:
            related = by_deployment[service.deployment.lower()]
            linked[key] = _link(linked[key], service, causes_of(service.deployment), related, status)
    for progress in status.deployments:
        key, failed = problem_id("deploy", progress.deployment.name), _find_failed_outage(progress, linked)
        if key in linked and failed:
            linked[key] = replace(linked[key], part_of=failed, keeps_entry=True)
    linked |= _join_drained(linked)
    flat = {key: _with_root(problem, linked) for key, problem in linked.items()}
    return dict(sorted(flat.items(), key=lambda item: bool(item[1].part_of)))


def _without_explained_paths(problems: Mapping[str, Problem]) -> Mapping[str, Problem]:
    """A failing or slow path says nothing new in a deployment that has an error, or a path that a deploy has broken."""
    explained = {one.deployment for one in problems.values() if one.severity == "error" or one.kind == "path"}
    return {
        key: one
        for key, one in problems.items()
        if one.kind not in (FAILING_PATH, SLOW_PATH) or one.deployment not in explained
    }


def _join_drained(problems: Mapping[str, Problem]) -> dict[str, Problem]:
    """Return the services that wait for one drained node as parts of the first of them: a drain is no problem."""
    waiting = (one for one in problems.values() if one.condition == "node-drained" and not one.part_of)
    firsts: dict[tuple[str, bool], str] = {}
    joined = {}
    for problem in sorted(waiting, key=lambda one: one.kind != "service"):
        if (first := firsts.setdefault((problem.fix, problem.is_silent), problem.id)) != problem.id:
            joined[problem.id] = replace(problem, part_of=first, keeps_entry=True)
    return joined


def _with_fix_of_job(problem: Problem, service: ServiceDetails | None) -> Problem:
    worst = service.conditions[0] if service is not None and service.conditions else None
    is_explained = problem.kind == "job" and worst is not None and worst.severity == "wrong"
    return replace(problem, fix=worst.fix) if worst is not None and is_explained else problem


def _find_failed_outage(progress: DeploymentProgress, problems: Mapping[str, Problem]) -> str:
    """Return the ID of the outage of a service whose rollout has failed: the deploy's problem says no more."""
    failed = (service for service in progress.services if service.status == "failed")
    keys = (problem_id("service", f"{service.deployment}/{service.name}") for service in failed)
    return next((key for key in keys if key in problems), "")


def _link(
    problem: Problem, service: ServiceDetails, causes: Causes, related: Sequence[Problem], status: ClusterStatus
) -> Problem:
    name = f"{service.deployment}/{service.name}"
    own = {other.kind: other for other in related if name.lower() in map(str.lower, other.services)}
    outage = causes.find(service.name) if row_of(problem.kind).may_be_effect else None
    if outage is not None and (outage.service == service.name or may_follow(service)):
        concurrent, fix = without_output(outage.summary), outage.fix or problem.fix
        linked = replace(problem, concurrent=concurrent, fix=fix, part_of=outage.problem, keeps_entry=True)
        return replace(linked, concurrent_service=f"{service.deployment}/{outage.service}")
    down = own.get("service") or own.get("replicas")
    if problem.kind == "restarts" and down is not None:
        return replace(problem, part_of=down.id, keeps_entry=True)
    if problem.kind == "backup" and "service" in own:
        return replace(problem, concurrent=own["service"].summary, part_of=own["service"].id, keeps_entry=True)
    if problem.kind == "path" and "requests" in own:
        return replace(problem, part_of=own["requests"].id, keeps_entry=True)
    if problem.kind == "requests" and (restarted := _with_restart(problem, service, own.get("restarts"), status)):
        return restarted
    if problem.kind == "requests" and "path" in own:
        return replace(problem, concurrent=own["path"].summary, fix=own["path"].command)
    return _with_locking_run(problem, service, causes, status) if problem.kind == "requests" else problem


def _with_restart(
    problem: Problem, service: ServiceDetails, repeated: Problem | None, status: ClusterStatus
) -> Problem | None:
    """Name the replica that has crashed or was killed while the requests failed; None: none has."""
    observed, since = status.records[service.deployment], (problem.since or math.inf) - _MARGIN_S
    for view in observed.views.get(service.name, ()):
        exited = (view.status.exit or view.status.last_exit) if view.status is not None else None
        if (
            exited is not None
            and exited.cause == "ended"
            and exited.at >= since
            and view.allocation.desired != "stopped"
        ):
            text, fix = explain_exit(view, observed)
            concurrent = without_output(f"{problem.subject}/{view.allocation.replica} was restarted: {text}")
            part_of = repeated.id if repeated is not None else ""
            return replace(problem, concurrent=concurrent, fix=fix, part_of=part_of, keeps_entry=True)
    return None


def _with_locking_run(problem: Problem, service: ServiceDetails, causes: Causes, status: ClusterStatus) -> Problem:
    """Name the run that has begun just before the requests began to fail, and uses a service that they need."""
    observed, needs = status.records[service.deployment], causes.needs
    if problem.since is None:
        return problem
    for name, runs in observed.runs.items():
        if name not in observed.record.spec.services or needs.all(name).isdisjoint(needs.all(service.name)):
            continue
        for run in runs:
            if run.state == "running" and -_MARGIN_S <= problem.since - (run.begun_at or 0.0) <= _RUN_BEFORE_S:
                place = replace(observed.place(name), number=run.run)
                concurrent = f"run {run.run} of {place.service} is in progress"
                return replace(problem, concurrent=concurrent, fix=advise("blocked-by-run", place))
    return problem


def _with_root(problem: Problem, problems: Mapping[str, Problem]) -> Problem:
    """Make the problem a part of the first cause in its chain. That of a deploy's job may not be listed yet."""
    root, seen = problem, {problem.id}
    while (parent := problems.get(root.part_of)) is not None and parent.id not in seen:
        root = parent
        seen.add(root.id)
    return problem if root is problem else replace(problem, part_of=root.id)
