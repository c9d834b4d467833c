"""HTTP requests to one node's API, by the standard library's http.client: other HTTP libraries take longer to
import."""

import contextlib
import errno
import http.client
import os
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Protocol, TypeVar
from urllib.parse import quote, urlencode

import msgspec

from zlayer import __version__
from zlayer.client.api_connection import CHUNK_BYTES, ApiConnection
from zlayer.client.responses import decode_response
from zlayer.client.restarts import Restarts
from zlayer.client.transport import Transport, UnixTransport
from zlayer.errors import InvalidError, PermissionLackingError, TimedOutError, UnreachableError, ZlayerError

if TYPE_CHECKING:  # importing the records takes longer than most requests, and many commands need none
    from zlayer.model.api import DeploymentSummary
    from zlayer.model.cluster_api import NodeSummary

T = TypeVar("T")

REQUEST_TIMEOUT_S = 60.0
MAX_ERROR_BYTES = 1 << 20
MAX_RATE_LIMIT_WAIT_S = 10.0  # one request waits no longer than this for the rate limit
# Problem types of an unknown route; a missing object has other types
UNKNOWN_ROUTE_TYPES = ("urn:zlayer:problem:http-404", "urn:zlayer:problem:http-405")
MAX_PIPELINED = 64  # these requests fit into the socket's buffer, so the sender never waits for its own reading


class Readable(Protocol):
    """A file, as far as an upload needs one."""

    def read(self, size: int = -1, /) -> bytes:
        """Return the next bytes; none at the end."""


class ApiError(ZlayerError):
    """An error response of the API. `status` is its HTTP status; `details` has one line per mistake in the request.

    `retry_after_s`: the response's Retry-After; 0 without one. `is_unknown_name`: the request names an unknown object.
    """

    code = "api"

    def __init__(self, status: int, body: dict[str, Any], retry_after_s: float = 0.0) -> None:
        self.status = status
        self.retry_after_s = retry_after_s
        self.error = body.get("error", "")
        self.problem_type = body.get("type", "")  # urn:zlayer:problem:CODE
        self.details: list[str] = body.get("details") or []
        self.alternatives: list[str] | None = body.get("alternatives")
        self.files: list[str] = body.get("files") or []  # that the request would delete
        self.outcome: str = body.get("outcome", "")
        self.is_unknown_name = status == http.HTTPStatus.NOT_FOUND and body.get("type") not in UNKNOWN_ROUTE_TYPES
        if body.get("type") in UNKNOWN_ROUTE_TYPES:  # the API's own message is for people who write programs
            body = {
                "message": "the node does not know this request: its release may be an older one",
                "fix": f"`zlayer get node` names the release there; this is {__version__}",
            }
        super().__init__(
            body.get("message") or f"the API answered {status}",
            where=body.get("where", ""),
            why="; ".join(self.details) if status == http.HTTPStatus.BAD_REQUEST else "",
            fix=body.get("fix", ""),
        )


