"""Describes the state of deployments, services and replicas for the API and the command line. Pure."""

from collections.abc import Mapping, Sequence

import msgspec

from zlayer.config import Config
from zlayer.control.diagnosis.causes_core import find_first_fix
from zlayer.control.diagnosis.listeners_core import find_unbound
from zlayer.control.diagnosis.observed_core import ObservedDeployment, Survey
from zlayer.control.diagnosis.progress_core import Replicas
from zlayer.control.diagnosis.service_core import (
    advise_on_roll_back,
    describe_roll_back,
    find_stops_for_room,
    list_conditions,
)
from zlayer.control.jobs import job_status_core
from zlayer.control.replicas.dependencies_core import longest_start_s
from zlayer.control.replicas.readiness_core import is_ready, why_not_ready, why_unknown
from zlayer.control.rollout.canary_core import why_held
from zlayer.control.scaling.load_core import (
    Measurements,
    cpu_percent,
    is_cpu_known,
    memory_percent,
    read_measurements,
    rps_of,
)
from zlayer.control.status.scale_view_core import scale_view
from zlayer.control.status.state_core import find_state, find_worst_state
from zlayer.model.allocation import AllocationView
from zlayer.model.api import (
    DeploymentDetails,
    DeploymentProgress,
    DeploymentSummary,
    EndpointView,
    ReplicaView,
    ServiceDetails,
    ServiceMetrics,
)
from zlayer.model.deployment import Endpoint, Service
from zlayer.model.edge.cache import CacheView, sum_traffic
from zlayer.model.edge.direct_path import describe_path
from zlayer.model.edge.dns_zones import UNUSED, DnsHostRecord
from zlayer.model.ids import NodeId, replica_name
from zlayer.model.jobs import has_runs
from zlayer.model.node import AllocationUsage, NodeStats
from zlayer.model.plan import RevisionView
from zlayer.model.records import (
    DeploymentRecord,
    RevisionRecord,
    VirtualAddress,
)
from zlayer.model.security.certificates import service_host
from zlayer.model.storage.written_data import find_database
from zlayer.model.verdict_core import judge_revision, judge_service
from zlayer.model.workload import fingerprint
from zlayer.spec import differences

_SETTLED = frozenset({"ready", "failed", "rolled-back", "stopped"})


def summarize_deployment(observed: ObservedDeployment, now: float, config: Config) -> DeploymentSummary:
    """Return the deployment's row in the list of deployments."""
    details = describe_deployment(observed, now, config)
    return DeploymentSummary(
        name=details.name,
        status=details.status,
        service_count=len(details.services),
        created_at=details.created_at,
        revision=details.revision,
        base=details.base,
        environment=details.environment,
    )


def describe_deployment(observed: ObservedDeployment, now: float, config: Config) -> DeploymentDetails:
    """Return the state of the whole deployment. `message` is that of its worst service."""
    return describe_progress(observed, now, config).deployment


def describe_progress(observed: ObservedDeployment, now: float, config: Config) -> DeploymentProgress:
    """Return the state of the whole deployment, and every service by name."""
    services = tuple(describe_service(observed, name, now, config) for name in sorted(observed.record.spec.services))
    return DeploymentProgress(deployment=_combine_services(observed, services), services=services)


