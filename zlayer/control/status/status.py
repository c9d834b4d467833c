"""Reads what the API shows of deployments from the watch cache, all at one revision of the store."""

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice
from typing import TypeAlias, TypeVar

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.diagnosis.observed_core import LOOPBACK, ObservedDeployment
from zlayer.control.jobs.job_status_core import list_held
from zlayer.control.nodes.node_reports import read_reports
from zlayer.control.rollout.deployment_core import list_newer_services
from zlayer.control.scaling.load_core import Measurements, read_measurements
from zlayer.control.status.status_core import (
    describe_deployment,
    describe_progress,
    describe_service,
    summarize_deployment,
)
from zlayer.errors import NotFoundError
from zlayer.model.allocation import AllocationView
from zlayer.model.api import DeploymentDetails, DeploymentProgress, DeploymentSummary, KnownNames, ServiceDetails
from zlayer.model.diagnosis.deploy_command_core import name_deploy_command
from zlayer.model.edge.cache import PurgeView
from zlayer.model.edge.dns_zones import DnsHostRecord
from zlayer.model.ids import NodeId
from zlayer.model.jobs import RunRecord
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.records import DEPLOYED, DeploymentRecord, RevisionRecord
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import is_image_volume
from zlayer.store import Records, Tables, WatchCache, replica_views, revision_key, run_views, service_key, views_of

T = TypeVar("T")

_ViewsByService: TypeAlias = Mapping[str, Mapping[str, Sequence[AllocationView]]]  # deployment's key → service → views
PURGE_WAIT_S = 10.0
ROUTING_WAIT_S = 2.0  # usually milliseconds; a node that has just died must not delay a deploy for long


