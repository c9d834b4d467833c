"""Checks the dependencies of services against the watch cache, for everything that starts outside a rollout."""

from collections.abc import Mapping, Sequence

from zlayer.base.clock import Clock
from zlayer.control.jobs.job_status_core import JobProgress, progress_of
from zlayer.control.nodes.node_reports import read_reports
from zlayer.control.replicas.dependencies_core import (
    OPEN,
    Dependencies,
    Gate,
    dependencies_of,
    evaluate_gate,
    gate_of_databases,
    gate_of_passwords,
)
from zlayer.control.replicas.deploy_order_core import (
    find_changed_with_data,
    find_releases,
    list_database_waits,
    plan_order,
    with_order,
)
from zlayer.control.replicas.readiness_core import is_ready
from zlayer.control.replicas.release_stops_core import gate_of_stops, list_stopping, list_stops
from zlayer.control.rollout.deployment_core import last_good
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.deployment import Dependency, Service
from zlayer.model.jobs import has_runs
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.store import Tables, WatchCache, replica_views, service_key


class DependencyGates:
    """Decides whether replicas may start, or wait for their dependencies. Created when the control process starts:
    older statuses are ignored, because they may be from before a reboot."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._started_at = clock.now()

    def gate_for(self, deployment: str, service: Service, waits_since: float) -> Gate:
        """Return whether `service` may start. `waits_since`: since when it has been waiting (Unix seconds)."""
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        if record is None:
            return OPEN
        if not (gate := gate_of_passwords(record.value, service)).is_open:
            return gate
        waits = list_database_waits(record.value.spec.services, service.name) if service.rtype == "job" else []
        depends = (*service.depends, *waits)
        dependencies = self._dependencies_in(deployment, depends) if depends else None
        if dependencies is None:
            return OPEN
        since, now = max(self._started_at, waits_since), self._clock.now()
        gate = evaluate_gate(service.depends, dependencies, since, now)
        databases = gate_of_databases(waits, dependencies, since, now)
        return databases if gate.is_open and not databases.is_open else gate

    def in_deploy_order(
        self, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord], job: Service
    ) -> Service:
        """Return the job or cron with the order of the deploy in its `depends`."""
        services, key = record.spec.services, record.spec.key
        if not find_releases(services):
            return job
        good, views = last_good(record, revisions), self._views_by_service(key)
        with_image_volumes = {name for name in views for view in views[name] if view.status and view.status.keeps_data}
        changed = find_changed_with_data(services, good.spec.services if good else {}, with_image_volumes)
        held = {service.name for stops in self._list_stops(record, revisions).values() for service in stops}
        changed = [name for name in changed if name not in held]  # these start after the job, and not before it
        scales = {name: self._cache.find(self._tables.scale, key, name).value for name in changed}
        return with_order(job, plan_order(services, [name for name, scale in scales.items() if scale and scale.wanted]))

    def gate_for_release(self, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord], job: str) -> Gate:
        """Return whether the services have stopped that must not run beside this job."""
        if not (services := self._list_stops(record, revisions).get(job)):
            return OPEN
        stats = read_reports(self._cache, self._tables)
        return gate_of_stops(services, self._views_by_service(record.spec.key), stats, self._clock.now())

    def gate_for_cron(self, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord], cron: str) -> Gate:
        """Return whether a run of this cron may start, or waits for the migration of its SQLite database."""
        for job, services in self._list_stops(record, revisions).items():
            progress = progress_of_jobs(self._cache, self._tables, record).get(job)
            if progress is not None and progress.has_open_run and any(one.name == cron for one in services):
                return Gate(state="waiting", why=f"waits until {job} has completed")
        return OPEN

    def gate_for_attempt(self, allocation: Allocation, service: Service) -> Gate:
        """Return whether the next attempt of a replica may start. If another replica of the service is ready, the
        dependencies were met before, and a restart needs no check."""
        if not service.depends:
            return OPEN
        stats = read_reports(self._cache, self._tables)
        others = self._views_by_service(allocation.deployment).get(allocation.service, ())
        if any(is_ready(view, stats) for view in others if view.allocation.id != allocation.id):
            return OPEN
        return self.gate_for(allocation.deployment, service, self._clock.now())

    def _list_stops(
        self, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]
    ) -> dict[str, list[Service]]:
        runs = (stored.value for stored in self._cache.snapshot(self._tables.runs).values())
        return list_stops(record, revisions, list_stopping(runs, record.spec.key))

    def _dependencies_in(self, deployment: str, depends: Sequence[Dependency]) -> Dependencies | None:
        tables, cache, key = self._tables, self._cache, deployment.lower()
        record = cache.snapshot(tables.deployments).get((key,))
        if record is None:
            return None
        scales = {
            record.key[1]: record.value for record in cache.snapshot(tables.scale).values() if record.key[0] == key
        }
        stats = read_reports(cache, tables)
        return dependencies_of(
            record.value,
            scales,
            self._views_by_service(key),
            stats,
            self._started_at,
            progress_of_jobs(cache, tables, record.value),
            depends,
        )

    def _views_by_service(self, deployment: str) -> Mapping[str, Sequence[AllocationView]]:
        replicas = replica_views(self._cache, self._tables)
        return {service: views for (key, service), views in replicas.items() if key == deployment.lower()}


def progress_of_jobs(cache: WatchCache, tables: Tables, record: DeploymentRecord) -> dict[str, JobProgress]:
    """Return the progress of each job that another service of the deployment depends on."""
    services = record.spec.services
    named = {dependency.service for service in services.values() for dependency in service.depends} & services.keys()
    progress = {}
    for name in named:
        if not has_runs(services[name]):
            continue
        prefix = service_key(record.spec.name, name)
        runs = [run.value for key, run in sorted(cache.snapshot(tables.runs).items()) if key[:2] == prefix]
        progress[name] = progress_of(record.revision, cache.find(tables.jobs, *prefix).value, runs)
    return progress
