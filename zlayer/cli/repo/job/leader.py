"""The job's connections to the leader. The token is in no file or variable, because a compose file can read those."""

import os
import socket
import threading

from zlayer.client.api_client import REQUEST_TIMEOUT_S, ApiClient
from zlayer.client.transport import UnixTransport
from zlayer.model.repos.job import CODE_VARIABLE, PATH, SOCKET_VARIABLE, Ask, Message, Order


class _RunTransport(UnixTransport):
    """The run's socket. It counts as remote, because the job has none of the node's files."""

    is_remote = True

    def __init__(self, name: str, token: str, where: str = "the leader") -> None:
        self._socket = UnixTransport(f"\0{name}")
        self._token = token
        self.where = where

    def open(self, timeout_s: float | None) -> socket.socket:
        return self._socket.open(timeout_s)

    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self._token}"}

    def advice(self) -> str:
        return "the run has ended"


class Leader:
    """Takes the order. Methods raise ApiError and UnreachableError."""

    def __init__(self) -> None:
        name, code = os.environ.pop(SOCKET_VARIABLE), os.environ.pop(CODE_VARIABLE)
        self.order = ApiClient(_RunTransport(name, code)).get(PATH, Order)
        # `ship` takes the host of this address for an app without one
        where = f"https://{self.order.server_host}" if self.order.server_host else self.order.node
        self.api = ApiClient(_RunTransport(name, self.order.token, where))
        self._messages = ApiClient(_RunTransport(name, self.order.token))
        self._lock = threading.Lock()

    def send(self, message: Message) -> str:
        """Return the reply. Any thread may call this."""
        timeout_s = None if isinstance(message, Ask) else REQUEST_TIMEOUT_S  # the leader limits a question's time
        with self._lock:
            return self._messages.send("POST", PATH, message, str, timeout_s=timeout_s)
