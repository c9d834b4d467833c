/* SPDX-License-Identifier: Apache-2.0
 * snapshot.h: everything by which the data plane routes, as one immutable, little-endian block.
 *
 * The control process writes the block into a memfd, seals it, and sends it to the supervisor. Supervisor and worker
 * map it read-only and call zl_snapshot_check once. Afterwards every index and name can be used without a check.
 *
 * The block is a header, then sections in any order, each starting at a multiple of 8. An empty section has offset 0.
 * The comment of each record has its format for Python's struct module ('<': little-endian, without padding). Ranges
 * may share records: two hosts may have the same range of routes. The total length of all ranges of one kind must stay
 * below the limit of the section to which they refer. Reserved fields and unknown flags must be 0, since a later
 * version may give them a meaning. */
#ifndef ZL_SNAPSHOT_H
#define ZL_SNAPSHOT_H

#include <assert.h>
#include <stddef.h>
#include <stdint.h>

#define ZL_SNAPSHOT_MAGIC   UINT64_C(0x0050414e534c5a00) /* the bytes "\0ZLSNAP\0" */
#define ZL_SNAPSHOT_VERSION 2u
/* Version for hidden paths. Builds without them refuse a snapshot that has one. */
#define ZL_HIDDEN_VERSION 1u
/* Version of the HTTP rules. Builds without them refuse a snapshot that has some. */
#define ZL_HTTP_RULES_VERSION 1u
/* Version of rules with longer values: lists above 16 KiB, pages above 32 KiB. Builds without them refuse these. */
#define ZL_LONG_RULES_VERSION 1u
/* Version of ZL_BACKEND_TRANSPARENT, `workload` and `leaving_count`. Builds without them refuse a snapshot that uses
 * one. */
#define ZL_BACKENDS_VERSION 1u
/* Version of ZL_RULE_CACHE and ZL_RULE_CACHE_PATH. Builds without them refuse a snapshot that has one. */
#define ZL_CACHE_VERSION 1u
/* Version of ZL_ENDPOINT_NO_BUFFERING and _NO_SHEDDING. Builds without them refuse a snapshot that has one. */
#define ZL_SWITCHES_VERSION 1u
/* Version of ZL_LISTENER_UNREADY. Builds without it refuse a snapshot that has it. */
#define ZL_UNREADY_VERSION 1u
/* Version of `release_limit` and ZL_ENDPOINT_GROWING. Builds without them refuse a snapshot that uses one. */
#define ZL_RELEASE_VERSION 1u
/* Version of ZL_BACKEND_DISTANCE. Builds without it refuse a snapshot that has a distance. */
#define ZL_DISTANCE_VERSION 1u
/* Version of ZL_LISTENER_NO_BBR. Builds without it refuse a snapshot that has it. */
#define ZL_CONGESTION_VERSION 1u
/* Version of ZL_LISTENER_QUIC and ZL_HOST_HTTP3. Builds without them refuse a snapshot that has one. A build that only
 * lacks the libraries of HTTP/3 accepts and ignores them. */
#define ZL_HTTP3_VERSION 1u

/* Limits for input from outside. The sizes are about ten times the needs of the largest planned node. */
#define ZL_SNAPSHOT_MAX_BYTES        (UINT64_C(64) << 20) /* a supervisor maps two snapshots while it replaces one */
#define ZL_SNAPSHOT_MAX_LISTENERS    1028u /* times the number of threads = descriptors; the hard limit may be 20000 */
#define ZL_SNAPSHOT_MAX_HOSTS        65536u
#define ZL_SNAPSHOT_MAX_ROUTES       262144u
#define ZL_SNAPSHOT_MAX_SETS         65536u
#define ZL_SNAPSHOT_MAX_MEMBERS      1048576u
#define ZL_SNAPSHOT_MAX_BACKENDS     65536u
#define ZL_SNAPSHOT_MAX_ENDPOINTS    65536u
#define ZL_SNAPSHOT_MAX_CERTIFICATES 16384u
#define ZL_SNAPSHOT_MAX_AUTHORITIES  1024u
#define ZL_SNAPSHOT_MAX_TICKET_KEYS  8u
#define ZL_SNAPSHOT_MAX_CHALLENGES   4096u
#define ZL_SNAPSHOT_MAX_PREFIXES     65536u
#define ZL_SNAPSHOT_MAX_PROTOCOLS    65536u
#define ZL_SNAPSHOT_MAX_HTTP_RULES   1048576u
#define ZL_SNAPSHOT_MAX_TABLE_BYTES  16777216u /* of names */
#define ZL_SNAPSHOT_MAX_PEM_BYTES    1048576u  /* limit of a chain, key, bundle of authorities, or OCSP response */
#define ZL_SNAPSHOT_MAX_TOKEN_BYTES  512u      /* limit of a challenge's token or answer (RFC 8555 §8.1) */
#define ZL_SNAPSHOT_MAX_HOST_BYTES   255u      /* RFC 1035 §2.3.4, including the leading dot of a wildcard's suffix */
#define ZL_SNAPSHOT_MAX_PATH_BYTES   1024u     /* limit of a route's prefix, not of a request's path */
#define ZL_SNAPSHOT_MAX_NAME_BYTES   255u
#define ZL_SNAPSHOT_MAX_MONITORS_BYTES 8192u
#define ZL_SNAPSHOT_MAX_RULE_BYTES     16384u  /* limit of the value of an HTTP rule */
#define ZL_SNAPSHOT_MAX_PAGE_BYTES     262144u /* limit of an error page */
/* Limit of the value of DENY, ALLOW and LOGIN. Above MAX_RULE_BYTES they are searched by halving: digests are in
 * ascending order; networks too, IPv4 first, and do not overlap. */
