"""Decides what `zlayer env set` does with a name that a compose project inserts as `${NAME}`. Pure.

If the name has its own secret, that secret changes, and a stored variable stays in reserve. Otherwise the stored
variable replaces the name in each entry of `env`. The change is refused if any place would keep the old value.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import quote

from zlayer.control.secrets.insertions_core import Use, can_build, describe_place, is_in_reserve, list_words
from zlayer.control.secrets.variable_state_core import SecretChoice, VariableState
from zlayer.control.secrets.variables_core import list_default_services
from zlayer.convert.password_secrets import COMMAND_VARIABLE, list_secrets
from zlayer.errors import ConflictError, InvalidError, NotServedError
from zlayer.model.deployment import Service, env_source
from zlayer.model.security.insertions import Part, Place, Reach, Replacement
from zlayer.model.security.secrets import SecretRecord, StoredVariable

REPEAT = "repeat this command"
_PROTECT = f"; then {REPEAT}, so that no ship brings the old value back"
_MARK = "\0"  # stands for the value
_IN_USERINFO = rf"://[^/?#\s]*{_MARK}[^/?#\s]*@"
_LOGIN = re.compile(r"(?i)^\w*(?:pass|pwd|url|uri|dsn|conn)|^a file|^`")  # matches a result of `_list_other_users`
_ENDS_USERINFO = re.compile(r"[/?#@\s]")


def choose_inserted(state: VariableState, name: str, value: str, services: Sequence[str]) -> SecretChoice | None:
    """Return where the value is stored; None: no concerned service inserts the name. `services`: as the user named.

    Raises ConflictError, InvalidError, NotServedError.
    """
    stored = state.find_stored(name)
    wanted = tuple(sorted(set(services))) or (stored.services if stored is not None else ())
    uses = [use for use in state.uses.get(name, ()) if not wanted or use.service.name in wanted]
    places = [place for place in state.list_places(name) if not wanted or place.service in ("", *wanted)]
    if not uses and not places:
        return None
    if fixed := [place for place in places if not place.secret]:
        return _choose_fixed(state, name, fixed)
    if needed := _list_needed_secrets(name, uses, places):
        if name in state.shipped and _is_shared(state, name, needed):
            warning = f"{name} has this value already. From now on, no ship brings a former one back"
            return SecretChoice(secret=needed[0], further=tuple(needed[1:]), is_confirmed=True, warning=warning)
        _check_not_shared(state, name, needed, uses)
        return _choose_own(state, name, value, needed, wanted)
    is_only_stored = stored is not None and not is_in_reserve(stored, state.uses)
    if not is_only_stored and (own := _find_own_secret(state, name, value, wanted)):
        return _choose_own(state, name, value, [own], wanted)
    return _choose_stored(state, name, value, uses, wanted)


def choose_unrecorded(state: VariableState, name: str) -> SecretChoice | None:
    """Like `choose_inserted`, for a revision from a sender of release 0.6.0 or earlier. Its origins show that a name is
    inserted, but not where. Raises ConflictError."""
    for origins in state.origins.values():
        if origins.insertions is not None or not origins.compose_file or name in state.uses:
            continue
        in_files = [values[name] for values in origins.files.values() if values.get(name) is not None]
        template = origins.secrets.get(name) or next(iter(in_files), "") or ""
        own = re.fullmatch(r"\$\{S:([^}]+)\}", template)
        if own is not None and _is_owners(state, own[1]):
            users = [service.name for service in state.services if own[1] in service.secret_places]
            warning = (
                f"{name} is the secret {own[1]}, which changes for {list_words(users)}. If another secret has it "
                "inside, such as a DSN, that one follows with the next `zlayer ship`"
            )
            return SecretChoice(secret=own[1], warning=warning)
        if template or in_files or name in (*origins.unset, *origins.arguments):
            raise ConflictError(
                f"{name} is not changed: the compose project inserts it, and its last deploy has not recorded where",
                why="that deploy came from zlayer 0.6.0 or earlier",
                fix="type zlayer ship once in the project's folder, and then repeat this command",
            )
    return None


def find_left_secret(before: VariableState, after: VariableState, name: str) -> SecretRecord | None:
    """Return the secret with an operator's newest value of a name, if a deploy no longer gives it to that name."""
    uses = [*before.former_uses.get(name, ()), *before.uses.get(name, ())]
    own = [before.secrets[secret] for secret in _list_own_secrets(before, name, uses)]
    left = max(own, key=lambda secret: secret.changed_at, default=None)
    if left is None or not left.is_rotated or left.name in _list_own_secrets(after, name, after.uses[name]):
        return None
    record = before.secrets.get(before.owner.name_secret(name))
    if record is None:
        return left
    if record.variable is None or not before.owner.owns(record.variable):
        return None
    is_copy = record.variable.is_set and is_in_reserve(record.variable, before.uses)
    return left if is_copy or record.changed_at < left.changed_at else None


