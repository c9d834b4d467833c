"""Names the secrets and stored variables to which a roll-back gives an earlier value. Pure."""

from zlayer.model.deployment import Deployment
from zlayer.model.diagnosis.former_messages_core import without_advice


def add_revived(why: str, fix: str, failed: Deployment, restored: Deployment) -> str:
    """Return the message of a roll-back with the values that are in use again: the failed revision may have replaced a
    leaked key. The advice `fix` remains at the end."""
    names = list_revived(failed, restored)
    if not names:
        return why
    cause = without_advice(why, fix)
    advice = f". Try: {fix}" if cause != why else ""
    values = "value of {} is" if len(names) == 1 else "values of {} are"
    return f"{cause.rstrip('.')}. The earlier {values.format(', '.join(names))} in use again{advice}"


def advise_undo(command: str, current: Deployment, restored: Deployment) -> str:
    """Return the sentence that offers an operator's undo. The values that it brings back come before the command,
    because notifications cut a long text off."""
    names = list_revived(current, restored)
    values = f", with the earlier {'value' if len(names) == 1 else 'values'} of {', '.join(names)}" if names else ""
    return f"To go back all the same{values}: {command}"


def list_revived(failed: Deployment, restored: Deployment) -> list[str]:
    """Return "variable NAME" or "secret NAME" for each value that `restored` has and `failed` has replaced, and for
    each stored variable that `failed` has removed."""
    names = {f"variable {name}" for name in restored.variables.keys() - failed.variables.keys()}
    for key in restored.services.keys() & failed.services.keys():
        earlier, later = restored.services[key], failed.services[key]
        variables = {secret: name for name, secret in earlier.stored_variables.items()}
        for secret, version in earlier.secrets.items():
            if later.secrets.get(secret, version) != version:
                names.add(f"variable {variables[secret]}" if secret in variables else f"secret {secret}")
        # The first `zlayer env set` of a variable replaces a value from the file
        added = later.stored_variables.keys() - earlier.stored_variables.keys()
        names |= {f"variable {name}" for name in added if name in earlier.env}
    return sorted(names)
