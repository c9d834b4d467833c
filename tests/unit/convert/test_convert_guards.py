"""Services that the project's proxy protects do not become public; those that it serves without protection do."""

import contextlib
import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rig.cli.pasting import damaged, places
from rig.convert.proxied_projects import (
    HOST,
    PORT,
    ROUTER,
    SOCKET,
    TRAEFIK,
    WARE,
    behind_caddy_labels,
    behind_nginx_proxy,
    behind_traefik,
    closed,
    converted,
    public,
    with_caddy,
)

from zlayer.config import SpecLimits
from zlayer.convert import Converted, Disk, convert
from zlayer.convert.proxies.caddy import read_sites
from zlayer.convert.proxies.traefik_rules import RuleError, parse_rule
from zlayer.errors import InvalidError, SpecError
from zlayer.model.deployment import Rate
from zlayer.model.edge.http_rules import BasicAuth, ForwardAuth
from zlayer.spec import parse

CA = """\
-----BEGIN CERTIFICATE-----
MIIBdDCCARugAwIBAgIUQC2UkWg2WhBPvNfuQl3NbPztSIMwCgYIKoZIzj0EAwIw
DzENMAsGA1UEAwwEdGVzdDAgFw0yNjEyMjIxNTMyMThaGA8yMTI2MTEyODE1MzIx
OFowDzENMAsGA1UEAwwEdGVzdDBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABIv3
eS/EOSo3dOmpI8Mz1H0zEvlzQzy66p/4nhafEsuoU15myj5XBXshrWUVY7pNLjgf
+gNBq+LFQgbQgEIlElajUzBRMB0GA1UdDgQWBBR1CFdNVUclLc2coQ7kHKnf62zW
oTAfBgNVHSMEGDAWgBR1CFdNVUclLc2coQ7kHKnf62zWoTAPBgNVHRMBAf8EBTAD
AQH/MAoGCCqGSM49BAMCA0cAMEQCIF6MniGklyvnupzGjFESITZWkuqtMQQT3BLI
nr8bcp50AiBrVdm6PPjSv98iDq8m4pkpmSGhHTQlTRUReO5F8lABrQ==
-----END CERTIFICATE-----
"""


@pytest.mark.parametrize(
    ("kind", "named"),
    [
        ("basicauth.users", "basicAuth (guard)"),
        ("digestauth.users", "digestAuth (guard)"),
        ("forwardauth.address", "forwardAuth (guard)"),
        ("ipallowlist.ipstrategy.depth", "ipAllowList (guard)"),
        ("ipWhiteList.ipStrategy.excludedIPs", "ipWhiteList (guard)"),
        ("plugin.bouncer.enabled", "plugin (guard)"),
        ("headers.allowedhosts", "allowedHosts (guard)"),
        ("replacepath.path", "replacePath (guard)"),
        ("passtlsclientcert.pem", "passTLSClientCert (guard)"),
    ],
)
def test_a_service_behind_a_protecting_middleware_is_not_public(kind: str, named: str) -> None:
    labels = {**HOST, f"{ROUTER}tls": "true", f"{ROUTER}middlewares": "guard", f"{WARE}guard.{kind}": "10.0.0.0/8"}
    assert named in closed(behind_traefik(labels))


def test_protections_in_chains_and_of_other_services_are_found() -> None:
    text = f"""\
services:
  login: {{image: login, labels: ["{WARE}sso.digestauth.users=a:b:c"]}}
  web:
    image: web
    labels:
    - "{ROUTER}rule=Host(`a.example`)"
    - "{ROUTER}middlewares=all@docker"
    - "{WARE}all.chain.middlewares=small,sso@docker"
    - "{WARE}small.compress=true"
"""
    assert "digestAuth (sso@docker)" in closed(converted(text))


def test_a_middleware_that_is_defined_elsewhere_may_be_a_guard() -> None:
    assert "authelia@file is defined elsewhere" in closed(
        behind_traefik({**HOST, f"{ROUTER}middlewares": "authelia@file"})
    )


def test_the_line_that_a_remark_offers_opens_the_service() -> None:
    labels = {**HOST, f"{ROUTER}tls": "true", f"{ROUTER}middlewares": "x", PORT: "8080"}
    found = behind_traefik(labels)
    line = re.search(r"`(- .*)`", closed(found))
    assert line is not None
    text = found.text.replace("    endpoints:\n", f"    endpoints:\n      {line[1]}\n")
    services = parse(text, source="file", limits=SpecLimits()).require().services
    assert [(one.protocol, one.port, one.hosts) for one in services["web"].endpoints] == [
        ("https", 8080, ("a.example",)),
        ("http", 8080, ()),
    ]


