"""Reaches a node's unix socket through ssh's own forwarding: a user who may log in there needs no port and no token.

All connections share one login (`ssh_login`). Where sshd forwards nothing (`AllowTcpForwarding no`), each connection
is a command of that login, which relays its standard streams to the socket.
"""

import base64
import contextlib
import getpass
import re
import shlex
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from typing import IO
from urllib.parse import unquote, urlsplit

from zlayer import DEFAULT_SOCKET
from zlayer.client.ssh_login import LOGIN_TIMEOUT_S, Login, Logins, SshAddress, end_process, last_message
from zlayer.client.transport import CONNECT_TIMEOUT_S, user_header
from zlayer.errors import ConfigError, TimedOutError, UnreachableError, ZlayerError

# An earlier command's login must answer in this time. It never does after a laptop slept or changed its network.
KEPT_ANSWER_S = 2.0
_READY = b"zlayer-is-connected\n"
_HOST = re.compile(r"[A-Za-z0-9_:][A-Za-z0-9._:%-]*")  # no leading `-`, which ssh would take for an option
_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._@-]*")
_PROBE = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
# Needs only the standard library, so that it works with nodes of any release. PATH and READY are replaced.
_RELAY = """
import contextlib, os, socket, sys, threading
api = socket.socket(socket.AF_UNIX)
try:
    api.connect(PATH)
except OSError as exc:
    sys.exit(exc.strerror)
os.write(1, READY)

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
    """The API of the node at `ssh://[USER@]HOST[:PORT][/SOCKET]`."""

    host = "localhost"
    is_remote = True

    def __init__(self, url: str) -> None:
        """Raises ConfigError."""
        self.where = url
        self._address = parse_ssh_url(url)
        self._lock = threading.Lock()
        self._login: Login | None = None
        self._stderr: IO[bytes] | None = None
        self._is_forwarded = True
        self.is_reached = True  # False: ssh logged in, but the last connection did not reach the node
        self._commands: list[subprocess.Popen[bytes]] = []  # that run in the login

    def open(self, timeout_s: float | None) -> socket.socket:
        """Connect through ssh."""
        return self.open_with(b"", timeout_s)

    def open_with(self, requests: bytes, timeout_s: float | None) -> socket.socket:
        """Connect, and send requests that may arrive twice. Finds or starts a login at the first call, and again when
        that has ended, for example after a laptop slept."""
        with self._lock:
            self.is_reached = True
            if self._login is not None and not self._login.hold():
                self._login.release()  # if another command has ended the login, running relays continue
                self._login = None
            if self._login is None:
                sock = self._log_in(requests)
            elif self._is_forwarded:
                sock = _connect(self._login.api_path, requests)
            else:
                sock, self.is_reached = self._start_relay(self._login, requests, LOGIN_TIMEOUT_S)
        sock.settimeout(timeout_s)
        return sock

    def headers(self) -> dict[str, str]:
        """Name this machine's user, for the access log: the remote user is often root."""
        try:
            return user_header(getpass.getuser())
        except (KeyError, OSError):  # the user ID has no name
            return {}

    def advice(self) -> str:
        """Return ssh's own last message, with what to check on the node."""
        message = "" if self._stderr is None else last_message(self._stderr)
        question = f"is `zlayer serve` running there, and may {self._address.destination} open {self._address.socket}?"
        return f"{question} ssh says: {message}" if message else question

    def close(self) -> None:
        """End the relays, and leave the login to later commands. May be called twice."""
        while self._commands:
            end_process(self._commands.pop())
        login, self._login = self._login, None
        if login is not None:
            login.release()
        if self._stderr is not None:
            self._stderr.close()
            self._stderr = None

    # -- parts ---------------------------------------------------------------------------------------------------------

    def _log_in(self, requests: bytes) -> socket.socket:
        """Return the first connection. An earlier command's login is replaced unless it reaches the node: the user's
        groups, too, are those of the time of the login."""
        self._stderr = self._stderr or tempfile.TemporaryFile()  # noqa: SIM115  # `close` closes it
        logins = Logins(self._address)
        if (kept := logins.find()) is not None:
            self._login = kept
            with contextlib.suppress(OSError):
                if (sock := self._connect_again(kept, requests)) is not None:
                    return sock
            self._login = None
            kept.end()
        self._login = login = logins.start(self.where, self._stderr)
        # sshd sets TCP_NODELAY when the first command starts. Without it, a response in parts takes two round trips.
        null = subprocess.DEVNULL
        self._commands.append(subprocess.Popen(login.command("true"), stdin=null, stdout=null, stderr=null))
        with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):  # another command has ended the login
            sock, is_answered = _connect_with_probe(login.api_path, requests, CONNECT_TIMEOUT_S)
            if is_answered is not False:  # a slow node counts as reached
                self._is_forwarded = True
                return sock
            sock.close()
        self._is_forwarded = False
        started_at = time.monotonic()
        sock, self.is_reached = self._start_relay(login, requests, LOGIN_TIMEOUT_S)
        if self.is_reached:
            login.note_relay(time.monotonic() - started_at)
        return sock

    def _connect_again(self, kept: Login, requests: bytes) -> socket.socket | None:
        """Return a connection through an earlier command's login, if the node answers soon. Raises OSError."""
        relay_start_s = kept.relay_start_s
        self._is_forwarded = relay_start_s is None
        if relay_start_s is None:
            sock, is_answered = _connect_with_probe(kept.api_path, requests, KEPT_ANSWER_S)
        else:
            sock, is_answered = self._start_relay(kept, requests, KEPT_ANSWER_S + relay_start_s)
        if is_answered:
            return sock
        sock.close()
        return None

    def _start_relay(self, login: Login, requests: bytes, timeout_s: float) -> tuple[socket.socket, bool]:
        """Return a connection whose other end is the standard input and output of a relay on the node, and whether the
        relay has reached the node. Raises TimeoutError."""
        self._commands = [command for command in self._commands if command.poll() is None]
        code = _RELAY.replace("READY", repr(_READY)).replace("PATH", repr(self._address.socket))
        script = f'{_FIND_PYTHON} -I -S -c "$(echo {base64.b64encode(code.encode()).decode()} | base64 -d)"'
        argv = login.command(in_any_shell(script))
        near, far = socket.socketpair()
        try:
            with far:
                self._commands.append(
                    subprocess.Popen(argv, stdin=far.fileno(), stdout=far.fileno(), stderr=self._stderr)
                )
            near.settimeout(timeout_s)
            output = b""
            while not output.endswith(_READY) and (byte := near.recv(1)):  # after a login script's output
                output = output[-100:] + byte
            _send(near, requests)  # not earlier: a login script could read them
        except BaseException:
            near.close()
            raise
        return near, output.endswith(_READY)


