"""Reads the facts for the finders from the watch cache, and lists the problems. Works on every server."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.control.problems.history_core import Records, list_problems, update_history
from zlayer.control.problems.kinds_core import Finding, Observation, Problem, problem_id
from zlayer.control.problems.paths_core import find_originals
from zlayer.control.status.status import Deployments
from zlayer.errors import RecordUnreadableError
from zlayer.model.api import CertificateView
from zlayer.model.node import NodeStats
from zlayer.model.problems import ProblemList
from zlayer.model.storage.data_summary import DataSummary
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volumes import volume_name
from zlayer.store import Tables, WatchCache


class ProblemSources(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that other packages have."""

    certificates: Callable[[], Sequence[CertificateView]]
    state_backup: Callable[[], str]  # why the cluster's state is not backed up
    data: Callable[[], DataSummary]
    standbys: Callable[[], Sequence[StandbyView]]
    unsent: Callable[[], str] = str  # which addresses for messages cannot be reached
    # This server's own report, from memory: on a full disk it cannot be stored
    own_report: Callable[[], NodeStats | None] = lambda: None
    # Which data the deployment's failed update may have changed, as sentences; empty: none
    changed_data: Callable[[Deployments, str], str] = lambda _deployments, _name: ""
    finders: Sequence[Callable[[], Iterable[Finding]]] = ()  # must not block


class Problems:
    """Finds the problems of the cluster. Every call may raise StoreError."""

    def __init__(
        self, tables: Tables, cache: WatchCache, deployments: Deployments, sources: ProblemSources, clock: Clock
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._deployments = deployments
        self._sources = sources
        self._clock = clock
        self._remembered: Records | None = None  # while this server keeps the history; it may not be stored yet

    def list(self, since: float | None = None) -> ProblemList:
        """Return the problems that exist now. `since`: also those that were solved after that time."""
        return list_problems(self._history(), self.observe(), self._clock.now(), since)

    def observe(self) -> Observation:
        """Run all finders."""
        further = chain.from_iterable(finder() for finder in self._sources.finders)
        try:
            return self._with_changed_data(find_problems(self._read_status(), self._clock.now(), further))
        except RecordUnreadableError as exc:
            summary = f"{exc.what}, so backups or deploys may have stopped, and other problems are not found"
            problem = Problem(
                kind="record", subject="store", severity="error", summary=summary, cause=exc.why, command=exc.fix
            )
            return Observation({problem.id: problem}, undecided=self._history().keys())

    def changed(self) -> Wakeup:
        """Return a new Wakeup for the changes that may start or end a problem. Nodes' reports are not among them: they
        change every few seconds."""
        tables = self._tables
        return self._cache.changed(
            *(tables.deployments, tables.scale, tables.rollouts, tables.pauses, tables.allocations, tables.status),
            *(tables.jobs, tables.runs, tables.nodes, tables.outages, tables.certificates, tables.hosts),
            *(tables.backups, tables.data_plans, tables.data_targets, tables.volume_copies, tables.notice_targets),
            tables.repos,
            *(tables.data_continuous, tables.volume_formers, tables.backup_keys),
        )

    def remember(self, observation: Observation, shortest_s: float) -> Records:
        """Add an observation to the history, and return the records that the caller should store. Only one server may
        do so, until it calls `forget`."""
        self._remembered = update_history(self._history(), observation, self._clock.now(), shortest_s)
        return self._remembered

    def forget(self) -> None:
        """Use the stored history again, which another server may continue."""
        self._remembered = None

    def _with_changed_data(self, observation: Observation) -> Observation:
        """Warn in each message about a failed update, since "rolled back" sounds as if the data were, too."""
        problems = dict(observation.problems)
        for failed in (one for one in observation.problems.values() if one.kind == "deploy" and not one.is_silent):
            consequence = self._sources.changed_data(self._deployments, failed.deployment)
            for key in (failed.id, failed.part_of, problem_id("push", failed.subject)):
                if key in problems and problems[key].deployment == failed.deployment:
                    problems[key] = msgspec.structs.replace(problems[key], consequence=consequence)
        return msgspec.structs.replace(observation, problems=problems)

    def _history(self) -> Records:
        if self._remembered is not None:
            return self._remembered
        return {
            key: record.value for (key,), record in self._cache.snapshot(self._tables.problems, partial=True).items()
        }

    def _read_status(self) -> ClusterStatus:
        cache, tables, sources = self._cache, self._tables, self._sources
        observed = self._deployments.observe_all()
        outages = {node: record.value for (node,), record in cache.snapshot(tables.outages).items()}
        stats = {node: record.value for (node,), record in cache.snapshot(tables.stats).items()}
        if (own := sources.own_report()) is not None:
            stored = stats.get(own.node)
            stats[own.node] = msgspec.structs.replace(own, unreached=stored.unreached if stored is not None else ())
            if own.node in outages and outages[own.node].state != "behind":
                del outages[own.node]
        data, receivers = sources.data(), cache.snapshot(tables.notice_targets, partial=True).values()
        targets = {name: record.value for (name,), record in cache.snapshot(tables.data_targets).items()}
        return ClusterStatus(
            deployments=[progress for _, progress in observed],
            records={progress.deployment.name: records for records, progress in observed},
            served=cache.memoize("served services", (tables.revisions,), self._find_served),
            originals=cache.memoize("original revisions", (tables.revisions,), self._find_originals),
            history=[record.problem for record in self._history().values()],
            certificates=sources.certificates(),
            nodes=[record.value for record in cache.snapshot(tables.nodes).values()],
            outages=outages,
            stats=stats,
            backup=sources.state_backup(),
            data_plans={"/".join(key): record.value for key, record in cache.snapshot(tables.data_plans).items()},
            data_problems=data.problems,
            continuous={"/".join(key): record.value for key, record in cache.snapshot(tables.data_continuous).items()},
            unprotected=data.unprotected,
            targets=targets,
            is_key_missing=data.is_key_missing,
            stored_at={name: self._services_at(name) for name, target in targets.items() if target.problem},
            copies={volume_name(key): record.value for key, record in cache.snapshot(tables.volume_copies).items()},
            formers=[record.value for record in cache.snapshot(tables.volume_formers).values()],
            standbys=sources.standbys(),
            has_receiver=any(record.value.channel != "heartbeat" for record in receivers),
            unsent=sources.unsent(),
            is_rehearsal=any(record.value.is_rehearsal for record in cache.snapshot(tables.lineage).values()),
        )

    def _services_at(self, target: str) -> frozenset[str]:
        backups = (record.value for record in self._cache.snapshot(self._tables.data_backups).values())
        return frozenset(f"{backup.deployment}/{backup.service}" for backup in backups if backup.target == target)

    def _find_originals(self, _: object) -> Mapping[tuple[str, int], int]:
        return find_originals(record.value for record in self._cache.snapshot(self._tables.revisions).values())

    def _find_served(self, _: object) -> frozenset[str]:
        revisions = (record.value for record in self._cache.snapshot(self._tables.revisions).values())
        specs = (revision.spec for revision in revisions if revision.good)
        return frozenset(f"{spec.name}/{service}".lower() for spec in specs for service in spec.services)
