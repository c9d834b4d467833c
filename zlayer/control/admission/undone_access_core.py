"""Finds the logins and address filters that an undo to an older revision would take away. Pure."""

from collections.abc import Iterator

from zlayer.model.deployment import Deployment, Endpoint
from zlayer.model.plan import Loss

_RULES = ("auth", "allow", "deny", "hidden")


def find_undone_access(current: Deployment, restored: Deployment) -> Iterator[Loss]:
    """Yield each public endpoint that would lose a present rule. Its earlier rules may admit a removed person."""
    for name, service in restored.services.items():
        present = {one.name: one for one in current.services[name].endpoints} if name in current.services else {}
        for endpoint in service.endpoints:
            if endpoint.is_public and (rules := _list_lost(present.get(endpoint.name, endpoint), endpoint)):
                yield Loss(
                    kind="service",
                    name=name,
                    what=f"the endpoint {endpoint.name} of {name} would lose its present {' and '.join(rules)}, so "
                    "clients who are refused now may get access",
                    fix="to keep that, deploy the earlier version with today's file",
                    confirmed_by="accepts_losses",
                )


def _list_lost(present: Endpoint, earlier: Endpoint) -> list[str]:
    if not present.is_public:
        return [f"`expose: {present.exposure}`"]
    return [
        f"`{rule}`" for rule in _RULES if getattr(present, rule) and getattr(present, rule) != getattr(earlier, rule)
    ]
