"""A server in QEMU. Without KVM it is emulated, 10 to 30 times slower than this machine. So `run_off` changes the disk
of a stopped server at full speed, and `save` stores a running server, so that `wake` need not boot it."""

import contextlib
import json
import os
import platform
import re
import shutil
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar

# For one step, by this machine's clock. Only a server that hangs reaches it.
LIMIT_S = 3600.0
APART_S = 0.5  # how far the clocks of two emulated servers may differ
# an address outside that the servers can reach, and the size of the response from its port 80
OUTSIDE, OUTSIDE_BYTES = "10.0.2.100", 1 << 20
# QEMU starts this script for each connection to that port, with the connection as its input and output.
ANSWER = f"""while IFS= read -r line && [ ${{#line}} -gt 1 ]; do :; done
printf 'HTTP/1.1 200 OK\\r\\nConnection: close\\r\\nContent-Length: {OUTSIDE_BYTES}\\r\\n\\r\\n'
head -c {OUTSIDE_BYTES} /dev/zero 2>/dev/null
"""
BOOT_LOG = "networkctl; journalctl -b --no-pager -o short-monotonic -p warning; journalctl -b -u systemd-networkd"
STATE = "state"  # the file in which `save` stores a server's memory
NET = "198.51.100"
ENVIRONMENT = {
    "HOME": "/root",
    "LANG": "C.UTF-8",
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
}
OFF = """set -e
d=$(mktemp -d)
mount -o loop "$0" "$d"
for name in proc sys dev; do mount --rbind "/$name" "$d/$name"; done
mount --bind "$2" "$d/mnt"
mount -t tmpfs run "$d/run"
mkdir -p "$d/run/systemd/resolve"
cat /etc/resolv.conf >"$d/run/systemd/resolve/stub-resolv.conf"
code=0
chroot "$d" env -C /root bash -ec "$1" || code=$?
umount -R "$d"
rmdir "$d"
exit $code
"""


class ServerError(Exception):
    """A command or a machine failed; the message is for users."""


class BootError(ServerError):
    """The server does not boot."""


