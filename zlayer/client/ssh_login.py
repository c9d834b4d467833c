"""Logins by ssh that outlast a command: OpenSSH's own ControlMaster and ControlPersist (ssh_config(5)).

A login costs about ten round trips, so the next command uses the same one. Each login has a folder with its sockets.
The folder's name contains a hash of ssh's settings and key files, so a login is not found after they have changed.
Commands that start together each log in, and need no lock.
"""

import contextlib
import hashlib
import os
import shutil
import socket
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, NamedTuple

from zlayer.errors import MissingToolError, TimedOutError, UnreachableError

KEPT_S = 600  # after the last command, unless the user has set ControlPersist
NOT_KEPT_S = 5  # for a login that ends with its command: the time until the command holds it, and after a SIGKILL
LOGIN_TIMEOUT_S = 15.0
INTERACTIVE_LOGIN_TIMEOUT_S = 120.0  # ssh may ask for a password, or to confirm the host key
EXIT_TIMEOUT_S = 2.0
# A unix socket's path has at most 103 bytes on macOS. Our own names take 57, and ssh's temporary suffix 17.
MAX_PARENT_LENGTH = 29
OPTIONS = {
    "ConnectTimeout": 10,
    "ServerAliveInterval": 15,
    "ServerAliveCountMax": 3,
    "ClearAllForwardings": "yes",  # those of the user's settings would occupy their ports
    "PermitLocalCommand": "no",
    "RemoteCommand": "none",
    "RequestTTY": "no",
}
_KEY_FILES = ("identityfile", "certificatefile", "userknownhostsfile", "globalknownhostsfile")
_CONFIG_FILES = ("~/.ssh/config", "/etc/ssh/ssh_config")
# `ssh -G` shows `no` also for a setting that the user has left out. With these defaults, `no` is the user's choice.
_DEFAULTS = f"Include {' '.join(_CONFIG_FILES)}\nControlMaster auto\nControlPath /x\nControlPersist {KEPT_S}\n"
# The process of a ProxyJump stays in the terminal's group. Ctrl-C must not end it, since other commands may use it.
_WITHOUT_TERMINAL_SIGNALS = ("/bin/sh", "-c", 'trap "" HUP INT QUIT TSTP; exec "$@"', "ssh")


class SshAddress(NamedTuple):
    """A node's socket behind a login. `port` 0: as ssh is configured."""

    destination: str
    port: int
    socket: str


