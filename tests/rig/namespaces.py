"""A network namespace and a mount namespace for one test instance, held by a sleeping process."""

import contextlib
import ctypes
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from rig import janitor
from zlayer.base.privileges import check_privileges

CLONE_NEWNET, CLONE_NEWNS = 0x40000000, 0x20000
_libc = ctypes.CDLL(None, use_errno=True)


def need(program: str, package: str) -> str:
    """Return the path of a program; fail with the command that installs it when it is missing."""
    path = shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin")
    assert path is not None, f"{program} is not installed: apt-get install -y --no-install-recommends {package}"
    return path


def unshare(flags: int) -> None:
    """Move the calling thread into new namespaces (unshare(2)). Raises OSError."""
    if _libc.unshare(flags) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


class Namespaces:
    """A new network and mount namespace; `close` kills all processes inside."""

    def __init__(self) -> None:
        need("unshare", "util-linux")
        uplink = (  # the node's own address: containers answer to it, and their traffic leaves through it
            "ip link set lo up && ip link add eth0 type veth peer name uplink && "
            "ip link set eth0 addrgenmode none && ip link set uplink addrgenmode none && ip link set uplink up && "
            "ip addr add 192.0.2.2/24 dev eth0 && ip -6 addr add 2001:db8::2/64 dev eth0 nodad && "
            "ip link set eth0 up && ip route add default via 192.0.2.1"
        )
        # The copied mount table contains mounts of tests that run at the same time. If kept here, they would stay busy
        # for their owners, and would disappear from here when an owner removes their folder.
        theirs = "/zt[0-9a-f][0-9a-f][0-9a-f]|/pytest-of-"
        foreign = f"awk '$5 ~ \"{theirs}\" {{print $5}}' /proc/self/mountinfo | xargs -r umount -l"
        script = f"{uplink} && {{ {foreign} 2>/dev/null; true; }}"
        script += " && echo ok && exec sleep infinity >/dev/null"
        self._holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "--propagation", "private", "sh", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        assert self._holder.stdout is not None
        with self._holder.stdout as ready:
            answer = ready.readline()
        if answer != "ok\n":
            self._holder.wait()
            check_privileges("this test")
            raise AssertionError("cannot create the namespaces of a test")
        self.pid = self._holder.pid
        self._names = str(self.pid), _identify(self.pid)
        janitor.register("namespaces", *self._names)

    def enter(self, argv: Sequence[str]) -> list[str]:
        """Return the command that runs `argv` in both namespaces."""
        return ["nsenter", "-t", str(self.pid), "-n", "-m", "--", *argv]

    def connect(self, address: str, port: int, *, timeout_s: float = 5.0, source: str = "") -> socket.socket:
        """Open a TCP connection from inside the network namespace, and from its address `source`. The socket works
        anywhere."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        channel = self.socket(family)
        channel.settimeout(timeout_s)
        try:
            if source:
                channel.bind((source, 0))
            channel.connect((address, port))
        except BaseException:
            channel.close()
            raise
        return channel

    def socket(self, family: int = socket.AF_INET) -> socket.socket:
        """Return a stream socket that belongs to the network namespace, created by a thread that enters it briefly."""
        made: list[socket.socket] = []
        errors: list[BaseException] = []

        def make() -> None:
            try:
                own = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
                inside = os.open(f"/proc/{self.pid}/ns/net", os.O_RDONLY)
                try:
                    _setns(inside)
                    made.append(socket.socket(family, socket.SOCK_STREAM))
                    _setns(own)
                finally:
                    os.close(own)
                    os.close(inside)
            except BaseException as exc:  # raised again in the caller's thread
                errors.append(exc)

        thread = threading.Thread(target=make)
        thread.start()
        thread.join()
        if errors:
            raise errors[0]
        return made[0]

    def processes(self) -> list[int]:
        """Return the pids of all processes in the network or mount namespace, except the holder."""
        return _list_processes(self.pid)

    def close(self) -> None:
        """Kill all processes inside (the test started all of them), then the holder."""
        _kill_processes(self.pid)
        self._holder.kill()
        self._holder.wait()
        janitor.unregister("namespaces", *self._names)


def kill_abandoned(holder: int, identity: str) -> None:
    """Close the namespaces of a test process that has exited, unless their holder's pid was reused."""
    if identity and _identify(holder) == identity:
        _kill_processes(holder)
        with contextlib.suppress(ProcessLookupError):
            os.kill(holder, signal.SIGKILL)


@contextlib.contextmanager
def loopback_only() -> Iterator[None]:
    """Move the calling thread, and the processes and threads that it starts, into a new network namespace that has only
    loopback. All ports are free there, and nothing outside can be reached."""
    own = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        unshare(CLONE_NEWNET)
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=10)
            yield
        finally:
            _setns(own)
    finally:
        os.close(own)


def _list_processes(holder: int) -> list[int]:
    inside = {_ns(holder, "net"), _ns(holder, "mnt")} - {""}
    pids = (int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit())
    return [pid for pid in pids if pid != holder and {_ns(pid, "net"), _ns(pid, "mnt")} & inside]


def _kill_processes(holder: int) -> None:
    for _ in range(50):
        left = _list_processes(holder)
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if not left:
            break
        time.sleep(0.02)


def _identify(pid: int) -> str:
    """Return the start time of a process (proc_pid_stat(5), field 22); empty: it has exited."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]
    except OSError:
        return ""


def _setns(descriptor: int) -> None:
    if _libc.setns(descriptor, CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _ns(pid: int, kind: str) -> str:
    try:
        return str(Path(f"/proc/{pid}/ns/{kind}").readlink())
    except OSError:
        return ""
