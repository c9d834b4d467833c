"""Compares the values of a deploy with former ones, for which it opens secrets. No answer has a value.

Only a sender's new value of an inserted name takes the place of a stored one, so that a colleague's old `.env` does not
bring a leaked key back.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.control.secrets.insertions_core import Use, hash_value, list_given_values, list_uses, recall_insertions
from zlayer.control.secrets.variable_state_core import VariableState
from zlayer.model.deployment import Deployment
from zlayer.model.origins import Origins
from zlayer.model.security.insertions import list_pieces
from zlayer.model.security.secrets import SecretRecord
from zlayer.model.security.variables import VariableOwner

MAX_FORMER = 32  # hashes in a variable's record

_Values = Mapping[str, Mapping[int, bytes]]  # by secret and version


async def hash_former_values(
    deps: ServerDeps, state: VariableState, name: str, changed: Mapping[str, str] | None = None
) -> tuple[str, ...]:
    """Return `StoredVariable.former` with all values that senders have given a name, as far as they are kept.

    `changed`: the new values of secrets. The last sender's text is no new value with one of these inside, either.
    """
    secret = state.owner.name_secret(name)
    record = state.secrets.get(secret)
    known = record.variable.former if record is not None and record.variable is not None else ()
    values = await list_former_values(deps, state, name)
    for spec in state.specs if changed else ():
        values += await read_given(deps, spec, state.uses.get(name, ()), name, state.secrets, changed or {})
    return tuple(dict.fromkeys((*known, *(hash_value(secret, value) for value in values))))[-MAX_FORMER:]


async def list_former_values(deps: ServerDeps, state: VariableState, name: str) -> list[str]:
    """Return the kept values of a name: those of senders, and those of its own secrets."""
    uses = [*state.former_uses.get(name, ()), *state.uses.get(name, ())]
    kept = await _read_secrets(deps, uses, name)
    own = {part.secret for use in uses for part in use.find_parts(name) if part.is_given and part.secret}
    values = [value.decode(errors="replace") for one in sorted(own) for value in kept[one].values()]
    for use in uses:
        values += list_given_values([use], name, partial(_read_version, kept, use.service.secrets))
    return values


async def list_replaced_values(deps: ServerDeps, state: VariableState, name: str) -> list[str]:
    """Return the senders' values of a name in the revisions that have an older version of its secret. A value that a
    rollback has dropped is not among them."""
    uses = [
        use
        for use in state.former_uses.get(name, ())
        for secret in _list_secrets(use, name) & state.secrets.keys()
        if use.service.secrets.get(secret, 0) < state.secrets[secret].version
    ]
    kept = await _read_secrets(deps, uses, name)
    reads = ((use, partial(_read_version, kept, use.service.secrets)) for use in uses)
    return [value for use, read in reads for value in list_given_values([use], name, read)]


async def read_given(
    deps: ServerDeps,
    spec: Deployment,
    uses: Sequence[Use],
    name: str,
    secrets: Mapping[str, SecretRecord],
    sent: Mapping[str, str],
) -> list[str]:
    """Return the values that a deploy gives a name. `sent`: the values of the secrets that it stores."""
    found = await _read_secrets(deps, uses, name)
    # Admission refuses a secret without a grant only later
    kept = {one: found[one] for one in found if one in secrets and secrets[one].lets_use(spec.key, spec.grantee)}
    versions = {one: secrets[one].version for one in kept} | dict.fromkeys(sent, 0)
    kept |= {one: {0: value.encode()} for one, value in sent.items()}
    return [value for value in list_given_values(uses, name, partial(_read_version, kept, versions)) if value]


async def read_secret(deps: ServerDeps, secret: str, version: int) -> str:
    """Return one version of a secret; empty if it is not kept."""
    return (await deps.secrets.read_values(secret)).get(version, b"").decode(errors="replace")


async def has_value(deps: ServerDeps, state: VariableState, name: str, value: str) -> bool:
    """Return whether the last sender has given an inserted name this value."""
    uses = state.uses.get(name, [])
    kept = await _read_secrets(deps, uses, name)
    reads = ((use, partial(_read_version, kept, use.service.secrets)) for use in uses)
    given = {one for use, read in reads for one in list_given_values([use], name, read)}
    return (given or await _read_places(deps, state, name)) == {value}


async def is_running(deps: ServerDeps, state: VariableState, name: str, value: str) -> bool:
    """Return whether the services have this value of an inserted name, or may have it: a build's values are unknown."""
    if name in state.uses or any(place.secret for place in state.list_places(name)):
        return await has_value(deps, state, name, value)
    if all(place.field == "build" for place in state.list_places(name)):
        return True
    return msgspec.json.encode(value)[1:-1] in msgspec.json.encode(state.services)