class Login:
    """One master process of ssh. `api_path`: the local socket that it forwards to the node's."""

    def __init__(self, address: SshAddress, folder: Path, *, is_kept: bool = True) -> None:
        self.api_path = str(folder / "api")
        self._address = address
        self._folder = folder
        self._is_kept = is_kept
        self._hold: socket.socket | None = None

    def hold(self) -> bool:
        """Keep the master from ending as idle, until `release` or the end of this process. Return False if it has
        ended."""
        earlier, self._hold = self._hold, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._hold.settimeout(EXIT_TIMEOUT_S)
        is_running = self._hold.connect_ex(str(self._folder / "login")) == 0
        if earlier is not None:
            earlier.close()
        return is_running

    def release(self) -> None:
        """Leave the login to later commands, or end it if the user's settings keep none."""
        if not self._is_kept:
            self.end()
        hold, self._hold = self._hold, None
        if hold is not None:
            hold.close()

    def end(self) -> None:
        """Hide the login from later commands. The master exits when the connections of running commands have ended."""
        if self.hold():
            with contextlib.suppress(subprocess.TimeoutExpired):  # ControlPersist ends the master later
                self._control("stop", errors=subprocess.DEVNULL, timeout_s=EXIT_TIMEOUT_S)
        shutil.rmtree(self._folder, ignore_errors=True)
        self._is_kept = True  # nothing is left to end
        self.release()

    def command(self, script: str) -> list[str]:
        """Return the command line that runs a script in this login. If sshd allows no further session there
        (MaxSessions), ssh logs in again."""
        options = {**OPTIONS, "ControlMaster": "no", "ControlPath": self._folder / "login"}
        return [*ssh_command(self._address, options), script]

    @property
    def relay_start_s(self) -> float | None:
        """How long the first relay took to start; None while no command has needed one."""
        try:
            return float((self._folder / "relayed").read_text())
        except (OSError, ValueError):
            return None

    def note_relay(self, start_s: float) -> None:
        """Record for later commands that sshd forwards nothing, but a relay works."""
        with contextlib.suppress(OSError):  # another command has ended the login
            (self._folder / "relayed").write_text(f"{start_s:.3f}")

    def start(self, where: str, errors: IO[bytes]) -> None:
        """Log in, and hold the login. `errors`: a file for ssh's messages. Raises UnreachableError, TimedOutError."""
        kept = self._read_kept_time() if self._is_kept else ""
        self._is_kept = bool(kept)
        options = {
            **OPTIONS,
            "ControlMaster": "yes",
            "ControlPath": self._folder / "login",
            "ControlPersist": kept or NOT_KEPT_S,
        }
        limit_s = INTERACTIVE_LOGIN_TIMEOUT_S if sys.stdin.isatty() else LOGIN_TIMEOUT_S
        fix = f"try it by hand: ssh {self._address.destination}"
        # The process exits after the login, and leaves the master, which must hold no pipe of this command. Without
        # start_new_session, so that ssh can ask for a password at the terminal.
        argv = [*_WITHOUT_TERMINAL_SIGNALS, *ssh_command(self._address, options, "-N")]
        ssh = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=errors)
        try:
            code = _wait(ssh, limit_s)
            code = code or self._control("forward", "-L", f"{self.api_path}:{self._address.socket}", errors=errors)
        except subprocess.TimeoutExpired:
            raise TimedOutError(
                f"ssh did not log in within {limit_s:g} s", where=where, why=last_message(errors), fix=fix
            ) from None
        finally:
            end_process(ssh)
        if code != 0:
            why = last_message(errors) or f"ssh exited with {code}"
            raise UnreachableError("ssh cannot log in", where=where, why=why, fix=fix)
        self.hold()

    def _read_kept_time(self) -> str:
        """Return the value for ControlPersist; empty if the user's settings forbid a shared login."""
        (config := self._folder / "config").write_text(_DEFAULTS)
        settings = dict(read_ssh_settings(self._address, "-F", str(config)))
        kept = settings.get("controlpersist", "no")
        is_shared = settings.get("controlmaster") in ("auto", "true") and "controlpath" in settings
        return kept if is_shared and kept != "no" else ""

    def _control(self, *request: str, errors: IO[bytes] | int, timeout_s: float = LOGIN_TIMEOUT_S) -> int:
        """Send a request of `ssh -O` to the master, and return the exit code. Raises subprocess.TimeoutExpired."""
        argv = ssh_command(self._address, {"ControlPath": self._folder / "login"}, "-F", os.devnull, "-O", *request)
        null = subprocess.DEVNULL
        return subprocess.run(argv, stdin=null, stdout=null, stderr=errors, timeout=timeout_s, check=False).returncode


class Logins:
    """This user's logins for one address."""

    def __init__(self, address: SshAddress) -> None:
        self._address = address
        self._parent = _private_folder()
        self._prefix = _hash(address)

    def end(self) -> None:
        """End the logins, whichever settings they have."""
        for login in self._started():
            login.end()

    def find(self) -> Login | None:
        """Return a running login with ssh's present settings and keys, and hold it. Its server may not answer.

        Raises MissingToolError.
        """
        self._prefix = f"{_hash(self._address)}{_hash(_describe_settings(self._address))}"
        for login in self._started():
            if login.hold():
                return login
            login.release()
        return None

    def start(self, where: str, errors: IO[bytes]) -> Login:
        """Return a new login, as `Login.start` makes it. Call `find` before."""
        self._remove_ended()
        folder = Path(tempfile.mkdtemp(prefix=self._prefix, dir=self._parent or socket_parent()))
        login = Login(self._address, folder, is_kept=self._parent is not None)
        try:
            login.start(where, errors)
        except BaseException:
            login.end()
            raise
        return login

    def _started(self) -> list[Login]:
        """Return the logins, except those that other commands are starting now."""
        logins = (Login(self._address, folder) for folder in self._folders(self._prefix))
        return [login for login in logins if Path(login.api_path).exists()]

    def _folders(self, prefix: str) -> list[Path]:
        return [] if self._parent is None else sorted(self._parent.glob(f"{prefix}*"))

    def _remove_ended(self) -> None:
        """Remove the folders of all addresses whose master has exited, which removes its socket, or was killed."""
        for folder in self._folders(""):
            with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
                if time.time() - folder.stat().st_mtime < 2 * INTERACTIVE_LOGIN_TIMEOUT_S:
                    continue  # another command may still be logging in
                if not (folder / "login").exists() or _is_refused(probe, folder / "login"):
                    shutil.rmtree(folder)


