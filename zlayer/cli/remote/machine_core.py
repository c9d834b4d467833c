"""Understands what `zlayer machine add` gets: what users type, what a machine reports, and how ssh and scripts fail.
Pure."""

import ipaddress
import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from zlayer.cli.cluster.upgrade_core import release_key
from zlayer.cli.remote.machine_firewall_core import write_remote_command
from zlayer.errors import (
    ConfigError,
    ConflictError,
    HostError,
    PermissionLackingError,
    ProcessFailedError,
    UnreachableError,
    UntrustedError,
    ZlayerError,
)
from zlayer.model.edge.address_hosts import is_public_address

PROCESSORS: Mapping[str, tuple[str, str]] = {  # uname -m → the archive's processor, and its usual name
    "x86_64": ("amd64", "x86-64"),
    "aarch64": ("arm64", "arm64"),
}
MIN_FREE_MB = 600  # the archive, the unpacked program twice, and the distribution's packages
MIN_FREE_TO_COMPILE_MB = 1200  # adds gcc and the unpruned Python packages
UPGRADE_CLIENT = "pipx upgrade zlayer-client; if it comes from a clone, `git pull` there first"

# Prints `zl:NAME=VALUE` lines, since login scripts may print other lines. Changes nothing.
INSPECT = r"""
report() { printf 'zl:%s=%s\n' "$1" "$2"; }
as= root=no
if [ "$(id -u)" = 0 ]; then root=yes; elif sudo -n true 2>/dev/null; then root=sudo as='sudo -n'; fi
report root "$root"
report user "$(id -un)"
report kernel "$(uname -s)"
report machine "$(uname -m)"
if [ -r /etc/os-release ]; then (. /etc/os-release; report system "$NAME ${VERSION_ID-}"); fi
if [ -d /run/systemd/system ]; then report systemd yes; fi
report free_mb "$(df -Pk /opt / 2>/dev/null | awk 'NR == 2 {print int($4 / 1024)}')"
report listeners "$($as ss -Hltnp 2>/dev/null | tr '\n' ';')"
program=$(readlink -f /usr/local/bin/zlayer 2>/dev/null)
if [ -x "$program" ]; then
  node=$($as "$program" --context local get node -o json 2>/dev/null | tr -d '\n')
  report node "$node"
  case $node in '{'*) ;; *) report version "$("$program" --version 2>/dev/null)" ;; esac
  report archive "$(cat "${program%/bin/zlayer}/archive.sha256" 2>/dev/null)"
fi
"""

_LISTENER = re.compile(r'\S+ +\d+ +\d+ +\S+:(\d+) +\S+(?: +users:\(\("([^"]+)",pid=(\d+))?')
_ERROR_LINE = re.compile(r"(?:zlayer|install\.sh): (.+)")
# The forced command that cloud-init gives to root's keys (its ssh_util.py, DISABLE_USER_OPTS)
_OTHER_USER = re.compile(r'Please login as the user "([a-z_][\w.-]*)" rather than', re.ASCII)
_DETAIL_LINE = re.compile(r"  (where|why|try): (.+)")


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """The zlayer node that runs on a machine, as its API reports it."""

    node: str  # its name
    version: str
    id: str = ""
    role: Literal["server", "worker"] = "server"
    checks: Mapping[str, str] = {}


class Visit(msgspec.Struct, frozen=True):
    """One request from the laptop to the test site."""

    address: str
    port: int
    problem: str  # empty: the site has answered


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """What INSPECT reports."""

    user: str
    root: Literal["yes", "sudo", "no"]
    kernel: str
    machine: str  # the processor, as uname(1) names it
    system: str  # the distribution with its version
    has_systemd: bool
    free_mb: int | None
    listeners: Mapping[int, str]  # TCP port → the program that listens there
    version: str = ""  # the installed release of zlayer; empty: none
    archive: str = ""  # SHA-256 of the archive from which it was installed
    node: Node | None = None  # None: no node runs


def complete_url(text: str) -> str:
    """Return `ssh://[USER@]HOST[:PORT]` for what people type or paste, such as `root@2001:db8::7`. Raises
    ConfigError."""
    typed = text.strip().removeprefix("ssh ").strip()
    scheme, separator, rest = typed.rpartition("://")
    place = rest.rstrip("/")
    if (separator and scheme.lower() != "ssh") or not place or "/" in place:
        raise ConfigError(f"{text!r} is not a machine", why="it is reached by ssh", fix="zlayer machine add root@HOST")
    user, at, address = place.rpartition("@")
    try:
        ipaddress.IPv6Address(address)
    except ValueError:
        return f"ssh://{user}{at}{address}"
    return f"ssh://{user}{at}[{address}]"


