"""What the frameworks do for every request: verify the token, apply the rate limit, and update metrics.

Rate limits and metrics use zlayer's own code, so that any difference is caused by the layers around them.
"""

import time
from collections.abc import Awaitable, Callable
from typing import Any

import jwt
from prometheus_client import Counter, Histogram

from zlayer.security.access import Rate, RateLimiter

PER_S = 100_000  # like the node's --api-rate: enabled, but never reached
REQUESTS = Counter("requests", "Requests answered", ("status",))
SECONDS = Histogram(
    "request_seconds", "Time until the answer began", buckets=(0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1)
)

App = Callable[[Any, Any, Any], Awaitable[None]]


class RefusedError(Exception):
    """The request is refused with this HTTP status."""

    def __init__(self, status: int) -> None:
        super().__init__(status)
        self.status = status


class Desk:
    """Verifies each token once and remembers it until it expires."""

    def __init__(self, secret: str) -> None:
        self._key = jwt.Key.load(secret, "HS256")
        self._ends: dict[str, float] = {}
        self._allowances = RateLimiter(Rate(PER_S, 2 * PER_S))

    def admit(self, authorization: str) -> None:
        """Check token and rate limit. Raises RefusedError."""
        kind, _, token = authorization.partition(" ")
        ends_at = self._ends.get(token, 0.0)
        if ends_at <= time.time():
            try:
                claims = jwt.decode(token, self._key)
            except jwt.PyJWTError as exc:
                raise RefusedError(401) from exc
            ends_at = self._ends[token] = claims["exp"]
        if kind != "Bearer" or ends_at <= time.time():
            raise RefusedError(401)
        if self._allowances.take(token, time.monotonic()) > 0:
            raise RefusedError(429)


class Counted:
    """ASGI middleware that counts and times each response."""

    def __init__(self, app: App) -> None:
        self._app = app

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Handle one request."""
        begun_at = time.perf_counter()

        async def noting(message: Any) -> None:
            if message["type"] == "http.response.start":
                REQUESTS.labels(str(message["status"])).inc()
                SECONDS.observe(time.perf_counter() - begun_at)
            await send(message)

        await self._app(scope, receive, noting)
