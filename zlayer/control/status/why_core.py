"""Explains the state of services and deployments. Pure: collects facts from the declaration to the requests that are
served, and finds the cause among them.

The cause is the worst fact; of equally bad facts the first, since each fact depends on those before it. A service is
explained by the replica that is furthest from serving.
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from zlayer.base.units import format_duration
from zlayer.control.admission.kept_services import find_kept_note
from zlayer.control.status.status_core import (
    ObservedDeployment,
    culprit_of,
    describe_service,
    is_untouched,
    unserved,
)
from zlayer.control.status.why_job_core import job_facts
from zlayer.control.status.why_problems_core import with_problems
from zlayer.control.status.why_replica_core import Context, name_of, replica_facts
from zlayer.model.allocation import AllocationView
from zlayer.model.api import CertificateView, ServiceDetails
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId
from zlayer.model.jobs import has_runs
from zlayer.model.problems import ProblemView
from zlayer.model.records import DeploymentRecord, PauseRecord, RolloutRecord, ScaleRecord
from zlayer.model.storage.missing_data_core import RESTORE_ALL, advise_restore, waits_for_data
from zlayer.model.why import WhyFact, WhyState, WhyView
from zlayer.spec import Claim

_WORST_FIRST: tuple[WhyState, ...] = ("wrong", "off", "waits", "note", "ok")
_SHOWN_SERVICES = 12
_REPLICA_FACTS = frozenset({"replicas", "replica", "node", "start", "process", "health", "routing"})
_BAD_CERTIFICATES = frozenset({"failing", "expired", "missing"})


class Evidence(msgspec.Struct, frozen=True, kw_only=True):
    """The records and measurements that an explanation is based on."""

    observed: ObservedDeployment
    services: Mapping[tuple[str, int], Service]  # services as declared by earlier revisions, by name and revision
    pauses: Mapping[str, PauseRecord]  # by service
    certificates: Sequence[CertificateView]
    context: Context
    problems: Sequence[ProblemView] = ()  # of the whole cluster


def explain_replica(evidence: Evidence, service: str, replica: int) -> WhyView | None:
    """Explain the state of one replica; None: no replica has that number."""
    views = [view for view in _shown_views(evidence, service) if view.allocation.replica == replica]
    if not views:
        return None
    view = _furthest_from_serving(evidence, views)
    name = name_of(view)
    facts = [*_declaration_facts(evidence.observed.record, service, evidence), *_replica_facts(evidence, view)]
    return _make_view(name, facts, f"{name} is ready: it gets requests", view)


def explain_service(evidence: Evidence, service: str) -> WhyView:
    """Explain the state of a service."""
    record = evidence.observed.record
    name = f"{record.spec.name}/{service}"
    if has_runs(record.spec.services[service]):
        return _explain_job(evidence, service, name)
    details = describe_service(evidence.observed, service, evidence.context.now, evidence.context.config)
    facts = [*_declaration_facts(record, service, evidence), *_scale_facts(evidence, service)]
    view = None
    if _worst_fact(facts).state != "off" and not waits_for_data(details.scale):
        views = _shown_views(evidence, service)
        if views:
            view = _furthest_from_serving(evidence, views)
            facts.append(_replicas_fact(details))
            facts += _replica_facts(evidence, view)
        elif details.desired_replicas:
            text = "none yet"
            facts.append(WhyFact(name="replicas", state="waits", text=text, cause=f"{name} has no replicas yet"))
        facts += (*_endpoint_facts(evidence, details), *_timeout_facts(evidence, views))
    ready = f"{name} is ready: {details.replicas} of {details.desired_replicas} replicas get requests"
    answer = _make_view(name, with_problems(facts, name, evidence.problems), ready, view)
    failed_replica = _failed_replica(evidence, service)
    if failed_replica is None or answer.state != "note":
        return answer
    return msgspec.structs.replace(answer, log_of=name_of(failed_replica), log_allocation=failed_replica.allocation.id)


def _explain_job(evidence: Evidence, service: str, name: str) -> WhyView:
    observed = evidence.observed
    facts, runs = [*_declaration_facts(observed.record, service, evidence)], observed.runs.get(service, ())
    if not observed.record.deleting:
        spec = observed.record.spec.services[service]
        if (scale := observed.scales.get(service)) is not None and waits_for_data(scale):
            facts.append(_no_replicas_fact(name, spec, scale, evidence.context.now))
        elif spec.rtype == "cron" and (waiting := [one for one, own in observed.scales.items() if waits_for_data(own)]):
            text = f"starts no scheduled runs until {min(waiting)} has its data"
            facts.append(WhyFact(name="wanted", state="waits", text=text, cause=f"{name} {text}", fix=RESTORE_ALL))
        facts += job_facts(name, spec, observed.jobs.get(service), runs, evidence.context.now)
    view = _make_view(name, with_problems(facts, name, evidence.problems), f"{name} has no problem", None)
    return msgspec.structs.replace(view, log_of=f"{name}/{runs[-1].run}" if runs else "")


def explain_deployment(evidence: Evidence) -> WhyView:
    """Explain the state of a deployment: by its worst service, with one line for each service.

    After a roll-back, the service that failed comes before others in the same state.
    """
    record = evidence.observed.record
    answers = [explain_service(evidence, name) for name in sorted(record.spec.services)]
    if not answers:
        return WhyView(target=record.spec.name, state="note", cause=f"{record.spec.name} declares no services")
    culprit = f"{record.spec.name}/{culprit_of(record)}"
    answers.sort(key=lambda answer: (_WORST_FIRST.index(answer.state), answer.target != culprit))
    worst = answers[0]
    if len(answers) == 1:
        return msgspec.structs.replace(worst, target=record.spec.name)
    facts = [
        WhyFact(name=answer.target.partition("/")[2], state=answer.state, text=answer.cause, fix=answer.fix)
        for answer in answers
    ]
    if len(facts) > _SHOWN_SERVICES:
        omitted = facts[_SHOWN_SERVICES:]
        more = WhyFact(name="more", state=omitted[0].state, text=f"{len(omitted)} other services")
        facts = [*facts[:_SHOWN_SERVICES], more]
    cause, fix = worst.cause, worst.fix
    others = sum(answer.state == worst.state for answer in answers) - 1
    if worst.state != "ok" and others:
        cause = f"{cause} (and {others} more service{'' if others == 1 else 's'} in the list below)"
    if worst.state == "ok":
        cause = f"{record.spec.name} is ready: all {len(answers)} services are"
    return msgspec.structs.replace(worst, target=record.spec.name, cause=cause, fix=fix, facts=tuple(facts))


def explain_url(evidence: Evidence, claim: Claim, host: str, route_facts: Sequence[WhyFact], url: str) -> WhyView:
    """Explain how a URL is answered. `route_facts`: the facts that led to `claim`."""
    service_view = explain_service(evidence, claim.service)
    details = describe_service(evidence.observed, claim.service, evidence.context.now, evidence.context.config)
    route_facts = (*route_facts, *_certificate_for(evidence, claim, host))
    facts = (*route_facts, *(fact for fact in service_view.facts if fact.name not in ("endpoint", "certificate")))
    worst = _worst_fact(facts)
    state, cause, fix = worst.state, worst.cause, worst.fix
    if worst in route_facts and cause and state != "ok":
        pass
    elif state == "ok" or not cause:
        redirect = next((fact.cause for fact in route_facts if fact.name == "redirect" and fact.cause), "")
        subject = f"{redirect}; that page" if redirect else url
        cause = f"{subject} is served by {_count_replicas(details.replicas)} of {service_view.target}"
    elif worst.name in _REPLICA_FACTS and details.replicas:
        state = "note"
        cause = f"{url} is served by {details.replicas} of {details.desired_replicas} replicas; {cause}"
    else:
        cause = f"{url} is {'served' if state == 'note' else 'not served'}: {cause}"
    return msgspec.structs.replace(service_view, target=url, state=state, cause=cause, fix=fix, facts=facts)


def auth_service_fact(evidence: Evidence | None, asked: str, asking: str, url: str) -> WhyFact | None:
    """Return why the auth service SERVICE.DEPLOYMENT does not answer endpoints of the deployment `asking`; None: it
    does. `evidence`: of the auth service's deployment; None: there is none."""
    name, _, owner = asked.partition(".")
    if evidence is None or evidence.observed.record.spec.auth_endpoint(name, asking) is None:
        text = f"{owner} has no service {name} with an http endpoint that {asking} can reach"
        fix = f"deploy {owner}/{name} with `expose: cluster`, or correct `auth`"
    else:
        scale = evidence.observed.scales.get(name)
        details = describe_service(evidence.observed, name, evidence.context.now, evidence.context.config)
        if details.replicas or (scale is not None and scale.wakes_to):
            return None
        view = explain_service(evidence, name)
        text, fix = view.cause, view.fix or f"zlayer why {view.target}"
    cause = f"{url} is answered with status 502, because its auth service does not answer: {text}"
    return WhyFact(name="auth", state="wrong", text=text, cause=cause, fix=fix)