class ApiClient:
    """The API of one node. Every request raises ApiError for an error response, and UnreachableError without one."""

    def __init__(self, transport: str | Transport, *, log: Callable[[str], None] | None = None) -> None:
        """`transport`: the path of a unix socket, or another transport. `log` gets a line for each response."""
        self._transport = UnixTransport(transport) if isinstance(transport, str) else transport
        self._log = log
        self._idle: list[ApiConnection] = []
        self._ahead: dict[tuple[str, str], tuple[int, bytes]] = {}  # status and body, by method and target
        self.restarts = Restarts()
        self.node = ""  # the node that requests about one machine concern; empty: the node that answers

    @property
    def transport(self) -> Transport:
        """The transport, for callers that pass requests of other programs on."""
        return self._transport

    def close(self) -> None:
        """Close idle connections and the transport."""
        while self._idle:
            self._idle.pop().close()
        self._transport.close()

    @property
    def is_remote(self) -> bool:
        """Whether the node is another machine."""
        return self._transport.is_remote

    def get(self, path: str, type_: type[T], **query: object) -> T:
        """GET and decode the response. Within `restarts.tolerate`, waits for a server that restarts."""
        first_sent_at = time.monotonic()
        while True:
            try:
                raw = self.raw("GET", path, query=query)
            except (ApiError, UnreachableError) as exc:
                if not (is_restarting(exc) and self.restarts.wait_for_retry(first_sent_at)):
                    raise
            else:
                return decode_response(raw, type_, self._transport.where)

    def deployments(self) -> "list[DeploymentSummary]":
        """Return all deployments, sorted by name."""
        from zlayer.model.api import DeploymentSummary

        return decode_response(self.raw_deployments(), list[DeploymentSummary], self._transport.where)

    def raw_deployments(self) -> bytes:
        """Return all deployments as the API's JSON: joins the pages, because one response has a limited number."""
        from zlayer.model.api import DeploymentSummary

        deployments: list[msgspec.Raw] = []
        last_name = ""
        while page := self.get("/api/v1/deployments", list[msgspec.Raw], after=last_name):
            deployments += page
            last_name = decode_response(bytes(page[-1]), DeploymentSummary, self._transport.where).name
        return msgspec.json.encode(deployments)

    def raw_states(self) -> Iterator[bytes]:
        """Yield the state of every deployment with its services, as the API's JSON."""
        from zlayer.model.api import STATES_PER_PAGE, DeploymentProgress

        last_name = ""
        try:
            while page := self.get("/api/v1/status", list[msgspec.Raw], after=last_name):
                yield from map(bytes, page)
                if len(page) < STATES_PER_PAGE:  # saves the round trip for an empty page
                    return
                last_name = decode_response(bytes(page[-1]), DeploymentProgress, self._transport.where).deployment.name
        except ApiError as exc:
            if exc.status != http.HTTPStatus.NOT_FOUND or exc.is_unknown_name:
                raise
            yield from self._raw_states_one_by_one()

    def _raw_states_one_by_one(self) -> Iterator[bytes]:
        """Ask an older server for each deployment. Skips one that is removed after the list was read."""
        for entry in self.deployments():
            try:
                yield self.raw("GET", deployment_path(entry.name, "/status"))
            except ApiError as exc:
                if exc.status != http.HTTPStatus.NOT_FOUND:
                    raise

    def nodes(self) -> "list[NodeSummary]":
        """Return the nodes of the cluster; an empty list when the API refuses to list them."""
        from zlayer.model.cluster_api import NodeSummary

        try:
            return self.get("/api/v1/nodes", list[NodeSummary])
        except ApiError:
            return []

    def send(
        self,
        method: str,
        path: str,
        body: object,
        type_: type[T],
        *,
        if_match: int | None = None,
        timeout_s: float | None = REQUEST_TIMEOUT_S,
    ) -> T:
        """POST or PUT a record and decode the response."""
        raw = self.raw(method, path, body=body, if_match=if_match, timeout_s=timeout_s)
        return decode_response(raw, type_, self._transport.where)

    def raw(
        self,
        method: str,
        path: str,
        *,
        body: object = None,
        query: dict[str, object] | None = None,
        if_match: int | None = None,
        timeout_s: float | None = REQUEST_TIMEOUT_S,
    ) -> bytes:
        """Return the response's bytes. Repeats a request that the API refused because of too many requests."""
        if self._ahead and (ahead := self._ahead.pop((method, self._target(path, query)), None)):
            status, content = ahead
            if status >= http.HTTPStatus.BAD_REQUEST:
                raise ApiError(status, {})
            return content
        waited_s = 0.0
        while True:
            try:
                with self._translated_errors(timeout_s), self._borrowed_connection(timeout_s) as connection:
                    return self._request(connection, method, path, body, query, if_match).read()
            except ApiError as exc:
                waited_s += exc.retry_after_s
                # The server refused the request, so it can be sent again
                is_rate_limited = exc.status == http.HTTPStatus.TOO_MANY_REQUESTS
                if not is_rate_limited or waited_s > MAX_RATE_LIMIT_WAIT_S or not exc.retry_after_s:
                    raise
                time.sleep(exc.retry_after_s)

    @contextlib.contextmanager
    def read_ahead(self, method: str, paths: Iterable[str]) -> Iterator[None]:
        """Send the GET or HEAD requests of a block to a remote node in one round trip. In the block, the first request
        for each path gets that response."""
        targets = [self._target(path, None) for path in dict.fromkeys(paths)][:MAX_PIPELINED]
        if self.is_remote and len(targets) > 1:
            with self._translated_errors(REQUEST_TIMEOUT_S), self._borrowed_connection(REQUEST_TIMEOUT_S) as connection:
                for target, status, content in connection.pipeline(method, targets, self._headers()):
                    # Other errors are requested again, for their text and the rate limit
                    if status == http.HTTPStatus.OK or (method, status) == ("HEAD", http.HTTPStatus.NOT_FOUND):
                        self._ahead[method, target] = status, content
        try:
            yield
        finally:
            self._ahead.clear()

    def exists(self, path: str) -> bool:
        """Return whether a HEAD request succeeds. A refusal counts as False: HEAD has no text, but the caller's next
        request gets the reason."""
        try:
            self.raw("HEAD", path)
        except ApiError as exc:
            if exc.status >= http.HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
            return False
        return True

    def has_deployment(self, name: str) -> bool:
        """Return whether there is a deployment with this name."""
        try:
            self.raw("GET", deployment_path(name))
        except ApiError as exc:
            if exc.status != http.HTTPStatus.NOT_FOUND:
                raise
            return False
        return True

    def upload(
        self,
        path: str,
        body: Readable | Iterable[bytes],
        /,
        *,
        size_bytes: int | None = None,
        timeout_s: float | None = None,
        **query: object,
    ) -> bytes:
        """PUT the bytes of a file, or pieces of unknown total size. Return the response's body."""
        with self._translated_errors(timeout_s), self._borrowed_connection(timeout_s) as connection:
            return self._put(connection, path, body, size_bytes, query).read()

    def upload_and_follow(
        self, path: str, file: Readable, /, *, size_bytes: int, **query: object
    ) -> Generator[bytes, None, None]:
        """PUT the bytes of a file, and yield the lines of the streamed response as they arrive.

        Raises UnreachableError when the stream is cut off.
        """
        connection = self._new_connection(None)
        with contextlib.closing(connection):
            with self._translated_errors(None):
                response = self._put(connection, path, file, size_bytes, query)
            rest = b""
            while piece := self._read_piece(response):
                *complete, rest = (rest + piece).split(b"\n")
                yield from complete

    def _put(
        self,
        connection: ApiConnection,
        path: str,
        body: Readable | Iterable[bytes],
        size_bytes: int | None,
        query: dict[str, object],
    ) -> http.client.HTTPResponse:
        """Send a PUT request, and return its response. Raises ApiError, and what http.client raises."""
        headers = {"Content-Type": "application/octet-stream", **self._transport.headers()}
        if size_bytes is not None:
            headers["Content-Length"] = str(size_bytes)
        if connection.sock is None:
            connection.connect()
        try:
            connection.request("PUT", _request_target(path, query), body, headers)
        except TimeoutError:
            raise
        except OSError as exc:  # the server may refuse an upload before its end: the response says why
            if not _is_closed_by_peer(exc):
                raise
        try:
            response = connection.getresponse()
        except OSError as exc:
            if not (self.is_remote and _is_closed_by_peer(exc)):
                raise
            what, fix = "the connection was lost during an upload", "check your network, and repeat the command"
            raise UnreachableError(what, where=self._transport.where, why=_reason(exc), fix=fix) from exc
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise _api_error(response)
        return response

    @contextlib.contextmanager
    def download(self, path: str, /, **query: object) -> Iterator[Iterator[bytes]]:
        """GET a body of any length, in pieces. The iterator raises UnreachableError when the body is cut off."""
        connection = self._new_connection(None)
        with contextlib.closing(connection):
            with self._translated_errors(None):
                response = self._request(connection, "GET", path, None, query, None)
            yield self._pieces(response)

    def _pieces(self, response: http.client.HTTPResponse) -> Iterator[bytes]:
        while piece := self._read_piece(response):
            yield piece

    def _read_piece(self, response: http.client.HTTPResponse) -> bytes:
        try:
            return response.read1(CHUNK_BYTES)
        except (OSError, http.client.HTTPException) as exc:
            if isinstance(exc, TimeoutError) and exc.errno != errno.ETIMEDOUT:
                raise  # the request's own timeout, not the kernel's TCP timeout
            raise UnreachableError(
                "the connection to the API was lost", where=self._transport.where, why=_reason(exc)
            ) from exc

    def lines(
        self, path: str, *, timeout_s: float | None = None, method: str = "GET", body: object = None, **query: object
    ) -> Iterator[bytes]:
        """Yield the lines of a streamed response as they arrive, until its end or until `timeout_s` has passed.

        Raises UnreachableError when the stream is cut off.
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        connection = self._new_connection(timeout_s)
        with contextlib.closing(connection):
            with self._translated_errors(timeout_s):
                connection.connect()
                sock = connection.sock  # http.client drops its reference when the server closes after this response
                response = self._request(connection, method, path, body, query, None)
            rest = b""
            while True:
                if deadline is not None:
                    left_s = deadline - time.monotonic()
                    if left_s <= 0:
                        return
                    sock.settimeout(left_s)
                try:
                    chunk = self._read_piece(response)  # `readline` does not distinguish a cut stream from its end
                except TimeoutError:
                    return
                *complete, rest = (rest + chunk).split(b"\n")
                yield from (line + b"\n" for line in complete)
                if not chunk:
                    if rest:
                        yield rest
                    return

    @contextlib.contextmanager
    def _translated_errors(self, timeout_s: float | None) -> Iterator[None]:
        """Turn errors of the connection into ZlayerErrors that say what to do."""
        try:
            yield
        except TimeoutError as exc:
            if exc.errno == errno.ETIMEDOUT:  # the kernel's TCP timeout: the server is unreachable
                raise UnreachableError(
                    "the connection to the API was lost", where=self._transport.where, why=_reason(exc)
                ) from exc
            raise TimedOutError(f"no answer in {timeout_s or 0:g} s", where=self._transport.where) from exc
        except PermissionError as exc:
            raise PermissionLackingError(
                "you may not open the node's socket",
                where=self._transport.where,
                why=_reason(exc),
                fix="type the same as root: sudo …",
            ) from exc
        except (OSError, http.client.HTTPException) as exc:
            raise UnreachableError(
                "zlayer does not answer",
                where=self._transport.where,
                why=_reason(exc),
                fix=self._transport.advice(),
            ) from exc

    def _new_connection(self, timeout_s: float | None) -> ApiConnection:
        return ApiConnection(self._transport, timeout_s, self._log)

    @contextlib.contextmanager
    def _borrowed_connection(self, timeout_s: float | None) -> Iterator[ApiConnection]:
        """Yield a connection for one request. Keeps connections to remote nodes for the next request: each key
        pressed in `zlayer exec -it` is a request."""
        connection = self._new_connection(timeout_s)
        with contextlib.suppress(IndexError):  # no idle connection, or another thread took the last
            idle = self._idle.pop()
            if idle.is_reusable():
                idle.sock.settimeout(timeout_s)
                connection = idle
            else:
                idle.close()
        is_reusable = False
        try:
            yield connection
            # http.client sets `sock` to None when the server closes the connection
            is_reusable = self._transport.is_remote and connection.sock is not None
        finally:
            if is_reusable:
                connection.used_at = time.monotonic()
                self._idle.append(connection)
            else:
                connection.close()

    def _request(
        self,
        connection: ApiConnection,
        method: str,
        path: str,
        body: object,
        query: dict[str, object] | None,
        if_match: int | None,
    ) -> http.client.HTTPResponse:
        """Send one request and return its response. Raises ApiError, and what http.client raises."""
        headers, data = self._headers(), None
        if body is not None:
            data = msgspec.json.encode(body)
            headers["Content-Type"] = "application/json"
        if if_match is not None:
            headers["If-Match"] = f'"{if_match}"'
        connection.request(method, self._target(path, query), data, headers)
        response = connection.getresponse()
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise _api_error(response)
        return response

    def _target(self, path: str, query: dict[str, object] | None) -> str:
        return _request_target(path, {"node": self.node, **(query or {})})

    def _headers(self) -> dict[str, str]:
        headers = {"Accept": "application/json", **self._transport.headers()}
        trace = os.environ.get("TRACEPARENT", "")
        if trace and trace.isascii() and trace.isprintable():
            headers["traceparent"] = trace  # a CI pipeline sets the variable, so that its trace includes the deploy
        return headers


def is_restarting(exc: ApiError | UnreachableError) -> bool:
    """Return whether the server may be restarting: it does not answer, or cannot read its store yet (503)."""
    return not isinstance(exc, ApiError) or exc.status == http.HTTPStatus.SERVICE_UNAVAILABLE


def service_path(deployment: str, service: str, rest: str = "") -> str:
    """Return the API's path of a service. Names are quoted, so that a `/` in one cannot lead to another resource."""
    return f"{deployment_path(deployment)}/services/{quote(service, safe='')}{rest}"


