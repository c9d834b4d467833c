"""Converts `environment` and `env_file` of a service to `env`."""

import re

from zlayer.base.files import decode_text
from zlayer.base.redact import is_secret_name
from zlayer.convert.compose_tree import Item
from zlayer.convert.dotenv import Substitution, read_env_file, read_raw_env_file
from zlayer.convert.mounts import Disk
from zlayer.convert.project import read_values, unset_remarks
from zlayer.convert.service_draft import ServiceDraft
from zlayer.model.text_references import escape_references

_HARMLESS_VALUES = frozenset({"", "0", "1", "true", "false", "yes", "no", "on", "off", "trust"})
_VARIABLE = re.compile(r"\$(?:E:\w+|[A-Z_][A-Z0-9_]*|\{.*\})")


def add_environment(draft: ServiceDraft, disk: Disk) -> None:
    """Set `env`. `environment` takes precedence over `env_file`, and later files over earlier ones."""
    env: dict[str, str] = {}
    environment = draft.get("environment")
    written = {key: item.text for key, item in environment.map.items() if item.value is not None} if environment else {}
    given = frozenset(written)
    files = draft.get("env_file")
    for item in files.items if files else ():
        name = item.map["path"].text if "path" in item.map else item.text
        raw = read_values(draft.project.path(name, item), disk.read, draft.project.direct)
        is_required = item.map.get("required", Item(True)).text != "false"
        if raw is None:
            if is_required:
                draft.add_remark(item, "env_file", f"{name} does not exist: its variables are missing in env")
            continue
        (draft.env_files if is_required else draft.optional_env_files).append(draft.project.path(name, item))
        text = decode_text(raw, errors="replace")
        is_raw = item.map.get("format", Item("")).text == "raw"
        scope = draft.project.variables.overriding(written)
        replaced: list[Substitution] = []
        values = read_raw_env_file(text) if is_raw else read_env_file(text, scope, name, replaced.append)
        draft.remarks += unset_remarks(draft.project.path(name, item), replaced)
        if damaged := [key for key, value in values.items() if "\ufffd" in (value or "")]:
            draft.add_remark(item, "env_file", f"{name} is not UTF-8: correct the value of {' '.join(damaged)} in env")
        for key, value in values.items():
            found = value if value is not None else draft.project.variables.get(key)
            if found is not None:
                env[key] = _literal(found)
                written |= {} if key in given else {key: found}
    missing: list[tuple[str, Item]] = []
    for key, item in environment.map.items() if environment else ():
        found = draft.project.variables.get(key) if item.value is None else _value(draft, key, item)
        if found is None:
            missing.append((key, item))
            env.pop(key, None)
        else:
            env[key] = found if item.is_variable else _literal(found)
    if missing:
        names = " ".join(key for key, _ in missing)
        text = f"left out, because they have no value: {names}; `$E:NAME` uses the node's variable"
        draft.add_remark(missing[0][1], "environment", text)
    if env:
        draft.set_field("env", env, environment or files or draft.compose)
        draft.secrets = {key: value for key, value in env.items() if is_secret_name(key) and is_secret_value(value)}


def _value(draft: ServiceDraft, key: str, item: Item) -> str:
    """Return the value of a variable in `environment`. `NAME: $OTHER` without a value becomes a reference to the node's
    variable, unless the project has a `.env` file or is deployed directly: then it is empty, as with compose."""
    is_kept = item.is_variable and draft.running_env.get(key) == f"$E:{item.unset[0]}"
    if is_kept or (item.is_variable and not draft.project.has_dotenv and draft.project.direct is None):
        draft.unset.append(item.unset[0])
        return f"$E:{item.unset[0]}"
    if item.unset:
        what = "the variable is empty" if item.is_variable else "it is missing in the text"
        if item.is_variable and not draft.project.has_dotenv:
            what += f"; for the node's variable, write `{key}: $E:{item.unset[0]}` in `env` of zlayer.yaml"
        draft.add_remark(item, f"environment.{key}", f"{' '.join(item.unset)} has no value: {what}")
    return item.text


def _literal(value: str) -> str:
    """Return the value, escaped if it has a reference such as `$E:NAME` or `${S:name}`."""
    return f"${value}" if value.startswith(("$E:", "$S:")) else escape_references(value)


def is_secret_value(value: str) -> bool:
    """Return whether a value may be a password: no switch, and no reference to a variable."""
    return value.lower() not in _HARMLESS_VALUES and _VARIABLE.fullmatch(value) is None
