"""What a diagnosis is based on. Pure."""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.base.units import format_duration
from zlayer.config import Config
from zlayer.control.scaling.load_core import Measurements
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import UNKNOWN_DEPLOY, Place
from zlayer.model.edge.dns_zones import DnsHostRecord
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.jobs import JobRecord, RunRecord
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.records import Decision, DeploymentRecord, PauseRecord, RolloutRecord, ScaleRecord, VirtualAddress
from zlayer.model.storage.standbys import StandbyRecord
from zlayer.model.why import Listening

LOOPBACK = "127.0.0.1"


class ObservedDeployment(msgspec.Struct, frozen=True, kw_only=True):
    """All records of one deployment, and of the nodes. Mappings are by service or node."""

    record: DeploymentRecord
    scales: Mapping[str, ScaleRecord] = {}
    pauses: Mapping[str, PauseRecord] = {}
    rollouts: Mapping[str, RolloutRecord] = {}
    addresses: Mapping[str, VirtualAddress] = {}
    views: Mapping[str, Sequence[AllocationView]] = {}  # of replicas
    standbys: Mapping[str, StandbyRecord] = {}
    jobs: Mapping[str, JobRecord] = {}
    runs: Mapping[str, Sequence[RunRecord]] = {}  # by number
    held_runs: Mapping[str, Collection[int]] = {}  # see `list_held`; empty unless a service waits for its data
    stats: tuple[NodeStats, ...] = ()
    troubled: Sequence[NodeStats] | None = None  # those of `stats` that do not serve every endpoint; None: may be all
    nodes: Mapping[NodeId, NodeRecord] = {}
    measurements: Measurements | None = None  # computed from `stats`; None: not computed yet
    host: str = LOOPBACK  # where people reach the nodes from outside
    failed: Mapping[str, Service] = {}  # services of the revision that failed and was rolled back
    newer_services: tuple[str, ...] = ()  # see `DeploymentDetails`
    dns_hosts: Mapping[str, DnsHostRecord] = {}  # by host, of all deployments
    note: str = ""  # of the deploy that the current revision stems from
    expires_at: float | None = None  # of a preview
    deploy_command: str = UNKNOWN_DEPLOY  # deploys the project again

    def place(self, service: str) -> Place:
        """Return the names for advice about a service."""
        record = self.record
        return Place(deployment=record.spec.name, name=service, deploy=self.deploy_command, revision=record.revision)


class Inspection(msgspec.Struct, frozen=True, kw_only=True):
    """What only `why` reads, because that is too slow for each state of each service."""

    services: Mapping[tuple[str, int], Service] = {}  # as earlier revisions declared them, by name and revision
    newest: Mapping[tuple[str, str], Decision] = {}  # the newest event, by allocation and kind
    listening: Mapping[AllocationId, Listening] = {}  # ports that programs listen on, where they were read


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """One deployment at one moment."""

    observed: ObservedDeployment
    now: float
    config: Config
    inspection: Inspection | None = None

    def age(self, template: str, at: float | None) -> str:
        """Return the time since `at` in a template such as " for {}". Without an inspection, return an empty text:
        the state that clients watch must not change with each second."""
        return "" if self.inspection is None or at is None else template.format(format_duration(self.now - at))
