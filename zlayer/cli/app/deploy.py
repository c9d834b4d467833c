"""`zlayer deploy FILE`: sends the file and waits until every replica is ready, or explains why it is not."""

import contextlib
import textwrap
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Protocol

import click

from zlayer.base.units import format_duration
from zlayer.cli.app.certificate_warnings import warn_of_certificates
from zlayer.cli.app.consent import ALLOW_MACHINE, YES
from zlayer.cli.app.dns_warnings import warn_of_dns_records
from zlayer.cli.app.plan import PLAN_FORMAT, show_plan
from zlayer.cli.app.progress import continues_after_interrupt, show_progress
from zlayer.cli.app.update_backup import NO_BACKUP
from zlayer.cli.app.way_back import with_way_back
from zlayer.cli.colours import has_colours
from zlayer.cli.connection import connect, read_response
from zlayer.cli.deleted_files import DELETE_FILES
from zlayer.cli.output import format_table, is_terminal, printable, slashed_name
from zlayer.cli.parameters import DURATION, environment_option
from zlayer.cli.public_address import list_table_addresses, public_address
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.reading import read_file
from zlayer.client.api_client import ApiClient, deployment_path, service_path
from zlayer.client.deploy import replica_to_check, service_of, wait_for_replicas, wait_for_verdict
from zlayer.errors import DeployFailedError, TimedOutError, ZlayerError
from zlayer.model.api import DeploymentDetails, DeploymentProgress, ReplicaView, ServiceDetails
from zlayer.model.databases.extensions import advise_on_extension, find_refused_extension
from zlayer.model.decision import Decision
from zlayer.model.exits import INIT_STEP
from zlayer.model.job_api import RunDetails
from zlayer.model.problems import ProblemList
from zlayer.model.why import WhyView

LOG_LINES = 20
SEARCHED_LINES = 200  # for an error that a traceback follows
WHY_S = 5.0
CRASH_LOG_S = 600
MAX_EVENTS = 1000
# Kinds of events
SERVER_ERRORS = ("server-error", "site-error")
LATE_WARNINGS = ("volume", "canary-skipped", "page-missing", "former-files-missing", *SERVER_ERRORS)

print_error_line = partial(click.echo, err=True)


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path))
@click.option("-f", "--file", "_", is_flag=True, hidden=True, expose_value=False)  # typed before FILE out of habit
@environment_option
@click.option(
    "--timeout",
    type=DURATION,
    help="Exit 124 when not ready by then. [until it is ready or has failed]",
)
@click.option("--detach", is_flag=True, help="Do not wait; print name and revision.")
@click.option("--dry-run", is_flag=True, help="Only show what the deploy would do, as `zlayer plan` does.")
@PLAN_FORMAT
@YES
@ALLOW_MACHINE
@DELETE_FILES
@NO_BACKUP
def deploy(
    file: Path,
    environment: str,
    timeout: float | None,
    detach: bool,
    dry_run: bool,
    output: str,
    yes: bool,
    allow_machine: bool,
) -> int:
    """Deploy FILE (`-`: standard input) and wait until every replica is ready.

    \b
    Examples:
      zlayer deploy shop.yaml
      zlayer deploy compose.yaml
      zlayer deploy shop.yaml --env staging --timeout 2m

    At a terminal it asks about each loss that `zlayer plan` marks with `!`, such as a removed service. Elsewhere, only
    these need --yes: an upgrade of data, what destroys data or starts a service without its data, and a database's
    public port in a compose file.

    Exits 0 when ready, 1 when the deployment failed or was rolled back, 124 on --timeout, or when for longer than
    healthy_deadline no replica gets ready and none fails; 130 when interrupted (the deployment continues).

    After a roll-back, it waits up to 30 s until the former revision serves again; `zlayer rollout status` follows the
    rest. A public port that another program uses causes no roll-back, because the node serves it when it is free: the
    command exits 1 after 3 s, or with --timeout 124 after at most 15 s.
    """
    client, dialog = connect(), Dialog(yes, is_plan=dry_run)
    delivery = Delivery(
        client, read_file(file, client, environment, dialog), dialog, allows_machine=allow_machine and not dry_run
    )
    if dry_run:
        return show_plan(delivery.plan(), output)
    accepted = delivery.deploy()
    for warning in accepted.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    if detach:
        click.echo(f"{accepted.name} revision {accepted.revision}")
        return 0
    if not accepted.is_changed:
        click.echo(f"{accepted.name} is unchanged at revision {accepted.revision}", err=True)
    follow_deploy(client, accepted, timeout_s=timeout)
    return 0