def _list_own_secrets(state: VariableState, name: str, uses: Iterable[Use]) -> list[str]:
    secrets = {part.secret for use in uses for part in use.find_parts(name)}
    return sorted(secret for secret in secrets if _is_owners(state, secret))


def _choose_fixed(state: VariableState, name: str, fixed: Sequence[Place]) -> SecretChoice:
    """A deploy must change these places. After that, the command protects a secret value against former ones."""
    own = _list_own_secrets(state, name, state.uses.get(name, ())) if state.can_insert else []
    if own and name in state.shipped:
        return SecretChoice(secret=own[0], reserve=describe_variable(state, name, (), own, is_fixed=True))
    protect = _PROTECT if own else ""
    raise _refuse_places(name, map(describe_place, fixed), "which only a deploy changes", protect)


def _list_needed_secrets(name: str, uses: Sequence[Use], places: Sequence[Place]) -> list[str]:
    """Return the secrets that must change, because a database, a command or a file gets the value by them."""
    needed = [place.secret for place in places]
    for use in uses:
        if not use.is_database_setting:
            continue
        secrets = [part.secret for part in use.find_parts(name)]
        if not all(secrets):
            raise InvalidError(
                f"{name} is not changed: {use.key} of the database {use.service.name} must be in the file",
                why="backups and upgrades read it there",
                fix=f"change {name} in .env, and type zlayer ship",
            )
        needed += secrets
    return list(dict.fromkeys(needed))


def _is_shared(state: VariableState, name: str, secrets: Sequence[str]) -> bool:
    """Return whether other variables of the owner, and only of the owner, have these secrets."""
    is_owners = all(_is_owners(state, secret) for secret in secrets)
    return is_owners and any(any(_list_other_users(state, name, secret)) for secret in secrets)


def _check_not_shared(state: VariableState, name: str, secrets: Sequence[str], uses: Sequence[Use]) -> None:
    """Raise ConflictError if other variables would change, too: equal values share a secret. If a variable with this
    very name is that secret, its clients' logins change with it, and are named."""
    for secret in secrets:
        if not _is_owners(state, secret):
            why = "it is granted to other deployments, too"
            raise ConflictError(f"{name} is the secret {secret}", why=why, fix=f"zlayer secret rotate {secret}")
        others = list(_list_other_users(state, name, secret))
        is_variable = any(_is_whole_variable(use, name, secret) for use in uses)
        if others and not (is_variable and all(map(_LOGIN.search, others))):
            raise ConflictError(
                f"{name} is not changed: it is the secret {secret}, as is {list_words(others)}",
                why="a database, command or file reads it, and variables with equal values share a secret",
                fix=f"to change them all: zlayer secret rotate {secret}; or change {name} and each copy of it in .env, "
                f"and ship{_PROTECT}",
            )