def _certificate_for(evidence: Evidence, claim: Claim, host: str) -> Iterator[WhyFact]:
    """Yield the fact about the certificate that clients get for a host."""
    if claim.transport != "https" or claim.passthrough:
        return
    owner = f"{claim.deployment}/{claim.service}/{claim.endpoint}"
    candidates = [certificate for certificate in evidence.certificates if owner in certificate.endpoints]
    matching = [certificate for certificate in candidates if host in (certificate.name, *certificate.names)] or [
        certificate for certificate in candidates if certificate.source in ("manual", "")
    ]
    if not matching and claim.host.startswith("*."):
        matching = [certificate for certificate in candidates if claim.host in (certificate.name, *certificate.names)]
    if not matching:
        cause = f"{owner} has no certificate for {host}: clients cannot connect"
        yield WhyFact(
            name="certificate", state="wrong", text=f"none for {host}", cause=cause, fix="zlayer certificate ls"
        )
        return
    fact = _certificate_fact(matching[0], owner)
    if matching[0].source == "self-signed" and fact.state != "wrong":
        why = f": {matching[0].message}" if matching[0].message else ""
        cause = f"{owner} is served, but only clients that trust the cluster's own CA accept its certificate{why}"
        fact = msgspec.structs.replace(fact, state="note", cause=cause)
    yield fact


