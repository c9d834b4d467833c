"""Runs the command line's own code for `zlayer restore` in virtual time.

That code blocks, so it gets a thread. The thread and the event loop take turns, which keeps a history repeatable.
"""

import asyncio
import contextlib
import io
import queue
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl

import msgspec
import pytest

from histories.routes import UnknownRouteError, call_route
from histories.virtual_time import VirtualClock
from zlayer.api.problems import to_problem
from zlayer.cli.storage.data_backup import restore
from zlayer.cli.storage.restore_all import restore_all
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import ZlayerError

TURN_S = 120.0  # real time, for the thread's work between two requests
WATCH_S = 2.0
_USERS_OF_TIME = ("zlayer.cli.storage.restore_all", "zlayer.cli.storage.data_backup", "zlayer.client.watch")


class _InterruptedError(BaseException):
    """Ends the thread of a command whose history has ended."""


class Terminal(ApiClient):
    """One run of the command. It is that code's client, and its module `time`."""

    def __init__(self, deps: object) -> None:
        super().__init__("/no/socket")
        self._deps, self._loop = deps, asyncio.get_running_loop()
        self._to_thread: queue.SimpleQueue[object] = queue.SimpleQueue()
        self._to_loop: queue.SimpleQueue[object] = queue.SimpleQueue()
        self.printed = io.StringIO()

    async def restore_all(self) -> bool:
        """Return whether the command exits with 0. Raises ZlayerError if it ends with one."""
        return bool(await self._call(lambda: restore_all(self)))

    async def restore(self, arguments: Sequence[str]) -> str:
        """Return what `zlayer restore ARGUMENTS --yes` prints. Raises ZlayerError."""
        await self._call(lambda: restore.main([*arguments, "--yes"], standalone_mode=False))
        return self.printed.getvalue()

    async def _call(self, command: Callable[[], object]) -> object:
        thread = threading.Thread(target=self._run, args=(command,), name="restore", daemon=True)
        thread.start()
        try:
            message = self._take_turns(None)
            while callable(message):
                try:
                    answer = await message()
                except ApiError as exc:
                    answer = exc
                message = self._take_turns(answer)
        finally:
            self._to_thread.put(_InterruptedError())
            thread.join(TURN_S)
        if isinstance(message, BaseException):
            raise message
        return message

    def _take_turns(self, answer: object) -> object:
        """Let the thread run until it has a request or a result."""
        with (
            pytest.MonkeyPatch.context() as patch,
            contextlib.redirect_stdout(self.printed),
            contextlib.redirect_stderr(self.printed),
        ):
            for module in _USERS_OF_TIME:
                patch.setattr(f"{module}.time", self)
            patch.setattr("zlayer.cli.storage.data_backup.connect", lambda: self)
            self._to_thread.put(answer)
            return self._to_loop.get(timeout=TURN_S)

    async def _request_route(self, method: str, path: str, body: object, query: dict[str, object]) -> bytes:
        try:
            answer = await call_route(self._deps, method, path, body, query)
        except UnknownRouteError as exc:
            raise ApiError(HTTPStatus.NOT_FOUND, {"type": "urn:zlayer:problem:http-404"}) from exc
        except ZlayerError as exc:
            problem = to_problem(exc, "")
            raise ApiError(problem.status, msgspec.to_builtins(problem)) from exc
        content = getattr(answer, "content", answer)
        return content.encode() if isinstance(content, str) else msgspec.json.encode(content)

    # -- in the thread -------------------------------------------------------------------------------------------------

    def _run(self, command: Callable[[], object]) -> None:
        try:
            self._receive()
            self._to_loop.put(command())
        except BaseException as exc:
            self._to_loop.put(exc)

    def _receive(self) -> Any:
        if isinstance(answer := self._to_thread.get(), BaseException):
            raise answer
        return answer

    def _wait_for(self, work: Callable[[], Awaitable[object]]) -> Any:
        self._to_loop.put(work)
        return self._receive()

    def raw(self, method: str, path: str, *, body: object = None, query: Any = None, **_: object) -> bytes:
        path, _, in_path = path.partition("?")
        return self._wait_for(lambda: self._request_route(method, path, body, dict(parse_qsl(in_path)) | (query or {})))

    def lines(self, path: str, *_: object, **__: object) -> Iterator[bytes]:
        yield self.raw("GET", path.replace("/watch", "/status"))
        self.sleep(WATCH_S)

    def sleep(self, seconds_s: float) -> None:
        self._wait_for(lambda: asyncio.sleep(seconds_s))

    def monotonic(self) -> float:
        return self._loop.time()

    def time(self) -> float:
        async def read_clock() -> float:
            return VirtualClock().now()

        return self._wait_for(read_clock)
