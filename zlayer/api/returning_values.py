"""Refuses a deploy that would give a program a key or password which an operator has replaced.

It compares values, not names, after the stored variables are applied. So it also finds a value under another name, or
in a new place. A place that has the value already, and a value that an operator has stored, do not count.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple
from urllib.parse import unquote

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.base.redact import is_secret_name
from zlayer.control.admission.senders import Submission
from zlayer.control.secrets.insertions_core import hash_value, list_given_values, list_uses, list_words
from zlayer.control.secrets.secrets_core import is_superseded
from zlayer.convert.password_secrets import list_secrets, list_texts
from zlayer.convert.script_passwords import find_known, is_distinctive
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.security.insertions import Insertions, Part, read_piece
from zlayer.model.security.secrets import SecretRecord, StoredVariable
from zlayer.model.security.variables import VariableOwner
from zlayer.model.storage.roles import treatment_of

_Kept = Mapping[str, Mapping[int, str]]  # values by secret and version


class _Text(NamedTuple):
    """A text that a program gets."""

    place: str
    text: str
    is_secret: bool


async def check_returning_values(
    deps: ServerDeps, spec: Deployment, submission: Submission, sent: Mapping[str, str]
) -> None:
    """Raise ConflictError if a replaced value would return. `sent`: the values of secrets that the deploy stores."""
    owner = VariableOwner.of(spec)
    own = {name: one for name, one in deps.admission.read_secrets().items() if one.may_use == (owner.grantee,)}
    if not treatment_of(spec).has_own_settings or not any(map(_has_replaced, own.values())):
        return
    before, after = deps.admission.preview_variables(spec, submission)
    kept = {name: await _read_texts(deps, name) for name in own}
    running = [one for service in (before.services if before else {}).values() for one in _list_running(service, kept)]
    given = {name: kept[name].get(one.version, "") for name, one in own.items() if one.version in one.deployed}
    given |= sent
    texts = [one for service in after.services.values() for one in _list_given(service, given)]
    insertions = (submission.origins.insertions if submission.origins else None) or Insertions()
    candidates = {value for values in kept.values() for value in values.values()} | set(sent.values())
    for name, uses in list_uses(spec, insertions).items():
        candidates.update(list_given_values(uses, name, lambda secret: given.get(secret, "")))
    replaced = _find_replaced(owner, own, kept, candidates)
    for service in before.services.values() if before else ():  # an operator may have returned to a value
        for name in service.secrets.keys() & own.keys():
            if own[name].version not in own[name].deployed:
                replaced.pop(kept[name].get(own[name].version, ""), None)
    for name, value in sent.items():  # the secret's own rules have accepted it, as for a return to the file's default
        if value in replaced and replaced[value].name == name:
            del replaced[value]
    successors = {kept[one.name].get(one.version, "") for one in replaced.values()}
    longer = [new for new in successors if new not in replaced and any(old in new for old in replaced)]
    present = set(_find_values(running, replaced, longer))
    if found := [pair for pair in _find_values(texts, replaced, longer) if pair not in present]:
        value = found[0][1]
        raise _refuse(owner, replaced[value], [place for place, other in found if other == value])


def _has_replaced(secret: SecretRecord) -> bool:
    if secret.variable is not None:
        return secret.variable.is_set and _is_key(secret.variable)
    return any(is_superseded(secret, version, ()) for version in secret.deployed)


def _is_key(variable: StoredVariable) -> bool:
    return is_secret_name(variable.name) or bool(variable.reach and variable.reach.secrets)


async def _read_texts(deps: ServerDeps, secret: str) -> dict[int, str]:
    values = await deps.secrets.read_values(secret)
    return {version: value.decode(errors="replace") for version, value in values.items()}


def _find_replaced(
    owner: VariableOwner, own: Mapping[str, SecretRecord], kept: _Kept, candidates: set[str]
) -> dict[str, SecretRecord]:
    """Return each replaced value with the secret that has its successor. A stored variable has only hashes of the
    senders' values, so those are looked for among the `candidates`."""
    replaced: dict[str, SecretRecord] = {}
    for secret in sorted(filter(_has_replaced, own.values()), key=lambda one: one.variable is not None):
        values = kept[secret.name]
        former = {value for version, value in values.items() if is_superseded(secret, version, ())}
        if secret.variable is not None and owner.owns(secret.variable) and (hashes := set(secret.variable.former)):
            former |= {value for value in candidates if hash_value(secret.name, value) in hashes}
        for value in sorted(former - {"", values.get(secret.version)}):
            replaced.setdefault(value, secret)
    return replaced


def _list_running(service: Service, kept: _Kept) -> Iterator[_Text]:
    values = {name: kept[name].get(version, "") for name, version in service.secrets.items() if name in kept}
    return _list_given(service, values)


def _list_given(service: Service, secrets: Mapping[str, str]) -> Iterator[_Text]:
    """Yield the texts of a service. `secrets`: the values of those that count."""
    places = {f"{key} of {service.name}": _split(text) for key, text in service.env.items()}
    places |= {f"{key} of {service.name}": one.list_pieces() for key, one in service.replaced.items()}
    for file in service.files:
        pieces = [Part(secret=file.secret)] if file.secret else _split(file.content or "")
        places[f"the file {file.target} of {service.name}"] = pieces
    for field in ("command", "health", "init", "labels"):
        found = list_texts(msgspec.json.decode(msgspec.json.encode(getattr(service, field))))
        places[f"`{field}` of {service.name}"] = [Part(text=text) for _, text in found]
    for place, pieces in places.items():
        for piece in pieces:
            yield _Text(place, read_piece(piece, lambda secret: secrets.get(secret, "")), bool(piece.secret))


def _split(text: str) -> list[Part]:
    names = list_secrets(text)
    for name in names:
        text = text.replace(f"${{S:{name}}}", " ").replace(f"$S:{name}", " ")
    return [Part(text=text.replace("$$", "$")), Part(text=text), *(Part(secret=name) for name in names)]


def _find_values(
    texts: list[_Text], replaced: Mapping[str, SecretRecord], longer: list[str]
) -> Iterator[tuple[str, str]]:
    """Yield each place with a replaced value that it has. A common word counts only as the whole value of a secret.

    `longer`: present values that contain a replaced one.
    """
    distinctive = set(filter(is_distinctive, replaced))
    for one in texts:
        for text in dict.fromkeys((one.text, unquote(one.text))):
            if one.is_secret and text in replaced:
                yield one.place, text
            for start, end in find_known(text, [*distinctive, *longer]):
                if text[start:end] in distinctive and not text[end : end + 1].isalnum():
                    yield one.place, text[start:end]


def _refuse(owner: VariableOwner, secret: SecretRecord, places: list[str]) -> ConflictError:
    variable = secret.variable
    if variable is None:
        what, back = f"the secret {secret.name}", f"secret rotate {secret.name}"
    elif variable.reach is not None and variable.reach.is_fixed:
        what, back = variable.name, f"secret rm {secret.name}"
    else:
        what, back = variable.name, f"env set {owner.words} {variable.name}"
    return ConflictError(
        f"your project has a former value of {what}, which an operator has replaced",
        why=f"{list_words(places)} would get it back",
        fix=f"write the present value in .env, or wherever you have it. To return to the former one: zlayer {back}",
    )
