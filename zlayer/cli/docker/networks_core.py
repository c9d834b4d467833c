"""Describes what a project loses when it leaves Docker's networks. On zlayer, each deployment has one network."""

from collections.abc import Iterator, Mapping, Sequence

from zlayer.cli.docker.inspected import Container, NetworkDetails
from zlayer.cli.docker.projects_core import NO_NETWORKS, PROJECT, Project, list_mentioned_hosts, network_names

_OWN_ADDRESS = ("macvlan", "ipvlan")  # drivers that put a container into the machine's network
_MOST_NAMES = 5


def describe_networks(project: Project, networks: Mapping[str, NetworkDetails]) -> Iterator[str]:
    """Yield a remark for fixed addresses, and for networks that are separate, internal or part of a LAN."""
    for member in project.members:
        used = [networks.get(name, NetworkDetails(name)) for name in member.container.networks]
        if used and all(network.internal for network in used):
            yield f"{member.name}: its networks are internal in Docker; on zlayer it reaches the internet"
        for network in used:
            fixed = member.container.networks[network.name].fixed
            if network.driver in _OWN_ADDRESS:
                yield f"{member.name}: its address in the {network.driver} network {network.name} is left out"
            elif (address := fixed.ipv4 or fixed.ipv6) and network.driver != "overlay":  # Swarm chooses those
                yield f"{member.name}: its fixed address {address} is left out; reach the service by its name"
    joined = [names for member in project.members if (names := member.container.networks.keys() - NO_NETWORKS)]
    if any(first.isdisjoint(second) for first in joined for second in joined):
        yield "the networks are not separate: all services of the deployment reach each other"


def describe_outside_calls(project: Project, outsiders: Sequence[Container]) -> Iterator[str]:
    """Yield a remark for each name by which the project and a container outside of it reach each other."""
    running = [other for other in outsiders if other.state.running]
    own_names = {name for container in project.containers for name in network_names(container)}
    fix = "to keep that, move both, and write `extra_hosts: [NAME:SERVICE.DEPLOYMENT]` and `expose: cluster`"
    names_by_project: dict[str, set[str]] = {}
    for other in running:
        names_by_project.setdefault(other.labels.get(PROJECT, other.id), set()).update(network_names(other))
    called = {member.name: list_mentioned_hosts(member.container) - own_names for member in project.members}
    networks = {name for container in project.containers for name in container.networks} - {*NO_NETWORKS}
    unexplained = {other.short_name: None for other in running if networks & other.networks.keys()}
    for other in running:
        mentioned = list_mentioned_hosts(other) - names_by_project[other.labels.get(PROJECT, other.id)]
        for member in project.members:
            container = member.container
            linked = [alias for name, alias in container.links if other.is_called(name)]
            callers = [alias for name, alias in other.links if container.is_called(name)]
            if (container.networks.keys() & other.networks.keys()) - NO_NETWORKS:
                linked += sorted(called[member.name] & network_names(other))
                callers += sorted(mentioned & network_names(container))
            if linked or callers:
                unexplained.pop(other.short_name, None)
            if linked:
                yield f"{member.name} will not reach {other.short_name} as {linked[0]} any more; {fix}"
            if callers:
                yield f"{other.short_name} will not reach {member.name} as {callers[0]} any more; {fix}"
    if names := [*unexplained]:  # their names may be in files, such as an nginx.conf
        shown = ", ".join(names[:_MOST_NAMES]) + f" and {len(names) - _MOST_NAMES} more" * (len(names) > _MOST_NAMES)
        yield f"it shares a network with {shown} in Docker; on zlayer they do not reach each other by name"
