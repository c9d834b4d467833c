"""A parsed deployment file as frozen records, validated and normalized. All packages read it.

Only zlayer.spec creates these records from YAML. Names end in units: durations are float seconds (`_s`), memory is in
bytes, cpu in millicores, and percentages are whole numbers. The structure follows the file:
`services.api.update.max_parallel` is `deployment.services["api"].update.max_parallel`.

The defaults here are the defaults of the file; docs/spec.md is generated from them. Some depend on other fields and are
set by zlayer.spec: `Health.check`, `Update.strategy` with `Service.scale` (volumes and singletons), and
`Endpoint.listen`, `tls` and `redirect_https`.

The store keeps these records as JSON with every field written out, so a version with other defaults does not change
running services.
"""

from functools import partial
from typing import Literal, TypeAlias

import msgspec

from zlayer.config import RuntimeLimits
from zlayer.model.edge.http_rules import BasicAuth, HttpRules
from zlayer.model.edge.static import Static
from zlayer.model.previews import PREVIEW, PreviewPolicy
from zlayer.model.security.insertions import Reach, Replacement
from zlayer.model.text_references import find_references

Rtype: TypeAlias = Literal["service", "job", "cron"]
PullPolicy: TypeAlias = Literal["always", "if_not_present", "never"]
Protocol: TypeAlias = Literal["http", "https", "tcp", "udp", "websocket"]
Expose: TypeAlias = Literal["public", "internal"]
Upstream: TypeAlias = Literal["h1", "h2c", "tls"]
TlsVersion: TypeAlias = Literal["1.2", "1.3"]
ClientAuth: TypeAlias = Literal["none", "optional", "required"]
Balance: TypeAlias = Literal["round_robin", "least_conn", "p2c_ewma", "hash", "random"]
Strategy: TypeAlias = Literal["rolling", "recreate"]
Condition: TypeAlias = Literal["started", "healthy", "ready", "completed"]
OnFailure: TypeAlias = Literal["fail", "warn", "continue"]
EnvSource: TypeAlias = Literal["text", "node", "secret"]

HTTP_PROTOCOLS = frozenset({"http", "https", "websocket"})
TCP_PROTOCOLS = frozenset({"http", "https", "websocket", "tcp"})  # protocols for which a TCP health check works
PROXY_IN = frozenset({"in", "both", "both_v1"})  # values of `proxy_protocol` that expect a PROXY header from clients
SHELL = ("/bin/sh", "-c")  # runs a command that is written as one string
PRODUCTION = "production"  # as an environment's name: the file itself


def environment_deployment(base: str, environment: str) -> str:
    """Return the name of an environment's deployment. `base`: that of production."""
    return base if environment in ("", PRODUCTION) else f"{base}-{environment}"


def env_source(value: str) -> tuple[EnvSource, str]:
    """Return what a value in `env` refers to: `("node", NAME)` for `$E:NAME`, `("secret", name)` for `$S:name`, else
    text.

    `$$E:` and `$$S:` stand for a literal `$E:` and `$S:`.
    """
    if value.startswith("$E:"):
        return "node", value[3:]
    if value.startswith("$S:"):
        return "secret", value[3:]
    if value.startswith(("$$E:", "$$S:")):
        return "text", value[1:]
    return "text", value


class BuildSpec(msgspec.Struct, frozen=True, kw_only=True):
    """How `zlayer ship` builds an image. Paths are those of the file; `$E:NAME` is a variable of the caller."""

    context: str = "."
    file: str | None = None  # relative to the context; None: Dockerfile or Containerfile
    target: str | None = None
    args: dict[str, str] = {}
    secrets: dict[str, str] = {}  # files by ID


class ImageSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The image of a service, and when to ask the registry for it."""

    name: str  # parsed by zlayer.spec.parse_reference; empty in a file that only has `build`
    build: BuildSpec | None = None  # only in files: the server stores the name of the image that was built
    pull_policy: PullPolicy = "if_not_present"
    pull_secret: str | None = None
    digest: str = ""  # not in the file: the exact image of this revision; empty: whatever the name refers to
    architectures: tuple[str, ...] = ()  # not in the file: the processors that `digest` is for; empty: unknown


Engine = Literal["postgres", "mysql", "mongodb", "redis"]  # MariaDB counts as MySQL, Valkey as Redis


class DataPlace(msgspec.Struct, frozen=True):
    """Which database server a service runs, and where that keeps its data."""

    engine: Engine | None  # None: it is no database
    folder: str  # in the container; empty: not known
    by: Literal["file", "image", "volume"] = "file"  # the evidence; file: it follows the official image's conventions


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """The command of the container. None keeps the image's value, an empty tuple removes it."""

    entrypoint: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None
    workdir: str | None = None

    @property
    def words(self) -> tuple[str, ...]:
        """The entrypoint and the arguments, without those of the image."""
        return (*(self.entrypoint or ()), *(self.args or ()))


