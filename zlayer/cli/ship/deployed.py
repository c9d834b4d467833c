"""Reads what the server runs, before a project is converted for it."""

import re
from functools import cached_property
from http import HTTPStatus
from typing import Any

from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.model.deployment import environment_deployment
from zlayer.model.origins import Origins, OriginsView

_ABSENT = (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN)


class Deployed:
    """A deployment at the start of a command. `keeps_origins` False: there is no server, or it has release 0.3.0 or an
    earlier one; `view` then has only the spec."""

    def __init__(self, view: OriginsView | None = None, *, keeps_origins: bool = False) -> None:
        self.view = view or OriginsView()
        self.keeps_origins = keeps_origins

    @property
    def origins(self) -> Origins | None:
        """The sources of its values; None: unknown, also after the deploy of a file without `compose`."""
        return self.view.origins if self.view.origins is not None and self.view.origins.compose_file else None

    @property
    def is_running(self) -> bool:
        """Whether the deployment exists."""
        return bool(self.view.spec) and not self.view.is_deleted

    @cached_property
    def services(self) -> dict[str, Any]:
        """`services` of the deployed file, with all values as texts."""
        import yaml  # slow to import

        whole = yaml.load(self.view.spec, getattr(yaml, "CBaseLoader", yaml.BaseLoader))  # noqa: S506 - only texts
        return (whole or {}).get("services") or {}

    @property
    def mounts(self) -> list[tuple[str, dict[str, str]]]:
        """Each entry of `volumes`, with the name of its service."""
        return [(name, volume) for name, service in self.services.items() for volume in service.get("volumes", ())]

    def uses_secret(self, name: str) -> bool:
        """Return whether a variable or text of the deployment refers to the secret."""
        return re.search(rf"S:{re.escape(name)}(?![\w.-])", self.view.spec) is not None


def has_image(client: ApiClient, image: str) -> bool:
    """Return whether the node is known to have an image, as after `zlayer push`."""
    try:
        return bool(client.raw("GET", "/api/v1/images/inspect", query={"reference": image}))
    except ApiError:
        return False


def read_deployed(client: ApiClient, app: str, environment: str, branch: str) -> Deployed:
    """Return the state of an app's environment or preview. Raises ApiError."""
    try:
        path = deployment_path(app, "/origins")
        return Deployed(client.get(path, OriginsView, environment=environment, branch=branch), keeps_origins=True)
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
    try:
        path = deployment_path(environment_deployment(app, environment), "/spec")
        return Deployed(OriginsView(spec="" if branch else client.raw("GET", path, query={"defaults": False}).decode()))
    except ApiError as exc:
        if exc.status not in _ABSENT:
            raise
    return Deployed()
