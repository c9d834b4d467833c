"""Layouts shared with the data plane, generated from csrc/include/zl by zlayer.node.dataplane.generate.

Do not edit: change the header, then run `python -m zlayer.node.dataplane.generate`.
"""

from struct import Struct

ACCESS_LOG_COMBINED = 2
ACCESS_LOG_JSON = 1
ACCESS_LOG_OFF = 0
BACKENDS_VERSION = 1
BACKEND_ASLEEP = 2
BACKEND_DISTANCE = 240
BACKEND_DISTANCE_FIRST_US = 10000
BACKEND_DISTANCE_SHIFT = 4
BACKEND_DISTANCE_STEP_PERCENT = 135
BACKEND_LAST_RESORT = 1
BACKEND_OWN = 4
BACKEND_REASONS = 30
BACKEND_TRANSPARENT = 8
CACHE_BYPASS = 7
CACHE_CREDENTIALS = 11
CACHE_FAILED = 16
CACHE_HIT = 1
CACHE_METHOD = 6
CACHE_NONE = 0
CACHE_NO_LIFETIME = 8
CACHE_OUTAGE = 3
CACHE_PRIVATE = 10
CACHE_RESULTS = 16
CACHE_REVALIDATED = 4
CACHE_REVISION = 15
CACHE_SET_COOKIE = 9
CACHE_STALE = 2
CACHE_STATUS = 13
CACHE_STORED = 5
CACHE_TOO_LARGE = 14
CACHE_VARY = 12
CACHE_VERSION = 1
CERTIFICATE_CHALLENGE = 1
CHALLENGE_HTTP_01 = 0
CHALLENGE_TLS_ALPN_01 = 1
CLIENT_AUTH_NONE = 0
CLIENT_AUTH_OPTIONAL = 1
CLIENT_AUTH_REQUIRE = 2
CONGESTION_VERSION = 1
CONTROL_BUFFER = 10
CONTROL_CHECK = 9
CONTROL_DRAINING = 3
CONTROL_EASIDE = 16
CONTROL_EBUSY = 13
CONTROL_EDRAINING = 11
CONTROL_EFD = 5
CONTROL_EFORMAT = 15
CONTROL_EMAGIC = 2
CONTROL_ENEWER = 3
CONTROL_ENONE = 10
CONTROL_ESEAL = 6
CONTROL_ESIZE = 1
CONTROL_ESLOT = 8
CONTROL_ESNAPSHOT = 7
CONTROL_ESYSTEM = 12
CONTROL_ETYPE = 4
CONTROL_EUPGRADE = 14
CONTROL_EWORKER = 9
CONTROL_FETCH_SNAPSHOT = 3
CONTROL_HELLO = 1
CONTROL_LOCK = "keeper.lock"
CONTROL_MAGIC = 1413696602
CONTROL_MAX_FAILED = 32
CONTROL_NO_WORKER = 2
CONTROL_OBSERVE = 7
CONTROL_OK = 0
CONTROL_REOPEN_LOG = 8
CONTROL_SERVING = 1
CONTROL_SHUTDOWN = 4
CONTROL_SNAPSHOT = 2
CONTROL_SOCKET = "control.sock"
CONTROL_TLS_RECORDS_LIBSSL = 2
CONTROL_TLS_RECORDS_OWN = 1
CONTROL_UPGRADE = 5
CONTROL_UPGRADE_KEEPER = 6
CONTROL_VERSION = 2
CONTROL_WORKER_CONFINED = 2
CONTROL_WORKER_HTTP3 = 64
CONTROL_WORKER_READS_CONGESTION = 32
CONTROL_WORKER_READS_UNREADY = 16
CONTROL_WORKER_READY = 1
CONTROL_WORKER_SOCKET = "worker.sock"
CONTROL_WORKER_SWITCHES = 8
CONTROL_WORKER_TLS_REFUSED = 4
COUNTERS_BACKEND_SLOTS = 16384
COUNTERS_ENDPOINT_SLOTS = 4096
COUNTERS_LANES = 8
COUNTERS_MAGIC = 0x52544e434c5a00
COUNTERS_MAX_BLOCKS = 256
COUNTERS_MAX_THREADS = 128
COUNTERS_VERSION = 2
DISTANCE_VERSION = 1
DSCP_PUBLIC = 39
ENDPOINT_GROWING = 128
ENDPOINT_HOLD = 1
ENDPOINT_NO_BUFFERING = 32
ENDPOINT_NO_SHEDDING = 64
ENDPOINT_PAUSED = 2
ENDPOINT_STICKY = 16
ENDPOINT_TLS_INSECURE = 4
EVENT_BACKEND_EJECTED = 4
EVENT_BACKEND_RETURNED = 5
EVENT_CACHE_PURGE = 16
EVENT_CERTIFICATE_MISSING = 6
EVENT_CONNECTION_LIMIT = 11
EVENT_DESCRIPTORS = 8
EVENT_FLOOD = 10
EVENT_HOLD_FULL = 9
EVENT_LOG_FAILED = 12
EVENT_MEMORY_SHED = 7
EVENT_RUSH = 17
EVENT_SNAPSHOT_ASIDE = 14
EVENT_SYSCALL_REFUSED = 13
EVENT_TEXT_BYTES = 256
EVENT_TLS_SELF_TEST = 15
EVENT_WAKE = 3
EVENT_WORKER_ENDED = 2
EVENT_WORKER_STARTED = 1
HASH_ON_COOKIE = 2
HASH_ON_HEADER = 1
HASH_ON_IP = 0
HIDDEN_VERSION = 1
HOST_HSTS_SUBDOMAINS = 4
HOST_HTTP3 = 8
HOST_PASSTHROUGH = 2
HOST_REDIRECT_HTTPS = 1
HTTP3_VERSION = 1
HTTP_RULES_SHIFT = 8
HTTP_RULES_VERSION = 1
IDLE_DEFAULT_MS = 75000
IDLE_STREAM_MS = 3600000
IDLE_UNLIMITED_MS = 86400000
LANE_DRAINING = 3
LANE_FREE = 0
LANE_RISING = 1
LANE_SERVING = 2
LATENCY_BUCKETS = 216
LATENCY_STEPS = 8
LB_HASH = 3
LB_LEAST_CONN = 1
LB_P2C_EWMA = 2
LB_RANDOM = 4
LB_ROUND_ROBIN = 0
LISTENER_DNS_TCP = 4
LISTENER_DNS_UDP = 3
LISTENER_FREEBIND = 1
LISTENER_HTTP = 0
LISTENER_NO_BBR = 64
LISTENER_PROXY_IN = 8
LISTENER_QUIC = 5
LISTENER_TCP = 1
LISTENER_TLS = 2
LISTENER_UDP = 2
LISTENER_UNREADY = 32
LONG_RULES_VERSION = 1
NAMES_CLIENT_ENCLOSED = 1073741824
NAMES_MAX_CLIENTS = 65536
NAMES_MAX_DEPLOYMENTS = 65536
NAMES_MAX_LABEL_BYTES = 63
NAMES_MAX_PORTS = 262144
NAMES_MAX_REPLICAS = 262144
NAMES_MAX_RESOLVERS = 8
NAMES_MAX_SERVICES = 65536
NAMES_PORT_FOR_CLUSTER = 2
NAMES_PORT_UDP = 1
NAMES_REPLICA_UNHEALTHY = 1073741824
NAMES_VERSION = 1
PROTOCOLS = 8
PROTOCOL_GRPC = 4
PROTOCOL_HTTP10 = 0
PROTOCOL_HTTP11 = 1
PROTOCOL_HTTP2 = 2
PROTOCOL_HTTP3 = 7
PROTOCOL_OTHER_STRIP = 8
PROTOCOL_TCP = 5
PROTOCOL_UDP = 6
PROTOCOL_WEBSOCKET = 3
PURGE_PATH = 1
PURGE_PREFIX = 2
PURGE_TAG = 0
REASONS = 32
REASON_BACKEND_CLOSED = 19
REASON_BACKEND_IDLE = 21
REASON_BACKEND_TIMEOUT = 20
REASON_BACKEND_TLS = 18
REASON_BAD_REQUEST = 1
REASON_BAD_RESPONSE = 22
REASON_BAD_STATUS = 28
REASON_BODY_TOO_LARGE = 4
REASON_CIRCUIT = 12
REASON_CLIENT_GONE = 23
REASON_CLIENT_TIMEOUT = 24
REASON_CLIENT_TLS = 25
REASON_CONNECTION_LIMIT = 8
REASON_CONNECT_FAILED = 16
REASON_CONNECT_TIMEOUT = 17
REASON_DESCRIPTORS = 10
REASON_DRAINING = 15
REASON_FLOOD = 26
REASON_FORBIDDEN = 6
REASON_HEAD_TOO_LARGE = 3
REASON_HOLD_FULL = 13
REASON_HOLD_TIMEOUT = 14
REASON_INTERNAL = 27
REASON_MEMORY = 9
REASON_NONE = 0
REASON_NOT_IMPLEMENTED = 5
REASON_NO_BACKEND = 11
REASON_NO_ROUTE = 2
REASON_RATE_LIMITED = 7
RECORDER_MAGIC = 0x444345524c5a00
RECORDER_SLOTS = 4096
RECORDER_VERSION = 1
RECORD_CUT = 8
RECORD_NEVER = 4294967295
RECORD_POOLED = 4
RECORD_SAMPLED = 1
RECORD_TEXT = 124
RECORD_TRACED = 2
RECORD_UPGRADED = 16
RECORD_WORDS = 32
RELEASE_VERSION = 1
RING_EVENTS = 0
RING_EVENT_SLOTS = 4096
RING_MAGIC = 0x474e49524c5a00
RING_QUEUES = 2
RING_SPANS = 1
RING_SPAN_SLOTS = 4096
RING_VERSION = 1
ROUTE_STRIP_PREFIX = 1
RULE_ADD_PREFIX = 5
RULE_ALLOW = 34
RULE_ANY_FIELD = 1
RULE_CACHE = 10
RULE_CACHE_PATH = 11
RULE_CANONICAL_HOST = 64
RULE_COMPRESS = 4
RULE_CORS = 6
RULE_CREDENTIALS = 1
RULE_DENY = 33
RULE_END = 255
RULE_ERROR_PAGE = 7
RULE_FORWARD_AUTH = 74
RULE_GUARDED = 1
RULE_HIDE_COOKIES = 8
RULE_HTML = 1
RULE_JSON = 2
RULE_LOGIN = 73
RULE_MAINTENANCE = 66
RULE_OPEN_PATH = 72
RULE_PREFIX = 1
RULE_PREFLIGHT = 70
RULE_PUBLIC = 2
RULE_REDIRECT = 65
RULE_REFUSE_AGENTS = 32
RULE_REQUEST_FIELD = 3
RULE_RESPOND = 68
RULE_RESPONSE_DEFAULT = 2
RULE_RESPONSE_FIELD = 1
RULE_SIGNED_IN = 9
RULE_XML = 3
SECTION_AUTHORITIES = 9
SECTION_BACKENDS = 5
SECTION_CERTIFICATES = 8
SECTION_CHALLENGES = 11
SECTION_COUNT = 16
SECTION_ENDPOINTS = 6
SECTION_HOSTS = 1
SECTION_HTTP_RULES = 15
SECTION_LISTENERS = 0
SECTION_MEMBERS = 4
SECTION_NAMES = 13
SECTION_PREFIXES = 12
SECTION_PROTOCOLS = 14
SECTION_ROUTES = 2
SECTION_SETS = 3
SECTION_STRINGS = 7
SECTION_TICKET_KEYS = 10
SNAPSHOT_BAD_AUTHORITY = 15
SNAPSHOT_BAD_BACKEND = 12
SNAPSHOT_BAD_CERTIFICATE = 14
SNAPSHOT_BAD_CHALLENGE = 16
SNAPSHOT_BAD_CHECKSUM = 4
SNAPSHOT_BAD_ENDPOINT = 13
SNAPSHOT_BAD_HOST = 8
SNAPSHOT_BAD_HTTP_RULE = 21
SNAPSHOT_BAD_LISTENER = 7
SNAPSHOT_BAD_MAGIC = 2
SNAPSHOT_BAD_MEMBER = 11
SNAPSHOT_BAD_NAMES = 19
SNAPSHOT_BAD_PREFIX = 17
SNAPSHOT_BAD_PROTOCOL = 20
SNAPSHOT_BAD_RESERVED = 5
SNAPSHOT_BAD_ROUTE = 9
SNAPSHOT_BAD_SECTION = 6
SNAPSHOT_BAD_SET = 10
SNAPSHOT_BAD_SIZE = 1
SNAPSHOT_BAD_VERSION = 3
SNAPSHOT_DIGEST_BYTES = 32
SNAPSHOT_GOOD = 0
SNAPSHOT_MAGIC = 0x50414e534c5a00
SNAPSHOT_MAX_AUTHORITIES = 1024
SNAPSHOT_MAX_BACKENDS = 65536
SNAPSHOT_MAX_BYTES = 67108864
SNAPSHOT_MAX_CERTIFICATES = 16384
SNAPSHOT_MAX_CHALLENGES = 4096
SNAPSHOT_MAX_ENDPOINTS = 65536
SNAPSHOT_MAX_FIELDS = 32
SNAPSHOT_MAX_FIELD_NAME = 64
SNAPSHOT_MAX_HOSTS = 65536
SNAPSHOT_MAX_HOST_BYTES = 255
SNAPSHOT_MAX_HTTP_RULES = 1048576
SNAPSHOT_MAX_LISTENERS = 1028
SNAPSHOT_MAX_LIST_BYTES = 2097152
SNAPSHOT_MAX_MEMBERS = 1048576
SNAPSHOT_MAX_MONITORS_BYTES = 8192
SNAPSHOT_MAX_NAME_BYTES = 255
SNAPSHOT_MAX_ORIGIN_BYTES = 300
SNAPSHOT_MAX_PAGE_BYTES = 262144
SNAPSHOT_MAX_PATH_BYTES = 1024
SNAPSHOT_MAX_PEM_BYTES = 1048576
SNAPSHOT_MAX_PREFIXES = 65536
SNAPSHOT_MAX_PROTOCOLS = 65536
SNAPSHOT_MAX_RETRIES = 3
SNAPSHOT_MAX_ROUTES = 262144
SNAPSHOT_MAX_RULE_BYTES = 16384
SNAPSHOT_MAX_SETS = 65536
SNAPSHOT_MAX_SET_WEIGHT = 1048576
SNAPSHOT_MAX_TABLE_BYTES = 16777216
SNAPSHOT_MAX_TICKET_KEYS = 8
SNAPSHOT_MAX_TIMEOUT_MS = 86400000
SNAPSHOT_MAX_TOKEN_BYTES = 512
SNAPSHOT_NONE = 4294967295
SNAPSHOT_NO_LIMIT = 0xffffffffffffffff
SNAPSHOT_NO_MEMORY = 18
SNAPSHOT_RATE_HOURLY = 2147483648
SNAPSHOT_TABLE = 16
SNAPSHOT_VERSION = 2
SPAN_TEXT_BYTES = 240
SWITCHES_VERSION = 1
TLS_12 = 1
TLS_13 = 2
TLS_NONE = 0
TLS_VERSIONS = 4
UNREADY_VERSION = 1
UPSTREAM_H1 = 0
UPSTREAM_H2C = 1
UPSTREAM_TLS = 2

