"""The proxies, each with one worker on one CPU, configured according to its manual for keep-alive on both sides.

nginx and haproxy are measured twice: in the versions of this machine's distribution and of Debian 13. All proxies do
the same work: they set X-Forwarded-For, X-Forwarded-Proto and X-Real-IP, and write no access log. benchmarks/README.md
explains the settings below.
"""

import base64
import contextlib
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec

from benchmarks.children import PROXY_CPU, child, free_port, listens, load_tool, output_of, tool, wait_until
from benchmarks.plan import ROOT, MeasureError, Plan
from benchmarks.proxy import certificate
from zlayer.errors import ZlayerError
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.cache import Cache, CacheState
from zlayer.model.edge.http_rules import NO_RULES, BasicAuth, ForwardAuth, HttpRules, OidcAuth
from zlayer.model.edge.routing import Backend, Listener, Route, Routing
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.agent.network.endpoint_logins import login_digests
from zlayer.node.dataplane import control
from zlayer.node.dataplane.snapshot import backends_by_key, encode, endpoints_by_key
from zlayer.node.dataplane.supervisor import binary_path

Kind = Literal[
    "small", "16k", "1m", "tunnel", "idle", "tls", "h2", "headers", "auth", "ask", "session", "gzip",
    "hit", "hit-16k", "hit-1m", "hit-h2", "miss", "site", "site-h2", "rapid-reset", "handshakes",
    "h3", "h3-16k", "h3-1m",
]  # fmt: skip  # the kind of traffic, for which buffers are tuned
# With "tls" and "h2", all proxies use the same certificate and only offer TLS 1.3 with X25519 and AES-128-GCM, so that
# all do the same work whatever the client prefers (benchmarks/README.md).
RULES = ("headers", "auth", "ask", "session", "gzip")  # kinds for which the proxies apply rules; caddy is left out
ASKING = ("ask", "session")  # kinds for which nginx asks an auth service. haproxy does so only by a Lua script
HITS: tuple[Kind, ...] = ("hit", "hit-16k", "hit-1m", "hit-h2")  # kinds that the proxies answer from their caches
SITES: tuple[Kind, ...] = ("site", "site-h2")  # zlayer has zlayer-files as its backend; nginx reads the files itself
FLOODS: tuple[Kind, ...] = ("rapid-reset", "handshakes")  # the proxies have a second port, with HTTP/2 or TLS
HTTP3: tuple[Kind, ...] = ("h3", "h3-16k", "h3-1m")  # only the peers that have it take part
SESSION_KEY, POLICY = bytes(32), "0" * 32
LOGIN = "bench:bench"
LOGIN_FIELD = f"Authorization: Basic {base64.b64encode(LOGIN.encode()).decode()}"
CONNECTIONS = 16_000  # limit of each proxy; no case opens more
KEPT = 4096  # idle connections to the backend that a proxy may keep; no case has more busy ones
CALL_S = 10.0
DEBIAN13 = ROOT / "build" / "debian13" / "bin"  # where packaging/debian13.sh puts its programs
VERSION = re.compile(r"\d+\.\d+\S*")


class Proxy(msgspec.Struct, frozen=True):
    """A running proxy. `pids`: its top-level processes; their descendants count, too."""

    name: str
    port: int
    pids: tuple[int, ...]
    scheme: Literal["http", "https"] = "http"
    flooded_port: int = 0  # open only for FLOODS


# receives the proxy's folder, the port of the backend and the kind of traffic
Start = Callable[[Path, int, Kind], contextlib.AbstractContextManager[Proxy]]


class Peer(msgspec.Struct, frozen=True):
    """A contestant: its program, package and start function."""

    name: str
    program: str  # a name in PATH, or a path
    package: str
    say_version: str  # the option that prints its version
    begin: "Callable[[Peer, Path, int, Kind], contextlib.AbstractContextManager[Proxy]]"

    def start(self, folder: Path, origin_port: int, kind: Kind) -> contextlib.AbstractContextManager[Proxy]:
        """Run the proxy while the context lasts. Raises MeasureError."""
        return self.begin(self, folder, origin_port, kind)


