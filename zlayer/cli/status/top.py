"""`zlayer top`: a live overview of deployments and nodes at a terminal."""

import contextlib
import os
import select
import shutil
import signal
import sys
import termios
import time
import tty
from collections.abc import Iterator
from typing import NoReturn, TypeVar

import click

from zlayer.cli.connection import connect, read_response
from zlayer.cli.output import display_width
from zlayer.cli.parameters import DURATION
from zlayer.cli.status.overview import ClusterState, render_overview
from zlayer.cli.status.problems import read_problems
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import TimedOutError, UnreachableError
from zlayer.model.api import CertificateView, DeploymentProgress, NodeView
from zlayer.model.edge.proxy import ProxyTop
from zlayer.model.job_api import JobDetails
from zlayer.model.storage.data_summary import DataSummary

T = TypeVar("T")

HIDDEN_STATUSES = (403, 404)  # the caller's role may not read the object, or it was removed
UNAVAILABLE = 503
QUIT_KEYS = ("q", "Q", "\x04")
FIRST_INTERVAL_S = 1.0  # pause between the first two readings, from which the first rates are computed
ENTER_SCREEN, LEAVE_SCREEN = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"  # the alternate screen, without a cursor
HOME, CLEAR_LINE, CLEAR_REST = "\x1b[H", "\x1b[K", "\x1b[J"
BOLD, NORMAL_TEXT = "\x1b[1m", "\x1b[0m"


@click.command()
@click.option("--every", type=DURATION, default="2s", show_default=True, help="The time between two updates.")
@click.option("--once", is_flag=True, help="Print one table and exit. Also the default without a terminal.")
def top(every: float, once: bool) -> None:
    """Show problems, the traffic and replicas of each service, and the nodes, and keep updating. Press q to quit.

    \b
    Examples:
      zlayer top
      zlayer top --once
    """
    client = connect()
    before = _read_cluster(client)
    if once or not (sys.stdin.isatty() and sys.stdout.isatty()):
        time.sleep(FIRST_INTERVAL_S)
        click.echo(render_overview(before, _read_cluster(client)), nl=False)
        return
    with _alternate_screen():
        _update_screen(client, before, every)


def _update_screen(client: ApiClient, before: ClusterState, every_s: float) -> None:
    text, wait_s = render_overview(before, before), FIRST_INTERVAL_S
    while True:
        _draw(text)
        if _read_key(wait_s) in QUIT_KEYS:
            return
        wait_s = every_s
        try:
            now = _read_cluster(client)
        except (UnreachableError, TimedOutError, ApiError) as exc:
            if isinstance(exc, ApiError) and exc.status < UNAVAILABLE:
                raise
            _draw(f"{exc.what}; this is the last known state, and zlayer keeps trying\n\n{text}")
            if _read_key(every_s) in QUIT_KEYS:
                return
            continue
        text, before = render_overview(before, now), now


def _read_cluster(client: ApiClient) -> ClusterState:
    node = _get_visible(client, "/api/v1/node", NodeView)
    is_worker = node is not None and node.role == "worker"  # a worker node only knows its own state
    return ClusterState(
        node=node,
        nodes=client.nodes(),
        deployments=[] if is_worker else [read_response(raw, DeploymentProgress) for raw in client.raw_states()],
        certificates=[] if is_worker else _get_visible(client, "/api/v1/certificates", list[CertificateView]) or [],
        jobs=[] if is_worker else _get_visible(client, "/api/v1/jobs", list[JobDetails]) or [],
        traffic=_get_visible(client, "/api/v1/proxy/top", ProxyTop, UNAVAILABLE),
        data=None if is_worker else _get_visible(client, "/api/v1/data-backups", DataSummary),
        problems=None if is_worker else read_problems(client),
    )


def _get_visible(client: ApiClient, path: str, type_: type[T], *hidden_statuses: int) -> T | None:
    """GET a record; None when it was removed, the caller may not see it, or the status is one of `hidden_statuses`."""
    try:
        return client.get(path, type_)
    except ApiError as exc:
        if exc.status not in (*HIDDEN_STATUSES, *hidden_statuses):
            raise
        return None


@contextlib.contextmanager
def _alternate_screen() -> Iterator[None]:
    """Switch to the terminal's alternate screen, and restore the terminal at the end, also after a signal."""

    def end(number: int, _: object) -> NoReturn:
        raise SystemExit(128 + number)

    settings = termios.tcgetattr(sys.stdin)
    handlers = {number: signal.signal(number, end) for number in (signal.SIGTERM, signal.SIGHUP)}
    try:
        tty.setcbreak(sys.stdin)
        sys.stdout.write(ENTER_SCREEN)
        yield
    finally:
        sys.stdout.write(LEAVE_SCREEN)
        sys.stdout.flush()
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _draw(text: str) -> None:
    """Draw as many lines as fit. Overwrites the old text without clearing the screen, which would flicker."""
    columns, rows = shutil.get_terminal_size()
    lines = text.splitlines()
    if len(lines) > rows - 2:
        lines = [*lines[: rows - 3], f"… and {len(lines) - rows + 3} more lines"]
    drawn = "".join(f"{_cut(line, columns)}{CLEAR_LINE}\n" for line in [*lines, ""])
    sys.stdout.write(HOME + BOLD + drawn.replace(CLEAR_LINE, NORMAL_TEXT + CLEAR_LINE, 1) + "q ends" + CLEAR_REST)
    sys.stdout.flush()


def _cut(line: str, columns: int) -> str:
    """Shorten a line that is too long for the terminal; it then loses its colours."""
    if display_width(plain := click.unstyle(line)) <= columns:
        return line
    line = plain
    while display_width(line) > columns:
        line = line[: columns - 1 if len(line) > columns else -1]
    return line


def _read_key(wait_s: float) -> str:
    """Return the key that was pressed within this time; empty without one."""
    ready, _, _ = select.select([sys.stdin], [], [], wait_s)
    return os.read(sys.stdin.fileno(), 1).decode(errors="replace") if ready else ""
