"""Reaches a node's unix socket through ssh's own forwarding: a user who may log in there needs no port and no token.

One ssh process serves all connections of a command. Its remote command reads from a pipe that this process holds, so
ssh ends with this process, even after SIGKILL. Where sshd forwards nothing (`AllowTcpForwarding no`), each connection
is a further command of the same login, which relays its standard streams to the socket.
"""

import base64
import contextlib
import getpass
import os
import re
import select
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from typing import IO
from urllib.parse import unquote, urlsplit

from zlayer import DEFAULT_SOCKET
from zlayer.client.transport import user_header
from zlayer.errors import ConfigError, MissingToolError, TimedOutError, UnreachableError

CONNECT_TIMEOUT_S = 10
LOGIN_TIMEOUT_S = 15.0
INTERACTIVE_LOGIN_TIMEOUT_S = 120.0  # ssh may ask for a password, or to confirm the host key
EXIT_TIMEOUT_S = 2.0
MAX_FOLDER_LENGTH = 60  # a unix socket's path has at most some 100 bytes
_READY = b"zlayer-is-connected"
_HOST = re.compile(r"[A-Za-z0-9_:][A-Za-z0-9._:%-]*")  # no leading `-`, which ssh would take for an option
_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._@-]*")
_OPTIONS = {
    "ConnectTimeout": CONNECT_TIMEOUT_S,
    "ServerAliveInterval": 15,
    "ServerAliveCountMax": 3,
    "ControlPersist": "no",  # the master process would outlive this command, and keep the forwarded socket
    "RequestTTY": "no",
    "PermitLocalCommand": "no",
}
_POLL_S = 0.005
_PROBE = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
# Needs only the standard library, so that it works with nodes of any release. PATH stands for the socket.
_RELAY = """
import contextlib, os, socket, sys, threading
api = socket.socket(socket.AF_UNIX)
try:
    api.connect(PATH)
except OSError as exc:
    sys.exit(exc.strerror)

def send():
    with contextlib.suppress(OSError):
        while data := os.read(0, 1 << 16):
            api.sendall(data)
        api.shutdown(socket.SHUT_WR)

threading.Thread(target=send, daemon=True).start()
with contextlib.suppress(OSError):
    while data := api.recv(1 << 16):
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
os._exit(0)
"""
_FIND_PYTHON = (
    'own=$(dirname "$(readlink -f /usr/local/bin/zlayer)")/python3; exec "$(command -v "$own" || echo python3)"'
)