def read_inspection(output: str) -> Machine:
    """Return what INSPECT printed. Raises ProcessFailedError when its lines are missing."""
    lines = [line[3:].partition("=") for line in output.splitlines() if line.startswith("zl:")]
    values = {name: value.strip() for name, _, value in lines}
    if "machine" not in values or "root" not in values:
        raise ProcessFailedError("the machine does not run scripts", why=output.strip()[-200:] or "it answers nothing")
    listeners: dict[int, str] = {}
    for line in values.get("listeners", "").split(";"):
        if match := _LISTENER.match(line):
            port, program, pid = match.groups()
            listeners.setdefault(int(port), f"{program} (pid {pid})" if program else "another program")
    try:
        node = msgspec.json.decode(values.get("node", ""), type=Node)
    except msgspec.DecodeError:
        node = None
    return Machine(
        user=values.get("user", ""),
        root=values["root"] if values["root"] in ("yes", "sudo") else "no",  # type: ignore[arg-type]
        kernel=values.get("kernel", ""),
        machine=values["machine"],
        system=_shorten_system(values.get("system", "")) or "an unknown distribution",
        has_systemd=values.get("systemd") == "yes",
        free_mb=int(values["free_mb"]) if values.get("free_mb", "").isdecimal() else None,
        listeners=listeners,
        version=node.version if node is not None else values.get("version", "").rpartition(" ")[2],
        archive=values.get("archive", ""),
        node=node,
    )


def describe_machine(machine: Machine) -> str:
    """Return a line such as `Debian 12, x86-64, no zlayer yet; root by sudo`."""
    processor = PROCESSORS.get(machine.machine, ("", machine.machine))[1]
    release = f"zlayer {machine.version}" if machine.version else "no zlayer yet"
    return f"{machine.system}, {processor}, {release}{'; root by sudo' if machine.root == 'sudo' else ''}"


def check_machine(machine: Machine, ports: Sequence[int]) -> None:
    """Raise HostError when zlayer cannot be installed. `ports`: the public ports that it will use."""
    if machine.kernel != "Linux" or machine.machine not in PROCESSORS:
        raise HostError(
            f"zlayer does not run on {machine.kernel or 'this system'}, {machine.machine}",
            fix="a Linux server with x86-64 or arm64",
        )
    if machine.root == "no":
        raise PermissionLackingError(
            f"{machine.user} may not become root", fix="root@HOST, or a user with sudo without a password"
        )
    if not machine.has_systemd:
        raise HostError(
            "the machine has no systemd, which starts zlayer",
            fix="install zlayer there: make install in a clone, or sh install.sh",
        )
    if machine.version or machine.archive:  # an installed program that does not start reports no version
        return
    for port in ports:
        if port in machine.listeners:
            raise HostError(
                f"port {port} is in use on the machine",
                why=f"{machine.listeners[port]} listens there",
                fix=f"end that program, or choose another port: --http{'s' * (port == ports[-1])}-port",
            )
    _check_room(machine, MIN_FREE_MB)


def check_room_to_compile(machine: Machine) -> None:
    """Raise HostError when compiling would fill the disk, which the services of a running node need, too."""
    _check_room(machine, MIN_FREE_TO_COMPILE_MB)


def _check_room(machine: Machine, needed_mb: int) -> None:
    if machine.free_mb is not None and machine.free_mb < needed_mb:
        raise HostError(
            "the machine's disk is almost full",
            why=f"{machine.free_mb} MB are free, and zlayer needs {needed_mb}",
            fix="free some space, or use a larger disk",
        )


def is_older_there(machine: Machine, version: str) -> bool:
    """Return whether the machine has an older release than `version`. Raises ConflictError when it has a newer one."""
    there, ours = release_key(machine.version), release_key(version)
    if there > ours:
        raise ConflictError(
            f"the machine has zlayer {machine.version}, which is newer than {version}",
            fix=UPGRADE_CLIENT,
        )
    return there < ours


def choose_advertised(own: Sequence[str], visits: Sequence[Visit]) -> list[str]:
    """Return the setting `advertise` of a machine behind NAT; empty: its `own` addresses need no addition.

    The own addresses stay first, so that machines of one private network keep reaching each other there.
    """
    covered = {":" in address for address in own if is_public_address(address)}  # by IP version
    worked = dict.fromkeys(visit.address for visit in visits if not visit.problem)
    added = [address for address in worked if is_public_address(address) and (":" in address) not in covered]
    return [*own, *added] if added else []