def _combine_services(observed: ObservedDeployment, services: Sequence[ServiceDetails]) -> DeploymentDetails:
    record = observed.record
    state = find_worst_state(record, services)
    message = next((service.message for service in services if service.status == state and service.message), "")
    because = describe_roll_back(observed)
    if state == "rolled-back":  # the failed service may not exist any more
        message = message or because
    details = DeploymentDetails(
        name=record.spec.name,
        base=record.spec.base,
        environment=record.spec.environment,
        branch=record.spec.branch,
        expires_at=observed.expires_at,
        note=observed.note,
        is_asleep=state == "ready"
        and any(service.is_asleep for service in services)
        and all(service.is_asleep or not service.replicas for service in services if service.rtype == "service"),
        status=state,
        services=tuple(service.name for service in services),
        created_at=record.created_at,
        updated_at=record.updated_at,
        revision=record.revision,
        is_settled=is_settled(record, services),
        rolled_back_from=record.rolled_back_from,
        restores=record.restores,
        continues=record.continues,
        backs_up_updates=any(service.update.backup for service in record.spec.services.values()),
        rolled_back_because=because,
        newer_services=observed.newer_services,
        stops_for_room=find_stops_for_room(observed),
        message=message,
        fix=find_first_fix(record.spec, services) if record.rolled_back_from is None else advise_on_roll_back(observed),
        healthy_deadline_s=longest_start_s(record.spec.services)
        + max(
            (
                job_status_core.max_wait_s(service, observed.runs.get(name, ()), observed.held_runs.get(name, ()))
                for name, service in record.spec.services.items()
            ),
            default=0.0,
        ),
    )
    verdicts = [service.verdict for service in services if service.verdict is not None]
    return msgspec.structs.replace(details, verdict=judge_revision(details, verdicts))


def is_settled(record: DeploymentRecord, services: Sequence[ServiceDetails]) -> bool:
    """Return whether nothing is in progress: every service is ready, stopped, failed, rolled back, or waits for an
    operator."""
    return not record.deleting and all(service.status in _SETTLED or service.awaits_decision for service in services)


def describe_service(observed: ObservedDeployment, name: str, now: float, config: Config) -> ServiceDetails:
    """Return one declared service with its endpoints and all replicas that are not gone."""
    record = observed.record
    service = record.spec.services[name]
    workload = fingerprint(service)
    survey = Survey(observed=observed, now=now, config=config)
    present = Replicas(survey, name)
    views = present.all
    measurements = observed.measurements or read_measurements(observed.stats, observed.nodes)
    host = service_host(record.spec.name, name)
    replicas = [describe_replica(view, observed.stats, measurements.usage.get(view.allocation.id)) for view in views]
    if not service.health.first_request:  # the nodes may not know yet that it was turned off
        replicas = [msgspec.structs.replace(replica, answer_error="") for replica in replicas]
    wanted = observed.scales[name].wanted if name in observed.scales else 0
    conditions = list_conditions(survey, name)
    state, message = find_state(observed, name, present, conditions)
    completed = sum(view.is_completed and view.allocation.workload == workload for view in views)
    pause = observed.pauses.get(name)
    maintenance = pause.maintenance if pause is not None else None
    held_reason, awaits_decision = why_held(observed.rollouts.get(name), record.spec.name, record.revision)
    dns_hosts = [] if record.deleting else _find_dns_hosts(service, observed.dns_hosts)
    why_unbound, unbound = (
        find_unbound(service, observed.addresses.get(name), observed.stats, config) if state == "degraded" else ("", "")
    )
    details = ServiceDetails(
        name=name,
        deployment=record.spec.name,
        status=state,
        replicas=sum(replica.is_ready for replica in replicas),
        desired_replicas=0 if record.deleting or has_runs(service) else max(0, wanted - completed),
        running_replicas=sum(replica.phase == "running" for replica in replicas),
        revision=record.revision,
        message=message or held_reason or (f"maintenance: {maintenance.message}" if maintenance is not None else ""),
        unbound=unbound if message == why_unbound else "",
        labels=service.labels,
        image=service.image.name,
        rtype=service.rtype,
        endpoints=tuple(
            msgspec.structs.replace(
                _describe_endpoint(
                    endpoint,
                    host,
                    observed.addresses.get(name),
                    observed.host,
                    config,
                    describe_path(service, endpoint),
                ),
                cache=None
                if endpoint.cache is None
                else _sum_caches(observed.stats, (record.spec.name, name, endpoint.name)),
            )
            for endpoint in service.endpoints
        ),
        metrics=_mean_metrics(service, views, measurements),
        instances=tuple(replicas),
        held=held_reason,
        awaits_decision=awaits_decision,
        scale=scale_view(service, observed.scales.get(name), views, measurements, now, config),
        is_asleep=state == "ready" and _is_asleep(observed, name, replicas),
        in_maintenance=maintenance is not None,
        depends=tuple(dependency.service for dependency in service.depends),
        database=database.engine if (database := find_database(service)) is not None else "",
        conditions=conditions,
        dns_problems=tuple(entry.problem for entry in dns_hosts if entry.problem),
        dns_pending=tuple(entry.host for entry in dns_hosts if not entry.problem and not entry.present),
    )
    return msgspec.structs.replace(details, verdict=judge_service(details))