class SshTransport:
    """The API of the node at `ssh://[USER@]HOST[:PORT][/SOCKET]`. `close` ends ssh."""

    host = "localhost"
    is_remote = True

    def __init__(self, url: str) -> None:
        """Raises ConfigError."""
        self.where = url
        self._destination, self._port, self._remote_socket = parse_ssh_url(url)
        self._lock = threading.Lock()
        self._folder: tempfile.TemporaryDirectory[str] | None = None
        self._ssh: subprocess.Popen[bytes] | None = None
        self._stderr: IO[bytes] | None = None
        self._is_forwarded = True
        self._relays: list[subprocess.Popen[bytes]] = []
        self._spare: socket.socket | None = None  # opened during the login, which saves the first request a round trip

    def open(self, timeout_s: float | None) -> socket.socket:
        """Connect through ssh. Starts ssh at the first call, and again when it has exited, for example after a laptop
        slept."""
        with self._lock:
            if self._ssh is not None and self._ssh.poll() is not None:
                self.close()
            if self._folder is None:
                self._start_ssh()
            if not self._is_forwarded:
                return self._start_relay(timeout_s)
            spare, self._spare = self._spare, None
        if spare is not None:
            spare.settimeout(timeout_s)
            return spare
        assert self._folder is not None  # noqa: S101  # _start_ssh sets it
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.settimeout(timeout_s)
            sock.connect(_local_socket(self._folder.name))
        except BaseException:
            sock.close()
            raise
        return sock

    def headers(self) -> dict[str, str]:
        """Name this machine's user, for the access log: the remote user is often root."""
        try:
            return user_header(getpass.getuser())
        except (KeyError, OSError):  # the user ID has no name
            return {}

    def advice(self) -> str:
        """Return ssh's own last message, with what to check on the node."""
        message = self._last_message()
        question = f"is `zlayer serve` running there, and may {self._destination} open {self._remote_socket}?"
        return f"{question} ssh says: {message}" if message else question

    def close(self) -> None:
        """End ssh and remove its files. May be called twice."""
        spare, self._spare = self._spare, None
        if spare is not None:
            spare.close()
        ssh, self._ssh = self._ssh, None
        if ssh is not None:
            assert ssh.stdin is not None  # noqa: S101  # a pipe
            assert ssh.stdout is not None  # noqa: S101
            with contextlib.suppress(OSError):
                ssh.stdin.close()
            for process in (*self._relays, ssh):
                _end(process)
            self._relays = []
            ssh.stdout.close()
        if self._stderr is not None:
            self._stderr.close()
            self._stderr = None
        if self._folder is not None:
            self._folder.cleanup()
            self._folder = None

    # -- parts ---------------------------------------------------------------------------------------------------------

    def _command(self, script: str, *options: str) -> list[str]:
        """Return the command line that runs a script on the node. Raises MissingToolError."""
        program = shutil.which("ssh")
        if program is None:
            raise MissingToolError("there is no ssh here", where=self.where, fix="install OpenSSH's client")
        assert self._folder is not None  # noqa: S101  # _start_ssh sets it
        settings = {**_OPTIONS, "ControlPath": f"{self._folder.name}/login"}
        argv = [program, *(word for name, value in settings.items() for word in ("-o", f"{name}={value}")), *options]
        return [*argv, *(("-p", str(self._port)) if self._port else ()), "--", self._destination, script]

    def _start_ssh(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="zl-", dir=socket_parent())  # of mode 0700
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115  # `close` closes it
        local, script = _local_socket(self._folder.name), f"echo {_READY.decode()}; exec cat >/dev/null"
        try:  # without start_new_session, so that ssh can ask for a password at the terminal
            argv = self._command(script, "-o", "ControlMaster=yes", "-L", f"{local}:{self._remote_socket}")
            self._ssh = subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._stderr, close_fds=True
            )
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:  # a slow node counts as reached
                self._is_forwarded = self._await_login(self._ssh, probe, local) and _is_answered(probe) is not False
        except BaseException:
            self.close()
            raise

    def _await_login(self, ssh: subprocess.Popen[bytes], probe: socket.socket, local: str) -> bool:
        """Return whether the probe was sent. That happens while ssh starts the remote command, so it adds no round
        trip. An answer ends the wait, since the user's shell may take long to start."""
        limit_s = INTERACTIVE_LOGIN_TIMEOUT_S if sys.stdin.isatty() else LOGIN_TIMEOUT_S
        deadline, output, is_sent = time.monotonic() + limit_s, b"", False
        assert ssh.stdout is not None  # noqa: S101  # a pipe
        while _READY not in output:
            is_sent = is_sent or self._send_probe(probe, local)
            if is_sent and _is_answered(probe, 0.0):
                return True
            if time.monotonic() > deadline:
                raise TimedOutError(
                    f"ssh did not log in within {limit_s:g} s",
                    where=self.where,
                    why=self._last_message(),
                    fix=f"try it by hand: ssh {self._destination}",
                )
            if not select.select([ssh.stdout], [], [], _POLL_S)[0]:
                continue
            piece = os.read(ssh.stdout.fileno(), 4096)
            if not piece:
                ssh.wait()
                raise UnreachableError(
                    "ssh cannot log in",
                    where=self.where,
                    why=self._last_message() or f"ssh exited with {ssh.returncode}",
                    fix=f"try it by hand: ssh {self._destination}",
                )
            output = (output + piece)[-4096:]  # a login script may print something first
        return is_sent or self._send_probe(probe, local)

    def _send_probe(self, probe: socket.socket, local: str) -> bool:
        """Return False while ssh does not listen."""
        if probe.connect_ex(local) != 0:
            return False
        self._spare = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        with contextlib.suppress(OSError):  # sshd has refused the probe already, or ssh has exited
            probe.sendall(_PROBE)
            self._spare.connect(local)
        return True

    def _start_relay(self, timeout_s: float | None) -> socket.socket:
        """Return a connection whose other end is the standard input and output of a relay on the node."""
        self._relays = [relay for relay in self._relays if relay.poll() is None]
        code = base64.b64encode(_RELAY.replace("PATH", repr(self._remote_socket)).encode()).decode()
        script = f'echo {_READY.decode()}; {_FIND_PYTHON} -I -c "$(echo {code} | base64 -d)"'
        argv = self._command(in_any_shell(script), "-o", "ControlMaster=no", "-o", "ClearAllForwardings=yes")
        near, far = socket.socketpair()
        try:
            with far:
                self._relays.append(
                    subprocess.Popen(argv, stdin=far.fileno(), stdout=far.fileno(), stderr=self._stderr)
                )
            near.settimeout(LOGIN_TIMEOUT_S)
            output = b""
            while not output.endswith(_READY + b"\n") and (byte := near.recv(1)):  # after a login script's output
                output = output[-100:] + byte
            near.settimeout(timeout_s)
        except BaseException:
            near.close()
            raise
        return near

    def _last_message(self) -> str:
        """Return the last line that ssh wrote to its standard error."""
        if self._stderr is None:
            return ""
        size = os.fstat(self._stderr.fileno()).st_size
        text = os.pread(self._stderr.fileno(), 2000, max(0, size - 2000)).decode(errors="replace")
        lines = [line.strip() for line in text.split("\n") if line.strip()]
        return "".join(char if char.isprintable() else " " for char in lines[-1]) if lines else ""


