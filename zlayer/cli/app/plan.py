"""`zlayer plan FILE`: shows what `deploy` would change."""

import re
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec

from zlayer.cli.colours import has_colours
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES
from zlayer.cli.exit import CHANGES, FAILED
from zlayer.cli.output import printable, slashed_name
from zlayer.cli.parameters import environment_option
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.reading import read_file
from zlayer.model.plan import ChangeKind, FieldChange, PlanView

_DIGEST = re.compile(r"(sha256:[0-9a-f]{12})[0-9a-f]{52}")
_SIGNS = {"add": "+", "change": "~", "remove": "-"}
_COLOURS = {"+ ": "green", "~ ": "yellow", "- ": "red", "! ": "red"}  # by the start of a line

PLAN_FORMAT = click.option(
    "-o",
    "--output",
    "--format",
    "output",
    type=click.Choice(["text", "json"]),
    default="text",
    show_default=True,
    help="How to print the plan.",
)


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path))
@click.option("-f", "--file", "_", is_flag=True, hidden=True, expose_value=False)  # typed before FILE out of habit
@environment_option
@PLAN_FORMAT
@DELETE_FILES
def plan(file: Path, environment: str, output: str) -> int:
    """Show what deploying FILE (`-`: standard input) would do now, field by field and replica by replica.

    FILE is a deployment file or a compose file.

    \b
    Examples:
      zlayer plan shop.yaml
      zlayer plan shop.yaml --format json

    `+` is added, `~` is changed or replaced, `-` is removed, `!` is lost or exposed. Passwords are not shown.

    Exits 0 when there is nothing to do, 3 when there is, 1 when the file would be refused.
    """
    client, dialog = connect(), Dialog(is_plan=True)
    return show_plan(Delivery(client, read_file(file, client, environment, dialog), dialog).plan(), output)


def show_plan(plan: PlanView, output: str) -> int:
    """Print a plan, and return the exit code."""
    if output == "json":
        click.echo(_json(plan))
    else:
        for warning in plan.warnings:
            click.echo(f"warning: {warning}", err=True)
        click.echo("\n".join(_coloured(printable(line)) for line in _lines(plan)))
    if any(risk.is_refused for risk in plan.files):
        return FAILED
    return CHANGES if plan.is_changed else 0


def _coloured(line: str) -> str:
    colour = _COLOURS.get(line[:2]) if has_colours() else None
    return line if colour is None else click.style(line, fg=colour)


def _json(plan: PlanView) -> str:
    return msgspec.json.encode(plan).decode()


def _lines(plan: PlanView) -> Iterator[str]:
    if not plan.is_changed:
        yield f"{plan.deployment} is deployed like that at revision {plan.revision}: nothing to do"
        return
    if plan.next_revision == plan.revision:
        yield f"{plan.deployment} stays at revision {plan.revision}"
    elif plan.revision:
        yield f"{plan.deployment}: revision {plan.revision} → {plan.next_revision}"
    else:
        yield f"{plan.deployment} is new"
    yield from (note for note in plan.notes if all(note != loss.what for loss in plan.losses))
    if plan.fields:
        yield ""
        yield from map(field_line, plan.fields)
    if plan.replicas:
        yield ""
        for replica in plan.replicas:
            yield f"{sign_of(replica.kind)} {slashed_name(replica.name)}" + (
                f"  ({replica.why})" if replica.why else ""
            )
    elif plan.fields:
        yield ""
        yield "no replica is replaced: the change applies to running replicas"
    if plan.losses:
        yield ""
        yield from (f"! {loss.line}" for loss in plan.losses)


def sign_of(kind: ChangeKind) -> str:
    """Return the sign of a kind of change: `?` for one that only a newer server knows."""
    return _SIGNS.get(kind, "?")


def field_line(change: FieldChange) -> str:
    """Return the line for one changed field."""
    line = f"{sign_of(change.kind)} {change.field}"
    if change.kind == "change":
        return short_digests(f"{line}: {change.before} → {change.after}")
    value = change.after or change.before
    return short_digests(f"{line}: {value}") if value else line


def short_digests(text: str) -> str:
    """Shorten each digest in the text, as `zlayer images ls` does."""
    return _DIGEST.sub(r"\1", text)