SNAPSHOT_SECTION = Struct("<II")  # 8 bytes
SNAPSHOT_SECTION_FIELDS = (
    "offset",
    "count",
)

SNAPSHOT_HEADER = Struct("<QIIQQ34I24x")  # 192 bytes
SNAPSHOT_HEADER_FIELDS = (
    "magic",
    "version",
    "header_bytes",
    "size_bytes",
    "revision",
    "crc32",
    "flags",
    "sections0_offset",
    "sections0_count",
    "sections1_offset",
    "sections1_count",
    "sections2_offset",
    "sections2_count",
    "sections3_offset",
    "sections3_count",
    "sections4_offset",
    "sections4_count",
    "sections5_offset",
    "sections5_count",
    "sections6_offset",
    "sections6_count",
    "sections7_offset",
    "sections7_count",
    "sections8_offset",
    "sections8_count",
    "sections9_offset",
    "sections9_count",
    "sections10_offset",
    "sections10_count",
    "sections11_offset",
    "sections11_count",
    "sections12_offset",
    "sections12_count",
    "sections13_offset",
    "sections13_count",
    "sections14_offset",
    "sections14_count",
    "sections15_offset",
    "sections15_count",
)

SNAPSHOT_LISTENER = Struct("<16sHBB9I8x")  # 64 bytes
SNAPSHOT_LISTENER_FIELDS = (
    "address",
    "port",
    "family",
    "kind",
    "flags",
    "host_first",
    "host_exact_count",
    "host_wildcard_count",
    "host_any_count",
    "route",
    "certificate",
    "prefix_first",
    "prefix_count",
)

