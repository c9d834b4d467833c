"""`zlayer deploy FILE`: sends the file and waits until every replica is ready, or explains why it is not."""

import contextlib
import re
import textwrap
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from zlayer.cli.app.certificate_warnings import warn_of_certificates
from zlayer.cli.app.consent import ALLOW_MACHINE, YES, Consent
from zlayer.cli.app.deploy_request import print_mistakes, read_project, read_request, with_local_files
from zlayer.cli.app.dns_warnings import warn_of_dns_records
from zlayer.cli.app.plan import PLAN_FORMAT, print_file_plan
from zlayer.cli.app.progress import continues_after_interrupt, show_progress
from zlayer.cli.colours import has_colours
from zlayer.cli.connection import connect
from zlayer.cli.output import format_table, is_terminal, printable, slashed_name
from zlayer.cli.parameters import DURATION, environment_option
from zlayer.cli.public_address import public_address, public_addresses
from zlayer.cli.spec.files import read_bytes
from zlayer.client.api_client import ApiClient, service_path
from zlayer.client.deploy import replica_to_check, service_of, wait_for_replicas, wait_for_verdict
from zlayer.errors import DeployFailedError, TimedOutError, ZlayerError
from zlayer.model.api import DeploymentDetails, DeploymentProgress, ReplicaView, ServiceDetails
from zlayer.model.decision import Decision
from zlayer.model.problems import ProblemList

if TYPE_CHECKING:
    from zlayer.cli.ship.source import Source

LOG_LINES = 20
MAX_EVENTS = 1000
# Kinds of events
SERVER_ERRORS = ("server-error", "site-error")
LATE_WARNINGS = ("volume", "canary-skipped", "page-missing", "former-files-missing", *SERVER_ERRORS)
_FAILED_RUN = re.compile(r"\brun (\d+) failed")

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
    client = connect()
    if dry_run:
        return print_file_plan(client, file, environment, output)
    consent, content = Consent(client, yes=yes, allows_machine=allow_machine), read_bytes(file)
    if (project := read_project(file, content, client, environment, yes=yes)) is not None:
        accepted = _deploy_project(client, project, consent, may_ask=not yes)
    else:
        request = read_request(file, client, environment, content=content, may_ask=not yes)
        consent.review(request)
        with print_mistakes(request):
            accepted = consent.deploy(request)
    for warning in accepted.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    if detach:
        click.echo(f"{accepted.name} revision {accepted.revision}")
        return 0
    if not accepted.is_changed:
        click.echo(f"{accepted.name} is unchanged at revision {accepted.revision}", err=True)
    follow_deploy(client, accepted, timeout_s=timeout)
    return 0


def _deploy_project(client: ApiClient, project: "Source", consent: Consent, *, may_ask: bool) -> DeploymentDetails:
    """Deploy a compose project, with its passwords as secrets."""
    from zlayer.cli.ship.compose_secrets import ComposeSecrets, with_stored_secrets  # as in `read_project`

    secrets = ComposeSecrets(client, project.secret_owner, project.secrets)
    with secrets.removed_on_failure():
        project = with_stored_secrets(client, project, secrets, lambda form: form.request(is_remote=client.is_remote))
        request = project.request(is_remote=client.is_remote)
        request = with_local_files(request, project.path, project.folder, client, may_ask=may_ask)
        consent.review(request, is_plan_needed=bool(project.secrets))  # a refused file must change no password
        if has_new_secret := secrets.update_existing():
            consent.revision = None  # a changed secret makes a revision
        with print_mistakes(request):
            accepted = consent.deploy(request)
    return msgspec.structs.replace(accepted, is_changed=accepted.is_changed or has_new_secret)