class Reserve(msgspec.Struct, frozen=True, kw_only=True):
    """What a node must have for a replica, without overcommitment. None: the scheduler counts the limit."""

    cpu_millicores: int | None = None
    memory_bytes: int | None = None


class Resources(msgspec.Struct, frozen=True, kw_only=True):
    """Upper limits of one replica, and what is reserved for it. None: no limit."""

    cpu_millicores: int | None = None
    memory_bytes: int | None = None
    pids: int = RuntimeLimits().default_pids
    cpu_weight: int | None = None  # 1 to 10000, as cpu.weight of cgroup v2
    reserve: Reserve = Reserve()
    gpus: int = 0  # graphics cards for this replica alone


class FileSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A file on a tmpfs in the container. Exactly one of `secret` and `content` is set."""

    target: str
    secret: str | None = None
    content: str | None = None
    mode: int = 0o400


class Overlay(msgspec.Struct, frozen=True, kw_only=True):
    """Which containers may communicate in a network."""

    enabled: bool = True
    encrypted: bool = True
    isolated: bool = True


class Overlays(msgspec.Struct, frozen=True, kw_only=True):
    """The network of the service's own replicas, and the network of all services in the deployment."""

    service: Overlay = Overlay()
    global_: Overlay = msgspec.field(name="global", default=Overlay(isolated=False))


class Join(msgspec.Struct, frozen=True, kw_only=True):
    """Who may add replicas with `zlayer join`."""

    mode: Literal["open", "token", "closed"] = "token"
    scope: Literal["service", "global"] = "service"


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """The service's networks, and who may join it."""

    overlays: Overlays = Overlays()
    join: Join = Join()
    host_ports: tuple[int, ...] = ()  # TCP ports of the machine's programs that the containers may reach
    host: bool = False  # the container uses the node's own network
    share: str | None = None  # service whose network the containers use: replica N that of its replica N
    aliases: tuple[str, ...] = ()  # further names of the service in its deployment
    internet: bool = True  # False: the containers reach only their deployment
    closed_to: tuple[str, ...] = ()  # sibling services whose connections are refused

    @property
    def has_own(self) -> bool:
        """Whether each container has its own network."""
        return not (self.host or self.share)


class HashOn(msgspec.Struct, frozen=True, kw_only=True):
    """What `lb: hash` hashes. `name` is that of the header or cookie, and empty for `ip`."""

    kind: Literal["ip", "header", "cookie"]
    name: str = ""


DEFAULT_IDLE_S = 75.0


class Timeouts(msgspec.Struct, frozen=True, kw_only=True):
    """Timeouts of the proxy. `request_s` ends with the first byte of the response, so it does not limit streams."""

    connect_s: float = 5.0
    request_s: float = 60.0
    idle_s: float = DEFAULT_IDLE_S
    is_idle_written: bool = False  # the file sets `idle` to the default's value; see `has_idle_limit`

    @property
    def has_idle_limit(self) -> bool:
        """Whether `idle_s` limits everything. By default, TCP connections have no limit, and streams one of an hour."""
        return self.is_idle_written or self.idle_s != DEFAULT_IDLE_S


class Rate(msgspec.Struct, frozen=True, kw_only=True):
    """`requests` in `per_s` seconds."""

    requests: int
    per_s: float = 1.0


AccessLog = Literal["off", "json", "combined"]


class EndpointLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of one endpoint. None: no limit."""

    max_body_bytes: int | None = None
    max_head_bytes: int | None = None  # None: the data plane's default
    max_connections: int | None = None
    rate: Rate | None = None


class Hsts(msgspec.Struct, frozen=True, kw_only=True):
    """Strict-Transport-Security (RFC 6797): browsers use only https for this time."""

    max_age_s: float
    include_subdomains: bool = False


class TlsOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of TLS that ends at the proxy. `client_ca` has the CAs of client certificates (PEM); None: none are
    requested."""

    min_version: TlsVersion = "1.2"
    client_auth: ClientAuth = "none"
    client_ca: str | None = None
    hsts: Hsts | None = None


SYSTEM_CA = "system"  # value of UpstreamTlsOptions.ca for the CAs that the node's system trusts


class UpstreamTlsOptions(msgspec.Struct, frozen=True, kw_only=True):
    """How to verify a container that uses TLS. `ca` is PEM or SYSTEM_CA; None: it is not verified."""

    ca: str | None = None
    # name that is sent to the container, and required in its certificate if verified; None: its address
    server_name: str | None = None