def in_any_shell(script: str, prefix: Sequence[str] = ()) -> str:
    """Return the remote command that runs a script of sh(1). The login shell may be fish or csh, so the script travels
    as one word without quotes. `prefix`: a command such as sudo."""
    word = base64.b64encode(script.encode()).decode()
    return shlex.join([*prefix, "sh", "-c", f'eval "$(echo {word} | base64 -d)"'])


def _is_answered(probe: socket.socket, timeout_s: float = CONNECT_TIMEOUT_S) -> bool | None:
    """Return False if the connection was closed without an answer, and None if nothing has happened in time."""
    if not select.select([probe], [], [], timeout_s)[0]:
        return None
    try:
        return bool(probe.recv(1, socket.MSG_PEEK))
    except OSError:
        return False


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def parse_ssh_url(url: str) -> tuple[str, int, str]:
    """Return ssh's destination, the port (0: as ssh is configured), and the path of the remote socket. Raises
    ConfigError."""
    try:
        parts = urlsplit(url.strip())
        port = parts.port or 0
    except ValueError as exc:
        raise _invalid_url(url, str(exc)) from exc
    host, user = parts.hostname or "", unquote(parts.username or "")
    if not _HOST.fullmatch(host) or (user and not _USER.fullmatch(user)):
        raise _invalid_url(url, "the host or user has characters that ssh does not accept")
    if parts.password:
        raise _invalid_url(url, "ssh accepts no password in a URL: use a key")
    if parts.query or parts.fragment:
        raise _invalid_url(url, "it may have a host and the path of a socket only")
    # urlsplit lower-cases the host, but names in ~/.ssh/config are case-sensitive.
    address = parts.netloc.rpartition("@")[2]
    start = address.lower().find(host)
    original_host = address[start : start + len(host)]
    path = unquote(parts.path)
    remote_socket = DEFAULT_SOCKET if path in ("", "/") else path
    if not remote_socket.isprintable() or ":" in remote_socket:
        raise _invalid_url(url, "ssh cannot forward a socket with this name")
    return (f"{user}@{original_host}" if user else original_host), port, remote_socket


def _invalid_url(url: str, why: str) -> ConfigError:
    return ConfigError(f"{url!r} is not the address of a node", why=why, fix="ssh://root@HOST")


def _local_socket(folder: str) -> str:
    return f"{folder}/api"


def socket_parent() -> str:
    """Return where to create the folder of the local socket. XDG_RUNTIME_DIR is removed when the user logs out, so it
    is cleaned up even after SIGKILL. The temporary folder of macOS is too long for a socket's path."""
    runtime_dir = os.environ.get("XDG_RUNTIME_DIR", "")
    folder = runtime_dir if os.access(runtime_dir, os.W_OK) else tempfile.gettempdir()
    return folder if len(folder) < MAX_FOLDER_LENGTH else "/tmp"  # noqa: S108
