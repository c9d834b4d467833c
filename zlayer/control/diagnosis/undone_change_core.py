"""Derives from a revision that was rolled back which commands make its change again. Pure."""

from msgspec.structs import replace

from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.control.secrets.variables_core import is_built
from zlayer.model.deployment import Service, env_source
from zlayer.model.security.variables import VariableOwner


def list_undone_variables(observed: ObservedDeployment) -> list[str]:
    """Return the stored variables whose values the roll-back has dropped, if nothing else had changed."""
    pairs = _pair_if_only_values_differ(observed)
    return sorted(
        {name for failed, now in pairs for name, one in failed.stored_variables.items() if _differs(failed, now, one)}
    )


def find_repeating_command(observed: ObservedDeployment) -> str:
    """Return the shell line that makes the failed revision's change again: a restart, new values, or a deploy."""
    spec = observed.record.spec
    restarted = [name for name, now in spec.services.items() if observed.failed.get(name, now).restarts > now.restarts]
    if restarted:
        return "; ".join(_restart(observed, name) for name in restarted)
    variables, removed, secrets = set(list_undone_variables(observed)), set[str](), set[str]()
    for failed, now in _pair_if_only_values_differ(observed):
        removed |= now.stored_variables.keys() - failed.stored_variables.keys()
        changed = {one for one in failed.secrets if _differs(failed, now, one)} - {*failed.stored_variables.values()}
        declared = {env_source(value): name for name, value in failed.env.items()}
        variables |= {declared["secret", one] for one in changed if ("secret", one) in declared}
        secrets |= {one for one in changed if ("secret", one) not in declared}
    owner = VariableOwner.of(spec).words
    commands = [f"zlayer secret set {name}" for name in sorted(secrets)]
    if variables:
        commands.append(" ".join(("zlayer env set", owner, *sorted(variables), *_list_service_options(observed))))
    elif removed:
        commands.append(" ".join(("zlayer env rm", owner, *sorted(removed))))
    return "; ".join(commands) or observed.deploy_command


def _list_service_options(observed: ObservedDeployment) -> list[str]:
    """Return `--service` for each service that got a new variable, unless those are the default: the built ones."""
    pairs = _pair_if_only_values_differ(observed)
    receivers = {failed.name for failed, now in pairs if failed.variables.keys() - now.container_env.keys()}
    built = {failed.name for failed, _ in pairs if is_built(failed)}
    return [] if receivers == built else [f"--service {name}" for name in sorted(receivers)]


def _restart(observed: ObservedDeployment, name: str) -> str:
    """Return the command that restarts a service. It looks for a new image only if the failed restart has taken one."""
    is_same = observed.failed[name].image == observed.record.spec.services[name].image
    return f"zlayer restart {observed.place(name).service}{' --same-image' if is_same else ''}"


def _pair_if_only_values_differ(observed: ObservedDeployment) -> list[tuple[Service, Service]]:
    """Return each service as it failed and as it is now; none if more than secrets and variables differ."""
    pairs = []
    for key, failed in observed.failed.items():
        now = observed.record.spec.services.get(key)
        if now is None or replace(failed, secrets=now.secrets, variables=now.variables, replaced=now.replaced) != now:
            return []
        pairs.append((failed, now))
    return pairs


def _differs(failed: Service, now: Service, secret: str) -> bool:
    return failed.secrets.get(secret) != now.secrets.get(secret)
