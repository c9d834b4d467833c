"""All defaults, in frozen structs. Functions take the limits struct of their package instead of many parameters.

zlayer/base/settings.py declares which of them an operator may change, and how. Constants of a protocol are defined in
the module that implements it.
"""

from typing import Literal

import msgspec

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

API_PORT = 3669  # default port of `api_listen`


class LoopLimits(msgspec.Struct, frozen=True):
    """How a supervised loop runs (`aio.supervise`)."""

    turn_s: float | None = None  # deadline of one turn; None for turns that wait for events
    pause_s: float = 0.5  # pause after a failed turn; doubles each time
    pause_cap_s: float = 15.0


class SpecLimits(msgspec.Struct, frozen=True):
    """Limits on a deployment file, so that no file can block the parser or fill the memory."""

    max_bytes: int = 1 * MIB
    max_depth: int = 32
    max_nodes: int = 100_000
    max_alias_nodes: int = 10_000  # nodes that all alias expansions of one file may add
    max_alias_chars: int = 16 * MIB  # the same for their text


class StoreLimits(msgspec.Struct, frozen=True):
    """Limits of the store."""

    max_value_bytes: int = 256 * KIB
    # one transaction accepts a whole deployment; etcd gets the same limit by --max-txn-ops
    max_txn_operations: int = 4096
    max_txn_bytes: int = 1 * MIB  # etcd's own limit is 1.5 MiB
    max_key_bytes: int = 1024
    max_queued_txns: int = 1024  # further callers wait until the queue has space
    readers: int = 2  # number of reader threads
    list_page: int = 500  # records that the watch cache reads per call
    keep_revisions: int = 2000  # history that compaction keeps for watchers; every report of a node adds a revision
    watch_queue: int = 4096  # events; a watcher with more unread events must list the records again
    call_timeout_s: float = 10.0
    batch_operations: int = 128  # operations that a loop writes at once, so that other writers get their turn
    try_timeout_s: float = 3.0  # timeout of a call to one server, before the next server is tried
    # lifetime of certificates with which etcd members and their clients authenticate
    certificate_life_s: float = 365 * 86400.0
    authority_life_s: float = 10 * 365 * 86400.0  # lifetime of the authority that signs etcd's certificates


class ImageLimits(msgspec.Struct, frozen=True):
    """Limits of the registry client and of unpacking layers."""

    max_manifest_bytes: int = 4 * MIB
    max_layers: int = 256
    max_layer_bytes: int = 16 * GIB  # size limit of an uncompressed layer
    max_layer_entries: int = 1_000_000  # the file system has a limited number of inodes, too
    layer_memory_bytes: int = 12 * MIB  # memory per layer: zstd's window (usually 8 MiB) and the names of folders
    large_layer_memory_bytes: int = 48 * MIB  # memory for larger layers, of which only one is unpacked at a time
    parallel_downloads: int = 3
    connect_timeout_s: float = 10.0
    stall_timeout_s: float = 30.0  # a download without any data for this long is aborted
    attempts: int = 3
    retry_first_s: float = 0.25  # doubles with each retry; a longer Retry-After of the registry takes precedence
    retry_cap_s: float = 10.0
    retry_after_cap_s: float = 300.0  # a longer Retry-After of the registry aborts the pull
    collect_above: float = 0.85  # share of the disk in use above which unused images are deleted
    collect_until: float = 0.80  # share of the disk in use at which deleting stops
    collect_check_s: float = 60.0
    pull_report_s: float = 2.0  # interval of a pull's progress reports; each is written to the store
    peers: tuple[str, ...] = ()  # host:port of nodes that are asked for images before a registry
    peer_listen: str = ""  # host:port where this node serves its images to other nodes; empty: disabled
    upload_lease_s: float = 3600.0  # how long an uploaded blob is kept while no image refers to it
    check_every_hours: int = 24  # how often the leader asks registries for newer images; 0: never


