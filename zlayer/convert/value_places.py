"""Records where a converted project inserts each name: in entries of `env`, and in all other places."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from zlayer.base.redact import is_secret_name
from zlayer.convert.compose_tree import Item
from zlayer.convert.password_secrets import list_secrets, list_texts
from zlayer.convert.project import Project
from zlayer.convert.script_passwords import may_be_key
from zlayer.convert.service_draft import EnvEntry, ServiceDraft
from zlayer.convert.value_parts import Scope, split_entry
from zlayer.convert.value_sources import PLACEHOLDER, ValueSources, name_in
from zlayer.convert.variables import Reference, Variables, split_text
from zlayer.errors import SpecError
from zlayer.model.origins import short_hash
from zlayer.model.security.insertions import Entry, Insertions, Part, Place, list_names, list_pieces, walk_parts
from zlayer.model.text_references import remove_references

_COMMANDS = ("command", "entrypoint", "healthcheck")  # a shell inserts their passwords from variables
_PROJECT_SETTINGS = ("COMPOSE_PROJECT_NAME", "COMPOSE_PROFILES", "COMPOSE_FILE")


def trace_insertions(
    project: Project, drafts: Sequence[ServiceDraft], omitted: Sequence[ServiceDraft], secrets: Mapping[str, str]
) -> Insertions:
    """Return the places of all names. `omitted`: the services that were left out, such as a proxy.

    Raises SpecError if a required variable is only stored, and the server cannot insert it everywhere.
    """
    sources = project.sources
    written = {name: text for name, text in sources.written.items() if sources.source_of.get(name) == sources.dotenv}
    scope = Scope(project.included_values | sources.values, written)
    former = sources.origins.insertions or Insertions()
    entries = {draft.name: found for draft in drafts if (found := _list_entries(draft, scope, secrets, former))}
    places: dict[str, dict[Place, None]] = {}
    for name, place in _list_places(project, drafts, omitted, scope, secrets):
        places.setdefault(name, {})[place] = None
    if sources.dotenv in sources.lacking:  # only that file shows which of its lines insert other names
        kept = {name: found for name, found in former.places.items() if name not in project.variables.asked}
        places = {name: dict.fromkeys(found) for name, found in kept.items()} | places
    _check_required(project, drafts, places)
    return Insertions(
        entries=entries,
        places={name: tuple(places[name]) for name in sorted(places)},
        fixed=_hash_fixed_keys(places, scope),
    )


def _hash_fixed_keys(places: Mapping[str, Iterable[Place]], scope: Scope) -> dict[str, str]:
    """Return `Insertions.fixed`. The revision shows these values, too; it does not show those of builds."""
    hashes = {}
    for name in sorted(filter(is_secret_name, places)):
        value = scope.values.get(name)
        is_shown = any(place.service and not place.secret and place.field != "build" for place in places[name])
        if is_shown and value and may_be_key(value) and not PLACEHOLDER.search(value):
            hashes[name] = short_hash(name, value)
    return hashes


def _list_entries(
    draft: ServiceDraft, scope: Scope, secrets: Mapping[str, str], former: Insertions
) -> dict[str, Entry]:
    sources, entries = draft.project.sources, {}
    scopes = {file: _read_scope(sources, file, scope) for file in {entry.file for entry in draft.entries.values()}}
    for key, entry in draft.entries.items():
        written = _find_written(sources, key, entry)
        own_scope = scope if entry.written else scopes[entry.file]
        if not own_scope.list_names(written):
            continue
        deployed = draft.fields.get("env", {}).get(key)
        parts = split_entry(key, written, entry.value, deployed or "", own_scope, secrets)
        new = Entry(text_hash=short_hash(deployed), parts=parts)
        old = former.entries.get(draft.name, {}).get(key)
        lacks_sources = PLACEHOLDER.search(entry.value) or not sources.lacking.isdisjoint((sources.dotenv, entry.file))
        if lacks_sources and old is not None and _is_same_entry(old, new):
            new = old
        elif lacks_sources:
            new = Entry(text_hash=new.text_hash, parts=_add_inner_names(parts, former))
        entries[key] = new
    for key, old in former.entries.get(draft.name, {}).items():  # lines of an `env_file` that only the server has
        is_kept = key in draft.entries and draft.entries[key].file in sources.lacking
        if is_kept and old.text_hash == short_hash(draft.fields.get("env", {}).get(key)):
            entries[key] = old
    return entries


def _find_written(sources: ValueSources, key: str, entry: EnvEntry) -> str:
    """Return the entry's text with names. A line of `.env` as an `env_file` inserts its own name."""
    if entry.written or not entry.file:
        return entry.written
    return f"${{{key}}}" if entry.file == sources.dotenv else sources.written_in.get((entry.file, key), "")


def _read_scope(sources: ValueSources, file: str, scope: Scope) -> Scope:
    """Return the variables that the lines of an `env_file` can insert."""
    values = {name: value for name, value in sources.files.get(file, {}).items() if value is not None}
    return Scope({**scope.values, **values}, sources.written if file == sources.dotenv else scope.written)


