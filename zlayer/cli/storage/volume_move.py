"""Follows the move of a volume: prints each step once, and the result."""

import time
from typing import Any

import click

from zlayer.base.units import format_size
from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.connection import connect, read_response
from zlayer.cli.output import is_terminal
from zlayer.errors import ConflictError, UnreachableError
from zlayer.model.storage.volume_moves import ENDED, CopyPass, MoveView

POLL_S = 0.5
RESTART_S = 60.0
DAY_S = 86400.0


def follow_move(name: str, path: str, query: dict[str, Any]) -> None:
    """Wait until the move of volume `name` has ended, and print its progress. Raises ConflictError if it failed.

    `path` and `query`: where the API shows it.
    """
    printed, answered_at = 0, time.monotonic()
    with continues_after_interrupt("the move", f"zlayer volume move --cancel {name} cancels it"):
        while True:
            try:
                move = read_response(connect().raw("GET", path, query=query), MoveView)
                answered_at = time.monotonic()
            except UnreachableError:  # the server restarts, or another one takes over
                if time.monotonic() > answered_at + RESTART_S:
                    raise
                time.sleep(POLL_S)
                continue
            for done in move.passes[printed:]:
                _clear_line()
                click.echo(describe_pass(move, done), err=True)
            printed = len(move.passes)
            if move.state in ENDED:
                break
            _show_progress(move)
            time.sleep(POLL_S)
    _clear_line()
    users = ", ".join(move.services) or "no service uses it"
    if move.state == "cancelled":
        click.echo(f"the move of volume {name} was cancelled; it stays on {move.source}")
    elif move.state == "failed":
        raise ConflictError(
            f"volume {name} was not moved; it stays on {move.source}", why=move.problem, fix=move.fix or "try again"
        )
    else:
        stopped = f"; stopped for {move.stopped_s:.0f} s" if move.stopped_s else ""
        click.echo(f"{', '.join(move.volumes)} moved to {move.target} ({users}{stopped})")
        days = round((move.kept_until - time.time()) / DAY_S)
        duration = "until you delete it" if move.is_former_kept else f"for {days} days"
        click.echo(f"the former copy stays on {move.source} {duration}", err=True)
        if move.problem:
            raise ConflictError(move.problem, fix=move.fix)


def describe_pass(move: MoveView, done: CopyPass) -> str:
    """Return what a pass has copied."""
    users = ", ".join(move.services)
    when = f"while {users} runs" if users else "the volume"
    if done.is_last:
        when = f"the rest after {users} stopped" if users else "the rest"
    return f"copied {when}: {format_size(done.sent_bytes)} in {done.took_s:.0f} s"


def _show_progress(move: MoveView) -> None:
    if is_terminal() and move.sent_bytes:
        click.echo(f"\r\033[Kcopying: {format_size(move.sent_bytes)} sent", nl=False, err=True)


def _clear_line() -> None:
    if is_terminal():
        click.echo("\r\033[K", nl=False, err=True)
