"""Computes the changes that a WireGuard device needs. Pure: (desired peers, device state, now) → changes.

Peers are never replaced as a whole: that would end all sessions and delay the next packet to each peer by a handshake.
"""

import itertools
from collections import Counter
from collections.abc import Collection
from socket import AF_INET, AF_INET6, inet_pton

from zlayer.errors import InvalidError
from zlayer.node.network.wireguard.device import DeviceChange, DeviceState, Peer, PeerChange, PeerState

FRESH_S = 180.0  # older sessions are dead: WireGuard renews them every 120 s during traffic
KEEPALIVE_S = 25  # below the timeouts of NAT routers; also keeps handshakes recent for `has_live_session`


def plan_device_change(
    private_key: str, port: int, peers: Collection[Peer], device: DeviceState, now: float
) -> DeviceChange:
    """Return the changes that the device needs.

    Raises InvalidError when two peers have the same key or share an address: WireGuard would silently give it to the
    later one.
    """
    keys = {peer.public_key for peer in peers}
    if len(keys) < len(peers):
        [(key, _)] = Counter(peer.public_key for peer in peers).most_common(1)
        raise InvalidError(f"two nodes have the mesh key {key}", fix="join one of them again")
    _check_addresses(peers)
    changes = [_change(peer, device.peers.get(peer.public_key), now) for peer in peers]
    return DeviceChange(
        private_key=private_key if private_key != device.private_key else "",
        port=port if port != device.port else 0,
        remove=tuple(sorted(set(device.peers) - keys)),
        change=tuple(change for change in changes if change is not None),
    )


def has_live_session(peer: PeerState, now: float) -> bool:
    """Whether the peer's last handshake is recent enough for a live session."""
    return peer.handshake_at > 0 and abs(now - peer.handshake_at) < FRESH_S


def _change(peer: Peer, current: PeerState | None, now: float) -> PeerChange | None:
    endpoint = _next_endpoint(peer, current, now)
    if current is None or endpoint:
        return PeerChange(
            public_key=peer.public_key,
            recreate=current is not None,
            prefixes=peer.prefixes,
            endpoint=endpoint,
            keepalive_s=KEEPALIVE_S,
        )
    prefixes = peer.prefixes if peer.prefixes != current.prefixes else None
    keepalive_s = KEEPALIVE_S if current.keepalive_s != KEEPALIVE_S else None
    if prefixes is None and keepalive_s is None:
        return None
    return PeerChange(public_key=peer.public_key, prefixes=prefixes, keepalive_s=keepalive_s)


def _next_endpoint(peer: Peer, current: PeerState | None, now: float) -> str:
    """Return the endpoint to try next; empty: keep the current one. A peer that answers may have moved and stays where
    it is.
    """
    if not peer.endpoints or (current is not None and has_live_session(current, now)):
        return ""
    if current is None or current.endpoint not in peer.endpoints:
        return peer.endpoints[0]
    following = peer.endpoints[(peer.endpoints.index(current.endpoint) + 1) % len(peer.endpoints)]
    return following if following != current.endpoint else ""


def _check_addresses(peers: Collection[Peer]) -> None:
    """Does not use `ipaddress`, which takes ten times as long: this runs for every node after each change."""
    by_family: dict[int, list[tuple[int, int, str, str]]] = {AF_INET: [], AF_INET6: []}
    for peer in peers:
        for prefix in peer.prefixes:
            address, _, length = prefix.partition("/")
            family, bits = (AF_INET6, 128) if ":" in address else (AF_INET, 32)
            begin = int.from_bytes(inet_pton(family, address))
            by_family[family].append((begin, bits - int(length or bits), prefix, peer.public_key))
    for ranges in by_family.values():
        ranges.sort()
        for (begin, host_bits, _, key), (next_begin, _, prefix, next_key) in itertools.pairwise(ranges):
            if (begin ^ next_begin) >> host_bits == 0:
                raise InvalidError(
                    f"two nodes have the addresses {prefix}",
                    where=f"mesh keys {key} and {next_key}",
                    why="each packet goes to one of them alone",
                    fix="remove one of the nodes and join it again",
                )