@contextlib.contextmanager
def running_proxies(plan: Plan, origin_port: int, kind: Kind, *, with_debian13: bool = False) -> Iterator[list[Proxy]]:
    """Run all contestants in front of the same backend, each in its own folder."""
    with contextlib.ExitStack() as stack:
        found = []
        for name, start in starts(plan, kind, with_debian13=with_debian13):
            if (name == "caddy" and kind in (*RULES, *HITS, *FLOODS)) or (
                name.startswith("haproxy") and kind in ASKING
            ):
                continue
            own = plan.folder / f"{kind}-{name}"
            shutil.rmtree(own, ignore_errors=True)
            own.mkdir()
            found.append(stack.enter_context(start(own, origin_port, kind)))
        yield found


def starts(plan: Plan, kind: Kind, *, with_debian13: bool = False) -> tuple[tuple[str, Start], ...]:
    """Return the names and start functions of zlayer and of the proxies that it is compared with.

    `with_debian13`: zlayer runs a second time, with the OpenSSL of nginx 1.26 and haproxy 3.0. With HTTP/3, whose peers
    are these two, it runs only so.
    """
    newer = partial(zlayer, is_on_debian13=True)
    if plan.earlier:
        return ("zlayer", zlayer), ("earlier", partial(zlayer, name="earlier", binary=Path(plan.earlier)))
    if kind == "miss":
        return ("zlayer", zlayer), ("no-cache", lambda folder, port, _: zlayer(folder, port, "small", "no-cache"))
    peers = (*PEERS, VARNISH) if kind in HITS and _scheme(kind) == "http" else PEERS
    if kind in SITES:
        peers = tuple(peer for peer in PEERS if peer.begin is nginx)
    if kind in HTTP3:
        return ("zlayer", newer), *((peer.name, peer.start) for peer in PEERS if peer.name not in ("nginx", "haproxy"))
    own: list[tuple[str, Start]] = [("zlayer", zlayer)]
    if with_debian13:
        own.append(("zlayer-openssl-3.5", partial(newer, name="zlayer-openssl-3.5")))
    return *own, *((peer.name, peer.start) for peer in peers)


def choose_clients(kind: Kind) -> str:
    """Return the load generator that opens encrypted connections for this kind of traffic."""
    return load_tool("h3_clients" if kind in HTTP3 else "tls_clients")


def _scheme(kind: Kind) -> Literal["http", "https"]:
    return "https" if kind in ("tls", "h2", "hit-h2", "site-h2", *HTTP3) else "http"


def _has_tls(kind: Kind) -> bool:
    return _scheme(kind) == "https" or kind == "handshakes"


def versions(peers: Sequence[Peer]) -> dict[str, str]:
    """Return the versions of all contestants, as each program prints it."""
    found = {peer.name: version_of(peer.program, peer.package, peer.say_version) for peer in peers}
    return found | {"zlayer-dataplane": output_of([str(binary_path()), "--version"], timeout_s=CALL_S).strip()}


def version_of(program: str, package: str, option: str) -> str:
    """Return the version that the program prints with this option. Raises MeasureError."""
    done = subprocess.run([tool(program, package), option], capture_output=True, text=True, check=False, timeout=CALL_S)
    version = VERSION.search(done.stdout or done.stderr)
    if version is None:
        raise MeasureError(f"{program} does not say its version: {(done.stderr or done.stdout)[-500:]}")
    return version[0].removesuffix(")")


# -- zlayer ----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def zlayer(
    folder: Path,
    origin_port: int,
    kind: Kind,
    name: str = "zlayer",
    binary: Path | None = None,
    *,
    is_on_debian13: bool = False,
) -> Iterator[Proxy]:
    """Run supervisor and worker with one thread, from a copy of the program, so that a rebuild does not affect the
    run."""
    program = folder / "zlayer-dataplane"
    shutil.copy2(binary or binary_path(), program)
    if is_on_debian13:
        _link_to_debian13(program)
    for one in (folder, folder.parent):
        one.chmod(0o755)  # the worker runs as an unprivileged user
    port, flooded_port = free_port(), free_port()
    run = folder / "run"
    run.mkdir(mode=0o711)
    argv = [str(program), "keeper", "--run", str(run), "--threads", "1", "--max-connections", str(CONNECTIONS)]
    with child(argv, folder / "log", cpu=PROXY_CPU) as process:
        block = _snapshot(port, flooded_port, origin_port, kind)
        replies: list[control.Reply] = []

        def sent() -> bool:
            try:
                replies.append(control.send_snapshot(run, block, timeout_s=CALL_S))
            except ZlayerError:
                return False
            return True

        wait_until(sent, "zlayer-dataplane to take a snapshot", folder / "log")
        if replies[0].failed:
            raise MeasureError(f"zlayer-dataplane cannot listen: {replies[0].failed}")
        wait_until(lambda: listens(port), "zlayer-dataplane to listen", folder / "log")
        try:
            yield Proxy(name, port, (process.pid, replies[0].worker_pid), _scheme(kind), flooded_port)
        finally:
            # the process may have exited already; `child` ignores that for peers, too
            with contextlib.suppress(ZlayerError):
                control.shutdown(run, grace_s=0.0, timeout_s=CALL_S)