def _find_own_secret(state: VariableState, name: str, value: str, wanted: Sequence[str]) -> str:
    """Return the secret that has the sender's value of this name and nothing else, if changing it is enough."""
    uses = state.uses[name]
    parts = [part for use in uses for part in use.find_parts(name)]
    secrets = {part.secret for part in parts if part.secret}
    if len(secrets) != 1 or not any(part.is_given for part in parts):
        return ""
    secret = secrets.pop()
    if not _is_owners(state, secret) or any(_list_other_users(state, name, secret)):
        return ""
    if any(_is_whole_variable(use, name, secret) and (not wanted or use.service.name in wanted) for use in uses):
        return secret
    inserting = {use.service.name for use in uses}
    is_for_all = not wanted or (set(wanted) == inserting and not state.list_places(name))
    would_be_encoded = quote(value, safe="") != value and any(_is_in_userinfo(use, name) for use in uses)
    return secret if value and is_for_all and not would_be_encoded and all(part.secret for part in parts) else ""


def _choose_own(
    state: VariableState, name: str, value: str, secrets: Sequence[str], wanted: Sequence[str]
) -> SecretChoice:
    """Entries that insert the name without its secret follow that secret: see `insertions_core.find_rotated`."""
    first, *further = secrets
    uses = state.uses.get(name, ())
    following = [use for use in uses if any(part.secret not in secrets for part in use.find_parts(name))]
    _check_entries(state, name, value, [use for use in following if not use.is_database_setting])
    reserve = describe_variable(state, name, wanted, secrets) if uses and state.can_insert else None
    if reserve is None and state.find_stored(name) is not None:
        further.append(state.owner.name_secret(name))
    services = {use.service.name for use in uses} | {place.service for place in state.list_places(name)}
    named = wanted or [use.service.name for use in uses if use.key == name] or services
    others = [*sorted(services.difference(named, [""])), *_list_other_users(state, name, first)]
    warning = f"{name} is the secret {first}, which changes for {list_words(others)}, too" if others else ""
    warning = ". ".join(filter(None, (warning, _describe_unreached(state, name, wanted))))
    return SecretChoice(secret=first, further=tuple(further), reserve=reserve, warning=warning)


def _choose_stored(
    state: VariableState, name: str, value: str, uses: Sequence[Use], wanted: tuple[str, ...]
) -> SecretChoice:
    _check_entries(state, name, value, uses)
    return SecretChoice(
        secret=state.owner.name_secret(name),
        variable=describe_variable(state, name, wanted),
        warning=". ".join(_list_warnings(state, name, value, uses, wanted)),
    )


def describe_variable(
    state: VariableState, name: str, wanted: Sequence[str], secrets: Sequence[str] = (), *, is_fixed: bool = False
) -> StoredVariable:
    """Return the stored variable of an inserted name. `secrets`, `is_fixed`: see `Reach`."""
    owner, stored = state.owner, state.find_stored(name)
    inserting = sorted({use.service.name for use in state.uses[name] if not wanted or use.service.name in wanted})
    defaults = {key for spec in state.specs for key in list_default_services(spec, state.production, spec)}
    # The services that have the variable under its own name keep it
    is_plain = stored is not None and not (stored.reach and stored.reach.inserted_in)
    reach = Reach(
        inserted_in=() if is_plain else tuple(inserting),
        added=() if wanted else tuple(key for key in inserting if key not in defaults),
        secrets=tuple(secrets),
        is_fixed=is_fixed,
    )
    return StoredVariable(
        base=owner.base, environment=owner.environment, name=name, services=tuple(wanted), reach=reach
    )


def _check_entries(state: VariableState, name: str, value: str, uses: Sequence[Use]) -> None:
    """Raise unless the node can build each of these entries with the new value."""
    if uses and not state.can_insert:
        raise NotServedError(
            f"{name} cannot be inserted into {list_words(use.words for use in uses)} yet",
            why="some nodes of the cluster have an older release that does not support it",
            fix=f"change {name} in .env, and ship; to see which node to upgrade next: zlayer upgrade",
        )
    stuck = []
    for use in uses:
        present = use.service.replaced.get(use.key, Replacement(parts=use.parts))
        new = Replacement(parts=use.parts, stored=present.stored | {name: name}, rotated=present.rotated)
        if not all(can_build(new.list_pieces(empty), state.secrets) for empty in ((), () if value else (name,))):
            stuck.append(use.words)
    if stuck:
        raise _refuse_places(name, stuck, "whose other parts the server does not know")


