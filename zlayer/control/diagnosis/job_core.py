"""Finds the conditions of a job or cron. Pure: what starts its runs, and how the newest run went."""

from collections.abc import Iterator

from msgspec.structs import replace

from zlayer.control.diagnosis.observed_core import ObservedDeployment, Survey
from zlayer.control.jobs.cron_core import schedule_problem
from zlayer.control.jobs.job_status_core import describe_failure, is_obsolete
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import make_condition
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.jobs import RunRecord, runs_on_deploy
from zlayer.model.storage.missing_data_core import waits_for_data


def list_job_conditions(survey: Survey, service: Service) -> Iterator[Condition]:
    """Yield the conditions of the schedule, of the newest run, and of the run that a deploy has started."""
    yield from _find_details(survey, service)
    if condition := _check_deploy(survey.observed, service):
        yield condition


def _find_details(survey: Survey, service: Service) -> Iterator[Condition]:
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


def _check_deploy(observed: ObservedDeployment, service: Service) -> Condition | None:
    """Return that the newest deploy still waits for the job, or that the job has failed it."""
    place, job, runs = (
        observed.place(service.name),
        observed.jobs.get(service.name),
        observed.runs.get(service.name, ()),
    )
    open_runs = [run for run in runs if not run.is_over]
    awaited = next((run for run in reversed(open_runs) if run.trigger == "deploy"), None)
    if job is None or job.is_due or job.revision < observed.record.revision:
        kind, text = "pending", f"revision {observed.record.revision} has not been processed yet"
    elif service.rtype == "cron" and schedule_problem(service):
        return None
    elif awaited is not None and awaited.run in observed.held_runs.get(service.name, ()):
        kind, text = "deploy-run-held", f"run {awaited.run} has not started"
    elif awaited is not None:
        kind, text = "deploy-run-open", f"run {awaited.run} is {awaited.state}"
    elif job.outcome == "failed" and runs_on_deploy(service):  # records of older releases have it for other jobs, too
        kind, text = "deploy-run-repeated" if open_runs else "deploy-run-failed", describe_failure(runs)
    else:
        return None
    return make_condition(kind, place, f"{place.service}: {text}", text)


def find_undoing_run(observed: ObservedDeployment) -> RunRecord | None:
    """Return the failed run of the deploy that was rolled back. Another run would have the restored definition."""
    runs = (run for own in observed.runs.values() for run in own if run.revision == observed.record.rolled_back_from)
    return next((run for run in runs if (run.trigger, run.state) == ("deploy", "failed")), None)
