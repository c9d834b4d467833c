"""Checks a request that changes variables, and chooses the secret for each name. Pure. No message has a value.

A name that the user has typed is refused if it cannot be stored. A line of a pasted `.env` is skipped with a warning.
"""

import re
from collections.abc import Mapping

import msgspec

from zlayer.base.redact import is_secret_name
from zlayer.control.secrets.inserted_changes_core import REPEAT
from zlayer.control.secrets.variable_changes_core import (
    check_environment,
    check_services,
    choose_removal,
    choose_secret,
)
from zlayer.control.secrets.variable_state_core import SecretChoice, VariableState
from zlayer.convert import Substitution, read_env_file
from zlayer.convert.apps.dotenv import BUILD_VARIABLE, HOW_TO_BUILD, read_dotenv, why_not_copied
from zlayer.convert.apps.variables import PUBLIC, REFERENCE
from zlayer.errors import ConflictError, InvalidError, TooLargeError, ZlayerError
from zlayer.model.previews import PREVIEW
from zlayer.model.security.secrets import MAX_SECRET_BYTES, describe_preview_readers, without_line_end
from zlayer.model.security.variables import VARIABLE_NAME, VariablesRequest

MAX_VARIABLES = 1000  # in one request; each takes up to three operations of its transaction
_ENVIRONMENT = re.compile(r"[a-z](?:[a-z0-9-]{0,18}[a-z0-9])?")  # as a key of `environments`
_UNDECODED = "\ufffd"  # replaces bytes that are not UTF-8
_NAME_RULE = "a name has up to 100 letters, digits and underscores, and starts with no digit"
_ONLY_BY_DEPLOY = "the compose project inserts it in a place that only `zlayer ship` changes"


class SkippedSecret(msgspec.Struct, frozen=True):
    """A key or password of a pasted `.env` that the command cannot change."""

    value: str
    warning: str  # for a value that differs from the running one

    def __repr__(self) -> str:
        return "SkippedSecret(…)"  # never in a log


class VariablePlan(msgspec.Struct, frozen=True, kw_only=True):
    """What a request stores, by the names of variables. A removed one has no value."""

    choices: Mapping[str, SecretChoice]
    values: Mapping[str, str]
    warnings: tuple[str, ...]
    skipped: Mapping[str, SkippedSecret] = {}

    def __repr__(self) -> str:
        return "VariablePlan(…)"  # never in a log


def plan_request(state: VariableState, request: VariablesRequest) -> VariablePlan:
    """Return what the request stores. Raises InvalidError, ConflictError, NotFoundError, TooLargeError."""
    _check_request(request)
    check_environment(state, is_declared=request.is_declared)
    check_services(state, request.services)
    choices = {name: choose_removal(state, name) for name in request.remove}
    warnings = []
    typed = {name: without_line_end(value) if request.is_typed else value for name, value in request.values.items()}
    for name, value in typed.items():
        if BUILD_VARIABLE.fullmatch(name) and not request.services and not _is_inserted(state, name):
            fix = f"{HOW_TO_BUILD}. If a service reads it when it starts, name that with --service"
            raise InvalidError(f"{name} needs a build", why="the build writes it into the browser's code", fix=fix)
        choices[name] = choose_secret(state, name, value, request.services)
    pasted, skipped = _read_pasted(state, request.dotenv)
    refusals: dict[str, ZlayerError] = {}
    has_inserted = any(name in state.uses for name in pasted)
    for name in (name for name in pasted if name not in choices):
        try:
            choices[name] = _choose_for_pasted(state, name, pasted[name], request)
        except ConflictError as exc:
            if not state.specs and state.production is None:
                raise
            refusals[name] = exc
            skipped[name] = _ONLY_BY_DEPLOY if _is_inserted(state, name) else "the deployment file gives it"
        except InvalidError as exc:
            if not has_inserted:
                raise
            refusals[name] = exc
            skipped[name] = _ONLY_BY_DEPLOY if _is_inserted(state, name) else "no service would get it"
    values = {name: value for name, value in (pasted | typed).items() if name not in request.remove}
    if len(choices) > MAX_VARIABLES:
        raise TooLargeError(f"{len(choices)} variables are too many for one change", fix=f"send up to {MAX_VARIABLES}")
    warnings += _describe_skipped({name: why for name, why in skipped.items() if name not in choices})
    choices = _choose_one_for_each_secret(choices, values)
    warnings += [choice.warning for choice in choices.values() if choice.warning]
    if referring := [name for name in choices if REFERENCE.search(values.get(name, ""))]:
        warnings.append(
            f"the value of {', '.join(referring)} looks like a reference, such as ${{URL:db}}, but is stored as text. "
            "References work only in `env` of the deployment file"
        )
    if any(one.compose_file and one.insertions is None for one in state.origins.values()) and (
        new := [name for name, one in choices.items() if one.variable and name in values and name not in state.uses]
    ):
        warnings.append(
            f"if the compose file inserts {', '.join(new)} into another variable, that one changes only with the next "
            "`zlayer ship`: the last deploy has not recorded such places"
        )
    if public := [name for name in choices if name in values and PUBLIC.fullmatch(name) and name not in state.uses]:
        warnings.append(f"if your build reads {', '.join(public)}, browsers keep the former value. Try: {HOW_TO_BUILD}")
    if state.owner.environment == PREVIEW and choices.keys() - set(request.remove):
        warnings.append(describe_preview_readers("these variables"))
    secrets = {
        name: SkippedSecret(pasted[name], _describe_unchanged(state, name, refusal))
        for name, refusal in refusals.items()
        if pasted[name] and _is_inserted_secret(state, name)
    }
    return VariablePlan(choices=choices, values=values, warnings=tuple(warnings), skipped=secrets)


