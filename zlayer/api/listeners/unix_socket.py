"""Serves the API on a unix socket with mode 0660."""

import asyncio
import contextlib
import grp
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

import uvicorn

from zlayer.api.listeners.http_protocol import HttpProtocol
from zlayer.api.middleware import ApiMiddleware
from zlayer.config import ApiLimits
from zlayer.errors import AlreadyRunningError

UNIX_UMASK = 0o117  # 0660: everyone who can open it is an administrator
GROUP = "zlayer"  # group whose members are administrators, if it exists
BACKLOG = 128


def bind_unix(path: Path) -> socket.socket:
    """Return a listening socket at `path`, and replace a stale socket file. The caller holds the instance lock.

    Raises AlreadyRunningError when the path cannot be used; a file that is not a socket is left alone.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    former_umask = os.umask(UNIX_UMASK)  # affects the whole process, which creates no other files now
    try:
        if path.is_socket():
            path.unlink()
        listener.bind(str(path))
        _give_to_group(path)
    except OSError as exc:
        listener.close()
        raise AlreadyRunningError(
            "cannot bind the API's socket",
            where=str(path),
            why=_explain_failure(path, exc),
            fix="check the folder, or use --run-dir",
        ) from exc
    finally:
        os.umask(former_umask)
    listener.listen(BACKLOG)
    listener.setblocking(False)
    return listener


def _give_to_group(path: Path) -> None:
    """Give the socket to the administrators' group, if it exists and we may."""
    with contextlib.suppress(KeyError, PermissionError):
        os.chown(path, -1, grp.getgrnam(GROUP).gr_gid)


def _explain_failure(path: Path, exc: OSError) -> str:
    with contextlib.suppress(OSError):
        if not stat.S_ISSOCK(path.lstat().st_mode):
            return "something that is not a socket is there"
    return exc.strerror or str(exc)


class QuietServer(uvicorn.Server):
    """uvicorn without signal handlers, which the process installs itself, and without polling.

    uvicorn checks ten times a second whether to stop. That was most of the CPU time of an idle node.
    """

    def __init__(self, config: uvicorn.Config) -> None:
        self._end = asyncio.Event()
        super().__init__(config)

    @property
    def should_exit(self) -> bool:
        """The attribute that uvicorn uses."""
        return self._end.is_set()

    @should_exit.setter
    def should_exit(self, value: bool) -> None:
        if value:
            self._end.set()

    async def main_loop(self) -> None:
        """Wait until `should_exit` is set. uvicorn calls this."""
        await self._end.wait()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


async def serve_app(app: ApiMiddleware, listener: socket.socket, limits: ApiLimits) -> None:
    """Serve until cancelled. Then end streams at once, and give open requests `limits.shutdown_grace_s`."""
    config = uvicorn.Config(
        app,
        http=HttpProtocol,
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=False,  # there is no reverse proxy in front of this socket
        timeout_graceful_shutdown=max(1, round(limits.shutdown_grace_s)),  # uvicorn accepts whole seconds only
        timeout_keep_alive=75,
    )
    server = QuietServer(config)
    serving = asyncio.create_task(server.serve(sockets=[listener]), name="api listener")
    try:
        await asyncio.shield(serving)  # a cancelled `serve` would leave its connections open
    finally:
        server.should_exit = True
        app.streams.end()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limits.shutdown_grace_s + 2):
                await serving
                if server.server_state.tasks:  # uvicorn cancels them after the grace period, but does not wait
                    await asyncio.wait(server.server_state.tasks)