def _make_view(name: str, facts: Sequence[WhyFact], ready: str, view: AllocationView | None) -> WhyView:
    worst = _worst_fact(facts)
    is_ok = not worst.cause or worst.state == "ok"
    return WhyView(
        target=name,
        state="ok" if is_ok else worst.state,
        cause=ready if is_ok else worst.cause,
        fix="" if is_ok else worst.fix,
        facts=tuple(facts),
        log_of=name_of(view) if view is not None else "",
    )


def _worst_fact(facts: Sequence[WhyFact]) -> WhyFact:
    """Return the worst fact; of equally bad ones, the first that names a cause."""
    return min(facts, key=lambda fact: (_WORST_FIRST.index(fact.state), not fact.cause))


def _replica_facts(evidence: Evidence, view: AllocationView) -> Iterator[WhyFact]:
    allocation = view.allocation
    current = evidence.observed.record.spec.services.get(allocation.service)
    service = evidence.services.get((allocation.service, allocation.revision), current)
    if service is None:
        return
    if allocation.desired == "stopped" or allocation.draining_since is not None:
        text = "finishes its requests, then it stops" if allocation.desired != "stopped" else "is stopping"
        yield WhyFact(
            name="replica", state="waits", text=text, cause=f"{name_of(view)} is being replaced or stopped: it {text}"
        )
        return
    yield from replica_facts(view, service, evidence.context)


def _shown_views(evidence: Evidence, service: str) -> list[AllocationView]:
    """Return the replicas of a service; those that are stopping only if there are no others."""
    views = [view for view in evidence.observed.views.get(service, ()) if not _has_stopped(view)]
    staying = [
        view for view in views if view.allocation.desired != "stopped" and view.allocation.draining_since is None
    ]
    return staying or views


def _failed_replica(evidence: Evidence, service: str) -> AllocationView | None:
    """Return the replica that made the last revision fail, since its output shows the reason. None: it is no longer
    kept."""
    record = evidence.observed.record
    if service != culprit_of(record):
        return None
    views = evidence.observed.views.get(service, ())
    failed = [view for view in views if view.allocation.revision == record.rolled_back_from and view.status is not None]
    return max(
        failed,
        key=lambda view: (view.allocation.name in record.rolled_back_because, view.status_revision),
        default=None,
    )


def _has_stopped(view: AllocationView) -> bool:
    return view.allocation.desired == "stopped" and (view.status is None or view.status.phase == "stopped")


def _furthest_from_serving(evidence: Evidence, views: Sequence[AllocationView]) -> AllocationView:
    """Return the replica that is furthest from serving requests."""

    def rank(view: AllocationView) -> tuple[int, int, int]:
        facts = list(_replica_facts(evidence, view))
        return (_WORST_FIRST.index(_worst_fact(facts).state) if facts else 0, len(facts), view.allocation.replica)

    return min(views, key=rank)