def needs_plain_http(protocol: object, tls: object, *, redirects: bool) -> bool:
    """Whether a public endpoint also needs the nodes' http port: for redirects to https, or so that a certificate
    authority can validate its hosts (RFC 8555 §8.3)."""
    return protocol == "https" and (redirects or tls in ("auto", "on_demand"))


class ListenAt(msgspec.Struct, frozen=True):
    """`listen` with an address, as written in the file: 127.0.0.1:15432 or [::1]:15432."""

    address: str
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


class Endpoint(HttpRules, frozen=True, kw_only=True):
    """A port of the container that the proxy serves."""

    name: str
    protocol: Protocol
    port: int  # port inside the container
    path: str = "/"  # prefix that ends at a segment border; without a final slash, except for "/"
    hosts: tuple[str, ...] = ()  # lower case; `*.suffix` is a wildcard; empty: any
    strip_prefix: bool = False
    expose: Expose = "internal"
    # `expose: cluster`; a separate field, because older versions cannot read a third value of `expose`
    for_cluster: bool = False
    listen: int | None = None  # public port; None: the node's http or https port, so only http protocols can omit it
    tls: Literal["auto", "manual", "on_demand", "passthrough"] | None = None  # None: the endpoint does not use TLS
    tls_secret: str | None = None
    tls_options: TlsOptions = TlsOptions()
    lb: Balance = "p2c_ewma"
    hash_on: HashOn | None = None
    upstream: Upstream = "h1"
    upstream_tls: UpstreamTlsOptions = UpstreamTlsOptions()
    timeouts: Timeouts = Timeouts()
    limits: EndpointLimits = EndpointLimits()
    retries: int = 1
    redirect_https: bool = False
    proxy_protocol: Literal["none", "in", "out", "both", "out_v1", "both_v1"] = "none"
    access_log: AccessLog = "off"
    access_log_sample: int = 1  # log one of this many requests
    trace_sample: int = 0  # start a sampled trace for one of this many requests; 0: only forward traces unchanged
    listen_address: str = ""  # the node address for `listen`; empty: all addresses
    hidden: tuple[str, ...] = ()  # path prefixes that are answered with status 404
    dns: Literal["auto"] | None = None  # auto: the hosts' A and AAAA records follow the nodes that answer
    sticky: bool = False  # a cookie of the proxy names the client's replica
    buffering: bool = True  # the proxy buffers the bodies of slow clients
    load_shedding: bool = True  # in a rush, the proxy queues and refuses requests
    http3: bool = False  # the proxy also serves the endpoint's hosts over QUIC, at the same port of UDP

    @property
    def is_http(self) -> bool:
        """Whether the proxy parses requests (http, https, websocket) instead of forwarding bytes."""
        return self.protocol in HTTP_PROTOCOLS

    @property
    def ends_tls(self) -> bool:
        """Whether TLS ends at the proxy."""
        return self.protocol == "https" and self.tls != "passthrough"

    @property
    def is_public(self) -> bool:
        """Whether the endpoint is served on the node's own addresses."""
        return self.expose == "public"

    @property
    def has_http_rules(self) -> bool:
        """Whether the proxy can answer or change requests by rules."""
        return self.is_public and self.is_http and self.tls != "passthrough"

    @property
    def exposure(self) -> Literal["public", "cluster", "internal"]:
        """`expose` as written in the file."""
        return "cluster" if self.for_cluster else self.expose


class Targets(msgspec.Struct, frozen=True, kw_only=True):
    """Targets of the autoscaler, per replica. None: this value is ignored."""

    cpu_percent: int | None = None
    memory_percent: int | None = None
    rps: int | None = None
    concurrency: int | None = None  # open requests and streams

    @property
    def counts_requests(self) -> bool:
        """Whether a target is measured by the proxies, which know a change of the load at once."""
        return self.rps is not None or self.concurrency is not None


class Monitors(msgspec.Struct, frozen=True, kw_only=True):
    """Requests that neither wake a sleeping service nor keep it awake: those that match any of these."""

    agents: tuple[str, ...] = ()  # parts of the User-Agent header, regardless of case
    paths: tuple[str, ...] = ()  # complete paths without a query


class AdaptiveScale(msgspec.Struct, frozen=True, kw_only=True, tag_field="mode", tag="adaptive"):
    """Between `min` and `max` replicas."""

    min: int = 1
    max: int = 10
    cooldown_s: float = 30.0
    targets: Targets = Targets()
    idle_s: float | None = None  # set when min is 0: the service falls asleep after this time without requests
    # set when min is 0: a service that was asleep for this time is stopped; 0: it is never frozen
    stop_after_s: float | None = None
    monitors: Monitors = Monitors()  # used when min is 0

    @property
    def initial_replicas(self) -> int:
        """Replicas of a first deploy. At least one, so that even a service that will sleep is seen to work."""
        return max(1, self.min)

    def clamp(self, wanted: int) -> int:
        """Return `wanted` limited to [min, max], but at least 1: only sleep leads to zero replicas."""
        return max(self.initial_replicas, min(wanted, self.max))