#define ZL_SNAPSHOT_MAX_LIST_BYTES   2097152u
#define ZL_SNAPSHOT_DIGEST_BYTES     32u
#define ZL_SNAPSHOT_MAX_FIELD_NAME   64u      /* limit of the name of a header that a rule adds */
#define ZL_SNAPSHOT_MAX_ORIGIN_BYTES 300u     /* limit of an origin of ZL_RULE_CORS */
#define ZL_SNAPSHOT_MAX_FIELDS       32u      /* maximum number of headers that rules add to a head */
#define ZL_SNAPSHOT_MAX_SET_WEIGHT   1048576u /* keeps sums and products of weights far below 64 bits */
#define ZL_SNAPSHOT_MAX_TIMEOUT_MS   86400000u
#define ZL_SNAPSHOT_MAX_RETRIES      3u
#define ZL_SNAPSHOT_RATE_HOURLY      2147483648u /* flag in rate_milli: the other bits count requests per 1000 h */
#define ZL_SNAPSHOT_NO_LIMIT         UINT64_MAX  /* max_body_bytes: unlimited */
#define ZL_SNAPSHOT_NONE             0xffffffffu /* an index that refers to nothing */

/* Two values of a route's idle_ms have a meaning of their own. Earlier builds read them as plain limits. */
#define ZL_IDLE_UNLIMITED_MS 86400000u /* TCP connections stay open while both sides answer keepalive probes */
#define ZL_IDLE_DEFAULT_MS   75000u    /* tunnels, and responses that have begun, get ZL_IDLE_STREAM_MS instead */
#define ZL_IDLE_STREAM_MS    3600000u

/* DSCP of the connections that the proxy makes for public TCP and UDP clients; from the pool for local use (RFC 2474
 * §6). By it, the replica's node recognises them and replaces a node's address (zlayer/node/network/firewall). */
#define ZL_DSCP_PUBLIC 39u

/* struct: '<II'. count is in items of the section, for strings in bytes. */
struct zl_snapshot_section {
    uint32_t offset;
    uint32_t count;
};

enum zl_snapshot_section_id {
    ZL_SECTION_LISTENERS,
    ZL_SECTION_HOSTS,
    ZL_SECTION_ROUTES,
    ZL_SECTION_SETS,
    ZL_SECTION_MEMBERS,
    ZL_SECTION_BACKENDS,
    ZL_SECTION_ENDPOINTS,
    ZL_SECTION_STRINGS, /* names, PEM and DER, in any order */
    ZL_SECTION_CERTIFICATES,
    ZL_SECTION_AUTHORITIES,
    ZL_SECTION_TICKET_KEYS,
    ZL_SECTION_CHALLENGES,
    ZL_SECTION_PREFIXES,
    ZL_SECTION_NAMES,      /* bytes: zl/names.h. Builds without this section refuse a snapshot that has one */
    ZL_SECTION_PROTOCOLS,  /* as NAMES; present while a service has replicas with different protocols */
    ZL_SECTION_HTTP_RULES, /* as NAMES; present if an endpoint has rules */
    ZL_SECTION_COUNT
};

#define ZL_SNAPSHOT_TABLE 16u /* entries in the header's table; those from ZL_SECTION_COUNT on are 0 */

