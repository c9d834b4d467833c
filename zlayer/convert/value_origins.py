"""Records which source gave which value of a converted project, with secrets only as references."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import unquote

import msgspec

from zlayer.base.redact import hide_fields, hide_passwords, is_secret_name
from zlayer.convert.password_secrets import COMMAND_VARIABLE, list_secrets, list_texts
from zlayer.convert.project import Project
from zlayer.convert.script_passwords import find_known, is_distinctive
from zlayer.convert.service_draft import ServiceDraft
from zlayer.convert.tokens import has_token
from zlayer.convert.value_places import trace_insertions
from zlayer.convert.value_sources import (
    PLACEHOLDER,
    SERVER,
    SHELL,
    Absent,
    Values,
    ValueSources,
    is_secret_template,
    name_in,
    with_placeholders,
)
from zlayer.convert.variables import Variables, is_secret_value, list_variables
from zlayer.model.origins import UNKNOWN, Origins, short_hash
from zlayer.model.text_references import escape_references, find_references, remove_references


class Gap(NamedTuple):
    """An entry of a service's `env` for which the sender has no value."""

    service: str
    key: str  # empty: any entry, because the sender lacks a whole `env_file`
    missing: str  # a variable or that file


class ValueOrigins(msgspec.Struct, frozen=True, kw_only=True):
    """What a deploy needs to know about the sources of its values."""

    origins: Origins = Origins()
    sources: dict[str, str] = {}  # for users: by a secret's name, or by a field such as `services.web.env.LEVEL`
    kept_files: tuple[str, ...] = ()
    kept_secrets: tuple[str, ...] = ()  # variables
    absent: tuple[Absent, ...] = ()  # those of `kept_secrets` that the sender may have removed on purpose
    given: tuple[tuple[str, str], ...] = ()  # source and variable of the secrets that the sender has
    incomplete: tuple[str, ...] = ()  # files that lack a kept secret, and so must not replace a mounted copy
    shared: dict[str, str] = {}  # secrets for which the sender has a value, each with a kept variable that uses it, too
    gaps: tuple[Gap, ...] = ()
    lacks_dotenv: bool = False
    variables: dict[str, str] = {}  # for builds: all whose value is known here


def trace_values(
    project: Project,
    drafts: Sequence[ServiceDraft],
    omitted_services: Sequence[ServiceDraft],
    secrets: Mapping[str, str],
) -> ValueOrigins:
    """Return the origins of a project's values. `secrets`: the passwords that were moved out of the drafts."""
    sources, templates, asked = project.sources, _Templates(project, drafts, secrets), {*project.variables.asked}
    whole = {entry.file for draft in drafts for entry in draft.entries.values()}
    files = {
        file: {
            name: value and templates.describe(name, value)
            for name, value in values.items()
            if file in whole or file in sources.lacking or name in asked
        }
        for file, values in sources.files.items()
    }
    inserted = {name: templates.describe(name, sources.values[name]) for name in sorted(asked & sources.values.keys())}
    passwords = {value for draft in drafts for value in draft.secrets.values()}
    secret = {
        name: template
        for name, template in inserted.items()
        if find_references(template) or (is_secret_name(name) and template in passwords)
        if sources.source_of[name] not in sources.tracked
    }
    arguments = {name for draft in drafts for name in draft.arguments if sources.source_of.get(name, SHELL) == SHELL}
    given = {name for name, one in sources.origins.files.get(sources.dotenv, {}).items() if one}
    omitted = [one for one in secret if sources.source_of[one] == SERVER and one in (*given, *sources.origins.omitted)]
    origins = Origins(
        omitted=tuple(omitted),
        files=files,
        tracked=tuple(sorted(sources.tracked)),
        secrets=secret,
        texts=dict(_list_recipes(drafts, files, inserted)),
        unset=tuple(sorted({name for draft in drafts for name in _list_unset(draft)})),
        arguments=tuple(sorted(arguments)),
        insertions=trace_insertions(project, drafts, omitted_services, secrets),
    )
    known = {name: value for name, value in sources.values.items() if not PLACEHOLDER.search(value)}
    kept: Values = {name: sources.values[name] for name in inserted if sources.source_of[name] == SERVER}
    return ValueOrigins(
        origins=origins,
        sources=_name_sources(project, drafts),
        kept_files=tuple(sorted(name for name in sources.lacking if files.get(name))),
        kept_secrets=tuple(sorted(kept.keys() | sources.emptied)),
        absent=tuple(sorted(one for one in sources.absent if one.variable in kept or one.variable in sources.emptied)),
        given=tuple(_list_given(sources, origins)),
        incomplete=tuple(sorted(sources.incomplete.union([sources.dotenv] if omitted else []))),
        shared={
            name_in(match): variable
            for values in (*sources.files.values(), kept)
            for variable, value in values.items()
            for match in PLACEHOLDER.finditer(value or "")
            if name_in(match) in secrets and variable not in known
        },
        gaps=tuple(gap for draft in drafts for gap in _find_gaps(draft)),
        lacks_dotenv=sources.dotenv in sources.lacking,
        variables=known,
    )