def _list_warnings(
    state: VariableState, name: str, value: str, uses: Sequence[Use], wanted: Sequence[str]
) -> Iterator[str]:
    changed = {use.words for use in uses}
    inserting = {use.service.name for use in state.uses[name] if use.key == name}
    kept = [use.words for use in state.uses[name] if use.words not in changed]
    kept += [describe_place(place) for place in state.list_places(name)]
    kept += [f"{name} of {one.name}" for one in state.services if name in one.env and one.name not in inserting]
    for secret in sorted({part.secret for use in uses for part in use.find_parts(name) if part.is_given} - {""}):
        kept += _list_other_users(state, name, secret)
    if unreached := _describe_unreached(state, name, wanted):
        yield unreached
    if kept:
        yield f"{name} does not change in {list_words(kept)}"
    if _ENDS_USERINFO.search(value) and (urls := [use.words for use in uses if _is_in_userinfo(use, name)]):
        yield (
            f"{name} has a character that ends the login of the URL in {list_words(urls)}. As with Docker Compose, "
            "write it percent-encoded, such as %40 for @ and %2F for /"
        )


def _describe_unreached(state: VariableState, name: str, wanted: Sequence[str]) -> str:
    """Return a warning about the app's own services that do not insert the name, and so get nothing by default."""
    uses = state.uses.get(name, ())
    if wanted or state.find_stored(name) is not None or any(use.key == name for use in uses):
        return ""
    inserting = {use.service.name for use in uses}
    defaults = {key for spec in state.specs for key in list_default_services(spec, state.production, spec)}
    if others := sorted(defaults - inserting):
        return (
            f"the compose file does not give {name} to {list_words(others)}; if it is read there, add it to that file"
        )
    return ""


def _list_other_users(state: VariableState, name: str, secret: str) -> Iterator[str]:
    """Yield the variables and files that have a secret, and not because they insert this name."""
    own_places = {place.service for place in state.list_places(name) if place.secret == secret}
    recorded = {(id(use.service), use.key): use for found in state.uses.values() for use in found}
    for service in state.services:
        for key, text in service.env.items():
            use = recorded.get((id(service), key))
            if use is not None:
                is_other = _has_secret_elsewhere(use.parts, name, secret)
            else:
                is_own = key == name or (key.startswith(COMMAND_VARIABLE) and service.name in own_places)
                is_other = secret in list_secrets(text) and not is_own
            if is_other:
                yield f"{key} of {service.name}"
        if service.name not in own_places and _has_in_files(service, secret):
            yield f"a file of {service.name}"
    for origins in state.origins.values():
        for other, places in origins.insertions.places.items() if origins.insertions is not None else ():
            yield from (describe_place(place) for place in places if other != name and place.secret == secret)


def _has_secret_elsewhere(parts: Sequence[Part], name: str, secret: str) -> bool:
    for part in parts:
        if part.name == name:
            continue
        if _has_secret_elsewhere(part.value, name, secret) if part.name else part.secret == secret:
            return True
    return False


def _has_in_files(service: Service, secret: str) -> bool:
    return any(file.secret == secret or secret in list_secrets(file.content or "") for file in service.files)


def _is_whole_variable(use: Use, name: str, secret: str) -> bool:
    return use.key == name and env_source(use.service.env.get(name, "")) == ("secret", secret)


def _is_in_userinfo(use: Use, name: str) -> bool:
    pieces = Replacement(parts=use.parts, stored={name: _MARK}).list_pieces()
    return re.search(_IN_USERINFO, "".join(_MARK if one.secret == _MARK else one.text for one in pieces)) is not None


def _is_owners(state: VariableState, secret: str) -> bool:
    return secret in state.secrets and state.secrets[secret].may_use == (state.owner.grantee,)


def _refuse_places(name: str, places: Iterable[str], why: str, then: str = "") -> ConflictError:
    return ConflictError(
        f"{name} is not changed: {list_words(places)} would keep the old value",
        why=f"the compose project inserts it there, {why}",
        fix=f"change {name} in .env, and type zlayer ship{then}",
    )
