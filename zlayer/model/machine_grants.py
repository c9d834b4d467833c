"""What a service asks of its node beyond the default confinement, and what a node allows it. Pure."""

from collections.abc import Iterable
from pathlib import PurePosixPath

from zlayer.config import NodePolicy
from zlayer.model.deployment import DEFAULT_CAPABILITIES, MachineGrant, Service


def grant_for(services: Iterable[Service]) -> MachineGrant:
    """Return the least rights with which the services start.

    A path inside another one is left out. Containers may replace it by a link, which must not lead out of the other.
    """
    services = tuple(services)
    paths = {volume.host for service in services for volume in service.volumes if volume.host is not None}
    added = {name for service in services for name in service.capabilities.add}
    return MachineGrant(
        capabilities=tuple(sorted(added.difference(DEFAULT_CAPABILITIES))),
        devices=tuple(sorted({device.path for service in services for device in service.devices})),
        host_paths=tuple(sorted(path for path in paths if paths.isdisjoint(map(str, PurePosixPath(path).parents)))),
        privileged=any(service.privileged for service in services),
        host_ports=tuple(sorted({port for service in services for port in service.network.host_ports})),
        host_network=any(service.network.host for service in services),
    )


def with_grants(policy: NodePolicy, services: Iterable[Service]) -> NodePolicy:
    """Return the node's policy with what these services were granted."""
    for grant in (service.granted for service in services if service.granted is not None):
        policy = NodePolicy(
            capabilities=(*policy.capabilities, *grant.capabilities),
            devices=(*policy.devices, *grant.devices),
            host_paths=(*policy.host_paths, *grant.host_paths),
            privileged=policy.privileged or grant.privileged,
            host_ports=(*policy.host_ports, *grant.host_ports),
            host_network=policy.host_network or grant.host_network,
        )
    return policy