def ssh_command(address: SshAddress, options: Mapping[str, object], *words: str) -> list[str]:
    """Return ssh's command line up to the destination. Raises MissingToolError."""
    program = shutil.which("ssh")
    if program is None:
        raise MissingToolError("there is no ssh here", where=address.destination, fix="install OpenSSH's client")
    argv = [program, *(word for name, value in options.items() for word in ("-o", f"{name}={value}")), *words]
    return [*argv, *(("-p", str(address.port)) if address.port else ()), "--", address.destination]


def read_ssh_settings(address: SshAddress, *words: str) -> list[tuple[str, str]]:
    """Return the names, in lower case, and values that ssh would use; none if it fails. Raises MissingToolError."""
    argv = ssh_command(address, {}, "-G", *words)
    listing = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
    return [(name, value) for name, _, value in (line.partition(" ") for line in os.fsdecode(listing).splitlines())]


def last_message(errors: IO[bytes]) -> str:
    """Return the last line in the file of ssh's standard error."""
    size = os.fstat(errors.fileno()).st_size
    text = os.pread(errors.fileno(), 2000, max(0, size - 2000)).decode(errors="replace")
    lines = [line.strip() for line in text.split("\n") if line.strip()]
    return "".join(char if char.isprintable() else " " for char in lines[-1]) if lines else ""


def end_process(process: subprocess.Popen[bytes]) -> None:
    """End a process of ssh, and wait for it."""
    process.terminate()
    try:
        process.wait(EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def socket_parent() -> str:
    """Return where to create folders for ssh's sockets. XDG_RUNTIME_DIR is removed when the user logs out. The
    temporary folder of macOS is too long for a socket's path, and ssh gives a meaning to some characters."""
    runtime_dir = os.environ.get("XDG_RUNTIME_DIR", "")
    folder = runtime_dir if os.access(runtime_dir, os.W_OK) else tempfile.gettempdir()
    is_usable = len(os.fsencode(folder)) <= MAX_PARENT_LENGTH and not set(folder) & set(" \t\"'\\%$:")
    return folder if is_usable else "/tmp"  # noqa: S108


def _private_folder() -> Path | None:
    """Return the folder of this user's logins; None if another user could enter or has created it."""
    folder = Path(socket_parent(), f"zlayer-ssh-{os.geteuid()}")
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        status = folder.lstat()
    except OSError:
        return None
    is_private = stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and not status.st_mode & 0o077
    return folder if is_private else None


def _describe_settings(address: SshAddress) -> Sequence[object]:
    """Return what decides with which machine, and as whom, ssh logs in."""
    settings = read_ssh_settings(address)
    files = [*_CONFIG_FILES, *_key_files(settings)]
    return [settings, os.environ.get("SSH_AUTH_SOCK"), [_file_version(name) for name in files]]


def _key_files(settings: Sequence[tuple[str, str]]) -> Iterator[str]:
    """Yield the paths of keys and known hosts. `ssh -G` leaves the tokens of some unexpanded."""
    values = dict(settings)
    tokens = {"%d": "~", "%h": values.get("hostname"), "%n": values.get("host"), "%r": values.get("user")}
    for name, value in settings:
        if name in _KEY_FILES:
            paths = value
            for token, text in tokens.items():
                paths = paths.replace(token, text or token)
            yield from (paths, *paths.split())  # one path with spaces, or several


def _file_version(name: str) -> tuple[int, int, int] | None:
    try:
        status = Path(name).expanduser().stat()
    except (OSError, RuntimeError):
        return None
    return (status.st_ino, status.st_size, status.st_mtime_ns) if stat.S_ISREG(status.st_mode) else None


def _hash(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:10]


def _is_refused(probe: socket.socket, path: Path) -> bool:
    probe.settimeout(EXIT_TIMEOUT_S)
    try:
        probe.connect(str(path))
    except ConnectionRefusedError:
        return True
    return False


def _wait(process: subprocess.Popen[bytes], timeout_s: float) -> int:
    """Return the exit code. One call of `wait` would notice it up to 50 ms late. Raises subprocess.TimeoutExpired."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with contextlib.suppress(subprocess.TimeoutExpired):
            return process.wait(0.005)
    return process.wait(0)
