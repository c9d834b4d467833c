"""Checks for `doctor` of the encrypted network between nodes: whether other nodes answer, and firewalls let them in."""

import json
import os
import socket
import struct
import subprocess
import time
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from zlayer.base.paths import Paths
from zlayer.base.privileges import find_missing_privileges
from zlayer.cli.doctor.machine import Finding
from zlayer.cli.node.packages import MORE_PATH
from zlayer.model.cluster import MeshState

ECHO_TIMEOUT_S = 2.0
COMMAND_TIMEOUT_S = 10.0
SLOW_WIREGUARD = "an old wireguard-go: about 0.4 Gbit/s; a release of 2025 in /usr/local/bin reaches 3"
_ECHO, _ECHO_REPLY = 8, 0  # RFC 792
_REFUSALS = (["drop"], ["reject"])


def mesh_findings(paths: Paths) -> list[Finding]:
    """Return the results; none on a node without other nodes, or without the privileges of a node."""
    try:
        state = msgspec.json.decode(paths.mesh_state.read_bytes(), type=MeshState)
    except (OSError, msgspec.DecodeError):
        return []
    if not state.peers or find_missing_privileges() is not None:
        return []
    return [_check_encryption(state.link), _check_peers(state), _check_firewalls(state)]


def closed_chains(ruleset: Iterable[Mapping[str, Any]], port: int) -> list[str]:
    """Return other programs' chains that drop packets by default and have no rule about the mesh: about its port in an
    input chain, about its link in a forward chain. `ruleset`: the list of `nft -j list ruleset`."""
    objects = list(ruleset)
    rules = [entry["rule"] for entry in objects if "rule" in entry]
    names = []
    for chain in (entry["chain"] for entry in objects if "chain" in entry):
        hook, table = chain.get("hook"), (chain["family"], chain["table"])
        if hook not in ("input", "forward"):
            continue
        table_rules = [rule for rule in rules if (rule["family"], rule["table"]) == table]
        drops_by_default = chain.get("policy") == "drop" or any(
            _refuses_everything(rule["expr"]) for rule in table_rules if rule["chain"] == chain["name"]
        )
        mesh_text = str(port) if hook == "input" else '"zlm'
        if drops_by_default and not any(mesh_text in json.dumps(_conditions(rule["expr"])) for rule in table_rules):
            names.append(f"{chain['family']} {chain['table']} {chain['name']}")
    return names


def _refuses_everything(expression: list[Mapping[str, Any]]) -> bool:
    return [next(iter(part)) for part in _conditions(expression)] in _REFUSALS


def _conditions(expression: list[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    return [part for part in expression if "counter" not in part]


def _check_firewalls(state: MeshState) -> Finding:
    name = "other firewalls"
    ruleset = _run_json("nft", "-j", "list", "ruleset")
    if ruleset is None:
        return Finding(name, False, "not checked", "nft -j list ruleset")
    closed = closed_chains(ruleset["nftables"], state.port)
    if not closed:
        return Finding(name, True, "let other nodes in")
    fix = f"ufw allow {state.port}/udp; ufw allow in on zlm+; ufw route allow in on zlm+ (or similar)"
    return Finding(name, False, f"{', '.join(closed)}: drop what other nodes send", fix)


def _check_encryption(link: str) -> Finding:
    name = "encryption between nodes"
    links = _run_json("ip", "-j", "-d", "link", "show", link)
    if not links:
        return Finding(name, False, f"there is no link {link}", "zlayer serve creates it; see its log")
    info = links[0].get("linkinfo", {})
    if info.get("info_kind") == "wireguard":
        return Finding(name, True, "the kernel's WireGuard")
    return Finding(name, True, "wireguard-go" if info.get("info_data", {}).get("vnet_hdr") else SLOW_WIREGUARD)


def _check_peers(state: MeshState) -> Finding:
    name = "other nodes"
    unanswered = _unanswered(state.addresses)
    if not unanswered:
        return Finding(name, True, f"{len(state.peers)} answer through the mesh")
    names = [peer.name for peer, address in zip(state.peers, state.addresses, strict=False) if address in unanswered]
    fix = f"check that it is on, and that UDP port {state.port} is open between the machines in both directions"
    return Finding(name, False, f"no answer from {', '.join(names[:10])}{' …' if len(names) > 10 else ''}", fix)


def _unanswered(addresses: Iterable[str]) -> set[str]:
    """Return the addresses that do not answer an ICMP echo request in time."""
    waiting = set(addresses)
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as channel:
        identifier = struct.pack("!HH", os.getpid() & 0xFFFF, 1)
        checksum = _ECHO << 8
        checksum += sum(struct.unpack("!HH", identifier))
        checksum = (checksum & 0xFFFF) + (checksum >> 16)
        packet = struct.pack("!BBH", _ECHO, 0, ~checksum & 0xFFFF) + identifier
        for address in waiting:
            try:
                channel.sendto(packet, (address, 0))
            except OSError:  # no route, or this machine's firewall refuses
                continue
        deadline = time.monotonic() + ECHO_TIMEOUT_S
        while waiting and (left_s := deadline - time.monotonic()) > 0:
            channel.settimeout(left_s)
            try:
                packet_in, (sender, _) = channel.recvfrom(1024)
            except TimeoutError:
                break
            body = packet_in[(packet_in[0] & 0xF) * 4 :]
            if body[0] == _ECHO_REPLY and body[4:8] == identifier:
                waiting.discard(sender)
    return waiting


def _run_json(*argv: str) -> Any:
    """Run a program and return its JSON output; None when it fails."""
    path = f"{os.environ.get('PATH', '')}:{MORE_PATH}"
    try:
        result = subprocess.run(
            argv,
            env={"PATH": path},
            capture_output=True,
            timeout=COMMAND_TIMEOUT_S,
            check=True,
            stdin=subprocess.DEVNULL,
        )
        return json.loads(result.stdout)
    except (OSError, subprocess.SubprocessError, ValueError):
        return None
