"""Decides how far the services of a revision have started: whether one of them has failed depends on the others. Pure.

A roll-back concerns the whole deployment. So a crashing service has not failed while another service, perhaps its
database, is still starting. And nothing is rolled back while a new replica may be changing its data: the old version
would have to work with a half-finished change.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from zlayer.control.replicas.deploy_order_core import writable_places
from zlayer.control.replicas.readiness_core import is_healthy, is_ready
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.jobs import has_runs
from zlayer.model.node import NodeStats
from zlayer.model.records import RolloutRecord
from zlayer.model.workload import fingerprint

CRASHES = 3  # after so many crashes in a row, an update has failed
START_S = 30.0  # a released replica whose process does not run by then is stuck, and holds up no roll-back


class Startup(msgspec.Struct, frozen=True):
    """How far one service has started."""

    ready_at: float = 0.0  # Unix seconds: since then its first replica has been healthy
    done_at: float = 0.0  # when the service's rollout to this revision finished
    is_starting: bool = False  # no replica is ready, but one may still become ready
    looping_since: float | None = None  # no replica is ready and all crash: the earliest of their last starts
    is_changing_data: bool = False  # see `is_data_changing`


class Others(msgspec.Struct, frozen=True):
    """What the verdict on one service needs to know about the other services."""

    ready_at: float | None = 0.0  # all other services are ready since then; None: one is still starting
    done_at: float = 0.0  # when the last rollout of another service to this revision finished
    is_data_changing: bool = False  # a new replica of another service may be changing its data


def crash_count(view: AllocationView) -> int:
    """Return how many times in a row the replica exited or failed in an init step; 0 while it runs."""
    status = view.status
    if status is None or status.phase != "stopped" or status.exit is None or status.exit.cause not in ("ended", "init"):
        return 0
    if status.is_completed:
        return 0
    # `failures` includes the last crash only after its restart was written
    return view.allocation.failures + (status.attempt == view.allocation.attempt)


def has_crashed_since(view: AllocationView, moment: float) -> bool:
    """Return whether the replica crashes repeatedly, and did so in an attempt that started after `moment` (Unix
    seconds)."""
    return crash_count(view) >= CRASHES and _started_at(view) > moment


def has_data(service: Service, views: Sequence[AllocationView]) -> bool:
    """Return whether the service writes to a volume or a host folder, or to a volume that its image declares."""
    return bool(writable_places(service)) or has_image_volume(views)


def has_image_volume(views: Iterable[AllocationView]) -> bool:
    """Return whether a replica writes to a volume that only its image declares."""
    return any(view.status is not None and view.status.keeps_data for view in views)


def may_convert_data(service: Service, views: Sequence[AllocationView]) -> bool:
    """Return whether a new version may leave data that the earlier one cannot read. Versions that run side by side on
    their volumes in each update already have to read each other's files."""
    return has_image_volume(views) or (has_data(service, views) and not service.shares_data_with_successor)


def is_data_changing(service: Service, current: Sequence[AllocationView], revision: int) -> bool:
    """Return whether a replica of `revision` may be changing its own data: it runs and is not healthy yet."""
    return may_convert_data(service, current) and any(
        view.allocation.revision == revision
        and view.status is not None
        and view.status.phase == "running"
        and not is_healthy(view)
        for view in current
    )


def startup_of(
    service: Service,
    views: Sequence[AllocationView],
    rollout: RolloutRecord | None,
    wanted: int,
    revision: int,
    stats: Sequence[NodeStats],
    good_revision: int = 0,
    now: float = 0.0,
) -> Startup:
    """Return how far a service of `revision` has started. `views`: its replicas, or the containers of its runs.
    `good_revision`: the one to which a roll-back would return."""
    if has_runs(service):
        runs = [view for view in views if service.rtype == "job" and view.allocation.revision == revision]
        ended = [view.status.exit.at for view in runs if view.status is not None and view.status.exit is not None]
        is_running = any(view.allocation.desired != "stopped" for view in runs)
        return Startup(ready_at=max(ended, default=0.0), is_starting=is_running)
    workload = fingerprint(service)
    current = [view for view in views if _is_live(view) and view.allocation.workload == workload]
    is_finished = rollout is not None and rollout.revision == revision and rollout.state in ("done", "rolled-back")
    done_at = rollout.progress_at if rollout is not None and is_finished else 0.0
    # A roll-back that another service causes waits until the records show whether this service has to stay
    known = max(good_revision, rollout.data_revision if rollout is not None else 0)
    # Of shared volumes, only a new one stays, and only a replica that works has files in it
    writers = current if may_convert_data(service, current) else list(filter(is_healthy, current))
    is_undecided = any(view.allocation.revision > known and _may_write(view, now) for view in writers)
    changing = is_data_changing(service, current, revision) or (is_undecided and has_data(service, current))
    ready = [view.status.healthy_since or 0.0 for view in current if view.status is not None and is_ready(view, stats)]
    ready += [view.status.exit.at for view in current if view.is_completed and view.status and view.status.exit]
    if ready or wanted == 0:
        return Startup(ready_at=min(ready, default=0.0), done_at=done_at, is_changing_data=changing)
    # A replica that waits for another service says nothing about its own service.
    starting = [view for view in current if not view.allocation.waits_for and view.allocation.desired != "frozen"]
    if starting and all(crash_count(view) >= CRASHES for view in starting):
        return Startup(done_at=done_at, looping_since=min(map(_started_at, starting)))
    return Startup(done_at=done_at, is_starting=bool(starting) or not current, is_changing_data=changing)


def others_of(name: str, startups: Mapping[str, Startup]) -> Others:
    """Return what the verdict on service `name` needs to know about the others."""
    others = [startup for key, startup in startups.items() if key != name]
    ready_at = max((startup.ready_at for startup in others), default=0.0)
    is_starting = any(
        startup.is_starting or (startup.looping_since is not None and startup.looping_since <= ready_at)
        for startup in others
    )
    return Others(
        ready_at=None if is_starting else ready_at,
        done_at=max((startup.done_at for startup in others), default=0.0),
        is_data_changing=any(startup.is_changing_data for startup in others),
    )


def _may_write(view: AllocationView, now: float) -> bool:
    """Return whether the replica's process runs, or its node is about to start it for the first time."""
    allocation, status = view.allocation, view.status
    if status is None or allocation.desired != "running":
        return False
    is_first_start = 0 < allocation.released_at <= now < allocation.released_at + START_S and not status.last_exit
    return status.phase == "running" or (is_first_start and status.phase != "stopped")


def _is_live(view: AllocationView) -> bool:
    allocation = view.allocation
    return allocation.desired != "stopped" and allocation.draining_since is None and not view.is_lost


def _started_at(view: AllocationView) -> float:
    """Return when the last attempt started its process; if it failed before, when it ended."""
    status = view.status
    if status is None:
        return 0.0
    return status.started_at or (status.exit.at if status.exit is not None else 0.0)