def test_middlewares_without_protection_only_cause_a_remark() -> None:
    labels = {
        **HOST,
        f"{ROUTER}middlewares": "small,frame,all",
        f"{WARE}small.circuitbreaker.expression": "NetworkErrorRatio() > 0.5",
        f"{WARE}frame.contenttype": "true",
        f"{WARE}all.ipallowlist.sourcerange": "0.0.0.0/0,::/0",
    }
    found = behind_traefik(labels)
    assert [one.hosts for one in public(found)] == [("a.example",)]
    assert any("without a circuit breaker, content types" in one.text for one in found.remarks)


def test_middlewares_with_an_equivalent_are_converted() -> None:
    labels = {
        f"{ROUTER}rule": "Host(`a.example`) && PathPrefix(`/api`)",
        f"{ROUTER}tls.certresolver": "le",
        f"{ROUTER}middlewares": "path,rate,many,body,sts",
        f"{WARE}path.stripprefix.prefixes": "/api",
        f"{WARE}rate.ratelimit.average": "10",
        f"{WARE}rate.ratelimit.burst": "50",
        f"{WARE}many.inflightreq.amount": "7",
        f"{WARE}body.buffering.maxrequestbodybytes": "2097152",
        f"{WARE}sts.headers.stsseconds": "3600",
    }
    found = behind_traefik(labels)
    [web] = public(found)
    assert (web.path, web.strip_prefix) == ("/api", True)
    assert (web.limits.rate, web.limits.max_connections, web.limits.max_body_bytes) == (
        Rate(requests=600, per_s=60.0),
        7,
        2 << 20,
    )
    assert web.tls_options.hsts is not None
    assert not any("without" in one.text for one in found.remarks)


@pytest.mark.parametrize(
    ("rule", "named"),
    [
        ("Host(`a.example`) && !Path(`/ghost`)", "!Path(`/ghost`)"),
        ("Host(`a.example`) && !PathPrefix(`/{name:[a-z]+}`)", "!PathPrefix(`/{name:[a-z]+}`)"),
        ("Host(`a.example`) && !PathPrefix(`/a%20b`)", "!PathPrefix(`/a%20b`)"),
        ("Host(`a.example`) && !PathPrefix(`/a`) && !Method(`GET`)", "!Method(`GET`)"),
        ("Host(`a.example`) && !PathRegexp(`/a`)", "!PathRegexp(`/a`)"),
        ("Host(`a.example`) && ClientIP(`10.0.0.0/8`)", "ClientIP(`10.0.0.0/8`)"),
        ("Host(`a.example`) && (Method(`GET`) || Header(`X-Key`, `1`))", "Header(`X-Key`, `1`)"),
        ("Host(`a.example`) && Path(`/`)", "Path(`/`)"),
        ("Host(`a.example`) && Path(`/hook/`)", "Path(`/hook/`)"),
        ("Host(`a.example`) && Path(`/{id}`)", "Path(`/{id}`)"),
        ("Host(`a.example`) && HeadersRegexp(`A`, `b`)", "HeadersRegexp(`A`, `b`)"),
        ("Host(‘a.example’)", "it has ‘ where ` belongs"),
        ("Host(`a.example`", "Host is not closed"),
        ("Host(``)", "Host has an empty value"),
        ("Host(`shop.${DOMAIN}`)", "Host(`shop.`)"),
        ("Host(`a.example`) PathPrefix(`/a`)", "'PathPrefix' follows its end"),
    ],
)
def test_a_rule_that_zlayer_cannot_match_publishes_nothing(rule: str, named: str) -> None:
    assert named in closed(behind_traefik({f"{ROUTER}rule": rule}))


@pytest.mark.parametrize(
    ("rule", "served"),
    [
        ('Host("a.example", `b.example`)', [(("a.example", "b.example"), "/")]),
        ("host(`a.example`) && PATHPREFIX(`/x`)", [(("a.example",), "/x")]),
        (
            "Host(`a.example`) && PathPrefix(`/x`) || Host(`b.example`)",
            [(("a.example",), "/x"), (("b.example",), "/")],
        ),
        (
            "(Host(`a.example`) || Host(`b.example`)) && PathPrefix(`/x`)",
            [(("a.example", "b.example"), "/x")],
        ),
        ("!(!Host(`a.example`))", [(("a.example",), "/")]),
        ("HostRegexp(`{sub:[a-z0-9-]+}.a.example`)", [(("*.a.example",), "/")]),
        ("HostRegexp(`^.+\\.a\\.example$`)", [(("*.a.example",), "/")]),
        ("PathPrefix(`/x`)", [((), "/x")]),
        ("\tHost(`a.example`)\r\n", [(("a.example",), "/")]),
    ],
)
def test_a_rule_is_parsed_like_in_traefik(rule: str, served: list[tuple[tuple[str, ...], str]]) -> None:
    found = public(behind_traefik({f"{ROUTER}rule": rule}))
    assert [(one.hosts, one.path) for one in found] == served


