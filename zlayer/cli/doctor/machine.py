"""Checks what a node needs of its machine, for `doctor`. Works without zlayer's native parts and without root."""

import json
import os
import platform
import re
import resource
import shutil
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from zlayer.base.firewall_ports import InputChains, describe_closed_ports, parse_closed_ports
from zlayer.base.firewall_rules import OWN_CHAIN, RANGE4, RANGE6, find_blocking_chains, list_chain_commands
from zlayer.base.firewall_saving import READ_SAVING, SAVE, Saving, explain_saving, read_saving, write_advice
from zlayer.base.host_routes import OWN_LINKS, HostRoute, find_conflicts, select_other_routes
from zlayer.base.paths import PROGRAMS_FOLDER
from zlayer.base.privileges import CGROUP_ROOT, find_missing_privileges
from zlayer.base.routed_families import read_routed_families
from zlayer.cli.doctor.listeners import find_listener
from zlayer.cli.node.packages import MORE_PATH, OCI_BINARIES, REQUIREMENTS, Requirement, find, install_commands

OLDEST_KERNEL = (5, 10)
OLDEST_RESTIC = (0, 14)  # older ones cannot open the repositories that other nodes create
MIN_OPEN_FILES = 16_384
CONTROLLERS = frozenset({"cpu", "memory", "pids"})
COMMAND_TIMEOUT_S = 10.0
DNS_PORT = 53
KERNEL_COMMAND_LINE = Path("/proc/cmdline")
PI_COMMAND_LINE = Path("/boot/firmware/cmdline.txt")  # Raspberry Pi OS
CONNTRACK = Path("/proc/sys/net/netfilter")
PUBLIC_PORTS = "public ports"
FULL_CONNTRACK = 0.8
NFTABLES_CONF = Path("/etc/nftables.conf")
NFTABLES_ENABLED = Path("/etc/systemd/system/sysinit.target.wants/nftables.service")
FLUSH_LINE = re.compile(r"^[ \t]*flush[ \t]+ruleset\b", re.MULTILINE)
FORWARDING_SETTINGS = ("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding")
VERSION_WORDS = {"ip": "-V", "mkfs.ext4": "-V", "restic": "version"}  # of programs without --version


class Finding(msgspec.Struct, frozen=True):
    """The result of one check. `fix`: what to do, a command or a sentence; empty when nothing is wrong."""

    name: str
    is_good: bool
    found: str
    fix: str = ""
    advice: str = ""  # of a warning: a node can run, but the operator should do this


def machine_findings(http_port: int, ranges: Sequence[str] = (RANGE4, RANGE6), oci_binary: str = "") -> list[Finding]:
    """Run all checks. `ranges`: the addresses of containers and services. `oci_binary`: the OCI runtime that this node
    has chosen; empty before its first start."""
    checks: Sequence[Callable[[], Finding]] = (
        _root,
        _kernel,
        _cgroups,
        _overlayfs,
        _network_namespaces,
        _nftables,
        lambda: _firewalls(ranges),
        lambda: check_open_port(PUBLIC_PORTS, http_port),
        lambda: _addresses(ranges),
        _forwarding,
        _connection_table,
        _descriptors,
        _dataplane,
        lambda: _port(http_port),
        _dns_port,
    )
    requirements = _accept_one_oci_runtime([_requirement(requirement) for requirement in REQUIREMENTS], oci_binary)
    return requirements + [check() for check in checks]


def _accept_one_oci_runtime(findings: Sequence[Finding], oci_binary: str) -> list[Finding]:
    """Mark a missing OCI runtime as good when the other one is installed and may be used."""
    usable = [
        finding.name
        for finding in findings
        if finding.name in OCI_BINARIES and finding.is_good and oci_binary in ("", finding.name)
    ]
    return [
        Finding(finding.name, True, f"{finding.found}, and not needed beside {usable[0]}")
        if usable and finding.name in OCI_BINARIES and not finding.is_good
        else finding
        for finding in findings
    ]


