"""The tables of the store by name (docs/architecture.md, "Records"), and functions that build their keys.

`D` in a key is the deployment's name in lower case, because names are unique regardless of case.
"""

import hashlib
from collections.abc import Callable
from typing import Any

import msgspec

from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.cluster import (
    AuthorityChange,
    AuthorityStep,
    ClusterIdentity,
    ClusterSettings,
    JoinsRecord,
    NodeKeyRecord,
    ServerKeyRecord,
    SigningKeyRecord,
    TokenRecord,
)
from zlayer.model.edge.cache import PurgeRecord
from zlayer.model.edge.dns_zones import AddressReport, DnsHostRecord
from zlayer.model.editions import EditionRecord
from zlayer.model.election import ElectionRecord, LeaderRecord
from zlayer.model.image import UpdatesRecord, UploadsRecord
from zlayer.model.jobs import JobRecord, RunRecord
from zlayer.model.node import NodeRecord, NodeStats, OutageRecord
from zlayer.model.notices import DeliveryRecord, NoticeTarget, OpenProblem
from zlayer.model.problems import ProblemRecord
from zlayer.model.records import (
    AdmissionRecord,
    Decision,
    DeletedRecord,
    DeploymentRecord,
    PauseRecord,
    RevisionRecord,
    RolloutRecord,
    ScaleRecord,
    VirtualAddress,
)
from zlayer.model.repos.records import RepoRecord, RunLog, is_job_name
from zlayer.model.security.access import (
    AccessSigningRecord,
    AccessTokenRecord,
    ApiKeyRecord,
    IssuerKeysRecord,
    RevokedRecord,
    TrustRecord,
)
from zlayer.model.security.certificate_records import (
    AccountRecord,
    AuthorityRecord,
    CertificateRecord,
    ChallengeRecord,
    HostRecord,
    IssuerRecord,
    IssuerState,
    SealCheck,
    TicketRecord,
    place_of,
)
from zlayer.model.security.registry_secrets import RegistrySecret, SealedCredential
from zlayer.model.security.secrets import SealedSecret, SecretRecord, SecretValue
from zlayer.model.security.sign_in import GrantRecord, ProviderRecord, SessionRecord
from zlayer.model.storage.backups import BackupKeyRecord, BackupRecord
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import DataBackup, DataPlan, RepositoryRecord, RestoreRecord, StateDelay, TargetRecord
from zlayer.model.storage.former_data import FormerRecord
from zlayer.model.storage.lineage_core import Lineage
from zlayer.model.storage.major_upgrades import UpgradeRecord
from zlayer.model.storage.standbys import StandbyRecord
from zlayer.model.storage.unused_backups import UnusedRecord
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import ClaimRecord, FoundRecord, VolumeRecord
from zlayer.model.storage.written_data import WrittenRecord
from zlayer.model.trace import TraceCursor
from zlayer.store.protocol import Put, Store
from zlayer.store.records import Records

ADMISSION = "last"
AUTHORITY = "cluster"
TICKETS = "session"
SEAL_CHECK = "check"
ISSUER = LEADER = "lease"
CLUSTER = "own"
JOIN_KEY = "join"
TRACE_CURSOR = "later"
EVENT_CURSOR = "events"
LAST_BACKUP = "last"
BACKUP_KEY = "recovery"


