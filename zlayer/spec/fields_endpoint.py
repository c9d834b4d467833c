"""Declares the fields of endpoints: which requests the proxy serves, and how it balances them."""

import msgspec

from zlayer.model.deployment import (
    DEFAULT_IDLE_S,
    HTTP_PROTOCOLS,
    Endpoint,
    EndpointLimits,
    Hsts,
    ListenAt,
    Timeouts,
    TlsOptions,
    UpstreamTlsOptions,
)
from zlayer.model.edge.http_rules import NO_RULES
from zlayer.spec import hints, translate
from zlayer.spec.fields_http import HTTP_RULE_FIELDS, HTTP_RULES
from zlayer.spec.scalar_shapes import (
    AUTHORITIES,
    ENDPOINT_NAME,
    HASH_ON,
    HOST,
    LISTEN,
    MEMORY,
    PATH_START,
    PORT,
    RATE,
    SECRET_NAME,
    TARGET_HOST,
    TLS_VERSION,
    UPSTREAM_AUTHORITIES,
    URL_PATH,
    duration,
)
from zlayer.spec.shapes import Choice, Flag, Integer, OneOrMany, OrNull
from zlayer.spec.tables import Field, Table

HTTP_ONLY = (  # keys that tcp and udp may not have
    "path",
    "host",
    "dns",
    "tls",
    "tls_options",
    "strip_prefix",
    "hidden",
    "sticky",
    "buffering",
    "load_shedding",
    "http3",
    "redirect_https",
    "upstream",
    "upstream_tls",
    *HTTP_RULES,
)
REQUEST_LIMITS = {"max_body": "bodies", "max_head": "headers"}  # limits of HTTP requests, which the proxy must parse


def _omit(record: msgspec.Struct, field: Field) -> bool:
    """Return whether `dump` omits the field because the parser rejects it for this kind of endpoint."""
    assert isinstance(record, Endpoint)  # noqa: S101  # the record type of this table
    if record.protocol not in HTTP_PROTOCOLS and field.name in HTTP_ONLY:
        return True
    if (field.name == "tls_options" and not record.ends_tls) or (
        field.name == "upstream_tls" and record.upstream != "tls"
    ):
        return True
    if field.name in HTTP_RULES and getattr(record, field.target) == getattr(NO_RULES, field.target):
        return True
    if field.name in ("host", "hidden", "sticky") and not getattr(record, field.target):
        return True
    return field.name == "path" and record.tls == "passthrough"


class _EndpointTable(Table):
    """Converts `expose: cluster` to the record's flag `for_cluster`, and the address in `listen` to
    `listen_address`."""

    def make(self, values: dict[str, object]) -> msgspec.Struct:
        if values.get("expose") == "cluster":
            values = {**values, "expose": "internal", "for_cluster": True}
        listen = values.get("listen")
        if isinstance(listen, ListenAt):
            values = {**values, "listen": listen.port, "listen_address": listen.address}
        return super().make(values)

    def write(self, value: object) -> object:
        assert isinstance(value, Endpoint)  # noqa: S101  # what `make` returned
        written = super().write(value)
        assert isinstance(written, dict)  # noqa: S101  # tables write maps
        if value.listen_address and value.listen is not None:
            written["listen"] = str(ListenAt(value.listen_address, value.listen))
        return {**written, "expose": value.exposure}


class _TimeoutsTable(Table):
    """Distinguishes an `idle` of 75s from the default, which does not limit connections that may be quiet."""

    def make(self, values: dict[str, object]) -> msgspec.Struct:
        written = {name: value for name, value in values.items() if value is not None}
        return super().make({**written, "is_idle_written": values.get("idle_s") == DEFAULT_IDLE_S})


TIMEOUTS = _TimeoutsTable(
    Timeouts,
    "Endpoint timeouts",
    "Timeouts of the proxy for one endpoint.",
    (
        Field(
            "connect",
            duration(),
            "How long it may take to connect to a replica. With the default, an HTTP request waits up to `request` "
            "for a busy replica that still answers other requests.",
            "connect_s",
        ),
        Field(
            "request",
            duration(),
            "How long the first byte of the response may take. The rest of the response has no time limit. `zlayer "
            "convert` writes 1h.",
            "request_s",
        ),
        Field(
            "idle",
            OrNull(duration()),
            "How long a connection may transfer nothing before it is closed. For tcp and passthrough, 24h or more "
            "means no limit. null means the default. Without a limit, keepalive probes find a dead replica after 2 "
            "minutes, and a dead client after 10.",
            "idle_s",
            default_text="none for tcp and passthrough; 1h for WebSockets and responses that have begun; otherwise, "
            "and for services that may sleep, 1m15s",
            example="10m",
        ),
    ),
    omit=lambda record, field: field.name == "idle" and isinstance(record, Timeouts) and not record.has_idle_limit,
)

