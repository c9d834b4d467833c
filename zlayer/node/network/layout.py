"""Derives names and addresses from the configuration: links, MAC addresses, nftables table, prefixes. Pure.

Two instances may share a network namespace, so every name contains the instance: links start with `zlv` and three hex
digits of its hash, the nftables table has its name, and its namespaces are in a folder of their own.
"""

import hashlib
import re
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

import msgspec

from zlayer.config import NetworkConfig
from zlayer.errors import ConfigError

HOST_MAC = "02:00:00:00:00:01"  # of every host end, so that neighbour entries in containers never change
GATEWAY4 = "169.254.1.1"  # no interface has it: a permanent neighbour entry in the container maps it to HOST_MAC
GATEWAY6 = "fe80::1"
INSIDE_LINK = "eth0"
ROUTE_PROTOCOL = 99  # rtm_protocol of all our routes; the reconciler deletes no others
RETURN_MARK = 0x80000001  # of answers that return to the data plane; the numbers of networks are below 2**31
_LINK_DIGITS = 8
_TAG_DIGITS = 3


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """Names and prefixes that do not change while an instance exists on this node."""

    table: str
    link_prefix: str
    removal_group: int  # device group: links moved here are deleted by one message (netdevice(7), IFLA_GROUP)
    mtu: int
    container4: IPv4Network
    container6: IPv6Network
    service4: IPv4Network
    service6: IPv6Network
    overlay4: IPv4Network
    overlay6: IPv6Network
    mesh_link: str = ""  # empty: the node is not in a cluster
    metadata: tuple[str, ...] = ()  # addresses of the metadata services of clouds, of both families

    @classmethod
    def of(cls, config: NetworkConfig, instance: str) -> "Layout":
        """Parse the prefixes. Raises ConfigError for an invalid prefix or an invalid combination."""
        digest = hashlib.sha256(instance.encode()).hexdigest()
        layout = cls(
            table=re.sub(r"[^A-Za-z0-9_-]", "_", instance if instance[:1].isalpha() else f"zl_{instance}"),
            link_prefix="zlv" + digest[:_TAG_DIGITS],
            removal_group=0x40000000 | int(digest[:7], 16),
            mtu=config.mtu,
            container4=_prefix4("container_prefix4", config.container_prefix4),
            container6=_prefix6("container_prefix6", config.container_prefix6),
            service4=_prefix4("service_prefix4", config.service_prefix4),
            service6=_prefix6("service_prefix6", config.service_prefix6),
            overlay4=_prefix4("overlay_prefix4", config.overlay_prefix4),
            overlay6=_prefix6("overlay_prefix6", config.overlay_prefix6),
            mesh_link=config.mesh_link,
            metadata=config.metadata_addresses,
        )
        layout._check()
        return layout

    def _check(self) -> None:
        if self.container4.overlaps(self.service4) or self.container6.overlaps(self.service6):
            raise ConfigError(
                "container and service prefixes overlap",
                where=f"{self.container4}, {self.service4}, {self.container6}, {self.service6}",
                fix="choose two prefixes that share no address",
            )
        inside4 = self.container4.subnet_of(self.overlay4) and self.service4.subnet_of(self.overlay4)
        inside6 = self.container6.subnet_of(self.overlay6) and self.service6.subnet_of(self.overlay6)
        if not (inside4 and inside6):
            raise ConfigError(
                "a container or service prefix is outside the overlay",
                where=f"overlay {self.overlay4}, {self.overlay6}",
                why=f"found {self.container4}, {self.service4}, {self.container6}, {self.service6}",
                fix="set overlay_prefix4 and overlay_prefix6 so that they contain the container and service prefixes",
            )
        if self.container4.prefixlen > 29:
            raise ConfigError(
                f"container_prefix4 {self.container4} is too small",
                why="network, gateway and last address are reserved",
                fix="use a prefix of 29 bits or shorter; 24 is usual",
            )

    def host_link(self, container: str) -> str:
        """Return the name of the host's end of the container's link: 14 characters (the kernel allows 15)."""
        return self.link_prefix + hashlib.sha256(container.encode()).hexdigest()[:_LINK_DIGITS]

    def address6_of(self, address4: str) -> str:
        """Return the container's IPv6 address: the container prefix with the host part of the IPv4 address."""
        host = int(IPv4Address(address4)) - int(self.container4.network_address)
        return str(IPv6Address(int(self.container6.network_address) + host))


def mesh_link(instance: str, node: str) -> str:
    """Return the name of the link to the other nodes.

    It contains the node, because WireGuard's sockets are shared by the whole machine, whatever namespace their links
    are in.
    """
    return "zlm" + hashlib.sha256(f"{instance}/{node}".encode()).hexdigest()[:_LINK_DIGITS]


def mac_of(address4: str) -> str:
    """Return a locally administered MAC address derived from the IPv4 address, so that neighbour entries stay valid
    when an address is reused.
    """
    return "02:00:" + ":".join(f"{byte:02x}" for byte in IPv4Address(address4).packed)


def _prefix4(setting: str, text: str) -> IPv4Network:
    try:
        return IPv4Network(text)
    except ValueError as exc:
        raise ConfigError(
            f"{setting} {text!r} is not an IPv4 prefix", why=str(exc), fix="write it as 10.200.1.0/24"
        ) from exc


def _prefix6(setting: str, text: str) -> IPv6Network:
    try:
        return IPv6Network(text)
    except ValueError as exc:
        raise ConfigError(
            f"{setting} {text!r} is not an IPv6 prefix", why=str(exc), fix="write it as fd00:1::/64"
        ) from exc