class RuntimeLimits(msgspec.Struct, frozen=True):
    """Limits of the container runtime."""

    create_timeout_s: float = 30.0
    exec_output_bytes: int = 64 * KIB
    port_timeout_s: float = 5.0  # timeout for connecting to a port inside a container
    log_line_bytes: int = 16 * KIB
    default_pids: int = 4096
    nofile: int = 16_384  # limit of open files; below the hard limit that unprivileged hosts usually have
    command_timeout_s: float = 15.0  # timeout of one call of runc or crun, except create and exec
    # time from SIGKILL until all processes are gone; beyond that, the kernel is blocking one of them
    kill_timeout_s: float = 10.0
    shm_bytes: int = 64 * MIB
    first_user_id: int = 0x70000000  # first host UID of user namespaces; above all UIDs that systemd assigns


class NetworkConfig(msgspec.Struct, frozen=True):
    """Address ranges of the node, and timeouts of its network configuration."""

    container_prefix4: str = "10.200.1.0/24"  # this node's subnet of 10.200.0.0/16
    service_prefix4: str = "10.200.240.0/20"
    overlay_prefix4: str = "10.200.0.0/16"
    container_prefix6: str = "fd7a:6c61:7965:1::/64"
    service_prefix6: str = "fd7a:6c61:7965:fff0::/64"
    overlay_prefix6: str = "fd7a:6c61:7965::/48"
    mtu: int = 1500
    # a freed address is not reused for this long, so that late packets do not reach another container
    reuse_after_s: float = 60.0
    nft_timeout_s: float = 60.0  # timeout of one nft transaction; the first one after a boot waits for kernel modules
    answer_timeout_s: float = 10.0  # timeout of one netlink request
    repair_every_s: float = 30.0  # links, routes and rules that other programs changed are repaired at least this often
    repair_rest_s: float = 1.0  # minimum pause between two repairs, in case another program keeps changing them
    mesh_link: str = ""  # network interface that leads to the other nodes; empty: there are none
    mesh_echo_s: float = 1.0  # timeout of a ping; enough for a node on another continent
    # Where clouds answer with a machine's credentials or user data. Not all of 169.254.0.0/16: some clouds have their
    # package mirrors, storage and time servers there.
    metadata_addresses: tuple[str, ...] = (
        "169.254.169.254",  # AWS, Azure, Google, Oracle, Hetzner, DigitalOcean, OpenStack and most others
        "169.254.170.2",  # AWS: roles of ECS tasks
        "169.254.170.23",  # AWS: roles of EKS pods
        "169.254.42.42",  # Scaleway
        "169.254.0.23",  # Tencent
        "100.100.100.200",  # Alibaba
        "168.63.129.16",  # Azure's WireServer, which is also its resolver
        "192.0.0.192",  # Oracle's earlier cloud
        "fd00:ec2::254",  # AWS
        "fd00:ec2::23",  # AWS: roles of EKS pods
        "fd20:ce::254",  # Google
        "fd00:c1::a9fe:a9fe",  # Oracle
        "fd00:42::42",  # Scaleway
        "fd00:a9fe:a9fe::1",  # Akamai (Linode)
        "fd00:100::100:200",  # Alibaba
        "fe80::a9fe:a9fe",  # OpenStack
    )


class HealthLimits(msgspec.Struct, frozen=True):
    """Timing of health checks that a deployment file does not set."""

    # pause after the first probe; doubles up to the file's interval until the first success
    first_probe_s: float = 0.01


class RestartLimits(msgspec.Struct, frozen=True):
    """Back-off between restarts of a crashing container (`errors.on_panic`)."""

    first_s: float = 1.0
    cap_s: float = 60.0
    reset_after_s: float = 300.0
    unhealthy_s: float = 300.0  # without `on_unhealthy`, a replica that was healthy is restarted after this time
    unhealthy_cap_s: float = 3600.0  # that time doubles up to this, until an attempt has been healthy for as long
    postponed_s: float = 6 * 3600.0  # the app's maintenance page or a command of `exec` adds at most this time