LIMITS = Table(
    EndpointLimits,
    "Endpoint limits",
    "Limits of one endpoint.",
    (
        Field("max_body", MEMORY, "The maximum size of a request body. Larger ones get status 413.", "max_body_bytes"),
        Field(
            "max_head",
            MEMORY,
            "The maximum size of a request line with all headers, at most 32Ki. Larger ones get status 431.",
            "max_head_bytes",
            default_text="32Ki",
        ),
        Field(
            "max_connections",
            Integer(1, 10_000_000),
            "The maximum number of clients with an open request, on each node. More get status 503. For tcp and "
            "passthrough: connections, more are reset. For udp: sessions, datagrams of more are dropped.",
        ),
        Field(
            "rate",
            RATE,
            "The maximum number of requests that one client may send to each node, for example `100/s`; they may "
            "all come at once. More get status 429 with Retry-After. A client is an IPv4 address or the /64 network "
            "of an IPv6 address. For tcp and passthrough: connections, more are reset. For udp: datagrams, more are "
            "dropped.",
        ),
    ),
)

HSTS = Table(
    Hsts,
    "Strict transport security",
    "The header Strict-Transport-Security (RFC 6797), which makes browsers use https only. Browsers remember "
    "it, so it cannot be withdrawn immediately.",
    (
        Field(
            "max_age",
            duration(or_zero=True),
            "How long browsers use https only. 0s ends it.",
            "max_age_s",
            required=True,
            example="30d",
        ),
        Field("include_subdomains", Flag(), "Apply it to all subdomains of the host, too."),
    ),
)

TLS_OPTIONS = Table(
    TlsOptions,
    "Endpoint TLS",
    "How the proxy terminates TLS. Endpoints of one file that share a host and a port must have the same options; if "
    "several files differ, the strictest value applies. With two different `client_ca`, no client is accepted. A "
    "request for a host with stricter options than those of its connection gets status 421, and browsers open another "
    "connection.",
    (
        Field("min_version", TLS_VERSION, "The oldest TLS version that clients may use."),
        Field(
            "client_auth",
            Choice("none", "optional", "required"),
            "Whether clients must have a certificate that `client_ca` signed. optional: clients without a "
            "certificate are admitted, an invalid certificate ends the handshake. The container gets the headers "
            "X-Client-Cert-Subject and X-Client-Cert-Fingerprint.",
            default_text="required with client_ca, else none",
        ),
        Field("client_ca", AUTHORITIES, "The CA certificates that sign client certificates, as PEM."),
        Field("hsts", HSTS, "Send the header Strict-Transport-Security.", default_text="none"),
    ),
)

UPSTREAM_TLS = Table(
    UpstreamTlsOptions,
    "Upstream TLS",
    "How the proxy verifies the container, with `upstream: tls`.",
    (
        Field(
            "ca",
            UPSTREAM_AUTHORITIES,
            "The CA certificates that sign the container's certificate, as PEM, or system for those that the node "
            "trusts. Without this field the connection is encrypted, but the container is not verified.",
        ),
        Field(
            "server_name",
            TARGET_HOST,
            "The name that is sent as SNI and that the certificate must contain.",
            default_text="the replica's address",
        ),
    ),
)