SNAPSHOT_HOST = Struct("<8IHBB")  # 36 bytes
SNAPSHOT_HOST_FIELDS = (
    "name_offset",
    "name_bytes",
    "route_first",
    "route_count",
    "flags",
    "certificate",
    "authority",
    "hsts_max_age_s",
    "redirect_port",
    "client_auth",
    "min_tls",
)

SNAPSHOT_ROUTE = Struct("<8IQHHI")  # 48 bytes
SNAPSHOT_ROUTE_FIELDS = (
    "path_offset",
    "path_bytes",
    "set",
    "endpoint",
    "connect_ms",
    "request_ms",
    "idle_ms",
    "flags",
    "max_body_bytes",
    "retries",
    "hidden_bytes",
    "hidden_offset",
)

SNAPSHOT_SET = Struct("<16I")  # 64 bytes
SNAPSHOT_SET_FIELDS = (
    "lb",
    "member_first",
    "member_count",
    "weight_total",
    "hash_on",
    "hash_name_offset",
    "hash_name_bytes",
    "slow_start_ms",
    "max_connections",
    "max_pending",
    "max_requests",
    "eject_percent",
    "panic_percent",
    "failures_in_row",
    "leaving_count",
    "release_limit",
)

SNAPSHOT_MEMBER = Struct("<I")  # 4 bytes
SNAPSHOT_MEMBER_FIELDS = (
    "backend",
)