class FixedScale(msgspec.Struct, frozen=True, kw_only=True, tag_field="mode", tag="fixed"):
    """A fixed number of replicas."""

    replicas: int

    @property
    def initial_replicas(self) -> int:
        """Replicas of a first deploy."""
        return self.replicas


class ManualScale(msgspec.Struct, frozen=True, kw_only=True, tag_field="mode", tag="manual"):
    """The number that `zlayer scale` last set, at first 0. A redeploy keeps the current number."""

    @property
    def initial_replicas(self) -> int:
        """Replicas of a first deploy."""
        return 0


class PerNodeScale(msgspec.Struct, frozen=True, kw_only=True, tag_field="mode", tag="per_node"):
    """One replica on each node that `placement` allows. A controller sets the number when nodes change."""

    @property
    def initial_replicas(self) -> int:
        """Replicas of a first deploy, until the controller has counted the nodes."""
        return 1


Scale: TypeAlias = AdaptiveScale | FixedScale | ManualScale | PerNodeScale


class Dependency(msgspec.Struct, frozen=True, kw_only=True):
    """A condition of another service that must hold before this one starts."""

    service: str
    condition: Condition = "healthy"
    timeout_s: float = 300.0
    on_timeout: OnFailure = "fail"


class TcpCheck(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="tcp"):
    """Healthy when a connection to the container's `port` opens."""

    port: int


class HttpCheck(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="http"):
    """Healthy when GET `url`, sent to the container's address, is answered with `expect_status`."""

    url: str
    expect_status: int = 200

    @property
    def is_tls(self) -> bool:
        """Whether the probe uses TLS."""
        return self.url.startswith("https:")

    @property
    def authority(self) -> str:
        """The host and port as written in the URL. The probe sends them as the Host header."""
        return self.url.split("://", 1)[1].split("/", 1)[0].split("?", 1)[0]

    @property
    def port(self) -> int:
        """The port to connect to."""
        _, colon, port = self.authority.rpartition(":")
        return int(port) if colon and port.isdigit() else 443 if self.is_tls else 80

    @property
    def target(self) -> str:
        """The request's target: path and query."""
        path = self.url.split("://", 1)[1][len(self.authority) :]
        return path if path.startswith("/") else "/" + path


class CommandCheck(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="command"):
    """Healthy when `argv`, run inside the container, exits with 0."""

    argv: tuple[str, ...]


HealthCheck: TypeAlias = TcpCheck | HttpCheck | CommandCheck


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """When a replica counts as healthy, and what to do when it becomes unhealthy."""

    start_grace_s: float = 0.0
    interval_s: float = 10.0
    timeout_s: float = 5.0
    retries: int = 3
    check: HealthCheck | None = None  # None: the replica is healthy while its process runs
    on_unhealthy: Literal["eject", "restart"] = "eject"
    # True: a replica must answer a request before it is healthy for the first time. None, which earlier releases
    # stored, counts as False.
    first_request: bool | None = None
    # True: the file has no `on_unhealthy`, so a replica that stays unhealthy is restarted after a while. None, which
    # earlier releases stored, counts as False.
    restarts_late: bool | None = None
    image_check: bool = True  # with `Service.like_docker` and without `check`: use the image's HEALTHCHECK


class WaitTcp(msgspec.Struct, frozen=True, kw_only=True, tag_field="uses", tag="init.wait_tcp"):
    """Wait until a TCP connection opens."""

    host: str
    port: int


class WaitHttp(msgspec.Struct, frozen=True, kw_only=True, tag_field="uses", tag="init.wait_http"):
    """Wait until GET `url` answers `expect_status`; None: any 2xx."""

    url: str
    expect_status: int | None = None


class RunCommand(msgspec.Struct, frozen=True, kw_only=True, tag_field="uses", tag="init.run"):
    """Run `argv` in the image's root file system until it exits with 0."""

    argv: tuple[str, ...]


InitAction: TypeAlias = WaitTcp | WaitHttp | RunCommand


class InitStep(msgspec.Struct, frozen=True, kw_only=True):
    """A step that runs before the service's own process."""

    id: str
    action: InitAction
    retry: int = 0
    timeout_s: float = 300.0
    on_failure: OnFailure = "fail"


class Init(msgspec.Struct, frozen=True, kw_only=True):
    """The init steps, in order."""

    steps: tuple[InitStep, ...] = ()


class OnInitFailure(msgspec.Struct, frozen=True, kw_only=True):
    """What to do when an init step failed after all retries."""

    action: Literal["fail", "restart", "backoff"] = "fail"


