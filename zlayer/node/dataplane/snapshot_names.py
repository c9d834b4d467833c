"""Encodes the DNS service's names as a section of the snapshot (csrc/include/zl/names.h). Pure."""

import functools
import ipaddress
from collections.abc import Iterable

from zlayer.model.edge.names import PORT, NamedReplica, NamedService, Names, NamesClient, OwnHost
from zlayer.node.dataplane import layout

_CACHE_SIZE = 16384  # consecutive snapshots mostly contain the same addresses
TTL_S = 5  # clients that cache answers see a change at most this much later


def encode_names(names: Names) -> bytes:
    """Return the bytes of the section."""
    return _Writer(names).block()


class _Writer:
    """Collects the section's records. Each label and network is stored once and referred to by number."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._strings = bytearray()
        self._string_at: dict[str, int] = {}
        self._networks: dict[str, int] = {}
        self._deployments: dict[str, int] = {}
        self._ports: list[bytes] = []
        self._replicas: list[bytes] = []

    def block(self) -> bytes:
        names = self._names
        services = [self._service(service) for service in (*names.services, *map(_as_service, names.own_hosts))]
        clients = [
            layout.NAMES_CLIENT.pack(
                self._deployment(client.deployment),
                *self._client_networks(client),
                *_addresses(client.address4, client.address6),
            )
            for client in names.clients
        ]
        resolvers = [_resolver(address) for address in names.resolvers[: layout.NAMES_MAX_RESOLVERS]]
        deployments = [layout.NAMES_DEPLOYMENT.pack(*self._string(name)) for name in self._deployments]
        parts = (resolvers, clients, deployments, services, self._ports, self._replicas)
        prefix4, bits4 = _prefixes(names.overlay, names.containers, 4)
        prefix6, bits6 = _prefixes(names.overlay, names.containers, 6)
        counts = (*map(len, parts), len(self._strings))
        head = (layout.NAMES_VERSION, *counts, *prefix6, *prefix4, *bits6, *bits4, TTL_S)
        return b"".join(
            (layout.NAMES_HEADER.pack(*head), *(record for part in parts for record in part), self._strings)
        )

    def _service(self, service: NamedService) -> bytes:
        port_first, replica_first = len(self._ports), len(self._replicas)
        for port in service.ports:
            flags = layout.NAMES_PORT_UDP if port.is_udp else 0
            flags |= layout.NAMES_PORT_FOR_CLUSTER if port.for_cluster else 0
            self._ports.append(layout.NAMES_PORT.pack(*self._string(port.name), port.port, flags))
        for replicas, flag in ((service.replicas, 0), (service.unhealthy, layout.NAMES_REPLICA_UNHEALTHY)):
            for replica in replicas:
                addresses = _addresses(replica.address4, replica.address6)
                self._replicas.append(layout.NAMES_REPLICA.pack(replica.number | flag, *addresses))
        return layout.NAMES_SERVICE.pack(
            *self._string(_as_one_label(service.service)),
            self._deployment(service.deployment),
            *self._network_pair(service.networks),
            port_first,
            len(service.ports),
            replica_first,
            len(self._replicas) - replica_first,
            *_addresses(service.address4, service.address6),
        )

    def _string(self, text: str) -> tuple[int, int]:
        label = text.lower()
        if label not in self._string_at:
            self._string_at[label] = len(self._strings)
            self._strings += label.encode()
        return self._string_at[label], len(label.encode())

    def _deployment(self, name: str) -> int:
        return self._deployments.setdefault(name.lower(), len(self._deployments))

    def _client_networks(self, client: NamesClient) -> tuple[int, int]:
        first, second = self._network_pair(client.networks)
        return first | (layout.NAMES_CLIENT_ENCLOSED if client.is_enclosed else 0), second

    def _network_pair(self, networks: Iterable[str]) -> tuple[int, int]:
        """Return the numbers of up to two networks, starting from 1; 0 stands for none."""
        first, second, *_ = (
            *(self._networks.setdefault(network, len(self._networks) + 1) for network in networks),
            0,
            0,
        )
        return first, second


def _as_service(own: OwnHost) -> NamedService:
    """Return a host as a service of a reserved deployment, with a replica for each address (see names.h)."""
    pairs = ((address, "") if own.version == 4 else ("", address) for address in own.addresses)
    return NamedService(
        deployment=f"_hosts{own.version}",
        service=own.host,
        address4="",
        address6="",
        networks=(),
        replicas=tuple(NamedReplica(number, *pair) for number, pair in enumerate(pairs, 1)),
    )


def _as_one_label(name: str) -> str:
    """Return the name with each dot replaced by the length of the next label, as in a query."""
    first, *others = name.split(".")
    return first + "".join(f"{len(label):c}{label}" for label in others)


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _addresses(address4: str, address6: str) -> tuple[bytes, bytes]:
    return (
        ipaddress.IPv4Address(address4).packed if address4 else bytes(4),
        ipaddress.IPv6Address(address6).packed if address6 else bytes(16),
    )


def _resolver(text: str) -> bytes:
    address = ipaddress.ip_address(text)
    return layout.NAMES_RESOLVER.pack(address.packed.ljust(16, b"\0"), PORT, address.version)


def _prefixes(overlay: Iterable[str], containers: Iterable[str], version: int) -> tuple[list[bytes], list[int]]:
    """Return the overlay's and the containers' prefix of one IP version, with lengths; zeros if there is none."""
    prefixes, bits = [], []
    for networks in (overlay, containers):
        parsed = (ipaddress.ip_network(text) for text in networks)
        prefix = next((network for network in parsed if network.version == version), None)
        prefixes.append(prefix.network_address.packed if prefix else bytes(4 if version == 4 else 16))
        bits.append(prefix.prefixlen if prefix else 0)
    return prefixes, bits
