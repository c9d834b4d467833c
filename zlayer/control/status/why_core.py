"""Explains the state of services and deployments. Pure: shows their conditions among the facts that are in order, from
the declaration to the requests that are served.

The cause is the worst fact; of equally bad facts the first, since each fact depends on those before it. What a service
needs comes before the service's own facts.
"""

from collections.abc import Iterator, Sequence
from functools import cached_property

import msgspec

from zlayer.control.diagnosis.causes_core import Causes, may_follow
from zlayer.control.diagnosis.certificates_core import find_bad_certificate
from zlayer.control.diagnosis.job_core import find_undoing_run
from zlayer.control.diagnosis.observed_core import ObservedDeployment, Survey
from zlayer.control.diagnosis.reasons_core import read_roll_back
from zlayer.control.diagnosis.service_core import (
    REPLICA_STEPS,
    advise_on_roll_back,
    check_revision,
    conditions_of,
    find_furthest,
    list_conditions,
    list_shown,
)
from zlayer.control.status.status_core import describe_progress
from zlayer.control.status.why_job_core import job_facts
from zlayer.control.status.why_problems_core import NEEDS, describe_outage, with_deployment_problems, with_problems
from zlayer.control.status.why_replica_core import fact_of, name_of, replica_facts
from zlayer.model.allocation import AllocationView
from zlayer.model.api import CertificateView, ServiceDetails
from zlayer.model.diagnosis.advice_core import is_progress
from zlayer.model.diagnosis.problem_kinds import HUNG_REPLICA
from zlayer.model.ids import AllocationId
from zlayer.model.jobs import has_runs
from zlayer.model.problems import ProblemView
from zlayer.model.records import Decision
from zlayer.model.why import WhyFact, WhyState, WhyView
from zlayer.spec import Claim

_WORST_FIRST: tuple[WhyState, ...] = ("wrong", "off", "waits", "note", "ok")
_SHOWN_SERVICES = 12
_REPLICA_FACTS = frozenset({"replicas", *REPLICA_STEPS})
_AFTER_REPLICAS = ("listener", "deploy")


