"""Explanations for jobs and crons."""

import pytest

from zlayer.config import Config
from zlayer.control.diagnosis.observed_core import Inspection, ObservedDeployment, Survey
from zlayer.control.status.why_core import Evidence, explain_service
from zlayer.model.deployment import Deployment, ImageSpec, Service
from zlayer.model.jobs import JobRecord, RunRecord, RunState
from zlayer.model.records import DeploymentRecord
from zlayer.model.why import WhyFact

JOB = Service(name="migrate", rtype="job", image=ImageSpec(name="m"))
CRON = Service(name="clean", rtype="cron", image=ImageSpec(name="c"), schedule="@daily", timezone="UTC")


def run(state: RunState, message: str = "") -> RunRecord:
    return RunRecord(
        deployment="shop", service="migrate", run=3, revision=1, trigger="deploy", state=state, message=message,
        created_at=100.0, begun_at=101.0, ended_at=104.0,
    )  # fmt: skip


def facts_of(service: Service, *runs: RunRecord, job: JobRecord | None = None) -> tuple[WhyFact, ...]:
    spec = Deployment(name="shop", services={service.name: service})
    observed = ObservedDeployment(
        record=DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0),
        jobs={service.name: job or JobRecord(revision=1)},
        runs={service.name: runs},
    )
    survey = Survey(observed=observed, now=110.0, config=Config(), inspection=Inspection())
    return explain_service(Evidence(survey=survey), service.name).facts[1:]


def newest(service: Service, *runs: RunRecord, job: JobRecord | None = None) -> WhyFact:
    return facts_of(service, *runs, job=job)[-1]


@pytest.mark.parametrize(
    ("state", "message", "said", "cause"),
    [
        ("succeeded", "exited with code 0", "ok", ""),
        ("failed", "exited with code 2. Try: x", "wrong", "run 3 of shop/migrate failed: exited with code 2"),
        ("waiting", "waits until db is healthy", "waits", "shop/migrate is waiting: waits until db is healthy"),
        ("cancelled", "", "note", ""),
    ],
)
def test_a_job_is_explained_by_its_newest_run(state: RunState, message: str, said: str, cause: str) -> None:
    fact = newest(JOB, run(state, message))
    assert (fact.state, fact.cause) == (said, cause)


def test_a_disabled_cron_names_the_command_that_enables_it() -> None:
    facts = facts_of(CRON, job=JobRecord(revision=1, is_enabled=False))
    assert (facts[0].state, facts[0].fix) == ("off", "zlayer cron enable shop/clean")


def test_a_job_without_runs_names_the_command_that_starts_one() -> None:
    assert newest(JOB).text.endswith("zlayer job run shop/migrate")