def _finding(name: str, is_good: bool, found: str, fix: str) -> Finding:
    return Finding(name, is_good, found, "" if is_good else fix)


def _requirement(requirement: Requirement) -> Finding:
    path = find(requirement)
    if path is None:
        commands = install_commands([requirement])
        return Finding(
            requirement.name,
            False,
            "not installed",
            " ".join(commands[-1]) if commands else f"install {requirement.name}",
        )
    if requirement.kind != "program":
        return Finding(requirement.name, True, path)
    exit_code, text = _run(path, VERSION_WORDS.get(requirement.name, "--version"))
    version = text.splitlines()[0] if text else f"exited with {exit_code}"
    numbers = re.match(r"restic (\d+)\.(\d+)", version)
    if numbers is not None and (int(numbers[1]), int(numbers[2])) < OLDEST_RESTIC:
        oldest = ".".join(map(str, OLDEST_RESTIC))
        found = f"{path}: {numbers[0]} cannot open the backups of other machines"
        return Finding(requirement.name, False, found, f"copy restic {oldest} or newer to /usr/local/bin")
    return _finding(requirement.name, exit_code == 0, f"{path}: {version}", f"install {requirement.debian} again")


def _run(*argv: str) -> tuple[int, str]:
    """Return exit code and output; -1 when the command could not be run, or took too long."""
    try:
        result = subprocess.run(
            argv,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=COMMAND_TIMEOUT_S,
            check=False,
            stdin=subprocess.DEVNULL,
        )
    except (OSError, subprocess.SubprocessError) as exc:
        return -1, str(exc)
    return result.returncode, (result.stdout or result.stderr).strip()


def _root() -> Finding:
    missing = find_missing_privileges()
    if missing is None:
        return Finding("root", True, f"uid {os.geteuid()}")
    return Finding("root", False, str(missing), missing.advise("zlayer serve"))


def _kernel() -> Finding:
    release = platform.release()
    numbers = tuple(int(part) for part in release.split("-")[0].split(".")[:2] if part.isdigit())
    oldest = ".".join(map(str, OLDEST_KERNEL))
    fix = f"a kernel of {oldest} or newer (openat2, pidfd, cgroup.kill)"
    return _finding("kernel", numbers >= OLDEST_KERNEL, release, fix)


def _cgroups() -> Finding:
    unified = CGROUP_ROOT / "cgroup.controllers"
    if unified.exists():
        missing = set(CONTROLLERS).difference(unified.read_text().split())
        version, fix = "v2", "enable them in the parent's cgroup.subtree_control"
    else:
        missing = {name for name in CONTROLLERS if not (CGROUP_ROOT / name).is_dir()}
        version, fix = "v1", f"mount the cgroup v1 controllers below {CGROUP_ROOT}"
    if "memory" in missing and "cgroup_disable=memory" in KERNEL_COMMAND_LINE.read_text().split():
        fix = "remove cgroup_disable=memory from the kernel's command line, and reboot"
        if PI_COMMAND_LINE.exists():  # the firmware adds that word, which is in no file
            fix = f"add cgroup_enable=memory to the line in {PI_COMMAND_LINE}, and reboot"
    lack = f" without {', '.join(sorted(missing))}" if missing else ""
    return _finding("cgroups", not missing, version + lack, fix)


def _overlayfs() -> Finding:
    is_available = "overlay" in Path("/proc/filesystems").read_text().split()
    if not is_available:  # the kernel may load the module at the first mount
        modprobe = shutil.which("modprobe", path=f"{os.environ.get('PATH', '')}:{MORE_PATH}")
        is_available = modprobe is not None and _run(modprobe, "--dry-run", "--quiet", "overlay")[0] == 0
    return _finding(
        "overlayfs", is_available, "available" if is_available else "not supported by the kernel", "modprobe overlay"
    )


def _network_namespaces() -> Finding:
    is_available = Path("/proc/self/ns/net").exists()
    return _finding(
        "network namespaces", is_available, "available" if is_available else "absent", "a kernel with CONFIG_NET_NS"
    )