SNAPSHOT_BACKEND = Struct("<Q16sHBBIII")  # 40 bytes
SNAPSHOT_BACKEND_FIELDS = (
    "key",
    "address",
    "port",
    "family",
    "flags",
    "slot",
    "weight",
    "workload",
)

SNAPSHOT_ENDPOINT = Struct("<QIIIBBB1x18I")  # 96 bytes
SNAPSHOT_ENDPOINT_FIELDS = (
    "key",
    "slot",
    "name_offset",
    "name_bytes",
    "upstream",
    "proxy_out",
    "access_log",
    "flags",
    "max_connections",
    "rate_milli",
    "rate_burst",
    "max_head_bytes",
    "min_rate_bytes",
    "hold_max",
    "hold_ms",
    "retry_percent",
    "access_sample",
    "trace_sample",
    "tls_name_offset",
    "tls_name_bytes",
    "authority",
    "monitors_offset",
    "monitors_bytes",
    "protocol_first",
    "protocol_count",
)

SNAPSHOT_PROTOCOL = Struct("<IBB2x4I")  # 24 bytes
SNAPSHOT_PROTOCOL_FIELDS = (
    "backend",
    "upstream",
    "proxy_out",
    "flags",
    "tls_name_offset",
    "tls_name_bytes",
    "authority",
)

