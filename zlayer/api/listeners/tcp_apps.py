"""Applications of the TCP listeners: the API together with join requests, and metrics for Prometheus."""

import ipaddress
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeAlias

import msgspec

from zlayer.api.listeners.join_app import JoinApp
from zlayer.api.middleware import ApiMiddleware
from zlayer.api.problems import JSON, error_headers, to_problem
from zlayer.api.response_cache import CompleteResponse
from zlayer.api.routes.health import probe_response, readiness_response
from zlayer.base.clock import Clock
from zlayer.base.metrics import encode_metrics
from zlayer.errors import NotFoundError, ZlayerError
from zlayer.model.api import NodeView
from zlayer.model.cluster import CA_PATH, JOIN_PATH, RETURN_PATH

Scope: TypeAlias = dict[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Any]]
Send: TypeAlias = Callable[[Any], Awaitable[None]]


class TcpApi:
    """Serves the API at the addresses in `hosts` (an empty string: all), and join requests at every address."""

    def __init__(self, api: ApiMiddleware, join: JoinApp, hosts: Callable[[], Collection[str]]) -> None:
        self._api = api
        self._join = join
        self._hosts = hosts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if self._is_for_api(scope):
            await self._api(scope, receive, send)  # type: ignore[arg-type]  # Litestar has its own types
        else:
            await self._join(scope, receive, send)

    def respond_without_route(self, scope: Scope) -> CompleteResponse | None:
        """See the API's `respond_without_route`."""
        return self._api.respond_without_route(scope) if self._is_for_api(scope) else None  # type: ignore[arg-type]

    def _is_for_api(self, scope: Scope) -> bool:
        if scope["path"] in (CA_PATH, JOIN_PATH, RETURN_PATH):
            return False
        hosts = self._hosts()
        return "" in hosts or _without_ipv6_prefix((scope.get("server") or ("",))[0]) in hosts


class MetricsApp:
    """Serves /metrics, /livez and /readyz without authentication."""

    def __init__(self, node: Callable[[], NodeView], clock: Clock) -> None:
        self._node = node
        self._clock = clock

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        headers = {"Cache-Control": "no-store"}
        try:
            status, media_type, body = await self._answer(scope)
        except ZlayerError as exc:
            problem = to_problem(exc, "")
            status, media_type, body = problem.status, JSON, msgspec.json.encode(problem)
            headers = error_headers(exc, status)
        headers |= {"Content-Type": media_type, "Content-Length": str(len(body))}
        raw = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
        await send({"type": "http.response.start", "status": status, "headers": raw})
        await send({"type": "http.response.body", "body": body})

    async def _answer(self, scope: Scope) -> tuple[int, str, bytes]:
        path = scope["path"] if scope["method"] in ("GET", "HEAD") else ""
        if path == "/metrics":
            accepted = next((value for name, value in scope["headers"] if name == b"accept"), b"")
            body, media_type = await encode_metrics(accepted.decode("latin-1"))
            return 200, media_type, body
        if path == "/livez":
            probe = probe_response(self._node(), self._clock)
        elif path == "/readyz":
            probe = readiness_response(self._node(), self._clock, is_verbose=b"verbose" in scope["query_string"])
        else:
            raise NotFoundError(
                "this address only serves /metrics, /livez and /readyz", fix="use the address of the API"
            )
        return probe.status_code or 200, "application/json", msgspec.json.encode(probe.content)


def _without_ipv6_prefix(address: str) -> str:
    """Return an IPv4 address without the prefix that dual-stack sockets add."""
    if not address.startswith("::ffff:"):
        return address
    return str(ipaddress.IPv6Address(address).ipv4_mapped or address)
