"""Carries the change of an inserted name into the stored values that were made of it, for which it opens secrets.

With `MAIL_URL=smtp://shop:${SMTP_PASSWORD}@…` in `.env`, a stored MAIL_URL is one text, and hides the inner name.
"""

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.api.former_values import list_former_values, read_secret
from zlayer.api.variable_requests_core import VariablePlan
from zlayer.control.secrets.outer_values_core import Outer, list_outer, refuse_outer, replace_inner
from zlayer.control.secrets.variable_state_core import SecretChoice, VariableState
from zlayer.model.security.insertions import list_pieces


async def with_outer_values(deps: ServerDeps, state: VariableState, plan: VariablePlan) -> VariablePlan:
    """Return the plan with a new value for each such variable that it lacks. Raises ConflictError."""
    choices, values, warnings = dict(plan.choices), dict(plan.values), list(plan.warnings)
    for name in sorted(plan.choices.keys() & plan.values.keys()):
        for outer in list_outer(state, name, plan.choices[name]):
            key, secret = outer.variable.name, state.owner.name_secret(outer.variable.name)
            if key in plan.choices:
                continue
            text = values[key] if key in values else await read_secret(deps, secret, state.secrets[secret].version)
            changed = await _replace(deps, state, outer, text, plan.values[name])
            if changed is None and outer.part.is_given:
                raise refuse_outer(state, outer)
            if changed is None:  # the name is only in a default, which the stored value replaces
                warnings.append(f"{name} does not change in {outer.use.words}, which has the stored value of {key}")
            elif changed != text:
                choices[key], values[key] = SecretChoice(secret=secret, variable=outer.variable), changed
    return msgspec.structs.replace(plan, choices=choices, values=values, warnings=tuple(dict.fromkeys(warnings)))


async def _replace(deps: ServerDeps, state: VariableState, outer: Outer, text: str, value: str) -> str | None:
    secrets = {piece.secret for piece in list_pieces(outer.part.value) if piece.secret in state.secrets}
    opened = {secret: await read_secret(deps, secret, state.secrets[secret].version) for secret in secrets}
    stored = await deps.secrets.read_values(state.owner.name_secret(outer.inner))
    former = [one.decode(errors="replace") for one in stored.values()]
    former += await list_former_values(deps, state, outer.inner)
    return replace_inner(outer, text, former, value, lambda secret: opened.get(secret, ""))