/* Hosts and endpoints have the index of their first HTTP rule plus 1 in `flags`, from this bit on. */
#define ZL_HTTP_RULES_SHIFT 8u

/* struct: '<QIIQQII32I24x' = 192 bytes */
struct zl_snapshot_header {
    uint64_t magic;
    uint32_t version;
    uint32_t header_bytes; /* 192 */
    uint64_t size_bytes;   /* size of the whole block, a multiple of 8; the memfd has exactly this length */
    uint64_t revision;     /* the routing revision, which the supervisor reports as applied */
    uint32_t crc32;        /* zlib.crc32 of the whole block, with 0 in this field */
    uint32_t flags;        /* 0 */
    struct zl_snapshot_section sections[ZL_SNAPSHOT_TABLE]; /* by enum zl_snapshot_section_id */
    uint8_t reserved[24];
};

enum zl_listener_kind {
    ZL_LISTENER_HTTP =
        0, /* HTTP/1, HTTP/2, WebSocket; with TLS also connections that are passed through by their SNI */
    ZL_LISTENER_TCP = 1,
    ZL_LISTENER_UDP = 2,
    ZL_LISTENER_DNS_UDP = 3, /* answers queries from the section of names, and through its resolvers */
    ZL_LISTENER_DNS_TCP = 4,
    ZL_LISTENER_QUIC = 5, /* HTTP/3 over UDP. Its other fields are those of the public TLS listener at the same port */
};

enum {
    ZL_LISTENER_FREEBIND = 1, /* IP_FREEBIND: the address may not exist yet (a service's virtual address) */
    ZL_LISTENER_TLS = 2,      /* HTTP and QUIC only: every connection starts with a ClientHello */
    ZL_LISTENER_PROXY_IN = 8, /* connections from `prefixes` start with a PROXY protocol header; others are closed */
    ZL_LISTENER_UNREADY = 32, /* /.zlayer/ready fails, so that load balancers avoid this node */
    ZL_LISTENER_NO_BBR = 64,  /* a public listener keeps the machine's congestion control */
};

/* struct: '<16sHBBIIIIIIIII8x' = 64 bytes. Unique by family, address, port, and whether it is UDP.
 * Its hosts start at host_first: first the exact ones, then the wildcards, then at most one "any". TCP and UDP have a
 * route instead of hosts; DNS has neither. */
struct zl_snapshot_listener {
    uint8_t address[16]; /* network order; IPv4 in the first 4 bytes, the rest 0 */
    uint16_t port;       /* host order, 1..65535 */
    uint8_t family;      /* 4 or 6 */
    uint8_t kind;        /* enum zl_listener_kind */
    uint32_t flags;      /* ZL_LISTENER_* */
    uint32_t host_first;
    uint32_t host_exact_count;
    uint32_t host_wildcard_count;
    uint32_t host_any_count; /* 0 or 1 */
    uint32_t route;          /* TCP and UDP: index of the only route, whose path is "/"; otherwise NONE */
    uint32_t certificate;    /* TLS: for clients whose name has no certificate. NONE: clients that name no known host
                              * get any host's certificate, others are refused */
    uint32_t prefix_first;   /* range of prefixes: peers whose X-Forwarded-* and PROXY headers are trusted */
    uint32_t prefix_count;
    uint8_t reserved[8];
};

enum {
    ZL_HOST_REDIRECT_HTTPS =
        1, /* answer plain requests with a redirect (308) to https, except for challenges (RFC 8555 §8.3) */
    ZL_HOST_PASSTHROUGH = 2, /* pass TLS through to the set of the only route, whose path is "/" */
    ZL_HOST_HSTS_SUBDOMAINS = 4,
    ZL_HOST_HTTP3 = 8, /* served at a QUIC listener, which responses announce by Alt-Svc */
};

enum zl_client_auth {
    ZL_CLIENT_AUTH_NONE = 0,
    ZL_CLIENT_AUTH_OPTIONAL = 1, /* requested; an invalid certificate fails the handshake, a missing one does not */
    ZL_CLIENT_AUTH_REQUIRE = 2,
};

/* struct: '<IIIIIIIIHBB' = 36 bytes. Names are in lower case and without a port. Exact names and wildcards are each in
 * strictly ascending order of their bytes (Python: sorted(name.encode())). A wildcard's name is its suffix with the
 * dot: "*.example.com" is ".example.com"; it matches one or more labels. "any" has an empty name. */
