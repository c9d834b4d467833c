"""Decides what happens to requests and connections while a service has no healthy replica. Pure.

While a replica is replaced on purpose, they wait for its successor: in an update, a restart, a move or a restore. At
other times, containers reach the replicas that run, as with Docker: servers that form a cluster are healthy only when
they have found each other. Public clients reach a replica that is not healthy only if it is overloaded, if it
`keeps_requests`, or with `like_docker`.
"""

from collections.abc import Iterable, Sequence

from zlayer.control.replicas.readiness_core import is_coming
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service

SUCCESSOR_WAIT_S = 120.0  # for each request: the old replica's grace period, and the start of a slow app


def is_running(view: AllocationView) -> bool:
    """Return whether the replica's program runs and could answer, healthy or not."""
    allocation, status = view.allocation, view.status
    if status is None or allocation.run or allocation.is_leaving or allocation.asleep_since is not None:
        return False
    if allocation.desired != "running" or view.silent_since is not None:
        return False
    return status.attempt == allocation.attempt and status.phase == "running" and not (status.frozen or status.hold)


def keeps_requests(view: AllocationView, service: Service) -> bool:
    """Return whether an unhealthy replica gets requests while none is healthy: it may be busy or in maintenance."""
    is_ejected = service.health.on_unhealthy == "eject" and not service.health.restarts_late
    return view.status is not None and bool(view.status.check_failure) and not is_ejected and is_running(view)


def is_being_replaced(views: Sequence[AllocationView]) -> bool:
    """Return whether a replica was told to stop, and its successor is expected. For a service that wants replicas.

    Stopped allocations stay for their logs, which distinguishes a successor from the replica of a first deploy.
    """
    replicas = [view for view in views if not view.allocation.run]
    staying = [view for view in replicas if _is_staying(view)]
    return len(staying) < len(replicas) and (not staying or any(map(is_coming, staying)))


def expects_replicas(views: Iterable[AllocationView], wanted: int) -> bool:
    """Return whether some of the `wanted` replicas are starting, or are about to be created. Replicas that have failed
    or fit on no node are not expected."""
    return sum(_is_staying(view) and not is_coming(view) for view in views) < wanted


def has_network(view: AllocationView, owners: Iterable[AllocationView]) -> bool:
    """Return whether a replica with `network.share` is in the network of one of `owners` that is not about to stop."""
    address = view.status.address4 if view.status is not None else None
    return any(
        owner.status is not None and (owner.status.address4, owner.status.phase) == (address, "running")
        for owner in owners
        if _is_staying(owner) and not owner.allocation.is_leaving
    )


def follows_network(views: Sequence[AllocationView], owners: Sequence[AllocationView]) -> bool:
    """Return whether a replica with `network.share` is about to restart, or restarts, because one of `owners` is
    replaced."""
    staying = [owner for owner in owners if _is_staying(owner)]
    if not any(map(is_running, staying)):
        return is_being_replaced(owners)
    return len(staying) < len(owners) and any(_is_staying(view) and _changes_network(view, owners) for view in views)


def _changes_network(view: AllocationView, owners: Sequence[AllocationView]) -> bool:
    """Return whether the replica is in its former network, or starts again without a failure of its program."""
    status = view.status
    if status is None or view.silent_since is not None:
        return False
    if status.phase in ("running", "stopping") and not has_network(view, owners):
        return True
    end = status.exit or status.last_exit
    is_blameless = end is not None and (end.cause == "cut-off" or (end.code is None and end.temporary))
    return is_blameless and (status.phase != "running" or status.health in ("unknown", "starting"))


def _is_staying(view: AllocationView) -> bool:
    allocation = view.allocation
    return not allocation.run and allocation.desired != "stopped" and not allocation.draining_since


def has_peers(service: Service, services: Iterable[Service]) -> bool:
    """Return whether another of the deployment's `services` looks like a member of the same cluster: one with the same
    image and ports. If both are replaced, each would wait for the other to become healthy."""
    return any(other.name != service.name and _kind_of(other) == _kind_of(service) for other in services)


def _kind_of(service: Service) -> tuple[str, frozenset[int]]:
    return service.image.name, frozenset(endpoint.port for endpoint in service.endpoints)
