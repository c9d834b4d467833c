"""Servers with a real systemd and sshd, and a laptop that reaches them by ssh; all on one network of namespaces.

The servers have the programs of this machine, but no installed zlayer.
"""

import os
import pty
import select
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from rig.instance import ROOT
from rig.namespaces import Namespaces, need
from rig.systemd import Systemd
from zlayer.cli.exit import INTERRUPTED

NET = "198.51.100"
SSHD = """\
HostKey {folder}/host
AuthorizedKeysFile /etc/ssh/authorized_keys
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
KbdInteractiveAuthentication no
"""
SSH = """\
Host *
  IdentityFile {folder}/user
  IdentitiesOnly yes
  GlobalKnownHostsFile {folder}/known
  UserKnownHostsFile /dev/null
Host Web-2
  HostName {net}.2
  User ubuntu
"""
WITHIN_S = 120.0


class Shown(NamedTuple):
    """What a command printed at a terminal or into a pipe."""

    code: int
    text: str
    took_s: float


class Laptop:
    """The machine of the user. `folder` gets the keys, the release, and the user's contexts."""

    def __init__(self, folder: Path, release: Path) -> None:
        self.folder = folder
        self.release = release
        self.within_s = WITHIN_S  # for one command
        self.variables: dict[str, str] = {}  # further ones of each command
        self.space = Namespaces()
        # For ssh's sockets, whose paths must be short. The laptops of all tests use the same addresses.
        self._runtime = tempfile.TemporaryDirectory(prefix="zl-laptop-", dir="/tmp")
        for name in ("host", "user"):
            keygen = need("ssh-keygen", "openssh-client")
            subprocess.run([keygen, "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True, timeout=20)
        (folder / "sshd_config").write_text(SSHD.format(folder=folder))
        (folder / "ssh").mkdir()
        (folder / "ssh" / "ssh_config").write_text(SSH.format(folder=folder, net=NET))
        self.know(f"{NET}.1", f"{NET}.2", f"{NET}.3")
        self._run(f"ip link add lan type bridge && ip addr add {NET}.9/24 dev lan && ip link set lan up")
        self._run(f"mount --bind {folder}/ssh /etc/ssh")

    def know(self, *hosts: str) -> None:
        """Set the host keys that ssh knows."""
        key = (self.folder / "host.pub").read_text()
        (self.folder / "known").write_text("".join(f"{host} {key}" for host in hosts))

    def connect(self, server: Systemd, number: int, name: str) -> None:
        """Give a server its name and address, and start its sshd."""
        port = f"port{number}"
        self._run(f"ip link add {port} type veth peer name {server.tag} && ip link set {port} master lan up")
        self._run(f"ip link set {server.tag} netns {server.pid}")
        done = server.run(
            "sh",
            "-ec",
            f"""hostname {name}
echo 127.0.1.1 {name} >>/etc/hosts
mkdir /dev/net
mknod /dev/net/tun c 10 200
ip link set {server.tag} name eth0
ip addr add {NET}.{number}/24 dev eth0
ip link set eth0 up
ip route add default via {NET}.9
mkdir -p -m 755 /run/sshd
install -m 644 {self.folder}/user.pub /etc/ssh/authorized_keys
{need("sshd", "openssh-server")} -f {self.folder}/sshd_config""",
        )
        assert done.returncode == 0, done.stderr

    def put_behind_nat(self, server: Systemd, number: int) -> str:
        """Replace a server's address by a private one, to which the laptop's network translates it. Return that one."""
        private = f"172.31.5.{number}"
        script = f"ip addr flush dev eth0 && ip addr add {private}/24 dev eth0 && ip route add default via 172.31.5.9"
        done = server.run("sh", "-ec", script)
        assert done.returncode == 0, done.stderr
        rule = f"type nat hook output priority -100; ip daddr {NET}.{number} dnat to {private};"
        self._run(f"ip addr add 172.31.5.9/24 dev lan && nft 'table ip router {{ chain out {{ {rule} }}; }}'")
        return private

    def type_at_terminal(self, words: list[str], answers: dict[str, str]) -> str:
        """Run a command whose input and output are a terminal, and return what it shows. `answers`: by the end of
        their questions, in order."""
        ours, theirs = pty.openpty()
        argv, shown, left = self.space.enter([sys.executable, "-m", "zlayer", *words]), "", list(answers.items())
        streams = {"stdin": theirs, "stdout": theirs, "stderr": theirs}
        with subprocess.Popen(argv, env=self._environment(), cwd=ROOT, start_new_session=True, **streams) as command:
            os.close(theirs)
            try:
                while select.select([ours], [], [], self.within_s)[0]:
                    shown += os.read(ours, 4096).decode(errors="replace")
                    if left and shown.rstrip().endswith(left[0][0]):
                        os.write(ours, f"{left.pop(0)[1]}\n".encode())
                command.kill()
            except OSError:  # the command has closed the terminal
                pass
            finally:
                os.close(ours)
        assert (command.returncode, left) == (0, []), shown
        return shown

    def zlayer(self, *words: str, answer: str | None = None, folder: Path = Path("/")) -> Shown:
        """Run a command. With `answer`, its standard input is a terminal at which this text is typed."""
        began = time.monotonic()
        ours, theirs = pty.openpty()
        try:
            os.write(ours, f"{answer}\n".encode())
            done = subprocess.run(
                self.space.enter(["/usr/bin/env", "-C", str(folder), sys.executable, "-m", "zlayer", *words]),
                env=self._environment(),
                cwd=ROOT,
                stdin=subprocess.DEVNULL if answer is None else theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=self.within_s,
                start_new_session=True,  # without a terminal, at which ssh could ask
                check=False,
            )
        finally:
            os.close(ours)
            os.close(theirs)
        return Shown(done.returncode, done.stdout, time.monotonic() - began)

    def add(self, place: str, *words: str, answer: str | None = None) -> Shown:
        """Run `zlayer machine add` with the laptop's release."""
        return self.zlayer("machine", "add", place, "--from", str(self.release), *words, answer=answer)

    def interrupt_add(self, place: str, text: str) -> None:
        """Run `zlayer machine add`, and press Ctrl-C as soon as it prints `text`."""
        words = ["machine", "add", place, "--from", str(self.release)]
        with subprocess.Popen(
            self.space.enter(["env", "--default-signal=INT", sys.executable, "-m", "zlayer", *words]),
            env=self._environment(),
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            start_new_session=True,
        ) as command:
            assert command.stdout is not None
            shown = b""
            while text.encode() not in shown:
                piece = os.read(command.stdout.fileno(), 4096)
                assert piece, shown
                shown += piece
            os.killpg(command.pid, signal.SIGINT)
            shown += command.stdout.read()  # with a closed pipe, the command would exit with another code
        assert command.returncode == INTERRUPTED, (command.returncode, shown)

    def close(self) -> None:
        """End everything that runs on the laptop."""
        self.space.close()
        self._runtime.cleanup()

    def _environment(self) -> dict[str, str]:
        own = {name: value for name, value in os.environ.items() if not name.startswith(("ZLAYER_", "SSH_"))}
        return {**own, **self.variables, "XDG_CONFIG_HOME": str(self.folder), "XDG_RUNTIME_DIR": self._runtime.name}

    def _run(self, script: str) -> None:
        subprocess.run(self.space.enter(["sh", "-ec", script]), check=True, timeout=20)