class JobLimits(msgspec.Struct, frozen=True):
    """Limits of the runs of jobs and crons."""

    start_tries: int = 10  # attempts to start a container whose image or network is not available: about five minutes
    # the newest run is kept this long after its end even with `keep: 0`: a client may be waiting for it
    linger_s: float = 60.0
    open_runs: int = 100  # unfinished runs per job; further ones are refused


class RolloutLimits(msgspec.Struct, frozen=True):
    """What the rollout controller keeps, and for how long."""

    keep_revisions: int = 20
    keep_stopped_s: float = 3600.0
    resync_s: float = 5.0  # maximum time between two turns, for the timers of the core
    # Added to stop.grace: a replica that takes longer to stop no longer delays a rolling update.
    stop_margin_s: float = 20.0
    keep_decisions: int = 200  # events per service
    keep_decisions_s: float = 7 * 86400.0
    trim_every_s: float = 300.0
    # maximum drain time when no other replica can take over, because new requests wait meanwhile
    handover_s: float = 2.0
    connections_handover_s: float = 1.0  # the same without HTTP: short connections finish, those of pools never do
    leaving_s: float = 45.0  # a rolling update waits at most this long for a replaced replica before its next step


class SchedulerLimits(msgspec.Struct, frozen=True):
    """How much a replica counts when it has no limits, and how far the sum of limits may exceed a node's capacity.
    Limits are upper bounds, not reservations."""

    default_cpu_millicores: int = 100  # assumed cpu use of a service without a cpu limit
    default_memory_bytes: int = 64 * MIB
    cpu_overcommit: float = 10.0  # the kernel shares scarce cpu time, so limits may add up to more than the node has
    memory_overcommit: float = 1.5
    addresses_of_node: int = 253  # containers per node: its subnet is a /24 with three reserved addresses


class NodeLimits(msgspec.Struct, frozen=True):
    """When a node that does not report counts as lost."""

    lease_s: float = 10.0  # a node that has not reported for longer is `unknown`
    # a node that has not reported for longer is `lost`: replicas that can run elsewhere are replaced
    lost_s: float = 30.0
    # a worker without contact to a server for this long stops singletons, which must never run twice; a server's
    # restart takes less
    fence_s: float = 90.0
    # time between the stop signal and SIGKILL for those singletons, regardless of `stop.grace`
    fence_grace_s: float = 10.0
    fence_margin_s: float = 20.0  # extra time for slow machines; after that, the singleton may start elsewhere
    follow_s: float = 5.0  # a proxy that has not applied new routing for this long is no longer waited for

    @property
    def gone_s(self) -> float:
        """Time without contact after which a worker certainly runs no singleton any more."""
        return self.fence_s + self.fence_grace_s + self.fence_margin_s


class LeaderLimits(msgspec.Struct, frozen=True):
    """When another server becomes the leader."""

    # a leader that does not renew its lease for this long is replaced; etcd allows no shorter lease
    lease_s: float = 2.0
    alone_lease_s: float = 15.0  # lease of a single server's leader, which no other server could replace
    loop: LoopLimits = LoopLimits(pause_s=0.1, pause_cap_s=0.5)  # pauses while a new leader waits for its cache


class AutoscaleLimits(msgspec.Struct, frozen=True):
    """How the autoscaler measures load. Its targets are in the deployment file."""

    every_s: float = 5.0
    smooth_s: float = 28.0  # time constant of the moving average: a measurement this old has a third of its weight
    # after a start or a change of the count, measurements are collected this long before replicas are added
    settle_s: float = 10.0
    # hysteresis, as a share of the count: how far demand may exceed it, or must be below it, before it changes
    spare: float = 0.1
    full_percent: float = 95.0  # a replica that uses this share of its cpu limit is throttled, and would use more
    surge_s: float = 0.8  # a surge of requests adds replicas when a second measurement, this much later, confirms it
    surge_margin: float = 0.25  # a surge exceeds the targets of all replicas by this share, besides random variation
    spike_s: float = 5.0  # replaces `surge_s` for a service whose recent surges were over within a moment
    wave_memory_s: float = 300.0  # while the load comes in waves, the highest need of this time is kept
    calm_s: float = 3600.0  # waves are over when the load has been calm for this time
    warm_up_s: float = 120.0  # for at most this time after it is ready, a replica's cpu time may be its own start


