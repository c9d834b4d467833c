"""Checks the network between a server and the members, before the store changes."""

import asyncio
from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

from zlayer.control.members.voters_core import Member
from zlayer.errors import JoinRefusedError
from zlayer.model.cluster import OPEN_SERVER_PORTS, PEER_PORT, STORE_PORT

CONNECT_S = 3.5  # allows for two lost packets
_ETCD_PORTS = (STORE_PORT, PEER_PORT)


async def find_paths(servers: Sequence[str]) -> dict[str, str]:
    """Return for each of a token's servers (ADDRESS:PORT) this machine's address on the way there; empty: that port or
    one of etcd's is closed."""

    async def find(server: str) -> str:
        host, _, port = server.rpartition(":")
        own = await asyncio.gather(*(_connect(host.strip("[]"), one) for one in (int(port), *_ETCD_PORTS)))
        return (own[0] or "") if all(own) else ""

    return dict(zip(servers, await asyncio.gather(*map(find, servers)), strict=True))


async def choose_own_host(members: Sequence[Member], own: str, joining: str, reached: Mapping[str, bool]) -> str:
    """Return the address that this server's member needs, so that the machine at `joining` reaches it. Only a sole
    member changes its address `own`. `reached`: see `JoinRequest`. Raises JoinRefusedError."""
    started = [member for member in members if member.node]
    if len(started) == 1 and not reached.get(own):
        own = next((host for host, is_reached in reached.items() if is_reached), own)
    hosts = [urlsplit(f"//{one.place}").hostname or "" for one in started if one.answers] if len(started) > 1 else [own]
    ports = " or ".join(f"{port}/tcp" for port in _ETCD_PORTS)
    if closed := [host for host in hosts if not reached.get(host, any(reached.values()))]:
        raise JoinRefusedError(f"this machine does not reach {', '.join(closed)} at {ports}", fix=OPEN_SERVER_PORTS)
    # The machine's etcd does not run yet, so a refusal shows that packets pass
    if None in await asyncio.gather(*(_connect(joining, port) for port in _ETCD_PORTS)):
        raise JoinRefusedError(
            f"the servers do not reach this machine at {joining}, {ports}",
            fix=f"{OPEN_SERVER_PORTS}; or name another address: zlayer join --advertise ADDRESS",
        )
    return own


async def find_closed_peers(members: Sequence[Member]) -> list[str]:
    """Return ADDRESS:PORT of the members that answer clients, but whose port for members this machine cannot reach."""

    async def is_open(peer: str) -> bool:
        host, _, port = peer.rpartition(":")
        return bool(await _connect(host.strip("[]"), int(port)))

    peers = [member.peer for member in members if member.answers]
    results = await asyncio.gather(*map(is_open, peers))
    return [peer for peer, result in zip(peers, results, strict=True) if not result]


async def _connect(host: str, port: int) -> str | None:
    """Return the local address of a connection. Empty: it was refused; None: the host did not answer."""
    try:
        async with asyncio.timeout(CONNECT_S):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    except (OSError, UnicodeError) as exc:  # includes TimeoutError
        return "" if isinstance(exc, ConnectionRefusedError) else None
    address = str(transport.get_extra_info("sockname")[0])
    transport.close()
    return address
