"""Installs and configures zlayer on another machine, by scripts that ssh runs there as root.

Each step can be repeated after an interruption. A lock on the machine keeps a repeated step from running beside one
that still continues there.
"""

import base64
import contextlib
import json
import re
import shlex
from collections.abc import Mapping, Sequence
from typing import TypeVar

import msgspec

from zlayer.cli.remote.builder_script import EQUIP_BUILDER
from zlayer.cli.remote.machine_core import INSPECT, PROCESSORS, Node, read_inspection
from zlayer.cli.remote.machine_firewall_core import PATH, READ_FIREWALL
from zlayer.cli.remote.release import SOURCE, Archive, ReleaseSource
from zlayer.cli.remote.ssh_shell import SshShell
from zlayer.errors import ConfigError, ProcessFailedError
from zlayer.model.api import SettingView

T = TypeVar("T")

GROUP = "zlayer"  # its members may use the node's socket
PROGRAM = "/usr/local/bin/zlayer"
_PREFIX = "/opt/zlayer"
_INCOMING = f"{_PREFIX}/.incoming"  # only root can write there
_UNIT = "/etc/systemd/system/zlayer.service"
_LOCK = f"mkdir -p {_PREFIX} && exec 9<{_PREFIX} && flock 9 || exit 1\n"
# Connects to all arguments, ADDRESS:PORT, and prints the ports at which none of the addresses answers. Tries again,
# because a server opens its ports when the first join token is created.
_PROBE = """
import os, socket, sys, threading, time
deadline = time.monotonic() + 8
places = [place.rpartition(":") for place in sys.argv[1:]]
silent = {port for _, _, port in places}

def connect(host, port):
    while port in silent and time.monotonic() < deadline:
        try:
            socket.create_connection((host.strip("[]"), int(port)), 4).close()
            silent.discard(port)
        except OSError:
            time.sleep(0.2)

for host, _, port in places:
    threading.Thread(target=connect, args=(host, port)).start()
while silent and time.monotonic() < deadline:
    time.sleep(0.02)
print("zl:silent=" + " ".join(sorted(silent)), flush=True)
os._exit(0)
"""
_PRINT_PROGRAM = """
import base64
from zlayer.cli.drill.image import PROGRAM
print("zl:program=" + base64.b64encode(PROGRAM.read_bytes()).decode())
"""
_PRINT_ADDRESSES = """
from zlayer.daemon.addresses import reachable, read_addresses
print("zl:addresses=" + " ".join(reachable([entry for entry in read_addresses() if entry.link != "lo"], ())))
"""
_CHECK_NO_SERVER = """
import sys
from zlayer.base.paths import Paths
from zlayer.cli.exit import print_error
from zlayer.cli.settings.installed import installed_config
from zlayer.daemon.cluster.join import check_no_server
from zlayer.errors import ZlayerError
from zlayer.security.keys import read_token
try:
    check_no_server(Paths.of(installed_config()), read_token(sys.argv[1]).token.cluster)
except ZlayerError as error:
    print_error(error)
    sys.exit(1)
"""
_STORED = "# by zlayer machine add"  # ends a line of the configuration file that a later run may replace


class Finding(msgspec.Struct, frozen=True):
    """A result of `zlayer doctor`."""

    name: str
    is_good: bool
    found: str
    fix: str = ""