class ProxyLimits(msgspec.Struct, frozen=True):
    """Start parameters of zlayer-dataplane, and defaults for backends.

    Limits of a backend apply to all threads together. Requests beyond them get status 503 at once. 0 means no limit.
    """

    threads: int = 0  # number of proxy threads; 0: one per core
    max_connections: int = 8192
    access_log: str = ""  # the file; empty: logs/access.log below the data folder
    access_log_bytes: int = 256 * MIB  # at this size, the log is renamed to access.log.1; five old files are kept
    # memory limit of the proxy worker, which refuses requests near it; 0: a quarter of the machine's memory
    max_memory_mib: int = 0
    upgrade_grace_s: float = 3600.0  # how long a replaced proxy worker may finish its open connections
    ready_timeout_s: float = 10.0
    slow_start_s: float = 10.0  # a new backend's share of requests grows over this time, unless all backends are new
    backend_connections: int = 4096
    backend_requests: int = 4096
    # requests that wait for a connection to a backend, for example all clients of a proxy worker that crashed
    backend_pending: int = 4096
    # 5xx responses, resets and timeouts until a backend is ejected; unreachable ones are ejected at once
    failures_in_row: int = 5
    eject_percent: int = 75  # largest share of an endpoint's backends that may be ejected at the same time
    panic_percent: int = 20  # if the share of healthy backends is smaller, ejections are ignored
    retry_percent: int = 20  # retries per 100 requests; a few are always allowed
    min_rate_bytes: int = 240  # bytes per second; a request or response body that is slower is aborted
    hold_requests: int = 1024  # requests of one endpoint that may wait for a backend at the same time
    hold_s: float = 30.0
    # which implementation encrypts TLS 1.3 after the handshake (docs/proxy.md, "TLS")
    tls_records: Literal["own", "libssl"] = "own"
    cache_memory_mib: int = 0  # for stored responses; 0: a quarter of the worker's limit. At most half of it
    # of public TCP listeners. `bbr` replaces only cubic and Reno, and only if the kernel has it
    congestion_control: Literal["bbr", "machine"] = "bbr"


class ApiLimits(msgspec.Struct, frozen=True):
    """Limits of the API."""

    max_body_bytes: int = 2 * MIB
    list_limit: int = 500
    shutdown_grace_s: float = 3.0
    # a watch stream sends something at least this often, so that clients notice a dead connection
    watch_pause_s: float = 15.0
    log_lines: int = 100_000  # maximum log lines per replica in one request
    log_queue_lines: int = 1000  # buffered between the followed replicas and a slow reader
    exec_timeout_cap_s: float = 3600.0
    registry_timeout_s: float = 10.0  # timeout for resolving the tags of a file with `pull_policy: always`
    # These apply only to connections over TCP:
    # rate limit per caller, with bursts of twice as many, and twice that per address; 0: no limit
    requests_per_s: int = 100
    connections: int = 256
    connections_of_address: int = 64
    handshake_s: float = 10.0
    head_s: float = 10.0  # timeout for receiving a request's head
    idle_s: float = 75.0  # timeout between two requests, and between two parts of a body