class Server:
    """The server whose disk, kernel and initrd are in a folder. Only one process may run it at a time."""

    FILES: ClassVar = ("disk", "vmlinuz", "initrd")
    PROGRAM: ClassVar = "qemu-system-x86_64"
    # An old processor model, because the wide registers of newer ones are slow when emulated.
    PROCESSOR: ClassVar = "Nehalem"
    # The server's clock counts instructions, 1 ns each, and runs like this machine's while the server is idle. So no
    # time limit on the server expires because this machine is busy.
    EMULATOR: ClassVar = "-accel tcg,thread=single,tb-size=512 -icount shift=0 -smp 1"
    BOARD: ClassVar = "-M q35,smbus=off,sata=off,i8042=off,usb=off -m 1024"
    HARDWARE: ClassVar = """-nodefaults -display none -no-reboot
        -kernel vmlinuz -initrd initrd
        -drive file=disk,format=raw,if=none,id=disk,cache=unsafe,discard=unmap -device virtio-blk-pci,drive=disk
        -device virtio-net-pci,netdev=net,romfile= -device virtio-rng-pci
        -chardev file,id=tty,path=console.log -serial chardev:tty"""
    LINE: ClassVar = "root=/dev/vda rw console=ttyS0 quiet mitigations=off tsc=reliable panic=-1 cryptomgr.notests"

    def __init__(self, folder: Path, number: int = 0, other: "Server | None" = None) -> None:
        """With `number`, the server has a second network card with this number in its address. It is connected to
        `other`, which must be started first."""
        self.folder = folder
        self.number = number
        self._other = other
        self._qemu: subprocess.Popen[bytes] | None = None
        self._orders = 0  # port on this machine that forwards to the server's port 2222; see image.py
        self._http = 0  # port on this machine that forwards to the server's port 80
        self._cable = 0  # port on this machine on which this end of the cable listens
        self._monitor: socket.socket | None = None  # control socket of QEMU
        self._monitor_lock = threading.Lock()
        self._is_emulated = True
        self._pacer: threading.Thread | None = None  # runs `_keep_pace`
        self._paused_at: float | None = None  # monotonic; None: runs
        self._paused_s = 0.0  # total of the former pauses

    def copy(self, image: Path) -> None:
        """Start with a copy of an image's files."""
        self.remove()
        self.folder.mkdir(parents=True)
        _copy(image, self.folder)

    def remove(self) -> None:
        self.cut()
        shutil.rmtree(self.folder, ignore_errors=True)

    def start(self) -> None:
        """Start the server. It can reach OUTSIDE and the server at the other end of its cable, whose time it starts
        with."""
        if self._other is None:
            self._launch()
            return
        self._launch("-rtc", f"base={self._other.run('date -u +%FT%T').strip()},clock=vm")
        if self._is_emulated:
            self._pacer = threading.Thread(target=self._keep_pace, args=[self._other], name="pacer", daemon=True)
            self._pacer.start()

    def start_in_own_network(self, ports: Iterable[int]) -> None:
        """Start the server as the owner of these TCP ports of the caller's network namespace, whose loopback interface
        it reaches at 10.0.2.2. The caller is in a namespace that leads nowhere else."""
        self._launch(public_ports=tuple(ports))

    def _keep_pace(self, other: "Server") -> None:
        """Pause the server that is ahead until the other one has the same time. Otherwise a busy server would miss the
        deadlines of an idle one."""
        with contextlib.suppress(OSError, ServerError):  # one of them was stopped
            at_start_s = other._lag_s() - self._lag_s()
            while True:
                ahead_s = other._lag_s() - self._lag_s() - at_start_s
                self._pause(ahead_s > APART_S)
                other._pause(ahead_s < -APART_S)
                time.sleep(APART_S / 5)
        for server in (self, other):
            with contextlib.suppress(OSError, ServerError):
                server._pause(False)

    def _lag_s(self) -> float:
        """Return how far the emulated server's clock has fallen behind this machine's since its start."""
        report = self._ask("human-monitor-command", **{"command-line": "info jit"})
        lag = re.search(r"^Host - Guest clock +(-?\d+) ms", report, re.MULTILINE)
        if lag is None:
            raise ServerError(f"QEMU does not report the server's clock: {report}")
        pause_s = 0.0 if self._paused_at is None else time.monotonic() - self._paused_at
        return int(lag[1]) / 1000 + self._paused_s + pause_s

    def _pause(self, is_paused: bool) -> None:
        if is_paused and self._paused_at is None:
            self._ask("stop")
            self._paused_at = time.monotonic()
        elif not is_paused and self._paused_at is not None:
            self._ask("cont")
            self._paused_s += time.monotonic() - self._paused_at
            self._paused_at = None

    def save(self, folder: Path) -> None:
        """Save the running server, disk and memory, to a folder; it continues afterwards."""
        self._ask("migrate-set-parameters", **{"max-bandwidth": 1 << 33, "downtime-limit": 60_000})
        with (folder / STATE).open("wb") as state:
            self._ask("getfd", state.fileno(), fdname=STATE)
        self._ask("migrate", uri=f"fd:{STATE}")
        deadline = time.monotonic() + LIMIT_S
        while (migration := self._ask("query-migrate"))["status"] not in ("completed", "failed"):
            if time.monotonic() > deadline:
                self._ask("migrate_cancel")
                raise ServerError(f"its memory is not written within {LIMIT_S:.0f} s")
            time.sleep(0.2)
        if migration["status"] == "failed":
            raise ServerError(f"its memory cannot be written: {migration.get('error-desc')}")
        try:
            _copy(self.folder, folder)  # the machine is paused until `cont`
        finally:
            self._ask("cont")

    def wake(self, saved: Path) -> None:
        """Start the server from a folder written by `save`, with a copy of its disk. Its clock continues from the saved
        time, because programs that measure time since their start would not notice a corrected clock."""
        with (saved / STATE).open("rb") as state:
            self._launch("-incoming", f"fd:{state.fileno()}", files=[state.fileno()])
        self.run("true")

    def _launch(self, *words: str, files: Iterable[int] = (), public_ports: tuple[int, ...] = ()) -> None:
        """`files`: open files that QEMU inherits. `public_ports`: see `start_in_own_network`."""
        self._orders, self._http, self._cable = free_ports(3)
        has_kvm = os.access("/dev/kvm", os.W_OK) and re.search(r"\b(vmx|svm)\b", Path("/proc/cpuinfo").read_text())
        is_native = has_kvm and self.PROGRAM.endswith(platform.machine())
        self._is_emulated = not is_native
        self._paused_at, self._paused_s = None, 0.0
        speed = "-accel kvm -cpu host -smp 2" if is_native else f"{self.EMULATOR} -cpu {self.PROCESSOR}"
        forward = f"hostfwd=tcp:127.0.0.1:{self._orders}-:2222,hostfwd=tcp:127.0.0.1:{self._http}-:80"
        forward += "".join(f",hostfwd=tcp::{port}-:{port}" for port in public_ports)
        restrict = "off" if public_ports else "on"
        network = f"user,id=net,restrict={restrict},{forward},guestfwd=tcp:{OUTSIDE}:80-cmd:sh answer"
        (self.folder / "answer").write_text(ANSWER)
        cable = ""
        if self.number:
            end = f"connect=127.0.0.1:{self._other._cable}" if self._other else f"listen=127.0.0.1:{self._cable}"
            cable = (
                f"-netdev socket,id=cable,{end} -device virtio-net-pci,netdev=cable,romfile=,mac={_mac(self.number)}"
            )
        self._monitor, theirs = socket.socketpair()
        self._monitor.settimeout(LIMIT_S)
        command = f"""setpriv --pdeathsig KILL {self.PROGRAM} {speed} {self.HARDWARE} {self.BOARD} {cable}
            -chardev socket,id=monitor,fd={theirs.fileno()} -mon monitor,mode=control"""
        with theirs, (self.folder / "qemu.log").open("w") as log:
            self._qemu = subprocess.Popen(
                [*command.split(), "-netdev", network, "-append", self.LINE, *words],
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[theirs.fileno(), *files],
            )
        self._ask("qmp_capabilities")

    def _ask(self, command: str, file: int | None = None, **arguments: object) -> Any:
        """Send a command of QEMU's protocol QMP, optionally with an open file; return the answer."""
        assert self._monitor is not None
        message = json.dumps({"execute": command, "arguments": arguments}).encode()
        with self._monitor_lock:
            with contextlib.suppress(BrokenPipeError):
                socket.send_fds(self._monitor, [message], [] if file is None else [file])
            with self._monitor.makefile("rb") as answers:
                for line in answers:
                    answer = json.loads(line)
                    if "return" in answer:
                        return answer["return"]
                    if "error" in answer:
                        raise ServerError(f"QEMU refuses {command}: {answer['error']['desc']}")
        raise ServerError(f"QEMU ended: {(self.folder / 'qemu.log').read_text()[-500:]}")

    @property
    def is_on(self) -> bool:
        return self._qemu is not None and self._qemu.poll() is None

    def wait_for_boot(self) -> None:
        """Wait until systemd has started all units. Raises AssertionError when a unit failed."""
        deadline = time.monotonic() + LIMIT_S
        while time.monotonic() < deadline:
            if not self.is_on:
                raise BootError(f"QEMU ended; its console:\n{self.console()[-1500:]}")
            with contextlib.suppress(OSError, ServerError):
                state, *failed = self.run(
                    "systemctl is-system-running --wait; systemctl -q --failed; true"
                ).splitlines()
                assert state != "degraded", f"units failed at boot: {failed}\n{self.run(BOOT_LOG)}"
                if state == "running":
                    return
            time.sleep(0.5)
        raise BootError(f"it has not booted in {LIMIT_S:.0f} s; the end of its console:\n{self.console()[-1500:]}")

    def run(self, script: str, within_s: float = LIMIT_S) -> str:
        """Run a bash script on the server and return its output. Raises ServerError when it fails, OSError without an
        answer."""
        with socket.create_connection(("127.0.0.1", self._orders), timeout=within_s) as line:
            line.sendall(script.encode() + b"\0")
            answer = b"".join(iter(lambda: line.recv(65536), b""))
        output, _, code = answer.rpartition(b"\0")
        if code != b"0":
            raise ServerError(f"{script}\nended with {code.decode() or 'the connection'}:\n{output.decode()}")
        return output.decode()

    def uptime_s(self) -> float:
        """Return the seconds since the server's boot, by its own clock."""
        return float(self.run("cut -d' ' -f1 /proc/uptime"))

    def run_off(self, script: str, shared: Path, **environment: str) -> str:
        """Run a script on the disk of the stopped server, with this machine's network and one of its folders as
        /mnt."""
        command = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "bash", "-c", OFF, "disk", script, shared]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=ENVIRONMENT | environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if done.returncode:
            raise ServerError(f"{script}\nended with {done.returncode}:\n{done.stdout[-500:]}{done.stderr[-1500:]}")
        return done.stdout

    def get(self, path: str = "/") -> str:
        """Send a GET to port 80 from outside."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self._http}{path}", timeout=LIMIT_S) as answer:
            return answer.read().decode()

    def forward(self, port: int) -> int:
        """Return a port of this machine's loopback address that leads to a TCP port of the running server."""
        [ours] = free_ports(1)
        command = f"hostfwd_add net tcp:127.0.0.1:{ours}-:{port}"
        refusal = self._ask("human-monitor-command", **{"command-line": command})
        if refusal:
            raise ServerError(f"QEMU refuses {command}: {refusal}")
        return ours

    @contextlib.contextmanager
    def hang(self) -> Iterator[None]:
        """Keep a connection to port 80 open whose request never ends."""
        with socket.create_connection(("127.0.0.1", self._http)) as client:
            client.sendall(b"GET / HTTP/1.1\r\n")
            yield

    def power_off(self) -> None:
        """Shut the server down with `systemctl poweroff`."""
        self.run("systemctl poweroff")
        assert self._qemu is not None
        try:
            self._qemu.wait(LIMIT_S)
        except subprocess.TimeoutExpired:
            raise ServerError(
                f"still on {LIMIT_S:.0f} s after poweroff; its console:\n{self.console()[-1500:]}"
            ) from None

    def cut(self) -> None:
        """Kill QEMU, like a power cut."""
        if self._qemu is not None and self._monitor is not None:
            self._qemu.kill()
            self._qemu.wait()
            self._monitor.close()
        if self._pacer is not None:
            self._pacer.join()
            self._pacer = None

    def journal(self) -> str:
        """Return the end of the journal, or of the console if the journal is unavailable."""
        with contextlib.suppress(OSError, ServerError):
            if self.is_on:
                return self.run("journalctl -n 60 --no-pager -o short-monotonic", within_s=60)
            return self.run_off("journalctl -D /var/log/journal -n 60 --no-pager -o short-monotonic", self.folder)
        return self.console()[-3000:]

    def console(self) -> str:
        with contextlib.suppress(FileNotFoundError):
            return (self.folder / "console.log").read_text(errors="replace")
        return ""


