"""Clients of PostgreSQL that behave like connection pools: they keep their connections, and wait for each commit."""

import contextlib
import itertools
import select
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Self

TABLE = "create table if not exists written (n bigint)"
CONNECT_S = 2.0  # as `connect_timeout`, for the connection and the login
PAUSE_S = 0.2
KEPT_IDLE = 2
MAX_REQUESTS = 300  # at once; far more than PostgreSQL has connections
_LOGIN = struct.pack("!I", 3 << 16) + b"user\0postgres\0database\0postgres\0\0"
_INSERT = "insert into written values ({}) returning extract(epoch from pg_postmaster_start_time())\0"


class Ack(NamedTuple):
    """An acknowledged row."""

    row: int
    client: str
    server: float  # the start time of the PostgreSQL that answered
    sent_at: float
    at: float


Connect = Callable[[], tuple[socket.socket, Callable[[], bool]]]  # the function is true while the client has its socket


class Session:
    """One connection that has logged in. Methods raise OSError."""

    def __init__(self, connect: Connect, is_over: threading.Event) -> None:
        self._socket, self.is_alive = connect()
        self._is_over = is_over
        deadline = time.monotonic() + CONNECT_S
        try:
            self._ask(b"", _LOGIN, lambda: time.monotonic() < deadline)
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        self._socket.close()

    @property
    def is_open(self) -> bool:
        """Whether the connection is still usable: an idle one gets nothing from the server before its end."""
        return self.is_alive() and not self._is_readable(0.0)

    def insert(self, row: int, client: str) -> Ack:
        """Write a row, and wait for its commit."""
        sent_at = time.monotonic()
        server = float(self._ask(b"Q", _INSERT.format(row).encode(), self.is_alive))
        return Ack(row, client, server, sent_at, time.monotonic())

    def _is_readable(self, timeout_s: float) -> bool:
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(1000 * timeout_s))

    def _ask(self, kind: bytes, body: bytes, keeps_waiting: Callable[[], bool]) -> bytes:
        """Send a message, and return the first column of the answer."""
        self._socket.sendall(kind + struct.pack("!I", len(body) + 4) + body)
        received = value = b""
        while keeps_waiting() and not self._is_over.is_set():
            if self._is_readable(PAUSE_S):
                if not (more := self._socket.recv(65536)):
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


class RowClient:
    """Inserts numbered rows on one connection, five a second."""

    def __init__(self, name: str, connect: Connect, rows: Iterator[int], acks: list[Ack]) -> None:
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
            with contextlib.suppress(OSError), contextlib.closing(Session(self._connect, self._is_over)) as session:
                while not self._is_over.is_set():
                    self._acks.append(session.insert(next(self._rows), self._name))
                    self._is_over.wait(PAUSE_S)


class GrowingPool(RowClient):
    """Inserts rows at a fixed rate, whether earlier ones have returned or not. Like Go's database/sql by default, it
    opens a connection if all are busy, and keeps two idle ones."""

    def __init__(self, name: str, connect: Connect, rows: Iterator[int], acks: list[Ack], rate: float) -> None:
        super().__init__(name, connect, rows, acks)
        self.rate = rate  # rows a second; 0: it pauses
        self._idle: deque[Session] = deque()

    def _run(self) -> None:
        with ThreadPoolExecutor(MAX_REQUESTS) as requests:
            due_at = time.monotonic()
            while not self._is_over.wait(max(0.0, due_at - time.monotonic())):
                rate = self.rate
                due_at += 1 / rate if rate else PAUSE_S
                if rate:
                    requests.submit(self._write)
        for session in self._idle:
            session.close()

    def _write(self) -> None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            session = self._take_idle() or Session(self._connect, self._is_over)
            stack.callback(session.close)
            self._acks.append(session.insert(next(self._rows), self._name))
            if len(self._idle) < KEPT_IDLE:
                self._idle.append(session)
                stack.pop_all()

    def _take_idle(self) -> Session | None:
        with contextlib.suppress(IndexError):  # other threads take them, too
            while not (session := self._idle.pop()).is_open:
                session.close()
            return session
        return None


class IdlePool(RowClient):
    """Holds every free connection of the database, and uses none."""

    def __init__(self, connect: Connect) -> None:
        super().__init__("", connect, iter(()), [])
        self._held: deque[Session] = deque()
        self._lock = threading.Lock()
        self._paused_until = 0.0

    def make_room(self) -> None:
        """Give up a connection, for a client of the same app."""
        with self._lock:
            self._paused_until = time.monotonic() + 5 * PAUSE_S
            if self._held:
                self._held.pop().close()
        time.sleep(PAUSE_S / 2)  # until its server process has exited

    def _run(self) -> None:
        while not self._is_over.wait(PAUSE_S):
            with self._lock:
                for session in [one for one in self._held if not one.is_open]:
                    self._held.remove(session)
                    session.close()
            with contextlib.suppress(OSError):  # all connections are in use, or there is no database
                while time.monotonic() > self._paused_until and not self._is_over.is_set():
                    session = Session(self._connect, self._is_over)
                    with self._lock:
                        self._held.append(session)
        for session in self._held:
            session.close()


def longest_pause_s(acks: list[Ack], client: str, since: float, until: float) -> float:
    """Return the longest time in which a client got no acknowledgement."""
    times = [since, *(ack.at for ack in acks if ack.client == client and since < ack.at < until), until]
    return max(later - earlier for earlier, later in itertools.pairwise(times))
