"""Routes for the variables that the server keeps for a deployment. No route returns a stored value."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from litestar import Request, get, post
from litestar.params import FromPath, FromQuery, JSONBody

from zlayer.api.auth.authorization import visible_to
from zlayer.api.auth.callers import caller_name, log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.routes.losses import check_restart
from zlayer.api.variable_requests_core import VariablePlan, plan_request
from zlayer.control.admission.senders import StaleSecretError
from zlayer.control.admission.variable_revisions import list_changed_services
from zlayer.control.changes import MAX_TRIES, conflict_error
from zlayer.control.secrets.secrets import StagedSecret
from zlayer.control.secrets.secrets_core import with_versions
from zlayer.control.secrets.variable_changes_core import VariableState
from zlayer.control.secrets.variables_core import list_views, with_variables
from zlayer.errors import ForbiddenError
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
    return list_views(state.owner, state.specs, state.secrets.values())


@post(_PATH, status_code=200, tags=["Secrets"], responses=problems(400, 404, 409, 413, 422), opt={"role": "operator"})
async def change_variables(
    name: FromPath[str], data: JSONBody[VariablesRequest], deps: Deps, request: Caller
) -> VariablesResult:
    """Set and remove stored variables. All changes make one revision of each deployment that gets them.

    Later deploys keep the variables. If the file gives a name as a secret of this deployment alone, that secret is
    changed; 409 if the file gives it in another way. Such lines of `dotenv` are skipped with a warning instead.
    """
    for _ in range(MAX_TRIES):
        state = deps.admission.read_variables(name, data.environment, is_changed=True)
        plan = await asyncio.to_thread(plan_request, state, data)
        staged = await _stage(deps, state, plan)
        await _check_restarts(deps, state, list(staged.values()))
        removed = [variable for variable in staged if variable in data.remove]
        stored = [variable for variable in staged if variable not in data.remove]
        log_write(request, "change-variables", state.owner.grantee, set=stored, removed=removed)
        try:
            revisions = await _store(deps, request, state, list(staged.values()), _describe_change(stored, removed))
        except StaleSecretError:
            continue
        return VariablesResult(changed=tuple(staged), revisions=revisions, warnings=plan.warnings)
    raise conflict_error(f"the variables of {name}")


async def _stage(deps: ServerDeps, state: VariableState, plan: VariablePlan) -> Mapping[str, StagedSecret]:
    """Return the secrets that change, by the name of their variable."""
    staged = {}
    for name, choice in plan.choices.items():
        secret = await deps.secrets.stage_variable(
            choice.secret, plan.values.get(name), choice.variable, state.owner.grantee, deps.data.passwords.check
        )
        if secret is not None:
            staged[name] = secret
    return staged


async def _check_restarts(deps: ServerDeps, state: VariableState, staged: Sequence[StagedSecret]) -> None:
    """Raise if new containers would lose data that the present ones have outside of volumes."""
    secrets = {**state.secrets, **{secret.after.name: secret.after for secret in staged}}
    for spec in state.specs:
        after = with_versions(with_variables(spec, secrets.values(), state.production), secrets)
        changed = list_changed_services(spec, after)
        replaced = [name for name in changed if fingerprint(after.services[name]) != fingerprint(spec.services[name])]
        await check_restart(deps, spec, replaced, {})


async def _store(
    deps: ServerDeps, request: Caller, state: VariableState, staged: Sequence[StagedSecret], why: str
) -> tuple[VariablesRevision, ...]:
    """Store the secrets with the first deployment's revision. Further ones are previews, which follow."""
    revisions = []
    for spec in state.specs or (None,):
        revision = await deps.admission.store_variables(
            spec.key if spec is not None else state.owner.grantee,
            staged,
            by=caller_name(request),
            why=why,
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
