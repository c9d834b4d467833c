"""Compares two deployments field by field, with the field names of deployment files. Pure; shows no passwords.

Values without a field in the file have their own names: `image` for the digest of a tag, `secrets.NAME` for the version
of a secret, `variables.NAME` for a variable of `zlayer env`, `restarts`.
"""

import json
from collections.abc import Iterator
from typing import TypeAlias

import msgspec

from zlayer.base.redact import HIDDEN, hide_fields, hide_options, is_secret_name
from zlayer.base.units import format_duration
from zlayer.model.deployment import Deployment, ImageSpec, Service, env_source
from zlayer.model.plan import ChangeKind, FieldChange, ServiceVariables
from zlayer.model.previews import PreviewPolicy
from zlayer.spec.fields_service import DEPLOYMENT

_Fields: TypeAlias = dict[str, tuple[str, str]]  # path → (complete text, text without secrets)

_NAMES = ("name", "target", "id", "service", "path")  # keys that identify the entries of a list
_LISTS = ("endpoints", "volumes", "files", "depends", "devices", "extra_hosts")
_MAX_SHOWN_CHARS = 120


def differences(before: Deployment | None, after: Deployment) -> tuple[FieldChange, ...]:
    """Return the added, changed and removed fields. For a new service, return those that differ from the defaults."""
    old = before.services if before is not None else {}
    found: list[FieldChange] = []
    for name in sorted(old.keys() | after.services.keys()):
        place, was, now = f"services.{name}", old.get(name), after.services.get(name)
        if now is None:
            found.append(FieldChange(field=place, kind="remove"))
        elif was is None:
            found.append(FieldChange(field=place, kind="add"))
            usual = Service(name=name, image=ImageSpec(name=""), rtype=now.rtype)
            written = _compare(_fields_beside(usual, now), _fields(now), place)
            found += [msgspec.structs.replace(one, kind="add", before="") for one in written if one.kind != "remove"]
        elif was != now:
            found += _compare(_fields_beside(was, now), _fields_beside(now, was), place)
    if before is not None and before.previews != after.previews:
        found += _compare(_preview_fields(before.previews), _preview_fields(after.previews), "environments")
    return tuple(found)


def describe_variables(service: Service) -> ServiceVariables:
    """Return the service's variables as `differences` shows them, and the names of its secrets."""
    texts = service.container_env | {name: one.describe() for name, one in service.replaced.items()}
    env = {name: _shown(("env", name), value, value) for name, value in sorted(texts.items())}
    return ServiceVariables(env=env, secrets=dict(sorted(service.secrets.items())))


def _preview_fields(policy: PreviewPolicy | None) -> _Fields:
    found: _Fields = {}
    if policy is not None:
        fields = msgspec.to_builtins(policy) | {"allow": list(policy.allow)}
        fields["keep"] = format_duration(fields.pop("keep_s"))
        _flatten(fields, ("preview",), found)
    return found


def _fields_beside(service: Service, other: Service) -> _Fields:
    """Return the service's fields, and the defaults of list entries that only `other` has, so that these do not count
    as differences."""
    more: dict[str, object] = {}
    padding: list[str] = []
    news = ["rtype"] if service.image.name == "" and other.rtype != "service" else []
    for name in _LISTS:
        own: tuple[msgspec.Struct, ...] = getattr(service, name)
        known = {_key(one) for one in own}
        added = [one for one in getattr(other, name) if _key(one) not in known]
        more[name] = (*own, *map(_keep_required_fields, added))
        news += [
            f"{name}[{_key(one)[1]}].{field}" for one in added for field in _required(one) if field != _key(one)[0]
        ]
        padding += [f"{name}[{_key(one)[1]}]" for one in added]
    fields = _fields(msgspec.structs.replace(service, **more))
    return {
        path: (text, "" if path.startswith(tuple(padding)) else shown)
        for path, (text, shown) in fields.items()
        if path not in news
    }


def _key(entry: msgspec.Struct) -> tuple[str, object]:
    return next((name, value) for name in _NAMES if (value := getattr(entry, name, None)) is not None)


def _required(entry: msgspec.Struct) -> list[str]:
    return [field.name for field in msgspec.structs.fields(entry) if field.required]


def _keep_required_fields(entry: msgspec.Struct) -> msgspec.Struct:
    name, value = _key(entry)
    return type(entry)(**{**{field: getattr(entry, field) for field in _required(entry)}, name: value})


def _compare(before: _Fields, after: _Fields, place: str) -> Iterator[FieldChange]:
    for path in dict.fromkeys((*after, *before)):
        (was, was_shown), (now, now_shown) = before.get(path, ("", "")), after.get(path, ("", ""))
        if was != now:
            kind: ChangeKind = "change" if was_shown and now_shown else "add" if now_shown else "remove"
            # A new or removed reference to a secret already appears as a change of `env` or `files`.
            if kind == "change" or not path.startswith("secrets."):
                yield FieldChange(field=f"{place}.{path}", kind=kind, before=was_shown, after=now_shown)


def _fields(service: Service) -> _Fields:
    written = DEPLOYMENT.write(Deployment(name="-", services={service.name: service}))
    found: _Fields = {}
    _flatten(written["services"][service.name], (), found)  # type: ignore[index]
    if service.disposable == ():  # unlike other empty values, it differs from a missing field
        found["disposable"] = ("[]", "[]")
    if service.image.digest:
        found["image"] = (service.image.digest, service.image.digest)
    for name, version in service.secrets.items():
        found[f"secrets.{name}"] = (str(version), f"version {version}")
    for name in service.stored_variables:
        found[f"variables.{name}"] = ("stored",) * 2
    if service.restarts:
        found["restarts"] = (str(service.restarts),) * 2
    return found


def _flatten(value: object, path: tuple[str, ...], found: _Fields) -> None:
    """Add the single values inside `value` to `found`, by path. Empty values count as missing."""
    if isinstance(value, dict):
        for key, one in value.items():
            _flatten(one, (*path, str(key)), found)
    elif isinstance(value, list) and any(isinstance(one, dict) for one in value):
        for place, one in enumerate(value):
            _flatten(one, (*path[:-1], f"{path[-1]}[{_name(one, place)}]"), found)
    elif value not in (None, "", []):
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        found[".".join(path)] = (text, _shown(path, value, text))


def _name(entry: object, place: int) -> str:
    named = (entry.get(key) for key in _NAMES) if isinstance(entry, dict) else ()
    return next((one for one in named if isinstance(one, str)), str(place))


def _shown(path: tuple[str, ...], value: object, text: str) -> str:
    """Return a value without secrets, shortened to one line."""
    if path[0] == "env" and is_secret_name(path[-1]) and env_source(text)[0] == "text":
        return HIDDEN
    if path[0].startswith("files[") and path[-1] == "content":
        return f"{HIDDEN} ({len(text)} characters)"
    words = " ".join(str(one) for one in value) if isinstance(value, list) else text
    shown = hide_options(words)
    if path[0] in ("env", "command"):
        shown = hide_fields(shown)
    return shown if len(shown) <= _MAX_SHOWN_CHARS else f"{shown[:_MAX_SHOWN_CHARS]}{HIDDEN} ({len(words)} characters)"
