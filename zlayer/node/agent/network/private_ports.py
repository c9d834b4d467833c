"""Moves the listeners of virtual addresses to private ports, and keeps these ports across restarts.

Earlier releases listened on the containers' own ports. After an upgrade, such a listener stays open until nftables
leads new connections to the private port; one for HTTP also until its clients have left, because the data plane finds
the routes of a request by its listener. One for UDP stays until the earlier release's worker has exited: that worker
keeps the socket, so after a return to its release the port could not be bound again.
"""

import asyncio
import errno
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Collection, Iterable
from pathlib import Path

import msgspec

from zlayer.model.edge.routing import Listener, Routing
from zlayer.model.network import PrivatePort
from zlayer.node.agent.network.paths_core import Blocked, Place, as_blocked, as_served, assign_private_ports, place_of

_IN_USE = os.strerror(errno.EADDRINUSE)
_MAX_LISTENERS = 1000  # below the data plane's limit, at which it would leave out endpoints for the former listeners
_LISTENING, _CONNECTED = ("0A", "07"), ("01", "03")  # proc(5): LISTEN and unconnected UDP; ESTABLISHED and SYN_RECV


class PrivatePorts:
    """The private ports of one node. One call at a time."""

    def __init__(self) -> None:
        self._assigned: dict[Place, PrivatePort] = {}
        self._blocked: set[Blocked] = set()
        self._former: dict[Place, bool] | None = None  # listeners of an earlier release → for HTTP; None: not checked

    @property
    def assigned(self) -> tuple[PrivatePort, ...]:
        """The ports of the last `translate`."""
        return tuple(self._assigned.values())

    async def translate(self, routing: Routing, loaded: Iterable[PrivatePort]) -> Routing:
        """Return the routing for the data plane. `loaded`: the ports to which nftables leads now."""
        internal = {place_of(listener): listener for listener in routing.listeners if listener.internal}
        if self._former is None:
            bound = await asyncio.to_thread(_find_sockets, internal, _LISTENING)
            fits = len(routing.listeners) + len(bound) <= _MAX_LISTENERS
            self._former = {place: internal[place].kind == "http" for place in bound if fits}
        self._assigned = assign_private_ports(internal, loaded, self._blocked)
        listeners: list[Listener] = [listener for listener in routing.listeners if not listener.internal]
        listeners += [as_served(listener, self._assigned[place].listen) for place, listener in internal.items()]
        listeners += [as_served(internal[place], 0) for place in sorted(self._former) if place in internal]
        return msgspec.structs.replace(routing, listeners=tuple(listeners))

    def avoid(self, failed: Iterable[tuple[str, int, str]]) -> bool:
        """Remember the private ports that another program uses; return whether there is a new one. `failed`: address,
        declared port and reason of listeners that could not be bound."""
        places = {(address, kind, port) for address, port, why in failed if why == _IN_USE for kind in ("tcp", "udp")}
        blocked = {as_blocked(port) for place, port in self._assigned.items() if place in places} if places else set()
        is_new = not blocked <= self._blocked
        self._blocked |= blocked
        return is_new

    async def release_former(self, has_former_worker: Callable[[], Awaitable[bool]]) -> bool:
        """Forget the former listeners that are no longer needed; return whether there was one. Call this only while
        nftables leads to the private ports."""
        if not self._former:
            return False
        http = [place for place, is_http in self._former.items() if is_http]
        used = await asyncio.to_thread(_find_sockets, http, _CONNECTED)
        udp = [place for place in self._former if place[1] == "udp"]
        used |= set(udp) if udp and await has_former_worker() else set()
        before, self._former = self._former, {place: self._former[place] for place in used}
        return len(used) < len(before)


def _find_sockets(places: Collection[Place], states: Collection[str]) -> set[Place]:
    """Return the places at which a socket of this network namespace is in one of the states."""
    wanted = {(_table_of(place), _as_in_table(place)): place for place in places}
    found = set()
    for table in {table for table, _ in wanted}:
        try:
            with Path(f"/proc/thread-self/net/{table}").open() as lines:
                rows = (line.split(None, 4) for line in lines)
                found |= {wanted[table, row[1]] for row in rows if row[3] in states and (table, row[1]) in wanted}
        except FileNotFoundError:
            continue  # a kernel without IPv6
    return found


def _table_of(place: Place) -> str:
    return place[1] + ("6" if ":" in place[0] else "")


def _as_in_table(place: Place) -> str:
    packed = socket.inet_pton(socket.AF_INET6 if ":" in place[0] else socket.AF_INET, place[0])
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed)) + f":{place[2]:04X}"
