"""`zlayer config`: shows and checks the settings of a node."""

import json
import re
from pathlib import Path

import click
import msgspec

from zlayer.base.settings import SETTINGS as ALL_SETTINGS
from zlayer.base.settings import Settings, file_value
from zlayer.cli.connection import connect, node_option, read_response
from zlayer.cli.lazy import SETTINGS, AliasGroup
from zlayer.cli.output import display_width, names_of, output_option, print_for_programs, printable
from zlayer.cli.settings.config_files import NOT_IN_FILES, read_file
from zlayer.cli.settings.installed import unit_settings
from zlayer.cli.settings.sources import merge_settings
from zlayer.config import Config
from zlayer.errors import UnreachableError
from zlayer.model.api import SettingValue, SettingView

_UNQUOTED = re.compile(r"(?!(?:null|true|false|yes|no|on|off|y|n)\Z)[A-Za-z/][\w./@*-]*(?::[\w./@-]+)*", re.IGNORECASE)


@click.group(cls=AliasGroup, context_settings=SETTINGS)
def config() -> None:
    """Show and check a node's settings.

    \b
    Examples:
      zlayer config show --origin
      zlayer config check
    """


@config.command()
@click.option("--origin", is_flag=True, help="Show which option, variable or line of a file sets each.")
@output_option
@node_option
def show(origin: bool, output: str) -> None:
    """Show the settings in effect, in the form of /etc/zlayer/config.yaml. A # marks defaults.

    Without a running node, shows the settings of its next start by the systemd unit. A changed setting that needs a
    restart is shown with its new value.

    \b
    Examples:
      zlayer config show
      zlayer config show --origin
      zlayer config show --node web-2
    """
    client = connect()
    try:
        raw = client.raw("GET", "/api/v1/settings")
    except UnreachableError:
        if client.is_remote or client.node:  # this machine's files do not describe another node
            raise
        click.echo("no node answers; these are the settings of the next start:", err=True)
        raw = msgspec.json.encode(_setting_views(unit_settings()))
    if not print_for_programs(raw, output, lambda: names_of(read_response(raw, list[SettingView]))):
        click.echo(_format_file(read_response(raw, list[SettingView]), with_origin=origin), nl=False)


@config.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path), required=False)
def check(file: Path | None) -> int:
    """Check the settings of this machine's node, or FILE, which may become one of its files.

    Without FILE, checks the unit's options and variables, /etc/zlayer/config.yaml and config.yaml.d. Exits 1 for a
    wrong value. Something without effect, such as a misspelt variable, is a warning.

    \b
    Examples:
      zlayer config check
      zlayer config check new.yaml && mv new.yaml /etc/zlayer/config.yaml && systemctl reload zlayer
    """
    from zlayer.cli.node.serve import checked_settings

    settings = checked_settings(unit_settings() if file is None else merge_settings(read_file(file)))
    for warning in settings.warnings:
        click.echo(f"warning: {warning}", err=True)
    count = len(settings.values)
    click.echo(f"{file or 'the node'}: fine, with {count} setting{'s' * (count != 1)}")
    return 0


def _setting_views(settings: Settings) -> list[SettingView]:
    return [
        SettingView(
            name=setting.name,
            value=file_value(settings.config, setting),
            origin=settings.values[setting.name].origin if setting.name in settings.values else "",
        )
        for setting in ALL_SETTINGS
    ]


def _format_file(views: list[SettingView], *, with_origin: bool) -> str:
    """Return YAML with one setting per line, each with its origin and pending value as a comment."""
    defaults = Config()
    # The node may have another release with other defaults: only equal values get this release's text.
    default_values = {setting.name: (file_value(defaults, setting), setting.default) for setting in ALL_SETTINGS}
    lines = []
    for view in views:
        line = f"{view.name}: {_format_yaml(view.value)}"
        if not view.origin:
            value, text = default_values.get(view.name, (None, ""))
            line = f"# {view.name}: {text if text and view.value == value else _format_yaml(view.value)}"
        elif view.name in NOT_IN_FILES:
            line = f"# {line}"
        notes = [view.origin or "default"] if with_origin else []
        if view.after_restart is not None:
            new_origin = f" ({view.after_restart_origin or 'default'})" if with_origin else ""
            notes.append(f"after a restart: {_format_yaml(view.after_restart)}{new_origin}")
        lines.append((line, "; ".join(notes)))
    wide = max((display_width(line) for line, note in lines if note), default=0)
    return "".join(
        printable(line + " " * (wide - display_width(line)) + f"  # {note}" if note else line) + "\n"
        for line, note in lines
    )


def _format_yaml(value: SettingValue) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_yaml, value))}]"
    return value if isinstance(value, str) and _UNQUOTED.fullmatch(value) else json.dumps(value, ensure_ascii=False)