class Tables:
    """All tables of one store, with their types."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.wall_step_s: Callable[[], float] = float  # see base.clock; events get the time of the wall clock
        self.admission = Records(store, "admission", AdmissionRecord)
        self.deployments = Records(store, "deployments", DeploymentRecord)
        self.revisions = Records(store, "revisions", RevisionRecord)
        self.deleted = Records(store, "deleted", DeletedRecord)
        self.vips = Records(store, "vips", VirtualAddress)
        self.scale = Records(store, "scale", ScaleRecord)
        self.rollouts = Records(store, "rollouts", RolloutRecord)
        self.pauses = Records(store, "pauses", PauseRecord)
        self.purges = Records(store, "purges", PurgeRecord)
        self.jobs = Records(store, "jobs", JobRecord)
        self.runs = Records(store, "runs", RunRecord)
        self.allocations = Records(store, "allocations", Allocation)
        self.status = Records(store, "status", AllocationStatus)
        self.nodes = Records(store, "nodes", NodeRecord)
        self.stats = Records(store, "stats", NodeStats, is_batched=True)  # dispatch/stats_writer.py
        self.outages = Records(store, "outages", OutageRecord)
        self.volumes = Records(store, "volumes", VolumeRecord)
        self.decisions = Records(store, "decisions", Decision)
        self.certificates = Records(store, "certificates/stored", CertificateRecord)
        self.hosts = Records(store, "certificates/hosts", HostRecord)
        self.challenges = Records(store, "certificates/challenges", ChallengeRecord)
        self.issuer = Records(store, "certificates/issuer", IssuerRecord)
        self.issuer_state = Records(store, "certificates/state", IssuerState)
        self.accounts = Records(store, "keys/account", AccountRecord)
        self.authority = Records(store, "keys/authority", AuthorityRecord)
        self.tickets = Records(store, "keys/tickets", TicketRecord)
        self.registry_secrets = Records(store, "secrets/registry", RegistrySecret)
        self.secrets = Records(store, "secrets/names", SecretRecord)
        self.secret_values = Records(store, "secrets/values", SecretValue)
        self.seal_check = Records(store, "keys/sealing", SealCheck)
        self.identity = Records(store, "cluster/identity", ClusterIdentity)
        self.lineage = Records(store, "cluster/lineage", Lineage)
        self.settings = Records(store, "cluster/settings", ClusterSettings)
        self.edition = Records(store, "cluster/edition", EditionRecord)
        self.leader = Records(store, "cluster/leader", LeaderRecord)
        self.joins = Records(store, "cluster/joins", JoinsRecord)
        self.tokens = Records(store, "tokens", TokenRecord)
        self.signing_keys = Records(store, "keys/tokens", SigningKeyRecord)
        self.node_keys = Records(store, "keys/node", NodeKeyRecord)
        self.server_keys = Records(store, "keys/servers", ServerKeyRecord)
        self.authority_change = Records(store, "members/authority", AuthorityChange)
        self.authority_steps = Records(store, "members/steps", AuthorityStep)
        self.member_restart = Records(store, "members/restart", ElectionRecord)
        self.traces = Records(store, "traces", TraceCursor)
        self.access_keys = Records(store, "access/keys", ApiKeyRecord)
        self.access_tokens = Records(store, "access/tokens", AccessTokenRecord)
        self.access_revoked = Records(store, "access/revoked", RevokedRecord)
        self.access_signing = Records(store, "keys/access", AccessSigningRecord)
        self.access_trust = Records(store, "access/trust", TrustRecord)
        self.access_issuers = Records(store, "access/issuers", IssuerKeysRecord)
        self.access_providers = Records(store, "access/providers", ProviderRecord)
        self.access_grants = Records(store, "access/grants", GrantRecord)
        self.access_sessions = Records(store, "access/sessions", SessionRecord)
        self.backups = Records(store, "backups", BackupRecord)
        self.backup_keys = Records(store, "keys/backup", BackupKeyRecord)
        self.data_targets = Records(store, "data/targets", TargetRecord)
        self.data_repositories = Records(store, "data/repositories", RepositoryRecord)
        self.data_backups = Records(store, "data/backups", DataBackup)
        self.data_plans = Records(store, "data/plans", DataPlan)
        self.state_delays = Records(store, "data/state-delays", StateDelay)
        self.data_continuous = Records(store, "data/continuous", ContinuousRecord, ignored=b'"policy":null,')
        self.data_restores = Records(store, "data/restores", RestoreRecord)
        self.data_upgrades = Records(store, "data/upgrades", UpgradeRecord)
        self.data_written = Records(store, "data/written", WrittenRecord)
        self.volume_moves = Records(store, "data/moves", MoveRecord)
        self.standbys = Records(store, "data/standbys", StandbyRecord)
        self.volume_copies = Records(store, "data/copies", CopyRecord)
        self.volume_claims = Records(store, "data/claims", ClaimRecord)
        self.volume_found = Records(store, "data/found", FoundRecord)
        self.unused_backups = Records(store, "data/unused", UnusedRecord)
        self.volume_formers = Records(store, "data/formers", FormerRecord)
        self.image_uploads = Records(store, "images/uploads", UploadsRecord)
        self.image_updates = Records(store, "images/updates", UpdatesRecord)
        self.notice_targets = Records(store, "notices/targets", NoticeTarget)
        self.notice_problems = Records(store, "notices/open", OpenProblem)
        self.notice_deliveries = Records(store, "notices/deliveries", DeliveryRecord)
        self.repos = Records(store, "repos/sources", RepoRecord)
        self.repo_logs = Records(store, "repos/logs", RunLog)
        self.repo_decisions = Records(store, "repos/decisions", Decision)
        self.problems = Records(store, "problems", ProblemRecord)
        self.dns_hosts = Records(store, "dns/hosts", DnsHostRecord)
        self.dns_reports = Records(store, "dns/reports", AddressReport)

    def op_put_decision(self, decision: Decision) -> Put:
        """Return the operation that writes a decision. The decision is encoded only once, for its key and its value."""
        decision = decision.on_wall_clock(self.wall_step_s())
        data = msgspec.json.encode(decision)
        return self.decisions_of(decision).op_put_json(_decision_key(decision, data), data)

    def decisions_of(self, decision: Decision) -> Records[Decision]:
        """Return the table for a decision. Those about the jobs of repositories would crowd out users' events."""
        return self.repo_decisions if is_job_name(decision.deployment) else self.decisions

    @property
    def watched(self) -> tuple[Records[Any], ...]:
        """The tables in a server's watch cache: those that controllers base decisions on. Events, secret values and
        some keys are read from the store when they are needed."""
        return (
            self.admission,
            self.deployments,
            self.revisions,
            self.deleted,
            self.vips,
            self.scale,
            self.rollouts,
            self.pauses,
            self.purges,
            self.jobs,
            self.runs,
            self.allocations,
            self.status,
            self.nodes,
            self.stats,
            self.outages,
            self.volumes,
            self.image_uploads,
            self.image_updates,
            self.certificates,
            self.hosts,
            self.challenges,
            self.issuer,
            self.issuer_state,
            self.authority,
            self.tickets,
            self.secrets,
            self.identity,
            self.lineage,
            self.settings,
            self.edition,
            self.leader,
            self.joins,
            self.tokens,
            self.node_keys,
            self.server_keys,
            self.access_keys,
            self.access_revoked,
            self.access_signing,
            self.access_trust,
            self.access_issuers,
            self.access_providers,
            self.access_grants,
            self.backups,
            self.backup_keys,
            self.data_targets,
            self.data_backups,
            self.data_plans,
            self.state_delays,
            self.data_continuous,
            self.data_restores,
            self.data_upgrades,
            self.data_written,
            self.volume_moves,
            self.standbys,
            self.volume_copies,
            self.volume_claims,
            self.volume_found,
            self.unused_backups,
            self.volume_formers,
            self.notice_targets,
            self.notice_problems,
            self.notice_deliveries,
            self.repos,
            self.problems,
            self.dns_hosts,
            self.dns_reports,
        )


