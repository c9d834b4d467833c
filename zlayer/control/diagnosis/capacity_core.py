"""Gives the advice for a service that cannot answer its requests. Pure.

`zlayer scale` is advised only with a number that it accepts for this service.
"""

from msgspec.structs import replace

from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.model.deployment import AdaptiveScale, PerNodeScale, Service
from zlayer.model.diagnosis.advice_core import RAISE_MAX, RAISE_RESOURCES, advise


def advise_capacity(kind: str, observed: ObservedDeployment, name: str) -> str:
    """Return the advice of `kind` for twice as many replicas, or for as many as `scale.max` allows. If the service can
    have no further replica, return what to change in its file."""
    spec = observed.record.spec
    service = spec.services.get(name)
    if service is None:
        return observed.deploy_command  # removed from the file; only a deploy brings the service back
    scaled = spec.services.get(service.network.share or name, service)  # its number of replicas follows that service
    if spec.branch or not _can_have_more_replicas(service) or not _can_have_more_replicas(scaled):
        return RAISE_RESOURCES.format(p=observed.place(name))
    scale, place = observed.scales.get(scaled.name), observed.place(scaled.name)
    wanted = max(1, scale.wanted) if scale is not None else 1
    count = scaled.scale.clamp(2 * wanted) if isinstance(scaled.scale, AdaptiveScale) else 2 * wanted
    return advise(kind, replace(place, count=count)) if count > wanted else RAISE_MAX.format(p=place)


def _can_have_more_replicas(service: Service) -> bool:
    has_shared_volume = any(volume.is_shared_writable for volume in service.volumes)
    return not (has_shared_volume or service.placement.singleton or isinstance(service.scale, PerNodeScale))