@pytest.mark.parametrize(
    ("rule", "served"),
    [
        ("Host(`a.example`) && !PathPrefix(`/internal`)", [("/", ("/internal",))]),
        ("Host(`a.example`) && !(PathPrefix(`/a/`) || PathPrefix(`/.b`))", [("/", ("/a/", "/.b"))]),
        ("Host(`a.example`) && !PathPrefix(`/a`, `/b`)", [("/", ("/a", "/b"))]),
        ("Host(`a.example`) && PathPrefix(`/x`) && !PathPrefix(`/x/a`)", [("/x", ("/x/a",))]),
        ("Host(`a.example`) && !PathPrefix(`/a`) || Host(`a.example`)", [("/", ())]),
        ("Host(`a.example`) && Path(`/a`)", [("/a", ("/a/",))]),
        ("Host(`a.example`) && PathPrefix(`/a`, `/b`)", [("/a", ()), ("/b", ())]),
        ("Host(`a.example`) && (!PathPrefix(`/a`) || !PathPrefix(`/a/b`))", [("/", ("/a/b",))]),
        ("Host(`a.example`) && (!PathPrefix(`/a`) || PathPrefix(`/a/b`))", [("/", ("/a",)), ("/a/b", ())]),
    ],
)
def test_a_path_that_a_rule_excludes_is_hidden(rule: str, served: list[tuple[str, tuple[str, ...]]]) -> None:
    found = public(behind_traefik({f"{ROUTER}rule": rule}))
    assert [(one.path, one.hidden) for one in found] == served


def test_a_hidden_path_may_have_a_protected_route() -> None:
    guarded = {
        "traefik.http.routers.x.rule": "Host(`a.example`) && PathPrefix(`/admin`)",
        "traefik.http.routers.x.middlewares": "login",
        "traefik.http.routers.x.priority": "100",
        f"{WARE}login.basicauth.users": "a",
    }
    found = behind_traefik({f"{ROUTER}rule": "Host(`a.example`) && !PathPrefix(`/admin`)", **guarded})
    assert [one.hidden for one in public(found)] == [("/admin",)]
    assert any("a.example/admin is not public" in one.text for one in found.remarks)
    found = behind_traefik({f"{ROUTER}rule": "Host(`a.example`) && !PathPrefix(`/admin/x`)", **guarded})
    assert [one.hidden for one in public(found)] == [("/admin",)]


def test_each_router_leads_to_its_own_port() -> None:
    labels = {
        f"traefik.http.{kind}": value
        for name, port in (("api", "9000"), ("ui", "9001"))
        for kind, value in (
            (f"routers.{name}.rule", f"Host(`{name}.example`)"),
            (f"routers.{name}.service", name),
            (f"services.{name}.loadbalancer.server.port", port),
        )
    }
    assert [(one.hosts, one.port) for one in public(behind_traefik(labels))] == [
        (("api.example",), 9000),
        (("ui.example",), 9001),
    ]


def test_labels_are_case_insensitive() -> None:
    labels = {**HOST, f"{ROUTER}entryPoints": "websecure", PORT.replace("loadbalancer", "loadBalancer"): "3000"}
    assert [(one.protocol, one.port) for one in public(behind_traefik(labels))] == [("https", 3000)]


@pytest.mark.parametrize("value", ["false", "False", "0", "no"])
def test_a_service_that_traefik_skips_is_not_public(value: str) -> None:
    assert not public(behind_traefik({**HOST, "traefik.enable": value}))


def test_a_service_without_the_label_that_traefik_requires_is_not_public() -> None:
    proxy = TRAEFIK.replace("ports:", "command: [--providers.docker.exposedByDefault=false], ports:")
    assert not public(behind_traefik(HOST, proxy))
    assert public(behind_traefik({**HOST, "traefik.enable": "true"}, proxy))


def test_an_open_route_does_not_include_a_protected_path() -> None:
    guarded = {
        "traefik.http.routers.x.rule": "Host(`a.example`) && PathPrefix(`/admin`)",
        "traefik.http.routers.x.middlewares": "login",
        f"{WARE}login.basicauth.users": "a",
    }
    found = behind_traefik({**HOST, **guarded})
    assert [(one.path, one.hidden) for one in public(found)] == [("/", ("/admin",))]
    assert any("a.example/admin is not public" in one.text for one in found.remarks)
    found = behind_traefik(
        {f"{ROUTER}rule": "Host(`a.example`) && PathPrefix(`/admin/x`)", f"{ROUTER}priority": "1", **guarded}
    )
    assert any("a.example/admin/x is not public" in one.text and "at /admin" in one.text for one in found.remarks)
    hook = {f"{ROUTER}rule": "Host(`a.example`) && PathPrefix(`/hook`)"}
    whole = {**guarded, "traefik.http.routers.x.rule": "Host(`a.example`)"}
    assert [one.path for one in public(behind_traefik({**hook, **whole}))] == ["/hook"]  # only /hook had no protection