SNAPSHOT_HTTP_RULE = Struct("<BBH4I")  # 20 bytes
SNAPSHOT_HTTP_RULE_FIELDS = (
    "kind",
    "flags",
    "status",
    "name_offset",
    "name_bytes",
    "value_offset",
    "value_bytes",
)

SNAPSHOT_CACHE = Struct("<4QIII4x")  # 48 bytes
SNAPSHOT_CACHE_FIELDS = (
    "generation",
    "max_bytes",
    "purged_all",
    "last_purge",
    "stale_s",
    "workload_count",
    "backend_count",
)

SNAPSHOT_CACHE_BACKEND = Struct("<QQ")  # 16 bytes
SNAPSHOT_CACHE_BACKEND_FIELDS = (
    "key",
    "workload",
)

SNAPSHOT_PURGE = Struct("<QII")  # 16 bytes
SNAPSHOT_PURGE_FIELDS = (
    "number",
    "kind",
    "text_bytes",
)

SNAPSHOT_CERTIFICATE = Struct("<Q7I4x")  # 40 bytes
SNAPSHOT_CERTIFICATE_FIELDS = (
    "key",
    "chain_offset",
    "chain_bytes",
    "private_offset",
    "private_bytes",
    "ocsp_offset",
    "ocsp_bytes",
    "flags",
)

SNAPSHOT_AUTHORITY = Struct("<QII")  # 16 bytes
SNAPSHOT_AUTHORITY_FIELDS = (
    "key",
    "pem_offset",
    "pem_bytes",
)

SNAPSHOT_TICKET_KEY = Struct("<16s32s32s")  # 80 bytes
SNAPSHOT_TICKET_KEY_FIELDS = (
    "name",
    "aes",
    "hmac",
)

SNAPSHOT_CHALLENGE = Struct("<8I")  # 32 bytes
SNAPSHOT_CHALLENGE_FIELDS = (
    "kind",
    "host_offset",
    "host_bytes",
    "token_offset",
    "token_bytes",
    "answer_offset",
    "answer_bytes",
    "certificate",
)

SNAPSHOT_PREFIX = Struct("<16sBB2x")  # 20 bytes
SNAPSHOT_PREFIX_FIELDS = (
    "address",
    "family",
    "bits",
)

NAMES_HEADER = Struct("<8I16s16s4s4s4BI")  # 80 bytes
NAMES_HEADER_FIELDS = (
    "version",
    "resolver_count",
    "client_count",
    "deployment_count",
    "service_count",
    "port_count",
    "replica_count",
    "string_bytes",
    "overlay6",
    "containers6",
    "overlay4",
    "containers4",
    "overlay6_bits",
    "containers6_bits",
    "overlay4_bits",
    "containers4_bits",
    "ttl_s",
)