class SshServers:
    """The API of the first of a cluster's servers that can be reached. It repeats no request that was sent."""

    host = "localhost"
    is_remote = True

    def __init__(self, urls: Sequence[str], on_change: Callable[[str], None] = lambda _: None) -> None:
        """`on_change` gets the URL of a server that replaces another one. Raises ConfigError."""
        self._servers = {url: SshTransport(url) for url in urls}
        self._on_change = on_change
        self.where = urls[0]

    def open(self, timeout_s: float | None) -> socket.socket:
        """Connect through ssh."""
        return self.open_with(b"", timeout_s)

    def open_with(self, requests: bytes, timeout_s: float | None) -> socket.socket:
        """As `SshTransport.open_with`. Stays with one server while it answers: it has this command's sessions."""
        reasons = []
        for url in sorted(self._servers, key=lambda url: url != self.where):
            server = self._servers[url]
            try:
                sock = server.open_with(requests, timeout_s)
            except (OSError, UnreachableError, TimedOutError) as exc:
                reasons.append(f"{url}: {getattr(exc, 'why', '') or exc}")
                continue
            if server.is_reached:
                if url != self.where:
                    self.where = url
                    self._on_change(url)
                return sock
            sock.close()
            reasons.append(f"{url}: {server.advice()}")
        fix = f"try it by hand: ssh {parse_ssh_url(self.where).destination}"
        raise UnreachableError("no server of the cluster answers", why="; ".join(reasons), fix=fix)

    def headers(self) -> dict[str, str]:
        """As `SshTransport.headers`."""
        return self._servers[self.where].headers()

    def advice(self) -> str:
        """Return the advice for the server in use."""
        return self._servers[self.where].advice()

    def close(self) -> None:
        """Close the transports of all servers."""
        for server in self._servers.values():
            server.close()


def end_logins(url: str) -> None:
    """End the logins that commands have kept for a URL; other URLs than ssh:// have none."""
    if url.startswith("ssh://"):
        with contextlib.suppress(ZlayerError):  # without a valid URL, or without ssh, there is no login
            Logins(parse_ssh_url(url)).end()


def in_any_shell(script: str, prefix: Sequence[str] = ()) -> str:
    """Return the remote command that runs a script of sh(1). The login shell may be fish or csh, so the script travels
    as one word without quotes. `prefix`: a command such as sudo."""
    word = base64.b64encode(script.encode()).decode()
    return shlex.join([*prefix, "sh", "-c", f'eval "$(echo {word} | base64 -d)"'])


def _connect(path: str, requests: bytes) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.settimeout(CONNECT_TIMEOUT_S)
        sock.connect(path)
        _send(sock, requests)
    except BaseException:
        sock.close()
        raise
    return sock


def _send(sock: socket.socket, requests: bytes) -> None:
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # ssh has closed it, which the reader notices
        sock.sendall(requests)


def _connect_with_probe(path: str, requests: bytes, timeout_s: float) -> tuple[socket.socket, bool | None]:
    """Return a connection, and whether the node has answered on a second one: False if that was closed, None if nothing
    has happened in time. Both connections share their round trips. Raises OSError."""
    with _connect(path, _PROBE) as probe:
        sock = _connect(path, requests)
        try:
            probe.settimeout(timeout_s)
            return sock, bool(probe.recv(1))
        except TimeoutError:
            return sock, None
        except OSError:
            return sock, False


def parse_ssh_url(url: str) -> SshAddress:
    """Return the parts of `ssh://[USER@]HOST[:PORT][/SOCKET]`. Raises ConfigError."""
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
    return SshAddress(f"{user}@{original_host}" if user else original_host, port, remote_socket)


def _invalid_url(url: str, why: str) -> ConfigError:
    return ConfigError(f"{url!r} is not the address of a node", why=why, fix="ssh://root@HOST")