class MachineSetup:
    """A machine on which a release is installed. Use as a context manager, which logs in and inspects the machine.

    Every call raises ZlayerError with the message of the failed step.
    """

    def __init__(self, url: str, source: ReleaseSource) -> None:
        self._shell = SshShell(url)
        self.host = self._shell.host
        self.url = url
        self.login = self._shell.typed
        self._source = source
        self._program = PROGRAM

    def __enter__(self) -> "MachineSetup":
        with contextlib.ExitStack() as opened:
            opened.enter_context(self._shell)
            self.machine = read_inspection(self._shell.run(INSPECT))
            if self.machine.root == "sudo":
                self._shell.become_root = ("sudo", "-n")
            opened.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._shell.__exit__(*error)

    def of_other(self, url: str) -> "MachineSetup":
        """Return the same for another machine."""
        return MachineSetup(url, self._source)

    @property
    def version(self) -> str:
        """The zlayer version to install on the server."""
        return self._source.release.version

    @property
    def is_current(self) -> bool:
        """Whether the machine has this build of the release. An installation by pip may have any source."""
        return self.machine.version == self.version and self.machine.archive == self.archive.sha256

    @property
    def is_compiled(self) -> bool:
        """Whether the machine compiles the source, because the release has no archive for its processor."""
        archives = self._source.release.archives
        return PROCESSORS[self.machine.machine][0] not in archives and SOURCE in archives

    @property
    def archive(self) -> Archive:
        """The release's archive for the machine's processor, or else that of the source. Raises ConfigError."""
        processor, name = PROCESSORS[self.machine.machine]
        try:
            return self._source.release.archives[SOURCE if self.is_compiled else processor]
        except KeyError:
            raise ConfigError(
                f"zlayer {self.version} has no archive for {name}", fix="use a machine of another kind"
            ) from None

    def install(self, *, is_started: bool) -> None:
        """Install the release. `is_started`: also start the node, or restart it with the new release."""
        self._send_release()
        run = f"sh {_INCOMING}/install.sh{'' if is_started else ' --no-start'} 9>&- || exit 1\nrm -rf {_INCOMING}\n"
        output = self._shell.run(_LOCK + run)
        folders = [line.partition(" is in ")[2] for line in output.splitlines() if line.startswith("zlayer ")]
        self._program = next((f"{folder}/bin/zlayer" for folder in folders if folder), PROGRAM)
        if not is_started:
            self._shell.run(f"{_LOCK}{shlex.quote(self._program)} setup --yes 9>&-")
        self.machine = msgspec.structs.replace(self.machine, version=self.version, archive=self.archive.sha256)

    def read_firewall(self) -> str:
        """Return the output of READ_FIREWALL. Needs no zlayer on the machine."""
        return self._shell.run(READ_FIREWALL)

    def change_firewall(self, commands: Sequence[str]) -> None:
        """Run the commands until one fails."""
        self._shell.run(f"{PATH}\n{' && '.join(commands)}")

    def allow_user(self) -> None:
        """Let the login's user open the node's socket. The node gives the socket to the group when it starts."""
        user = shlex.quote(self.machine.user)
        self._shell.run(f"""{_LOCK}
getent group {GROUP} >/dev/null || groupadd --system {GROUP} || exit 1
id -nG {user} | grep -qw {GROUP} || usermod -aG {GROUP} {user} || exit 1
socket=/run/zlayer/zlayer.sock
if [ -S $socket ] && [ "$(stat -c %G $socket)" != {GROUP} ]; then systemctl restart zlayer 9>&-; fi
""")

    def write_settings(self, settings: Mapping[str, object]) -> None:
        """Add settings to the machine's configuration file. Those that are in the file stay as they are."""
        if not settings:
            return
        script = f"{_LOCK}mkdir -p /etc/zlayer && cd /etc/zlayer && touch config.yaml || exit 1\n"
        script += '[ -z "$(tail -c 1 config.yaml)" ] || echo >>config.yaml\n'
        for name, value in settings.items():
            line = shlex.quote(f"{name}: {json.dumps(value)}")  # JSON is YAML, too
            script += f"grep -q '^{name} *:' config.yaml || printf '%s\\n' {line} >>config.yaml || exit 1\n"
        self._shell.run(script)

    def advertise(self, addresses: Sequence[str]) -> bool:
        """Set `advertise` and restart the node, unless it has these addresses, or others that an operator has set.
        Return whether it was restarted."""
        setting = self.read_settings()["advertise"]
        is_elsewhere = setting.origin and not setting.origin.startswith("/etc/zlayer/config.yaml")
        if is_elsewhere or msgspec.to_builtins(setting.value) in (list(addresses), tuple(addresses)):
            return False
        line = shlex.quote(f"advertise: {json.dumps(addresses)}  {_STORED}")
        output = self._shell.run(f"""{_LOCK}mkdir -p /etc/zlayer && cd /etc/zlayer && touch config.yaml || exit 1
! grep '^advertise *:' config.yaml | grep -qv '{_STORED}$' || exit 0
[ -z "$(tail -c 1 config.yaml)" ] || echo >>config.yaml
sed -i --follow-symlinks '/^advertise *:/d' config.yaml && printf '%s\\n' {line} >>config.yaml || exit 1
systemctl restart zlayer 9>&- && echo zl:restarted
""")
        return "zl:restarted" in output.splitlines()

    def read_addresses(self) -> list[str]:
        """Return the machine's own addresses that other machines may reach, best first."""
        return self._run_python(_PRINT_ADDRESSES).rpartition("zl:addresses=")[2].split()

    def read_test_program(self) -> bytes:
        """Return the program of the test site, which is compiled for the machine's processor."""
        return base64.b64decode(self._run_python(_PRINT_PROGRAM).rpartition("zl:program=")[2].partition("\n")[0])

    def read_node(self) -> Node:
        """Return the running node."""
        return _decode(self._shell.run(f"{PROGRAM} --context local get node -o json"), Node)

    def reload(self) -> None:
        """Let the running node read its configuration file."""
        self._shell.run("systemctl reload zlayer")

    def label(self, labels: Mapping[str, str]) -> None:
        """Set labels of the machine's running node."""
        words = shlex.join(f"{label}={value}" for label, value in labels.items())
        self._shell.run(f"{PROGRAM} --context local node label -- {words}")

    def read_settings(self) -> dict[str, SettingView]:
        """Return the running node's settings by name."""
        output = self._shell.run(f"{PROGRAM} --context local config show -o json")
        return {setting.name: setting for setting in _decode(output, list[SettingView])}

    def join(self, token: str, *, name: str, labels: Mapping[str, str], is_server: bool) -> str:
        """Make the machine a node of the token's cluster, and return its name there."""
        words = ["join", "-", *(["--name", name] if name else []), *(["--server"] if is_server else [])]
        words += [f"--label={label}={value}" for label, value in labels.items()]
        program = shlex.quote(self._program)
        script = f"""{_LOCK}
{program} setup --yes </dev/null || exit 1
[ {program} = {PROGRAM} ] || ln -sfn {program} {PROGRAM}
if [ ! -e {_UNIT} ]; then {PROGRAM} setup --unit >{_UNIT} && systemctl daemon-reload || exit 1; fi
exec {PROGRAM} {shlex.join(words)} 9>&-
"""
        output = self._shell.run(script, text=token)
        lines = [line.partition(" is a ") for line in output.splitlines() if line.endswith(" of the cluster")]
        if not lines:
            raise ProcessFailedError("the machine did not join", why=output.strip()[-200:])
        return lines[-1][0]

    def install_etcd(self) -> None:
        """Install the program that servers use to share the state. Debian's own service for it is not started.

        Call it after `install`, which provides the etcd of a release's archive.
        """
        self._shell.run("""
if command -v etcd || [ -x /usr/local/bin/etcd ] || ! command -v apt-get; then exit 0; fi
systemctl mask etcd.service
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
apt-get update # the installation may succeed although one of the sources fails
apt-get -o DPkg::Lock::Timeout=300 install -y --no-install-recommends etcd-server
""")

    def install_buildah(self) -> None:
        """Install what the node needs to build images, and check it with a build."""
        self._shell.run(EQUIP_BUILDER)

    def read_etcd_version(self) -> str:
        """Return the version of the machine's etcd, or of the one that `install_etcd` would add; empty: not known."""
        output = self._shell.run("""export LC_ALL=C PATH=/usr/local/bin:$PATH
etcd --version 2>/dev/null || { apt-get update >/dev/null; apt-cache policy etcd-server; } 2>/dev/null || true
""")
        found = re.search(r"(?:etcd Version|Candidate): (?:\d+:)?(\d+\.\d+\.\d+)", output)
        return found[1] if found else ""

    def list_link_addresses(self) -> list[str]:
        """Return the addresses of the machine's links, without bridges of containers. Needs no zlayer there."""
        output = self._shell.run("ip -o address show scope global || true")
        return re.findall(r"^\d+: (?!docker|br-|zl)\S+ +inet6? ([0-9a-f.:]+)", output, re.MULTILINE)

    def find_filtered(self, hosts: Sequence[str], ports: Sequence[int]) -> dict[str, list[int]]:
        """Return for each host the TCP ports from which no packet returns. Needs no zlayer on the machine, and no
        program that listens."""
        output = self._shell.run(f"""command -v bash timeout >/dev/null || exit 0
passes() {{ # below sshd, bash would first read ~/.bashrc
  said=$(LC_ALL=C timeout 4 bash --norc -c ': <"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) || echo "$said" | grep -q refused
}}
for host in {shlex.join(hosts)}; do for port in {" ".join(map(str, ports))}; do
  (passes "$host" $port || passes "$host" $port || echo "zl:filtered=$host $port") &
done; done; wait
""").splitlines()
        return {host: [port for port in ports if f"zl:filtered={host} {port}" in output] for host in hosts}

    def check_no_server(self, revoked_token: str) -> None:
        """Refuse as `join` would, if the machine still has a server's state. The token names the cluster."""
        self._run_python(_CHECK_NO_SERVER, revoked_token)

    def share_state(self) -> None:
        """Move the server's state from a file into etcd, so that other servers can join. This cannot be undone."""
        self.install_etcd()
        self._shell.run(f"{_LOCK}exec {PROGRAM} cluster init 9>&-")

    def closed_ports(self, places: Sequence[str]) -> list[str]:
        """Return the TCP ports of the places, each ADDRESS:PORT, at which the machine reaches none of the addresses."""
        return self._run_python(_PROBE, *places).rpartition("zl:silent=")[2].split()

    def mesh_problem(self) -> Finding | None:
        """Return what `zlayer doctor` finds wrong with the encrypted network to the other nodes."""
        output = self._shell.run(f"{PROGRAM} doctor -o json || true")
        findings = {finding.name: finding for finding in _decode(output, list[Finding])}
        names = ("encryption between nodes", "other firewalls", "other nodes")  # the likely causes first
        return next((findings[name] for name in names if name in findings and not findings[name].is_good), None)

    def _run_python(self, code: str, *arguments: str) -> str:
        """Run code with the Python of the installed release."""
        python = f'"$(dirname "$(readlink -f {shlex.quote(self._program)})")"/python3'
        return self._shell.run(f"{python} -I -c {shlex.quote(code)} {shlex.join(arguments)}")

    def _send_release(self) -> None:
        """Bring install.sh and the archive to the machine. The machine downloads the archive if it can."""
        archive = self.archive
        name, url = shlex.quote(archive.name), shlex.quote(archive.url)
        script = base64.b64encode(self._source.install_script.encode()).decode()
        is_whole = f'[ "$(sha256sum <{name})" = "{archive.sha256}  -" ]'
        download = f"""
if ! {is_whole}; then
  if command -v curl >/dev/null; then curl -fsSL --connect-timeout 10 --speed-time 10 --speed-limit 1000 -o {name} {url}
  elif command -v wget >/dev/null; then wget -q -T 10 -t 1 -O {name} {url}; fi
fi"""
        output = self._shell.run(f"""{_LOCK}umask 077
mkdir -p {_INCOMING} && cd {_INCOMING} && echo {script} | base64 -d >install.sh && touch {name} || exit 1
{download if archive.url and not self._source.is_local else ""}
if {is_whole}; then echo zl:whole; fi
""")
        if "zl:whole" not in output.splitlines():
            self._shell.run(f"cat >{_INCOMING}/{name}", file=self._source.local_file(archive))


def _decode(output: str, type_: type[T]) -> T:
    """Decode the last line of a command's output; warnings precede it. Raises ProcessFailedError."""
    try:
        return msgspec.json.decode(output.rstrip().rpartition("\n")[2], type=type_)
    except msgspec.DecodeError as exc:
        raise ProcessFailedError("zlayer there answers something unexpected", why=output.strip()[-200:]) from exc
