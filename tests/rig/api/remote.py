"""The API over TCP, as a remote client uses it: TLS with the cluster's CA, a token, one connection for each request."""

import asyncio
import contextlib
import http.client
import socket
import ssl
from collections.abc import AsyncIterator

import msgspec

from rig.control.control_plane import NODE, Answer, ControlPlane
from rig.waiting import DEADLINE_S
from zlayer.base.aio import supervise
from zlayer.config import Config
from zlayer.daemon.cluster.enrolment import EnrolmentService
from zlayer.daemon.listeners import ApiListener
from zlayer.model.cluster import API_NAME, JOIN_PORT
from zlayer.model.security.access import AccessTokenRequest, Role


class TrustingConnection(http.client.HTTPConnection):
    """Trusts one CA, and expects the host name that all servers of a cluster share."""

    def __init__(self, host: str, port: int, authority_pem: str) -> None:
        super().__init__(host, port, timeout=DEADLINE_S)
        self._context = ssl.create_default_context(cadata=authority_pem)

    def connect(self) -> None:
        plain = socket.create_connection((self.host, self.port), self.timeout)
        try:
            self.sock = self._context.wrap_socket(plain, server_hostname=API_NAME)
        except BaseException:
            plain.close()
            raise


class Remote:
    """A client of the API over TLS, with or without a token."""

    def __init__(self, plane: ControlPlane, listening: ApiListener, config: Config, authority_pem: str) -> None:
        self.plane = plane
        self.listening = listening
        self.port = listening.listener.port
        self.authority_pem = authority_pem
        self._config = config

    def want(self, place: str) -> None:
        """Change the setting `api_listen`, as a reload of the configuration does."""
        msgspec.structs.force_setattr(self._config, "api_listen", place)
        self.listening.recheck()

    async def request(
        self, method: str, path: str, body: object = None, *, token: str = "", headers: dict[str, str] | None = None
    ) -> Answer:
        sent_headers = dict(headers or {})
        if token:
            sent_headers["Authorization"] = f"Bearer {token}"
        data = body if body is None or isinstance(body, bytes) else msgspec.json.encode(body)
        if data is not None:
            sent_headers.setdefault("Content-Type", "application/json")
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self.plane._callers, self._request, method, path, data, sent_headers)

    def _request(self, method: str, path: str, data: bytes | None, headers: dict[str, str]) -> Answer:
        connection = TrustingConnection("127.0.0.1", self.port, self.authority_pem)
        with contextlib.closing(connection):
            connection.request(method, path, data, headers)
            answer = connection.getresponse()
            return Answer(answer.status, {key.lower(): one for key, one in answer.getheaders()}, answer.read())

    async def get(self, path: str, token: str = "") -> Answer:
        return await self.request("GET", path, token=token)

    async def token(self, role: Role = "admin", *deployments: str, **asked: object) -> str:
        """Create a token."""
        request = AccessTokenRequest(role=role, deployments=deployments, **{"name": "ada", **asked})  # type: ignore[arg-type]
        return (await self.plane.access.create_token(request, "root")).token

    @contextlib.asynccontextmanager
    async def connected(self, data: bytes) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Open a connection and send `data` on it."""
        context = ssl.create_default_context(cadata=self.authority_pem)
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=context, server_hostname=API_NAME)
        try:
            writer.write(data)
            yield reader, writer
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()


@contextlib.asynccontextmanager
async def reached(plane: ControlPlane, join_port: int = JOIN_PORT) -> AsyncIterator[Remote]:
    """Serve the API on a loopback port. `join_port`: where nodes would join."""
    config = msgspec.structs.replace(plane.config, api_listen="127.0.0.1:0", advertise=("127.0.0.1",))
    state = (plane.tables, plane.cache, plane.certificates)
    enrolling = EnrolmentService(*state, NODE, config, join_port=join_port)
    listening = ApiListener(config, plane.app, enrolling)
    turns = (listening.turn, listening.listener.turn, enrolling.turn, enrolling.follow_authority)
    tasks = [asyncio.create_task(supervise("api over tcp", turn, plane.clock, config.loop)) for turn in turns]
    try:
        await listening.listener.wait_until_open()
        yield Remote(plane, listening, config, (await plane.certificates.authority()).certificate_pem)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