def test_a_redirect_to_https_is_not_an_open_route() -> None:
    labels = {
        **HOST,
        f"{ROUTER}entrypoints": "web",
        f"{ROUTER}middlewares": "up",
        f"{WARE}up.redirectscheme.scheme": "https",
        "traefik.http.routers.x.rule": "Host(`a.example`)",
        "traefik.http.routers.x.tls": "true",
    }
    assert [one.protocol for one in public(behind_traefik(labels))] == ["https"]
    guarded = {**labels, "traefik.http.routers.x.middlewares": "login", f"{WARE}login.basicauth.users": "a"}
    assert "basicAuth" in closed(behind_traefik(guarded))


def test_an_entry_point_that_redirects_to_https_is_not_an_open_route() -> None:
    words = ["http.address=:80", "http.http.redirections.entrypoint.to=https", "https.address=:443"]
    command = json.dumps([f"--entrypoints.{word}" for word in words])
    proxy = TRAEFIK.replace("ports:", f"command: {command}, ports:")
    plain = {**HOST, f"{ROUTER}entrypoints": "http"}
    assert [(one.protocol, one.hosts) for one in public(behind_traefik(plain, proxy))] == [("https", ("a.example",))]
    safe = {"traefik.http.routers.x.rule": "Host(`a.example`)", "traefik.http.routers.x.tls": "true"}
    found = behind_traefik({**plain, **safe, "traefik.http.routers.x.entrypoints": "https"}, proxy)
    assert [one.protocol for one in public(found)] == ["https"]
    assert not any("left out: port" in one.text or "already in use" in one.text for one in found.remarks)


STATIC = """\
entryPoints:
  web: {address: ":80"}
  office: {address: ":8443"}
  websecure:
    address: ":443"
    http: {middlewares: [net@file]}
providers:
  file: {directory: /etc/traefik/dynamic}
"""
OF_FILES = TRAEFIK.replace("'443:443'", "'443:443', '127.0.0.1:9443:8443'").replace(
    "volumes: [", "volumes: ['./t:/etc/traefik', "
)


@pytest.mark.parametrize(
    ("middleware", "named"),
    [("digestAuth: {users: [a]}", "digestAuth (net@file)"), ("headers: {frameDeny: true}", "")],
)
def test_an_entry_point_has_its_middlewares_from_files(middleware: str, named: str) -> None:
    files = {"t/traefik.yml": STATIC, "t/dynamic/net.yml": f"http: {{middlewares: {{net: {{{middleware}}}}}}}"}
    found = behind_traefik({**HOST, f"{ROUTER}entrypoints": "websecure"}, OF_FILES, files)
    assert named in closed(found) if named else [one.protocol for one in public(found)] == ["https"]


def test_an_entry_point_on_localhost_stays_local() -> None:
    files = {"t/traefik.yml": STATIC, "t/dynamic/net.yml": ""}
    [web] = public(behind_traefik({**HOST, f"{ROUTER}entrypoints": "office"}, OF_FILES, files))
    assert (web.listen_address, web.listen) == ("127.0.0.1", 9443)
    hidden = OF_FILES.replace("127.0.0.1:9443:8443", "25:25")
    found = behind_traefik({**HOST, f"{ROUTER}entrypoints": "office"}, hidden, files)
    assert "its entry point office was not published" in closed(found)


def test_unreadable_settings_count_as_protection() -> None:
    files = {"t/traefik.yml": STATIC, "t/dynamic/net.yml": "http: {{ env `A` }}"}
    assert "/etc/traefik/dynamic/net.yml without the variable A cannot be read" in closed(
        behind_traefik({**HOST, f"{ROUTER}entrypoints": "web"}, OF_FILES, files)
    )


def test_variables_in_settings_are_replaced() -> None:
    proxy = OF_FILES.replace("{image", "{environment: [DOMAIN=sso.example], image", 1)
    rules = 'http: {middlewares: {sso: {forwardAuth: {address: "http://web:81/?rd=https://{{env "DOMAIN"}}"}}}}'
    files = {"t/traefik.yml": STATIC, "t/dynamic/net.yml": rules}
    labels = {**HOST, f"{ROUTER}entrypoints": "web", f"{ROUTER}middlewares": "sso@file"}
    [web] = public(behind_traefik(labels, proxy, files))
    assert web.auth == ForwardAuth(service="web.shop", path="/?rd=https://sso.example")


def test_requests_with_a_key_get_the_login_of_all_others() -> None:
    """The route for them cannot be converted, but it only removed a protection."""
    login = {f"{ROUTER}middlewares": "login", f"{WARE}login.basicauth.users": "bob:x"}
    rule = "Host(`a.example`) && (Header(`key`, `k`) || Query(`apikey`, `k`))"
    bypass = {"traefik.http.routers.key.rule": rule, "traefik.http.routers.key.priority": "100"}
    services = {"traefik.http.routers.key.service": "w", f"{ROUTER}service": "w", PORT: "80"}
    found = behind_traefik({**HOST, **login, **bypass, **services})
    assert [one.auth for one in public(found)] == [BasicAuth(secret="shop-login")]  # a name
    assert any("without a separate route for Header(`key`, `k`)" in one.text for one in found.remarks)
    strict = {f"{ROUTER}middlewares": "", "traefik.http.routers.key.middlewares": "login"}
    assert not public(behind_traefik({**HOST, **login, **bypass, **services, **strict}))