class Arm64Server(Server):
    """An emulated arm64 server. The file system in its file `goods`, made by `pack`, is its second disk."""

    PROGRAM: ClassVar = "qemu-system-aarch64"
    PROCESSOR: ClassVar = "neoverse-n1"  # supports memory pages of 16 KiB, unlike QEMU's older models
    BOARD: ClassVar = """-M virt -m 2048
        -drive file=goods,format=raw,if=none,id=goods,readonly=on -device virtio-blk-pci,drive=goods"""
    LINE: ClassVar = "rw console=ttyAMA0 quiet mitigations=off panic=-1 cryptomgr.notests"

    def pack(self, goods: Path) -> None:
        """Make a copy of a folder available to the next start of the server, as /dev/vdb."""
        size_kib = sum(file.lstat().st_size // 1024 + 8 for file in goods.rglob("*")) * 5 // 4 + 4096
        disk = self.folder / "goods"
        disk.write_bytes(b"")
        os.truncate(disk, size_kib * 1024)
        command = ["mke2fs", "-qt", "ext4", "-O", "^has_journal", "-d", goods, disk]
        subprocess.run(command, check=True)


def identity(number: int) -> str:
    """Return a script that makes a disk that of server NUMBER: its host name, and the address of its second network
    card."""
    text = f"[Match]\nMACAddress={_mac(number)}\n[Network]\nAddress={NET}.{number}/24\nLinkLocalAddressing=no\n"
    return f"cat >/etc/systemd/network/10-cable.network <<'END'\n{text}END\necho server-{number} >/etc/hostname"


def _mac(number: int) -> str:
    return f"52:54:00:00:00:{number:02x}"


def _copy(image: Path, folder: Path) -> None:
    files = [image / name for name in Server.FILES]
    subprocess.run(["cp", "--sparse=always", "--reflink=auto", *files, folder], check=True)


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [one.getsockname()[1] for one in sockets]