def _declaration_facts(record: DeploymentRecord, service: str, evidence: Evidence) -> Iterator[WhyFact]:
    name, now = record.spec.name, evidence.context.now
    if record.deleting:
        count = sum(not _has_stopped(view) for views in evidence.observed.views.values() for view in views)
        left = f"{count} replica{'' if count == 1 else 's'} left"
        text = f"is being deleted: {left} after {format_duration(now - record.updated_at)}"
        yield WhyFact(name="declared", state="off", text=text, cause=f"{name} {text}")
        return
    text = f"revision {record.revision}, deployed {format_duration(now - record.updated_at)} ago"
    if record.rolled_back_from is not None and (kept := find_kept_note(record.rolled_back_because, service)):
        yield WhyFact(
            name="declared", state="note", text=f"{text}: revision {record.rolled_back_from} failed, but {kept}"
        )
        return
    if record.rolled_back_from is None or is_untouched(evidence.observed, service):
        yield WhyFact(name="declared", state="ok", text=text)
        return
    why, _, fix = record.rolled_back_because.partition(". Try: ")
    failed = f"revision {record.rolled_back_from} failed"
    text = f"{text}: {failed}, so the spec of revision {record.restores} runs again: {why}"
    cause = f"{name}/{service} runs the spec of revision {record.restores} again, because {failed}: {why}"
    yield WhyFact(
        name="declared", state="note", text=text, cause=cause, fix=fix or "correct the file, then: zlayer deploy FILE"
    )


def _timeout_facts(evidence: Evidence, views: Sequence[AllocationView]) -> Iterator[WhyFact]:
    """Yield a note if the proxy gave up on responses of these replicas."""
    ids = {view.allocation.id for view in views}
    traffic = (node.traffic for node in evidence.context.stats if node.traffic is not None)
    count = sum(each.timeouts for node in traffic for each in node.allocations if each.id in ids)
    if count:
        text = f"responses of its replicas that did not begin in time: {count}"
        yield WhyFact(name="timeouts", state="note", text=f"{text}. If they need longer, raise `timeouts.request`")


def _scale_facts(evidence: Evidence, service: str) -> Iterator[WhyFact]:
    record, now = evidence.observed.record, evidence.context.now
    if record.deleting:
        return
    name = f"{record.spec.name}/{service}"
    scale = evidence.observed.scales.get(service)
    if scale is None:
        yield WhyFact(name="wanted", state="waits", text="nothing yet", cause=f"{name} waits for its rollout to start")
        return
    text = f"{_count_replicas(scale.wanted)}, set {format_duration(now - scale.at)} ago: {scale.reason}"
    if scale.wanted == 0:
        yield _no_replicas_fact(name, record.spec.services[service], scale, now)
        return
    yield WhyFact(name="wanted", state="ok", text=text)
    yield from _rollout_facts(record.spec.name, name, evidence.observed.rollouts.get(service), now)
    pause = evidence.pauses.get(service)
    if pause is not None and pause.maintenance is not None:
        allowed = f", except for {', '.join(pause.maintenance.allow)}" if pause.maintenance.allow else ""
        text = f"the proxy answers public requests with status 503{allowed}: {pause.maintenance.message}"
        cause, fix = f"{name} is in maintenance: {text}", f"zlayer maintenance off {name}"
        yield WhyFact(name="maintenance", state="off", text=text, cause=cause, fix=fix)
    if pause is not None and pause.hold_s > 0:
        text = f"the proxy has held requests for {format_duration(now - pause.at)}, each for up to {pause.hold_s:g} s"
        yield WhyFact(
            name="paused", state="off", text=text, cause=f"{name} is paused: {text}", fix=f"zlayer proxy resume {name}"
        )


def _rollout_facts(deployment: str, name: str, rollout: RolloutRecord | None, now: float) -> Iterator[WhyFact]:
    """Yield the fact about a rollout that is paused or tests a canary."""
    if rollout is None or rollout.state != "rolling":
        return
    subject = f"the rollout of revision {rollout.revision}"
    if rollout.paused_at is not None:
        text = f"{subject} has been paused for {format_duration(now - rollout.paused_at)}"
        fix = f"zlayer rollout resume {deployment}"
        yield WhyFact(name="roll", state="off", text=text, cause=f"{name}: {text}", fix=fix)
    elif rollout.canary is not None and rollout.canary.is_running:
        canary = rollout.canary
        text = f"{subject} is tested with {canary.weight_percent} % of the requests: {canary.requests} so far"
        text += ", too few for a verdict" if canary.is_waiting else ""
        fix = f"zlayer rollout promote {deployment}, or: zlayer rollout undo {deployment}" if canary.is_waiting else ""
        yield WhyFact(name="roll", state="waits", text=text, cause=f"{name}: {text}", fix=fix)