def revision_key(deployment: str, revision: int) -> tuple[str, str]:
    """Return the key of `revisions/D/N`. N has leading zeros, so that keys sort by revision."""
    return deployment.lower(), f"{revision:08d}"


def run_key(deployment: str, service: str, run: int) -> tuple[str, str, str]:
    """Return the key of `runs/D/S/RUN`. RUN has leading zeros, so that keys sort by run."""
    return deployment.lower(), service, f"{run:08d}"


def service_key(deployment: str, service: str) -> tuple[str, str]:
    """Return the key of a service's `scale`, `rollouts`, `pauses`, `purges`, `jobs` and `vips` records."""
    return deployment.lower(), service


def decision_key(decision: Decision) -> tuple[str, str, str]:
    """Return the key of a decision: deployment and service (`-`: the deployment itself), time, and a hash.

    The same decision always has the same key, so writing it again creates no second record.
    """
    return _decision_key(decision, msgspec.json.encode(decision))


def _decision_key(decision: Decision, encoded: bytes) -> tuple[str, str, str]:
    digest = hashlib.sha256(encoded).hexdigest()[:8]
    return decision.deployment.lower() or "-", decision.service or "-", f"{int(decision.at * 1e6):017d}-{digest}"


async def pull_secret(tables: Tables, name: str) -> SealedCredential | None:
    """Read a pull secret directly from the store, so that a new one is effective at once. None: it does not exist."""
    secret = (await tables.registry_secrets.get(name)).value
    if secret is None:
        return None
    place = place_of(tables.registry_secrets.store_key(name), "credential")
    return SealedCredential(name=secret.name, registry=secret.registry, credential=secret.credential, place=place)


def version_key(name: str, version: int) -> tuple[str, str]:
    """Return the key of `secrets/values/NAME/N`."""
    return name, f"{version:08d}"


async def read_sealed_secret(tables: Tables, name: str, version: int) -> SealedSecret | None:
    """Read one version of a service's secret. None: it does not exist."""
    key = version_key(name, version)
    secret = (await tables.secret_values.get(*key)).value
    if secret is None:
        return None
    place = place_of(tables.secret_values.store_key(key), "value")
    return SealedSecret(name=name, version=version, value=secret.value, place=place)