class Evidence(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The records and measurements that an explanation is based on."""

    survey: Survey  # with an inspection
    certificates: Sequence[CertificateView] = ()
    decisions: Sequence[Decision] = ()  # oldest first
    problems: Sequence[ProblemView] = ()  # of the whole cluster

    @property
    def observed(self) -> ObservedDeployment:
        """The records of the deployment."""
        return self.survey.observed

    @cached_property
    def services(self) -> dict[str, ServiceDetails]:
        """The state of each service, with the conditions that the inspection shows."""
        survey = self.survey
        return {
            service.name: msgspec.structs.replace(service, conditions=list_conditions(survey, service.name))
            for service in describe_progress(survey.observed, survey.now, survey.config).services
        }

    @cached_property
    def causes(self) -> Causes:
        """What is down in the deployment."""
        return Causes(self.observed.record.spec, list(self.services.values()), self.problems)


def explain_replica(evidence: Evidence, service: str, replica: int) -> WhyView | None:
    """Explain the state of one replica; None: no replica has that number."""
    views = [view for view in list_shown(evidence.observed, service) if view.allocation.replica == replica]
    if (view := find_furthest(evidence.survey, views)) is None:
        return None
    name = name_of(view)
    facts = [_declaration_fact(evidence, service), *replica_facts(view, evidence.survey)]
    facts = with_problems(facts, name.rpartition("/")[0], _find_hangs(evidence, view), None)
    return _with_log(
        _make_view(name, _with_needs(evidence, service, facts), f"{name} is ready: it gets requests"),
        view,
        evidence.survey,
    )


def explain_service(evidence: Evidence, service: str) -> WhyView:
    """Explain the state of a service."""
    observed, details = evidence.observed, evidence.services[service]
    name, spec = f"{details.deployment}/{service}", observed.record.spec.services[service]
    found = [fact_of(condition) for condition in details.conditions if not is_progress(condition)]
    facts = [_declaration_fact(evidence, service)]
    if not observed.record.deleting and has_runs(spec):
        facts += job_facts(name, spec, found, observed.runs.get(service, ()), evidence.survey.now)
    elif not observed.record.deleting:
        facts += _service_facts(evidence, details, found)
    facts = with_problems(facts, name, evidence.problems, evidence.causes.find(service))
    facts = _with_progress(_with_needs(evidence, service, facts), details)
    ready = f"{name} is ready: {details.replicas} of {details.desired_replicas} replicas get requests"
    view = _make_view(name, facts, f"{name} has no problem" if has_runs(spec) else ready)
    return _with_telling_log(evidence, service, view)


def _service_facts(evidence: Evidence, details: ServiceDetails, found: Sequence[WhyFact]) -> Iterator[WhyFact]:
    """Yield the facts of a service with replicas. `found`: its conditions."""
    survey, scale = evidence.survey, evidence.observed.scales.get(details.name)
    if scale is not None and scale.wanted:
        text = f"{_count_replicas(scale.wanted)}, set{survey.age(' {} ago', scale.at)}: {scale.reason}"
        yield WhyFact(name="wanted", state="ok", text=text)
    yield from (fact for fact in found if fact.name not in ("declared", *REPLICA_STEPS, *_AFTER_REPLICAS))
    if scale is not None and not (scale.wanted or scale.wakes_to):
        return
    views = list_shown(evidence.observed, details.name)
    if (view := _choose_replica(evidence, views)) is not None:
        yield _replicas_fact(details)
        yield from replica_facts(view, survey)
    yield from (fact for fact in found if fact.name in _AFTER_REPLICAS)
    yield from _endpoint_facts(evidence, details)
    yield from _timeout_facts(evidence, views)


def _choose_replica(evidence: Evidence, views: Sequence[AllocationView]) -> AllocationView | None:
    """Return the replica to show: the one that is furthest from serving, or a hung one if all of them serve."""
    furthest = find_furthest(evidence.survey, views)
    if furthest is None or any(one.severity != "note" for one in conditions_of(evidence.survey, furthest)):
        return furthest
    return next((view for view in views if _find_hangs(evidence, view)), furthest)


def _find_hangs(evidence: Evidence, view: AllocationView) -> list[ProblemView]:
    name = name_of(view).lower()
    return [one for one in evidence.problems if one.kind == HUNG_REPLICA and one.subject.lower() == name]


def _with_progress(facts: list[WhyFact], details: ServiceDetails) -> list[WhyFact]:
    """Add why the service is not ready, unless a more detailed condition or a needed service explains that."""
    worst = details.conditions[0] if details.conditions else None
    if worst is None or not is_progress(worst) or worst.severity == "note":
        return facts
    return facts if any(fact.name == NEEDS and fact.cause for fact in facts) else [*facts, fact_of(worst)]


def _with_needs(evidence: Evidence, service: str, facts: list[WhyFact]) -> list[WhyFact]:
    """Return the facts after the one about what the service needs, if that is down."""
    details, outage = evidence.services[service], evidence.causes.find(service)
    if outage is None or evidence.observed.record.deleting:
        return facts
    is_waiting = any(condition.kind == "waits-for-need" for condition in details.conditions)
    name, worst = f"{details.deployment}/{service}", _worst_fact(facts)
    return [describe_outage(outage, name, worst, may_follow=may_follow(details), is_waiting=is_waiting), *facts]


def _with_telling_log(evidence: Evidence, service: str, view: WhyView) -> WhyView:
    """Return the view with the replica or run whose output most likely explains it."""
    worst, outage, observed = _worst_fact(view.facts), evidence.causes.find(service), evidence.observed
    if worst.name == NEEDS and worst.cause and outage is not None and outage.severity == "wrong":
        service = outage.service
    elif worst.name == "requests":
        service = next(iter(evidence.causes.needs.behind(service)), service)
    elif worst.name == "declared" and (run := find_undoing_run(observed)) is not None:
        return msgspec.structs.replace(view, log_of=f"{observed.place(run.service).service}/{run.run}")
    elif view.state == "note" and (failed := _failed_replica(observed, service)) is not None:
        return msgspec.structs.replace(_with_log(view, failed, evidence.survey), log_allocation=failed.allocation.id)
    if has_runs(observed.record.spec.services[service]):
        runs = observed.runs.get(service, ())
        return msgspec.structs.replace(view, log_of=f"{observed.place(service).service}/{runs[-1].run}" if runs else "")
    replica = _choose_replica(evidence, list_shown(observed, service))
    return view if replica is None or observed.record.deleting else _with_log(view, replica, evidence.survey)


def _with_log(view: WhyView, replica: AllocationView, survey: Survey) -> WhyView:
    """In a crash loop, the attempt that has just started has not printed its error yet."""
    status, facts = replica.status, replica_facts(replica, survey)
    has_crashed = any((fact.name, fact.state) == ("process", "wrong") for fact in facts)
    attempt = status.attempt - (status.phase != "stopped") if status is not None and has_crashed else 0
    return msgspec.structs.replace(view, log_of=name_of(replica), allocation=replica.allocation.id, attempt=attempt)


def explain_deployment(evidence: Evidence) -> WhyView:
    """Explain the state of a deployment: by its worst service, with one line for each service.

    Of services in the same state, a cause comes before its effects; then the one that has made a revision fail.
    """
    view = _with_removed_culprit(_explain_services(evidence), evidence.observed)
    return with_deployment_problems(view, evidence.problems)


def _with_removed_culprit(view: WhyView, observed: ObservedDeployment) -> WhyView:
    """Return the view with a roll-back that has removed the failed service. The logs of others do not explain it."""
    record, (why, reason) = observed.record, read_roll_back(observed.record)
    is_removed = reason.service in observed.failed and reason.service not in record.spec.services
    if not is_removed or view.state != "ok":
        return view
    cause = f"revision {record.rolled_back_from} of {view.target} failed and was rolled back: {why}"
    return WhyView(target=view.target, state="note", cause=cause, fix=advise_on_roll_back(observed), facts=view.facts)


def _explain_services(evidence: Evidence) -> WhyView:
    record = evidence.observed.record
    answers = [explain_service(evidence, name) for name in sorted(record.spec.services)]
    if not answers:
        return WhyView(target=record.spec.name, state="note", cause=f"{record.spec.name} declares no services")
    culprit = f"{record.spec.name}/{read_roll_back(record)[1].service}"
    answers.sort(key=lambda answer: (_WORST_FIRST.index(answer.state), _is_effect(answer), answer.target != culprit))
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


def _is_effect(view: WhyView) -> bool:
    return view.facts[0].name == NEEDS and view.facts[0].cause == view.cause


def explain_url(evidence: Evidence, claim: Claim, host: str, route_facts: Sequence[WhyFact], url: str) -> WhyView:
    """Explain how a URL is answered. `route_facts`: the facts that led to `claim`."""
    service_view = explain_service(evidence, claim.service)
    details = evidence.services[claim.service]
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
        if evidence.services[name].replicas or (scale is not None and scale.wakes_to):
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


def _make_view(name: str, facts: Sequence[WhyFact], ready: str) -> WhyView:
    worst = _worst_fact(facts)
    if not worst.cause or worst.state == "ok":
        return WhyView(target=name, state="ok", cause=ready, facts=tuple(facts))
    return WhyView(target=name, state=worst.state, cause=worst.cause, fix=worst.fix, facts=tuple(facts))


def _worst_fact(facts: Sequence[WhyFact]) -> WhyFact:
    """Return the worst fact; of equally bad ones, the first that names a cause."""
    return min(facts, key=lambda fact: (_WORST_FIRST.index(fact.state), not fact.cause))


def _failed_replica(observed: ObservedDeployment, service: str) -> AllocationView | None:
    """Return the replica that made the last revision fail, since its output shows the reason. None: it is no longer
    kept."""
    record, reason = observed.record, read_roll_back(observed.record)[1]
    views = observed.views.get(service, ()) if service == reason.service else ()
    failed = [view for view in views if view.allocation.revision == record.rolled_back_from and view.status is not None]
    return max(failed, key=lambda view: (view.allocation.replica == reason.replica, view.status_revision), default=None)


def _declaration_fact(evidence: Evidence, service: str) -> WhyFact:
    record, condition = evidence.observed.record, check_revision(evidence.survey, service)
    text = f"revision {record.revision}, deployed{evidence.survey.age(' {} ago', record.updated_at)}"
    if condition is not None:
        fact = fact_of(condition)
        return fact if record.deleting else msgspec.structs.replace(fact, text=f"{text}: {fact.text}")
    if kept := read_roll_back(record)[1].kept.get(service):
        text += f": revision {record.rolled_back_from} failed, but {kept}"
    return WhyFact(name="declared", state="note" if kept else "ok", text=text)


def _timeout_facts(evidence: Evidence, views: Sequence[AllocationView]) -> Iterator[WhyFact]:
    """Yield a note if the proxy gave up on responses of these replicas."""
    ids = {view.allocation.id for view in views}
    traffic = (node.traffic for node in evidence.observed.stats if node.traffic is not None)
    count = sum(each.timeouts for node in traffic for each in node.allocations if each.id in ids)
    if count:
        text = f"responses of its replicas that did not begin in time: {count}"
        yield WhyFact(name="timeouts", state="note", text=f"{text}. If they need longer, raise `timeouts.request`")


def _count_replicas(count: int) -> str:
    return f"{count} replica{'' if count == 1 else 's'}"


def _replicas_fact(details: ServiceDetails) -> WhyFact:
    text = f"{details.replicas} of {details.desired_replicas} get requests"
    return WhyFact(name="replicas", state="ok" if details.replicas >= details.desired_replicas else "note", text=text)


def _endpoint_facts(evidence: Evidence, details: ServiceDetails) -> Iterator[WhyFact]:
    """Yield the facts about endpoints and their certificates."""
    name = f"{details.deployment}/{details.name}"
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
    listening = evidence.survey.inspection.listening if evidence.survey.inspection is not None else {}
    results = (listening.get(AllocationId(replica.allocation)) for replica in details.instances)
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
    if (condition := find_bad_certificate(certificate, owner)) is not None:
        return msgspec.structs.replace(fact_of(condition), text=text)
    return WhyFact(name="certificate", state="ok" if certificate.state == "ok" else "note", text=text)
