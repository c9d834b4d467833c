"""Lets a machine reach the S3 server of other namespaces, and records its requests."""

import contextlib
import re
import select
import socket
import threading

from rig.data.s3_target import PORT
from rig.namespaces import Namespaces

_REQUEST = re.compile(rb"^([A-Z]+) /\S* HTTP/1\.1\r\n")
_DENIED = b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n<Error><Code>AccessDenied</Code></Error>"


class S3Gateway:
    """Listens at the server's address in `machine`. Use as a context manager."""

    def __init__(self, machine: Namespaces, server: Namespaces) -> None:
        self.methods: list[str] = []
        self.is_read_only = False  # refuses what a read-only key may not do
        self._server, self._listener = server, machine.socket()
        self._listener.bind(("127.0.0.1", PORT))
        self._listener.listen()

    def __enter__(self) -> "S3Gateway":
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener was closed
            while True:
                threading.Thread(target=self._relay, args=(self._listener.accept()[0],), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), self._server.connect("127.0.0.1", PORT, timeout_s=120) as server:
            while (ready := select.select([client, server], [], [], 300)[0]) and (data := ready[0].recv(1 << 18)):
                if ready[0] is client and (request := _REQUEST.match(data)):
                    self.methods.append(request[1].decode())
                    if self.is_read_only and self.methods[-1] not in ("GET", "HEAD"):
                        client.sendall(_DENIED)
                        return
                (server if ready[0] is client else client).sendall(data)
