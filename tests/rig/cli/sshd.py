"""A real sshd on loopback in its own namespaces, and an ssh configuration that knows it as `node.test`."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from rig.namespaces import Namespaces, need

PORT = 2222
NAME = "node.test"

SERVER = """\
ListenAddress {address}
Port {port}
HostKey {folder}/host
AuthorizedKeysFile {folder}/user.pub
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
KbdInteractiveAuthentication no
LogLevel VERBOSE
{more}
"""
CLIENT = """\
Host {name}
  HostName {address}
  Port {port}
  HostKeyAlias {name}
  IdentityFile {folder}/user
  IdentitiesOnly yes
  GlobalKnownHostsFile {folder}/known
  UserKnownHostsFile /dev/null
"""


class Sshd:
    """Use as a context manager. `folder` is mounted as /etc/ssh inside. `space`: existing namespaces, which stay."""

    def __init__(
        self, folder: Path, more: str = "", space: Namespaces | None = None, address: str = "127.0.0.1"
    ) -> None:
        self._address = address
        self.folder = folder
        self._more = more
        self._has_own_space = space is None
        self.space = space or Namespaces()
        self._log = folder / "sshd.log"

    def __enter__(self) -> "Sshd":
        program, keygen = need("sshd", "openssh-server"), need("ssh-keygen", "openssh-client")
        for name in ("host", "user"):
            subprocess.run([keygen, "-q", "-t", "ed25519", "-N", "", "-f", self.folder / name], check=True, timeout=20)
        values = {"folder": self.folder, "port": PORT, "name": NAME, "more": self._more, "address": self._address}
        (self.folder / "sshd_config").write_text(SERVER.format(**values))
        (self.folder / "ssh_config").write_text(CLIENT.format(**values))
        (self.folder / "known").write_text(f"{NAME} {(self.folder / 'host.pub').read_text()}")
        self._inside("mount", "--bind", self.folder, "/etc/ssh")
        # The folder to which sshd confines its unprivileged process. Existing namespaces need the files in /run.
        run = "mount -t tmpfs tmpfs /run && " if self._has_own_space else ""
        self._inside("sh", "-c", f"{run}mkdir -p -m 755 /run/sshd")
        self._inside(program, "-f", self.folder / "sshd_config", "-E", self._log)  # returns when sshd listens
        return self

    def __exit__(self, *error: object) -> None:
        if error[0] is not None and self._log.exists():
            print(f"--- {self._log}\n{self._log.read_text()}")
        if self._has_own_space:
            self.space.close()

    @contextlib.contextmanager
    def replaced(self) -> Iterator[None]:
        """Simulate a replaced machine: its host key differs from the known one."""
        known = self.folder / "known"
        before = known.read_text()
        known.write_text(f"{NAME} {(self.folder / 'user.pub').read_text()}")
        try:
            yield
        finally:
            known.write_text(before)

    @contextlib.contextmanager
    def client_setting(self, line: str) -> Iterator[None]:
        """Add a line to the configuration of ssh."""
        config = self.folder / "ssh_config"
        before = config.read_text()
        config.write_text(f"{before}  {line}\n")
        try:
            yield
        finally:
            config.write_text(before)

    def connections(self) -> list[int]:
        """Return the pids of the processes of sshd that serve logins."""
        servers = [pid for pid in self.space.processes() if _name(pid).startswith("sshd")]
        return [pid for pid in servers if b"[listener]" not in Path(f"/proc/{pid}/cmdline").read_bytes()]

    def sessions(self) -> int:
        """Return the number of logins."""
        return self._log.read_text().count("Accepted publickey")

    def clients(self) -> list[int]:
        """Return the pids of all ssh clients."""
        return [pid for pid in self.space.processes() if _name(pid) == "ssh"]

    def _inside(self, *argv: str | Path) -> None:
        subprocess.run(self.space.enter([str(one) for one in argv]), check=True, timeout=20, capture_output=True)


def _name(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""
