"""The current state of a WireGuard device, its desired state, and the change between them. Keys are base64, as in
wg(8).
"""

from collections.abc import Mapping
from typing import Protocol

import msgspec


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """The desired state of a peer."""

    public_key: str
    prefixes: frozenset[str]  # addresses behind the peer; no two peers may share one
    endpoints: tuple[str, ...] = ()  # ADDRESS:PORT, tried in turn; none: the peer connects to us


class PeerState(msgspec.Struct, frozen=True, kw_only=True):
    """The current state of a peer."""

    prefixes: frozenset[str] = frozenset()
    endpoint: str = ""  # address of its last packet, or the configured one
    keepalive_s: int = 0
    handshake_at: float = 0.0  # Unix seconds of the machine's clock; 0: never


class DeviceState(msgspec.Struct, frozen=True, kw_only=True):
    """The current state of a device."""

    private_key: str = ""
    port: int = 0
    peers: Mapping[str, PeerState] = {}  # by public key

    def __repr__(self) -> str:
        return f"DeviceState({self.port}, {self.peers})"


class PeerChange(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The changes to one peer, which is created if it does not exist."""

    public_key: str
    recreate: bool = False  # remove the peer first: its next handshake then starts at once instead of after seconds
    prefixes: frozenset[str] | None = None  # None: unchanged
    endpoint: str = ""  # empty: unchanged
    keepalive_s: int | None = None  # None: unchanged


class DeviceChange(msgspec.Struct, frozen=True, kw_only=True):
    """The changes that turn a device's current state into the desired one; everything else stays untouched."""

    private_key: str = ""  # empty: unchanged
    port: int = 0  # 0: unchanged
    remove: tuple[str, ...] = ()
    change: tuple[PeerChange, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.private_key or self.port or self.remove or self.change)

    def __repr__(self) -> str:
        return f"DeviceChange({bool(self.private_key)}, {self.port}, {self.remove}, {self.change})"


class Device(Protocol):
    """A WireGuard device. Every call blocks."""

    def dump(self) -> DeviceState:
        """Return the device's current state. Raises NetworkError."""

    def apply(self, change: DeviceChange) -> None:
        """Apply the changes. Not a transaction: changes before an error stay. Raises NetworkError."""
