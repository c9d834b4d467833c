"""Shows the steps from a replica's record to the requests that it gets, as the facts of `zlayer why`. Pure.

A step shows its condition, or else what has gone well. The facts end at the first problem.
"""

from collections.abc import Iterable, Iterator

from zlayer.base.redact import hide_options
from zlayer.base.units import format_duration
from zlayer.control.diagnosis.observed_core import Survey
from zlayer.control.diagnosis.service_core import REPLICA_STEPS, conditions_of, spec_of
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Health, HttpCheck, Service, TcpCheck
from zlayer.model.diagnosis.advice_core import kind_of
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.records import Decision
from zlayer.model.why import WhyFact


def fact_of(condition: Condition) -> WhyFact:
    """Return how `why` shows a condition."""
    name, text = kind_of(condition.kind).step, condition.cause or condition.summary
    return WhyFact(name=name, state=condition.severity, text=text, cause=condition.summary, fix=condition.fix)


def replica_facts(view: AllocationView, survey: Survey) -> Iterator[WhyFact]:
    """Yield the facts about one replica."""
    if (service := spec_of(survey, view)) is None:
        return
    found = {fact.name: fact for fact in map(fact_of, conditions_of(survey, view))}
    if view.is_completed and not found:
        text = f"completed: it exited with code 0, and `restart` is {service.restart}"
        yield WhyFact(name="process", state="ok", text=text)
        return
    for step in REPLICA_STEPS:
        if step in found:
            yield found[step]
            if found[step].state != "note":
                return
        elif text := _describe_passed(step, view, service, survey):
            yield WhyFact(name=step, state="ok", text=hide_options(text))
    yield from _start_duration(view, survey)


def name_of(view: AllocationView) -> str:
    """Return the replica's name as commands take it."""
    allocation = view.allocation
    return f"{allocation.deployment}/{allocation.service}/{allocation.replica}"


def newest_of(decisions: Iterable[Decision]) -> dict[tuple[str, str], Decision]:
    """Return the newest decision of each kind about each allocation. `decisions`: oldest first."""
    return {(decision.allocation, decision.kind): decision for decision in decisions}


def _describe_passed(step: str, view: AllocationView, service: Service, survey: Survey) -> str:
    status = view.status
    if step == "node":
        placed = _newest_decision(survey, view, "placed")
        return placed.message.removeprefix("on ") if placed is not None else view.node
    if status is None:
        return ""
    pulled = _newest_decision(survey, view, "pulled")
    texts = {
        "start": pulled.message if pulled is not None else service.image.name,
        "process": f"runs{survey.age(' for {}', status.started_at or survey.now)}",
        "health": _describe_health(status.message, service.health),
        "routing": f"has got requests{survey.age(' for {}', status.healthy_since or survey.now)}",
    }
    return texts.get(step, "")


def _describe_health(message: str, health: Health) -> str:
    """Return what a healthy replica passes now. `message` may be the result of `health.first_request`, which the node
    does not repeat."""
    is_checked_by_request = isinstance(health.check, HttpCheck) and not health.first_request
    if is_checked_by_request or not message.startswith("GET "):
        return message or "healthy"
    check = health.check
    present = f"port {check.port} accepts connections" if isinstance(check, TcpCheck) else "its check passes"
    return f"{present}; an earlier {message}, and is not repeated"


def _start_duration(view: AllocationView, survey: Survey) -> Iterator[WhyFact]:
    """Yield the fact how long each step of the start took, as far as the decisions show it."""
    started_at = view.allocation.created_at
    restarted = _newest_decision(survey, view, "restarted")
    if restarted is not None:
        started_at = max(restarted.steady_at, view.allocation.start_at)
    steps, last_at = [], started_at
    for kind, step in (("placed", "a node"), ("pulled", "image"), ("started", "container"), ("healthy", "first check")):
        event = _newest_decision(survey, view, kind)
        if event is not None and event.steady_at >= last_at:
            steps.append((event.steady_at - last_at, step))
            last_at = event.steady_at
    if steps and steps[-1][1] == "first check":
        parts = ", ".join(f"{step} {format_duration(took_s)}" for took_s, step in steps)
        took = format_duration(last_at - started_at)
        cause = f"{name_of(view)} took {took} to start, most of it: {max(steps)[1]}"
        yield WhyFact(name="took", state="ok", text=f"{took}: {parts}", cause=cause)


def _newest_decision(survey: Survey, view: AllocationView, kind: str) -> Decision | None:
    return survey.inspection.newest.get((view.allocation.id, kind)) if survey.inspection is not None else None
