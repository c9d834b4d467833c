"""Configures wireguard-go's device through its socket, in the protocol of wireguard.com/xplatform."""

import base64
import binascii
import errno
import os
import socket
from pathlib import Path

from zlayer.errors import NetworkError
from zlayer.node.network.wireguard.device import DeviceChange, DeviceState, PeerChange, PeerState

FOLDER = Path("/var/run/wireguard")  # fixed in wireguard-go, and shared by all network namespaces
_READ_BYTES = 1 << 16
_END = b"\n\n"


class UserspaceDevice:
    """The wireguard-go device of one link."""

    def __init__(self, link: str, timeout_s: float) -> None:
        self._link = link
        self._timeout_s = timeout_s

    def connect(self) -> socket.socket:
        """Connect to wireguard-go. The connection closes when it exits. Raises OSError, also for a stale socket
        file.
        """
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            channel.settimeout(self._timeout_s)
            channel.connect(str(FOLDER / f"{self._link}.sock"))
        except OSError:
            channel.close()
            raise
        return channel

    def dump(self) -> DeviceState:
        return parse_dump(self._ask("get=1\n\n"))

    def apply(self, change: DeviceChange) -> None:
        self._ask(format_request(change))

    def _ask(self, text: str) -> str:
        """Send a request; return the answer without its last line, `errno=`. Raises NetworkError."""
        try:
            with self.connect() as channel:
                channel.sendall(text.encode())
                answer = bytearray()
                while not answer.endswith(_END):
                    piece = channel.recv(_READ_BYTES)
                    if not piece:
                        raise ConnectionResetError(errno.ECONNRESET, "wireguard-go closed the connection")
                    answer += piece
        except OSError as exc:
            raise NetworkError(f"wireguard-go does not answer for {self._link}", why=exc.strerror or str(exc)) from exc
        body, _, last = answer.decode().rstrip("\n").rpartition("errno=")
        if last != "0":
            raise NetworkError(
                f"wireguard-go refused a change of {self._link}", why=os.strerror(abs(int(last))), fix="zlayer doctor"
            )
        return body


def format_request(change: DeviceChange) -> str:
    """Return the request that applies the changes."""
    lines = ["set=1"]
    if change.private_key:
        lines.append(f"private_key={_hex(change.private_key)}")
    if change.port:
        lines.append(f"listen_port={change.port}")
    for key in change.remove:
        lines += [f"public_key={_hex(key)}", "remove=true"]
    for peer in change.change:
        _add_peer(lines, peer)
    return "\n".join(lines) + "\n\n"


def parse_dump(text: str) -> DeviceState:
    """Parse the answer to `get=1`. Ignores unknown lines of newer versions."""
    device, *peers = f"\n{text}".split("\npublic_key=")
    fields = _fields(device)
    return DeviceState(
        private_key=_base64(fields.get("private_key", "")),
        port=int(fields.get("listen_port", "0")),
        peers={_base64(peer.partition("\n")[0]): _peer_of(peer) for peer in peers},
    )


def _add_peer(lines: list[str], peer: PeerChange) -> None:
    key = f"public_key={_hex(peer.public_key)}"
    if peer.recreate:
        lines += (key, "remove=true")
    lines.append(key)
    if peer.endpoint:
        lines.append(f"endpoint={peer.endpoint}")
    if peer.prefixes is not None:
        lines.append("\nallowed_ip=".join(["replace_allowed_ips=true", *sorted(peer.prefixes)]))
    if peer.keepalive_s is not None:  # last, because enabling it immediately sends the first packet
        lines.append(f"persistent_keepalive_interval={peer.keepalive_s}")


def _peer_of(text: str) -> PeerState:
    fields = _fields(text)
    prefixes = (line.partition("=")[2] for line in text.splitlines() if line.startswith("allowed_ip="))
    return PeerState(
        prefixes=frozenset(prefixes),  # wireguard-go writes the canonical form (RFC 5952), as `ipaddress` does
        endpoint=fields.get("endpoint", ""),
        keepalive_s=int(fields.get("persistent_keepalive_interval", "0")),
        handshake_at=int(fields.get("last_handshake_time_sec", "0"))
        + int(fields.get("last_handshake_time_nsec", "0")) / 1e9,
    )


def _fields(text: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line)


def _hex(key: str) -> str:
    return binascii.a2b_base64(key).hex()


def _base64(key: str) -> str:
    return base64.b64encode(bytes.fromhex(key)).decode()