class AcmeConfig(msgspec.Struct, frozen=True):
    """Which certificate authority issues the certificates of public endpoints. Disabled until its terms are
    accepted."""

    agree_terms: bool = False
    contact: str = ""  # mail address that the authority gets
    directory: str = ""  # empty: Let's Encrypt
    # use Let's Encrypt's staging server: its certificates are not trusted, but its limits are high
    staging: bool = False
    ca_bundle: str = ""  # PEM file with the CA of the directory's own certificate; empty: the system's CAs
    eab_file: str = ""  # key ID and base64url HMAC key, on two lines (RFC 8555 §7.3.4)
    challenges: tuple[str, ...] = ("http-01", "tls-alpn-01")  # tried in this order
    # requested with `?domain=HOST`, to approve a certificate for a host that no deployment file names
    ask_url: str = ""
    profile: str = ""  # certificate profile, one of those in the authority's directory; empty: the authority's default

    @property
    def url(self) -> str:
        """The directory in use."""
        return self.directory or (LETS_ENCRYPT_STAGING if self.staging else LETS_ENCRYPT)


class CertificateLimits(msgspec.Struct, frozen=True):
    """Limits for certificates.

    The rates are below those of Let's Encrypt: 300 orders per account in 3 hours, and 5 failed validations per host and
    hour.
    """

    parallel_orders: int = 4  # child processes that handle orders at the same time
    child_timeout_s: float = 60.0
    order_timeout_s: float = 150.0  # how long the child process waits for validation and issuance
    order_life_s: float = 3600.0  # an older order is replaced by a new one
    spread_timeout_s: float = 15.0  # how long all nodes may take until they serve a challenge
    order_every_s: float = 40.0  # average interval over all hosts
    order_burst: int = 25
    retry_first_s: float = 30.0  # pause after a failed order; doubles each time
    retry_refused_s: float = 720.0  # the first pause when the authority refused
    retry_cap_s: float = 6 * 3600.0
    retry_unreachable_cap_s: float = 900.0  # longest pause while the authority cannot be reached
    retry_after_cap_s: float = 8 * 86400.0  # longest accepted Retry-After
    renew_at: float = 1 / 3  # renew when this share of the lifetime is left
    renew_jitter: float = 0.05  # random share of the lifetime by which a renewal may be earlier
    leaf_life_s: float = 7 * 86400.0  # lifetime of certificates that the cluster's own CA issues
    resync_s: float = 60.0  # maximum time between two turns, for due renewals
    lease_s: float = 15.0
    ticket_rotation_s: float = 12 * 3600.0
    warn_left: float = 1 / 6  # warn when only this share of the lifetime is left: renewal has failed for long
    ocsp_timeout_s: float = 15.0
    ocsp_retry_s: float = 600.0
    ocsp_retry_cap_s: float = 6 * 3600.0
    min_rsa_bits: int = 2048
    ask_timeout_s: float = 5.0
    ask_every_s: float = 6.0  # average interval between new hosts on demand
    ask_burst: int = 10
    ask_pending: int = 100  # further hosts are refused at once
    ask_refused_s: float = 300.0  # how long a refusal is remembered
    ask_remembered: int = 10_000  # maximum number of remembered refusals
    max_on_demand: int = 10_000
    node_life_s: float = 30 * 86400.0  # lifetime of certificates by which nodes authenticate each other
    retry_reached_s: tuple[float, ...] = (60.0, 600.0)  # the first pauses after a host has begun to reach the cluster
    check_every_s: float = 15.0  # how often a host without a valid certificate is resolved and requested
    check_timeout_s: float = 5.0  # for the DNS query, and again for the request
    parallel_checks: int = 16
    max_checked_hosts: int = 200  # each needs one of the 4,096 challenges that a proxy can serve


LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
LETS_ENCRYPT_STAGING = "https://acme-staging-v02.api.letsencrypt.org/directory"


class LinkLimits(msgspec.Struct, frozen=True):
    """Limits of the connection between nodes and servers."""

    connect_s: float = 3.0  # timeout for connecting to one server, before the next one is tried
    call_s: float = 10.0
    redial_first_s: float = 0.1  # pause before reconnecting; doubles each time
    redial_cap_s: float = 2.0
    ping_every_s: float = 5.0  # a connection to a dead machine is closed after this time plus the timeout
    ping_timeout_s: float = 5.0
    max_orders_bytes: int = 256 * MIB  # size limit of compressed orders
    max_report_bytes: int = 16 * MIB
    keep_every_s: float = 10.0  # how often a node saves the revision that it follows
    close_s: float = 1.0  # time for open calls to finish when a server stops


