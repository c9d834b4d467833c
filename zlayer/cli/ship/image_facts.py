"""Asks the node what the conversion of a compose project needs to know of an image."""

import contextlib
from collections.abc import Sequence

from zlayer.cli.images.images import TRANSFER_TIMEOUT_S
from zlayer.cli.ship.deployed import Deployed
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.convert.command_passwords import ENTRYPOINT
from zlayer.model.image_api import ImageDetails, PullRequest


def read_exposed_ports(client: ApiClient | None, image: str) -> Sequence[int]:
    """Return the TCP ports that an image exposes; none if the node does not tell them."""
    details = _inspect(client, image)
    ports = details.ports if details is not None else ()
    return [int(number) for port in ports if (number := port.removesuffix("/tcp")).isdecimal()]


def read_entrypoint(client: ApiClient | None, deployed: Deployed, image: str) -> Sequence[str]:
    """Return an image's entrypoint. If the node does not tell it, the running command may show it."""
    if (details := _inspect(client, image)) is not None:
        return details.entrypoint
    commands = (one.get("command") or {} for one in deployed.services.values() if one["image"]["name"] == image)
    scripts = (word for command in commands for word in command.get("args") or ())
    return [ENTRYPOINT] if any(script.startswith(f"exec {ENTRYPOINT} ") for script in scripts) else []


def _inspect(client: ApiClient | None, image: str) -> ImageDetails | None:
    if client is None:
        return None
    for _ in range(2):
        with contextlib.suppress(ApiError):
            return client.get("/api/v1/images/inspect", ImageDetails, reference=image)
        try:
            client.raw("POST", "/api/v1/images/pull", body=PullRequest(reference=image), timeout_s=TRANSFER_TIMEOUT_S)
        except ApiError:
            break
    return None
