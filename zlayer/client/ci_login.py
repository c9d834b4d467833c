"""The API for jobs of a CI: ZLAYER_SERVER names the cluster, and the job's ID token is exchanged for an access token.

GitHub issues an ID token on request (docs.github.com/en/actions/reference/security/oidc). GitLab sets it as a variable
(docs.gitlab.com/ci/secrets/id_token_authentication).
"""

import os
import time
from collections.abc import Mapping, Sequence
from http.client import HTTPException
from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec

from zlayer.client.api_client import ApiClient
from zlayer.client.invitation import fetch_authority, read_invitation
from zlayer.client.transport import TlsTransport, parse_api_url
from zlayer.errors import ConfigError, TokenInvalidError, UnreachableError
from zlayer.model.security.access import BearerToken, KeyLogin, ci_audience

if TYPE_CHECKING:
    from urllib.request import OpenerDirector

SERVER = "ZLAYER_SERVER"
RENEW_BEFORE_S = 120.0  # the token must outlive the request that is sent with it
_REQUEST_TIMEOUT_S = 30.0
_MAX_RESPONSE_BYTES = 64 << 10


class _IdTokenResponse(msgspec.Struct, frozen=True):
    value: str


class CiTransport(TlsTransport):
    """A TLS transport that logs in with the job's ID token, and again before the access token expires."""

    def __init__(self, hosts: Sequence[tuple[str, int]], authority_pem: str, cluster: str) -> None:
        super().__init__(hosts, authority_pem, "")
        self._login = ApiClient(TlsTransport(hosts, authority_pem, ""))
        self._cluster = cluster
        self._renew_at = 0.0  # monotonic

    def headers(self) -> dict[str, str]:
        """Return the access token, a new one if necessary. Raises ConfigError, UnreachableError, ApiError."""
        if time.monotonic() >= self._renew_at:
            request = KeyLogin(
                api_key="",
                api_secret="",
                id_token=request_id_token(ci_audience(self._cluster), os.environ),
                deployment=os.environ.get("ZLAYER_DEPLOYMENT", ""),
            )
            token = self._login.send("POST", "/auth/token", request, BearerToken)
            self._token = token.access_token
            self._renew_at = time.monotonic() + token.expires_in - RENEW_BEFORE_S
        return super().headers()

    def close(self) -> None:
        """Close the connection that was used for the login."""
        self._login.close()


def connect_to_server(code: str) -> TlsTransport:
    """Return the transport to the cluster that ZLAYER_SERVER names; ZLAYER_TOKEN precedes the job's ID token.

    Raises ConfigError, UnreachableError, UntrustedError.
    """
    try:
        server = read_invitation(code, time.time())
    except TokenInvalidError as exc:
        fix = "copy it from what `zlayer access trust add` prints on a server"
        raise ConfigError("the cluster's address cannot be read", where=SERVER, why=exc.why, fix=fix) from exc
    authority_pem = fetch_authority(server)
    hosts = [parse_api_url(host) for host in server.hosts]
    token = os.environ.get("ZLAYER_TOKEN") or server.token
    return TlsTransport(hosts, authority_pem, token) if token else CiTransport(hosts, authority_pem, server.cluster)


def request_id_token(audience: str, env: Mapping[str, str]) -> str:
    """Return the job's ID token: ZLAYER_ID_TOKEN, or one that GitHub issues now.

    Raises ConfigError, UnreachableError.
    """
    if token := env.get("ZLAYER_ID_TOKEN", "").strip():
        return token
    url, secret = (env.get(f"ACTIONS_ID_TOKEN_REQUEST_{name}", "") for name in ("URL", "TOKEN"))
    if not url or not secret:
        raise ConfigError(
            "this job has no ID token",
            where=SERVER,
            why="neither ZLAYER_ID_TOKEN nor ACTIONS_ID_TOKEN_REQUEST_URL is set",
            fix="GitHub: `permissions: {id-token: write}`; GitLab: `id_tokens: {ZLAYER_ID_TOKEN: …}`; "
            "elsewhere: set ZLAYER_TOKEN to an API key",
        )
    if not url.startswith("https://"):
        raise ConfigError("the address for ID tokens is not HTTPS", where="ACTIONS_ID_TOKEN_REQUEST_URL")
    from urllib.error import HTTPError
    from urllib.request import Request

    request = Request(  # noqa: S310  # the scheme was checked
        f"{url}{'&' if '?' in url else '?'}audience={quote(audience, safe='')}",
        headers={"Authorization": f"Bearer {secret}", "Accept": "application/json"},
    )
    try:
        with _direct_opener().open(request, timeout=_REQUEST_TIMEOUT_S) as response:
            return msgspec.json.decode(response.read(_MAX_RESPONSE_BYTES), type=_IdTokenResponse).value
    except (OSError, HTTPException, ValueError) as exc:
        if isinstance(exc, HTTPError):
            exc.close()
        raise UnreachableError("GitHub issued no ID token", why=str(exc), fix="start the job again") from exc


def _direct_opener() -> "OpenerDirector":
    """Return an opener that follows no redirect, which would get the request's secret."""
    from urllib.request import HTTPRedirectHandler, HTTPSHandler, build_opener

    from zlayer.base.ca_bundles import create_tls_context

    class _NoRedirects(HTTPRedirectHandler):
        def redirect_request(self, *_: object) -> None:
            return None

    return build_opener(_NoRedirects, HTTPSHandler(context=create_tls_context()))
