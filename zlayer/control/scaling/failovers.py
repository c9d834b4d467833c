"""Tells the autoscaler when requests wait for a database that fails over, so that more replicas would not help.

Requests queue up within a second of a machine's loss, but its lease lasts for ten. So before replicas are added for
waiting requests, the nodes of the deployment's databases and standbys must report once more. They do so every 3 s.
"""

from collections.abc import Iterator

from zlayer.model.deployment import Deployment
from zlayer.model.fencing_core import has_streaming_standby
from zlayer.model.ids import NodeId
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord
from zlayer.store import Tables, WatchCache, replica_views

MOST_S = 120.0  # a failover that takes longer may never end, and the requests may have another cause
AFTERMATH_S = 5.0  # until the proxies have reported that the queue is worked off


class FailoverWatch:
    """The state of the databases with a standby. It is in memory only."""

    def __init__(self, tables: Tables, cache: WatchCache) -> None:
        self._tables = tables
        self._cache = cache
        self._spans: dict[str, tuple[float, float]] = {}  # by deployment: when a failover was first and last observed
        self._asked_at: dict[tuple[str, str], int] = {}  # by service: the store's revision at its first question

    def is_failing_over(self, spec: Deployment, now: float) -> bool:
        """Return whether a database of the deployment has accepted no writes for at most MOST_S. Call it regularly."""
        since, until = self._spans.pop(spec.key, (now, -AFTERMATH_S))
        if any(self._is_paused(key, standby) for key, standby in self._list_databases(spec)):
            until = now
        if now >= until + AFTERMATH_S:
            return False
        self._spans[spec.key] = since, until
        return now < since + MOST_S

    def are_databases_alive(self, spec: Deployment, service: str) -> bool:
        """Return whether their nodes have reported since the first of these calls after `forget_question`."""
        asked_at = self._asked_at.setdefault((spec.key, service), self._cache.revision)
        reports = self._cache.snapshot(self._tables.stats)
        nodes = [node for key, standby in self._list_databases(spec) for node in self._list_nodes(key, standby)]
        return all(reports[node,].mod_revision > asked_at for node in nodes if (node,) in reports)

    def forget_question(self, spec: Deployment, service: str) -> None:
        """Let the next call of `are_databases_alive` need new reports."""
        self._asked_at.pop((spec.key, service), None)

    def _list_databases(self, spec: Deployment) -> Iterator[tuple[tuple[str, str], StandbyRecord]]:
        for name, service in spec.services.items():
            if not has_streaming_standby(service):
                continue
            scale = self._cache.find(self._tables.scale, spec.key, name).value
            standby = self._cache.find(self._tables.standbys, spec.key, name).value
            if scale is not None and scale.wanted and standby is not None:
                yield (spec.key, name), standby

    def _list_nodes(self, key: tuple[str, str], standby: StandbyRecord) -> list[NodeId]:
        """Return the nodes that a commit needs."""
        replicas = (view.allocation for view in replica_views(self._cache, self._tables).get(key, ()))
        nodes = [replica.node for replica in replicas if replica.desired == "running"]
        if standby.waiting_volume:
            nodes.append(standby.node)
        return [node for node in nodes if node is not None]

    def _is_paused(self, key: tuple[str, str], standby: StandbyRecord) -> bool:
        if standby.state in TAKING_OVER or standby.is_still_awaited:
            return True
        views = replica_views(self._cache, self._tables).get(key, ())
        reports = (self._cache.find(self._tables.stats, node).value for node in self._list_nodes(key, standby))
        if any(report is None or report.is_disk_suspect for report in reports):
            return True
        return not any(view.status is not None and view.status.is_ready for view in views)
