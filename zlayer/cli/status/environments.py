"""The environments and previews of apps in `zlayer status`."""

from collections import Counter
from collections.abc import Sequence

from zlayer.cli.output import format_table, format_time_left, printable
from zlayer.cli.public_address import list_table_addresses
from zlayer.model.api import DeploymentDetails, DeploymentProgress

_HEADINGS = ("STATE", "BRANCH", "COMMIT", "EXPIRES", "URL")


def place_of(state: DeploymentProgress) -> tuple[str, bool, str]:
    """Return the key that sorts an app first, then its environments, then its previews."""
    deployment = state.deployment
    return (deployment.base or deployment.name).lower(), bool(deployment.branch), deployment.name.lower()


def describe_origin(deployment: DeploymentDetails) -> str:
    """Return the app of an environment or preview, with branch, commit and expiry."""
    parts = [f"{deployment.environment} of {deployment.base}"]
    if deployment.branch:
        parts.append(f"branch {deployment.branch}")
    if deployment.note:
        parts.append(f"commit {deployment.note}")
    if deployment.expires_at:
        left = format_time_left(deployment.expires_at)
        parts.append("expired" if left == "ended" else f"expires in {left}")
    return ", ".join(parts)


def environments_table(states: Sequence[DeploymentProgress]) -> str:
    """Return a row for each environment and preview of one app."""
    rows = [
        (state.deployment.environment, state.deployment.name, str(state.deployment.revision), *_cells(state))
        for state in sorted(states, key=place_of)
    ]
    return format_table(("ENVIRONMENT", "DEPLOYMENT", "REVISION", *_HEADINGS), rows)


def previews_summary(states: Sequence[DeploymentProgress]) -> str:
    """Return a row for each preview among all deployments. Those that sleep are only counted, if their app is there."""
    names = {state.deployment.name.lower() for state in states}
    rows, asleep = [], Counter[str]()
    for state in sorted((state for state in states if state.deployment.branch), key=place_of):
        if state.deployment.is_asleep and state.deployment.base.lower() in names:
            asleep[printable(state.deployment.base)] += 1
        else:
            rows.append((state.deployment.name, *_cells(state)))
    table = format_table(("PREVIEW", *_HEADINGS), rows) if rows else ""
    return table + "".join(
        f"{count} {'preview' if count == 1 else 'previews'} of {app} asleep: zlayer status {app}\n"
        for app, count in asleep.items()
    )


def _cells(state: DeploymentProgress) -> tuple[str, ...]:
    deployment = state.deployment
    return (
        "asleep" if deployment.is_asleep else deployment.status,
        deployment.branch or "-",
        deployment.note or "-",
        format_time_left(deployment.expires_at),
        " ".join(address for service in state.services for address in list_table_addresses(service)) or "-",
    )
