"""The data of a node's DNS service (dispatch → agent → dataplane)."""

import msgspec

PORT = 53


class NamedPort(msgspec.Struct, frozen=True):
    """An endpoint, for SRV records."""

    name: str
    port: int
    is_udp: bool = False
    for_cluster: bool = False  # visible to containers in all networks


class NamedReplica(msgspec.Struct, frozen=True):
    """A replica that DNS answers include: awake and not draining."""

    number: int
    address4: str
    address6: str


class NamedService(msgspec.Struct, frozen=True, kw_only=True):
    """A service with its virtual addresses. It is visible to containers that share a network with it."""

    deployment: str
    service: str
    address4: str
    address6: str
    networks: tuple[str, ...]
    ports: tuple[NamedPort, ...] = ()
    replicas: tuple[NamedReplica, ...] = ()  # healthy replicas; without a healthy replica, all running replicas
    unhealthy: tuple[NamedReplica, ...] = ()  # the other running replicas, found only by number


class NamesClient(msgspec.Struct, frozen=True, kw_only=True):
    """A container of this node. The DNS service identifies it by its address."""

    deployment: str
    address4: str
    address6: str
    networks: tuple[str, ...]
    is_enclosed: bool = False  # its queries are not forwarded to resolvers


class OwnHost(msgspec.Struct, frozen=True):
    """A public host whose addresses of one IP version containers get from the DNS service, not from a resolver."""

    host: str
    version: int  # 4 or 6
    addresses: tuple[str, ...]


class Names(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the DNS service of one node needs."""

    listen: tuple[str, ...] = ()  # addresses of the DNS service; empty: there is none
    overlay: tuple[str, ...] = ()  # networks that contain only addresses of containers and services
    containers: tuple[str, ...] = ()  # networks of this node's containers
    resolvers: tuple[str, ...] = ()  # DNS servers for all other names, best first
    clients: tuple[NamesClient, ...] = ()
    services: tuple[NamedService, ...] = ()
    own_hosts: tuple[OwnHost, ...] = ()