def _no_replicas_fact(name: str, service: Service, scale: ScaleRecord, now: float) -> WhyFact:
    duration = format_duration(now - scale.at)
    if waits_for_data(scale):
        text, cause = f"no replicas for {duration}: {scale.reason}", f"{name} stays stopped until its data is restored"
        return WhyFact(name="wanted", state="wrong", text=text, cause=cause, fix=advise_restore(name))
    if scale.wakes_to:
        text = f"asleep and stopped for {duration}; a request starts it"
        return WhyFact(name="wanted", state="note", text=text, cause=f"{name} is {text}")
    reason = {"spec": "as its file declares", "operator": "by an operator"}.get(scale.by, scale.reason)
    cause = (
        f"{name} was stopped {reason} {duration} ago" if scale.by == "operator" else f"{name} has no replicas, {reason}"
    )
    fix = f"zlayer scale {name} {max(1, service.initial_replicas)}"
    return WhyFact(name="wanted", state="off", text=f"no replicas for {duration}: {reason}", cause=cause, fix=fix)


def _count_replicas(count: int) -> str:
    return f"{count} replica{'' if count == 1 else 's'}"


def _replicas_fact(details: ServiceDetails) -> WhyFact:
    text = f"{details.replicas} of {details.desired_replicas} get requests"
    return WhyFact(name="replicas", state="ok" if details.replicas >= details.desired_replicas else "note", text=text)


def _endpoint_facts(evidence: Evidence, details: ServiceDetails) -> Iterator[WhyFact]:
    """Yield the facts about endpoints, and what keeps an endpoint from being served although replicas are ready."""
    observed = evidence.observed
    name = f"{details.deployment}/{details.name}"
    problem = unserved(observed, details.name, evidence.context.config)
    if problem:
        yield WhyFact(
            name="listener",
            state="wrong",
            text=problem,
            cause=f"{name} is not served: {problem}",
            fix="free the port, or change `listen` of the endpoint" if "listen on" in problem else "",
        )
    if not details.endpoints:
        yield from _listening_facts(evidence, details)
    for endpoint in details.endpoints:
        address = endpoint.url or endpoint.cluster_address or endpoint.address
        yield WhyFact(name="endpoint", state="ok", text=f"{endpoint.name}: {address or '-'}")
        owner = f"{name}/{endpoint.name}"
        for certificate in evidence.certificates:
            if owner in certificate.endpoints:
                yield _certificate_fact(certificate, owner)


def _listening_facts(evidence: Evidence, details: ServiceDetails) -> Iterator[WhyFact]:
    """Yield how containers reach a service without endpoints: its name leads to its first replica, on any port."""
    results = (evidence.context.listening.get(AllocationId(replica.allocation)) for replica in details.instances)
    ports = sorted({port for result in results if result is not None for port in result.ports})
    if ports:
        shown = f"port{'s' if len(ports) > 1 else ''} {', '.join(map(str, ports))}"
        text = f"none: its name leads to one replica, whose program listens on {shown}"
        yield WhyFact(name="endpoint", state="ok", text=text)


def _certificate_fact(certificate: CertificateView, owner: str) -> WhyFact:
    """Return the fact about the certificate that clients of an endpoint get."""
    issuer = f", by {certificate.issuer}" if certificate.issuer else ""
    text = (
        f"{certificate.name}: {certificate.state}{issuer}{f' ({certificate.message})' if certificate.message else ''}"
    )
    if certificate.state in _BAD_CERTIFICATES:
        is_ordered = certificate.source == "acme" or certificate.next_at is not None or certificate.failures > 0
        if is_ordered:
            fix, why = f"zlayer certificate renew {certificate.name}", certificate.message or certificate.state
        else:  # certificates of the cluster's own CA are renewed automatically
            fix = f"zlayer certificate add {certificate.name} --cert FILE --key FILE"
            why = (
                "it has not been added" if certificate.state == "missing" else certificate.message or certificate.state
            )
        cause = f"{owner} has no valid certificate {certificate.name}: {why}"
        return WhyFact(name="certificate", state="wrong", text=text, cause=cause, fix=fix)
    return WhyFact(name="certificate", state="ok" if certificate.state == "ok" else "note", text=text)
