"""Writes a deployment as its author would have written it, so that an edit acts as it would in the author's file.

A value that the parser derives, such as the port of the default health check, must be absent: once written, it would no
longer follow the field that it comes from. The rules stay in the parser. This module tries each omission and each short
form, and keeps those with which the parser returns the same deployment.
"""

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Literal, NamedTuple

from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment
from zlayer.spec.dump import write_plain
from zlayer.spec.expand.databases import ENGINES, Address
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.flow import escape
from zlayer.spec.parse import parse
from zlayer.spec.short_form import shorten

_OMITTED = object()  # replaces a value, so that keys keep their order and list items their index
_RELEASE = "-release"
# `synchronous`: a server or command line of 0.7.0 would read its absence as `false`
_NEVER_DERIVED = frozenset(
    {"labels", "files", "args", "entrypoint", "host", "static", "build", "synchronous", *ENGINES}
)
_DERIVED_ITEMS = frozenset({"depends", "endpoints", "volumes"})  # short forms append to these lists
_DERIVED_VARIABLES = frozenset(
    variable
    for engine in ENGINES.values()
    for variable in (
        *(engine.user, engine.database, engine.password, engine.root_password),
        *engine.copies,
        *dict(engine.settings),
    )
)
_POSTGRES_IN_TAG = re.compile(r"(?:^|pg)([12][0-9])(?![0-9])")
_SCHEME = r"(?<![\w+.-])([a-z][a-z0-9+._-]*)"
_SERVICE_IN_PATH = re.compile(r"services\.([^.\[]+)")
_MAX_PASSES = 3  # an omission may make another value derivable


class _Change(NamedTuple):
    """A new value for one entry of a map or list in the file."""

    parent: Any
    key: str | int
    value: object


class _Trial(NamedTuple):
    """Changes to one service that hold only together."""

    service: str
    changes: tuple[_Change, ...]


def make_editable(deployment: Deployment, *, has_short_forms: bool = False) -> dict[str, Any]:
    """Return the file as plain data, without the values that `parse` derives. It parses to an equal deployment.

    `has_short_forms`: also restore database lines, `${URL:DATABASE}` and `release`.
    """
    file = _File(shorten(deployment)[0], DEPLOYMENT.write(deployment))
    services = file.data["services"]
    if has_short_forms:
        file.try_all({name: _propose_short_forms(name, services) for name in services})
        file.compact()
        services = file.data["services"]
        file.try_all({name: _propose_urls(name, services) for name in services})
        if "expand" in file.data:
            file.attempt([_Trial("", (_Change(file.data, "expand", _OMITTED),))])
    for _ in range(_MAX_PASSES):
        services = file.data["services"]
        file.try_all({name: _propose_omissions(name, service, "") for name, service in services.items()})
        if not file.compact():
            break
    return file.data


def dump_editable(
    deployment: Deployment, form: Literal["yaml", "json"] = "yaml", *, has_short_forms: bool = False
) -> str:
    """Return the result of `make_editable` as text."""
    file = make_editable(deployment, has_short_forms=has_short_forms)
    if form == "json":
        return escape(json.dumps(file, ensure_ascii=False, indent=2)) + "\n"
    return write_plain(file, is_short=True)