def _link_to_debian13(program: Path) -> None:
    """Let the program use Debian 13's loader, C library and OpenSSL. build/debian13/run would not do: the supervisor
    starts its worker from /proc/self/exe, which would be the loader."""
    root = (DEBIAN13.parent / "root").resolve()
    loader = next(root.glob("usr/lib/*/ld-linux-*.so.*"), None)
    if loader is None:
        raise MeasureError("Debian 13's libraries are not there: packaging/debian13.sh nginx haproxy curl")
    argv = [tool("patchelf", "patchelf"), "--set-interpreter", str(loader), "--force-rpath"]
    output_of([*argv, "--set-rpath", f"{loader.parent}:/usr/lib/{loader.parent.name}", str(program)], timeout_s=CALL_S)


ZLAYER_RULES: dict[Kind, HttpRules] = {
    "headers": HttpRules(
        headers={
            "X-Frame-Options": "DENY",
            "X-Team": "shop",
            "Referrer-Policy": "origin",
            "Server": "",
            "X-Runtime": "",
        }
    ),
    "auth": HttpRules(auth=BasicAuth(secret="bench", digests=login_digests(LOGIN.encode(), bytes(32)))),  # noqa: S106  # a name
    "ask": HttpRules(auth=ForwardAuth(service="login.bench", endpoint="bench/login/http", path="/0")),
    "session": HttpRules(
        auth=OidcAuth(provider="bench", users=("@bench.test",), gate_path=f"/{POLICY}", session_keys=(SESSION_KEY,))
    ),
    "gzip": HttpRules(compress=True),
    **dict.fromkeys((*HITS, "miss"), HttpRules(cache=Cache())),
    **dict.fromkeys(SITES, HttpRules(cache=Cache(), compress=True)),
}


def _snapshot(port: int, flooded_port: int, origin_port: int, kind: Kind) -> bytes:
    is_tls = _has_tls(kind)
    backend = Backend(allocation=AllocationId("bench"), address4="127.0.0.1", address6="", port=origin_port)
    route = Route(
        deployment="bench",
        service="web",
        endpoint="http",
        hosts=(),
        path="/",
        strip_prefix=False,
        lb="p2c_ewma",
        retries=1,
        timeouts=Timeouts(),
        max_body_bytes=None,
        backends=(backend,),
        rules=ZLAYER_RULES.get(kind, NO_RULES),
        http3=kind in HTTP3,
    )
    if route.rules.cache is not None:
        route = msgspec.structs.replace(route, cache=CacheState(workloads=("v1",), sources={backend.allocation: "v1"}))
    login = msgspec.structs.replace(route, service="login", hosts=("login.test",), rules=NO_RULES)
    listener = Listener(
        address="127.0.0.1",
        port=flooded_port if kind in FLOODS else port,
        internal=False,
        routes=(route, login) if kind == "ask" else (route,),
        tls=is_tls,
        certificate=certificate.HOST if is_tls else None,
    )
    certificates = NodeCertificates(certificates=(certificate.material(),) if is_tls else ())
    plain = msgspec.structs.replace(listener, port=port, tls=False, certificate=None)
    routing = Routing(revision=1, listeners=(listener, plain) if kind in FLOODS else (listener,))
    slots = {key: slot for slot, key in enumerate(backends_by_key(routing))}
    endpoint_slots = {key: slot for slot, key in enumerate(endpoints_by_key(routing))}
    return encode(routing, slots, endpoint_slots, certificates=certificates)


# -- nginx -----------------------------------------------------------------------------------------------------------

