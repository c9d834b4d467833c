"""Bodies of HTTP requests and responses, shared by the API and the command line.

Times are Unix seconds (float). Lists are plain JSON arrays. `message` is text for users; `status` and `state` have a
fixed set of values.
"""

from typing import Annotated, Literal, TypeAlias

import msgspec

from zlayer.model.cluster_api import NodeRole
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.edge.cache import CacheView
from zlayer.model.exits import ExitRecord
from zlayer.model.origins import Origins

STATES_PER_PAGE = 100  # of GET /api/v1/status; clients take a shorter page for the last one
CONVERTED = " (converted)"  # ends `DeployRequest.source` of a compose project, whose lines are those of no file
DeploymentState = Literal["pending", "deploying", "ready", "degraded", "failed", "deleting", "rolled-back", "stopped"]


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """An error response: problem+json (RFC 9457) with additional fields."""

    type: str  # urn:zlayer:problem:CODE; CODE is an anchor in docs/errors.md
    title: str
    status: int
    detail: str
    error: str  # the error code
    message: str
    where: str = ""
    fix: str = ""
    details: list[str] | None = None  # one line per mistake
    request_id: str = ""
    alternatives: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET  # of an unconfirmed loss: how to avoid it
    files: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET  # of `files-not-kept`: the paths for `delete_files`
    outcome: str | msgspec.UnsetType = msgspec.UNSET  # "not-running": a restore is complete, but for the start


class DeployRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A deployment file as text.

    Error messages call the file `source`. Relative paths in the file start at `folder`, an absolute path on the node.
    """

    spec: str
    source: str = "spec.yaml"
    folder: str = ""
    built: dict[str, str] = {}  # by service: the name of the image that was built for `image.build`
    sent: dict[str, str] = {}  # by `source` of volumes: the name of the image with its files; empty: there are none
    error_pages: dict[str, dict[str, str]] = {}  # by folder that the file names: HTML by status, such as `404` or `5xx`
    note: Annotated[str, msgspec.Meta(max_length=200)] = ""  # shown in the history of revisions, such as a git commit
    upgrades_data: bool = False  # confirms that PostgreSQL is stopped for a dump if its image has a new major version
    accepts_losses: bool = False  # confirms all `losses` of the plan, such as an empty database, and upgrades
    allows_machine: bool = False  # grants what the file asks of nodes, such as folders or devices; only from an admin
    environment: str = ""  # the entry of the file's `environments` to deploy; empty: the file itself
    images_from: str = ""  # an environment: deploy the digests that it runs. `note` must name the same git commit
    branch: Annotated[str, msgspec.Meta(max_length=255)] = ""  # with the environment `preview`: what it previews
    secrets: dict[str, str] = {}  # values by name, stored with the revision; only from a caller who may set secrets
    secret_hashes: dict[str, str] = {}  # of further values, which a plan compares although they are not sent
    origins: Origins | None = None  # stored with the revision
    began_at: float | None = None  # `now` of the deployment's origins: refuse the file if a later deploy was first
    kept_from: str = ""  # the fingerprint of the origins that gave values of the file: refuse it if they have changed
    edits: Annotated[int, msgspec.Meta(ge=0)] = 0  # the revision whose printed file this is: inherit all else from it

    def __repr__(self) -> str:
        return f"DeployRequest(source={self.source!r}, …)"  # no secret in a log


class KnownNames(msgspec.Struct, frozen=True, kw_only=True):
    """Names of all objects, in the form that commands accept."""

    deployments: tuple[str, ...] = ()
    services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE
    jobs: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE, including crons
    replicas: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE/REPLICA
    volumes: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()
    ids: dict[str, str] = {}  # allocation IDs with the names that `status` shows; only on request


class ScaleRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The desired number of replicas. The upper bound prevents typing errors from filling the store."""

    replicas: Annotated[int, msgspec.Meta(ge=0, le=10_000)]
    reason: str = ""


class LabelRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Labels of a node to set, or to remove if null. Other labels stay unchanged."""

    labels: dict[str, str | None]


class PauseRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How long a held request waits before it is refused."""

    hold_s: Annotated[float, msgspec.Meta(gt=0, le=3600)] = 60.0


class MaintenanceRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The maintenance page of a service, and the clients that still reach the service."""

    message: Annotated[str, msgspec.Meta(min_length=1, max_length=1000)] = "We are back soon."
    # addresses and networks of clients that still reach the service
    allow: Annotated[tuple[str, ...], msgspec.Meta(max_length=32)] = ()


class ReplicaRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The replica that an operation applies to."""

    replica: Annotated[int, msgspec.Meta(ge=0)] = 0  # 0: all replicas


class ExecRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A command to run inside a replica, without a terminal. With `replica` 0, the first running one is used."""

    command: list[str]
    replica: int = 0
    timeout_s: float = 60.0
    env: dict[str, str] = {}  # added to the container's variables
    user: str = ""  # name or number, optionally with :GROUP; empty: the container's user
    workdir: str = ""  # empty: the container's working directory


class TerminalSize(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The size of a terminal in characters."""

    columns: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 80
    rows: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 24


class SessionRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An interactive command to run inside a replica. With `terminal`, the command gets a terminal, which includes
    input."""

    command: list[str]
    replica: int = 0
    run: int = 0  # the number of an interactive run, in whose container the command starts
    input: bool = False
    terminal: TerminalSize | None = None
    env: dict[str, str] = {}  # env, user and workdir are as in ExecRequest; TERM is that of the caller's terminal
    user: str = ""
    workdir: str = ""


class ForwardRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A TCP port inside a replica to connect to."""

    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    replica: int = 0


class AttachRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The replica whose output to follow. 0: the first running one."""

    replica: int = 0


class SessionInput(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A part of a command's input as base64. `end`: there is no more input."""

    data: str = ""
    end: bool = False


class SessionLine(msgspec.Struct, frozen=True, kw_only=True):
    """One line in the response of a session, an attachment or a forwarded port. Each line sets one of these fields."""

    session: str = ""  # ID for sending input
    data: bytes | None = None  # Base64: output of the command, or data from the port
    stream: str = ""  # source of `data`: stdout or stderr
    error: str | None = None  # why there is no exit code
    exit: int | None = None
    refusal: str = ""  # why the command did not start


class ExecResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a command. Output is decoded as UTF-8 with replacement characters, and truncated at the runtime's
    limit."""

    code: int
    stdout: str
    stderr: str
    truncated: bool = False


class DeploymentSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A deployment in a list."""

    name: str
    status: DeploymentState
    service_count: int
    created_at: float
    revision: int = 0
    base: str = ""  # of an environment: the deployment of production
    environment: str = ""


class ReplicaView(msgspec.Struct, frozen=True, kw_only=True):
    """A replica: its desired and its observed state."""

    name: str  # deployment.service.replica
    replica: int
    allocation: str
    revision: int
    node: str
    desired: str
    phase: str
    health: str
    is_ready: bool = False
    is_draining: bool = False
    is_frozen: bool = False  # an operator has paused the replica's processes
    address4: str = ""
    address6: str = ""
    container: str = ""
    pid: int = 0
    attempt: int = 1
    restarts: int = 0
    started_at: float | None = None
    exit_code: int | None = None  # exit code of the current attempt, or of the previous one
    oom_killed: bool = False
    exit_reason: str = ""  # the exit in words, such as "out of memory: limit 64Mi"
    exited_at: float | None = None
    message: str = ""
    cpu_millicores: int | None = None
    memory_bytes: int | None = None
    memory_limit_bytes: int | None = None
    cpu_pressure: float | None = None  # percent of the last ten seconds in which a process waited for cpu time
    memory_pressure: float | None = None
    io_pressure: float | None = None
    is_asleep: bool = False  # the replica's processes are paused until the next request
    isolated: str = ""  # container of a crashed attempt, kept for `zlayer cp --isolated`
    is_unconfirmed: bool = False  # its first request is yet to be repeated, after `min_healthy_time`
    is_answer_overdue: bool = False  # that repetition is open for longer than `health.timeout`
    answer_error: str = ""  # it serves, but its last answer to that request fails a deploy
    server_error: str = ""  # its last answer to that request, if that is a 5xx, whether or not it fails a deploy
    is_completed: bool = False  # it has exited with 0, and `restart` lets it stay so

    @property
    def is_leaving(self) -> bool:
        """Whether the replica drains or stops."""
        return self.is_draining or self.desired == "stopped"


