"""The API for people who have signed in with an identity provider: renews the token of a context before it expires."""

import time

from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.contexts import Context, edit_contexts
from zlayer.client.transport import TlsTransport, parse_api_url
from zlayer.errors import UnauthorizedError
from zlayer.model.security.sign_in import SessionToken, SessionTokenRequest

RENEW_BEFORE_S = 60.0  # the token must outlive the request that is sent with it
_UNAUTHORIZED = (401, 403)


class SignedInTransport(TlsTransport):
    """A TLS transport with the token of a sign-in."""

    def __init__(self, name: str, context: Context) -> None:
        """`name`: the context's, in whose record a new token is stored."""
        super().__init__([parse_api_url(url) for url in context.hosts], context.ca, context.token)
        self._name = name
        self._signed_in = context

    def headers(self) -> dict[str, str]:
        """Return the token, a new one if necessary. Raises UnauthorizedError, UnreachableError, ConfigError."""
        if (self._signed_in.expires_at or 0.0) - time.time() < RENEW_BEFORE_S:
            self._signed_in = self._renew()
            self._token = self._signed_in.token
        return super().headers()

    def _renew(self) -> Context:
        fix = f"zlayer ctx sign-in {self._name}"
        if not self._signed_in.refresh_token:
            raise UnauthorizedError(f"your sign-in to {self._name} has expired", fix=fix)
        client = ApiClient(TlsTransport(self._hosts, self._authority_pem, ""))
        request = SessionTokenRequest(refresh_token=self._signed_in.refresh_token)
        try:
            token = client.send("POST", "/auth/sign-in", request, SessionToken)
        except ApiError as exc:
            if exc.status not in _UNAUTHORIZED:
                raise
            raise UnauthorizedError(f"your sign-in to {self._name} has ended", why=exc.what, fix=fix) from exc
        finally:
            client.close()
        with edit_contexts() as contexts:
            if self._name in contexts.names:  # it may have been removed meanwhile
                stored = contexts.get(self._name)  # it may have a newer CA
                contexts.put(
                    self._name, signed_in(stored if stored.hosts == self._signed_in.hosts else self._signed_in, token)
                )
        return signed_in(self._signed_in, token)


def signed_in(context: Context, token: SessionToken) -> Context:
    """Return the context with the token of a sign-in."""
    return Context(
        hosts=context.hosts,
        ca=context.ca,
        token=token.access_token,
        expires_at=time.time() + token.expires_in,
        refresh_token=token.refresh_token,
        is_signed_in=True,
        provider=context.provider,
    )
