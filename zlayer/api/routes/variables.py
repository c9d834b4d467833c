"""Routes for the variables that the server keeps for a deployment. No route returns a stored value."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
from litestar import Request, get, post
from litestar.params import FromPath, FromQuery, JSONBody

from zlayer.api.auth.authorization import visible_to
from zlayer.api.auth.callers import caller_name, log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.former_values import has_value, hash_former_values, is_running
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.outer_values import with_outer_values
from zlayer.api.problems import problems
from zlayer.api.routes.losses import check_restart
from zlayer.api.variable_requests_core import VariablePlan, plan_request
from zlayer.control.admission.senders import StaleSecretError
from zlayer.control.admission.variable_revisions import list_changed_services
from zlayer.control.changes import MAX_TRIES, conflict_error
from zlayer.control.secrets.secrets import StagedSecret
from zlayer.control.secrets.secrets_core import as_confirmed, with_versions
from zlayer.control.secrets.variable_state_core import VariableState
from zlayer.control.secrets.variables_core import Context, list_views, with_variables
from zlayer.errors import ForbiddenError
from zlayer.model.security.secrets import StoredVariable, without_line_end
from zlayer.model.security.variables import VariablesRequest, VariablesResult, VariablesRevision, VariableView
from zlayer.model.storage.volumes import list_some
from zlayer.model.workload import fingerprint

Caller = Request[Any, Any, Any]

_PATH = "/api/v1/deployments/{name:str}/variables"


@get(_PATH, tags=["Secrets"], responses=problems(404, 409), opt={"role": "reader", "scope": "name"})
async def list_variables(
    name: FromPath[str], deps: Deps, request: Caller, environment: FromQuery[str] = ""
) -> list[VariableView]:
    """List the variables of a deployment's services by name, each with its source. Stored values are not shown.

    `environment` selects one of the app's environments; `preview` stands for all its previews.
    """
    state = deps.admission.read_variables(name, environment)
    if not all(visible_to(request)(spec.name) for spec in state.specs):
        raise ForbiddenError(f"you may not read {state.owner.grantee}", fix="leave out `environment`")
    return list_views(state.owner, state.specs, state.secrets.values(), state.uses)


@post(_PATH, status_code=200, tags=["Secrets"], responses=problems(400, 404, 409, 413, 422), opt={"role": "operator"})
async def change_variables(
    name: FromPath[str], data: JSONBody[VariablesRequest], deps: Deps, request: Caller, delete_files: DeleteFiles = None
) -> VariablesResult:
    """Set and remove stored variables. All changes make one revision of each deployment that gets them.

    Later deploys keep the variables. If the file gives a name as a secret of this deployment alone, that secret is
    changed; 409 if the file gives it in another way. Such lines of `dotenv` are skipped with a warning instead.

    In a compose project, a value replaces `${NAME}` in the services' variables; 409 if another place, such as an image
    or a port, would keep the old value. A paused rollout stays paused.
    """
    for _ in range(MAX_TRIES):
        state = deps.admission.read_variables(name, data.environment, is_changed=True)
        typed = {key: without_line_end(value) if data.is_typed else value for key, value in data.values.items()}
        shipped = [key for key, value in typed.items() if await has_value(deps, state, key, value)]
        state = msgspec.structs.replace(state, shipped=shipped)
        plan = await with_outer_values(deps, state, await asyncio.to_thread(plan_request, state, data))
        unchanged = [key for key, one in plan.skipped.items() if not await is_running(deps, state, key, one.value)]
        staged = await _stage(deps, state, plan, data)
        secrets = [secret for found in staged.values() for secret in found]
        removed = [variable for variable in staged if variable in data.remove]
        stored = [variable for variable in staged if variable not in data.remove]
        deleted = await _check_restarts(deps, state, secrets, stored, read_given_up(delete_files))
        log_write(request, "change-variables", state.owner.grantee, set=stored, removed=removed)
        try:
            revisions = await _store(deps, request, state, secrets, stored, _describe_change(stored, removed))
        except StaleSecretError:
            continue
        chosen = {plan.choices[name].secret for name in stored}
        versions = {secret.after.name: secret.after.version for secret in secrets if secret.after.name in chosen}
        return VariablesResult(
            changed=tuple(key for key in staged if not plan.choices[key].is_confirmed),
            revisions=revisions,
            warnings=(*plan.warnings, *(plan.skipped[key].warning for key in unchanged), *deleted),
            versions=versions,
            unchanged=tuple(unchanged),
        )
    raise conflict_error(f"the variables of {name}")


async def _stage(
    deps: ServerDeps, state: VariableState, plan: VariablePlan, request: VariablesRequest
) -> Mapping[str, Sequence[StagedSecret]]:
    """Return the secrets that change, by the name of their variable."""
    staged = {}
    changed = {choice.secret: plan.values[name] for name, choice in plan.choices.items() if name in plan.values}
    stage = partial(_stage_secret, deps, state, changed)
    for name, choice in plan.choices.items():
        value, is_stored = plan.values.get(name), state.find_stored(name) is not None
        is_pasted = value is not None and name not in request.values
        if is_pasted and not is_stored and await has_value(deps, state, name, plan.values[name]):
            continue  # the line stays the project's, so that the next deploy may change or remove it
        if choice.is_confirmed:
            records = [state.secrets[secret] for secret in (choice.secret, *choice.further)]
            if confirmed := [StagedSecret(one, as_confirmed(one), ()) for one in records if as_confirmed(one) != one]:
                staged[name] = confirmed
            continue
        changes = [(choice.secret, choice.variable), *((secret, None) for secret in choice.further)]
        secrets = [await stage(secret, value, variable) for secret, variable in changes]
        if choice.reserve is not None and (any(secrets) or is_stored or choice.is_fixed):
            secrets.append(await stage(state.owner.name_secret(name), value, choice.reserve))
        is_overridden = choice.variable is not None and any(name in spec.overridden for spec in state.specs)
        if any(secrets) or is_overridden:
            staged[name] = [secret for secret in secrets if secret is not None]
    return staged


async def _stage_secret(
    deps: ServerDeps,
    state: VariableState,
    changed: Mapping[str, str],
    secret: str,
    value: str | None,
    variable: StoredVariable | None,
) -> StagedSecret | None:
    if variable is not None and value is not None and state.can_insert:
        former = await hash_former_values(deps, state, variable.name, changed)
        variable = msgspec.structs.replace(variable, former=former)
    return await deps.secrets.stage_variable(secret, value, variable, state.owner.grantee, deps.data.passwords.check)


async def _check_restarts(
    deps: ServerDeps,
    state: VariableState,
    staged: Sequence[StagedSecret],
    names: Collection[str],
    given_up: Sequence[str],
) -> list[str]:
    """Return warnings about data outside of volumes that new containers would lack. Raises if that data is guarded."""
    warnings: list[str] = []
    secrets = {**state.secrets, **{secret.after.name: secret.after for secret in staged}}
    for spec in state.specs:
        overridden = tuple(name for name in spec.overridden if name not in names)
        context = Context(state.production, spec, state.find_insertions(spec), overridden)
        after = with_versions(with_variables(spec, secrets, context), secrets)
        changed = list_changed_services(spec, after)
        replaced = [name for name in changed if fingerprint(after.services[name]) != fingerprint(spec.services[name])]
        warnings += await check_restart(deps, spec, replaced, {}, given_up)
    return warnings


async def _store(
    deps: ServerDeps,
    request: Caller,
    state: VariableState,
    staged: Sequence[StagedSecret],
    names: Collection[str],
    why: str,
) -> tuple[VariablesRevision, ...]:
    """Store the secrets with the first deployment's revision. Further ones are previews, which follow."""
    revisions = []
    for spec in state.specs or (None,):
        revision = await deps.admission.store_variables(
            spec.key if spec is not None else state.owner.grantee,
            staged,
            by=caller_name(request),
            why=why,
            reclaimed=names,
            traceparent=request.headers.get("traceparent", ""),
            answered=await deps.ask_sites(spec) if spec is not None and deps.ask_sites is not None else None,
        )
        staged = ()
        if revision is not None:
            revisions.append(revision)
    return tuple(revisions)


def _describe_change(stored: Sequence[str], removed: Sequence[str]) -> str:
    """Return the reason for the revision's history."""
    parts = [f"{verb} {list_some(names)}" for verb, names in (("set", stored), ("removed", removed)) if names]
    return f"variables: {'; '.join(parts)}" if parts else "variables"