struct zl_snapshot_host {
    uint32_t name_offset; /* offset from the start of the strings section */
    uint32_t name_bytes;
    uint32_t route_first; /* its routes: the longest path first, then in ascending order of bytes, without duplicates */
    uint32_t route_count;
    uint32_t flags;          /* ZL_HOST_*; with REDIRECT_HTTPS also a rule: ZL_RULE_CANONICAL_HOST */
    uint32_t certificate;    /* certificate for this name; NONE: use the listener's */
    uint32_t authority;      /* CA that signs the host's client certificates; NONE when client_auth is NONE */
    uint32_t hsts_max_age_s; /* 0: no Strict-Transport-Security (RFC 6797) */
    uint16_t redirect_port;  /* for REDIRECT_HTTPS; 443 is omitted from the URL. 0 without that flag */
    uint8_t client_auth;     /* enum zl_client_auth */
    uint8_t min_tls;         /* 2 or 3: TLS 1.2, 1.3; 0: the data plane's default */
};

enum {
    ZL_ROUTE_STRIP_PREFIX = 1, /* remove the matched prefix from the path that the backend gets */
};

/* struct: '<IIIIIIIIQHHI' = 48 bytes */
struct zl_snapshot_route {
    uint32_t path_offset; /* the prefix: starts with '/', and does not end with '/' unless it is "/" */
    uint32_t path_bytes;
    uint32_t set;      /* index of a backend set; requests to a set without members get 503 */
    uint32_t endpoint; /* index of the endpoint whose counters, limits and log apply */
    uint32_t connect_ms;
    uint32_t request_ms; /* time from the end of the request to the response's first byte */
    uint32_t idle_ms;    /* how long a body, a tunnel or a persistent connection may be idle */
    uint32_t flags;      /* ZL_ROUTE_* */
    uint64_t max_body_bytes;
    uint16_t retries;       /* 0..ZL_SNAPSHOT_MAX_RETRIES */
    uint16_t hidden_bytes;  /* length of the list of paths that are answered with 404 (zl_path_starts_with); 0: none.
                             * Builds without this field read it as a part of `retries`, and refuse the snapshot */
    uint32_t hidden_offset; /* lines, each starting with '/' and ending with a newline */
};

enum zl_lb {
    ZL_LB_ROUND_ROBIN = 0,
    ZL_LB_LEAST_CONN = 1,
    ZL_LB_P2C_EWMA = 2,
    ZL_LB_HASH = 3, /* consistent hashing: Maglev over hash_on */
    ZL_LB_RANDOM = 4,
};

enum zl_hash_on {
    ZL_HASH_ON_IP = 0,
    ZL_HASH_ON_HEADER = 1,
    ZL_HASH_ON_COOKIE = 2,
};

/* struct: '<IIIIIIIIIIIIIIII' = 64 bytes. A limit of 0 means none. */
struct zl_snapshot_set {
    uint32_t lb; /* enum zl_lb */
    uint32_t member_first;
    uint32_t member_count;
    uint32_t weight_total;     /* sum of its members' weights */
    uint32_t hash_on;          /* enum zl_hash_on; 0 unless lb is HASH */
    uint32_t hash_name_offset; /* name of the header (in lower case) or cookie; 0 bytes for IP */
    uint32_t hash_name_bytes;
    uint32_t slow_start_ms;   /* how long a new backend's weight increases; 0: full weight at once */
    uint32_t max_connections; /* maximum number of connections to one backend, from all threads */
    uint32_t max_pending;     /* requests that may wait for a connection to one backend */
    uint32_t max_requests;    /* maximum number of requests in progress at one backend */
    uint32_t eject_percent;   /* how many of the members may be ejected at the same time, 0..100 */
    uint32_t panic_percent;   /* when a smaller part of the members than this is healthy, ignore health; 0..100 */
    uint32_t failures_in_row; /* failures after which a backend is ejected; 0: never */
    uint32_t leaving_count;   /* further entries after the members: backends that are asked only for files */
    uint32_t release_limit;   /* held requests that one backend gets at a time; 0: the default */
};

/* struct: '<I': an index into the backends. The next section starts at a multiple of 8. */
struct zl_snapshot_member {
    uint32_t backend;
};

enum {
    ZL_BACKEND_LAST_RESORT = 1, /* use the backend only when no other member is available */
    ZL_BACKEND_OWN = 4,         /* backend on this node, in a set that also has backends on other nodes */
    ZL_BACKEND_ASLEEP = 2,      /* frozen until the control process learns that it was chosen (ZL_EVENT_WAKE) */
    ZL_BACKEND_TRANSPARENT = 8, /* its answers to foreign addresses return to the proxy, which may connect from these */
    ZL_BACKEND_DISTANCE = 240,  /* four bits: the distance to the backend's node; 0: at this site, or not measured */
};