def test_client_certificates_of_traefik_are_still_required() -> None:
    options = "tls: {options: {default: {clientAuth: {caFiles: [/etc/traefik/ca.pem]}}}}"
    files = {"t/traefik.yml": STATIC.replace("{middlewares: [net@file]}", "{tls: {}}"), "t/dynamic/tls.yml": options}
    labels = {**HOST, f"{ROUTER}entrypoints": "websecure"}
    assert "require client certificates" in closed(behind_traefik(labels, OF_FILES, files))
    [web] = public(behind_traefik(labels, OF_FILES, {**files, "t/ca.pem": CA}))
    assert (web.tls_options.client_auth, web.tls_options.client_ca) == ("required", CA)


def test_labels_of_traefik_1_are_converted() -> None:
    labels = {"traefik.frontend.rule": "Host:a.example,b.example;PathPrefixStrip:/x", "traefik.port": "8080"}
    [web] = public(behind_traefik(labels))
    assert (web.hosts, web.path, web.strip_prefix, web.port) == (("a.example", "b.example"), "/x", True, 8080)
    [web] = public(behind_traefik({**labels, "traefik.frontend.auth.basic": "a:b"}))
    assert web.auth is not None
    [web] = public(behind_traefik({**labels, "traefik.frontend.whiteList.sourceRange": "10.0.0.0/8"}))
    assert web.allow == ("10.0.0.0/8",)
    digest = {**labels, "traefik.frontend.auth.digest.users": "a:b"}
    assert "digestAuth" in closed(behind_traefik(digest))


@pytest.mark.parametrize(
    ("files", "env", "named"),
    [
        ({}, {"NETWORK_ACCESS": "vpn"}, "NETWORK_ACCESS=vpn"),
        ({"htpasswd/a.example": ""}, {}, "/etc/nginx/htpasswd/a.example"),
        ({"certs/a.example.ca.crt": "x"}, {}, "/etc/nginx/certs/a.example.ca.crt requires client certificates"),
        ({"vhost.d/a.example": "deny 10.0.0.0/8;\nsatisfy any;"}, {}, "deny in /etc/nginx/vhost.d/a.example"),
        ({"vhost.d/default": "location /x { return 404; }"}, {}, "return in /etc/nginx/vhost.d/default"),
        ({"vhost.d/a.example": "location = /x { return 404; }"}, {}, "return in /etc/nginx/vhost.d/a.example"),
        ({"vhost.d/a.example": "location /x {\nreturn 404;\n}\ndeny all;"}, {}, "deny in /etc/nginx/vhost.d/a.example"),
        ({"vhost.d/default_location": "auth_request /x;"}, {}, "auth_request in /etc/nginx/vhost.d/default_location"),
        ({}, {"VIRTUAL_PATH": "~^/(a|b)/"}, "the path ~^/(a|b)/"),
        ({}, {"VIRTUAL_PROTO": "fastcgi"}, "fastcgi"),
        ({}, {"VIRTUAL_PATH": "/a/", "VIRTUAL_DEST": "/b/"}, "VIRTUAL_DEST=/b/"),
    ],
)
def test_a_service_that_nginx_proxy_protects_is_not_public(
    files: dict[str, str], env: dict[str, str], named: str
) -> None:
    assert named in closed(behind_nginx_proxy(files, **env))


def test_a_location_that_returns_404_is_hidden() -> None:
    files = {
        "vhost.d/a.example": "# for Prometheus\nlocation /metrics {\n  return 404;\n}\nlocation ^~ /app/x {return 404;}"
    }
    found = behind_nginx_proxy(files)
    assert [one.hidden for one in public(found)] == [("/metrics", "/app/x")]
    assert not any("without the settings" in one.text for one in found.remarks)
    assert [one.hidden for one in public(behind_nginx_proxy(files, VIRTUAL_PATH="/app"))] == [("/app/x",)]
    assert [one.hidden for one in public(behind_nginx_proxy(files, VIRTUAL_PATH="/metrics/open"))] == [()]


def test_unreadable_password_files_count_as_protection() -> None:
    proxy = "{image: nginxproxy/nginx-proxy, ports: ['80:80'], volumes: ['logins:/etc/nginx/htpasswd']}"
    found = converted(f"services: {{proxy: {proxy}, web: {{image: web, environment: [VIRTUAL_HOST=a.example]}}}}")
    assert "/etc/nginx/htpasswd, which may have passwords" in closed(found)