class Report(Protocol):
    """What a command prints about a revision, in place of the result of `zlayer deploy`."""

    def announce(self, state: DeploymentProgress) -> Iterable[str]:
        """Return further lines for a state of the rollout."""

    def watch_start(self, show: Callable[[DeploymentProgress], None]) -> None:
        """Observe the new replicas before the usual wait, and pass each state to `show`."""

    def check(self, state: DeploymentProgress) -> None:
        """Test the ready replicas. The server's verdict includes these requests."""

    def finish(self, state: DeploymentProgress) -> None:
        """Print the result."""


def follow_deploy(
    client: ApiClient, accepted: DeploymentDetails, *, timeout_s: float | None = None, report: Report | None = None
) -> None:
    """Wait until the revision works, then print where its endpoints are. Raises DeployFailedError, TimedOutError.

    Without `timeout_s`, waits until the node has decided that the revision failed.
    """
    started_at, name = time.monotonic(), accepted.name
    with with_way_back(client, name), client.restarts.tolerate(timeout_s):
        with continues_after_interrupt(name, f"zlayer status {name}"):
            announce = report.announce if report is not None else lambda _: ()
            watch_start = report.watch_start if report is not None else lambda _: None
            state = wait_for_revision(
                client,
                name,
                accepted.revision,
                timeout_s=timeout_s,
                is_deploy=True,
                is_erased=True,
                announce=announce,
                watch_start=watch_start,
            )
            if accepted.is_changed:
                print_late_warnings(client, accepted)
            if report is not None:
                report.check(state)
            deadline = None if timeout_s is None else started_at + timeout_s
            try:
                wait_for_verdict(client, state, timeout_s=None if deadline is None else deadline - time.monotonic())
            except DeployFailedError:
                _print_late_crashes(client, state)
                raise
            warn_of_dns_records(client, state, timeout_s=None if deadline is None else deadline - time.monotonic())
        if report is not None:
            report.finish(state)
        else:
            _print_result(client, accepted, state, started_at)


def _print_late_crashes(client: ApiClient, ready: DeploymentProgress) -> None:
    """Print the logs of the replicas that have exited since all were `ready`. They may already run again."""
    name = ready.deployment.name
    before = {replica.allocation: replica.restarts for service in ready.services for replica in service.instances}

    def has_crashed(replica: ReplicaView) -> bool:
        has_restarted = replica.restarts > before.get(replica.allocation, replica.restarts)
        is_expected = replica.is_leaving or replica.is_completed
        return _has_exited(replica) and not is_expected and (has_restarted or replica.phase == "stopped")

    with contextlib.suppress(ZlayerError):  # the caller reports the failed deploy
        for service in client.get(deployment_path(name, "/status"), DeploymentProgress).services:
            crashed = next(filter(has_crashed, service.instances), None)
            if crashed is None or service.rtype != "service":
                continue
            print_error_line(f"{slashed_name(crashed.name)}: {crashed.exit_reason}")
            query = {"allocation": crashed.allocation, "since_s": str(CRASH_LOG_S)}  # includes earlier attempts
            _print_log_end(client, name, service.name, query, print_error_line)
            _print_error(client, crashed, print_error_line)


