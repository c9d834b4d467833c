"""Finds problems of deployments and services: failed deploys, missing replicas, failing requests, kills. Pure.

Every deployment that is neither ready nor stopped yields an error or a change, which makes `status` exit with 1.
"""

import math
from collections.abc import Iterable, Iterator, Sequence, Set
from functools import partial

from msgspec.structs import replace

from zlayer.control.diagnosis.capacity_core import advise_capacity
from zlayer.control.diagnosis.needs_core import Needs
from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.control.diagnosis.reasons_core import place_of, read_exit
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Change, Finding, Good, Problem, Undecided, problem_id
from zlayer.control.replicas.restart_core import describe_postponed_restart
from zlayer.model.allocation import AllocationView
from zlayer.model.api import DeploymentDetails, DeploymentProgress, ServiceDetails
from zlayer.model.diagnosis.advice_core import Place, advise, find_fix, is_progress
from zlayer.model.diagnosis.former_messages_core import without_advice
from zlayer.model.edge.results import FailingEndpoint
from zlayer.model.edge.traffic import AllocationTraffic
from zlayer.model.storage.missing_data_core import RESTORE_ALL, waits_for_data

CHANGE_S = 120.0  # how long a deploy, a wake-up or a restore may leave a service without a ready replica
KILLS = 3
KILLS_WITHIN_S = 3600.0
STABLE_S = 30.0  # a replica that has crashed again and again has to run for so long
_GOOD_STATES = ("ready", "stopped")
_CHANGING_STATES = ("pending", "deploying", "deleting")