NAMES_RESOLVER = Struct("<16sHB1x")  # 20 bytes
NAMES_RESOLVER_FIELDS = (
    "address",
    "port",
    "family",
)

NAMES_CLIENT = Struct("<III4s16s")  # 32 bytes
NAMES_CLIENT_FIELDS = (
    "deployment",
    "networks0",
    "networks1",
    "address4",
    "address6",
)

NAMES_DEPLOYMENT = Struct("<II")  # 8 bytes
NAMES_DEPLOYMENT_FIELDS = (
    "name_offset",
    "name_bytes",
)

NAMES_SERVICE = Struct("<9I4s16s")  # 56 bytes
NAMES_SERVICE_FIELDS = (
    "name_offset",
    "name_bytes",
    "deployment",
    "networks0",
    "networks1",
    "port_first",
    "port_count",
    "replica_first",
    "replica_count",
    "address4",
    "address6",
)

NAMES_PORT = Struct("<IIHH")  # 12 bytes
NAMES_PORT_FIELDS = (
    "name_offset",
    "name_bytes",
    "port",
    "flags",
)

NAMES_REPLICA = Struct("<I4s16s")  # 24 bytes
NAMES_REPLICA_FIELDS = (
    "number",
    "address4",
    "address6",
)

COUNTERS_HEADER = Struct("<QIIQ4I13QIIQQI16s4x")  # 192 bytes
COUNTERS_HEADER_FIELDS = (
    "magic",
    "version",
    "header_bytes",
    "size_bytes",
    "threads",
    "endpoint_slots",
    "backend_slots",
    "latency_buckets",
    "endpoint_keys_offset",
    "backends_offset",
    "backend_stride",
    "threads_offset",
    "thread_stride",
    "endpoints_offset",
    "endpoint_stride",
    "generation",
    "applied_revision",
    "worker_pid",
    "is_draining",
    "upstreams_offset",
    "upstream_stride",
    "latency_steps",
    "lanes",
    "lanes_offset",
    "blocks_used",
    "lane_stride",
    "quic_key",
)

COUNTERS_LANE = Struct("<8Q")  # 64 bytes
COUNTERS_LANE_FIELDS = (
    "state",
    "pid",
    "start_ticks",
    "first_block",
    "blocks",
    "until_ns",
    "violation",
    "opens",
)

COUNTERS_BACKEND = Struct("<16Q")  # 128 bytes
COUNTERS_BACKEND_FIELDS = (
    "key",
    "open",
    "failures",
    "failures_in_row",
    "ewma_us",
    "ejected_until_ns",
    "requests",
    "ewma_at_ns",
    "ejections",
    "ejections_in_row",
    "since_ns",
    "last_reason",
    "last_failure_ns",
    "circuit_open",
    "connections",
    "pending",
)

COUNTERS_THREAD = Struct("<344Q")  # 2752 bytes
COUNTERS_THREAD_FIELDS = (
    "epoch_seen",
    "accepts",
    "open_connections",
    "upstream_connects",
    "upstream_open",
    "protocol_errors",
    "over_capacity",
    "fd_exhausted",
    "no_route",
    "client_timeouts",
    "bad_responses",
    "stale_pooled",
    "tunnels",
    "open_tunnels",
    "loop_turns",
    "pipe_bytes",
    *(f"refused{index}" for index in range(32)),
    "tls_handshakes",
    "tls_resumptions",
    "tls_failures",
    "tls_versions0",
    "tls_versions1",
    "tls_versions2",
    "tls_versions3",
    "tls_no_certificate",
    "tls_client_refused",
    "tls_passed_through",
    "tls_open",
    "tls_bytes_in",
    "tls_bytes_out",
    "upstream_tls_handshakes",
    "upstream_tls_resumptions",
    "upstream_tls_failures",
    "upstream_reuses",
    "h2_connections",
    "h2_open",
    "h2_streams",
    "h2_streams_open",
    "h2_resets",
    "h2_refused",
    "h2_floods",
    "h2_goaways",
    "upstream_h2_connections",
    "upstream_h2_streams",
    "tcp_connections",
    "tcp_open",
    "udp_sessions",
    "udp_open",
    "udp_datagrams_in",
    "udp_datagrams_out",
    "udp_dropped",
    "proxy_headers",
    "proxy_errors",
    "memory_bytes",
    "memory_shed",
    "slow_closed",
    "challenges",
    "redirects",
    "held_open",
    "events",
    "events_lost",
    "spans",
    "spans_lost",
    "log_lines",
    "log_lost",
    "splice_bytes",
    "memory_trims",
    "memory_idle_closed",
    "memory_cut",
    "dns_queries",
    "dns_kept",
    "dns_asked",
    "dns_failed",
    "connect_sum_us",
    "buffered_requests",
    "buffered_responses",
    "buffer_bytes",
    "buffer_disk_bytes",
    "buffer_unwritten",
    "h3_connections",
    "h3_open",
    "h3_streams",
    "h3_retries",
    "h3_refused",
    "h3_floods",
    "h3_stateless_resets",
    "h3_memory_bytes",
    "other0",
    "other1",
    "other2",
    "other3",
    "other4",
    "other5",
    "other6",
    "other7",
    "other8",
    "other9",
    *(f"connect{index}" for index in range(216)),
)