NGINX_BUFFERS: dict[Kind, str] = {  # the best of several tested settings: benchmarks/README.md
    "16k": "proxy_buffer_size 20k; proxy_buffers 8 20k; proxy_busy_buffers_size 40k;",  # one read, one write
    "1m": "proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k; proxy_busy_buffers_size 256k;",
    "hit-16k": "proxy_buffer_size 20k; proxy_buffers 8 20k; proxy_busy_buffers_size 40k;",
    "hit-1m": "sendfile on; tcp_nopush on;",
    "hit-h2": "output_buffers 2 256k;",
    "site-h2": "output_buffers 2 256k;",
    "tunnel": "proxy_buffer_size 256k; proxy_buffers 8 256k; proxy_busy_buffers_size 256k;",
}
NGINX_BUFFERS |= {"h3-16k": NGINX_BUFFERS["16k"], "h3-1m": NGINX_BUFFERS["1m"]}
NGINX_RULES: dict[Kind, str] = {
    "headers": "add_header X-Frame-Options DENY; add_header X-Team shop; add_header Referrer-Policy origin;\n"
    "proxy_hide_header Server; proxy_hide_header X-Runtime;",
    "auth": "auth_basic bench; auth_basic_user_file logins;",
    **dict.fromkeys(ASKING, "auth_request /check;"),
    "gzip": "gzip on; gzip_comp_level 1; gzip_types application/json; gzip_min_length 1024; gzip_vary on;",
    **dict.fromkeys(HITS, "proxy_cache hits; open_file_cache max=100 inactive=1h; open_file_cache_valid 1h;"),
}
NGINX_FILES = "open_file_cache max=100 inactive=1h; open_file_cache_valid 1h; add_header Cache-Control no-cache;"
NGINX_LOGINS = "bench:$apr1$benchben$jjlYKuhEAMCHF6.6bd.3t/\n"  # LOGIN, as `htpasswd` writes it by default


@contextlib.contextmanager
def nginx(peer: Peer, folder: Path, origin_port: int, kind: Kind) -> Iterator[Proxy]:
    """Uses keepalive connections to the backend with HTTP/1.1 and an empty Connection header
    (ngx_http_upstream_module)."""
    port, flooded_port = free_port(), free_port()
    connection = "$connection_upgrade" if kind == "tunnel" else "''"
    upgrade = "proxy_set_header Upgrade $http_upgrade; " if kind == "tunnel" else ""
    ssl, settings = "", ""
    if _has_tls(kind):
        chain, key, _ = certificate.written(folder)
        ssl = " ssl http2" if kind.endswith("h2") else " ssl"
        settings = (
            f"ssl_certificate {chain}; ssl_certificate_key {key}; ssl_protocols TLSv1.3; ssl_ecdh_curve X25519;\n"
            "ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256; ssl_conf_command NumTickets 1;\n"
            f"ssl_buffer_size {'16k' if kind in (*HITS, *SITES) else '4k'};\n"
        )
    if kind in HTTP3:
        settings += f"listen 127.0.0.1:{port} quic rcvbuf=4m sndbuf=4m; quic_gso on; http3_stream_buffer_size 1m;\n"
    if kind in FLOODS:
        ssl, settings = "", f"listen 127.0.0.1:{flooded_port}{ssl or ' http2'} backlog=4096;\n{settings}"
    cache = f"proxy_cache_path {folder}/c keys_zone=hits:1m inactive=1d;\n" if kind in HITS else ""
    if kind in SITES:
        settings += f"location /site/ {{ root {folder.parent}/files; {NGINX_FILES} {NGINX_BUFFERS.get(kind, '')} }}\n"
    (folder / "logins").write_text(NGINX_LOGINS)
    (folder / "nginx.conf").write_text(
        f"daemon off; worker_processes 1; worker_rlimit_nofile 20000; pid {folder}/pid; error_log stderr crit;\n"
        f"events {{ worker_connections {2 * CONNECTIONS}; multi_accept on; }}\n"
        "http { access_log off; server_tokens off; tcp_nodelay on; reset_timedout_connection on;\n"
        "keepalive_requests 1000000000; keepalive_timeout 300s;\n"
        "map $http_upgrade $connection_upgrade { default upgrade; '' ''; }\n"
        f"client_body_temp_path {folder}/b; proxy_temp_path {folder}/p; fastcgi_temp_path {folder}/f;\n"
        f"uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;\n{cache}"
        f"upstream up {{ server 127.0.0.1:{origin_port}; keepalive {KEPT}; keepalive_requests 1000000000; }}\n"
        f"server {{ listen 127.0.0.1:{port}{ssl} backlog=4096;\n{settings}"
        f"location / {{ proxy_pass http://up; proxy_http_version 1.1; proxy_set_header Connection {connection};\n"
        f"{upgrade}proxy_set_header Host $http_host; proxy_set_header X-Forwarded-For $remote_addr;\n"
        "proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Real-IP $remote_addr;\n"
        f"{NGINX_BUFFERS.get(kind, '')} {NGINX_RULES.get(kind, '')} }}\n"
        "location = /check { internal; proxy_pass http://up/0; proxy_http_version 1.1; proxy_pass_request_body off;\n"
        "proxy_set_header Connection ''; proxy_set_header Content-Length ''; proxy_set_header X-Real-IP $remote_addr;\n"
        "proxy_set_header X-Forwarded-Uri $request_uri; proxy_set_header X-Forwarded-Host $http_host; } } }\n"
    )
    argv = [tool(peer.program, peer.package), "-c", str(folder / "nginx.conf"), "-p", str(folder), "-e", "stderr"]
    with child(argv, folder / "log", cpu=PROXY_CPU) as process:
        wait_until(lambda: listens(port), f"{peer.name} to listen", folder / "log")
        yield Proxy(peer.name, port, (process.pid,), _scheme(kind), flooded_port)