def find_failed_deploys(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the deployments whose last deploy failed, and those that are being deleted."""
    for progress in status.deployments:
        details, name = progress.deployment, progress.deployment.name
        yield Good("deploy", name)
        is_back = details.rolled_back_from is not None
        if details.status == "deleting":
            yield Undecided("deploy", name)
            summary = f"{name} is being deleted"
            yield Change(
                subject=name, summary=summary, cause=details.message, deployment=name, since=details.updated_at
            )
        elif is_back or details.status in ("failed", "rolled-back"):
            revision = details.rolled_back_from or details.revision
            yield Problem(
                kind="deploy",
                subject=name,
                severity="warning" if details.status in _GOOD_STATES else "error",
                summary=f"revision {revision} of {name} {'failed and was rolled back' if is_back else 'failed'}",
                cause=without_advice(
                    (details.rolled_back_because if is_back else "") or _describe_failure(progress), details.fix
                ),
                command=f"zlayer why {name}",
                fix=details.fix,
                deployment=name,
                occurrence=str(revision),
            )
        elif not details.is_settled:
            yield Undecided("deploy", name)


def _describe_failure(progress: DeploymentProgress) -> str:
    """Return the deployment's message. That of a job has only the number of its run, so its name is added."""
    message = progress.deployment.message
    jobs = (one.name for one in progress.services if one.rtype != "service" and message and one.message == message)
    return next((f"{job}: {message}" for job in jobs), message)


def find_unready_services(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the services that lack replicas or a listener, wait for a decision, or are changing."""
    lost = {
        node.name for node in status.nodes if node.id in status.outages and status.outages[node.id].state != "behind"
    }
    for progress in status.deployments:
        for service in progress.services:
            name = f"{service.deployment}/{service.name}"
            if service.replicas or service.is_asleep:
                yield from (Good(kind, name) for kind in ("service", "replicas", "requests", "restarts"))
            elif is_down(service):  # its lesser problems are hidden, not solved
                yield from (Undecided(kind, name) for kind in ("replicas", "requests", "restarts"))
            if service.status != "deleting":
                yield from _judge_service(status, progress.deployment, service, lost, now)


def _judge_service(
    status: ClusterStatus, deployment: DeploymentDetails, service: ServiceDetails, lost: Set[str], now: float
) -> Iterator[Finding]:
    name = f"{service.deployment}/{service.name}"
    node = min((replica.node for replica in service.instances if replica.node in lost), default="")
    worst = next((one for one in service.conditions if one.severity != "note" and not is_progress(one)), None)
    fix = worst.fix if worst is not None else ""
    error = partial(
        Problem,
        subject=name,
        severity="error",
        cause="; ".join(filter(None, (without_advice(service.message, fix), _find_postponed_restart(status, service)))),
        fix=fix,
        condition=worst.kind if worst is not None else "",
        command=f"zlayer why {name}",
        deployment=deployment.name,
        services=(name,),
        part_of=problem_id("node", node) if node else "",
    )
    changed_at = max(deployment.updated_at, service.scale.at if service.scale is not None else 0.0)
    is_changing = service.status in _CHANGING_STATES
    is_crashing = any(replica.restarts and not replica.is_ready for replica in service.instances)
    pause = _describe_pause(service, has_outages=bool(status.outages)) if service.status == "degraded" else ""
    is_paused = bool(pause)
    is_expected = is_paused or (is_changing and not is_crashing and not node and now < changed_at + CHANGE_S)
    count = f"{service.replicas} of {service.desired_replicas}"
    if worst is not None and worst.kind == "lost-copy":
        yield error(kind="service", severity="warning", summary=worst.summary, command=worst.fix)
    elif waits_for_data(service.scale):
        summary = f"{name} stays stopped until its data is restored"
        yield error(kind="service", summary=summary, command=RESTORE_ALL)
    elif is_down(service) and name.lower() in status.served and not is_expected:  # else its first deploy fails
        has_waited = is_changing and not is_crashing and not node and now < changed_at + 2 * CHANGE_S
        has_waited &= changed_at > deployment.updated_at or not _is_rolled_out(status, deployment, service.name)
        yield error(kind="service", summary=f"{name} has no ready replica", since=changed_at if has_waited else None)
    elif service.awaits_decision:
        command = f"zlayer rollout status {deployment.name}"
        summary = f"the rollout of {name} needs your decision"
        yield error(kind="rollout", summary=summary, cause=service.held, command=command)
    elif service.status == "degraded" and not is_paused:
        if service.replicas >= service.desired_replicas:
            yield error(kind="service", summary=f"{name} is not served")
        else:
            yield error(kind="replicas", summary=f"{name} has {count} replicas ready")
    elif is_changing or is_paused:
        is_short = service.replicas < service.desired_replicas and not is_paused
        is_overdue = is_short and not service.held and now > changed_at + deployment.healthy_deadline_s
        if is_overdue or (is_short and node):
            yield error(kind="replicas", summary=f"{name} has {count} replicas ready")
        elif is_crashing and not is_paused:  # the result of the deploy is the message
            yield error(kind="replicas", summary=f"{name} keeps restarting", is_silent=True)
        else:
            yield from (Undecided(kind, name) for kind in ("service", "replicas", "requests"))
            summary = f"{name} is {pause or service.status}"
            cause = "" if is_paused else service.message or (f"{count} ready" if service.rtype == "service" else "")
            fix = next((one.fix for one in service.conditions if one.kind == "rollout-blocked"), "")
            yield Change(
                subject=name, summary=summary, cause=cause, fix=fix, deployment=deployment.name, since=changed_at
            )


def _find_postponed_restart(status: ClusterStatus, service: ServiceDetails) -> str:
    records = status.records.get(service.deployment)
    if records is None or (spec := records.record.spec.services.get(service.name)) is None:
        return ""
    texts = (describe_postponed_restart(view, spec) for view in records.views.get(service.name, ()))
    return next(filter(None, texts), "")


def is_down(service: ServiceDetails) -> bool:
    """Return whether a service should get requests, and has no replica for them."""
    is_intended = service.is_asleep or service.in_maintenance or service.status in ("stopped", "deleting")
    is_frozen = bool(service.instances) and all(replica.desired == "frozen" for replica in service.instances)
    return service.desired_replicas > 0 and service.replicas == 0 and not is_intended and not is_frozen


def _is_rolled_out(status: ClusterStatus, deployment: DeploymentDetails, service: str) -> bool:
    """Return whether the service was ready after the last deploy, so that a later stop has another cause."""
    observed = status.records.get(deployment.name)
    rollout = observed.rollouts.get(service) if observed is not None else None
    return rollout is not None and rollout.state == "done" and not rollout.is_unproven


def _describe_pause(service: ServiceDetails, *, has_outages: bool) -> str:
    """Return why healthy replicas get no requests for a moment; empty: a replica is not ready for another reason."""
    unready = [one for one in service.instances if not (one.is_ready or one.is_completed or one.is_leaving)]
    if not unready or any((one.desired, one.phase) != ("running", "running") for one in unready):
        return ""
    if all(replica.is_frozen and replica.health != "unknown" for replica in unready):  # the node froze the replicas
        return "paused for a backup"
    kinds = {condition.kind for condition in service.conditions}
    if "old-data" in kinds:
        return ""
    if "log-uncompared" in kinds:
        return "waiting for the position of its standby"
    # After each change of a replica's status, the proxies confirm a new routing
    return "waiting for the proxy" if not has_outages and all(one.health == "healthy" for one in unready) else ""


def find_failing_requests(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the services that have ready replicas, and whose visitors get errors or no answer all the same."""
    traffic = [one for stats in status.stats.values() if stats.traffic is not None for one in stats.traffic.allocations]
    is_refusing = any(one.refused_rps for one in traffic)
    failing: dict[str, list[tuple[str, FailingEndpoint]]] = {}
    for stats in status.stats.values():
        for endpoint in stats.failing or ():
            failing.setdefault(f"{endpoint.deployment}/{endpoint.service}", []).append((stats.shown, endpoint))
    is_known = all(stats.failing is not None for stats in status.stats.values())
    for name, service in status.services():
        if service.in_maintenance or service.status in ("stopped", "deleting"):
            continue
        reports = failing.get(name, [])
        records = status.records.get(service.deployment)
        if reports and records is not None and records.record.spec.services[service.name].health.first_request is False:
            # The file says that the endpoint's path gives no useful answer, so a hang looks like long polling
            reports = [report for report in reports if report[1].errors > report[1].answered]
        error = partial(
            Problem,
            kind="requests",
            subject=name,
            severity="error",
            command=f"zlayer why {name}",
            deployment=service.deployment,
            services=(name,),
        )
        ready = [replica for replica in service.instances if replica.is_ready]
        place = Place(deployment=service.deployment, name=service.name, revision=service.revision)
        if (
            is_refusing
            and records is not None
            and (rush := _describe_rush(records.views.get(service.name, ()), traffic))
        ):
            yield error(
                summary=f"{name} gets more requests than it can answer",
                cause=rush,
                command=advise_capacity("too-many-requests", records, service.name),
            )
        elif ready and reports:
            is_hanging = all(endpoint.unanswered > endpoint.errors for _, endpoint in reports)
            summary = f"most requests to {name} {'get no answer' if is_hanging else 'fail'}"
            if behind := Needs(records.record.spec).behind(service.name) if records is not None else []:
                apps = " or ".join(f"{service.deployment}/{app}" for app in behind)
                summary, place = f"{summary}, there or at {apps} behind it", replace(place, name=behind[0])
            yield error(
                summary=summary,
                fix=advise("requests-fail", place),
                cause=_describe_failures(reports, has_nodes=len(status.nodes) > 1),
                since=min(endpoint.since for _, endpoint in reports),
            )
        elif ready and service.status not in _CHANGING_STATES and all(replica.answer_error for replica in ready):
            summary, fix = f"{name} does not answer properly", find_fix(service.conditions)
            yield error(summary=summary, cause=ready[0].answer_error, fix=fix, condition="answers-error")
        elif not is_known or reports:
            yield Undecided("requests", name)


def _describe_rush(views: Iterable[AllocationView], traffic: Iterable[AllocationTraffic]) -> str:
    """Return how many requests for these replicas the proxies refuse; empty: none."""
    ids = {view.allocation.id for view in views}
    own = [one for one in traffic if one.id in ids]
    refused_rps, rps = sum(one.refused_rps for one in own), sum(one.rps for one in own)
    return f"the proxy refuses {math.ceil(refused_rps)} of {math.ceil(rps)} requests a second" if refused_rps else ""


def _describe_failures(reports: Sequence[tuple[str, FailingEndpoint]], *, has_nodes: bool) -> str:
    node, endpoint = max(reports, key=lambda report: report[1].errors + report[1].unanswered)
    total = endpoint.answered + endpoint.errors + endpoint.unanswered
    counts = ((endpoint.errors, "got a status 5xx"), (endpoint.unanswered, "got no answer"))
    results = " and ".join(f"{count} {text}" for count, text in counts if count)
    return f"of {total} requests at its endpoint {endpoint.endpoint}{f' on {node}' if has_nodes else ''}, {results}"


def find_repeated_kills(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the services whose present replicas were killed three times in the last hour, and since the last deploy,
    which may have raised their limits. Visitors notice that only if there is no second replica.

    Crashes soon after a start are only a warning."""
    for name, service in status.services():
        records = status.records.get(service.deployment)
        if records is None:
            continue
        since = max(now - KILLS_WITHIN_S, records.record.updated_at)
        views = [view for view in records.views.get(service.name, ()) if view.allocation.desired != "stopped"]
        kills = [(at, view) for view in views for at in view.allocation.killed_at if since < at <= now]
        crashes = [(at, view) for view in views for at in view.allocation.crashed_at if since < at <= now]
        if len(kills) >= KILLS:
            cause, fix = explain_exit(max(kills, key=lambda kill: kill[0])[1], records)
            yield Problem(
                kind="restarts",
                subject=name,
                severity="error" if service.desired_replicas == 1 else "warning",
                summary=f"{name} was killed or crashed at least {KILLS} times in an hour",
                cause=cause,
                fix=fix,
                command=f"zlayer why {name}",
                deployment=service.deployment,
                services=(name,),
            )
        elif service.status == "ready" and (crashed := _describe_crashes(views, [*kills, *crashes], now)):
            view, how = crashed
            cause, fix = explain_exit(view, records)
            yield Problem(
                kind="restarts",
                subject=name,
                severity="warning",
                summary=f"{name} has crashed {how}",
                cause=cause,
                fix=fix,
                is_silent=True,  # the time between the starts is an outage, which has its own notification
                command=f"zlayer why {name}",
                deployment=service.deployment,
                services=(name,),
            )


def _describe_crashes(
    views: Iterable[AllocationView], crashes: Sequence[tuple[float, AllocationView]], now: float
) -> tuple[AllocationView, str] | None:
    """Return the replica that has crashed last, and how often that happens; None: too rarely. `crashes`: the times of
    the last hour. A replica without a health check is ready between its crashes."""
    for view in views:
        status = view.status
        if status is None or status.last_exit is None:
            continue
        is_new = now - (status.started_at or 0.0) < STABLE_S
        if view.allocation.failures >= KILLS and status.last_exit.code != 0 and is_new:
            return view, f"{view.allocation.failures} times in a row, and has just started again"
    if len(crashes) < KILLS:
        return None
    return max(crashes, key=lambda crash: crash[0])[1], f"at least {KILLS} times in an hour, and runs again"


def explain_exit(view: AllocationView, observed: ObservedDeployment) -> tuple[str, str]:
    """Return how the replica last ended, and the advice for that."""
    allocation, status = view.allocation, view.status
    if status is None or (ended := status.exit or status.last_exit) is None:
        return "", ""
    text, reason = read_exit(view, ended, observed.record.spec.services[allocation.service])
    place = replace(observed.place(allocation.service), number=allocation.replica)
    return text, reason.fix or advise(reason.kind, place_of(reason, place))


def find_failing_dns(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the services with `dns: auto` whose records do not follow the nodes."""
    for name, service in status.services():
        if service.dns_problems:
            yield Problem(
                kind="dns",
                subject=name,
                summary=f"the DNS records of {name} are not written",
                cause="; ".join(service.dns_problems),
                command="zlayer dns ls",
                deployment=service.deployment,
                services=(name,),
            )