ENDPOINT = _EndpointTable(
    Endpoint,
    "Endpoint",
    "A port of the container that the proxy serves. Only the deployment's containers reach other ports.",
    (
        Field("name", ENDPOINT_NAME, "The endpoint's name, unique in the service.", required=True, example="http"),
        Field(
            "protocol",
            Choice("http", "https", "tcp", "udp", "websocket"),
            "https: the proxy terminates TLS; websocket: http whose connections are upgraded; tcp, udp: forwarded "
            "unchanged. A udp session consists of the datagrams from one client address and port.",
            required=True,
            example="http",
        ),
        Field(
            "port",
            PORT,
            "The port on which the container listens; 8080 for a service with `static`. It is independent of the "
            "machine's ports: only `listen` must be free there.",
            required=True,
            unless=("static",),
            example="8080",
        ),
        Field(
            "path",
            URL_PATH,
            "Serve only requests whose path is below this one: /api matches /api/users, but not /apis. The longest "
            "matching path wins. A path that an S3 client has signed is forwarded with its `.` and `..`, but only if "
            "the endpoint has the whole host, and neither `hidden`, `add_prefix`, `redirects`, `respond`, `robots: "
            "noindex`, `upstream: h2c`, nor `auth` with `except`, `forward` or `oidc`. Only for http, https and "
            "websocket.",
        ),
        Field(
            "host",
            OneOrMany(
                HOST, "a host name, *.suffix, or a list of them", 'write e.g. shop.example.com or "*.example.com"'
            ),
            "Serve only requests for these hosts, for example `shop.example.com`, `*.example.com` or an IP address. "
            "An exact name takes precedence over a wildcard, and that over any host. The port in the request is "
            "ignored. Containers also reach the endpoint by the service's name. Only for http, https and websocket.",
            "hosts",
            default_text="any host",
        ),
        Field(
            "dns",
            Choice("auto"),
            "auto: keep the A and AAAA records of `host` at the addresses of the nodes that answer. `zlayer dns add` "
            "must know the DNS zone. A node's address is that of its setting `advertise`, else the machine's own; "
            "private ones are used only if no node has a public one. Certificates of these hosts are validated by DNS "
            "first. When the endpoint is removed, its records stay. Only for public endpoints.",
            default_text="none: you manage the records",
        ),
        Field("strip_prefix", Flag(), "Remove `path` from the request before it is sent to the container."),
        Field(
            "hidden",
            OneOrMany(PATH_START, "a text that starts with /, or a list of them", "write e.g. [/internal, /admin]"),
            "Answer with status 404 if the path starts with one of these texts: /internal hides /internal/x and "
            "/internal-x, also if they are written differently (//internal, /%69nternal). Only for http, https and "
            "websocket.",
            default_text="none",
        ),
        *HTTP_RULE_FIELDS,
        Field(
            "expose",
            Choice("public", "cluster", "internal"),
            "internal: containers that the overlays admit reach the endpoint at the service's virtual address and "
            "`port`. cluster: containers of all deployments reach it there, as SERVICE.DEPLOYMENT.zlayer.internal. "
            "public: like internal, and also at the nodes' addresses and `listen`. To give a public endpoint an "
            "internal name for other deployments, declare it again with the same `port` and `cluster`. An internal "
            "and a cluster endpoint cannot share a port.",
        ),
        Field(
            "listen",
            LISTEN,
            "The port of a public endpoint on the nodes. It is open on all addresses, or on a single one with "
            'ADDRESS:PORT: 127.0.0.1:15432 or, quoted, "[::1]:15432". Nodes that do not have this address do not '
            "open the port.",
            default_text="80 for http and websocket, 443 for https, `port` for tcp and udp",
        ),
        Field(
            "tls",
            Choice("auto", "manual", "on_demand", "passthrough"),
            "Where the certificate comes from. auto: ACME, or the cluster's own CA until ACME has issued one. "
            "manual: `tls_secret`. on_demand: ACME, for each host that a client requests and `zlayer serve "
            "--acme-ask-url` approves; only for public endpoints. passthrough: the container terminates TLS itself. "
            "Only for https.",
            default_text="auto for https",
        ),
        Field(
            "tls_secret",
            SECRET_NAME,
            "The name of the certificate that `zlayer certificate add` stored, for `tls: manual`.",
        ),
        Field("tls_options", TLS_OPTIONS, "How the proxy terminates TLS. Only for https."),
        Field(
            "lb",
            Choice("round_robin", "least_conn", "p2c_ewma", "hash", "random"),
            "How the proxy selects a replica. least_conn: the one with the fewest open requests. p2c_ewma: the "
            "better of two random ones by open requests and latency, and one on the node that got the request "
            "unless it is worse; with several sites, a near one while it has room. hash: always the same one for "
            "equal keys; few keys move when replicas are added or removed.",
        ),
        Field(
            "hash_on",
            HASH_ON,
            "The key for `lb: hash`. Requests without this header or cookie use the client's address, for IPv6 its "
            "/64 network.",
            default_text="none",
        ),
        Field(
            "sticky",
            Flag(),
            "Send a browser's requests to the same replica, by a cookie of the proxy. `lb` selects the replica for "
            "the first request, and when that replica is gone. Apps do not get the cookie `zlayer-replica-...`, and "
            "the cache ignores it. It is not set on responses that the cache stores, on those that a CDN may store "
            "(max-age or s-maxage above 0), or on the response that opens a WebSocket. It has SameSite=Lax; with TLS "
            "and `cors.credentials`, SameSite=None. Only for public http, https and websocket endpoints.",
        ),
        Field(
            "upstream",
            Choice("h1", "h2c", "tls"),
            "The protocol that the container speaks. h1: HTTP/1.1; h2c: HTTP/2 without TLS, for example for gRPC; "
            "tls: HTTP/1.1 with TLS, see `upstream_tls`. gRPC clients get the proxy's own errors as UNIMPLEMENTED "
            "(404), RESOURCE_EXHAUSTED (413, 431), UNAVAILABLE (429, 502, 503, 504), INTERNAL (400) or UNKNOWN.",
        ),
        Field("upstream_tls", UPSTREAM_TLS, "How the proxy verifies the container. Only with `upstream: tls`."),
        Field("timeouts", TIMEOUTS, "Timeouts of the proxy."),
        Field("limits", LIMITS, "Limits of the endpoint."),
        Field(
            "http3",
            Flag(),
            "Also serve the endpoint's hosts over HTTP/3, at the same port of UDP. Browsers learn that from the header "
            "Alt-Svc, and keep using TCP where UDP is blocked. Only for public https endpoints whose TLS the proxy "
            "terminates, and whose clients send no PROXY header.",
        ),
        Field(
            "buffering",
            Flag(),
            "Keep slow clients from occupying the app. Nothing is buffered for tunnels, gRPC and `upstream: h2c`.\n\n"
            "The proxy reads a response ahead of its client: the last 64 MiB if the length is known, else 1 MiB. "
            "`X-Accel-Buffering: no` turns that off for one response.\n\n"
            "On a public endpoint, the proxy also collects a request body of up to 64 MiB before the app gets the "
            "request. So the app can refuse such an upload only after its last byte. These bodies are not "
            "collected:\n\n"
            "- one that arrives within a second;\n"
            "- one with Upgrade, Content-Range, Tus-Resumable or an `Upload-` header;\n"
            "- one without Content-Length, unless it is a form, JSON, XML, PDF or image, or the app is gunicorn, "
            "has no keep-alive or has not answered yet. It then gets that header;\n"
            "- one with Expect, unless it is a form, the app has no keep-alive, or such an app needs its length.",
        ),
        Field(
            "load_shedding",
            Flag(),
            "Keep the app at its capacity in a traffic spike. Load shedding starts when even the fastest answers "
            "become slower and slower, and more clients leave or time out than the app answers. The proxy then limits "
            "the app's open requests, and the others wait in the proxy. They get status 503 only if waiting is of no "
            "use. WebSockets and bodies above 64 KiB never wait.",
        ),
        Field(
            "retries",
            Integer(0, 3),  # the data plane's maximum (csrc/include/zl/snapshot.h)
            "How many times a request is sent again, to another replica, if the connection fails. If the connection "
            "was closed or timed out before the first byte of the response, only requests that are safe to repeat "
            "are sent again. If many requests fail, only one retry per five requests is made, so that retries do "
            "not make an outage worse.",
        ),
        Field(
            "redirect_https",
            Flag(),
            "Redirect plain http requests for the same host to this endpoint. Only for public https endpoints.",
            default_text="true for public https on 443",
        ),
        Field(
            "proxy_protocol",
            Choice("none", "in", "out", "both", "out_v1", "both_v1"),
            "Which connections start with a PROXY protocol header, which contains the client's address. in: those "
            "from clients to `listen` (version 1 or 2). All endpoints of that port must have the same setting, and "
            "only networks of the setting `trusted_proxy` may connect. out: those to the container (version 2, "
            "or 1 with _v1); each then serves only one client. Not for udp.",
        ),
        Field(
            "access_log",
            Choice("off", "json", "combined"),
            "Whether requests are written to the access log of the nodes, and in which format. Only for http, https "
            "and websocket; on a tcp endpoint, it keeps containers' connections on the proxy.",
        ),
        Field("access_log_sample", Integer(1, 1_000_000), "Log one of this many requests."),
        Field(
            "trace_sample",
            Integer(0, 1_000_000),
            "Start a trace for one of this many requests (W3C Trace Context). Requests that their client already "
            "traces continue that trace. 0: no traces; the header traceparent is forwarded unchanged.",
        ),
    ),
    hints=hints.ENDPOINT,
    convert_value=translate.endpoint,
    omit=_omit,
)