def follow_deploy(client: ApiClient, accepted: DeploymentDetails, *, timeout_s: float | None = None) -> None:
    """Wait until the revision is ready, then print where its endpoints are. Raises DeployFailedError, TimedOutError.

    Without `timeout_s`, waits until the node has decided that the revision failed.
    """
    started_at = time.monotonic()
    with continues_after_interrupt(accepted.name, f"zlayer status {accepted.name}"):
        state = wait_for_revision(client, accepted.name, accepted.revision, timeout_s=timeout_s, is_erased=True)
        if accepted.is_changed:
            print_late_warnings(client, accepted)
        deadline = None if timeout_s is None else started_at + timeout_s
        wait_for_verdict(client, state, timeout_s=None if deadline is None else deadline - time.monotonic())
        warn_of_dns_records(client, state, timeout_s=None if deadline is None else deadline - time.monotonic())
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
    return service.name, count, " ".join(public_addresses(service))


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
        if event.kind in LATE_WARNINGS and (event.level, event.revision) == ("warning", accepted.revision)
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
    is_erased: bool = False,
    announce: Callable[[DeploymentProgress], Iterable[str]] = lambda _: (),
) -> DeploymentProgress:
    """Wait until the replicas are ready, and show its progress and the logs of replicas that crash. `is_erased`: remove
    the table of the progress at the end. `announce`: returns further lines to print for a state.

    Raises DeployFailedError, TimedOutError, after printing the log of the replica that explains the failure.
    """
    state: DeploymentProgress | None = None
    progress = show_progress(is_erased=is_erased)
    crash_logs = _CrashLogs(client, revision, progress.print_line)
    job_logs = _JobLogs(client, progress.print_line)

    def show(changed: DeploymentProgress) -> None:
        nonlocal state
        if state is None or state.deployment.revision <= revision:  # a roll-back removes the replica that failed
            state = changed
        progress.show(changed)
        crash_logs.show(changed)
        job_logs.show(changed)
        for line in announce(changed):
            progress.print_line(line)

    try:
        with progress:
            return wait_for_replicas(client, name, revision, timeout_s=timeout_s, on_change=show)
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

    def _has_crashed(self, replica: ReplicaView) -> bool:
        should_run = replica.revision == self._revision and replica.desired == "running" and not replica.is_ready
        should_run = should_run and not replica.is_completed
        return should_run and replica.exit_code is not None


class _JobLogs:
    """Prints the end of a job's output when the run that the deploy started has failed."""

    def __init__(self, client: ApiClient, print_line: Callable[[str], None]) -> None:
        self._client = client
        self._print_line = print_line
        self._shown: set[tuple[str, str]] = set()  # job and run

    def show(self, state: DeploymentProgress) -> None:
        """Print the output of each failed run once. After a roll-back, only the reason still names the run."""
        deployment = state.deployment
        reasons = {job.name: job.message for job in state.services if job.rtype == "job" and job.status == "failed"}
        for job in state.services:
            if job.rtype == "job" and re.search(rf"(?<![\w-]){job.name}(?![\w-])", deployment.rolled_back_because):
                reasons.setdefault(job.name, deployment.rolled_back_because)
        for name, reason in reasons.items():
            run = _FAILED_RUN.search(reason)
            if run is not None and (name, run[1]) not in self._shown:
                self._shown.add((name, run[1]))
                self._print_line(f"{deployment.name}/{name}/{run[1]} failed")
                path = service_path(deployment.name, name, "/logs")
                _print_log_end(self._client, path, {"instance": run[1]}, self._print_line)


def _print_log(client: ApiClient, deployment: str, replica: ReplicaView, print_line: Callable[[str], None]) -> None:
    if replica.started_at is None and replica.exit_code is None:
        return  # the replica's process never ran, so it has no log
    path = service_path(deployment, service_of(replica), "/logs")
    _print_log_end(client, path, {"allocation": replica.allocation}, print_line)


def _print_log_end(client: ApiClient, path: str, query: dict[str, str], print_line: Callable[[str], None]) -> None:
    try:
        raw = client.raw("GET", path, query={"lines": LOG_LINES, **query})
    except ZlayerError as exc:
        print_line(f"  its log cannot be read: {exc}")
        return
    lines = raw.decode(errors="replace").splitlines()
    print_line(f"  last {len(lines)} lines of its log:" if lines else "  its log is empty")
    for line in lines:
        print_line(f"  | {line}")