def _nftables() -> Finding:
    nft = find(next(entry for entry in REQUIREMENTS if entry.name == "nft"))
    if (missing := find_missing_privileges()) is not None:
        return Finding("nftables", False, "not checked", missing.advise("zlayer doctor"))
    if nft is None:
        return Finding("nftables", False, "not checked", "install nft: zlayer setup")
    code, text = _run(nft, "list", "tables")
    return _finding("nftables", code == 0, "available" if code == 0 else text, "modprobe nf_tables")


def _firewalls(ranges: Sequence[str]) -> Finding:
    """Find chains of other programs that drop containers' packets by a rule. Where only the chain's policy drops them,
    `zlayer serve` adds a rule that accepts them."""
    name, ruleset = "firewalls", _read_ruleset()
    if ruleset is None:
        return Finding(name, True, "not checked")  # the finding `nftables` says why
    has_own_chain = any(entry.get("chain", {}).get("name") == OWN_CHAIN for entry in ruleset)
    closed = [chain for chain in find_blocking_chains(ruleset, ranges) if chain.is_final or has_own_chain]
    saving = _read_saving()
    if closed:
        problem = f"{', '.join(map(str, closed))}: drop what containers send"
        advice = write_advice(problem, list_chain_commands(closed, ranges), {chain.owner for chain in closed}, saving)
        text, _, fix = advice.partition("; try: ")
        return Finding(name, False, text + _flush_note(), fix)
    if saving.is_due:
        remarks = ["rules for zlayer are lost at the next boot", *explain_saving({"iptables"}, saving)]
        return Finding(name, True, "; ".join(remarks) + _flush_note(), advice=SAVE)
    return Finding(name, True, "let containers' packets pass" + _flush_note())


def check_open_port(name: str, port: int) -> Finding:
    """Find input chains that would drop the clients of a TCP port. That is a warning: a node can run, and a private one
    needs no open port. A node that runs checks the ports of its sites itself."""
    ruleset = _read_ruleset()
    if ruleset is None:
        return Finding(name, True, "not checked")
    inputs = (InputChains(ruleset, family) for family in read_routed_families())
    closed = dict.fromkeys(chain for chains in inputs for chain in chains.find_closed([("tcp", port)]))
    finding = _ports_finding(describe_closed_ports(list(closed), _read_saving()))
    return Finding(name, True, finding.found, advice=finding.fix)


def recheck_ports(problem: str) -> Finding:
    """Return the finding for the ports that the node reports as closed. The present rules decide, if they can be read:
    the node sees a changed rule only at its next repair of the network."""
    ruleset = _read_ruleset()
    if ruleset:
        inputs = InputChains(ruleset, read_routed_families()[0])
        problem = describe_closed_ports(inputs.find_closed(parse_closed_ports(problem)), _read_saving())
    return _ports_finding(problem)


def _ports_finding(problem: str) -> Finding:
    """Return the finding for a text of `describe_closed_ports`; empty: no port is closed."""
    text, _, fix = problem.partition("; try: ")
    return Finding(PUBLIC_PORTS, not problem, text or "this machine does not drop their visitors", fix)


def _read_ruleset() -> list[Mapping[str, Any]] | None:
    """Return the listing of nft; None without the program or the privileges."""
    nft = find(next(entry for entry in REQUIREMENTS if entry.name == "nft"))
    if nft is None or find_missing_privileges() is not None:
        return None
    code, text = _run(nft, "-j", "list", "ruleset")
    try:
        return list(json.loads(text)["nftables"]) if code == 0 else []
    except (ValueError, KeyError):
        return []


def _read_saving() -> Saving:
    return read_saving(_run("/bin/sh", "-c", READ_SAVING)[1])


def _connection_table() -> Finding:
    """Check that conntrack has room: the kernel drops new connections while its table is full."""
    name = "connection table"
    try:
        count, limit = (int((CONNTRACK / f"nf_conntrack_{part}").read_text()) for part in ("count", "max"))
    except (OSError, ValueError):
        return Finding(name, True, "not in use")
    fix = f"sysctl -w net.netfilter.nf_conntrack_max={2 * limit}, and add that to a file in /etc/sysctl.d"
    return _finding(name, not limit or count < FULL_CONNTRACK * limit, f"{count} of {limit} entries", fix)