def test_an_nginx_that_docker_gen_configures_is_a_proxy() -> None:
    label = "com.github.jrcs.letsencrypt_nginx_proxy_companion.nginx_proxy=true"
    text = f"""\
services:
  nginx:
    image: nginx
    ports: ['80:80']
    labels: ['{label}']
    volumes: [{{type: bind, source: ./logins, target: /etc/nginx/htpasswd, read_only: true}}]
  gen: {{image: nginxproxy/docker-gen, volumes: ['{SOCKET}']}}
  web: {{image: web, environment: ['VIRTUAL_HOST="a.example"']}}
"""
    assert [one.auth is not None for one in public(converted(text, {"logins/a.example": "a:b"}))] == [True]
    found = converted(text, {"logins/b.example": "a:b"})
    assert [*parse(found.text, source="file", limits=SpecLimits()).require().services] == ["web"]
    assert [one.hosts for one in public(found)] == [("a.example",)]


def test_a_service_that_nginx_proxy_does_not_protect_is_public() -> None:
    [web] = public(behind_nginx_proxy({"vhost.d/a.example": "auth_basic off;"}, VIRTUAL_PATH="/app/", VIRTUAL_DEST="/"))
    assert (web.hosts, web.port, web.path, web.strip_prefix) == (("a.example",), 81, "/app", True)
    ports = 'a.example: {"/": {port: 82}}\nb.example: {"/x": {port: 83, dest: "/"}}'
    found = public(behind_nginx_proxy(VIRTUAL_HOST_MULTIPORTS=ports))
    assert [(one.hosts, one.port, one.path) for one in found] == [(("a.example",), 82, "/"), (("b.example",), 83, "/x")]


AUTH = "tls {\n client_auth {\n mode require_and_verify\n trusted_ca_cert_file /c/ca.pem\n }\n }\n"


@pytest.mark.parametrize(
    ("site", "named"),
    [
        (f"{AUTH} reverse_proxy web:3000", "tls client_auth"),
        ("import /c/auth.conf\n reverse_proxy web:3000", "import /c/auth.conf, which is not here"),
        ("handle /hook {\n reverse_proxy web:3000\n }", "handle /hook"),
        ("reverse_proxy /hook web:3000", "reverse_proxy /hook"),
        ("@in header X-Key 1\n reverse_proxy @in web:3000", "@in"),
        ("basic_auth /admin/* {\n bob x\n }\n reverse_proxy web:3000", "basic_auth"),
        ("forward_auth login:9091 {\n uri /x\n }\n reverse_proxy web:3000", "auth service login:9091"),
    ],
)
def test_a_caddy_with_protections_stays_with_a_remark(site: str, named: str) -> None:
    found = with_caddy(f"a.example {{\n {site}\n}}\n")
    assert not public(found)
    assert [one.port for one in public(found, "caddy")] == [80, 443]
    assert [one.text for one in found.remarks if "Caddy stays" in one.text and named in one.text], found.remarks


def test_imports_of_a_caddyfile_are_followed() -> None:
    text = "(to) {\n reverse_proxy {args[0]}\n}\na.example {\n import /c/*.conf\n import to web:3000\n}\n"
    found = with_caddy(text, {"c/log.conf": "log {\n output stdout\n}\n"})
    assert [(one.hosts, one.port) for one in public(found)] == [(("a.example",), 3000)]
    assert not public(with_caddy(text, {"c/log.conf": "forward_auth x:1 {\n uri /\n}\n"}))


def test_client_certificates_of_a_caddyfile_are_still_required() -> None:
    [web] = public(with_caddy(f"a.example {{\n {AUTH} reverse_proxy web:3000\n}}\n", {"c/ca.pem": CA}))
    assert (web.tls_options.client_auth, web.tls_options.client_ca) == ("required", CA)


def test_labels_for_caddy_are_converted() -> None:
    found = behind_caddy_labels(reverse_proxy="{{upstreams 8080}}", encode="gzip")
    assert [(one.protocol, one.hosts, one.port) for one in public(found)] == [("https", ("a.example",), 8080)]
    found = behind_caddy_labels(reverse_proxy="{{upstreams 8080}}", forward_auth="login:1")
    assert "its auth service login:1 is not in this project" in closed(found)


def test_a_proxy_with_a_custom_image_is_left_out() -> None:
    text = f"""\
services:
  web: {{image: web, environment: [VIRTUAL_HOST=a.example]}}
  proxy: {{build: ./proxy, ports: ['80:80'], volumes: ['{SOCKET}']}}
  own: {{image: example/own-proxy, ports: ['443:443'], volumes: ['{SOCKET}']}}
  panel: {{image: example/panel, volumes: ['{SOCKET}']}}
"""
    dockerfile = (
        "ARG BASE=nginxproxy/nginx-proxy\nFROM ${BASE}:alpine AS base\nFROM base\nCOPY a.conf /etc/nginx/conf.d/\n"
    )
    found = converted(text, {"proxy/Dockerfile": dockerfile, "proxy/a.conf": "client_max_body_size 1g;"})
    assert [*parse(found.text, source="file", limits=SpecLimits()).require().services] == ["web", "panel"]
    assert public(found)
    guarded = {"proxy/Dockerfile": dockerfile, "proxy/a.conf": "deny all;"}
    assert "deny in /etc/nginx/conf.d/a.conf" in closed(converted(text, guarded))


