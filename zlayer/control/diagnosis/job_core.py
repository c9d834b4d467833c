"""Finds the conditions of a job or cron. Pure: what starts its runs, and how the newest run went."""

from collections.abc import Iterator

from msgspec.structs import replace

from zlayer.control.diagnosis.observed_core import ObservedDeployment, Survey
from zlayer.control.jobs.cron_core import schedule_problem
from zlayer.control.jobs.job_status_core import is_obsolete
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import make_condition
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.jobs import RunRecord
from zlayer.model.storage.missing_data_core import waits_for_data


def list_job_conditions(survey: Survey, service: Service) -> Iterator[Condition]:
    """Yield the conditions of the schedule, and that of the newest run."""
    observed, place = survey.observed, survey.observed.place(service.name)
    name, job, runs = place.service, observed.jobs.get(service.name), observed.runs.get(service.name, ())
    if service.rtype == "cron":
        waiting = [other for other, scale in observed.scales.items() if waits_for_data(scale)]
        if waiting and service.name not in waiting:
            text = f"starts no scheduled runs until {min(waiting)} has its data"
            yield make_condition("schedule-held", place, f"{name} {text}", text)
        if job is not None and not job.is_enabled:
            text = f"{service.schedule} in {service.timezone}, but disabled"
            yield make_condition("schedule-disabled", place, f"the schedule of {name} is disabled", text)
        elif text := schedule_problem(service):
            yield make_condition("schedule-invalid", place, f"the schedule of {name} starts no runs: {text}", text)
    if not runs:
        return
    run = runs[-1]
    place, text = replace(place, number=run.run), read_message(run.message)[0]
    if not run.is_over:
        yield make_condition("run-open", place, f"{name} is {run.state}{f': {text}' if text else ''}", text)
    elif run.state == "failed" and not is_obsolete(observed.record, job, run):
        summary = f"run {run.run} of {name} failed: {text or 'the reason is not known'}"
        kind = "run-undid-deploy" if run is find_undoing_run(observed) else "run-failed"
        yield make_condition(kind, place, summary, text)


def find_undoing_run(observed: ObservedDeployment) -> RunRecord | None:
    """Return the failed run of the deploy that was rolled back. Another run would have the restored definition."""
    runs = (run for own in observed.runs.values() for run in own if run.revision == observed.record.rolled_back_from)
    return next((run for run in runs if (run.trigger, run.state) == ("deploy", "failed")), None)
