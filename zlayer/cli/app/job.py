"""`zlayer job`: starts jobs, lists their runs, prints their output, and cancels them."""

import math
import secrets
import sys
import time
from typing import Any
from urllib.parse import quote

import click

from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.app.run_output import stream_output
from zlayer.cli.connection import connect
from zlayer.cli.exit import FAILED
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, names_of, output_option, print_response, printable, slashed_name
from zlayer.cli.parameters import DURATION, RUN, SERVICE
from zlayer.cli.replica.logs import print_disconnect
from zlayer.client.api_client import ApiClient, ApiError, is_restarting, service_path
from zlayer.client.logs import follow_logs, without_timestamp
from zlayer.client.restarts import MAX_RESTART_S, RETRY_PAUSE_S
from zlayer.client.target import Target
from zlayer.client.watch import NO_TIMEOUT_S
from zlayer.config import ApiLimits
from zlayer.errors import RuntimeFailedError, TimedOutError, UnreachableError
from zlayer.model.allocation import RunCommand
from zlayer.model.job_api import JobDetails, RunDetails, TriggerRequest
from zlayer.model.storage.missing_data_core import RESTORE_ALL

PATH = "/api/v1/jobs"
START_TIMEOUT_S = 600.0  # for the pull of a large image
START_POLL_S = 0.1
QUIET_START_S = 10.0  # a run that starts within this time prints nothing but its output
LONG_POLL_S = 50  # below REQUEST_TIMEOUT_S of the client


@click.group(cls=AliasGroup)
def job() -> None:
    """Run jobs, list their runs, and read their output.

    \b
    Examples:
      zlayer job run my-app/migrate --wait
      zlayer job ls my-app/migrate
      zlayer job logs my-app/migrate/3
    """


@job.command("run")
@click.argument("service", type=SERVICE)
@click.argument("args", nargs=-1, type=click.UNPROCESSED, metavar="[-- ARGS...]")
@click.option("--wait", is_flag=True, help="Print the run's output until it exits, and exit with its code.")
@click.option(
    "--timeout", type=DURATION, help="With --wait: exit 124 when the run has not ended by then. The run continues."
)
def run_job(service: Target, args: tuple[str, ...], wait: bool, timeout: float | None) -> int:
    """Start a run of a job or a cron, and print its name.

    With --wait the exit code is the job's own, or 1 when it has none. Ctrl-C ends the wait; the run continues. ARGS
    replace `command.args` for this run.

    \b
    Examples:
      zlayer job run my-app/migrate
      zlayer job run my-app/migrate --wait
      zlayer job run my-app/migrate --wait -- --to 42
    """
    client, command = connect(), RunCommand(args=args) if args else None
    run = start_run(client, service, command)
    if not wait:
        click.echo(run.id)
        print_data_wait(run)
        return 0
    with continues_after_interrupt(run.id, f"zlayer job cancel {run.id.replace('.', '/')}"):
        click.echo(run.id, err=True)
        print_data_wait(run)
        return print_run(client, run, timeout)


@job.command("ls")
@click.argument("target", required=False, metavar="[DEPLOYMENT[/SERVICE]]")
@output_option
def list_jobs(target: str | None, output: str) -> None:
    """List jobs with their newest run; of one job, its stored runs (`job.keep` says how many).

    \b
    Examples:
      zlayer job ls
      zlayer job ls my-app/migrate
    """
    deployment, slash, service = (target or "").partition("/")
    if slash and not (deployment and service and "/" not in service):
        raise click.UsageError(f"{target!r} is not DEPLOYMENT or DEPLOYMENT/SERVICE")
    client = connect()
    if slash:
        raw = client.raw("GET", _path(f"{deployment}.{service}", "/executions"), query={"limit": 10_000})
        print_response(raw, output, list[RunDetails], run_table, lambda runs: [run.id for run in runs])
    else:
        raw = client.raw("GET", PATH, query={"deployment": deployment})
        print_response(raw, output, list[JobDetails], job_table, names_of)


@job.command("logs")
@click.argument("run", type=RUN)
@click.option("-n", "--lines", type=click.IntRange(0), default=1000, show_default=True, help="Lines from the end.")
@click.option("-f", "--follow", is_flag=True, help="Continue with new lines until the run has ended.")
@click.option("--previous", is_flag=True, help="Of the attempt before the last one.")
@click.option("--timestamps", is_flag=True, help="Put each line's time before it.")
def job_logs(run: Target, lines: int, follow: bool, previous: bool, timestamps: bool) -> None:
    """Print the output of a run, by default of the newest. The output is stored as long as the run is.

    \b
    Examples:
      zlayer job logs my-app/migrate -f
      zlayer job logs my-app/migrate/3
    """
    client = connect()
    path, details = service_path(run.deployment, run.service, "/logs"), _find_run(client, run)
    if follow:
        _print_output(client, details, lines, previous=previous, timestamps=timestamps)
        return
    for line in client.lines(path, lines=lines, previous=previous, timestamps=timestamps, **_log_of(details)):
        sys.stdout.buffer.write(line)
    sys.stdout.buffer.flush()