class OnPanic(msgspec.Struct, frozen=True, kw_only=True):
    """What to do when a service's process exits unexpectedly."""

    action: Literal["restart", "shutdown", "isolate"] = "restart"
    max_restarts: int | None = None


class ErrorPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """How to react to failures."""

    on_init_failure: OnInitFailure = OnInitFailure()
    on_panic: OnPanic = OnPanic()


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """How to run a job or cron."""

    retries: int = 0
    timeout_s: float | None = None
    parallelism: int = 1
    keep: int = 10
    on_deploy: Literal["run", "register"] = "run"


class Canary(msgspec.Struct, frozen=True, kw_only=True):
    """Sends part of the traffic to the new revision first. None: this value has no fixed limit."""

    weight_percent: int = 10
    hold_s: float = 300.0
    max_error_ratio: float | None = None
    max_p99_ratio: float | None = None
    min_requests: int | None = None


class Update(msgspec.Struct, frozen=True, kw_only=True):
    """How a new revision replaces the old one."""

    strategy: Strategy = "rolling"
    max_parallel: int = 1
    min_healthy_time_s: float = 5.0
    healthy_deadline_s: float = 300.0
    auto_rollback: bool = True
    canary: Canary | None = None
    backup: bool = False  # back up the service's data and the deployment's databases before its image changes

    @property
    def start_wait_s(self) -> float:
        """How long a replica that may still be starting counts as neither up nor broken."""
        return self.healthy_deadline_s / 2


_EXIT_S = 10.0  # time for an app to exit after its event streams were closed


class Stop(msgspec.Struct, frozen=True, kw_only=True):
    """How to stop a replica: open requests may finish within `drain_s`, then the signal is sent, and SIGKILL after
    `grace_s`."""

    signal: str | None = None  # `SIGTERM` form; None: the image's, else SIGTERM
    grace_s: float = 10.0
    drain_s: float = 30.0

    @property
    def streams_s(self) -> float:
        """How long event streams stay open after the signal."""
        return max(0.0, self.grace_s - _EXIT_S)


SENT_PATH = "files"  # the file or folder of a `source`, at the root of its image
# Beside a folder that comes from a git repository: a JSON object of the paths in it that git knows. True: git tracks
# the file, or it was deleted there. False: git no longer tracks it, or the sender only leaves it out.
SENT_TRACKED = "tracked.json"
ANONYMOUS = "anonymous."  # starts the name of a volume that the user has not named: a running mount keeps its own


class Volume(msgspec.Struct, frozen=True, kw_only=True):
    """A mount; one of `name`, `host` and `tmpfs` is set. With `source`, admission sets `name` unless the path is only
    read."""

    name: str | None = None
    host: str | None = None
    tmpfs: bool = False
    target: str
    read_only: bool = False
    size_bytes: int | None = None
    per_replica: bool = False
    backup: bool = True  # False: a host folder stays out of backups
    mode: int | None = None  # of a tmpfs; None: 0o1777
    owner: str | None = None  # of a tmpfs: `uid[:gid]`; None: root
    source: str | None = None  # a path of the project on the machine that deploys
    image: str | None = None  # image with the files of `source`; None without files
    digest: str = ""  # not in the file: the exact `image`
    subpath: str | None = None  # the part of the named volume that is mounted
    shared: bool = False  # the program allows several writers

    @property
    def is_shared_writable(self) -> bool:
        """Whether two replicas would write to the same files."""
        return not (self.tmpfs or self.read_only or self.per_replica or self.shared)


class Placement(msgspec.Struct, frozen=True, kw_only=True):
    """Where replicas may run."""

    mode: Literal["shared", "dedicated", "exclusive"] = "shared"
    strategy: Literal["spread", "pack"] = "spread"
    node_selector: dict[str, str] = {}
    singleton: bool = False
    max_per_node: int | None = None  # replicas of one revision; None: no limit
    nodes: tuple[str, ...] = ()  # names of the nodes that are allowed; empty: all
    near: tuple[str, ...] = ()  # services of the deployment that must have a replica on the node

    @property
    def replicas_per_node(self) -> int | None:
        """The most replicas of one revision that a node may run; None: no limit."""
        return self.max_per_node if self.mode == "shared" else 1


class LogLimits(msgspec.Struct, frozen=True, kw_only=True):
    """How much of a replica's output to keep."""

    max_size_bytes: int = 10_000_000
    max_files: int = 3


