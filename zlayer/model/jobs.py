"""Records in the store about jobs and crons: one per job (`jobs/D/S`), and one per run.

A run has its own allocations (`Allocation.run`), one per container. They and their logs are kept as long as the run's
record.
"""

from typing import Literal, TypeAlias

import msgspec

from zlayer.model.allocation import RunCommand
from zlayer.model.deployment import Service

RunState: TypeAlias = Literal["waiting", "running", "succeeded", "failed", "cancelled"]
Trigger: TypeAlias = Literal["deploy", "operator", "schedule"]
Outcome: TypeAlias = Literal["none", "waiting", "succeeded", "failed"]
OVERRUNS = 3  # so many of a cron's recent runs must have caused a skip before that is a problem


class JobRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`jobs/D/S`: the state of a job that outlives its runs. Each new run is created in one transaction with this
    record, so that no trigger starts two runs."""

    runs: int = 0  # the number of the newest run
    revision: int = 0  # revision of the deployment up to which it was decided whether to start a run
    # outcome of the newest run that a deploy started; a later successful run replaces `failed`
    outcome: Outcome = "none"
    is_enabled: bool = True  # False: the schedule starts no runs
    scheduled_at: float = 0.0  # Unix seconds: the last time of the schedule that was processed
    is_due: bool = False  # the run of the last deploy failed, and the same file was deployed again
    schedule_since: float = 0.0  # when the schedule was written or enabled; 0: before 0.4.0
    missed_at: float = 0.0  # the first scheduled time without a run since the last success; 0: none
    overruns: tuple[int, ...] = ()  # the last runs that were still active at a later scheduled time, which was skipped


class RunRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`runs/D/S/RUN`: one run. Times are Unix seconds."""

    deployment: str
    service: str
    run: int  # number of the run, from 1
    revision: int  # revision of the deployment whose service is run
    trigger: Trigger
    state: RunState = "waiting"
    request: str = ""  # ID chosen by the caller, so that a repeated request starts no second run
    scheduled_at: float | None = None  # the time in the schedule for which the run was started
    created_at: float = 0.0
    begun_at: float | None = None  # earliest start of the run's containers
    ending: RunState | None = None  # the final state, once the last container has exited
    ended_at: float | None = None
    code: int | None = None  # exit code; None: there is none
    message: str = ""  # why the run ended this way, for users
    command: RunCommand | None = None  # replaces the service's command; a service without runs has only such ones
    stops_users: bool = False  # an operator's run of a `release` whose volumes had SQLite: their services stop first

    @property
    def name(self) -> str:
        """The displayed name: `deployment.service.run`."""
        return f"{self.deployment}.{self.service}.{self.run}"

    @property
    def is_over(self) -> bool:
        """Whether the run has ended and all of its containers have exited."""
        return self.state not in ("waiting", "running")


def has_runs(service: Service) -> bool:
    """Whether a service has runs, which end, instead of replicas."""
    return service.rtype != "service"


def runs_on_deploy(service: Service) -> bool:
    """Whether deploying a changed service starts a run."""
    return service.rtype == "job" and service.job.on_deploy == "run"