def deployment_path(deployment: str, rest: str = "") -> str:
    """Return the API's path of a deployment."""
    return f"/api/v1/deployments/{quote(deployment, safe='')}{rest}"


def node_path(name: str, rest: str = "") -> str:
    """Return the API's path of a node."""
    return f"/api/v1/nodes/{quote(name, safe='')}{rest}"


def with_deleted_files(path: str, files: Iterable[str]) -> str:
    """Return the path of a request that may delete these files outside of volumes."""
    return add_query(path, urlencode([("delete_files", file) for file in files]))


def _request_target(path: str, query: dict[str, object]) -> str:
    """Return path and query. Raises InvalidError for an empty name: the path would be that of another resource."""
    if "" in path.split("/")[1:] and path != "/":
        raise InvalidError("a name is empty", fix="write it; a variable of the shell may not be set")
    given = {key: _query_value(value) for key, value in query.items() if value not in (None, "")}
    return add_query(path, urlencode(given))


def add_query(path: str, query: str) -> str:
    """Return the path with these further, encoded parameters."""
    return f"{path}{'&' if '?' in path else '?'}{query}" if query else path


def _query_value(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _is_closed_by_peer(exc: OSError) -> bool:
    """Return whether the server closed the connection. ssl's errors for it are compared by name to avoid the import."""
    return isinstance(exc, ConnectionError) or type(exc).__name__ in ("SSLEOFError", "SSLZeroReturnError")


def _reason(exc: Exception) -> str:
    return getattr(exc, "strerror", None) or str(exc) or type(exc).__name__


def _api_error(response: http.client.HTTPResponse) -> ApiError:
    retry_after = response.getheader("Retry-After", "")
    return ApiError(response.status, _error_body(response), float(retry_after) if retry_after.isdecimal() else 0.0)


def _error_body(response: http.client.HTTPResponse) -> dict[str, Any]:
    raw = response.read(MAX_ERROR_BYTES)
    try:
        body = msgspec.json.decode(raw)
    except ValueError:
        body = None
    return body if isinstance(body, dict) else {"message": raw.decode(errors="replace")[:500]}
