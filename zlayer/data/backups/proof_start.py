"""The last step of a proof: the service starts on the restored data, cut off from everything else."""

import time

from zlayer.data.backups.proof_core import Verdict, declares_others, find_start_obstacle, judge_start
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import DataBackupError, NotServedError
from zlayer.link import Nodes
from zlayer.link.work import (
    CountOffline,
    FindDatabases,
)
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment, Service
from zlayer.store import Tables, WatchCache, replica_views, service_key

CHECK_EVERY_S = 1.0


class ProofStart:
    """Starts copies of services, and waits for their health checks."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        nodes: Nodes,
        volumes: Volumes,
        copies: RestoredCopies,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._nodes = nodes
        self._volumes = volumes
        self._copies = copies

    async def run(self, copy: Deployment, spec: Service, *, is_dump: bool, lacks_files: bool = False) -> Verdict:
        """Start the copy of the service `spec`, whose volumes have the restored data. The caller removes it.

        Raises DataBackupError when the copy does not become healthy, unless it needs others. That is no excuse for a
        dump, after which the database's files can be backed up instead. Raises ConflictError when no node can run it.
        `lacks_files`: a host folder is empty in the copy, so a failure proves nothing.
        """
        if obstacle := find_start_obstacle(spec):
            return Verdict(text=f"health not tested: {obstacle}")
        keys = self._copies.volumes_of(copy.name)
        search = FindDatabases(volumes=tuple(keys))
        if not keys or (is_dump and not await self._nodes.ask(self._volumes.node_of(keys[0]), search)):
            return Verdict(text="health not tested: the database is in no named volume")
        node = self._volumes.node_of(keys[0])
        try:
            refused = await self._nodes.ask(node, CountOffline())
        except NotServedError:  # the node would not cut the copy off
            return Verdict(text="health not tested: the node has an earlier release")
        await self._copies.place(copy, spec.name)
        changed = self._cache.changed(self._tables.status)
        needs_others = not is_dump and declares_others(spec)
        started_at = unready_at = time.monotonic()
        while True:
            status, now = self._find_status(copy.name, spec.name), time.monotonic()
            if status is None or not status.is_ready:
                unready_at = now
                needs_others = needs_others or (not is_dump and await self._nodes.ask(node, CountOffline()) > refused)
            verdict = judge_start(
                spec, status, waited_s=now - started_at, healthy_s=now - unready_at, needs_others=needs_others
            )
            if verdict is not None:
                break
            await changed.wait(timeout_s=CHECK_EVERY_S)
        if verdict.is_faulty and lacks_files:
            return Verdict(text="health not tested: the service needs its host folder")
        if verdict.is_faulty:
            raise DataBackupError("the service is not healthy with the restored data", why=verdict.text)
        return verdict

    def _find_status(self, deployment: str, service: str) -> AllocationStatus | None:
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        newest = max(views, key=lambda view: view.allocation.created_at, default=None)
        return newest.status if newest is not None else None