def _print_result(client: ApiClient, accepted: DeploymentDetails, state: DeploymentProgress, started_at: float) -> None:
    if state.deployment.status == "stopped":
        click.echo(f"{accepted.name} revision {accepted.revision} is deployed, with no replicas: see zlayer scale")
        return
    if is_terminal():
        sign = click.style("✔", fg="green") if has_colours() else "✔"
        took_s = time.monotonic() - started_at
        click.echo(f"{sign} {accepted.name} revision {accepted.revision} is live after {took_s:.0f} s")
        rows = [_service_line(service) for service in state.services]
        click.echo(textwrap.indent(format_table(("", "", ""), rows).removeprefix("\n"), "  "), nl=False)
        warn_of_certificates(client, accepted.name)
        return
    for service in state.services:
        for endpoint in service.endpoints:
            if address := public_address(endpoint):
                click.echo(f"{service.name}/{endpoint.name}: {address}")
    warn_of_certificates(client, accepted.name)
    click.echo(f"{accepted.name} revision {accepted.revision} is ready")


def _service_line(service: ServiceDetails) -> tuple[str, str, str]:
    count = f"{service.replicas}/{service.desired_replicas} ready" if service.rtype == "service" else service.rtype
    return service.name, count, " ".join(list_table_addresses(service))


def print_late_warnings(client: ApiClient, accepted: DeploymentDetails, *, is_first_judged: bool = True) -> None:
    """Print the warnings that the node could only give after it had pulled the image or asked the app.

    A server of an earlier release gives no verdict. With such a server, raises DeployFailedError if the app answers
    with a server error, and its earlier revision did not; with `is_first_judged`, also if its first revision answered
    visitors with one."""
    events = client.get("/api/v1/events", list[Decision], deployment=accepted.name, limit=MAX_EVENTS)
    # A deleted deployment with the same name may have left some
    events = [event for event in events if event.steady_at > accepted.created_at]
    warnings = {
        (event.service, event.message): None
        for event in events
        if (event.kind in LATE_WARNINGS and (event.level, event.revision) == ("warning", accepted.revision))
        or (event.kind == "killed" and event.steady_at >= accepted.updated_at)  # of the former revision
    }
    for service, message in warnings:
        click.echo(f"warning: services.{service}: {printable(message)}", err=True)
    if accepted.verdict is not None:
        return
    broken = {event.service for event in events if (event.kind, event.revision) == ("site-error", 1)}
    for event in (event for event in events if event.revision == accepted.revision):
        if event.kind == "new-server-error":
            way_out = f"to go back: zlayer rollout undo {accepted.name}"
        elif event.kind == "site-error" and event.service in broken and is_first_judged:
            way_out = "if that answer is intended, write `health: {first_request: false}` in the service"
        else:
            continue
        raise DeployFailedError(
            f"{accepted.name} revision {accepted.revision} runs, but {event.service} answers with an error",
            why=event.message.partition(". Try:")[0],
            fix=f"zlayer logs {accepted.name}/{event.service}; {way_out}",
        )


def wait_for_revision(
    client: ApiClient,
    name: str,
    revision: int,
    *,
    timeout_s: float | None,
    is_deploy: bool = False,
    is_erased: bool = False,
    announce: Callable[[DeploymentProgress], Iterable[str]] = lambda _: (),
    watch_start: Callable[[Callable[[DeploymentProgress], None]], None] = lambda _: None,
) -> DeploymentProgress:
    """Wait until the replicas are ready, and show its progress and the logs of replicas that crash. `is_erased`: remove
    the table of the progress at the end. `announce`: returns further lines to print for a state. `watch_start`: see
    `Report`. `is_deploy`: see `wait_for_replicas`.

    Raises DeployFailedError, TimedOutError, after printing the log of the replica that explains the failure.
    """
    state: DeploymentProgress | None = None
    progress = show_progress(is_erased=is_erased)
    crash_logs = _CrashLogs(client, revision, progress.print_line)
    job_logs = _JobLogs(client, progress.print_line)
    room_notice = _RoomNotice(progress.print_line)

    def show(changed: DeploymentProgress) -> None:
        nonlocal state
        if state is None or state.deployment.revision <= revision:  # a roll-back removes the replica that failed
            state = changed
        progress.show(changed)
        crash_logs.show(changed)
        job_logs.show(changed)
        room_notice.show(changed)
        for line in announce(changed):
            progress.print_line(line)

    try:
        with progress:
            watch_start(show)
            return wait_for_replicas(client, name, revision, timeout_s=timeout_s, on_change=show, is_deploy=is_deploy)
    except (DeployFailedError, TimedOutError):
        replica = None if state is None else replica_to_check(state)
        if replica is not None:
            why = replica.message or replica.phase
            reason = crash_logs.shown.get(service_of(replica))
            if why != reason:
                print_error_line(f"{slashed_name(replica.name)}: {why}")
            if reason is None:
                _print_log(client, name, replica, print_error_line)
        if state is not None and any(service.rtype == "job" for service in state.services):
            _warn_of_abandoned_runs(client, name)
        raise


