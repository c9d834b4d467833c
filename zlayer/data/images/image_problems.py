"""Reads the facts for the problems and notices about images and reboots from the watch cache."""

from collections.abc import Iterator

from zlayer.base.clock import Clock
from zlayer.control.problems.kinds_core import Problem
from zlayer.data.images import image_problems_core as core
from zlayer.data.images.server_uploads import ServerUploads
from zlayer.store import CLUSTER, Tables, WatchCache


def find_image_problems(tables: Tables, cache: WatchCache, uploads: ServerUploads, clock: Clock) -> Iterator[Problem]:
    """A finder for the list of problems. Raises StoreUnavailableError."""
    if records := uploads.records():
        needs, servers, now = uploads.needs(), uploads.servers(), clock.now()
        targets = {name: record.value for (name,), record in cache.snapshot(tables.data_targets).items()}
        yield from core.find_server_problems(uploads.find_lacking(), servers, now)
        yield from core.find_lost_images(needs, servers, records, now)
        yield from core.find_target_problems(targets, needs, records.values())
    if (updates := cache.find(tables.image_updates, CLUSTER).value) is not None:
        specs = (record.value.spec for record in cache.snapshot(tables.deployments).values())
        yield from core.find_update_notices(specs, updates)
    yield from core.find_reboot_notices([record.value for record in cache.snapshot(tables.stats).values()])
