"""Revokes a token or an API key for `access revoke` and `access key rm`, and names what its owner can still use."""

import http
from collections.abc import Iterator
from urllib.parse import quote

import click

from zlayer.cli.output import printable
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.cluster_api import TokenView
from zlayer.model.security.access import AccessTokenView, ApiKeyView, RevokedToken, RevokeTokenRequest

_PATH = "/api/v1/access"


class Credentials:
    """A cluster's keys and tokens. They are read first, because users may revoke the key with which they ask."""

    def __init__(self, client: ApiClient) -> None:
        self._client = client
        self._keys = client.get(f"{_PATH}/keys", list[ApiKeyView])
        try:
            self._tokens = client.get(f"{_PATH}/tokens", list[AccessTokenView])
        except ApiError as exc:
            if exc.status != http.HTTPStatus.METHOD_NOT_ALLOWED:  # a server before 0.5.0
                raise
            self._tokens = []
        self._join_tokens = client.get("/api/v1/tokens", list[TokenView])

    def revoke(self, text: str, *, is_key: bool) -> None:
        """Revoke the credential with this ID or text, or the key with this name. `is_key`: it must be a key."""
        ids = [key.id for key in self._keys if text in (key.id, key.name)]
        if len(ids) > 1:
            raise click.UsageError(
                f"{len(ids)} keys have the name {text}: name one by its ID, see zlayer access key ls"
            )
        if ids or is_key:
            revoked = RevokedToken(id=ids[0] if ids else text, is_known=True)
            self._client.raw("DELETE", f"{_PATH}/keys/{quote(revoked.id, safe='')}")
        else:
            revoked = self._client.send("POST", f"{_PATH}/revoke", RevokeTokenRequest(token=text), RevokedToken)
        click.echo(f"{revoked.id} {'removed' if is_key else 'revoked'}")
        for warning in self._list_warnings(revoked, text):
            click.echo(f"warning: {printable(warning)}", err=True)
        self._keys = [key for key in self._keys if key.id != revoked.id]

    def _list_warnings(self, revoked: RevokedToken, text: str) -> Iterator[str]:
        if not revoked.is_known and text == revoked.id:
            yield (
                f"no recorded token has the ID {text}. If the ID is wrong, the token still works: "
                "see zlayer access token ls, and zlayer access log for tokens from before 0.5.0"
            )
        removed = next((key for key in self._keys if key.id == revoked.id), None)
        for key in self._keys:
            may_be_its = key.made_with is None and removed is not None and key != removed and key.by == removed.name
            if revoked.id in (key.made_with or ()) or may_be_its:
                yield f"the key {key.name}, created by {key.by}, still works: zlayer access key rm {key.id}"
        for token in self._tokens:
            if (revoked.id in token.made_with or token.name == text) and token.ends_with.key != revoked.id:
                yield f"the token of {token.name}, created by {token.by}, still works: zlayer access revoke {token.id}"
        if removed is not None and "admin" in removed.roles:
            for join_token in self._join_tokens:  # it records only the name of its creator
                if join_token.state == "unused" and join_token.by == removed.name:
                    yield f"a join token, created by {join_token.by}, still works: zlayer token rm {join_token.id}"
            yield "if this key created tokens before zlayer 0.5.0, they still work: zlayer access rotate --revoke-all"
