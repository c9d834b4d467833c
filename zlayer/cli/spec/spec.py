"""`zlayer spec`: checks, explains and normalises deployment files. Needs no running node."""

import json
from pathlib import Path

import click

from zlayer.cli.parameters import environment_option
from zlayer.cli.ship.reading import read_file
from zlayer.cli.spec.files import display_name, folder_of, read_utf8
from zlayer.cli.spec.source_lines import echo_mistakes
from zlayer.client.error_pages import read_error_pages
from zlayer.config import SpecLimits
from zlayer.errors import SpecError
from zlayer.model.previews import ANY_BRANCH, PREVIEW
from zlayer.spec import Parsed, SpecInvalidError, check_served, dump, explain, json_schema, parse

FILE = click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path)


@click.group()
def spec() -> None:
    """Check and explain deployment files. Needs no running node; `-` is standard input.

    \b
    Examples:
      zlayer spec validate shop.yaml
      zlayer spec explain services.health
    """


@spec.command()
@click.argument("files", nargs=-1, required=True, type=FILE)
def validate(files: tuple[Path, ...]) -> int:
    """Check FILES; print every mistake with its line and column. Exits 1 when there is any.

    \b
    Examples:
      zlayer spec validate shop.yaml lab.yaml
      generate | zlayer spec validate -
    """
    has_mistakes = False
    for file in files:
        parsed = _parse(file)
        if parsed is None or parsed.errors:
            has_mistakes = True
            continue
        for mistake in check_served(parsed)[0]:
            click.echo(f"warning: {mistake}", err=True)
        click.echo(f"{display_name(file)}: valid")
    return 1 if has_mistakes else 0


@spec.command()
@click.option("-o", "--output", type=click.Choice(["json"]), default="json", show_default=True)
def schema(output: str) -> None:
    """Print the JSON Schema that editors use.

    \b
    Example:
      zlayer spec schema > zlayer.schema.json
    """
    click.echo(json.dumps(json_schema(), indent=2))


@spec.command("explain")
@click.argument("path", required=False, default="")
def explain_command(path: str) -> None:
    """Explain a field of deployment files.

    \b
    Example:
      zlayer spec explain services.health
    """
    click.echo(explain(path), nl=False)


@spec.command("dump")
@click.argument("file", type=FILE)
@click.option("-o", "--output", type=click.Choice(["yaml", "json"]), default="yaml", show_default=True)
@environment_option
def dump_command(file: Path, output: str, environment: str) -> None:
    """Print FILE with all defaults and its short forms expanded; the result is a valid deployment file.

    \b
    Example:
      zlayer spec dump shop.yaml -o json
    """
    parsed = _parse(file, environment)
    if parsed is None or parsed.errors:
        raise SpecError(f"{display_name(file)} is not valid", fix="correct the mistakes listed above")
    click.echo(dump(parsed.require(), "json" if output == "json" else "yaml"), nl=False)


def _parse(file: Path, environment: str = "") -> Parsed | None:
    """Parse a file, and print its mistakes and warnings to stderr, one line each. None: a compose project has
    mistakes."""
    content = read_utf8(file)
    folder = folder_of(file)
    try:
        merged = read_file(file, None, environment, content=content).merged
    except SpecInvalidError as exc:
        echo_mistakes(map(str, exc.mistakes), display_name(file), content.decode(errors="replace"))
        return None
    if merged is not None:
        return _with_warnings(merged)
    pages = read_error_pages(content.decode(errors="replace"), folder)
    parsed = parse(
        content,
        source=display_name(file),
        limits=SpecLimits(),
        folder=folder,
        error_pages=pages,
        environment=environment,
        branch=ANY_BRANCH if environment == PREVIEW else "",
    )
    echo_mistakes(map(str, parsed.errors), display_name(file), content.decode(errors="replace"))
    return _with_warnings(parsed)


def _with_warnings(parsed: Parsed) -> Parsed:
    for warning in parsed.warnings:
        click.echo(f"warning: {warning}", err=True)
    return parsed
