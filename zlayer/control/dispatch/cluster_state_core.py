"""The records that the orders of all nodes follow from, at one store revision. Pure."""

from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any, Generic, TypeAlias, TypeVar

import msgspec

from zlayer.errors import StoreError
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.cluster import ClusterIdentity, ClusterSettings
from zlayer.model.deployment import Service
from zlayer.model.edge.cache import PurgeRecord
from zlayer.model.edge.http_rules import ForwardAuth
from zlayer.model.editions import FIRST_EDITION, EditionRecord
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.records import (
    CanaryRecord,
    DeploymentRecord,
    PauseRecord,
    RevisionRecord,
    ScaleRecord,
    VirtualAddress,
)
from zlayer.model.security.certificate_records import CertificateRecord, ChallengeRecord
from zlayer.model.security.certificates import SealedTickets
from zlayer.model.security.sign_in import ProviderRecord
from zlayer.model.workload import fingerprint, select_spec

T = TypeVar("T")
ServiceKey: TypeAlias = tuple[str, str]  # a deployment's key and a service's name


class KeyedRecord(msgspec.Struct, Generic[T], frozen=True):
    """A record with its store key, which its sealed fields are bound to."""

    store_key: str
    value: T


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """All records that orders depend on. Keys are a deployment's key (lower case) with a revision number or a service's
    name."""

    revision: int  # the store's revision
    deployments: Mapping[str, DeploymentRecord] = {}
    revisions: Mapping[tuple[str, int], RevisionRecord] = {}
    addresses: Mapping[tuple[str, str], VirtualAddress] = {}
    views: tuple[AllocationView, ...] = ()
    pauses: Mapping[tuple[str, str], PauseRecord] = {}
    purges: Mapping[tuple[str, str], PurgeRecord] = {}
    canaries: Mapping[tuple[str, str], CanaryRecord] = {}  # canaries that are running
    scales: Mapping[tuple[str, str], ScaleRecord] = {}
    certificates: Mapping[tuple[str, str], KeyedRecord[CertificateRecord]] = {}  # certificates by source and name
    challenges: tuple[KeyedRecord[ChallengeRecord], ...] = ()
    on_demand: tuple[str, ...] = ()  # hosts that no deployment file names: an `ask` URL approved their certificates
    tickets: SealedTickets | None = None
    providers: Mapping[str, KeyedRecord[ProviderRecord]] = {}  # with which people sign in
    identity: ClusterIdentity | None = None
    settings: ClusterSettings | None = None
    nodes: tuple[NodeRecord, ...] = ()
    silent: tuple[NodeId, ...] = ()  # nodes that do not report
    edition: EditionRecord = FIRST_EDITION


class ServiceIndex:
    """Finds the service that an allocation runs, and the replicas of each service. `state` may be the records of a
    single deployment."""

    def __init__(self, state: ClusterState) -> None:
        self.state = state
        self.replicas: dict[ServiceKey, list[AllocationView]] = {}  # includes the containers of jobs and crons
        for view in state.views:
            allocation = view.allocation
            self.replicas.setdefault((allocation.deployment.lower(), allocation.service), []).append(view)
        self._outdated = self._outdated_revisions()

    @cached_property
    def routed_services(self) -> Mapping[ServiceKey, Service]:
        """Every service that has a virtual address, by deployment and name."""
        services = ((key, self.routed_service(*key)) for key in sorted(self.state.addresses))
        return {key: service for key, service in services if service is not None}

    @cached_property
    def auth_services(self) -> frozenset[str]:
        """The `auth_services` of all services."""
        return frozenset().union(*map(auth_services, self.routed_services.values()))

    def current_service(self, deployment: str, service: str) -> Service | None:
        """Return the service as the deployment declares it now."""
        record = self.state.deployments.get(deployment.lower())
        return record.spec.services.get(service) if record is not None else None

    def routed_service(self, deployment: str, service: str) -> Service | None:
        """Return the current service; of a service that is no longer declared, what its last replicas run while they
        drain."""
        current = self.current_service(deployment, service)
        if current is not None:
            return current
        replicas = self.replicas.get((deployment.lower(), service))
        return self.service_of(replicas[0].allocation) if replicas else None

    def sources_of(self, key: ServiceKey) -> object:
        """Return the records on which `service_of` depends for a service's replicas, to detect changes."""
        revisions = {view.allocation.revision for view in self.replicas.get(key, ())}
        records = [self.state.revisions.get((key[0], number)) for number in sorted(revisions)]
        return self.current_service(*key), [
            record.spec.services.get(key[1]) for record in records if record is not None
        ]

    def former_ports(self, deployment: str, service: Service) -> tuple[tuple[str, int], ...]:
        """Return the former ports of the service's endpoints, with the endpoints' names. Containers that are about to
        be replaced may still connect to them."""
        current_ports = {(endpoint.port, endpoint.protocol == "udp") for endpoint in service.endpoints}
        former_ports = set()
        for number in self._outdated.get(deployment.lower(), ()):
            record = self.state.revisions.get((deployment.lower(), number))
            before = record.spec.services.get(service.name) if record is not None else None
            for old in before.endpoints if before is not None and before is not service else ():
                now = service.endpoint(old.name)
                port = (old.port, old.protocol == "udp")
                if now is not None and now.protocol == old.protocol and port not in current_ports:
                    former_ports.add((old.name, old.port))
        return tuple(sorted(former_ports))

    def service_of(self, allocation: Allocation) -> Service:
        """Return the service that the allocation runs: the current one when its containers need not be replaced, else
        that of its revision.

        Raises StoreError when neither is stored: then the containers must keep running, not stop.
        """
        current = self.current_service(allocation.deployment, allocation.service)
        record = self.state.revisions.get((allocation.deployment.lower(), allocation.revision))
        own = record.spec.services.get(allocation.service) if record is not None else None
        service = select_spec(allocation.workload, current, own)
        if service is None:
            raise StoreError(
                f"the spec of allocation {allocation.id} is not stored",
                where=f"{allocation.deployment}.{allocation.service}.{allocation.replica}",
                why=f"revision {allocation.revision} of {allocation.deployment} is missing",
                fix=f"deploy {allocation.deployment} again",
            )
        return service

    def _outdated_revisions(self) -> dict[str, set[int]]:
        """Return, by deployment, the earlier revisions that still have containers which will be replaced."""
        revisions: dict[str, set[int]] = {}
        for key, views in self.replicas.items():
            record, current = self.state.deployments.get(key[0]), self.current_service(*key)
            if record is None or current is None:
                continue
            for allocation in (view.allocation for view in views):
                if allocation.revision == record.revision or allocation.desired == "stopped":
                    continue
                if fingerprint(current) != allocation.workload:
                    revisions.setdefault(key[0], set()).add(allocation.revision)
        return revisions


