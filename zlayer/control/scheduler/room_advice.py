"""Finds the services that an operator can stop, so that restored replicas fit."""

from collections.abc import Callable, Collection, Sequence

from zlayer.control.scheduler.node_index_core import NodeIndex
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import requested_resources
from zlayer.model.ids import AllocationId
from zlayer.model.storage.roles import role_of
from zlayer.store import Tables, WatchCache, replica_views


def find_services_to_stop(
    cache: WatchCache,
    tables: Tables,
    occupancy: Occupancy,
    fits: Callable[[NodeIndex], bool],
    leaving: Collection[AllocationId] = (),
) -> Sequence[str]:
    """Return DEPLOYMENT/SERVICE of services without which `fits` is true; none of them can be left out. Services
    without volumes are preferred, then large ones. Empty: no stop helps, or none is needed. `leaving`: replicas that
    free their room in any case."""
    limits, leaving = occupancy.update().limits, set(leaving)
    placed: dict[str, set[AllocationId]] = {}
    ranks: dict[str, tuple[bool, int]] = {}
    for key, views in replica_views(cache, tables).items():
        record = cache.find(tables.deployments, key[0]).value
        service = record.spec.services.get(key[1]) if record is not None else None
        own = {view.allocation.id for view in views if view.allocation.node is not None}
        leaving |= {view.allocation.id for view in views if view.allocation.desired == "stopped"}
        if record is not None and service is not None and own - leaving and role_of(record.spec) in ("app", "copy"):
            name = f"{record.spec.name}/{service.name}"
            placed[name] = own - leaving
            ranks[name] = not service.volumes, len(placed[name]) * requested_resources(service, limits).memory_bytes

    def fits_without(names: Collection[str]) -> bool:
        with occupancy.without(leaving.union(*(placed[name] for name in names))) as index:
            return fits(index)

    needed = set(placed)
    if not fits_without(needed):
        return ()
    for name in sorted(placed, key=lambda name: (ranks[name], name)):
        if fits_without(needed - {name}):
            needed.remove(name)
    return sorted(needed)


def advise_stops(services: Sequence[str], *between: str) -> str:
    """Return one shell line that stops the services, runs the commands `between`, and starts the services again."""
    stops, starts = ([f"zlayer {verb} {name}" for name in services] for verb in ("stop", "start"))
    return "; ".join((*stops, *between, *starts))