def explain_closed_ports(visits: Sequence[Visit], firewall: str, login: str, *, has_sudo: bool) -> str:
    """Return a warning about the ports at which no address has answered; empty: there is none.

    `firewall`: the node's check `public ports`. `login`: the ssh command as users type it.
    """
    open_ports = {visit.port for visit in visits if not visit.problem}
    closed = {visit.port: visit for visit in reversed(visits) if visit.port not in open_ports}
    if not closed:
        return ""
    ports, first = sorted(closed), closed[min(closed)]
    cause, _, command = firewall.partition("; try: ")
    if not command:
        cause = f"{first.problem}; no rule of the machine's own firewall was found that drops them"
        fix = f"open {' and '.join(f'{port}/tcp' for port in ports)} in the provider's firewall, or in the router"
    else:
        fix = write_remote_command(command, login, has_sudo=has_sudo)
    return (
        f"warning: visitors do not reach port {' and '.join(map(str, ports))} at {first.address}\n"
        f"  why: {cause}\n  try: {fix}\n"
        "  Then repeat this command. A machine that serves no visitors needs no open port."
    )


def explain_login_failure(messages: str, host: str, command: str, port: int = 0) -> ZlayerError:
    """Return the error for what ssh(1) printed. `command`: the same login as users type it."""
    lines = ["".join(char if char.isprintable() else " " for char in line).strip() for line in messages.splitlines()]
    lines = [line for line in lines if line]
    why = lines[-1] if lines else "ssh exited without a message"
    if "REMOTE HOST IDENTIFICATION HAS CHANGED" in messages:
        # ssh names the entry itself, also that of an alias. With another port than 22, it is [HOST]:PORT (sshd(8)).
        named = re.search(r"^Host key for ([\w.:\[\]-]+) has changed", messages, re.MULTILINE | re.ASCII)
        entry = shlex.quote(named[1] if named else host if port in (0, 22) else f"[{host}]:{port}")
        return UntrustedError(
            "the machine has another host key than before",
            where=host,
            why=why,
            fix=f"if it was installed again: ssh-keygen -R {entry}, then {command}, and compare its fingerprint",
        )
    if "Host key verification failed" in messages:
        fix = f"{command} once, and compare its fingerprint"
        return UntrustedError("the machine's host key is not known", where=host, why=why, fix=fix)
    fix = f"{command}, by hand"
    if "Permission denied" in messages:
        fix += ". To use a key file: ssh-add FILE. Many providers allow only another user, such as ubuntu@ or admin@"
    return UnreachableError("ssh cannot log in", where=host, why=why, fix=fix)


def suggest_other_user(answer: str, place: str, words: Sequence[str]) -> str:
    """Return the command with the user that a machine's answer names; empty: it names none.

    `place`: the machine as typed. `words`: all arguments of the command.
    """
    named = _OTHER_USER.search(answer)
    if named is None:
        return ""
    other = f"{named[1]}@{complete_url(place).removeprefix('ssh://').rpartition('@')[2]}"
    if place not in words:
        words = ("machine", "add", place)
    return shlex.join(["zlayer", *(other if word == place else word for word in words)])


def remote_error(output: str, exit_code: int, host: str) -> ZlayerError:
    """Return the error that a program on the machine printed, or one with the end of its output."""
    lines = output.rstrip().splitlines()
    for number in range(len(lines) - 1, -1, -1):
        if match := _ERROR_LINE.fullmatch(lines[number]):
            found = map(_DETAIL_LINE.fullmatch, lines[number + 1 :])
            details = {detail[1]: detail[2] for detail in found if detail is not None}
            before = "; ".join(line.strip() for line in lines[:number] if line.startswith(("PROBLEM", "E: ")))
            return ProcessFailedError(
                match[1],
                where=": ".join(filter(None, (host, details.get("where")))),
                why=details.get("why") or before,
                fix=details.get("try", ""),
            )
    why = "; ".join(line.strip() for line in lines[-3:]) or f"it exited with {exit_code}"
    return ProcessFailedError("a command on the machine failed", where=host, why=why)


def _shorten_system(name: str) -> str:
    """Return `Debian 12` for `Debian GNU/Linux 12`."""
    return " ".join(word for word in name.split() if word not in ("GNU/Linux", "Linux"))