def auth_services(service: Service) -> frozenset[str]:
    """Return the services that are asked about requests to this one (`auth: {forward: …}`), as SERVICE.DEPLOYMENT."""
    return frozenset(endpoint.auth.service for endpoint in service.endpoints if isinstance(endpoint.auth, ForwardAuth))


class DeploymentIndexes:
    """A `ServiceIndex` for the records of each deployment.

    While no record of a deployment changes, its index stays the same object: what orders contain about the deployment
    is memoized by it. So a change costs as much as the deployments that it concerns, however many others there are.
    """

    def __init__(self) -> None:
        self._state = ClusterState(revision=0)
        self._indexes: dict[str, ServiceIndex] = {}

    def update(self, state: ClusterState) -> Mapping[str, ServiceIndex]:
        """Return the indexes for `state`, sorted by the deployments' keys."""
        changed = _changed_deployments(self._state, state)
        if changed:
            parts: dict[str, dict[str, Any]] = {deployment: {} for deployment in changed}
            for name in _DEPLOYMENT_TABLES:
                for key, record in getattr(state, name).items():
                    if (deployment := _deployment_of(key)) in changed:
                        parts[deployment].setdefault(name, {})[key] = record
            for view in state.views:
                if (deployment := view.allocation.deployment.lower()) in changed:
                    parts[deployment].setdefault("views", []).append(view)
            indexes = self._indexes | {
                deployment: ServiceIndex(ClusterState(revision=0, **part)) for deployment, part in parts.items()
            }
            self._indexes = {
                deployment: indexes[deployment] for deployment in sorted(indexes) if parts.get(deployment, True)
            }
        self._state = state
        return self._indexes


# The tables of `ClusterState` whose keys begin with a deployment
_DEPLOYMENT_TABLES = ("deployments", "revisions", "addresses", "pauses", "purges", "canaries", "scales")


def _changed_deployments(before: ClusterState, after: ClusterState) -> Collection[str]:
    """Return the deployments of which a record was written or deleted. Records are replaced, never modified, so that
    comparing their identity is enough."""
    changed = set()
    for name in _DEPLOYMENT_TABLES:
        old, new = getattr(before, name), getattr(after, name)
        if old is not new:
            changed |= {_deployment_of(key) for key, record in new.items() if old.get(key) is not record}
            changed |= {_deployment_of(key) for key in old.keys() - new.keys()}
    if before.views is not after.views:
        old_views, new_views = ({id(view): view for view in state.views} for state in (before, after))
        differing = (*(old_views.keys() - new_views.keys()), *(new_views.keys() - old_views.keys()))
        changed |= {(old_views.get(id_) or new_views[id_]).allocation.deployment.lower() for id_ in differing}
    return changed


def _deployment_of(key: str | tuple[str, object]) -> str:
    return key if isinstance(key, str) else key[0]
