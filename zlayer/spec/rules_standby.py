"""Checks the field `standby` against the rest of its service."""

from zlayer.model.deployment import PerNodeScale
from zlayer.spec.fields_service import JOB_KINDS
from zlayer.spec.mistakes import Report
from zlayer.spec.tables import Draft

MIN_EVERY_S = 60.0
_VOLUME_EXAMPLE = "write e.g. `volumes: [{name: data, target: /var/lib/postgresql/data}]`"


def is_streaming(service: Draft) -> bool:
    """Return whether the service has a PostgreSQL standby, so that only one replica may accept clients."""
    return isinstance(service.values.get("standby"), Draft) and not service.child("standby").is_written("every")


def check_standby(service: Draft, report: Report) -> None:
    """Report services that cannot have a standby. A service with a PostgreSQL standby becomes a singleton."""
    if not isinstance(service.values.get("standby"), Draft) or service.get("rtype") in JOB_KINDS:
        return
    scale = service.variant("scale")
    if scale is not None and scale.table.record is PerNodeScale:
        text = "a service that runs on every node has no node left for a standby"
        report.error(service.key_index("standby"), (*service.path, "standby"), text, "remove it")
    elif is_streaming(service):
        _check_streaming(service, report)
    elif (standby := service.child("standby")).get("synchronous") is True:
        text = "a copy that is made `every` so often cannot be synchronous"
        fix = "for PostgreSQL, remove `every`; for other data, remove `synchronous`"
        report.error(standby.key_index("synchronous"), (*standby.path, "synchronous"), text, fix)
    elif isinstance(every := service.child("standby").get("every"), int | float) and every < MIN_EVERY_S:
        text = "each copy pauses the service for a moment, so `every` must be at least 1m"
        report.error(standby.index("every"), (*standby.path, "every"), text, "write e.g. `every: 15m`")
    elif not any(
        volume.is_written("name") and volume.get("read_only") is False for volume in service.drafts("volumes")
    ):
        text = "standby copies named volumes, but the service has none that it writes to"
        report.error(service.key_index("standby"), (*service.path, "standby"), text, "give its data a volume: name")


def _check_streaming(service: Draft, report: Report) -> None:
    service.fill_child("standby", "synchronous", True)
    placement, network = service.child("placement"), service.child("network")
    if placement.is_written("singleton") and placement.get("singleton") is False:
        text = "found false, but a PostgreSQL standby takes over only from a singleton"
        report.error(placement.index("singleton"), (*placement.path, "singleton"), text, "remove it")
    else:
        service.fill_child("placement", "singleton", True)
    nodes = placement.get("nodes")
    if isinstance(nodes, tuple) and len(nodes) == 1:
        text = f"the standby needs another node, but only {nodes[0]} is allowed"
        report.error(placement.index("nodes"), (*placement.path, "nodes"), text, "add a second node")
    for name in ("host", "share"):
        if network.get(name):
            text = f"a service with a PostgreSQL standby needs its own network, so network.{name} is not possible"
            report.error(network.key_index(name), (*network.path, name), text, f"remove {name}, or standby")
    mounts = [volume for volume in service.drafts("volumes") if volume.is_written("name") or volume.is_written("host")]
    is_possible = len(mounts) == 1 and mounts[0].is_written("name") and mounts[0].get("per_replica") is False
    if not is_possible or mounts[0].get("read_only") is True:
        text = "a PostgreSQL standby needs exactly one volume, with a name and without per_replica and read_only"
        fix = _VOLUME_EXAMPLE if not mounts else "keep only the volume with the database's files"
        report.error(service.key_index("standby"), (*service.path, "standby"), text, fix)
