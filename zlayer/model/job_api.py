"""Bodies of the API for jobs, crons and their runs. Times are Unix seconds."""

import msgspec

from zlayer.model.allocation import RunCommand
from zlayer.model.deployment import Rtype
from zlayer.model.jobs import RunState, Trigger


class TriggerRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Start a run. `request` is an ID that the caller chooses: repeating the request with the same ID starts no second
    run.

    `command` replaces the service's arguments for this run. With it, a service without runs can have one, too."""

    request: str = ""
    command: RunCommand | None = None


class RunDetails(msgspec.Struct, frozen=True, kw_only=True):
    """One run of a job or cron."""

    id: str  # deployment.service.run
    execution_id: str  # the same as `id`
    deployment: str
    service: str
    run: int
    status: RunState
    trigger: Trigger
    revision: int = 0  # revision of the deployment
    created_at: float = 0.0
    scheduled_at: float | None = None
    started_at: float | None = None  # when the run's first process started
    completed_at: float | None = None
    exit_code: int | None = None
    containers: int = 0
    message: str = ""  # what the run waits for, or why it failed
    args: tuple[str, ...] | None = None  # arguments of this run only; None: those of the service
    is_streamed: bool = False  # see `RunCommand`


class JobDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A job or cron with its newest run."""

    name: str  # deployment.service
    deployment: str
    service: str
    rtype: Rtype
    image: str = ""
    open_runs: int = 0  # number of unfinished runs
    last_run: RunDetails | None = None
    is_failure_obsolete: bool = False  # `last_run` failed in a deploy that a later deploy or an undo has replaced


class CronDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A cron with its schedule."""

    name: str  # deployment.service
    schedule: str
    timezone: str
    enabled: bool
    last_run: float | None = None  # when the newest run was created
    last_status: str = ""
    next_run: float | None = None  # None: disabled, or see `problem`
    problem: str = ""  # why the schedule starts no runs, and how to fix it