COUNTERS_ENDPOINT = Struct("<520Q")  # 4160 bytes
COUNTERS_ENDPOINT_FIELDS = (
    "open",
    "status0",
    "status1",
    "status2",
    "status3",
    "status4",
    "status5",
    "bytes_in",
    "bytes_out",
    "retries",
    "connect_errors",
    "timeouts",
    "own_errors",
    "cut_responses",
    "latency_sum_us",
    "latency_count",
    "key",
    *(f"failures{index}" for index in range(32)),
    "protocols0",
    "protocols1",
    "protocols2",
    "protocols3",
    "protocols4",
    "protocols5",
    "protocols6",
    "protocols7",
    "tls0",
    "tls1",
    "tls2",
    "tls3",
    "first_byte_sum_us",
    "first_byte_count",
    "retries_denied",
    "ejections",
    "tunnels",
    "open_tunnels",
    "held",
    "held_open",
    "logged",
    "spans",
    "cache_bytes",
    "cache0",
    "cache1",
    "cache2",
    "cache3",
    "cache4",
    "cache5",
    "cache6",
    "cache7",
    "cache8",
    "cache9",
    "cache10",
    "cache11",
    "cache12",
    "cache13",
    "cache14",
    "cache15",
    *(f"latency{index}" for index in range(216)),
    *(f"first_byte{index}" for index in range(216)),
)

COUNTERS_UPSTREAM = Struct("<280Q")  # 2240 bytes
COUNTERS_UPSTREAM_FIELDS = (
    "key",
    "open",
    "requests",
    "status0",
    "status1",
    "status2",
    "status3",
    "status4",
    "status5",
    "bytes_in",
    "bytes_out",
    "connects",
    "connections",
    "reuses",
    "retries",
    "ejections",
    "connect_sum_us",
    "first_byte_sum_us",
    "first_byte_count",
    "tls_handshakes",
    "tls_resumptions",
    "h2_streams",
    "circuit_open",
    "pending",
    "monitored",
    "pages",
    "refused",
    "rush_limit",
    "rush_target_ms",
    "rush_at_ns",
    "rush_patient_ms",
    "rush_refusing_ns",
    *(f"failures{index}" for index in range(30)),
    "event_streams",
    "event_stream_at_ns",
    *(f"first_byte{index}" for index in range(216)),
)

RECORDER_HEADER = Struct("<QIIQIIQQ16x")  # 64 bytes
RECORDER_HEADER_FIELDS = (
    "magic",
    "version",
    "header_bytes",
    "size_bytes",
    "lanes",
    "slots",
    "lane_stride",
    "slot_bytes",
)

RECORDER_LANE = Struct("<Q56x")  # 64 bytes
RECORDER_LANE_FIELDS = (
    "count",
)

RECORD = Struct("<6Q16s8s8sQ7IHH10B2x124s")  # 256 bytes
RECORD_FIELDS = (
    "sequence",
    "start_ns",
    "endpoint_key",
    "backend_key",
    "bytes_in",
    "bytes_out",
    "trace_id",
    "span_id",
    "parent_id",
    "request_hash",
    "head_us",
    "routed_us",
    "chosen_us",
    "connected_us",
    "sent_us",
    "first_byte_us",
    "end_us",
    "status",
    "target_bytes",
    "method",
    "protocol",
    "tls",
    "reason",
    "attempts",
    "flags",
    "client_bytes",
    "host_bytes",
    "kept_bytes",
    "cache",
    "text",
)

RING_HEADER = Struct("<QIIQII32x")  # 64 bytes
RING_HEADER_FIELDS = (
    "magic",
    "version",
    "header_bytes",
    "size_bytes",
    "queues",
    "queue_stride",
)

