"""Networking of a node: veth pairs and addresses of containers, virtual addresses, isolation, DNS and the mesh."""

from zlayer.node.network.addressing.ranges_core import (
    Ranges,
    check_routes,
    choose_ranges,
    derive_config,
    ranges_in_config,
    subnet_numbers,
    subnets_of_node,
)
from zlayer.node.network.dns.docker_address import route_docker_dns
from zlayer.node.network.dns.lookup import Resolver
from zlayer.node.network.dns.name_files_core import (
    ServiceAddress,
    hosts_file,
    is_generated_resolv_conf,
    resolve_extra_hosts,
    service_hosts,
    update_hosts,
    usable_nameservers,
)
from zlayer.node.network.dns.nameservers import machine_ndots, machine_resolvers, machine_search_domains, resolv_conf
from zlayer.node.network.dns.probe import can_reach_dns
from zlayer.node.network.layout import mesh_link
from zlayer.node.network.linux.namespace import connect_inside
from zlayer.node.network.linux.socket_diag import list_reachable_ports
from zlayer.node.network.node_mesh.mesh import Mesh, mesh_public_key
from zlayer.node.network.node_mesh.mesh_core import mesh_address, next_addresses
from zlayer.node.network.node_network import NodeNetwork
from zlayer.node.network.plan_core import Operation, SetSysctl

__all__ = [
    "Mesh",
    "NodeNetwork",
    "Operation",
    "Ranges",
    "Resolver",
    "ServiceAddress",
    "SetSysctl",
    "can_reach_dns",
    "check_routes",
    "choose_ranges",
    "connect_inside",
    "derive_config",
    "hosts_file",
    "is_generated_resolv_conf",
    "list_reachable_ports",
    "machine_ndots",
    "machine_resolvers",
    "machine_search_domains",
    "mesh_address",
    "mesh_link",
    "mesh_public_key",
    "next_addresses",
    "ranges_in_config",
    "resolv_conf",
    "resolve_extra_hosts",
    "route_docker_dns",
    "service_hosts",
    "subnet_numbers",
    "subnets_of_node",
    "update_hosts",
    "usable_nameservers",
]
