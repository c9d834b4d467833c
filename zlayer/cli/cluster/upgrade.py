"""`zlayer upgrade`: shows which node to upgrade next, and what to type there. It changes nothing."""

import http
import time
from typing import Any

import click
import msgspec

from zlayer import __version__
from zlayer.cli.cluster.upgrade_core import Advice, advise, target_release
from zlayer.cli.connection import connect
from zlayer.cli.output import Rows, format_table, output_option, print_for_programs
from zlayer.cli.parameters import DURATION
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import TimedOutError, UnreachableError
from zlayer.model.cluster_api import ClusterView, NodeSummary

POLL_S = 1.0  # pause between two requests for the cluster's state
_TURN_TEXTS = {"done": "", "next": "next", "later": "later", "away": "when it is back"}


@click.command()
@click.option(
    "--to",
    "release",
    metavar="RELEASE",
    default="",
    help="The release to upgrade to, such as 0.8.0. [the newest that a node runs]",
)
@click.option("--check", is_flag=True, help="Wait until the last upgraded node is ready, so that the next may follow.")
@click.option(
    "--timeout",
    type=DURATION,
    default="5m",
    show_default=True,
    help="With --check: exit 124 when the node is not ready by then.",
)
@output_option
def upgrade(release: str, check: bool, timeout: float, output: str) -> int:
    """Show in which order to upgrade the nodes, which is next, and what to type there. Nothing is changed.

    Servers come first, the leader last among them, then the workers: one at a time. Install the new release beside the
    old one on each machine before. Exits 1 while no node may be restarted.

    \b
    Examples:
      zlayer upgrade --to 0.8.0
      zlayer upgrade --to 0.8.0 --check
    """
    client = connect()
    advice = _await_advice(client, release, timeout) if check else _request_advice(client, release)
    if not print_for_programs(msgspec.json.encode(advice), output, lambda: [advice.next] if advice.next else []):
        click.echo(format_table(*_table(advice)))
        click.echo(_text(advice))
    return int(bool(advice.obstacle))


def _request_advice(client: ApiClient, requested_release: str) -> Advice:
    nodes = client.get("/api/v1/nodes", list[NodeSummary])
    release = target_release(requested_release, nodes, __version__)
    return advise(nodes, client.get("/api/v1/cluster", ClusterView), release)


def _await_advice(client: ApiClient, requested_release: str, timeout_s: float) -> Advice:
    """Return the advice when no temporary obstacle is left. Retries while the server that answers restarts.

    Raises TimedOutError."""
    deadline = time.monotonic() + timeout_s
    why = ""
    while True:
        try:
            advice = _request_advice(client, requested_release)
        except (ApiError, UnreachableError) as exc:
            if isinstance(exc, ApiError) and exc.status < http.HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
            why = str(exc)
        else:
            if not advice.will_pass:
                return advice
            why = advice.obstacle
        if time.monotonic() > deadline:
            raise TimedOutError("the next node cannot be upgraded yet", why=why, fix="zlayer node ls")
        time.sleep(POLL_S)


def _table(advice: Advice) -> Rows:
    rows: list[Any] = [
        (turn.name, turn.role, turn.release, turn.state, _TURN_TEXTS[turn.turn]) for turn in advice.turns
    ]
    return ("NODE", "ROLE", "RELEASE", "STATE", "TURN"), rows


def _text(advice: Advice) -> str:
    if advice.obstacle:
        return f"not now: {advice.obstacle}"
    if not advice.next:
        return f"every node runs {advice.release}; for another one: zlayer upgrade --to RELEASE"
    lines = [f"next is {advice.next}; type there, as root:", "", *(f"  {command}" for command in advice.words), ""]
    return "\n".join((*lines, "then here:", "", f"  zlayer upgrade --to {advice.release} --check"))