async def _read_places(deps: ServerDeps, state: VariableState, name: str) -> set[str]:
    """Return the values that commands and files get for a name by secrets."""
    secrets = {place.secret for place in state.list_places(name)}
    used = {pair for service in state.services for pair in service.secrets.items() if pair[0] in secrets}
    return {await read_secret(deps, secret, version) for secret, version in used}


async def find_overridden(
    deps: ServerDeps, spec: Deployment, origins: Origins | None, sent: Mapping[str, str]
) -> tuple[str, ...]:
    """Return `Deployment.overridden` for a deploy. `sent`: the values of the secrets that it stores."""
    owner, record = VariableOwner.of(spec), deps.admission.find_record(spec.key)
    secrets = deps.admission.read_secrets()
    recorded = origins.insertions if origins is not None else None
    if recorded is None:
        recorded = recall_insertions(record.spec if record is not None else None, secrets)
    overridden = []
    for name, uses in list_uses(spec, recorded).items():
        stored = secrets.get(owner.name_secret(name))
        if stored is None or stored.variable is None or not stored.variable.is_set:
            continue
        given = {hash_value(stored.name, value) for value in await read_given(deps, spec, uses, name, secrets, sent)}
        own = (await deps.secrets.read_values(stored.name)).values()
        if given.difference(stored.variable.former, (hash_value(stored.name, one.decode()) for one in own)):
            overridden.append(name)
    return tuple(sorted(overridden))


async def warn_of_former_hosts(deps: ServerDeps, spec: Deployment) -> tuple[str, ...]:
    """Return a warning for each variable that names a host which this deploy gives up."""
    record = deps.admission.find_record(spec.key)
    hosts = _list_hosts(record.spec) - _list_hosts(spec) if record is not None else set()
    if record is None or not hosts:
        return ()
    pattern = re.compile(rf"(?<![\w.@-])(?:{'|'.join(map(re.escape, sorted(hosts)))})(?!\.?[\w-])", re.IGNORECASE)
    stale: dict[str, None] = {}
    for name, service in spec.services.items():
        running = record.spec.services.get(name, service)
        texts = {key: text for key, text in service.env.items() if key not in running.replaced}
        for key, secret in running.stored_variables.items():
            value = (await deps.secrets.read_values(secret)).get(running.secrets[secret], b"")
            texts.setdefault(key, value.decode(errors="replace"))
        stale |= dict.fromkeys(key for key, text in texts.items() if pattern.search(text))
    words = VariableOwner.of(spec).words
    return tuple(
        f"{key} names a host that {spec.name} no longer serves. Change it in the project's files, or if it is stored: "
        f"zlayer env set {words} {key}"
        for key in stale
    )


def _list_hosts(spec: Deployment) -> set[str]:
    return {host for service in spec.services.values() for endpoint in service.endpoints for host in endpoint.hosts}


def _list_secrets(use: Use, name: str) -> set[str]:
    return {piece.secret for piece in list_pieces(use.find_parts(name)) if piece.secret}


async def _read_secrets(deps: ServerDeps, uses: Iterable[Use], name: str) -> dict[str, dict[int, bytes]]:
    secrets = {secret for use in uses for secret in _list_secrets(use, name)}
    return {secret: await deps.secrets.read_values(secret) for secret in sorted(secrets)}


def _read_version(kept: _Values, versions: Mapping[str, int], secret: str) -> str:
    return kept.get(secret, {}).get(versions.get(secret, 0), b"").decode(errors="replace")