/* Distance 1 stands for this round trip, and each further one for so many percent of the one before: 15 is 667 ms. */
#define ZL_BACKEND_DISTANCE_SHIFT        4u
#define ZL_BACKEND_DISTANCE_FIRST_US     10000u
#define ZL_BACKEND_DISTANCE_STEP_PERCENT 135u

/* struct: '<Q16sHBBIII' = 40 bytes */
struct zl_snapshot_backend {
    uint64_t key;        /* not 0: identifies the backend (allocation and port) in all snapshots */
    uint8_t address[16]; /* in the same form as a listener's address */
    uint16_t port;
    uint8_t family;  /* 4 or 6 */
    uint8_t flags;   /* ZL_BACKEND_* */
    uint32_t slot;   /* in the backend table (counters.h), unique within a snapshot. The control process keeps the slot
                      * while the backend exists, and assigns it to another key only when the slot's open count is 0 */
    uint32_t weight; /* 1.. */
    uint32_t workload; /* equal for backends that run the same version of a service; 0: all members of its sets do */
};

enum zl_upstream_protocol {
    ZL_UPSTREAM_H1 = 0,
    ZL_UPSTREAM_H2C = 1, /* HTTP/2 by prior knowledge */
    ZL_UPSTREAM_TLS = 2, /* HTTP/1.1 over TLS */
};

enum {
    ZL_ENDPOINT_HOLD = 1,          /* requests without a backend wait for one (hold_max, hold_ms) */
    ZL_ENDPOINT_PAUSED = 2,        /* requests wait even if there are backends */
    ZL_ENDPOINT_TLS_INSECURE = 4,  /* do not verify the backend's certificate */
    ZL_ENDPOINT_STICKY = 16,       /* at the node's own addresses, a cookie names the client's backend */
    ZL_ENDPOINT_NO_BUFFERING = 32, /* bodies move only as fast as the slower side */
    ZL_ENDPOINT_NO_SHEDDING = 64,  /* requests are forwarded even in a rush */
    ZL_ENDPOINT_GROWING = 128,     /* further backends are starting, for which held requests wait longer */
};

enum zl_access_log {
    ZL_ACCESS_LOG_OFF = 0,
    ZL_ACCESS_LOG_JSON = 1,
    ZL_ACCESS_LOG_COMBINED = 2,
};

/* struct: '<QIIIBBBxIIIIIIIIIIIIIIIIII' = 96 bytes. A limit of 0 means none. */
struct zl_snapshot_endpoint {
    uint64_t key;  /* not 0: identifies the endpoint (deployment, service, endpoint) in all snapshots */
    uint32_t slot; /* slot in the endpoint counters (counters.h), unique within a snapshot */
    uint32_t name_offset;
    uint32_t name_bytes;
    uint8_t upstream;   /* enum zl_upstream_protocol */
    uint8_t proxy_out;  /* version of the PROXY protocol to the backend: 0 none, 1, 2 */
    uint8_t access_log; /* enum zl_access_log */
    uint8_t reserved0;
    uint32_t flags;           /* ZL_ENDPOINT_*, and the HTTP rules for requests to the node's own addresses */
    uint32_t max_connections; /* maximum number of clients with a request in progress here */
    uint32_t rate_milli;      /* requests per 1000 s and client address; with RATE_HOURLY per 1000 h */
    uint32_t rate_burst;      /* requests that may arrive at once */
    uint32_t max_head_bytes;
    uint32_t min_rate_bytes;  /* slower bodies, in bytes per second, are cut off */
    uint32_t hold_max;        /* requests that may wait at the same time */
    uint32_t hold_ms;         /* how long a request may wait */
    uint32_t retry_percent;   /* retry budget: retries per 100 requests */
    uint32_t access_sample;   /* log one of this many requests; 0 counts as 1 */
    uint32_t trace_sample;    /* start one sampled trace for this many requests; 0: none */
    uint32_t tls_name_offset; /* SNI for the backend, and the name in its certificate; empty: use its address */
    uint32_t tls_name_bytes;
    uint32_t authority;       /* that signs the backend's certificate. NONE: no authority, so only an endpoint with
                               * TLS_INSECURE can connect */
    uint32_t monitors_offset; /* monitors, whose requests do not wake replicas; 0 bytes: none. Lines, each ending with a
                               * newline: 'a' and a part of User-Agent in lower case, or 'p' and a path */
    uint32_t monitors_bytes;
    uint32_t protocol_first; /* range of protocols: backends that differ from this endpoint's settings */
    uint32_t protocol_count;
};