@job.command("cancel")
@click.argument("run", type=RUN)
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the run has ended.")
def cancel(run: Target, wait: bool) -> None:
    """Stop a run, by default the newest, as the service's `stop` says.

    \b
    Example:
      zlayer job cancel my-app/migrate/3
    """
    client = connect()
    name = _find_run(client, run).id
    details = client.send("POST", _path(name, "/cancel"), {}, RunDetails)
    while wait and details.completed_at is None:
        details = client.get(_path(name, "/status"), RunDetails, wait=f"{LONG_POLL_S}s")
    state = details.status if details.completed_at is not None else "being stopped"
    click.echo(f"{details.id}: {state}")


# -- one run -----------------------------------------------------------------------------------------------------------


def start_run(client: ApiClient, service: Target, command: RunCommand | None = None) -> RunDetails:
    """Start exactly one run. `command` replaces that of the service.

    The request has an ID, so it can be repeated when the server restarts meanwhile."""
    path = _path(f"{service.deployment}.{service.service}", "/trigger")
    request = TriggerRequest(request=secrets.token_hex(8), command=command)
    away_since: float | None = None
    while True:
        try:
            return client.send("POST", path, request, RunDetails)
        except (ApiError, UnreachableError) as exc:
            was_sent = not isinstance(exc.__cause__, ConnectionRefusedError | FileNotFoundError)
            now = time.monotonic()
            has_waited_too_long = now - (away_since or now) > MAX_RESTART_S
            if not is_restarting(exc) or (away_since is None and not was_sent) or has_waited_too_long:
                raise
            away_since = away_since or now
            time.sleep(RETRY_PAUSE_S)


def print_data_wait(run: RunDetails) -> None:
    """Print a note if a new run cannot start before a restore."""
    if run.message.endswith(RESTORE_ALL):
        click.echo(printable(f"{run.id} {run.message}"), err=True)


def wait_for_start(client: ApiClient, run: RunDetails) -> None:
    """Return once the run's container runs. Raises RuntimeFailedError when the run ends before, TimedOutError."""
    current = _follow_start(client, run, time.monotonic() + START_TIMEOUT_S, quiet_s=0)
    if current.started_at is None and current.completed_at is not None:
        raise RuntimeFailedError(f"{run.id} {current.status}", why=current.message, fix="zlayer events")
    if current.started_at is None:
        raise TimedOutError(f"{run.id} has not started", why=current.message, fix=f"zlayer job cancel {run.id}")


def _follow_start(client: ApiClient, run: RunDetails, deadline: float, quiet_s: float) -> RunDetails:
    """Return the run when it has started or ended, or at `deadline`. After `quiet_s`, print what it waits for."""
    began, shown = time.monotonic(), ""
    while (current := _status(client, run, 0)).started_at is None and current.completed_at is None:
        waited_s = time.monotonic() - began
        if began + waited_s > deadline:
            break
        if current.message not in ("", shown) and waited_s >= quiet_s:
            shown = current.message
            click.echo(printable(shown), err=True)
        time.sleep(START_POLL_S if waited_s < QUIET_START_S else 1.0)
    return current


def print_run(client: ApiClient, run: RunDetails, timeout_s: float | None, *, wants_bytes: bool = False) -> int:
    """Print the run's output until it ends, and return its exit code. Raises TimedOutError, RuntimeFailedError.

    `wants_bytes`: print a note if only the run's log is available."""
    deadline = time.monotonic() + (NO_TIMEOUT_S if timeout_s is None else timeout_s)
    has_output = not run.is_streamed or _follow_start(client, run, deadline, QUIET_START_S).started_at is not None
    delivery = stream_output(client, run, deadline) if run.is_streamed and has_output else "none"
    if delivery == "none" and has_output:
        if wants_bytes and not sys.stdout.isatty():
            click.echo("note: this output is the run's log: text only, and standard error is part of it", err=True)
        _print_output(client, run, ApiLimits().log_lines, deadline=deadline)
    elif delivery == "cut" and time.monotonic() < deadline:
        click.echo(f"the connection to {run.id} was lost; waiting for its end", err=True)
    ended = _wait_for_end(client, run, deadline, timeout_s)
    if ended.status != "succeeded":
        click.echo(printable(f"{ended.id} {ended.status}: {ended.message}"), err=True)
    elif delivery == "cut":
        raise RuntimeFailedError(
            f"the output of {run.id} is incomplete",
            why="the command succeeded, but the connection to its container was lost before its end",
            fix=f"zlayer job logs {run.id.replace('.', '/')}",
        )
    return ended.exit_code if ended.exit_code is not None else FAILED