def _list_unset(draft: ServiceDraft) -> Iterator[str]:
    """Yield the names that have neither a value nor a default, and that the server does not fill in."""
    for key, value in draft.compose.map.items():
        names = (name for item in value.walk() for name in item.unset)
        yield from (name for name in names if key != "environment" or not draft.gets_stored(name))


def _list_given(sources: ValueSources, origins: Origins) -> Iterator[tuple[str, str]]:
    yield from ((SHELL, name) for name in origins.secrets if sources.source_of[name] == SHELL)
    for file in sorted(origins.files.keys() - sources.tracked - sources.lacking):
        for name, template in origins.files[file].items():
            is_absent = not sources.absent.isdisjoint((Absent(file, name), Absent(file, name, is_deleted=True)))
            if is_secret_template(name, template or "") and not is_absent:
                yield file, name


class _Templates:
    """Decides what is recorded of a value, by what has become of it in the deployment file."""

    def __init__(self, project: Project, drafts: Sequence[ServiceDraft], secrets: Mapping[str, str]) -> None:
        self._names = {value: name for name, value in secrets.items()}
        self._distinctive = [value for value in self._names if is_distinctive(value)]
        self._entries: dict[str, set[tuple[str, str]]] = {}  # by variable: texts in `env`, with and without passwords
        self._fields: dict[str, list[str]] = {}  # by variable: the other fields of the services that insert it there
        declared = (*project.configs.values(), *project.volumes.values(), *project.networks.values())
        for_all = {name for one in declared for item in one.walk() for name in list_variables(item.written)}
        for_all |= {one.map["environment"].text for one in declared if "environment" in one.map}
        for draft in drafts:
            env = draft.fields.get("env", {})
            for key, entry in draft.entries.items():
                for name in (key,) if entry.file else list_variables(entry.written):
                    self._entries.setdefault(name, set()).add((entry.value, _as_template(env.get(key, ""))))
            if names := for_all | _list_outside_env(draft):
                fields = remove_references("\n".join(text for _, text in list_texts(draft.fields | {"env": {}})))
                for name in names:
                    self._fields.setdefault(name, []).append(fields)

    def describe(self, name: str, value: str) -> str:
        """Return the template of a variable's value."""
        if any(match[1] == "lost" for match in PLACEHOLDER.finditer(value)):
            return UNKNOWN
        entries = sorted(one for one in self._entries.get(name, ()) if value in one[0])
        if not value or name.startswith("COMPOSE_") or self._is_visible(name, value, entries):
            return _with_references(escape_references(value))
        forms = [self._names[one] for one in {value, unquote(value)} if one in self._names]
        if len(forms) > 1:  # a URL gets another secret than a variable does
            return UNKNOWN
        if whole := next((after for before, after in entries if before == value and find_references(after)), ""):
            return whole
        if forms:
            return f"${{S:{forms[0]}}}"
        template = escape_references(value)
        for start, end in reversed(find_known(template, self._distinctive)):
            template = f"{template[:start]}${{S:{self._names[template[start:end]]}}}{template[end:]}"
        template = _with_references(template)
        rest = remove_references(template)
        is_part = bool(entries) and template == escape_references(value)
        is_part |= is_distinctive(rest) and any(rest in secret for secret in self._names)
        is_secret = (is_secret_name(name) and is_secret_value(rest)) or hide_fields(hide_passwords(rest)) != rest
        return UNKNOWN if is_part or is_secret or has_token(rest) else template

    def _is_visible(self, name: str, value: str, entries: Sequence[tuple[str, str]]) -> bool:
        """Return whether the variable has put its value into the deployment file, where every reader sees it."""
        for before, after in entries:
            count = remove_references(after).count(value)
            if after == escape_references(before) or count >= (before.count(value) if is_secret_name(name) else 1):
                return True
        return any(value in text for text in self._fields.get(name, ()))