enum {
    /* The revision strips the prefix where the endpoint's routes do not, or keeps it where they strip it. Builds
     * without this flag refuse a snapshot that has it. */
    ZL_PROTOCOL_OTHER_STRIP = 8,
};

/* struct: '<IBB2xIIII' = 24 bytes. The protocol of one backend that runs another revision, and therefore differs from
 * the endpoint's settings. */
struct zl_snapshot_protocol {
    uint32_t backend; /* index of the backend */
    uint8_t upstream; /* all fields from `upstream` on have the same meaning as in struct zl_snapshot_endpoint */
    uint8_t proxy_out;
    uint8_t reserved[2];
    uint32_t flags; /* ZL_ENDPOINT_TLS_INSECURE, ZL_PROTOCOL_* */
    uint32_t tls_name_offset;
    uint32_t tls_name_bytes;
    uint32_t authority;
};

/* Kinds of HTTP rules. An endpoint's rules are stored in ascending order of these numbers. From ZL_RULE_REFUSE_AGENTS
 * on they are applied in this order: refusals come before the endpoint's limits, replies after them. */
enum zl_http_rule_kind {
    ZL_RULE_RESPONSE_FIELD = 1,   /* replace the response header `name` by the line `value`; empty: remove it */
    ZL_RULE_RESPONSE_DEFAULT = 2, /* add the line `value` to responses without the header `name` */
    ZL_RULE_REQUEST_FIELD = 3,    /* as RESPONSE_FIELD, for requests to the backend */
    ZL_RULE_COMPRESS = 4,         /* compress responses for clients that accept gzip */
    ZL_RULE_ADD_PREFIX = 5,       /* add `name` before the path of requests to the backend */
    ZL_RULE_CORS = 6, /* pages of the origins in `value`, one per line, may read responses. "*": all pages. A '*' in an
                         origin stands for labels of a host name */
    /* the HTML page `value` for replies of the proxy with this status; 4 and 5: with any status of that class */
    ZL_RULE_ERROR_PAGE = 7,
    ZL_RULE_HIDE_COOKIES = 8, /* the backend does not get cookies whose names start with `name` */
    /* people with a valid cookie pass without ZL_RULE_FORWARD_AUTH, unless the path contains `name`. `value`: the
     * cookie's name, a newline, the policy and one or more keys, each of 32 bytes (proxy/routing/sign_in.h) */
    ZL_RULE_SIGNED_IN = 9,
    /* store responses. `name`: the query's parameters that are removed, one per line. `value`: struct zl_snapshot_cache
     * and the records that follow it; its limit is ZL_SNAPSHOT_MAX_LIST_BYTES */
    ZL_RULE_CACHE = 10,
    /* responses for the path `name` that have no lifetime get that of `value` (4 bytes, in seconds); 0: requests bypass
     * the cache. The first rule that matches applies */
    ZL_RULE_CACHE_PATH = 11,
    ZL_RULE_REFUSE_AGENTS = 32,  /* refuse clients whose User-Agent has one of the lines of `value`, in lower case */
    ZL_RULE_DENY = 33,           /* refuse clients in the networks of `value`: an array of struct zl_snapshot_prefix */
    ZL_RULE_ALLOW = 34,          /* refuse all clients that are not in these networks */
    ZL_RULE_CANONICAL_HOST = 64, /* redirect requests for other hosts than `value` */
    ZL_RULE_REDIRECT = 65,       /* redirect the path `name` to `value` */
    /* answer all requests with status 503 and the page `value`, except those of clients in the networks of `name` */
    ZL_RULE_MAINTENANCE = 66,
    ZL_RULE_RESPOND = 68,   /* answer the path `name` with the text `value` */
    ZL_RULE_PREFLIGHT = 70, /* answer CORS preflight requests with the header lines `value`; follows ZL_RULE_CORS */
    ZL_RULE_OPEN_PATH = 72, /* requests for the path `name`, and paths below it, need no login */
    ZL_RULE_LOGIN = 73,     /* HTTP Basic; `value` has a key and digests: SHA-256 of the key and the credentials */
    /* ask the endpoint in a slot with `GET name`; `value`: the slot (4 bytes) and, one per line, names of header fields
     * that are copied from its response to the request. A first line that starts with '>' has the address to which
     * browsers are redirected after status 401; earlier builds take it for a name that no field has */
    ZL_RULE_FORWARD_AUTH = 74,
    ZL_RULE_END = 255, /* follows the last rule of an endpoint */
};

