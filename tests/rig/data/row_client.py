"""A client of PostgreSQL that behaves like a connection pool: it keeps its connection, and waits for each commit."""

import contextlib
import itertools
import select
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple, Self

TABLE = "create table if not exists written (n bigint)"
CONNECT_S = 2.0  # as `connect_timeout`, for the connection and the login
PAUSE_S = 0.2
_LOGIN = struct.pack("!I", 3 << 16) + b"user\0postgres\0database\0postgres\0\0"
_INSERT = "insert into written values ({}) returning extract(epoch from pg_postmaster_start_time())\0"


class Ack(NamedTuple):
    """An acknowledged row."""

    row: int
    client: str
    server: float  # the start time of the PostgreSQL that answered
    sent_at: float
    at: float


class RowClient:
    """Inserts numbered rows. `connect` returns a connection, and a function that is true while the client's machine
    has not lost it."""

    def __init__(
        self,
        name: str,
        connect: Callable[[], tuple[socket.socket, Callable[[], bool]]],
        rows: Iterator[int],
        acks: list[Ack],
    ) -> None:
        self._name, self._connect, self._rows, self._acks = name, connect, rows, acks
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_over.wait(PAUSE_S):
            with contextlib.suppress(OSError):
                connection, is_alive = self._connect()
                with connection:
                    self._write(connection, is_alive)

    def _write(self, connection: socket.socket, is_alive: Callable[[], bool]) -> None:
        deadline = time.monotonic() + CONNECT_S
        self._ask(connection, b"", _LOGIN, lambda: time.monotonic() < deadline)
        while not self._is_over.is_set():
            row, sent_at = next(self._rows), time.monotonic()
            server = float(self._ask(connection, b"Q", _INSERT.format(row).encode(), is_alive))
            self._acks.append(Ack(row, self._name, server, sent_at, time.monotonic()))
            self._is_over.wait(PAUSE_S)

    def _ask(self, connection: socket.socket, kind: bytes, body: bytes, keeps_waiting: Callable[[], bool]) -> bytes:
        """Send a message, and return the first column of the answer. Raises OSError."""
        connection.sendall(kind + struct.pack("!I", len(body) + 4) + body)
        received = value = b""
        while keeps_waiting() and not self._is_over.is_set():
            if select.select([connection], [], [], PAUSE_S)[0]:
                if not (more := connection.recv(65536)):
                    break
                received += more
            while len(received) >= 5 and len(received) > (size := int.from_bytes(received[1:5])):
                message, received = received[: size + 1], received[size + 1 :]
                if message[:1] == b"E":
                    raise ConnectionError(message)
                if message[:1] == b"Z":
                    return value
                value = message[11:] if message[:1] == b"D" else value
        raise ConnectionError("no answer")


def longest_pause_s(acks: list[Ack], client: str, since: float, until: float) -> float:
    """Return the longest time in which a client got no acknowledgement."""
    times = [since, *(ack.at for ack in acks if ack.client == client and since < ack.at < until), until]
    return max(later - earlier for earlier, later in itertools.pairwise(times))