class TraceConfig(msgspec.Struct, frozen=True):
    """Where traces and logs are sent: an OpenTelemetry receiver for OTLP over HTTP."""

    url: str = ""  # such as http://127.0.0.1:4318; empty: tracing is disabled
    headers_file: str = ""  # `Name: value` per line, such as an Authorization header; read at the start
    ca_bundle: str = ""  # PEM file with the CA of the receiver's certificate; empty: the system's CAs
    queue_spans: int = 8192  # buffered for a slow receiver; further spans are dropped and counted
    batch_spans: int = 512
    interval_s: float = 1.0  # how long an incomplete batch waits for more spans
    timeout_s: float = 10.0  # timeout of one request to the receiver
    retry_first_s: float = 1.0  # pause after a failed request; doubles each time
    retry_cap_s: float = 30.0
    retry_until_s: float = 120.0  # a batch that could not be sent for this long is dropped and counted
    close_s: float = 1.0  # time for sending queued spans when the process exits
    is_url_whole: bool = False  # post to `url` unchanged, even if it has no path
    headers: tuple[tuple[str, str], ...] = ()  # additional request headers; those in `headers_file` take precedence
    # OpenTelemetry's resource attributes of the sender, such as service.name
    resource: tuple[tuple[str, str], ...] = ()
    # OpenTelemetry's sampler for deploys; requests are sampled by `trace_sample` of their endpoint
    sampler: str = "parentbased_always_on"
    sampler_ratio: float = 1.0  # ratio for the sampler `traceidratio`
    has_logs: bool = False  # also send the output of containers, and events


class BackupConfig(msgspec.Struct, frozen=True):
    """Backups of the cluster's state, which servers make."""

    every_hours: int = 24  # 0: no automatic backups
    keep: int = 7
    folder: str = ""  # empty: `backups` below the data folder
    command: str = ""  # shell command that runs after each backup; $1 is the backup's path


class NoticeLimits(msgspec.Struct, frozen=True):
    """When operators are told about problems (docs/notify.md)."""

    check_s: float = 5.0  # shortest interval between two checks
    recheck_s: float = 30.0  # longest interval
    group_s: float = 30.0  # a message waits so long for further problems, and has all of them
    # how long a problem lasts before a message, and how long it is absent before it counts as solved
    service_after_s: float = 90.0
    service_absent_s: float = 60.0
    node_after_s: float = 50.0  # 60 s without a report: a node is `unknown` after NodeLimits.lease_s
    node_absent_s: float = 60.0
    backup_after_s: float = 900.0
    caused_within_s: float = 300.0  # a service that fails so soon after its node is part of that problem
    repeat_s: float = 86400.0  # interval of messages about a problem that is not solved
    max_messages: int = 10  # per target and `window_s`
    window_s: float = 3600.0
    retry_first_s: float = 15.0  # pause after a message that was not accepted; doubles each time
    retry_cap_s: float = 900.0
    heartbeat_s: float = 300.0
    requests_after_s: float = 60.0  # also how long most requests fail before they are a problem
    degraded_after_s: float = 300.0  # for what leaves a service served, and for a loop that keeps failing
    updates_s: float = 7 * 86400.0  # shortest interval of messages with notices
    target_check_s: float = 5400.0  # interval of the checks of backup targets that could be read