class _File:
    """A file that accepts only changes with which it keeps its meaning. `meaning`: the file with all its values."""

    def __init__(self, data: dict[str, Any], meaning: Any) -> None:
        self.data: dict[str, Any] = _without_omitted(data)
        self._meaning = meaning
        self._is_changed = False

    def compact(self) -> bool:
        """Drop the omitted entries. Return whether the file has changed since the previous call."""
        was_changed, self._is_changed = self._is_changed, False
        self.data = _without_omitted(self.data)
        return was_changed

    def try_all(self, proposals: dict[str, Iterator[_Trial]]) -> None:
        """Try one proposal of each service at a time, so that the number of parses does not grow with the services."""
        while trials := [trial for own in proposals.values() if (trial := next(own, None)) is not None]:
            self.attempt(trials)

    def attempt(self, trials: Sequence[_Trial]) -> None:
        """Apply the trials that change no meaning."""
        changes = [change for trial in trials for change in trial.changes]
        before = [_swap(change) for change in changes]
        differing = self._find_differing()
        if not differing:
            self._is_changed = True
            return
        for change in reversed(before):
            _swap(change)
        others = [trial for trial in trials if not {trial.service, trial.service + _RELEASE} & differing]
        if len(others) == len(trials) > 1:  # a trial has changed another service
            self.attempt(trials[: len(trials) // 2])
            self.attempt(trials[len(trials) // 2 :])
        elif 0 < len(others) < len(trials):
            self.attempt(others)

    def _find_differing(self) -> set[str]:
        """Return the services that have a mistake or another meaning; "" stands for the rest of the file."""
        parsed = parse(write_plain(_without_omitted(self.data), is_short=True), source="", limits=SpecLimits())
        if parsed.deployment is None:
            return {found[1] if (found := _SERVICE_IN_PATH.match(error.path)) else "" for error in parsed.errors}
        read: Any = DEPLOYMENT.write(parsed.deployment)
        if read == self._meaning:
            return set()
        return {name for name, own in self._meaning["services"].items() if read["services"].get(name) != own} or {""}


def _swap(change: _Change) -> _Change:
    """Apply the change, and return the change that undoes it."""
    parent, key, value = change
    before = parent.get(key, _OMITTED) if isinstance(parent, dict) else parent[key]
    parent[key] = value
    return _Change(parent, key, before)


def _without_omitted(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_omitted(item) for key, item in value.items() if item is not _OMITTED}
    if isinstance(value, list):
        return [_without_omitted(item) for item in value if item is not _OMITTED]
    return value


def _propose_omissions(service: str, parent: Any, field: str) -> Iterator[_Trial]:
    """Yield the omission of each entry, and those of its parts if the entry had to stay."""
    is_map = isinstance(parent, dict)
    for key in list(parent) if is_map else range(len(parent)):
        if key in _NEVER_DERIVED or (field == "env" and key not in _DERIVED_VARIABLES):
            continue
        if is_map or field in _DERIVED_ITEMS:
            yield _Trial(service, (_Change(parent, key, _OMITTED),))
        if isinstance(parent[key], dict | list):
            yield from _propose_omissions(service, parent[key], str(key))


def _propose_short_forms(name: str, services: dict[str, Any]) -> Iterator[_Trial]:
    if services[name] is _OMITTED:
        return
    for key, engine in ENGINES.items():
        if engine.password in services[name].get("env", {}) and (version := _find_version(key, services[name])):
            yield _Trial(name, (_Change(services, name, {key: version, **services[name]}),))
    job = services.get(name + _RELEASE)
    if isinstance(job, dict) and (args := job.get("command", {}).get("args")):
        yield _Trial(name, (_Change(services[name], "release", args), _Change(services, name + _RELEASE, _OMITTED)))


def _find_version(key: str, service: dict[str, Any]) -> int | str:
    """Return the version that the service's image names; empty: none."""
    repository, _, tag = service["image"].get("name", "").partition("@")[0].rpartition("/")[2].partition(":")
    if key == "postgres" and repository != key and (found := _POSTGRES_IN_TAG.search(tag)):
        tag = found[1]
    return int(tag) if tag.isdecimal() else str(tag)


def _propose_urls(name: str, services: dict[str, Any]) -> Iterator[_Trial]:
    """Yield `${URL:DATABASE}` for each variable and file that has the URL or the password of a database line."""
    service = services[name]
    places = [(service["env"], variable) for variable in service.get("env", {})]
    places += [(file, "content") for file in service.get("files", ()) if "content" in file]
    for other, database in services.items():
        if other == name or (address := _find_address(other, database)) is None:
            continue
        for parent, key in places:
            if (text := _refer_to(address, parent[key])) != parent[key]:
                yield _Trial(name, (_Change(parent, key, text),))


def _find_address(name: str, service: dict[str, Any]) -> Address | None:
    engine = next((engine for key, engine in ENGINES.items() if key in service), None)
    if engine is None:
        return None
    env = service["env"]
    ports = (one["port"] for one in service.get("endpoints", ()) if one["name"] == engine.endpoint)
    user, database = env.get(engine.user, "default"), env.get(engine.database, "0")
    return Address(engine.scheme, name, str(next(ports, engine.port)), user, env[engine.password], database)


def _refer_to(address: Address, text: str) -> str:
    def write(url: re.Match[str]) -> str:
        return f"${{URL:{address.host}}}" if url[1] == address.scheme else f"${{URL:{address.host}:{url[1]}}}"

    if text.startswith("${") and text == address.part("password"):
        return f"${{URL:{address.host}.password}}"
    return re.sub(_SCHEME + re.escape(address.url().removeprefix(address.scheme)), write, text)