def _as_template(text: str) -> str:
    return f"${{{text[1:]}}}" if text.startswith("$S:") else re.sub(r"^\$(?=\$[ES]:)", "", text)


def _with_references(text: str) -> str:
    return PLACEHOLDER.sub(lambda match: f"${{S:{name_in(match)}}}", text)


def _list_outside_env(draft: ServiceDraft) -> set[str]:
    """Return the variables in the service's other keys."""
    items = (item for key, one in draft.compose.map.items() if key != "environment" for item in one.walk())
    return {name for item in items for name in list_variables(item.written)}


def _list_recipes(
    drafts: Sequence[ServiceDraft], files: Mapping[str, Mapping[str, str | None]], inserted: Mapping[str, str]
) -> Iterator[tuple[str, str]]:
    """Yield `Origins.texts`. The input of an entry is its text for a sender who lacks every secret."""
    scope = Variables({name: with_placeholders(name, template) for name, template in inserted.items()})
    for draft in drafts:
        for key, entry in draft.entries.items():
            text = with_placeholders(key, files[entry.file].get(key) or "") if entry.file else ""
            text = text or scope.fill(entry.written).text
            if PLACEHOLDER.search(text) and list_secrets(result := draft.fields.get("env", {}).get(key, "")):
                yield short_hash(draft.name, key, text), result


def _name_sources(project: Project, drafts: Sequence[ServiceDraft]) -> dict[str, str]:
    sources, named = project.sources, dict[str, str]()
    for draft in drafts:
        named |= {name: sources.name_of(path) for name, path in draft.secret_files.items()}
        for key, entry in draft.entries.items():
            found = {sources.source_of[name] for name in list_variables(entry.written) if name in sources.values}
            text = entry.file or " and ".join(sorted(found)) or sources.name_of(entry.compose_file)
            named[f"services.{draft.name}.env.{key}"] = text
            for name in (
                () if PLACEHOLDER.search(entry.value) else list_secrets(draft.fields.get("env", {}).get(key, ""))
            ):
                named.setdefault(name, text)
    return named


def _find_gaps(draft: ServiceDraft) -> Iterator[Gap]:
    values = draft.project.variables.used | draft.project.sources.values
    yield from (Gap(draft.name, "", file) for file in draft.lacking_files)
    for key, entry in draft.entries.items():
        if entry.file and not entry.value and entry.file not in draft.project.sources.tracked:
            yield Gap(draft.name, key, key)
        yield from (Gap(draft.name, key, name) for name in list_variables(entry.written) if not values.get(name))
    secrets = (name for name in sorted(_list_outside_env(draft)) if is_secret_name(name) and not values.get(name))
    yield from (Gap(draft.name, COMMAND_VARIABLE, name) for name in secrets)