def _sum_caches(stats: Sequence[NodeStats], endpoint: tuple[str, str, str]) -> CacheView:
    caches = (cache for node in stats if node.traffic is not None for cache in node.traffic.caches)
    return sum_traffic(cache for cache in caches if (cache.deployment, cache.service, cache.endpoint) == endpoint)


def _find_dns_hosts(service: Service, stored: Mapping[str, DnsHostRecord]) -> list[DnsHostRecord]:
    """Return the state of each host with `dns: auto`; an empty one if the leader has not checked the host yet."""
    hosts = dict.fromkeys(host for endpoint in service.endpoints if endpoint.dns == "auto" for host in endpoint.hosts)
    return [
        stored[host] if host in stored and stored[host].error != UNUSED else DnsHostRecord(host=host) for host in hosts
    ]


def describe_replica(view: AllocationView, stats: Sequence[NodeStats], usage: AllocationUsage | None) -> ReplicaView:
    """Return one replica: its desired state, its status, and what it waits for."""
    allocation, status = view.allocation, view.status
    ready = is_ready(view, stats)
    exited = (status.exit or status.last_exit) if status is not None else None
    error, is_unconfirmed = (status.error, status.is_unconfirmed) if status is not None else (None, False)
    is_overdue = is_unconfirmed and error is not None and error.is_missing
    return ReplicaView(
        name=replica_name(allocation.deployment, allocation.service, allocation.replica),
        replica=allocation.replica,
        allocation=allocation.id,
        revision=allocation.revision,
        node=view.node,
        desired=allocation.desired,
        phase=status.phase if status is not None and not status.prepared else "waiting",
        health=status.health if status is not None and view.silent_since is None else "unknown",
        is_ready=ready,
        is_draining=allocation.draining_since is not None,
        is_frozen=status is not None and status.frozen,
        address4=status.address4 if status is not None else "",
        address6=status.address6 if status is not None else "",
        container=status.container if status is not None else "",
        pid=status.pid if status is not None else 0,
        attempt=allocation.attempt,
        restarts=allocation.attempt - 1 - allocation.interruptions,
        started_at=status.started_at if status is not None else None,
        exit_code=exited.code if exited is not None else None,
        oom_killed=exited.oom_killed if exited is not None else False,
        exit_reason=exited.reason if exited is not None else "",
        exited_at=exited.at if exited is not None else None,
        message=_describe_activity(view, stats),
        cpu_millicores=usage.cpu_millicores if usage is not None and is_cpu_known(usage) else None,
        memory_bytes=usage.memory_bytes if usage is not None else None,
        memory_limit_bytes=usage.memory_limit_bytes if usage is not None else None,
        cpu_pressure=usage.cpu_pressure if usage is not None else None,
        memory_pressure=usage.memory_pressure if usage is not None else None,
        io_pressure=usage.io_pressure if usage is not None else None,
        is_asleep=status is not None and status.asleep,
        isolated=status.isolated if status is not None else "",
        is_unconfirmed=is_unconfirmed,
        is_completed=view.is_completed,
        is_answer_overdue=is_overdue,
        answer_error=error.text if error is not None and error.is_failure and not is_overdue else "",
        server_error=error.text if error is not None and error.status else "",
    )


