"""The lines that tell a sender what a deploy keeps and changes. They have names, and no values."""

import re
from collections.abc import Iterator, Mapping

from zlayer.cli.ship.deployment_file import Source
from zlayer.model.plan import FieldChange, PlanView, SecretChange

_SENT_IMAGE = re.compile(r"volumes\[(.*)\]\.image")
_FILE = re.compile(r"files\[(.*)\]\.\w+")
_DROP = "To drop one, write it into .zlayerignore"
_KINDS = ("services", "images", "files", "variables", "secrets", "settings")


def describe_changes(
    plan: PlanView, source: Source, sent: Mapping[str, str], kept_paths: Mapping[str, str]
) -> Iterator[str]:
    """Yield a line for each kind. `sent`: images by path. `kept_paths`: see `SourceFiles.kept`."""
    files = (*source.values.kept_files, *source.needs.kept) if source.values and source.needs else ()
    if files:
        yield f"kept      the server's values of {', '.join(map(source.name_own_file, files))}: missing or empty here"
    if source.values is not None and (names := ", ".join(source.values.kept_secrets)):
        yield f"kept      the server's {names}: no value here. To remove one, delete it in the compose file or env_file"
    if paths := ", ".join(kept_paths):
        names = ", ".join(kept_paths.values())
        yield f"kept      the server's files in {paths} that git ignores: {names}. {_DROP}"
    if names := ", ".join(name_secrets(plan, source, "superseded")):
        yield f"kept      the server's {names}: `zlayer env set`, `secret set` or `rotate` has replaced your value"
    changes: dict[str, dict[str, None]] = {kind: {} for kind in _KINDS}
    added = tuple(f"{change.field}." for change in plan.fields if change.field.count(".") == 1)
    for change in plan.fields:
        if not change.field.startswith(added) and (found := _describe(change, source, plan, sent)) is not None:
            changes[found[0]][found[1]] = None
    changes["secrets"] |= dict.fromkeys(name_secrets(plan, source, "changed", "new"))
    yield from (f"changes   {kind} {', '.join(changes[kind])}" for kind in _KINDS if changes[kind] and plan.revision)


def name_secrets(plan: PlanView, source: Source, *kinds: SecretChange) -> list[str]:
    """Return the secrets with these changes, each with the source of its value."""
    sources = source.values.sources if source.values is not None else {}
    names = (name for name, change in plan.secrets.items() if change in kinds)
    return [f"{name} ({_name_origin(sources[name], source)})" if name in sources else name for name in names]


def _name_origin(origin: str, source: Source) -> str:
    """Return an entry of `ValueOrigins.sources` with the names of the environment's own files."""
    files = source.values.origins.files if source.values is not None else {}
    own = {name: source.name_own_file(name) for name in origin.split(" and ")}
    return " and ".join(own[name] if name in files or (source.folder / own[name]).is_file() else name for name in own)


def _describe(change: FieldChange, source: Source, plan: PlanView, sent: Mapping[str, str]) -> tuple[str, str] | None:
    """Return the kind of a change, and its name in that line."""
    service, _, field = change.field.removeprefix("services.").partition(".")
    top, _, name = field.partition(".")
    if not field:
        return "services", f"{service} ({'new' if change.kind == 'add' else 'removed'})"
    spec = source.parse().services.get(service)
    if field in ("image", "image.name"):
        return "images", f"{service} (if its build differs)" if spec is not None and spec.image.build else service
    if top == "env":
        origin = source.values.sources.get(change.field) if source.values is not None else None
        is_gone = spec is None or name not in spec.env
        return "variables", f"{name} ({'removed' if is_gone else _name_origin(origin or source.path.name, source)})"
    if top == "secrets":
        return None if plan.secrets.get(name) == "changed" else ("secrets", name)
    if mount := _SENT_IMAGE.fullmatch(field):
        return "files", next((path for path, image in sent.items() if image and image == change.after), mount[1])
    if file := _FILE.fullmatch(field):
        return "files", file[1]
    return "settings", f"{service}.{top.partition('[')[0]}"
