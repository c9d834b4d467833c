"""Addresses of containers, and the isolation policy of a node."""

from pathlib import Path
from typing import Literal

import msgspec


class Attachment(msgspec.Struct, frozen=True, kw_only=True):
    """A container's network interface: addresses without prefix length, the host's end of the veth pair, and the
    network namespace."""

    id: str  # container id
    address4: str
    address6: str
    mac: str
    host_link: str
    netns: Path


class PolicyContainer(msgspec.Struct, frozen=True, kw_only=True):
    """A container on this node and its networks, such as `service:shop/api` and `global:shop`."""

    id: str
    address4: str
    address6: str
    networks: tuple[str, ...]
    is_offline: bool = False  # reaches nothing, not even DNS; only the node reaches the container
    is_preview: bool = False  # does not reach the endpoints that other deployments open to the cluster
    direct_ports: tuple[int, ...] = ()  # of a local container: other nodes check who may connect to these TCP ports
    is_lost: bool = False  # of a remote container: its node was given up
    has_standby: bool = False  # of a remote container: after a takeover it may still answer, but commits nothing
    is_enclosed: bool = False  # of a local container: it reaches only its networks
    reaches_metadata: bool = False  # of a local container: it may use the cloud's metadata service
    closed_to: tuple[str, ...] = ()  # networks of services that may not connect, although they share another one


class PolicyEndpoint(msgspec.Struct, frozen=True):
    """A port of a service's virtual addresses."""

    protocol: Literal["tcp", "udp"]
    port: int
    for_cluster: bool = False  # reachable from containers in any network


class PolicyService(msgspec.Struct, frozen=True, kw_only=True):
    """A service's virtual addresses. Containers that share a network with it can reach its endpoints there."""

    address4: str
    address6: str
    networks: tuple[str, ...]
    # None, in policies of older versions: not known, so all ports are reachable
    endpoints: tuple[PolicyEndpoint, ...] | None = None
    replicas4: tuple[str, ...] = ()  # the addresses to which all other ports lead
    closed_to: tuple[str, ...] = ()  # as in PolicyContainer


class PublicPort(msgspec.Struct, frozen=True, order=True):
    """A port on which the data plane listens at the node's own addresses."""

    address: str  # "0.0.0.0" or "::" stand for all addresses of that family
    protocol: Literal["tcp", "udp"]
    port: int


DOCKER_DNS = "127.0.0.11"  # where the configuration of many images expects a name server
FIRST_MACHINE_PORT = 61000  # above the kernel's default range for outgoing connections (ip_local_port_range)
MACHINE_NAMES = ("host.zlayer.internal", "host.docker.internal")  # how containers find programs of their machine


class MachinePort(msgspec.Struct, frozen=True, order=True):
    """A TCP port of the machine's programs that one container may reach, at the address of the DNS service. The data
    plane listens on `listen`: on `port` itself it would keep the program from listening on all addresses."""

    container4: str
    port: int
    listen: int


class PrivatePort(msgspec.Struct, frozen=True, order=True):
    """A port of a virtual address, and the port there at which the data plane serves it. On `port` itself, the data
    plane would conflict with programs of the machine that listen on all addresses, such as sshd."""

    address: str
    protocol: Literal["tcp", "udp"]
    port: int
    listen: int


class DirectPath(msgspec.Struct, frozen=True, order=True):
    """A TCP port of a virtual address from which the kernel leads containers to the same port of a replica."""

    address4: str
    port: int
    replica4: str
    container: str = ""  # the ID of the replica's container, if it is on this node


class PublishedPort(msgspec.Struct, frozen=True, order=True):
    """A port of a container on this node to which the data plane may connect from the address of a public client."""

    address4: str
    protocol: Literal["tcp", "udp"]
    port: int


UNTRUSTED_ADDRESS = "192.0.0.8"  # RFC 7600; what a server sees of a public client whose address cannot be kept
PUBLIC_DSCP = 39  # marks the data plane's connections for public clients: ZL_DSCP_PUBLIC in csrc/include/zl/snapshot.h


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """All input for the isolation rules of one node."""

    containers: tuple[PolicyContainer, ...] = ()
    services: tuple[PolicyService, ...] = ()
    public: tuple[PublicPort, ...] | None = None  # None: not known yet, so the ports of the previous policy stay open
    fronts: tuple[str, ...] | None = None  # addresses of routers in front of the node; None: not known yet
    machine: tuple[MachinePort, ...] = ()
    private: tuple[PrivatePort, ...] | None = None  # None: not known yet, as for the next two
    direct: tuple[DirectPath, ...] | None = None
    published: tuple[PublishedPort, ...] | None = None
    # The node has no orders yet, so the services and containers of the previous policy stay
    is_partial: bool = False