# -- haproxy ---------------------------------------------------------------------------------------------------------

HAPROXY_BUFFERS: dict[Kind, str] = {
    "16k": "  tune.bufsize 20480\n",
    "1m": "  tune.bufsize 65536\n",
    "hit-16k": "  tune.bufsize 20480\n",
    "hit-1m": "  tune.bufsize 65536\n",
    "tunnel": "  tune.bufsize 65536\n",
}
HAPROXY_BUFFERS |= {"h3-16k": HAPROXY_BUFFERS["16k"], "h3-1m": HAPROXY_BUFFERS["1m"]}
HAPROXY_SPLICE: dict[Kind, str] = {"1m": "  option splice-response\n"}  # made no difference for tunnels
HAPROXY_RULES: dict[Kind, str] = {
    "headers": "  http-response set-header X-Frame-Options DENY\n  http-response set-header X-Team shop\n"
    "  http-response set-header Referrer-Policy origin\n"
    "  http-response del-header Server\n  http-response del-header X-Runtime\n",
    "auth": "  http-request auth unless { http_auth(logins) }\n",
    "gzip": "  compression algo gzip\n  compression type application/json\n",
    **dict.fromkeys(HITS, "  http-request cache-use hits\n  http-response cache-store hits\n"),
}
HAPROXY_CACHE = "cache hits\n  total-max-size 16\n  max-object-size 2000000\n  max-age 86400\n"


@contextlib.contextmanager
def haproxy(peer: Peer, folder: Path, origin_port: int, kind: Kind) -> Iterator[Proxy]:
    """Uses one thread; `http-reuse always` lets all clients share idle server connections (configuration manual
    §4.2)."""
    port, flooded_port = free_port(), free_port()
    ssl, scheme = "", _scheme(kind)
    if _has_tls(kind):
        both = certificate.written(folder)[2]
        ssl = f" ssl crt {both} ssl-min-ver TLSv1.3 curves X25519 ciphersuites TLS_AES_128_GCM_SHA256"
        ssl += " alpn h2" if kind.endswith("h2") else ""
    quic = ""
    if kind in HTTP3:
        ssl += f"\n  bind quic4@127.0.0.1:{port}{ssl} alpn h3"
        quic = "  limited-quic\n"  # Debian builds it with OpenSSL, for which it has a layer of its own
    if kind in FLOODS:
        ssl = f"\n  bind 127.0.0.1:{flooded_port} backlog 4096{ssl or ' proto h2'}"
    (folder / "haproxy.cfg").write_text(
        f"global\n  nbthread 1\n  maxconn {CONNECTIONS // 2 - 500}\n"  # two descriptors each, of 20,000
        # otherwise haproxy keeps no idle server connections with 1,500 clients or more
        "  tune.pool-low-fd-ratio 90\n  tune.pool-high-fd-ratio 95\n"
        f"{HAPROXY_BUFFERS.get(kind, '')}{quic}"
        "defaults\n  mode http\n  timeout client 300s\n  timeout server 300s\n  timeout connect 5s\n"
        "  timeout http-keep-alive 300s\n  timeout tunnel 1h\n"
        f"  http-reuse always\n  option forwardfor\n{HAPROXY_SPLICE.get(kind, '')}"
        "userlist logins\n  user bench insecure-password bench\n"
        f"{HAPROXY_CACHE if kind in HITS else ''}"
        f"frontend f\n  bind 127.0.0.1:{port} backlog 4096{ssl}\n"
        f"  http-request set-header X-Forwarded-Proto {scheme}\n"
        "  http-request set-header X-Real-IP %[src]\n"
        f"{HAPROXY_RULES.get(kind, '')}  default_backend b\n"
        f"backend b\n  server s 127.0.0.1:{origin_port} pool-max-conn -1\n"
    )
    argv = [tool(peer.program, peer.package), "-db", "-q", "-f", str(folder / "haproxy.cfg")]
    with child(argv, folder / "log", cpu=PROXY_CPU) as process:
        wait_until(lambda: listens(port), f"{peer.name} to listen", folder / "log")
        yield Proxy(peer.name, port, (process.pid,), scheme, flooded_port)