def _wait_for_end(client: ApiClient, run: RunDetails, deadline: float, timeout_s: float | None) -> RunDetails:
    while True:
        left_s = deadline - time.monotonic()
        if left_s <= 0:
            raise TimedOutError(
                f"{run.id} has not ended after {timeout_s:g} s", why="the run continues", fix="zlayer job ls"
            )
        ended = _status(client, run, max(1, min(LONG_POLL_S, int(left_s))))
        if ended.completed_at is not None:
            return ended


def _print_output(
    client: ApiClient,
    run: RunDetails,
    lines: int,
    *,
    previous: bool = False,
    timestamps: bool = False,
    deadline: float = math.inf,
) -> None:
    """Print the run's output until it ends, or until `deadline` (monotonic)."""
    output = follow_logs(
        client,
        service_path(run.deployment, run.service, "/logs"),
        lines,
        None,
        query=_log_of(run),
        previous=previous,
        is_over=lambda: _status(client, run, 0).completed_at is not None,
        deadline=deadline,
        on_disconnect=print_disconnect,
    )
    for line in output:
        sys.stdout.buffer.write(line if timestamps else without_timestamp(line))
        sys.stdout.buffer.flush()


def _log_of(run: RunDetails) -> dict[str, Any]:
    """Return the query that selects the run's log. `run` is for services with replicas, and new."""
    return {"instance": run.run} if run.args is None else {"run": run.run}


def _status(client: ApiClient, run: RunDetails, wait_s: int) -> RunDetails:
    """Return the run when it has ended, or after `wait_s`. Retries while the server restarts."""
    away_since: float | None = None
    while True:
        try:
            return client.get(_path(run.id, "/status"), RunDetails, wait=f"{wait_s}s" if wait_s else "")
        except (ApiError, UnreachableError) as exc:
            now = time.monotonic()
            away_since = away_since or now
            if not is_restarting(exc) or now - away_since > MAX_RESTART_S:
                raise
            time.sleep(RETRY_PAUSE_S)


def _find_run(client: ApiClient, run: Target) -> RunDetails:
    """Return the run with the target's number, by default the newest."""
    name = f"{run.deployment}.{run.service}"
    if run.replica:
        return client.get(_path(f"{name}.{run.replica}", "/status"), RunDetails)
    runs = client.get(_path(name, "/executions"), list[RunDetails], limit=1)
    if not runs:
        raise click.UsageError(f"{run.deployment}/{run.service} has no run; start one: zlayer job run")
    return runs[0]


def _path(name: str, rest: str = "") -> str:
    return f"{PATH}/{quote(name, safe='')}{rest}"


# -- tables ------------------------------------------------------------------------------------------------------------


def job_table(data: list[JobDetails]) -> Rows:
    """Return a table with one row per job."""
    return ("JOB", "KIND", "OPEN", "LAST RUN", "STATE", "AGE", "MESSAGE"), [
        (
            slashed_name(job.name),
            job.rtype,
            str(job.open_runs),
            *(_last_run_cells(job.last_run) if job.last_run else ("-", "never ran", "-", "")),
        )
        for job in data
    ]


def run_table(data: list[RunDetails]) -> Rows:
    """Return a table with one row per run."""
    return ("RUN", "STATE", "TRIGGER", "REVISION", "EXIT", "TOOK", "AGE", "MESSAGE"), [
        (
            slashed_name(run.id),
            run.status,
            run.trigger,
            str(run.revision),
            "-" if run.exit_code is None else str(run.exit_code),
            _duration(run),
            format_age(run.created_at),
            run.message,
        )
        for run in data
    ]


def _last_run_cells(run: RunDetails) -> tuple[str, str, str, str]:
    return str(run.run), run.status, format_age(run.created_at), run.message


def _duration(run: RunDetails) -> str:
    if run.started_at is None or run.completed_at is None:
        return "-"
    return f"{max(0.0, run.completed_at - run.started_at):.1f}s"