def _warn_of_abandoned_runs(client: ApiClient, deployment: str) -> None:
    with contextlib.suppress(ZlayerError):  # an earlier release has no list
        for problem in client.get("/api/v1/problems", ProblemList).problems:
            if (problem.kind, problem.deployment) == ("run", deployment):
                print_error_line(printable(f"warning: {problem.summary}: {problem.cause}; {problem.command}"))


class _CrashLogs:
    """Prints the end of the log when the first replica of a service crashes, and not again at each restart."""

    def __init__(self, client: ApiClient, revision: int, print_line: Callable[[str], None]) -> None:
        self._client = client
        self._revision = revision
        self._print_line = print_line
        self.shown: dict[str, str] = {}  # service → why it crashed

    def show(self, state: DeploymentProgress) -> None:
        """Print the log of each service that has crashed for the first time."""
        for service in state.services:
            crashed = next((replica for replica in service.instances if self._has_crashed(replica)), None)
            if crashed is not None and service.name not in self.shown:
                self.shown[service.name] = crashed.exit_reason
                self._print_line(f"{slashed_name(crashed.name)}: {crashed.exit_reason}")
                _print_log(self._client, state.deployment.name, crashed, self._print_line)
                _print_error(self._client, crashed, self._print_line)
                self._explain_wait(state, service)

    def _explain_wait(self, state: DeploymentProgress, service: ServiceDetails) -> None:
        """Say once that the deploy continues. Without an earlier revision, only its deadline ends it."""
        if len(self.shown) == 1 and state.deployment.revision == self._revision and not state.deployment.is_settled:
            self._print_line(
                f"{service.name} is started again, since it may only lack a service that still starts. If it keeps "
                f"crashing, the deploy fails within {format_duration(state.deployment.healthy_deadline_s)}. "
                "Ctrl-C stops this wait, and leaves the deploy running"
            )

    def _has_crashed(self, replica: ReplicaView) -> bool:
        should_run = replica.revision == self._revision and replica.desired == "running" and not replica.is_ready
        should_run = should_run and not replica.is_completed
        return should_run and _has_exited(replica)


class _RoomNotice:
    """Prints that a new replica gets no room by waiting, and what to type. Each advice is printed once."""

    def __init__(self, print_line: Callable[[str], None]) -> None:
        self._print_line = print_line
        self._shown: set[str] = set()

    def show(self, state: DeploymentProgress) -> None:
        """Print the new advice of the rollouts that have not failed yet."""
        for service in (one for one in state.services if one.status == "deploying"):
            for blocked in (one for one in service.conditions if one.kind == "rollout-blocked"):
                if blocked.fix not in self._shown:
                    self._shown.add(blocked.fix)
                    self._print_line(blocked.summary)
                    self._print_line(
                        f"  Without room, revision {service.revision} fails at its `update.healthy_deadline`. "
                        "Ctrl-C stops only this wait"
                    )
                    self._print_line(f"  try: {blocked.fix}")