class LogUse(msgspec.Struct, frozen=True, kw_only=True):
    """Disk space used by the log of a replica's current attempt."""

    size_bytes: int
    max_bytes: int  # size limit of the log
    is_cut: bool  # the oldest lines were deleted because of the limit


class ReplicaDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A replica's image, exits and exceeded limits, as currently reported by its node."""

    name: str  # deployment.service.replica
    allocation: str
    image_digest: str = ""
    exit: ExitRecord | None = None  # how the current attempt ended
    last_exit: ExitRecord | None = None  # how the previous attempt ended
    processes: int | None = None  # None: the replica is not running
    max_processes: int = 0
    forks_refused: int = 0  # processes that the current attempt could not start because of `max_processes`
    log: LogUse


class EndpointView(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses of an endpoint. `url` is None if a browser cannot open it, or if it is not reachable from
    outside."""

    name: str
    protocol: str
    port: int
    expose: str
    url: str | None = None
    other_urls: tuple[str, ...] = ()  # with the endpoint's further hosts
    address: str = ""  # host:port of the service's own virtual address
    cluster_address: str = ""  # host:port for containers of other deployments; empty: not reachable for them
    public_address: str = ""  # host:port on the nodes; empty: the endpoint is not public
    is_address_fixed: bool = False  # the deployment file or a setting names the address; otherwise NAT may hide it
    # tcp: "direct" if containers connect without the proxy, else "proxy (FIELD)" with the field that needs it
    connection: str = ""
    cache: CacheView | None = None  # None: the endpoint has no cache


class ServiceSummary(msgspec.Struct, frozen=True, kw_only=True):
    """One service of a deployment."""

    name: str
    deployment: str
    status: DeploymentState
    replicas: int  # number of ready replicas
    desired_replicas: int
    running_replicas: int = 0
    revision: int = 0
    message: str = ""
    labels: dict[str, str] = {}
    rtype: str = "service"  # service, job or cron; jobs and crons have runs, not replicas


class ServiceMetrics(msgspec.Struct, frozen=True, kw_only=True):
    """Averages over the running replicas. Percentages refer to the container's limit, or else to the node."""

    cpu_percent: float | None = None
    memory_percent: float | None = None
    rps: float | None = None


class TargetView(msgspec.Struct, frozen=True, kw_only=True):
    """A target of the autoscaler, per replica: percent of the limit, requests per second, or open requests."""

    name: str  # cpu, memory, rps or concurrency
    target: int
    measured: float | None = None  # average; null: not known for all replicas


class ScaleView(msgspec.Struct, frozen=True, kw_only=True):
    """The desired number of replicas, who set it and why."""

    mode: str  # adaptive, fixed, manual or per_node
    by: str  # spec, operator, autoscale or demand
    reason: str
    at: float  # Unix seconds
    min: int | None = None
    max: int | None = None
    targets: tuple[TargetView, ...] = ()
    held_until: float | None = None  # an operator set the count; until this time, the autoscaler does not change it


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """Whether the current revision works. `zlayer deploy` exits with 0 when it is good, and with 1 when it has failed.
    It follows the service: after a repair, a failed verdict becomes good."""

    state: Literal["waiting", "good", "failed"]
    summary: str = ""  # one sentence without a full stop; empty if the revision is good
    cause: str = ""
    fix: str = ""
    is_overdue: bool = False  # it waits for an answer that takes longer than `health.timeout`


class ServiceDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A service with its endpoints and replicas."""

    name: str
    deployment: str
    status: DeploymentState
    replicas: int
    desired_replicas: int
    running_replicas: int = 0
    revision: int = 0
    message: str = ""
    labels: dict[str, str] = {}
    image: str = ""
    endpoints: tuple[EndpointView, ...] = ()
    metrics: ServiceMetrics = ServiceMetrics()
    instances: tuple[ReplicaView, ...] = ()
    held: str = ""  # why the rollout is paused: by a canary or a user
    awaits_decision: bool = False  # a user has to decide: `rollout promote`, `resume` or `undo`
    scale: ScaleView | None = None
    rtype: str = "service"  # service, job or cron; for runs of jobs and crons, see /api/v1/jobs
    is_asleep: bool = False  # the service is asleep, and the next request wakes it
    in_maintenance: bool = False  # the proxy answers public requests with a maintenance page
    dns_problems: tuple[str, ...] = ()  # one sentence for each host with `dns: auto` that does not follow the nodes
    dns_pending: tuple[str, ...] = ()  # hosts with `dns: auto` whose first records are about to be written
    verdict: Verdict | None = None  # null: the server is of an earlier release

    @property
    def shown_state(self) -> str:
        """The service's state in one word, for people."""
        return "maintenance" if self.in_maintenance else "asleep" if self.is_asleep else self.status

    depends: tuple[str, ...] = ()  # the services that it waits for
    warnings: tuple[str, ...] = ()  # only in the answer to a restart, a start or a stop
    backups: dict[str, str] = {}  # in the answer to a restart: by service, the ID of the backup made before it
    database: str = ""  # the engine, if the service is a database server: postgres, mysql, mongodb or redis
    unbound: str = ""  # ADDRESS:PORT, if `message` reports that a node cannot listen there
    conditions: tuple[Condition, ...] = ()  # what is notable about the service, the worst first


class DeploymentDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A deployment with the names of its services."""

    name: str
    status: DeploymentState
    services: tuple[str, ...]
    created_at: float
    updated_at: float
    revision: int
    is_settled: bool = False  # nothing is in progress: ready, failed, rolled back, or waiting for a user's decision
    rolled_back_from: int | None = None
    restores: int | None = None  # after a roll-back: the earlier revision whose spec applies again
    rolled_back_because: str = ""
    newer_services: tuple[str, ...] = ()  # after a roll-back: these keep a later image, which has written their data
    message: str = ""
    warnings: tuple[str, ...] = ()
    is_changed: bool = True  # False: the deployed file was identical to the current one
    # longest deadline of the services: after a replica got ready, the verdict takes no longer
    healthy_deadline_s: float = 300.0
    upgrades: tuple[str, ...] = ()  # reports about databases whose major version the request has changed
    base: str = ""  # of an environment: the deployment of production
    environment: str = ""
    branch: str = ""  # the branch of a preview, spelt as in the preview's name
    expires_at: float | None = None  # when a preview is removed, unless it gets another revision
    fix: str = ""  # what to do about the failed revision, or about the worst condition of a service
    note: str = ""  # of the deploy that the current revision stems from, such as a git commit
    is_asleep: bool = False  # it is ready, and nothing runs until the next request
    continues: int = 0  # if only variables or secrets have changed since a deploy: that deploy's revision
    taken: str = ""  # with `images_from`: the services whose images the request has taken, and from which revision
    copied: tuple[str, ...] = ()  # of a new preview: reports about the data that the request has copied
    backs_up_updates: bool = False  # a service has `update: {backup: true}`
    backups: dict[str, str] = {}  # by service: the ID of the backup that the request has made before its revision
    verdict: Verdict | None = None  # the worst of its services; null: the server is of an earlier release
    # After a roll-back because no node took a replica: the services whose stop makes room, if any; otherwise null
    stops_for_room: tuple[str, ...] | None = None


class DeploymentProgress(msgspec.Struct, frozen=True, kw_only=True):
    """One line of the watch stream: a deployment with the details of its services."""

    deployment: DeploymentDetails
    services: tuple[ServiceDetails, ...]


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """The response of a health endpoint. `checks` is set with `?verbose`, or when a check fails."""

    status: str  # "ok" or "not ready"
    version: str
    uptime_secs: float = 0.0
    checks: dict[str, str] = {}


CertificateState = Literal["ok", "issuing", "failing", "expiring", "expired", "missing", "self-signed"]


class CertificateView(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate that an endpoint uses, or that a user uploaded.

    `state` is `self-signed` while a certificate of the cluster's own CA is used because ACME has not issued one yet. It
    is `failing` when the last attempt failed (see `message`); the current certificate stays valid until `not_after`.
    """

    name: str  # the host, or the name of an uploaded certificate
    source: str  # acme, self-signed or manual; empty: there is no certificate
    state: CertificateState
    message: str = ""
    names: tuple[str, ...] = ()
    endpoints: tuple[str, ...] = ()  # deployment/service/endpoint
    issuer: str = ""
    serial: str = ""
    not_before: float | None = None
    not_after: float | None = None
    next_at: float | None = None  # time of the renewal or the next attempt
    failures: int = 0  # consecutive failed attempts
    ocsp_until: float | None = None  # expiry of the stapled OCSP response
    is_on_demand: bool = False
    is_only_expiry: bool = False  # `message` says no more than `not_after` does


class CertificateDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate with its chain. Private keys are never returned."""

    certificate: CertificateView
    chain_pem: str = ""
    fingerprint: str = ""  # SHA-256 of the leaf
    key_kind: str = ""


class CertificateRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A certificate to upload: PEM, the host's certificate first, and its unencrypted key."""

    name: str
    certificate: str
    key: str

    def __repr__(self) -> str:
        return f"CertificateRequest(name={self.name!r})"


class RevokeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The reason for revoking a certificate (RFC 5280 §5.3.1): unspecified, key-compromise, superseded …"""

    reason: str = "unspecified"


class SealingKeyView(msgspec.Struct, frozen=True, kw_only=True):
    """A key that encrypts secrets in the store."""

    id: str
    made_at: float
    is_current: bool


class ResealView(msgspec.Struct, frozen=True, kw_only=True):
    """The result of changing the sealing key."""

    records: int  # encrypted again, or deleted by a reset
    keys: tuple[SealingKeyView, ...]


SettingValue: TypeAlias = bool | int | float | str | tuple[str, ...]


class SettingView(msgspec.Struct, frozen=True, kw_only=True):
    """A setting of this node."""

    name: str  # the key in `config.yaml`
    value: SettingValue
    origin: str = ""  # the option, variable or line of a file that sets the value; empty: the default applies
    after_restart: SettingValue | None = None  # the value after the next start; None: unchanged
    after_restart_origin: str = ""  # what sets that value


class NodeView(msgspec.Struct, frozen=True, kw_only=True):
    """This node, as shown by `zlayer status`."""

    node: str
    version: str
    started_at: float
    runtime: str
    store: str
    store_revision: int
    platform: str  # platform of images that can run on this node: linux/amd64
    is_ready: bool
    checks: dict[str, str] = {}  # name → "ok" or a problem
    dataplane: dict[str, str] = {}
    containers: int = 0
    is_drained: bool = False  # accepts no replicas
    labels: dict[str, str] = {}  # labels for `placement.node_selector`
    role: NodeRole = "server"
    servers: tuple[str, ...] = ()  # address:port of the servers that a worker connects to
    id: str = ""  # the node's ID inside the cluster; `node` is its name
    backup_at: float | None = None  # time of the last successful backup of the state; 0: there is none; null: unknown
    backup_place: str = ""  # location of that backup, as NODE:PATH; empty: unknown
    is_backup_key_known: bool = True  # whether a user has seen the recovery key, which opens backups on another machine
    is_rehearsal: bool = False  # its state was restored with `--rehearsal`
    public_host: str = ""  # address or name at which people reach the node, as far as the node knows
    has_acme: bool = False  # the terms of a certificate authority are accepted