RING_QUEUE = Struct("<QII48xQQ48xQQ48x")  # 192 bytes
RING_QUEUE_FIELDS = (
    "offset",
    "slots",
    "slot_bytes",
    "head",
    "lost",
    "tail",
    "is_waiting",
)

EVENT = Struct("<6Q4H8x256s")  # 320 bytes
EVENT_FIELDS = (
    "sequence",
    "time_ns",
    "endpoint_key",
    "backend_key",
    "a",
    "b",
    "code",
    "reason",
    "text_bytes",
    "block",
    "text",
)

SPAN = Struct("<7Q16s8s8sQ7IHH10B2x124sH6x240s")  # 512 bytes
SPAN_FIELDS = (
    "sequence",
    "record_sequence",
    "record_start_ns",
    "record_endpoint_key",
    "record_backend_key",
    "record_bytes_in",
    "record_bytes_out",
    "record_trace_id",
    "record_span_id",
    "record_parent_id",
    "record_request_hash",
    "record_head_us",
    "record_routed_us",
    "record_chosen_us",
    "record_connected_us",
    "record_sent_us",
    "record_first_byte_us",
    "record_end_us",
    "record_status",
    "record_target_bytes",
    "record_method",
    "record_protocol",
    "record_tls",
    "record_reason",
    "record_attempts",
    "record_flags",
    "record_client_bytes",
    "record_host_bytes",
    "record_kept_bytes",
    "record_cache",
    "record_",
    "record_text",
    "target_bytes",
    "target",
)

CONTROL_HEAD = Struct("<IHHQ")  # 16 bytes
CONTROL_HEAD_FIELDS = (
    "magic",
    "version",
    "type",
    "request_id",
)

CONTROL_REQUEST = Struct("<IHHQQ4I24x")  # 64 bytes
CONTROL_REQUEST_FIELDS = (
    "head_magic",
    "head_version",
    "head_type",
    "head_request_id",
    "arg",
    "threads",
    "max_connections",
    "max_memory_mib",
    "tls_records",
)

CONTROL_FAILED = Struct("<Ii")  # 8 bytes
CONTROL_FAILED_FIELDS = (
    "listener",
    "error",
)

CONTROL_REPLY = Struct("<IHHQiiQQQ4IQQ4I32sIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIiIIQ4I32x")  # 448 bytes
CONTROL_REPLY_FIELDS = (
    "head_magic",
    "head_version",
    "head_type",
    "head_request_id",
    "code",
    "detail",
    "revision",
    "generation",
    "snapshot_bytes",
    "snapshot_crc32",
    "threads",
    "supervisor_pid",
    "worker_pid",
    "supervisor_start_ticks",
    "worker_start_ticks",
    "state",
    "listeners",
    "failed_count",
    "max_connections",
    "software",
    "failed0_listener",
    "failed0_error",
    "failed1_listener",
    "failed1_error",
    "failed2_listener",
    "failed2_error",
    "failed3_listener",
    "failed3_error",
    "failed4_listener",
    "failed4_error",
    "failed5_listener",
    "failed5_error",
    "failed6_listener",
    "failed6_error",
    "failed7_listener",
    "failed7_error",
    "failed8_listener",
    "failed8_error",
    "failed9_listener",
    "failed9_error",
    "failed10_listener",
    "failed10_error",
    "failed11_listener",
    "failed11_error",
    "failed12_listener",
    "failed12_error",
    "failed13_listener",
    "failed13_error",
    "failed14_listener",
    "failed14_error",
    "failed15_listener",
    "failed15_error",
    "failed16_listener",
    "failed16_error",
    "failed17_listener",
    "failed17_error",
    "failed18_listener",
    "failed18_error",
    "failed19_listener",
    "failed19_error",
    "failed20_listener",
    "failed20_error",
    "failed21_listener",
    "failed21_error",
    "failed22_listener",
    "failed22_error",
    "failed23_listener",
    "failed23_error",
    "failed24_listener",
    "failed24_error",
    "failed25_listener",
    "failed25_error",
    "failed26_listener",
    "failed26_error",
    "failed27_listener",
    "failed27_error",
    "failed28_listener",
    "failed28_error",
    "failed29_listener",
    "failed29_error",
    "failed30_listener",
    "failed30_error",
    "failed31_listener",
    "failed31_error",
    "supervisor_generation",
    "draining",
    "set_aside_revision",
    "set_aside_crc32",
    "worker_flags",
    "max_memory_mib",
    "tls_records",
)