class Deployments:
    """Reads deployments. Every call may raise StoreUnavailableError, and NotFoundError for an unknown name."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        clock: Clock,
        config: Config,
        host: Callable[[], str] = lambda: LOOPBACK,
    ) -> None:
        """`host`: the address at which people reach the nodes from outside."""
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._host = host
        # Store revision, and the measurements at that revision
        self._measurements: tuple[int, Measurements] | None = None
        # Replicas by service, as the cache returns them, and by deployment
        self._views: tuple[object, _ViewsByService] | None = None

    def list(
        self, is_visible: Callable[[str], bool] = lambda _: True, *, after: str = "", limit: int | None = None
    ) -> Sequence[DeploymentSummary]:
        """Return the deployments that the caller may see, by name, except those that only test a backup: at most
        `limit` after the name `after`."""
        names, now = self._names(is_visible, after, limit), self._clock.now()
        return [summarize_deployment(self._observe(name), now, self._config) for name in names]

    def list_progress(
        self, is_visible: Callable[[str], bool] = lambda _: True, *, after: str = "", limit: int | None = None
    ) -> Sequence[DeploymentProgress]:
        """Return the same deployments as `list`, with their services and replicas."""
        return [self.progress(name) for name in self._names(is_visible, after, limit)]

    def observe_all(self) -> Sequence[tuple[ObservedDeployment, DeploymentProgress]]:
        """Return the records and the state of every listed deployment."""
        all_records, now = map(self._observe, self._names(lambda _: True, "", None)), self._clock.now()
        return [(observed, describe_progress(observed, now, self._config)) for observed in all_records]

    def environments_of(self, deployments: Collection[str]) -> Sequence[str]:
        """Return the deployments that are environments of these. All names are in lower case."""
        specs = (record.value.spec for record in self._cache.snapshot(self._tables.deployments).values())
        return sorted(spec.key for spec in specs if spec.base and spec.base.lower() in deployments)

    def _names(self, is_visible: Callable[[str], bool], after: str, limit: int | None) -> Sequence[str]:
        specs = (record.value.spec for _, record in sorted(self._cache.snapshot(self._tables.deployments).items()))
        names = (
            spec.name
            for spec in specs
            if spec.key > after.lower() and treatment_of(spec).is_listed and is_visible(spec.name)
        )
        return list(islice(names, limit))

    def record(self, deployment: str) -> DeploymentRecord:
        """Return the desired state of a deployment. Upper and lower case are equal."""
        records = self._cache.snapshot(self._tables.deployments)
        record = records.get((deployment.lower(),))
        if record is None:
            owner = next(
                (other.value.spec.name for other in records.values() if deployment in other.value.spec.services), ""
            )
            raise NotFoundError(
                f"there is no deployment {deployment}",
                why=f"it is a service of {owner}" if owner else "",
                fix=f"name it {owner}/{deployment}" if owner else "to list all: zlayer status",
            )
        return record.value

    def names(self, is_visible: Callable[[str], bool], *, with_ids: bool = False) -> KnownNames:
        """Return the names of everything in the deployments that the caller may see, and of the nodes."""
        cache, tables = self._cache, self._tables
        specs = [record.value.spec for _, record in sorted(cache.snapshot(tables.deployments).items())]
        visible = [spec for spec in specs if is_visible(spec.name)]
        services = [
            (f"{spec.name}/{name}", service) for spec in visible for name, service in sorted(spec.services.items())
        ]
        allocations = [view.allocation for view in views_of(cache, tables).values()]
        return KnownNames(
            deployments=tuple(spec.name for spec in visible),
            services=tuple(name for name, service in services if service.rtype == "service"),
            jobs=tuple(name for name, service in services if service.rtype != "service"),
            replicas=tuple(
                f"{allocation.deployment}/{allocation.service}/{allocation.replica}"
                for allocation in sorted(
                    allocations, key=lambda allocation: (allocation.deployment, allocation.service, allocation.replica)
                )
                if not allocation.run and allocation.desired != "stopped" and is_visible(allocation.deployment)
            ),
            volumes=tuple(
                "/".join(key)
                for key in sorted(cache.snapshot(tables.volumes))
                if is_visible(key[0]) and not is_image_volume(key)
            ),
            nodes=tuple(sorted(record.value.name for record in cache.snapshot(tables.nodes).values())),
            secrets=tuple(sorted(key[0] for key in cache.snapshot(tables.secrets))) if is_visible("") else (),
            ids={allocation.id: allocation.name for allocation in allocations if is_visible(allocation.deployment)}
            if with_ids
            else {},
        )

    def images(self) -> Mapping[str, Sequence[str]]:
        """Return, by digest of an image, the replicas on any node that run on it."""
        users: dict[str, list[str]] = {}
        for view in views_of(self._cache, self._tables).values():
            if view.status is not None and view.status.image_digest and view.allocation.desired != "stopped":
                users.setdefault(view.status.image_digest, []).append(view.allocation.name)
        return users

    def get(self, deployment: str) -> DeploymentDetails:
        """Return the state of a whole deployment."""
        return describe_deployment(self._observe(deployment), self._clock.now(), self._config)

    def service(self, deployment: str, service: str) -> ServiceDetails:
        """Return one service with its endpoints and replicas."""
        observed = self._observe(deployment)
        if service not in observed.record.spec.services:
            raise NotFoundError(
                f"{observed.record.spec.name} has no service {service}",
                why=f"its services: {', '.join(sorted(observed.record.spec.services)) or 'none'}",
                fix="name one of them",
            )
        return describe_service(observed, service, self._clock.now(), self._config)

    def services(self, deployment: str) -> Sequence[ServiceDetails]:
        """Return every service of a deployment, by name."""
        return self.progress(deployment).services

    def observed(self, deployment: str) -> ObservedDeployment:
        """Return all records of a deployment at one revision of the store, for `zlayer why`."""
        return self._observe(deployment)

    def progress(self, deployment: str) -> DeploymentProgress:
        """Return a deployment and its services, both at the same revision of the store."""
        return describe_progress(self._observe(deployment), self._clock.now(), self._config)

    def history(self, deployment: str) -> Sequence[RevisionRecord]:
        """Return the kept revisions, the newest last."""
        key = self.record(deployment).spec.key
        revisions = self._cache.snapshot(self._tables.revisions)
        return [revision.value for place, revision in sorted(revisions.items()) if place[0] == key]

    def allocations(self, deployment: str, service: str = "", run: str = "") -> Sequence[AllocationView]:
        """Return the allocations of all replicas, also of stopped ones that are still kept, by service and replica
        number.

        With `run`: the containers of that run instead.
        """
        key = self.record(deployment).spec.key
        services = (run_views if run else replica_views)(self._cache, self._tables).items()
        matching = [
            view
            for (name, service_name), views in services
            if name == key and service in ("", service_name)
            for view in views
            if view.allocation.run == run
        ]
        return sorted(
            matching, key=lambda view: (view.allocation.service, view.allocation.replica, view.allocation.created_at)
        )

    def nodes(self) -> Sequence[tuple[NodeRecord, NodeStats | None]]:
        """Return every node with its last stats; None: it does not report."""
        stats = {record.value.node: record.value for record in self._cache.snapshot(self._tables.stats).values()}
        nodes = [record.value for record in self._cache.snapshot(self._tables.nodes).values()]
        return [(node, stats.get(node.id)) for node in sorted(nodes, key=lambda node: node.id)]

    async def wait_for_purge(self, deployment: str, service: str) -> PurgeView:
        """Return which nodes have the service's last purge: once all that report have it, or after PURGE_WAIT_S."""
        revision = self._cache.find(self._tables.purges, *service_key(deployment, service)).mod_revision
        changed, deadline = self.changed(), self._clock.now() + PURGE_WAIT_S
        while True:
            nodes = self.nodes()
            late = [node.name for node, stats in nodes if stats is not None and stats.routing_revision < revision]
            if not late or self._clock.now() >= deadline:
                pending = (*late, *(node.name for node, stats in nodes if stats is None))
                return PurgeView(
                    purged=tuple(node.name for node, _ in nodes if node.name not in pending), pending=pending
                )
            await changed.wait(deadline - self._clock.now())

    async def wait_for_routing(self, deployment: str) -> None:
        """Return when the proxies follow the deployment's present revision, or after ROUTING_WAIT_S.

        A revision that changes only rules, such as `auth`, has no rollout that would wait for the proxies.
        """
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        changed, deadline = self.changed(), self._clock.now() + ROUTING_WAIT_S
        while record is not None and (left_s := deadline - self._clock.now()) > 0:
            if not 0 < read_reports(self._cache, self._tables).applied_revision < record.mod_revision:
                return
            await changed.wait(left_s)

    def changed(self) -> Wakeup:
        """Return a new Wakeup, which is notified of every change in the store."""
        return self._cache.changed()

    def _replica_views(self) -> _ViewsByService:
        """Return every replica by deployment and service: computed once while no replica changes."""
        by_service = replica_views(self._cache, self._tables)
        if self._views is None or self._views[0] is not by_service:
            self._views = by_service, _by_deployment(by_service)
        return self._views[1]

    def _read_measurements(self) -> Measurements:
        """Return the measurements of all nodes: computed once per revision of the store."""
        if self._measurements is None or self._measurements[0] != self._cache.revision:
            stats = [record.value for record in self._cache.snapshot(self._tables.stats).values()]
            nodes = {record.value.id: record.value for record in self._cache.snapshot(self._tables.nodes).values()}
            self._measurements = (self._cache.revision, read_measurements(stats, nodes))
        return self._measurements[1]

    def _by_service(self, records: Records[T]) -> Mapping[str, Mapping[str, T]]:
        """Return the records of a table whose keys are deployment and service. The result is kept until a record
        changes."""

        def make(_: object) -> Mapping[str, Mapping[str, T]]:
            items = self._cache.snapshot(records).items()
            return _by_deployment({(key[0], key[1]): record.value for key, record in items})

        return self._cache.memoize(f"{records.prefix} by service", (records,), make)

    def _runs_by_service(self) -> Mapping[str, Mapping[str, Sequence[RunRecord]]]:
        """Return the runs by deployment and service, in the order of their numbers."""

        def make(_: object) -> Mapping[str, Mapping[str, Sequence[RunRecord]]]:
            runs: dict[tuple[str, str], list[RunRecord]] = {}
            for key, run in sorted(self._cache.snapshot(self._tables.runs).items()):
                runs.setdefault((key[0], key[1]), []).append(run.value)
            return _by_deployment(runs)

        return self._cache.memoize("runs by service", (self._tables.runs,), make)

    def _nodes_by_id(self) -> Mapping[NodeId, NodeRecord]:
        nodes = self._tables.nodes
        return self._cache.memoize(
            "nodes by id",
            (nodes,),
            lambda _: {node.value.id: node.value for node in self._cache.snapshot(nodes).values()},
        )

    def _dns_hosts(self) -> Mapping[str, DnsHostRecord]:
        hosts = self._tables.dns_hosts
        return self._cache.memoize(
            "DNS records by host",
            (hosts,),
            lambda _: {record.value.host: record.value for record in self._cache.snapshot(hosts).values()},
        )

    def _observe(self, deployment: str) -> ObservedDeployment:
        record = self.record(deployment)
        key, tables, cache = record.spec.key, self._tables, self._cache
        failed, restored, reports = None, None, read_reports(cache, tables)
        if record.rolled_back_from is not None:
            failed = cache.find(tables.revisions, *revision_key(key, record.rolled_back_from)).value
            restored = cache.find(tables.revisions, *revision_key(key, record.restores or 0)).value
        sent = failed or cache.find(tables.revisions, *revision_key(key, record.revision)).value
        return ObservedDeployment(
            record=record,
            scales=self._by_service(tables.scale).get(key, {}),
            pauses=self._by_service(tables.pauses).get(key, {}),
            rollouts=self._by_service(tables.rollouts).get(key, {}),
            addresses=self._by_service(tables.vips).get(key, {}),
            standbys=self._by_service(tables.standbys).get(key, {}),
            jobs=self._by_service(tables.jobs).get(key, {}),
            runs=self._runs_by_service().get(key, {}),
            held_runs=self._find_held_runs(key),
            views=self._replica_views().get(key, {}),
            stats=reports,
            troubled=reports.troubled,
            nodes=self._nodes_by_id(),
            measurements=self._read_measurements(),
            host=self._host(),
            failed=failed.spec.services if failed is not None else {},
            newer_services=list_newer_services(record, restored),
            dns_hosts=self._dns_hosts(),
            note=self._find_note(record),
            expires_at=self._find_expiry(record),
            deploy_command=_name_command(record, sent),
        )

    def _find_held_runs(self, key: str) -> Mapping[str, Collection[int]]:
        runs = self._runs_by_service().get(key, {})
        if not runs or not any(map(waits_for_data, self._by_service(self._tables.scale).get(key, {}).values())):
            return {}
        views = run_views(self._cache, self._tables)
        return {name: list_held(own, views.get((key, name), ())) for name, own in runs.items()}

    def _find_note(self, record: DeploymentRecord) -> str:
        """Return the note of the current revision. A restart or roll-back has that of the revision that it repeats."""
        number = record.revision
        while found := self._cache.find(self._tables.revisions, *revision_key(record.spec.key, number)).value:
            if found.note or found.why == DEPLOYED:
                return found.note
            number = found.restores or number - 1
        return ""

    def _find_expiry(self, record: DeploymentRecord) -> float | None:
        if not record.spec.branch:
            return None
        production = self._cache.find(self._tables.deployments, record.spec.base.lower()).value
        return record.expires_at(production)


def _by_deployment(by_service: Mapping[tuple[str, str], T]) -> Mapping[str, Mapping[str, T]]:
    by_deployment: dict[str, dict[str, T]] = {}
    for (deployment, service), value in by_service.items():
        by_deployment.setdefault(deployment, {})[service] = value
    return by_deployment


def _name_command(record: DeploymentRecord, sent: RevisionRecord | None) -> str:
    if sent is None:
        return name_deploy_command(record.spec, "")
    return name_deploy_command(sent.spec, sent.file, (sent.sender or sent).by)