def describe_revisions(record: DeploymentRecord, kept: Sequence[RevisionRecord]) -> list[RevisionView]:
    """Return each revision with its changes from the revision before, the newest first. `kept`: the oldest first."""
    before = [None, *(record.spec for record in kept)]
    views = [
        RevisionView(
            revision=revision.revision,
            created_at=revision.created_at,
            by=revision.by,
            why=revision.why or (f"revision {revision.rolled_back_from} failed" if revision.rolled_back_from else ""),
            note=revision.note,
            is_current=revision.revision == record.revision,
            is_good=revision.good,
            failing_services=revision.failing_services,
            fields=differences(earlier, revision.spec),
            restores=revision.restores,
            backups=revision.backups,
        )
        for earlier, revision in zip(before, kept, strict=False)
    ]
    return views[::-1]


def _is_asleep(observed: ObservedDeployment, name: str, replicas: Sequence[ReplicaView]) -> bool:
    """Return whether every replica sleeps until a request comes, or was stopped after sleeping for a while."""
    scale = observed.scales.get(name)
    return all(replica.is_asleep for replica in replicas) if replicas else scale is not None and scale.wakes_to > 0


def _describe_activity(view: AllocationView, stats: Sequence[NodeStats]) -> str:
    if view.silent_since is not None:
        return why_unknown(view)
    if view.allocation.desired == "stopped":
        return "stopping"
    if view.allocation.draining_since is not None:
        return "draining"
    if view.allocation.yielding_since is not None and is_ready(view, stats):
        return "keeps serving until no request is open, then it is replaced"
    return why_not_ready(view, stats)


def _describe_endpoint(
    endpoint: Endpoint, host: str, address: VirtualAddress | None, outside: str, config: Config, connection: str
) -> EndpointView:
    """`outside`: where people reach the nodes."""
    urls: list[str] = []
    public_address, is_address_fixed = "", False
    if endpoint.is_public:
        default_port = config.https_port if endpoint.protocol == "https" else config.http_port
        port = endpoint.listen or default_port
        configured = config.public_address4 if config.public_address4 not in ("", "0.0.0.0") else ""  # noqa: S104
        is_address_fixed = bool(endpoint.listen_address or configured)
        address_shown = endpoint.listen_address or configured or outside
        address_shown = f"[{address_shown}]" if ":" in address_shown else address_shown
        public_address = f"{address_shown}:{port}"
        if endpoint.protocol in ("http", "https"):
            names = [name for name in endpoint.hosts if not name.startswith("*")] or endpoint.hosts[:1]
            port_part = "" if port == (443 if endpoint.protocol == "https" else 80) else f":{port}"
            urls = [f"{endpoint.protocol}://{name}{port_part}{endpoint.path}" for name in names or [address_shown]]
    return EndpointView(
        name=endpoint.name,
        protocol=endpoint.protocol,
        port=endpoint.port,
        expose=endpoint.exposure,
        url=urls[0] if urls else None,
        other_urls=tuple(urls[1:]),
        address=f"{address.address4}:{endpoint.port}" if address is not None else "",
        cluster_address=f"{host}:{endpoint.port}" if endpoint.for_cluster else "",
        public_address=public_address,
        is_address_fixed=is_address_fixed,
        connection=connection,
    )


def _mean_metrics(service: Service, views: Sequence[AllocationView], measurements: Measurements) -> ServiceMetrics:
    """Return means over the replicas that have measurements."""
    cpu, memory = [], []
    for view in views:
        usage, node = (
            measurements.usage.get(view.allocation.id),
            measurements.nodes.get(view.allocation.node or NodeId("")),
        )
        if usage is None or node is None:
            continue
        if is_cpu_known(usage):
            cpu.append(cpu_percent(service, usage, node))
        memory.append(memory_percent(service, usage, node))
    rps = rps_of(views, measurements)
    return ServiceMetrics(
        cpu_percent=_mean(cpu), memory_percent=_mean(memory), rps=round(rps, 1) if rps is not None else None
    )


def _mean(values: Sequence[float]) -> float | None:
    return round(sum(values) / len(values), 1) if values else None
