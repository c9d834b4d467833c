"""Counts and ends TCP connections by the kernel's connection tracking, which also sees those that pass no proxy."""

import asyncio
import contextlib
import io
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Address
from pathlib import Path

from zlayer.node.network.addressing.reservations import Addresses
from zlayer.node.network.layout import Layout
from zlayer.node.network.linux import conntrack, socket_diag
from zlayer.node.network.linux.conntrack import Flow
from zlayer.node.network.linux.kernel_thread import KernelThread

PROBE_S = 1.5  # long enough for one repeated SYN


class Connections:
    """The IPv4 connections that begin, end or are forwarded at this node. All methods raise NetworkError."""

    def __init__(self, layout: Layout, thread: KernelThread, addresses: Addresses, timeout_s: float) -> None:
        self._layout = layout
        self._thread = thread
        self._addresses = addresses
        self._timeout_s = timeout_s

    async def count_from_containers(self, servers: Collection[str]) -> Mapping[tuple[str, int], int]:
        """Return how many connections of containers are open at each port of these addresses."""
        flows = await self._established(servers)
        return Counter(flow.server for flow in flows if self._is_container(IPv4Address(flow.client[0])))

    async def end_unanswered(self, servers: Collection[str]) -> int:
        """End the connections of this node and its containers to those of `servers` that accept no new one; return how
        many. A client that only waits for an answer would otherwise wait for ever."""
        flows = await self._established(servers)
        ends = list({flow.server for flow in flows})
        answers = await asyncio.gather(*(_is_answering(*end) for end in ends))
        silent = {end for end, is_answering in zip(ends, answers, strict=True) if not is_answering}
        return await self._end_flows([flow for flow in flows if flow.server in silent])

    async def end_all(self, servers: Collection[str]) -> int:
        """End the connections of this node and its containers to `servers`, also unanswered attempts; return how
        many."""
        return await self._end_flows(await self._thread.run(lambda: conntrack.find_flows(servers, self._timeout_s)))

    async def _end_flows(self, flows: Collection[Flow]) -> int:
        namespaces = {attachment.address4: attachment.netns for attachment in self._addresses.desired()}
        if flows:
            await self._thread.run(lambda: self._end(flows, namespaces))
        return len(flows)

    def _is_container(self, address: IPv4Address) -> bool:
        is_node = address in self._layout.service4 or (bool(self._layout.mesh_link) and address.packed[3] == 1)
        return address in self._layout.overlay4 and not is_node

    async def _established(self, servers: Collection[str]) -> list[Flow]:
        flows = await self._thread.run(lambda: conntrack.find_flows(servers, self._timeout_s))
        return [flow for flow in flows if flow.is_established]

    def _end(self, flows: Iterable[Flow], namespaces: Mapping[str, Path]) -> None:
        """Close the clients' sockets. Where the kernel cannot do that, a client's next packet finds no entry, and is
        answered with a reset by whoever serves the address now."""
        by_namespace: dict[Path | None, list[Flow]] = {}
        for flow in flows:
            by_namespace.setdefault(namespaces.get(flow.client[0]), []).append(flow)
        for namespace, own in by_namespace.items():
            ends = [(flow.client, flow.called) for flow in own]
            if namespace is None:
                socket_diag.destroy_sockets(ends, self._timeout_s)
            else:
                with contextlib.suppress(FileNotFoundError), io.FileIO(namespace) as file:  # the client has stopped
                    socket_diag.destroy_sockets(ends, self._timeout_s, file.fileno())
            conntrack.delete_flows(own, self._timeout_s)


async def _is_answering(address: str, port: int) -> bool:
    try:
        async with asyncio.timeout(PROBE_S):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, address, port)
    except OSError:  # includes TimeoutError
        return False
    transport.close()
    return True
