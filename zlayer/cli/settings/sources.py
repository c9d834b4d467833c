"""Merges a node's settings from all sources: option, then variable, then file, then default."""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import click
import msgspec

from zlayer.base.settings import PREFIX, SETTINGS, Settings, SourcedValue, build_config
from zlayer.cli.settings.config_files import file_warnings, read_files
from zlayer.cli.settings.serve_options import OPTIONS
from zlayer.cli.settings.unit_file import read_unit
from zlayer.config import Config
from zlayer.errors import ConfigError

# Variables that are not settings of the node: those of the command line and of tests.
OTHER_VARIABLES = frozenset(
    {
        "ZLAYER_SOCKET",
        "ZLAYER_HOST",
        "ZLAYER_CONTEXT",
        "ZLAYER_CA",
        "ZLAYER_TOKEN",
        "ZLAYER_SERVER",
        "ZLAYER_ID_TOKEN",
        "ZLAYER_RUN_CODE",
        "ZLAYER_RUN_SOCKET",
        "ZLAYER_DEPLOYMENT",
        "ZLAYER_URL",  # in the containers of a Django app
        "ZLAYER_PATH",  # there, too
        "ZLAYER_DEBUG",
        "ZLAYER_BY_AGENT",
        "ZLAYER_AUTO_CONFIRM",
        "ZLAYER_JWT_SECRET",
        "ZLAYER_DATAPLANE",
        "ZLAYER_TEST_SEED",
    }
)


class Sources(msgspec.Struct, frozen=True, kw_only=True):
    """The sources of one node's settings. `read` may be called again; only the options stay as the process got them."""

    flags: Mapping[str, SourcedValue] = {}
    variables: Mapping[str, SourcedValue] = {}  # not parsed yet
    unit: str = ""  # the systemd unit whose environment files are read as well

    def read(self) -> Settings:
        """Read and merge all sources. Raises ConfigError, PermissionLackingError."""
        unit = read_unit(self.unit) if self.unit else None
        variables = {**(unit.variables if unit is not None else {}), **self.variables}
        values = {**_from_variables(variables), **self.flags}
        folder = Path(values["config_dir"].value if "config_dir" in values else Config().config_dir)
        settings = merge_settings({**read_files(folder), **values})
        warnings = (
            *(unit.warnings if unit is not None else ()),
            *_unknown_variables(variables, settings.config.pass_env),
            *file_warnings(folder),
        )
        return msgspec.structs.replace(settings, warnings=warnings)


def merge_settings(values: Mapping[str, SourcedValue]) -> Settings:
    """Return the configuration with these values. Raises ConfigError, with the place of the wrong value."""
    try:
        config = build_config({name: entry.value for name, entry in values.items()})
    except ConfigError as exc:
        raise with_origin(exc, values) from exc
    return Settings(config=config, values=values)


def sources_of_process(flags: Mapping[str, SourcedValue]) -> Sources:
    """Return the sources of this process, which was started with these options."""
    variables = {name: SourcedValue(text, name) for name, text in os.environ.items() if name.startswith(f"{PREFIX}_")}
    unit = own_unit()
    unit_file = read_unit(unit) if unit else None
    if unit_file is not None:  # a reload reads the unit's variables again, so keep only variables from elsewhere
        unit_values = {name: entry.value for name, entry in unit_file.variables.items()}
        variables = {name: entry for name, entry in variables.items() if unit_values.get(name) != entry.value}
    return Sources(flags=flags, variables=variables, unit=unit)


def own_unit() -> str:
    """Return the systemd unit of this process if it runs a node, else an empty text. The control group has its name."""
    try:
        groups = Path("/proc/self/cgroup").read_text()
    except OSError:  # not Linux: only the command line runs there
        return ""
    names = re.findall(r"/([^/\n]+\.service)(?:/|$)", groups, re.MULTILINE)
    unit = read_unit(names[0]) if names else None
    return names[0] if unit is not None and unit.is_node else ""


def flags_of(arguments: Sequence[str]) -> dict[str, SourcedValue]:
    """Parse the options of `zlayer serve`. Raises click.UsageError."""
    command = click.Command("serve", params=list(OPTIONS.values()))
    ctx = click.Context(command)
    values, _, _ = command.make_parser(ctx).parse_args(list(arguments))
    return {
        name: SourcedValue(OPTIONS[name].type_cast_value(ctx, value), OPTIONS[name].opts[0])
        for name, value in values.items()
        if name in OPTIONS
    }


def with_origin(error: ConfigError, values: Mapping[str, SourcedValue]) -> ConfigError:
    """Return the error with the variable, or file and line, of the wrong value."""
    name = error.where.removeprefix("--").replace("-", "_")
    if name not in values or values[name].origin == error.where:
        return error
    return ConfigError(error.what, where=f"{error.where}, by {values[name].origin}", why=error.why, fix=error.fix)


def _from_variables(variables: Mapping[str, SourcedValue]) -> dict[str, SourcedValue]:
    """Parse variables as click does: an empty one counts as unset, and blanks separate several values."""
    values = {}
    ctx = click.Context(click.Command("serve"))
    for setting in SETTINGS:
        variable = variables.get(setting.variable)
        if variable is None or not variable.value:
            continue
        option = OPTIONS[setting.name]
        try:
            value = option.type_cast_value(ctx, variable.value.split() if setting.is_repeated else variable.value)
        except click.BadParameter as exc:
            raise ConfigError(
                f"{setting.variable} cannot be used", where=variable.origin, why=exc.message, fix="zlayer serve --help"
            ) from exc
        values[setting.name] = SourcedValue(value, variable.origin)
    return values


def _unknown_variables(variables: Mapping[str, SourcedValue], passed: Sequence[str]) -> list[str]:
    """Return warnings about variables that no setting has, which are probably misspelt."""
    unknown = variables.keys() - {*(setting.variable for setting in SETTINGS), *OTHER_VARIABLES, *passed}
    if not unknown:
        return []
    import difflib  # takes 3 ms

    suffixes = {setting.variable: setting.variable.removeprefix(PREFIX) for setting in SETTINGS}
    warnings = []
    for name in sorted(unknown):
        near = difflib.get_close_matches(name.removeprefix(PREFIX), suffixes.values(), n=1, cutoff=0.75)
        hint = f": did you mean {PREFIX}{near[0]}?" if near else ""
        warnings.append(f"{variables[name].origin} is not a setting{hint}")
    return warnings