class _JobLogs:
    """Prints the end of a job's output when the run that the deploy started has failed."""

    def __init__(self, client: ApiClient, print_line: Callable[[str], None]) -> None:
        self._client = client
        self._print_line = print_line
        self._seen: set[tuple[str, str, int | None]] = set()  # the states of jobs whose runs were read
        self._shown: set[str] = set()  # runs

    def show(self, state: DeploymentProgress) -> None:
        """Print the output of each failed run once, also after the roll-back that it has caused."""
        name, undone = state.deployment.name, state.deployment.rolled_back_from
        for job in state.services:
            key, has_failed = (job.name, job.message, undone), job.status == "failed"
            if job.rtype != "job" or key in self._seen or not (has_failed or undone):
                continue
            self._seen.add(key)
            runs = (run for run in self._read_failed(f"{name}.{job.name}") if has_failed or run.revision == undone)
            run = max(runs, key=lambda run: run.run, default=None)
            if run is not None and run.id not in self._shown:
                self._shown.add(run.id)
                self._print_line(f"{name}/{job.name}/{run.run} failed")
                _print_log_end(self._client, name, job.name, {"instance": str(run.run)}, self._print_line)

    def _read_failed(self, job: str) -> list[RunDetails]:
        with contextlib.suppress(ZlayerError):  # a roll-back may have removed the job
            runs = self._client.get(f"/api/v1/jobs/{job}/executions", list[RunDetails], status="failed")
            return [run for run in runs if run.trigger == "deploy"]
        return []


def _has_exited(replica: ReplicaView) -> bool:
    """Return whether the replica's process has exited, or an init step, which writes to the same log, has failed."""
    return replica.exit_code is not None or replica.exit_reason.startswith(INIT_STEP)


def _print_error(client: ApiClient, replica: ReplicaView, print_line: Callable[[str], None]) -> None:
    """Print the exception or fatal error in the replica's log, which a long traceback may hide."""
    with contextlib.suppress(ZlayerError):  # the log is shown already
        raw = client.raw("GET", "/api/v1/why", query={"target": slashed_name(replica.name)}, timeout_s=WHY_S)
        view = read_response(raw, WhyView)
        if view.error_line and view.allocation == replica.allocation:
            print_line(printable(f"  error: {view.error_line}"))


def _print_log(client: ApiClient, deployment: str, replica: ReplicaView, print_line: Callable[[str], None]) -> None:
    if replica.started_at is None and not _has_exited(replica):
        return  # the replica's process never ran, so it has no log
    _print_log_end(client, deployment, service_of(replica), {"allocation": replica.allocation}, print_line)


def _print_log_end(
    client: ApiClient, deployment: str, service: str, query: dict[str, str], print_line: Callable[[str], None]
) -> None:
    try:
        raw = client.raw("GET", service_path(deployment, service, "/logs"), query={"lines": SEARCHED_LINES, **query})
    except ZlayerError as exc:
        print_line(f"  its log cannot be read: {exc}")
        return
    searched = raw.decode(errors="replace").splitlines()
    lines = searched[-LOG_LINES:]
    print_line(f"  last {len(lines)} lines of its log:" if lines else "  its log is empty")
    for line in lines:
        print_line(f"  | {line}")
    if (extension := find_refused_extension(searched)) and (databases := _list_postgres(client, deployment)):
        print_line(f"  {advise_on_extension(extension, databases)}")


def _list_postgres(client: ApiClient, deployment: str) -> list[str]:
    """Return the deployment's PostgreSQL servers, each as DEPLOYMENT/SERVICE."""
    from zlayer.model.storage.data import DatabaseCommands  # slow to import, and rarely needed

    names = []
    with contextlib.suppress(ZlayerError):  # the log is shown already
        for service in client.get(deployment_path(deployment, "/status"), DeploymentProgress).services:
            with contextlib.suppress(ZlayerError):  # it is no database
                database = client.get(service_path(deployment, service.name, "/database"), DatabaseCommands)
                if database.engine == "postgres" and service.rtype == "service" and service.endpoints:
                    names.append(f"{deployment}/{service.name}")
    return names
