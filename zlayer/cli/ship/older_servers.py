"""What a deploy does in separate requests for a server of release 0.3.0 or earlier, which takes no secrets with the
file and does not report its edition."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from urllib.parse import quote

import msgspec

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import KEEP_FILES, Source
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import ZlayerError
from zlayer.model.editions import INTRODUCED_IN
from zlayer.model.security.secrets import SecretRequest, SecretView, refuse_shared_secret
from zlayer.spec.reference import built_image_name

_PATH = "/api/v1/secrets"
_NEW_FIELDS = re.compile(rf"{KEEP_FILES}|like_docker|`sent`|\]\.shared\b|cannot be used yet")  # in a refusal


def lacks_compose_fields(client: ApiClient, source: Source, deployed: Deployed) -> bool:
    """Return whether the cluster has a node before release 0.3.0. Mistakes of the file are reported later."""
    if deployed.keeps_origins:
        return deployed.view.edition < INTRODUCED_IN["Service.like_docker"]
    return _NEW_FIELDS.search(_find_refusal(client, source)) is not None


class SeparateSecrets:
    """The passwords of a compose project. `missing`: those that the deployment cannot use yet."""

    def __init__(self, client: ApiClient, source: Source) -> None:
        """Raises ConflictError if a name belongs to another deployment, and ApiError."""
        self._client, self._owner = client, source.parse().grantee
        self._created: list[str] = []
        try:
            stored = {view.name: view for view in client.get(_PATH, list[SecretView])}
            # A request without a value changes nothing, and shows whether the caller has the role
            client.raw("PUT", f"{_PATH}/{quote(min(source.secrets))}", body=SecretRequest())
        except ApiError as exc:
            if exc.status == HTTPStatus.FORBIDDEN:
                refusal = _find_refusal(client, source)
                self.may_store, self.missing = False, [name for name in source.secrets if name in refusal]
                return
            if not exc.is_unknown_name:
                raise
        for name in sorted(stored.keys() & source.secrets.keys()):
            if [user.lower() for user in stored[name].may_use] != [self._owner]:
                raise refuse_shared_secret(stored[name], self._owner)
        self.may_store, self.missing = True, [name for name in source.secrets if name not in stored]

    @contextmanager
    def created(self, values: Mapping[str, str]) -> Iterator[None]:
        """Store the missing secrets, without which the server refuses a plan, and remove them if the block fails."""
        try:
            while self.missing:
                name = self.missing.pop(0)
                self._created.append(self._store(name, values[name]).name)
            yield
        except BaseException:
            for name in self._created:
                with suppress(ZlayerError):  # the block's own error is the one to report
                    self._client.raw("DELETE", f"{_PATH}/{quote(name)}")
            raise

    def update(self, values: Mapping[str, str]) -> list[str]:
        """Store the other values, and return the secrets that are new or changed. Each change starts a rollout."""
        views = [self._store(name, value) for name, value in values.items() if name not in self._created]
        return [*self._created, *(view.name for view in views if view.is_changed)]

    def _store(self, name: str, value: str) -> SecretView:
        body = SecretRequest(text=value, grant=(self._owner,))
        return self._client.send("PUT", f"{_PATH}/{quote(name)}", body, SecretView)


def _find_refusal(client: ApiClient, source: Source) -> str:
    """Return the text with which the server refuses a plan of the file; empty: it does not."""
    spec = source.parse()
    local = (one for one in spec.services.values() if one.image.build or (one.static and one.static.folder))
    built = {service.name: built_image_name(spec.name, service.name, "") for service in local}
    sent = {one.source: "" for service in spec.services.values() for one in service.volumes if one.source}
    request = msgspec.structs.replace(source.request(is_remote=client.is_remote), built=built, sent=sent)
    try:
        client.raw("POST", "/api/v1/plan", body=request)
    except ApiError as exc:
        return f"{exc} {exc.details}"
    return ""