enum {
    ZL_RULE_PREFIX = 1,      /* REDIRECT: also paths below `name`. They replace the '*' in `value`, if there is one */
    ZL_RULE_PUBLIC = 2,      /* CACHE_PATH, which also has PREFIX: such responses answer requests with credentials */
    ZL_RULE_GUARDED = 1,     /* CACHE: the endpoint has a login, so all requests count as having credentials */
    ZL_RULE_CREDENTIALS = 1, /* CORS: requests may have cookies and logins */
    ZL_RULE_ANY_FIELD = 1,   /* PREFLIGHT: allow all header fields that the browser asks for */
    ZL_RULE_HTML = 1,        /* RESPOND: the type of the text; 0: text/plain */
    ZL_RULE_JSON = 2,
    ZL_RULE_XML = 3,
};

/* struct: '<BBHIIII' = 20 bytes. The rules of an endpoint are stored one after another, with ZL_RULE_END behind them.
 * Endpoints with the same rules share them. */
struct zl_snapshot_http_rule {
    uint8_t kind; /* enum zl_http_rule_kind */
    uint8_t flags;
    uint16_t status; /* of the reply */
    uint32_t name_offset;
    uint32_t name_bytes;
    uint32_t value_offset;
    uint32_t value_bytes;
};

/* struct: '<QQQQIII4x' = 48 bytes. It is followed, without alignment, by the workloads whose responses may answer (8
 * bytes each), the backends whose responses may be stored, and the purges after `purged_all`, newest first. */
struct zl_snapshot_cache {
    uint64_t generation; /* changes with every setting that changes the app's responses, or what is stored */
    uint64_t max_bytes;  /* of the node's whole cache; 0: a quarter of the worker's limit */
    uint64_t purged_all; /* responses to requests that started before the purge with this number are invalid */
    uint64_t last_purge; /* the highest number of a purge */
    uint32_t stale_s;    /* how long expired responses answer while no backend does */
    uint32_t workload_count;
    uint32_t backend_count;
    uint8_t reserved[4];
};

/* struct: '<QQ' = 16 bytes */
struct zl_snapshot_cache_backend {
    uint64_t key;
    uint64_t workload; /* not 0 */
};

enum zl_purge_kind {
    ZL_PURGE_TAG = 0,
    ZL_PURGE_PATH = 1,   /* with any query */
    ZL_PURGE_PREFIX = 2, /* the path and all below it */
};

/* struct: '<QII' = 16 bytes. Its text follows. */
struct zl_snapshot_purge {
    uint64_t number;
    uint32_t kind; /* enum zl_purge_kind */
    uint32_t text_bytes;
};

enum {
    ZL_CERTIFICATE_CHALLENGE = 1, /* only for ALPN acme-tls/1 (RFC 8737) */
};

/* struct: '<QIIIIIIII' = 40 bytes. */
struct zl_snapshot_certificate {
    uint64_t key; /* not 0: a hash of the whole certificate, which identifies it in all snapshots; unique within a
                   * snapshot */
    uint32_t chain_offset; /* PEM, the leaf certificate first */
    uint32_t chain_bytes;
    uint32_t private_offset; /* PEM, unencrypted */
    uint32_t private_bytes;
    uint32_t ocsp_offset; /* DER of an OCSP response for stapling; 0 bytes: none */
    uint32_t ocsp_bytes;
    uint32_t flags; /* ZL_CERTIFICATE_* */
    uint32_t reserved;
};

/* struct: '<QII' = 16 bytes. */
struct zl_snapshot_authority {
    uint64_t key;        /* identifies the authority, like the key of a certificate */
    uint32_t pem_offset; /* one or more certificates */
    uint32_t pem_bytes;
};

/* struct: '<16s32s32s' = 80 bytes. The first key encrypts session tickets, and all keys decrypt them (RFC 5077 §4). */
struct zl_snapshot_ticket_key {
    uint8_t name[16];
    uint8_t aes[32];
    uint8_t hmac[32];
};

enum zl_challenge_kind {
    ZL_CHALLENGE_HTTP_01 = 0,     /* RFC 8555 §8.3: token and answer */
    ZL_CHALLENGE_TLS_ALPN_01 = 1, /* RFC 8737: certificate */
};

