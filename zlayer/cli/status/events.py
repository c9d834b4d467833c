"""`zlayer events`: lists what zlayer decided and why, oldest first."""

import json
import sys
import time
from collections.abc import Iterator

import click
import msgspec

from zlayer.cli.connection import connect, read_response
from zlayer.cli.output import format_table, output_option, print_for_programs
from zlayer.cli.tables import event_object, event_table
from zlayer.client.api_client import ApiError, is_restarting
from zlayer.client.restarts import MAX_RESTART_S
from zlayer.errors import UnreachableError
from zlayer.model.decision import Decision

PATH = "/api/v1/events"
POLL_S = 1.0
MAX_EVENTS = 1000  # in one response
FOLLOW_WIDTHS = (20, 7, 11, 24)  # fixed widths of the columns with --follow, where later lines are not known yet


@click.command()
@click.argument("target", required=False, metavar="[DEPLOYMENT[/SERVICE]]")
@click.option(
    "-n", "--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="How many of the newest events."
)
@click.option(
    "-f", "--follow", "-w", "--watch", is_flag=True, help="Continue with new events. With -o json, each is one line."
)
@output_option
def events(target: str | None, limit: int, follow: bool, output: str) -> None:
    """List decisions with their reasons: placed, started, restarted, healthy, drained, rolled back.

    The newest 200 events of each service are kept for 7 days. Repeats become one event with a count.

    \b
    Examples:
      zlayer events
      zlayer events my-app/web -n 10
      zlayer events my-app -f
    """
    deployment, _, service = (target or "").partition("/")
    if "/" in service or (target and not deployment):
        raise click.UsageError(f"{target!r} is not DEPLOYMENT or DEPLOYMENT/SERVICE")
    query: dict[str, object] = {"deployment": deployment, "service": service}
    if follow:
        for raw_event in _follow_events(query, limit):
            _print_event(raw_event, output)
        return
    raw = connect().raw("GET", PATH, query={**query, "limit": limit})
    if print_for_programs(raw, output, lambda: map(event_object, read_response(raw, list[Decision]))):
        return
    decisions = read_response(raw, list[Decision])
    if decisions:
        click.echo(format_table(*event_table(decisions)), nl=False)
    else:
        click.echo(f"there are no events{f' about {target}' if target else ''}", err=True)


def _follow_events(query: dict[str, object], limit: int) -> Iterator[bytes]:
    """Yield the newest `limit` events as JSON, then each new one. Retries while the server restarts."""
    printed: set[Decision] = set()
    is_first, away_since = True, None
    while True:
        try:
            raw_events = [*map(bytes, connect().get(PATH, list[msgspec.Raw], **query, limit=MAX_EVENTS))]
        except (ApiError, UnreachableError) as exc:
            away_since = away_since or time.monotonic()
            if is_first or not is_restarting(exc) or time.monotonic() - away_since > MAX_RESTART_S:
                raise
        else:
            # Compares records, not JSON: an upgraded server may send more fields of the same event.
            decisions = [_without_count(read_response(raw, Decision)) for raw in raw_events]
            # When repeats are folded, older events move into a response that was full
            oldest_at = min(decision.at for decision in printed) if len(printed) >= MAX_EVENTS else 0.0
            pairs = zip(raw_events, decisions, strict=True)
            new = [raw for raw, decision in pairs if decision not in printed and decision.at >= oldest_at]
            yield from new[-limit:] if is_first else new
            printed, is_first, away_since = set(decisions), False, None
        time.sleep(POLL_S)


def _without_count(decision: Decision) -> Decision:
    """Return the event as it was before the server added the count of its repeats."""
    return msgspec.structs.replace(decision, count=1, first_at=None)


def _print_event(raw: bytes, output: str) -> None:
    """Print one event, and flush the output."""
    decision = read_response(raw, Decision)
    if output == "table":
        cells = event_table([decision])[1][0]
        text = "  ".join(cell.ljust(width) for cell, width in zip(cells, (*FOLLOW_WIDTHS, 0), strict=True))
        click.echo(format_table([text], []), nl=False)
    else:
        document = json.loads(raw)
        print_for_programs(
            json.dumps(document if output == "json" else [document]).encode(), output, lambda: [event_object(decision)]
        )
    sys.stdout.flush()
