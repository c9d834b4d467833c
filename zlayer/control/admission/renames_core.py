"""Recognises a deployment that a user has renamed, by the endpoints that its former self still has. Pure."""

from zlayer.control.secrets.insertions_core import list_words
from zlayer.model.deployment import Deployment


def advise_on_rename(spec: Deployment, other: Deployment, otherwise: str) -> str:
    """Return the fix for a new deployment whose endpoint `other` has; empty: it is no rename that leaves anything
    behind. `otherwise`: the fix for an unrelated deployment."""
    if spec.base or other.base or spec.services.keys().isdisjoint(other.services):
        return ""
    volumes = [f"{other.key}/{one.name}" for service in other.services.values() for one in service.volumes if one.name]
    owned = (("volumes", volumes), ("variables", other.variables), ("generated secrets", other.generated))
    left = [f"its {kind} {list_words(names)}" for kind, names in owned if names]
    if not left:
        return ""
    return (
        f"if you have renamed {other.name}, keep `deployment: {other.name}`: {spec.name} would start without "
        f"{' and '.join(left)}. If it is another app, {otherwise}"
    )