/* struct: '<IIIIIIII' = 32 bytes. In any order. */
struct zl_snapshot_challenge {
    uint32_t kind; /* enum zl_challenge_kind */
    uint32_t host_offset;
    uint32_t host_bytes;
    uint32_t token_offset;
    uint32_t token_bytes;
    uint32_t answer_offset;
    uint32_t answer_bytes;
    uint32_t certificate; /* NONE for HTTP-01 */
};

/* struct: '<16sBB2x' = 20 bytes. */
struct zl_snapshot_prefix {
    uint8_t address[16]; /* as in a listener; bits after the prefix are 0 */
    uint8_t family;
    uint8_t bits; /* 0..32 or 0..128 */
    uint8_t reserved[2];
};

static_assert(sizeof(struct zl_snapshot_section) == 8, "another process writes it");
static_assert(sizeof(struct zl_snapshot_header) == 192, "another process writes it");
static_assert(sizeof(struct zl_snapshot_listener) == 64, "another process writes it");
static_assert(sizeof(struct zl_snapshot_host) == 36, "another process writes it");
static_assert(sizeof(struct zl_snapshot_route) == 48, "another process writes it");
static_assert(sizeof(struct zl_snapshot_set) == 64, "another process writes it");
static_assert(sizeof(struct zl_snapshot_member) == 4, "another process writes it");
static_assert(sizeof(struct zl_snapshot_backend) == 40, "another process writes it");
static_assert(sizeof(struct zl_snapshot_endpoint) == 96, "another process writes it");
static_assert(sizeof(struct zl_snapshot_protocol) == 24, "another process writes it");
static_assert(sizeof(struct zl_snapshot_http_rule) == 20, "another process writes it");
static_assert(sizeof(struct zl_snapshot_cache) == 48, "another process writes it");
static_assert(sizeof(struct zl_snapshot_cache_backend) == 16, "another process writes it");
static_assert(sizeof(struct zl_snapshot_purge) == 16, "another process writes it");
static_assert(sizeof(struct zl_snapshot_certificate) == 40, "another process writes it");
static_assert(sizeof(struct zl_snapshot_authority) == 16, "another process writes it");
static_assert(sizeof(struct zl_snapshot_ticket_key) == 80, "another process writes it");
static_assert(sizeof(struct zl_snapshot_challenge) == 32, "another process writes it");
static_assert(sizeof(struct zl_snapshot_prefix) == 20, "another process writes it");
static_assert(offsetof(struct zl_snapshot_header, sections) == 40, "another process writes it");
static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the block is read in place");

/* Why a block was refused: the first fault that was found. Sent to the control process as `detail` (control.h). */
enum zl_snapshot_fault {
    ZL_SNAPSHOT_GOOD = 0,
    ZL_SNAPSHOT_BAD_SIZE, /* too short, too long, or different from the header's size */
    ZL_SNAPSHOT_BAD_MAGIC,
    ZL_SNAPSHOT_BAD_VERSION,
    ZL_SNAPSHOT_BAD_CHECKSUM,
    ZL_SNAPSHOT_BAD_RESERVED, /* a reserved field or an unknown flag is set */
    ZL_SNAPSHOT_BAD_SECTION,  /* a section exceeds the block or its limit, or is misaligned */
    ZL_SNAPSHOT_BAD_LISTENER,
    ZL_SNAPSHOT_BAD_HOST,
    ZL_SNAPSHOT_BAD_ROUTE,
    ZL_SNAPSHOT_BAD_SET,
    ZL_SNAPSHOT_BAD_MEMBER,
    ZL_SNAPSHOT_BAD_BACKEND,
    ZL_SNAPSHOT_BAD_ENDPOINT,
    ZL_SNAPSHOT_BAD_CERTIFICATE,
    ZL_SNAPSHOT_BAD_AUTHORITY,
    ZL_SNAPSHOT_BAD_CHALLENGE,
    ZL_SNAPSHOT_BAD_PREFIX,
    ZL_SNAPSHOT_NO_MEMORY, /* no memory to check for duplicate slots */
    ZL_SNAPSHOT_BAD_NAMES,
    ZL_SNAPSHOT_BAD_PROTOCOL,
    ZL_SNAPSHOT_BAD_HTTP_RULE,
};

/* Check all offsets, counts, orders and ranges in the `size_bytes` bytes at `block`, which is 8-aligned and borrowed
 * for this call. */
enum zl_snapshot_fault zl_snapshot_check(const void *block, size_t size_bytes);

/* Return zlib's CRC-32 of the block with 0 in the crc32 field; size_bytes >= 192. */
uint32_t zl_snapshot_crc32(const void *block, size_t size_bytes);

#endif