def server(image: str, path: str, text: str, *hosts: str) -> Converted:
    """Convert a web server with a configuration file."""
    web = f"{{image: {image}, ports: ['80:80', '443:443'], volumes: ['./a:{path}']}}"
    files = {"/srv/shop/compose.yaml": f"services: {{web: {web}}}", "/srv/shop/a": text}
    disk = Disk(lambda name: files[name].encode() if name in files else None, lambda _: None)
    return convert(("/srv/shop/compose.yaml",), disk, {}, hosts=hosts)


@pytest.mark.parametrize(
    ("image", "path", "text", "network"),
    [
        ("nginx", "/etc/nginx/nginx.conf", "location /a { allow 192.168.0.0/16; deny all; }", "192.168.0.0/16"),
        (
            "httpd",
            "/usr/local/apache2/conf/a.conf",
            "<Location /a>\r\nRequire ip 10.0.0.0/8\r\n</Location>",
            "10.0.0.0/8",
        ),
        (
            "caddy",
            "/etc/caddy/Caddyfile",
            ":80 {\n @in remote_ip private_ranges\n file_server @in\n}",
            "private_ranges",
        ),
        ("postgres", "/etc/pg_hba.conf", "host all all 172.16.0.0/12 trust", "172.16.0.0/12"),
        ("sonarr", "/config/config.xml", "<A>DisabledForLocalAddresses</A>", "local addresses"),
        ("nginx", "/etc/nginx/nginx.conf", "location /a { allow 127.0.0.1; deny all; }", ""),
        ("nginx", "/etc/nginx/nginx.conf", "# allow 10.0.0.0/8;", ""),
        ("nginx", "/etc/nginx/nginx.conf", "set_real_ip_from 10.0.0.0/8;\nallow 10.0.0.0/8;", ""),
        ("postgres", "/etc/pg_hba.conf", "host all all 172.16.0.0/12 scram-sha-256", ""),
    ],
)
def test_a_server_that_admits_private_networks_gets_no_host(image: str, path: str, text: str, network: str) -> None:
    found = server(image, path, text)
    assert len(public(found)) == 2  # at tcp endpoints, it sees its clients
    if network:
        with pytest.raises(InvalidError, match=f"admits {network}"):
            server(image, path, text, "a.example")


def test_a_variable_that_admits_a_private_network_keeps_a_port_internal() -> None:
    text = "services: {web: {image: web, ports: ['80:80', '127.0.0.1:81:81'], environment: [ENV=192.168.0.0/16]}}"
    found = converted(text.replace("ENV", "ALLOWED_NETWORKS"), {}, ("a.example",))
    assert "ALLOWED_NETWORKS admits 192.168.0.0/16" in closed_at(found, None)
    assert len(public(converted(text.replace("ENV", "ALLOWED_HOSTS")))) == 2


def closed_at(found: Converted, port: int | None) -> str:
    """Return the remark about the port that is no longer published, and check that only `port` is."""
    assert [one.listen for one in public(found)] == [port]
    return next(one.text for one in found.remarks if "is not public: " in one.text)


def test_a_server_that_requires_client_certificates_gets_tls_passthrough() -> None:
    found = server("nginx", "/etc/nginx/nginx.conf", "listen 443 ssl;\nssl_verify_client on;", "a.example")
    assert [(one.port, one.tls, one.hosts) for one in public(found)] == [(443, "passthrough", ("a.example",))]


def test_an_additional_host_publishes_no_further_paths() -> None:
    labels = {f"{ROUTER}rule": "Host(`a.example`) && PathPrefix(`/hook`)"}
    text = f"services: {{web: {{image: web, labels: {json.dumps(labels)}}}}}"
    disk = Disk(lambda path: text.encode() if path.endswith("compose.yaml") else None, lambda _: None)
    [web] = public(convert(("/srv/compose.yaml",), disk, {}, hosts=("b.example",)))
    assert (web.hosts, web.path) == (("a.example", "b.example"), "/hook")


def test_a_host_for_a_protected_service_is_rejected_with_the_protection() -> None:
    text = f"services: {{web: {{image: web, labels: {json.dumps({**HOST, f'{ROUTER}middlewares': 'login'})}}}}}"
    disk = Disk(lambda path: text.encode() if path.endswith("compose.yaml") else None, lambda _: None)
    with pytest.raises(InvalidError, match="the middleware login is defined elsewhere"):
        convert(("/srv/compose.yaml",), disk, {}, hosts=("b.example",))