def _flush_note() -> str:
    """Return a remark if a reload of the enabled nftables.service removes all tables."""
    try:
        is_flushing = NFTABLES_ENABLED.is_symlink() and FLUSH_LINE.search(NFTABLES_CONF.read_text(errors="replace"))
    except OSError:
        return ""
    text = f"; `flush ruleset` in {NFTABLES_CONF} resets busy connections between containers at each reload"
    return f"{text}: flush only your own table there" if is_flushing else ""


def read_other_routes() -> list[HostRoute]:
    """Return the routes of programs other than zlayer, except default routes; none if `ip` is missing."""
    ip = find(next(entry for entry in REQUIREMENTS if entry.name == "ip"))
    routes: list[Mapping[str, Any]] = []
    for family in ("-4", "-6"):
        code, text = _run(ip, "-N", "-j", family, "route", "show", "table", "all") if ip is not None else (-1, "")
        routes += json.loads(text or "[]") if code == 0 else []
    return select_other_routes(routes)


def _addresses(ranges: Sequence[str]) -> Finding:
    """Check that no other route takes addresses of the containers."""
    routes = read_other_routes()
    taken = [f"{text} by {route}" for text in ranges for route in find_conflicts(text, routes)]
    fix = "remove that route, or set `address_range` (for IPv6 `ula_prefix`) in /etc/zlayer/config.yaml"
    return _finding("addresses", not taken, f"in use: {', '.join(taken)}" if taken else "free for containers", fix)


def _forwarding() -> Finding:
    """Check that the kernel forwards packets while containers run: they outlive `zlayer serve`, which turns forwarding
    on and repairs it."""
    if not any(name.startswith(OWN_LINKS) for _, name in socket.if_nameindex()):
        return Finding("forwarding", True, "zlayer serve turns it on")
    settings = {name: Path("/proc/sys", name.replace(".", "/")) for name in FORWARDING_SETTINGS}
    off = [name for name, path in settings.items() if path.exists() and path.read_text().strip() == "0"]
    text = f"{', '.join(off)}: off, so containers have no network outside" if off else "on"
    fix = f"sysctl -w {' '.join(f'{name}=1' for name in off)}, or start zlayer serve, which does that"
    return _finding("forwarding", not off, text, fix)


def _descriptors() -> Finding:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    is_unlimited = hard == resource.RLIM_INFINITY
    return _finding(
        "open files",
        is_unlimited or hard >= MIN_OPEN_FILES,
        "unlimited" if is_unlimited else str(hard),
        "ulimit -Hn 65536, or LimitNOFILE=65536 in the unit",
    )


def _dataplane() -> Finding:
    path = Path(os.environ.get("ZLAYER_DATAPLANE") or PROGRAMS_FOLDER / "zlayer-dataplane")
    return _finding(
        "zlayer-dataplane", os.access(path, os.X_OK), str(path), "install the wheel, or type `make run` in a checkout"
    )


def _port(port: int) -> Finding:
    """Check that the public port is free, or used by zlayer's proxy."""
    listener = find_listener(port)
    is_good = listener is None or listener.startswith("zlayer-")
    fix = "end that program, or set another `http_port` in /etc/zlayer/config.yaml"
    return _finding(f"port {port}", is_good, listener or "free", fix)


def _dns_port() -> Finding:
    """Check that no other program has port 53 on all addresses: the node's DNS service uses it on one of its own."""
    listener = find_listener(DNS_PORT, on_all_addresses=True)
    is_good = listener is None or listener.startswith("zlayer-")
    text = "free for containers" if is_good else f"{listener} uses it on all addresses: containers cannot resolve names"
    fix = "let it listen on single addresses (dnsmasq: bind-interfaces; unbound: interface; named: listen-on)"
    return _finding(f"port {DNS_PORT}", is_good, text, fix)