def _is_same_entry(old: Entry, new: Entry) -> bool:
    """Return whether a record from a sender who had all sources still describes the entry."""
    old_names, new_names = set(list_names(old.parts)), set(list_names(new.parts))
    if any(part.is_unknown for part in new.parts):
        return old.text_hash == new.text_hash and new_names <= old_names
    return old.text_hash == new.text_hash and _list_outer(old.parts) == _list_outer(new.parts)


def _list_outer(parts: Sequence[Part]) -> list[tuple[str, str]]:
    return [(part.name, part.sign) for part in parts if part.name]


def _add_inner_names(parts: Sequence[Part], former: Insertions) -> tuple[Part, ...]:
    """Return the parts with the names inside the kept lines of `.env`, as the last record has them."""
    recorded = (part for found in former.entries.values() for one in found.values() for part in walk_parts(one.parts))
    nested = [part for part in recorded if part.is_given and list_names(part.value)]
    completed = []
    for part in parts:
        same = (old for old in nested if old.name == part.name and _describe_value(old) == _describe_value(part))
        if part.is_given and (old := next(same, None)) is not None:
            completed.append(msgspec.structs.replace(part, value=old.value))
        else:
            completed.append(part)
    return tuple(completed)


def _describe_value(part: Part) -> str:
    return "".join(f"\0{one.secret}{one.span}\0" if one.secret else one.text for one in list_pieces([part]))


def _list_places(
    project: Project,
    drafts: Sequence[ServiceDraft],
    omitted: Sequence[ServiceDraft],
    scope: Scope,
    secrets: Mapping[str, str],
) -> Iterator[tuple[str, Place]]:
    """Yield each name with a place outside of `env`."""
    yield from ((name, Place(field=name)) for name in _PROJECT_SETTINGS)
    for field, item in project.settings.items():
        yield from ((name, Place(field=field)) for name in _list_names(item, scope))
    for field, declared in (("volumes", project.volumes), ("networks", project.networks)):
        yield from ((name, Place(field=field)) for item in declared.values() for name in _list_names(item, scope))
    for draft in (*drafts, *omitted):
        for key, item in _list_keys(draft):
            for name in _list_names(item, scope):
                secret = _find_secret(draft, key, name, item, scope, secrets)
                yield name, Place(service="" if draft in omitted else draft.name, field=key, secret=secret)


def _list_keys(draft: ServiceDraft) -> Iterator[tuple[str, Item]]:
    """Yield the service's keys but `environment`, and the declarations of its configs and secrets."""
    for key, item in draft.compose.map.items():
        if key != "environment" and not key.startswith("x-"):
            yield key, item
    build = draft.compose.map.get("build", Item(None))
    for name, item in build.map.get("args", Item(None)).map.items():
        if item.value is None:
            yield "build", Item(None, written=f"${{{name}}}")
    uses = (
        ("configs", draft.compose.map.get("configs"), draft.project.configs),
        ("secrets", draft.compose.map.get("secrets"), draft.project.secrets),
        ("build", build.map.get("secrets"), draft.project.secrets),
    )
    for key, used, declarations in uses:
        for item in used.items if used is not None else ():
            declared = declarations.get(item.map.get("source", item).text, Item(None))
            yield key, declared
            if "environment" in declared.map:
                yield key, Item(None, written=f"${{{declared.map['environment'].text}}}")


def _list_names(item: Item, scope: Scope) -> list[str]:
    return [name for inner in item.walk() for name in scope.list_names(inner.written)]


def _find_secret(draft: ServiceDraft, key: str, name: str, item: Item, scope: Scope, secrets: Mapping[str, str]) -> str:
    """Return the secret by which a command or file gets the name's value; empty: it gets the value in another way."""
    pieces = (piece for inner in item.walk() for piece in split_text(inner.written))
    references = [piece for piece in pieces if isinstance(piece, Reference) and piece.name == name]
    values = {Variables(scope.values).insert(reference).text for reference in references}
    files = draft.fields.get("files", ())
    if key in _COMMANDS:
        used = [secret for text in draft.fields.get("env", {}).values() for secret in list_secrets(text)]
        texts = list_texts([draft.fields.get("command"), draft.fields.get("health")])
    elif key in ("configs", "secrets"):
        used = [secret for file in files for secret in (file.get("secret"), *list_secrets(file.get("content", "")))]
        texts = list_texts([file.get("content") for file in files])
    else:
        return ""
    if len(values) != 1 or not (value := values.pop()) or any(value in remove_references(text) for _, text in texts):
        return ""
    kept = PLACEHOLDER.fullmatch(value)
    equal = [secret for secret in used if secrets.get(secret) == value or (kept and name_in(kept) == secret)]
    return equal[0] if equal else ""


def _check_required(project: Project, drafts: Sequence[ServiceDraft], places: Mapping[str, object]) -> None:
    """Raise SpecError for a `${NAME:?}` that has passed because the name is stored, where that value does not count."""
    for name in sorted(project.variables.excused):
        others = [
            draft.name
            for draft in drafts
            if not draft.gets_stored(name) and any(name in item.unset for item in draft.compose.walk())
        ]
        if name in places or others:
            why = f"{name} has no value, and that of `zlayer env set` fills only variables of the services it is for"
            fix = "set it in the shell or in .env, and try again"
            raise SpecError("a variable is required", where=", ".join(others), why=why, fix=fix)
