"""Shows what starts the runs of a job or cron, and how the newest run went, as the facts of `zlayer why`. Pure."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from zlayer.base.units import format_duration
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.jobs import RunRecord
from zlayer.model.why import WhyFact

_TRIGGERS = {"deploy": "a deploy", "operator": "an operator", "schedule": "its schedule"}


def job_facts(
    name: str, service: Service, found: Sequence[WhyFact], runs: Sequence[RunRecord], now: float
) -> Iterator[WhyFact]:
    """Yield the facts about one job. `name`: as commands take it. `found`: its conditions. `runs`: by number."""
    yield from (fact for fact in found if fact.name in ("wanted", "schedule"))
    if service.rtype == "cron" and all(fact.name != "schedule" for fact in found):
        yield WhyFact(name="schedule", state="ok", text=f"{service.schedule} in {service.timezone}")
    if not runs:
        is_automatic = service.rtype == "cron" or service.job.on_deploy == "run"
        text = "none yet" if is_automatic else "none: it runs only on request"
        yield WhyFact(name="runs", state="ok", text=f"{text}; to start one: zlayer job run {name}")
        return
    passed = WhyFact(name="run", state="ok" if runs[-1].state == "succeeded" else "note", text="")
    fact = next((fact for fact in found if fact.name == "run"), passed)
    yield replace(fact, text=_describe_run(runs[-1], now))


def _describe_run(run: RunRecord, now: float) -> str:
    trigger, ago = _TRIGGERS.get(run.trigger, run.trigger), format_duration(now - run.created_at)
    text = f"run {run.run}, started by {trigger} {ago} ago: {run.state}"
    if run.is_over:
        text += (
            f", took {format_duration(run.ended_at - run.begun_at)}"
            if run.ended_at and run.begun_at
            else ", never started"
        )
    message = read_message(run.message)[0]
    return f"{text}: {message}" if message else text
