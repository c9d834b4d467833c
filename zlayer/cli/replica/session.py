"""Connects this terminal's streams to a command in a replica, for `zlayer exec`, `attach` and `port-forward`."""

import base64
import contextlib
import os
import select
import signal
import sys
import termios
import threading
import tty
from collections.abc import Iterator, Mapping

from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.session import run_command
from zlayer.client.target import Target
from zlayer.errors import UnreachableError, ZlayerError
from zlayer.model.api import SessionInput, SessionRequest, TerminalSize

# Each piece of input is a request, and the next one waits for its response. So bulk input needs large pieces.
MAX_PIECE_BYTES = 1 << 20  # as base64, it fits into the API's limit for a body
BULK_BYTES = 16 * 1024  # less input, such as a key or a query, is sent at once
GATHER_MS = 10  # for the writer of bulk input to fill its pipe again


def run_session(
    client: ApiClient,
    target: Target,
    command: list[str],
    *,
    has_input: bool,
    has_terminal: bool,
    timeout_s: float | None,
    env: Mapping[str, str],
    user: str,
    workdir: str,
    run: int = 0,
) -> int:
    """Run a command with this process's standard streams, and return its exit code. `run`: in the container of this
    interactive run. Raises what `run_command` does."""
    request = SessionRequest(
        command=command,
        replica=target.replica,
        run=run,
        input=has_input or has_terminal,
        terminal=_terminal_size() if has_terminal else None,
        env={**(_terminal_type() if has_terminal else {}), **env},
        user=user,
        workdir=workdir,
    )

    def start_input(session: str) -> None:
        path = f"/api/v1/sessions/{session}"
        if request.input:
            threading.Thread(target=_send_stdin, args=(client, f"{path}/input"), name="input", daemon=True).start()
        if has_terminal:
            _follow_terminal_size(client, f"{path}/resize")

    with _raw_terminal() if has_terminal and sys.stdin.isatty() else contextlib.nullcontext():
        return run_command(client, target, request, on_output=write_output, on_start=start_input, timeout_s=timeout_s)


def write_output(stream: str, data: bytes) -> None:
    """Write a replica's output to this process's stream of the same name, unchanged."""
    output = sys.stderr if stream == "stderr" else sys.stdout
    output.buffer.write(data)
    output.flush()


def send_input(client: ApiClient, path: str, source: int) -> None:
    """Send all that a descriptor yields to a session, and then the end. Waits however long the session needs to take
    the data. Raises OSError, ApiError, UnreachableError."""
    for piece in _gather(source):
        client.raw("POST", path, body=SessionInput(data=base64.b64encode(piece).decode()), timeout_s=None)
    client.raw("POST", path, body=SessionInput(end=True))


def _gather(source: int) -> Iterator[bytearray]:
    """Yield the input in pieces of up to MAX_PIECE_BYTES. One read of a pipe returns at most 64 KiB."""
    readable = select.poll()
    readable.register(source, select.POLLIN)
    while piece := bytearray(os.read(source, MAX_PIECE_BYTES)):
        while BULK_BYTES <= len(piece) < MAX_PIECE_BYTES and readable.poll(GATHER_MS):
            if not (more := os.read(source, MAX_PIECE_BYTES - len(piece))):
                break
            piece += more
        yield piece


def _terminal_type() -> dict[str, str]:
    """Return the variable TERM for the command, unless it is xterm, which the node sets by default."""
    terminal_type = os.environ.get("TERM", "")
    return {"TERM": terminal_type} if terminal_type not in ("", "xterm") else {}


def _follow_terminal_size(client: ApiClient, path: str) -> None:
    """Tell the session whenever this terminal's size changes."""

    def resize(*_: object) -> None:
        with contextlib.suppress(ZlayerError):  # the command may have just exited
            client.raw("POST", path, body=_terminal_size())

    signal.signal(signal.SIGWINCH, resize)


def _send_stdin(client: ApiClient, path: str) -> None:
    with contextlib.suppress(ApiError, UnreachableError):  # the command has exited: the main thread reports how
        send_input(client, path, 0)


@contextlib.contextmanager
def _raw_terminal() -> Iterator[None]:
    """Pass every key to the command, Ctrl-C too, and restore the terminal afterwards."""
    settings = termios.tcgetattr(0)
    tty.setraw(0)
    try:
        yield
    finally:
        termios.tcsetattr(0, termios.TCSADRAIN, settings)


def _terminal_size() -> TerminalSize:
    try:
        size = os.get_terminal_size(0)
    except OSError:
        return TerminalSize()
    return TerminalSize(columns=max(1, size.columns), rows=max(1, size.lines))
