"""Keeps a deploy from bringing back a value that an operator has replaced in an inserted name's own secret.

That secret is named after a variable, so an edit of the compose file can give the name another one, with the sender's
former value. The name's stored variable then gets the operator's value. A place that no stored value reaches refuses.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.api.former_values import hash_former_values, list_replaced_values, read_given, read_secret
from zlayer.base.redact import is_secret_name
from zlayer.control.secrets.inserted_changes_core import describe_variable, find_left_secret
from zlayer.control.secrets.insertions_core import describe_place, hash_value, is_in_reserve, list_words
from zlayer.control.secrets.secrets import StagedSecret
from zlayer.control.secrets.secrets_core import is_superseded
from zlayer.control.secrets.variable_state_core import VariableState
from zlayer.convert.script_passwords import may_be_key
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment
from zlayer.model.origins import Origins
from zlayer.model.security.variables import VariableOwner
from zlayer.model.storage.roles import treatment_of


async def keep_replaced_values(
    deps: ServerDeps, spec: Deployment, origins: Origins | None, sent: Mapping[str, str]
) -> dict[str, StagedSecret]:
    """Return the variables that a deploy stores, by name. `sent`: its values of secrets. Raises ConflictError."""
    if (states := _read_states(deps, spec, origins)) is None:
        return {}
    before, after = states
    staged = {}
    for name in after.uses:
        await _check_fixed_places(deps, before, after, name, sent)
        if (secret := await _stage_left_value(deps, before, after, name, sent)) is not None:
            staged[name] = secret
    return staged


async def check_senders_keys(
    deps: ServerDeps, spec: Deployment, origins: Origins | None, sent: Mapping[str, str], protected: Collection[str]
) -> None:
    """Raise ConflictError if the secrets that a deploy stores have a key which another sender has replaced.

    It also finds a key that is only a part of a secret. `protected`: see `keep_replaced_values`.
    """
    if not sent or (states := _read_states(deps, spec, origins)) is None:
        return
    before, after = states
    for name in filter(is_secret_name, sorted(after.uses.keys() & before.uses.keys())):
        has_stored_value = before.find_stored(name) is not None and name not in before.specs[0].overridden
        is_fixed = name in after.find_insertions(spec).fixed  # `record_replaced` has checked it
        if has_stored_value or is_fixed or name in protected:
            continue
        present = await read_given(deps, before.specs[0], before.uses[name], name, before.secrets, {})
        changed = set(await read_given(deps, spec, after.uses[name], name, after.secrets, sent)).difference(present)
        changed = set(filter(may_be_key, changed))
        if present and changed and changed.intersection(await list_replaced_values(deps, before, name)):
            raise ConflictError(
                f"your {name} has a former value, which a later deploy has replaced",
                why=f"{list_words(use.words for use in after.uses[name])} would get it back",
                fix=f"write the present value in .env. For the former one: zlayer env set {after.owner.words} {name}",
            )


async def check_senders_secrets(
    deps: ServerDeps, spec: Deployment, before: Origins | None, asked: Origins | None, sent: Mapping[str, str]
) -> None:
    """Raise ConflictError if a sender's variable would give a secret a key that a later deploy has replaced.

    This also holds after the secret was out of use. The last given key may replace a default of the project's files.
    """
    record, secrets = deps.admission.find_record(spec.key), deps.admission.read_secrets()
    running = {name for service in record.spec.services.values() for name in service.secrets} if record else set()
    defaults = running - (before or Origins()).given_secrets
    for name in sorted((asked or Origins()).given_secrets & sent.keys() & secrets.keys()):
        kept = await deps.secrets.read_values(name)
        equal = [version for version, value in kept.items() if value == sent[name].encode()]
        newest = secrets[name].version - 1 if name in defaults else secrets[name].version
        if equal and max(equal) < newest and may_be_key(sent[name]):
            raise ConflictError(
                f"your project has a former value of the secret {name}, which a later deploy has replaced",
                why="that value may have leaked; nothing was deployed",
                fix=f"write the present value in .env. For the former one: zlayer secret rotate {name}",
            )


def _read_states(
    deps: ServerDeps, spec: Deployment, origins: Origins | None
) -> tuple[VariableState, VariableState] | None:
    """Return the variables of a deployed compose project before and after a deploy."""
    record = deps.admission.find_record(spec.key)
    if origins is None or origins.insertions is None or record is None or record.deleting:
        return None
    if not treatment_of(record.spec).has_own_settings or VariableOwner.of(record.spec) != VariableOwner.of(spec):
        return None
    before = deps.admission.read_variables(spec.name, "")
    after = msgspec.structs.replace(before, specs=[spec], origins={spec.key: origins})
    return (before, after) if before.can_insert else None


async def _stage_left_value(
    deps: ServerDeps, before: VariableState, after: VariableState, name: str, sent: Mapping[str, str]
) -> StagedSecret | None:
    if (left := find_left_secret(before, after, name)) is None:
        return None
    secret, kept = after.owner.name_secret(name), await deps.secrets.read_values(left.name)
    replaced = [kept[version].decode(errors="replace") for version in kept if is_superseded(left, version, ())]
    given = await _hash_given(deps, after, name, sent)
    if not given or not given <= {hash_value(secret, value) for value in replaced} or left.version not in kept:
        return None
    stored = before.find_stored(name)
    wanted: Sequence[str] = stored.services if stored is not None else ()
    variable = msgspec.structs.replace(
        describe_variable(after, name, wanted, [left.name]), former=await hash_former_values(deps, before, name)
    )
    value = kept[left.version].decode()
    return await deps.secrets.stage_variable(secret, value, variable, after.owner.grantee, deps.data.passwords.check)


async def _check_fixed_places(
    deps: ServerDeps, before: VariableState, after: VariableState, name: str, sent: Mapping[str, str]
) -> None:
    stored, fixed = after.find_stored(name), [place for place in after.list_places(name) if not place.secret]
    if stored is None or stored.reach is None or not (stored.reach.secrets or is_secret_name(name)):
        return
    if not stored.reach.is_fixed:  # a place that has kept the value, as after `--service`, gets nothing back
        fixed = [place for place in fixed if place not in before.list_places(name)]
    if not fixed:
        return
    secret = after.owner.name_secret(name)
    present = hash_value(secret, await read_secret(deps, secret, after.secrets[secret].version))
    if (await _hash_given(deps, after, name, sent) - {present}).intersection(stored.former):
        is_copy = is_in_reserve(stored, after.uses)
        removal = f"secret rm {secret}" if is_copy else f"env rm {after.owner.words} {name}"
        if not stored.reach.is_fixed:
            removal = f"env set {after.owner.words} {name}"
        raise ConflictError(
            f"your {name} has a former value, which `zlayer env set` has replaced",
            why=f"{list_words(map(describe_place, fixed))} would get it back",
            fix=f"write the present value in .env. To return to the former one: zlayer {removal}",
        )


async def _hash_given(deps: ServerDeps, after: VariableState, name: str, sent: Mapping[str, str]) -> set[str]:
    given = await read_given(deps, after.specs[0], after.uses[name], name, after.secrets, sent)
    return {hash_value(after.owner.name_secret(name), value) for value in given}