def test_routes_in_files_of_traefik_are_converted() -> None:
    routers = "web: {rule: Host(`w.example`), service: web}, far: {rule: Host(`far.example`), service: far}"
    servers = "web: {loadBalancer: {servers: [{url: 'http://web:81/'}]}}, far: {loadBalancer: {servers: [{url: 'http://192.0.2.9:80'}]}}"
    files = {"t/traefik.yml": STATIC, "t/dynamic/a.yml": f"http: {{routers: {{{routers}}}, services: {{{servers}}}}}"}
    found = behind_traefik({**HOST, f"{ROUTER}entrypoints": "web", PORT: "82"}, OF_FILES, files)
    assert [(one.hosts, one.port) for one in public(found)] == [*[(("w.example",), 81)] * 2, (("a.example",), 82)]
    assert any("are missing: far.example" in one.text for one in found.remarks)


PARTS = [
    "Host",
    "PathPrefix",
    "(",
    ")",
    "`",
    '"',
    "a.example",
    "&&",
    "||",
    "!",
    ",",
    " ",
    "\\",
    "\r\n",
    "’",
    "{",
    "}",
    "#",
]


@given(text=st.lists(st.sampled_from(PARTS), max_size=20).map("".join))
def test_any_rule_or_caddyfile_is_parsed_or_rejected(text: str) -> None:
    with contextlib.suppress(RuleError):
        assert parse_rule(text)
    for site in read_sites(text, {}):
        assert site.others or not site.routes


@pytest.mark.parametrize("damage", [None, [], "x y:", {"x": {"y": [1]}}], ids=repr)
def test_damaged_labels_are_converted_or_rejected(damage: object) -> None:
    labels = {**HOST, f"{ROUTER}middlewares": "login", f"{WARE}login.basicauth.users": "a", "caddy": "b.example"}
    project = {"services": {"web": {"image": "web", "labels": labels, "environment": {"VIRTUAL_HOST": "c.example"}}}}
    for place in places(project):
        with contextlib.suppress(SpecError):
            converted(json.dumps(damaged(project, place, damage)))


def test_constraints_of_traefik_select_services() -> None:
    proxy = TRAEFIK.replace("ports:", "command: ['--providers.docker.constraints=Label(`tag`, `public`)'], ports:")
    assert public(behind_traefik({**HOST, "tag": "public"}, proxy))
    assert not public(behind_traefik({**HOST, "tag": "office"}, proxy))


def test_files_without_read_permission_are_unknown() -> None:
    proxy = "{image: nginxproxy/nginx-proxy, ports: ['80:80'], volumes: ['./n:/etc/nginx']}"
    text = f"services: {{proxy: {proxy}, web: {{image: web, environment: [VIRTUAL_HOST=a.example]}}}}"

    def names(path: str) -> list[str] | None:
        if path.endswith("/htpasswd"):
            raise PermissionError(path)
        return ["htpasswd"] if path == "/srv/n" else None

    disk = Disk(lambda path: text.encode() if path.endswith("/compose.yaml") else None, names)
    assert "/etc/nginx/htpasswd, which may have passwords" in closed(convert(("/srv/compose.yaml",), disk, {}))


def test_a_route_that_is_described_for_two_proxies_is_one_endpoint() -> None:
    labels = {"traefik.http.routers.web.rule": "Host(`a.test`)"}
    web = {"image": "nginx", "expose": [80], "environment": {"VIRTUAL_HOST": "a.test"}, "labels": labels}
    text = json.dumps({"services": {"web": web}}).encode()
    done = convert(("/shop/compose.yaml",), Disk({"/shop/compose.yaml": text}.get, lambda _: None), {})
    assert done.text.count("host: a.test") == 1
    assert not [remark for remark in done.remarks if "left out" in remark.text]


def test_containers_still_call_a_port_without_tls_after_it_got_a_host() -> None:
    text = "services: {web: {image: web, ports: ['80:8000']}, worker: {image: worker, environment: [API=web:8000]}}"
    found = converted(text, {}, ("a.example",))
    web = parse(found.text, source="file", limits=SpecLimits()).require().services["web"]
    assert ([one.protocol for one in web.endpoints], web.inner_endpoints, web.has_every_port) == (["https"], (), True)


def test_middlewares_of_one_router_add_to_each_other() -> None:
    wares = {
        "tenant.headers.customrequestheaders.X-Tenant": "tea",
        "login.basicauth.users": "ada:$$apr1$$abcdefgh$$0eiJLVdLlG7ULg3MeKQJF.",
        "login.basicauth.removeheader": "true",
        "few.ratelimit.average": "5",
        "many.ratelimit.average": "50",
        "small.buffering.maxrequestbodybytes": "2048",
        "large.buffering.maxrequestbodybytes": "1048576",
    }
    labels = {f"traefik.http.middlewares.{name}": value for name, value in wares.items()}
    found = behind_traefik(HOST | {PORT: "80"} | labels | {f"{ROUTER}middlewares": "tenant,login,few,many,small,large"})
    for text in ("X-Tenant: tea", 'Authorization: ""', 'rate: "5/s"', "max_body: 2Ki"):
        assert text in found.text