# -- caddy -----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def caddy(peer: Peer, folder: Path, origin_port: int, kind: Kind) -> Iterator[Proxy]:
    """GOMAXPROCS=1; as many idle backend connections as clients; no admin API, no log, no automatic HTTPS."""
    port = free_port()
    scheme, tls = _scheme(kind), ""
    if scheme == "https":
        chain, key, _ = certificate.written(folder)
        tls = f"  tls {chain} {key} {{\n    protocols tls1.3 tls1.3\n    curves x25519\n  }}\n"
    (folder / "Caddyfile").write_text(
        "{\n  admin off\n  auto_https off\n  default_sni bench\n  log {\n    output discard\n  }\n}\n"
        f"{scheme}://127.0.0.1:{port}, {scheme}://bench:{port} {{\n  bind 127.0.0.1\n{tls}"
        f"  reverse_proxy 127.0.0.1:{origin_port} {{\n"
        "    header_up X-Real-IP {remote_host}\n"
        f"    transport http {{\n      keepalive_idle_conns {KEPT}\n      keepalive_idle_conns_per_host {KEPT}\n"
        "      compression off\n    }\n  }\n}\n"
    )
    env = {"PATH": "/usr/bin:/bin", "HOME": str(folder), "XDG_DATA_HOME": str(folder), "GOMAXPROCS": "1"}
    argv = [tool(peer.program, peer.package), "run", "--config", str(folder / "Caddyfile"), "--adapter", "caddyfile"]
    with child(argv, folder / "log", cpu=PROXY_CPU, env=env) as process:
        wait_until(lambda: listens(port), f"{peer.name} to listen", folder / "log")
        yield Proxy(peer.name, port, (process.pid,), scheme)


# -- varnish ---------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def varnish(peer: Peer, folder: Path, origin_port: int, kind: Kind) -> Iterator[Proxy]:
    """The built-in rules, with one pool of threads and objects in memory. It has no TLS."""
    port = free_port()
    argv = [tool(peer.program, peer.package), "-F", "-j", "none", "-T", "none", "-n", str(folder / "work")]
    argv += ["-a", f"127.0.0.1:{port}", "-b", f"127.0.0.1:{origin_port}", "-s", "malloc,64m", "-p", "thread_pools=1"]
    with child(argv, folder / "log", cpu=PROXY_CPU) as process:
        wait_until(lambda: listens(port), f"{peer.name} to listen", folder / "log")
        yield Proxy(peer.name, port, (process.pid,), _scheme(kind))


VARNISH = Peer("varnish", "varnishd", "varnish", "-V", varnish)  # only for HITS
PEERS = (
    Peer("nginx", "nginx", "nginx-light", "-v", nginx),
    Peer("nginx-1.26", str(DEBIAN13 / "nginx"), "nginx", "-v", nginx),
    Peer("haproxy", "haproxy", "haproxy", "-v", haproxy),
    Peer("haproxy-3.0", str(DEBIAN13 / "haproxy"), "haproxy", "-v", haproxy),
    Peer("caddy", "caddy", "caddy", "version", caddy),
)
