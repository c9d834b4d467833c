"""Converts `environment` and `env_file` of a service to `env`."""

from zlayer.base.files import decode_text
from zlayer.base.redact import is_secret_name
from zlayer.convert.compose_tree import Item
from zlayer.convert.dotenv import Substitution
from zlayer.convert.mounts import Disk
from zlayer.convert.project import read_values, unset_remarks
from zlayer.convert.service_draft import EnvEntry, ServiceDraft
from zlayer.convert.variables import is_secret_value
from zlayer.model.text_references import escape_references


def add_environment(draft: ServiceDraft, disk: Disk) -> None:
    """Set `env`. `environment` takes precedence over `env_file`, and later files over earlier ones."""
    env: dict[str, str] = {}
    environment = draft.get("environment")
    written = {key: item.text for key, item in environment.map.items() if item.value is not None} if environment else {}
    given = frozenset(written)
    files = draft.get("env_file")
    for item in files.items if files else ():
        name = item.map["path"].text if "path" in item.map else item.text
        path, sources = draft.project.path(name, item), draft.project.sources
        raw, file = read_values(path, disk.read, draft.project.direct), sources.name_of(path)
        is_required = item.map.get("required", Item(True)).text != "false"
        scope = None if item.map.get("format", Item("")).text == "raw" else draft.project.variables.overriding(written)
        replaced: list[Substitution] = []
        defaults = [key for key, entry in draft.entries.items() if entry.file in sources.tracked and key not in given]
        values = sources.read_file(
            path,
            None if raw is None else decode_text(raw, errors="replace"),
            scope,
            replaced.append,
            defaults,
            {*env, *given},
        )
        draft.lacking_files += [file] * (file in sources.lacking)
        if values is None:
            if is_required:
                draft.add_remark(item, "env_file", f"{name} does not exist: its variables are missing in env")
            else:
                sources.files[file] = {}  # a later sender who lacks it, too, loses nothing
            continue
        if raw is not None:
            (draft.env_files if is_required else draft.optional_env_files).append(path)
        draft.remarks += unset_remarks(path, replaced)
        if damaged := [key for key, value in values.items() if "\ufffd" in (value or "")]:
            draft.add_remark(item, "env_file", f"{name} is not UTF-8: correct the value of {' '.join(damaged)} in env")
        for key, value in values.items():
            found = value if value is not None else draft.project.variables.get(key)
            if found is not None:
                env[key] = _literal(found)
                draft.entries[key] = EnvEntry(found, file, f"${{{key}}}" if value is None else "")
                written |= {} if key in given else {key: found}
    missing: list[tuple[str, Item]] = []
    for key, item in environment.map.items() if environment else ():
        found = draft.project.variables.get(key) if item.value is None else _value(draft, key, item)
        draft.entries[key] = EnvEntry(
            found or "", "", f"${{{key}}}" if item.value is None else item.written, item.source
        )
        if found is None:
            if not draft.gets_stored(key):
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
    if not all(map(draft.gets_stored, item.unset)):
        what = "the variable is empty" if item.is_variable else "it is missing in the text"
        if item.is_variable and not draft.project.has_dotenv:
            what += f"; for the node's variable, write `{key}: $E:{item.unset[0]}` in `env` of zlayer.yaml"
        draft.add_remark(item, f"environment.{key}", f"{' '.join(item.unset)} has no value: {what}")
    return item.text


def _literal(value: str) -> str:
    """Return the value, escaped if it has a reference such as `$E:NAME` or `${S:name}`."""
    return "$" * value.startswith(("$E:", "$S:")) + escape_references(value)