class ExtraHost(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A line of /etc/hosts. Its encoding, which is part of the workload's fingerprint, has no default values."""

    name: str
    ip: str  # an address, or the name of a service
    deployment: str = ""  # deployment of the service `ip`; empty: the own one

    @property
    def target(self) -> str:
        """The address, SERVICE or SERVICE.DEPLOYMENT, as written in the file."""
        return f"{self.ip}.{self.deployment}" if self.deployment else self.ip


class Ulimit(msgspec.Struct, frozen=True, kw_only=True):
    """A pair of setrlimit(2) values; -1: unlimited."""

    soft: int
    hard: int


DEFAULT_CAPABILITIES = (
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
)


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """Changes to the default set of capabilities(7), in `CAP_…` form."""

    add: tuple[str, ...] = ()
    drop: tuple[str, ...] = ()


class Device(msgspec.Struct, frozen=True, kw_only=True):
    """A device node of the host."""

    path: str  # or the name of a CDI device: vendor.com/class=name
    read: bool = True
    write: bool = True
    mknod: bool = False


class MachineGrant(msgspec.Struct, frozen=True, kw_only=True):
    """The rights on nodes that an admin has given to one deployment. The fields are those of `config.NodePolicy`."""

    capabilities: tuple[str, ...] = ()
    devices: tuple[str, ...] = ()
    host_paths: tuple[str, ...] = ()
    privileged: bool = False
    host_ports: tuple[int, ...] = ()
    host_network: bool = False


class BackupKeep(msgspec.Struct, frozen=True, kw_only=True):
    """How many backups to keep, besides all of the last 24 hours: the newest one of each of the last days, weeks and
    months that have one."""

    daily: int = 7
    weekly: int = 4
    monthly: int = 6


BackupMethod = Literal["auto", "postgres", "mysql", "mongodb", "redis", "files"]


class ProofPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """When to restore a backup as a test."""

    every: Literal["backup", "weekly", "never"] = "weekly"
    query: str = ""  # SQL that must return true in the restored database


class ContinuousPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """How PostgreSQL's changes are backed up between its dumps."""

    keep_s: float = 7 * 86400.0
    every_s: float = 60.0


class BackupPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """When and where to back up the service's data. Not in the workload fingerprint: a change restarts nothing."""

    schedule: str = "daily"  # never, hourly, daily, weekly, or a cron line
    keep: BackupKeep = BackupKeep()
    to: tuple[str, ...] = ()  # names of targets; empty: the first one
    method: BackupMethod = "auto"
    proof: ProofPolicy = ProofPolicy()
    continuous: ContinuousPolicy | None = None


class StandbyPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """A second copy of the service's data, on another node. Not in the workload fingerprint: a change restarts nothing.

    Without `every_s` it is a PostgreSQL standby, which takes over when its node is lost.
    """

    every_s: float | None = None  # copy the files of the volumes this often; None: PostgreSQL streams its changes
    synchronous: bool = False  # commits wait for the standby. Only stored records have this default, files do not

    @property
    def is_streaming(self) -> bool:
        """Whether it is a PostgreSQL standby."""
        return self.every_s is None


WRITTEN_DOCKERFILE = "zlayer.Dockerfile"  # the `file` of a build that `zlayer ship` has written
ZONE_FILE_LABEL = "zlayer.zone-file"  # the node gives the service the file of the time zone in its TZ
IN_ENDPOINT = "endpoints."  # start of the places in `Service.secret_places` that no container needs


class Service(msgspec.Struct, frozen=True, kw_only=True, weakref=True):
    """One service, job or cron of a deployment."""

    name: str
    rtype: Rtype = "service"
    image: ImageSpec
    command: Command = Command()
    user: str | None = None  # `uid[:gid]` or `name[:group]`
    resources: Resources = Resources()
    env: dict[str, str] = {}  # values as written in the file: read them through `env_source`
    files: tuple[FileSpec, ...] = ()
    network: Network = Network()
    endpoints: tuple[Endpoint, ...] = ()
    scale: Scale = AdaptiveScale()
    depends: tuple[Dependency, ...] = ()
    health: Health = Health()
    init: Init = Init()
    errors: ErrorPolicy = ErrorPolicy()
    job: Job = Job()
    schedule: str | None = None
    timezone: str = "UTC"
    concurrency: Literal["forbid", "allow", "replace"] = "forbid"
    catch_up: Literal["none", "once"] = "none"
    update: Update = Update()
    stop: Stop = Stop()
    volumes: tuple[Volume, ...] = ()
    placement: Placement = Placement()
    labels: dict[str, str] = {}
    logs: LogLimits = LogLimits()
    hostname: str | None = None
    extra_hosts: tuple[ExtraHost, ...] = ()
    ulimits: dict[str, Ulimit] = {}
    shm_size_bytes: int | None = None
    sysctls: dict[str, str] = {}
    keep_files: bool = False  # files outside of volumes outlast the attempts of a replica
    # Paths outside of volumes whose files a revision may delete. None: it may delete all, with a warning
    disposable: tuple[str, ...] | None = None
    init_process: bool = False  # the command is a child of process 1, which reaps other processes
    read_only: bool = False
    capabilities: Capabilities = Capabilities()
    devices: tuple[Device, ...] = ()
    privileged: bool = False
    backup: BackupPolicy | None = None  # None: the file does not mention backups
    restart: Literal["always", "on-failure", "no"] = "always"  # unless always, exit code 0 completes a replica
    like_docker: bool = False  # Docker's defaults for the container, its ports, its health and its updates
    no_new_privileges: bool = False  # with `like_docker`: setuid programs gain nothing, as without it
    groups: tuple[str, ...] = ()  # further groups of the process
    stdin: Literal["closed", "open", "tty"] = "closed"
    granted: MachineGrant | None = None  # not in the file: rights that the service has on every node
    standby: StandbyPolicy | None = None
    static: Static | None = None  # the replicas serve files, and do not run the image's program
    filled: tuple[str, ...] = ()  # not in the file: `env.NAME` and `files TARGET` of texts with references inside
    follows: str = (
        ""  # not in the file: the service DEPLOYMENT/SERVICE whose standby this is, and whose networks it uses
    )
    copy_of: str = ""  # not in the file: the deployment whose backup is restored here, and whose secrets this may use
    borrowed: tuple[str, ...] = ()  # not in the file: names of the volumes whose folders are those of `copy_of`
    restarts: int = 0  # not in the file: how often `zlayer restart` replaced the containers
    secrets: dict[str, int] = {}  # not in the file: the version of each secret in use
    variables: dict[str, str] = {}  # not in the file: the secret of each variable that it gets by `zlayer env set`
    replaced: dict[str, Replacement] = {}  # not in the file: the entries of `env` into which stored values are inserted
    live_passwords: tuple[str, ...] = ()  # not in the file: secrets whose new value its database gets without a restart
    data_place: DataPlace | None = None  # not in the file: set if its image or volume shows more than the file

    @property
    def initial_replicas(self) -> int:
        """Replicas of a first deploy; 0 for jobs and crons, which have runs instead."""
        return self.scale.initial_replicas if self.rtype == "service" else 0

    @property
    def container_env(self) -> dict[str, str]:
        """`env` with the stored variables, as references to their secrets."""
        if not self.variables:
            return self.env
        return {name: f"$S:{secret}" for name, secret in self.variables.items()} | self.env

    @property
    def secret_places(self) -> dict[str, str]:
        """The secrets that the service uses, each with the first field that names it. Variables come before files."""
        places: dict[str, str] = {}
        for name, value in self.container_env.items():
            source, secret = env_source(value)
            if source == "secret":
                places.setdefault(secret, f"env.{name}")
        for name, replacement in self.replaced.items():
            for secret in replacement.secrets:
                places.setdefault(secret, f"env.{name}")
        for file in self.files:
            if file.secret is not None:
                places.setdefault(file.secret, f"files {file.target}")
        for place, text in self.filled_texts.items():
            for source, secret in find_references(text):
                if source == "secret":
                    places.setdefault(secret, place)
        for endpoint in self.endpoints:
            if isinstance(endpoint.auth, BasicAuth):
                places.setdefault(endpoint.auth.secret, f"{IN_ENDPOINT}{endpoint.name}.auth")
        return places

    @property
    def text_secrets(self) -> frozenset[str]:
        """The secrets that must be text, because variables or other texts contain them."""
        sources = [env_source(value) for value in self.container_env.values()]
        sources += [reference for text in self.filled_texts.values() for reference in find_references(text)]
        sources += [("secret", secret) for one in self.replaced.values() for secret in one.secrets]
        return frozenset(name for source, name in sources if source == "secret")

    @property
    def stored_variables(self) -> dict[str, str]:
        """The secrets of the stored variables that the service gets, also inside of other variables, by name."""
        return self.variables | {name: secret for one in self.replaced.values() for name, secret in one.stored.items()}

    @property
    def filled_texts(self) -> dict[str, str]:
        """The texts with references inside, by place."""
        texts = {f"env.{name}": value for name, value in self.env.items()}
        texts |= {f"files {file.target}": file.content for file in self.files if file.content is not None}
        return {place: texts[place] for place in self.filled}

    @property
    def sent_images(self) -> dict[str, str]:
        """The names of the images with the files of `source` mounts, by digest."""
        return {volume.digest: volume.image for volume in self.volumes if volume.image and volume.digest}

    @property
    def has_own_volumes(self) -> bool:
        """Whether each replica writes to its own volume, which only its successors reuse. With one replica per node,
        that includes folders of the node."""
        is_per_node = isinstance(self.scale, PerNodeScale)
        return any(
            (volume.per_replica or (is_per_node and volume.host is not None)) and not (volume.tmpfs or volume.read_only)
            for volume in self.volumes
        )

    @property
    def takes_places(self) -> bool:
        """Whether a new replica starts only after the replaced one has stopped."""
        return self.update.strategy == "recreate" or self.replaces_in_place

    @property
    def shares_data_with_successor(self) -> bool:
        """Whether the service has writable volumes, and an update runs two versions on all of them."""
        writable = [volume for volume in self.volumes if not (volume.tmpfs or volume.read_only)]
        return bool(writable) and all(volume.shared for volume in writable) and not self.takes_places

    @property
    def replaces_in_place(self) -> bool:
        """Whether each new replica needs what its predecessor uses: its volume, its graphics card, or its ports on the
        node."""
        return self.has_own_volumes or self.network.host or self.resources.gpus > 0

    @property
    def needs_node_alone(self) -> bool:
        """Whether two replicas on a node would disturb each other, also during an update: by their ports, or by writing
        to the same folder of the node."""
        return self.network.host or (isinstance(self.scale, PerNodeScale) and self.writes_to_host)

    @property
    def is_offline(self) -> bool:
        """Whether the containers reach nothing: they are in no network, and a restored copy or without internet."""
        overlays = self.network.overlays
        is_apart = bool(self.copy_of) or not self.network.internet
        return is_apart and not (overlays.service.enabled or overlays.global_.enabled)

    @property
    def has_every_port(self) -> bool:
        """Whether the service's address leads to a replica at all ports without an endpoint."""
        return self.like_docker and not self.network.host

    @property
    def has_seen_ports(self) -> bool:
        """Whether nodes report the ports on which the replicas listen."""
        return self.like_docker and self.network.has_own

    @property
    def inner_endpoints(self) -> tuple[Endpoint, ...]:
        """The endpoints at the service's own address. With `like_docker`, containers reach a public one's port without
        it, unless only the proxy can wake the service; then without TLS, as the program itself speaks."""
        if not self.has_every_port:
            return self.endpoints
        inner = tuple(endpoint for endpoint in self.endpoints if not endpoint.is_public)
        if not (isinstance(self.scale, AdaptiveScale) and self.scale.min == 0):
            return inner
        used = {endpoint.port for endpoint in inner}
        waking = {one.port: one for one in reversed(self.endpoints) if one.port not in used}
        plain = partial(msgspec.structs.replace, protocol="http", tls=None, path="/", strip_prefix=False, hidden=())
        return (*inner, *(plain(one) if one.has_http_rules else one for one in waking.values()))

    @property
    def writes_to_host(self) -> bool:
        """Whether the service writes to a host folder, whose data exists on one node only."""
        return any(volume.host is not None and not volume.read_only for volume in self.volumes)

    def endpoint(self, name: str) -> Endpoint | None:
        """Return the endpoint called `name`."""
        return next((endpoint for endpoint in self.endpoints if endpoint.name == name), None)


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    """A deployment file."""

    version: Literal["v1"] = "v1"
    name: str
    services: dict[str, Service] = {}
    # Set for environments. `base`: the name of production's deployment; `environment`: the key in `environments`.
    # Permissions use these two fields, because an unrelated deployment may also be named `shop-staging`.
    base: str = ""
    environment: str = ""
    generated: tuple[str, ...] = ()  # the secrets that the file names by `$R:`; admission creates missing ones
    previews: PreviewPolicy | None = None  # production's policy for previews; None: the app has no previews
    branch: str = ""  # of a preview: the last part of its name
    data_from: str = ""  # of a preview: the environment whose data it has started with; empty: none
    variables: dict[str, tuple[str, ...]] = {}  # not in the file: `StoredVariable.services` of those that are set
    reaches: dict[str, Reach] = {}  # not in the file: `StoredVariable.reach` of those that have one
    overridden: tuple[str, ...] = ()  # not in the file: the stored variables for which a sender has a newer value

    @property
    def grantee(self) -> str:
        """The name to which secrets are granted. All previews of an app have the same."""
        return f"{self.base.lower()}-{PREVIEW}" if self.branch else self.key

    @property
    def key(self) -> str:
        """The name in lower case. It identifies the deployment."""
        return self.name.lower()

    def auth_endpoint(self, service: str, asking: str) -> Endpoint | None:
        """Return the endpoint of `service` that endpoints with `auth: {forward: …}` ask: the first one for http that
        the deployment `asking` can reach."""
        endpoints = self.services[service].endpoints if service in self.services else ()
        reachable = (
            endpoint
            for endpoint in endpoints
            if endpoint.for_cluster or endpoint.is_public or asking.lower() == self.key
        )
        return next((endpoint for endpoint in reachable if endpoint.is_http and endpoint.tls != "passthrough"), None)