def _is_inserted_secret(state: VariableState, name: str) -> bool:
    parts = [part for use in state.uses.get(name, ()) for part in use.find_parts(name)]
    has_secret = any(part.secret for part in parts) or any(place.secret for place in state.list_places(name))
    return has_secret or (is_secret_name(name) and _is_inserted(state, name))


def _describe_unchanged(state: VariableState, name: str, refusal: ZlayerError) -> str:
    command = f"zlayer env set {state.owner.words} {name}"
    fix = (refusal.fix or command).replace(REPEAT, f"give the new value to `{command}`")
    return f"{name} of .env differs from the running value, which stays. Try: {fix}"


def _is_inserted(state: VariableState, name: str) -> bool:
    return name in state.uses or bool(state.list_places(name))


def _check_request(request: VariablesRequest) -> None:
    if request.environment and not _ENVIRONMENT.fullmatch(request.environment):
        raise InvalidError("--env is not the name of an environment", fix="name an entry of `environments`")
    if not (request.values or request.remove or request.dotenv.strip()):
        raise InvalidError("the request has no variables", fix="write NAME=VALUE, one on each line")
    if not all(map(VARIABLE_NAME.fullmatch, (*request.values, *request.remove))):  # the text may be a misplaced value
        raise InvalidError("a variable has an invalid name", why=_NAME_RULE, fix="write NAME=VALUE, without spaces")
    if both := request.values.keys() & set(request.remove):
        raise InvalidError(f"{min(both)} is both set and removed", fix="choose one")
    for name, value in request.values.items():
        _check_value(name, value)


def _check_value(name: str, value: str) -> None:
    if "\0" in value:
        raise InvalidError(f"the value of {name} has a NUL byte", fix="encode it, for example with base64")
    if len(value.encode()) > MAX_SECRET_BYTES:
        fix = "store it with zlayer secret set, and give it to the service in `files`"
        raise TooLargeError(f"the value of {name} has more than {MAX_SECRET_BYTES >> 10} KiB", fix=fix)


def _read_pasted(state: VariableState, text: str) -> tuple[dict[str, str], dict[str, str]]:
    """Return the values of a `.env` that may be copied, and the reason for each other name."""
    if "\0" in text:
        raise InvalidError("the .env has NUL bytes", fix="save it as UTF-8 text")
    substitutions: list[Substitution] = []
    if state.is_compose:  # as `zlayer ship` and Docker Compose read it
        found = {
            name: value or "" for name, value in read_env_file(text, None, "the file", substitutions.append).items()
        }
    else:
        found = read_dotenv(text, "the file", substitutions.append)
    skipped = {name: why for name, value in found.items() if (why := why_not_copied(name, value))}
    skipped |= {
        one.name: "it refers to a variable that the file lacks" for one in substitutions if one.has_unset_variable
    }
    skipped |= {name: _NAME_RULE for name in found if not VARIABLE_NAME.fullmatch(name)}
    values = {name: value for name, value in found.items() if name not in skipped}
    if text.strip() and not found:
        raise InvalidError("the .env has no variables", fix="write NAME=VALUE, one on each line")
    for name, value in values.items():
        _check_value(name, value)
        if _UNDECODED in value:
            raise InvalidError(f"the value of {name} is not UTF-8 text", fix="save the file as UTF-8")
    return values, skipped


def _choose_for_pasted(state: VariableState, name: str, value: str, request: VariablesRequest) -> SecretChoice:
    """A laptop's value must not replace a generated one, such as the key of all sessions."""
    choice = choose_secret(state, name, value, request.services)
    if any(choice.secret in spec.generated for spec in state.specs):
        raise ConflictError(f"{name} is generated")
    return choice


def _choose_one_for_each_secret(
    choices: Mapping[str, SecretChoice], values: Mapping[str, str]
) -> dict[str, SecretChoice]:
    """Return the first choice for each secret. Raises InvalidError if two names give it different values."""
    names: dict[str, str] = {}
    for name, choice in choices.items():
        other = names.setdefault(choice.secret, name)
        if values.get(other) != values.get(name):
            raise InvalidError(f"{other} and {name} are the same secret, {choice.secret}", fix="set only one of them")
    return {name: choices[name] for name in names.values()}


def _describe_skipped(skipped: Mapping[str, str]) -> list[str]:
    by_reason: dict[str, list[str]] = {}
    for name, why in skipped.items():
        by_reason.setdefault(why, []).append(name[:100])
    return [f"skipped {', '.join(names)} of .env: {why}" for why, names in by_reason.items()]