class NodePolicy(msgspec.Struct, frozen=True):
    """Which privileges services may request on this node beyond the default confinement. Set by options of `zlayer
    serve`."""

    capabilities: tuple[str, ...] = ()  # capabilities (CAP_…) in addition to the default set; ALL: all of them
    devices: tuple[str, ...] = ()  # paths of device files
    host_paths: tuple[str, ...] = ()  # folders that may be mounted, including everything below them
    privileged: bool = False
    host_ports: tuple[int, ...] = ()  # TCP ports of the machine's programs that containers may reach
    host_network: bool = False
    metadata: bool = False  # containers, except those of previews, reach `NetworkConfig.metadata_addresses`


class Config(msgspec.Struct, frozen=True):
    """The configuration of one instance of zlayer on one machine."""

    instance: str = "zlayer"  # prefix of all names on the machine: parent cgroup, nft table, network interfaces
    node: str = ""  # empty: the host's name
    data_dir: str = "/var/lib/zlayer"
    run_dir: str = "/run/zlayer"
    config_dir: str = "/etc/zlayer"
    public_address4: str = "0.0.0.0"  # noqa: S104  (a public endpoint is public)
    public_address6: str = "::"
    http_port: int = 80  # where public http endpoints listen unless the deployment file names a port
    https_port: int = 443
    # Networks of the load balancers in front of the nodes. X-Forwarded-* headers and PROXY headers are trusted only
    # from there.
    trusted_proxies: tuple[str, ...] = ()
    runtime: str = "auto"  # oci or containerd; chosen and saved at the first start; `mock` is only for unit tests
    oci_binary: str = "auto"  # runc or crun; chosen and saved at the first start
    # auto: root in a container is an unprivileged user on the host, where that is supported
    userns: Literal["auto", "off"] = "off"
    containerd_socket: str = "/run/containerd/containerd.sock"  # socket of an existing containerd
    # IPv4 range of containers and services; empty: the saved range, at first the one in `network`
    address_range: str = ""
    service_range: str = ""  # part of that range for services; empty: the saved range, at first the last sixteenth
    ula_prefix: str = ""  # IPv6 range for both; empty: the saved range
    loopback_registries_plain: bool = True  # use HTTP without TLS for registries at 127.0.0.0/8, ::1 and localhost
    policy: NodePolicy = NodePolicy()
    pass_env: tuple[str, ...] = ()  # variables of this process that deployment files may read with `$E:`
    log_driver: Literal["file", "journald"] = "file"  # journald: also copy the output of containers to the journal
    log_format: str = "auto"  # auto: text on a terminal, else json
    log_level: str = "info"

    loop: LoopLimits = LoopLimits()
    spec: SpecLimits = SpecLimits()
    store: StoreLimits = StoreLimits()
    images: ImageLimits = ImageLimits()
    oci: RuntimeLimits = RuntimeLimits()
    network: NetworkConfig = NetworkConfig()
    health: HealthLimits = HealthLimits()
    restart: RestartLimits = RestartLimits()
    rollout: RolloutLimits = RolloutLimits()
    scheduler: SchedulerLimits = SchedulerLimits()
    proxy: ProxyLimits = ProxyLimits()
    api: ApiLimits = ApiLimits()
    acme: AcmeConfig = AcmeConfig()
    certificates: CertificateLimits = CertificateLimits()
    traces: TraceConfig = TraceConfig()
    autoscale: AutoscaleLimits = AutoscaleLimits()
    jobs: JobLimits = JobLimits()
    backups: BackupConfig = BackupConfig()
    notices: NoticeLimits = NoticeLimits()
    link: LinkLimits = LinkLimits()
    nodes: NodeLimits = NodeLimits()
    # addresses where other machines reach this one, best first; empty: its own addresses
    advertise: tuple[str, ...] = ()
    api_listen: str = ""  # ADDRESS:PORT of the API over TCP; empty: only the unix socket
    metrics_listen: str = ""  # ADDRESS:PORT that serves metrics and health without authentication; empty: disabled
    swagger: bool = True  # serve Swagger UI together with the API
    leader: LeaderLimits = LeaderLimits()
    is_rehearsal: bool = False  # no setting: the state was restored with `--rehearsal`
