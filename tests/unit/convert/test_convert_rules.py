"""Redirects, headers, compression and other settings of the project's proxy become fields of endpoints."""

import json
from typing import Any

import pytest
from rig.convert.proxied_projects import (
    HOST,
    ROUTER,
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

from zlayer.convert.proxies.redirect_patterns import convert_redirect
from zlayer.model.edge.http_rules import Cors, Redirect

CLOUD, BOTH = ["cloud.example"], ["a.example", "www.a.example"]


@pytest.mark.parametrize(
    ("hosts", "pattern", "target", "expected"),
    [
        (BOTH, r"^https?://www\.(.+)", "https://${1}", {"canonical_host": "a.example"}),
        (BOTH, r"^https?://(?:www\.)?(.+)", "https://www.${1}", {"canonical_host": "www.a.example"}),
        (BOTH, r"^(https?)://a\.example/(.*)", "${1}://www.a.example/${2}", {"canonical_host": "www.a.example"}),
        (
            CLOUD,
            r"^https?://cloud\.example/(.*)",
            "https://b.example/${1}",
            {"redirects": {"/*": "https://b.example/*"}},
        ),
        (CLOUD, r"^https?://www\.(.+)", "https://${1}", {}),
        (
            CLOUD,
            "https://(.*)/.well-known/(?:card|cal)dav",
            "https://${1}/dav/",
            {
                "redirects": {
                    "/.well-known/carddav": "/dav/",
                    "/.well-known/carddav/*": "/dav/*",
                    "/.well-known/caldav": "/dav/",
                    "/.well-known/caldav/*": "/dav/*",
                }
            },
        ),
        (CLOUD, "^(https?://[^/]+)/old/?$", "$1/new", {"redirects": {"/old": "/new"}}),
        (
            CLOUD,
            "^(https?://[^/]+)/blog/(.*)",
            "https://b.example/$2",
            {"redirects": {"/blog/*": "https://b.example/*"}},
        ),
        (CLOUD, r"^https?://[^/]+/(\d+)$", "/page/$1", None),
        (CLOUD, "(a+)+$", "/", None),
        (CLOUD, "(((", "/", None),
        (CLOUD, "(.*)", "$9", None),
        (["*.a.example"], r"^https?://www\.(.+)", "https://${1}", None),
    ],
)
def test_a_redirect_by_a_regular_expression_is_converted_by_what_it_does(
    hosts: list[str], pattern: str, target: str, expected: dict[str, Any] | None
) -> None:
    assert convert_redirect(hosts, "https", pattern, target, 308) == expected


def test_middlewares_of_traefik_become_fields() -> None:
    labels = {
        f"{ROUTER}rule": "Host(`a.example`) && PathPrefix(`/api`)",
        f"{ROUTER}tls": "true",
        f"{ROUTER}middlewares": "strip,add,gzip,again,headers",
        f"{WARE}strip.stripprefix.prefixes": "/api",
        f"{WARE}add.addprefix.prefix": "v1",
        f"{WARE}gzip.compress": "true",
        f"{WARE}again.retry.attempts": "3",
        f"{WARE}headers.headers.customrequestheaders.X-Tenant": "shop",
        f"{WARE}headers.headers.customrequestheaders.X-Forwarded-Proto": "https",
        f"{WARE}headers.headers.customresponseheaders.Server": "",
        f"{WARE}headers.headers.framedeny": "true",
        f"{WARE}headers.headers.stsseconds": "100",
        f"{WARE}headers.headers.stspreload": "true",
        f"{WARE}headers.headers.accesscontrolalloworiginlist": "https://b.example",
        f"{WARE}headers.headers.accesscontrolallowmethods": "GET,PUT",
    }
    found = behind_traefik(labels)
    [web] = public(found)
    assert (web.add_prefix, web.strip_prefix, web.compress, web.retries) == ("/v1", True, True, 2)
    assert web.request_headers == {"X-Tenant": "shop"}
    assert web.headers == {"Server": "", "X-Frame-Options": "DENY", "Strict-Transport-Security": "max-age=100; preload"}
    assert web.cors == Cors(origins=("https://b.example",), methods=("GET", "PUT"), headers=("Accept",))
    assert not any("without" in one.text for one in found.remarks)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"allowmethods": "*", "allowheaders": "*", "maxage": "60"}, Cors(origins=("*",), max_age_s=60)),
        ({}, Cors(origins=("*",), methods=("GET", "HEAD", "POST"), headers=("Accept",))),  # what needs no permission
    ],
)
def test_pages_of_other_sites_may_do_what_traefik_allowed(options: dict[str, str], expected: Cors) -> None:
    prefix = f"{WARE}x.headers.accesscontrol"
    labels = {f"{prefix}{name}": value for name, value in {"alloworiginlist": "*", **options}.items()}
    [web] = public(behind_traefik({**HOST, f"{ROUTER}middlewares": "x", **labels}))
    assert web.cors == expected


def test_a_custom_header_of_traefik_has_priority_over_its_flags() -> None:
    own = {"customresponseheaders.X-Frame-Options": "", "customframeoptionsvalue": "SAMEORIGIN", "framedeny": "true"}
    labels = {f"{WARE}x.headers.{name}": value for name, value in own.items()}
    [web] = public(behind_traefik({**HOST, f"{ROUTER}middlewares": "x", **labels}))
    assert web.headers == {"X-Frame-Options": ""}


@pytest.mark.parametrize(
    ("option", "value", "lost"),
    [
        ("customrequestheaders.Host", "inner.example", "without request_headers Host: "),
        (
            "accesscontrolalloworiginlistregex",
            "https://.+",
            "accessControlAllowOriginListRegex (name the sites in `cors`)",
        ),
    ],
)
def test_a_header_option_without_an_equivalent_has_a_remark(option: str, value: str, lost: str) -> None:
    found = behind_traefik({**HOST, f"{ROUTER}middlewares": "x", f"{WARE}x.headers.{option}": value})
    assert public(found)
    assert any(lost in one.text for one in found.remarks)


def test_a_refused_value_of_connection_leaves_the_other_request_headers() -> None:
    ware = {f"{WARE}x.headers.customrequestheaders.{name}": "1" for name in ("Connection", "X-Own")}
    found = behind_traefik({**HOST, f"{ROUTER}middlewares": "x", **ware})
    assert [one.request_headers for one in public(found)] == [{"X-Own": "1"}]


def test_a_header_that_the_proxy_sets_itself_does_not_close_the_endpoint() -> None:
    ware = {f"{WARE}x.headers.customresponseheaders.{name}": "1" for name in ("Connection", "X-Own")}
    found = behind_traefik({**HOST, f"{ROUTER}middlewares": "x", **ware})
    assert [one.headers for one in public(found)] == [{"X-Own": "1"}]
    assert any("without headers Connection: " in one.text for one in found.remarks)


def test_traefik_leads_to_the_lowest_port() -> None:
    labels = json.dumps(HOST)
    found = converted(f"services: {{proxy: {TRAEFIK}, web: {{image: web, expose: [9443, 9000], labels: {labels}}}}}")
    assert [one.port for one in public(found)] == [9000]


def test_a_port_that_only_the_image_has_is_known_for_usual_apps() -> None:
    text = (
        f"services: {{proxy: {TRAEFIK}, web: {{image: 'lscr.io/linuxserver/jellyfin:4', labels: {json.dumps(HOST)}}}}}"
    )
    found = converted(text)
    assert [one.port for one in public(found)] == [8096]
    assert not any("port" in one.text for one in found.remarks)
    sso = {f"{WARE}sso.forwardauth.address": "http://web:9091/", f"{ROUTER}middlewares": "sso"}
    assert [one.port for one in public(behind_traefik(HOST | sso))] == [9091]


def test_a_prefix_that_is_removed_after_it_was_added_has_no_equivalent() -> None:
    wares = {f"{WARE}add.addprefix.prefix": "/a", f"{WARE}strip.stripprefix.prefixes": "/a"}
    assert "stripPrefix (strip)" in closed(behind_traefik({**HOST, f"{ROUTER}middlewares": "add,strip", **wares}))


def test_directives_of_a_caddyfile_become_fields() -> None:
    text = """\
www.a.example {
  redir https://a.example{uri} permanent
}
a.example {
  encode zstd gzip
  header {
    X-Frame-Options DENY
    -Server
  }
  request_header X-Tenant shop
  request_body {
    max_size 2MiB
  }
  redir /old /new permanent
  redir /blog/* https://b.example/
  respond /robots.txt "User-agent: *"
  reverse_proxy web:3000 {
    flush_interval -1
  }
}
"""
    [web] = public(with_caddy(text))
    assert (web.hosts, web.canonical_host) == (("a.example", "www.a.example"), "a.example")
    assert (web.compress, web.limits.max_body_bytes) == (True, 2 << 20)
    assert (web.headers, web.request_headers) == ({"X-Frame-Options": "DENY", "Server": ""}, {"X-Tenant": "shop"})
    assert web.redirects == {"/old": Redirect(to="/new"), "/blog/*": Redirect(to="https://b.example/", status=302)}
    assert web.respond == {"/robots.txt": "User-agent: *"}


@pytest.mark.parametrize(
    "site",
    [
        "header +X-Own 1\n reverse_proxy web:1",
        "header /static/* X-Own 1\n reverse_proxy web:1",
        "header X-Own {http.request.host}\n reverse_proxy web:1",
        "redir /a* /b\n reverse_proxy web:1",
        "redir https://b.example\n reverse_proxy web:1",
        "basic_auth {\n bob x\n }\n respond /secret 1234\n reverse_proxy web:1",  # zlayer would answer without a login
        "respond /secret 1234\n basic_auth {\n bob x\n }\n reverse_proxy web:1",
        "handle_path /a/* {\n redir /b /c\n reverse_proxy web:1\n }",
        "redir https://far.example{uri}",
        "reverse_proxy web:1\n handle_errors {\n reverse_proxy web:2\n }",
        "reverse_proxy web:1\n handle_errors {\n rewrite /404.html\n file_server\n }",  # the page is not here
    ],
)
def test_a_caddy_with_other_directives_stays(site: str) -> None:
    found = with_caddy(f"a.example {{\n {site}\n}}\nb.example {{\n reverse_proxy web:2\n}}\n")
    assert not public(found)
    assert any("Caddy stays" in one.text for one in found.remarks)


def test_a_caddyfile_may_have_options_and_a_site_without_braces() -> None:
    options = "{\n servers {\n trusted_proxies static private_ranges\n }\n}\n"
    site = "a.example\n\nheader {\n -Server\n}\nREVERSE_PROXY {\n flush_interval -1\n}\n"
    found = with_caddy(options + site.replace("REVERSE_PROXY", "reverse_proxy web:3000"))
    assert [(one.hosts, one.headers) for one in public(found)] == [(("a.example",), {"Server": ""})]
    assert any("name it in the setting `trusted_proxy`" in one.text for one in found.remarks)
    filtered = site.replace("REVERSE_PROXY", "@out not client_ip 10.0.0.0/8\nabort @out\nreverse_proxy web:3000")
    assert not public(with_caddy(options + filtered))  # the filter may be for clients behind the trusted proxy


def test_a_redirect_in_labels_for_caddy_becomes_a_host() -> None:
    found = behind_caddy_labels(reverse_proxy="{{upstreams 80}}")
    assert [one.canonical_host for one in public(found)] == [None]
    moved = {"caddy_1": "www.a.example", "caddy_1.redir": "https://a.example{uri} permanent"}
    [web] = public(behind_caddy_labels(more=moved, reverse_proxy="{{upstreams 80}}"))
    assert (web.hosts, web.canonical_host) == (("a.example", "www.a.example"), "a.example")
    far = {**moved, "caddy_1.redir": "https://far.example{uri}"}
    found = behind_caddy_labels(more=far, reverse_proxy="{{upstreams 80}}")
    assert any(
        "www.a.example is not public: zlayer has no equivalent of redir to far.example" in one.text
        for one in found.remarks
    )


def test_the_largest_body_of_nginx_proxy_is_converted() -> None:
    found = behind_nginx_proxy({"vhost.d/a.example": "client_max_body_size 2m;"})
    assert [one.limits.max_body_bytes for one in public(found)] == [2 << 20]
    assert not any("without" in one.text for one in found.remarks)


ERRORS = """\
services:
  proxy: {TRAEFIK}
  pages:
    image: nginx
    volumes: ["./pages:/usr/share/nginx/html:ro"]
    labels:
    - {WARE}err.errors.status=404,500-599
    - {WARE}err.errors.service=pages-shop
    - {WARE}err.errors.query=/{{status}}.html
  web: {{image: web, labels: ["{ROUTER}rule=Host(`a.example`)", "{ROUTER}middlewares=err"]}}
"""


def test_error_pages_that_traefik_got_from_a_service_are_copied() -> None:
    text = ERRORS.format(TRAEFIK=TRAEFIK, WARE=WARE, ROUTER=ROUTER)
    files = {f"pages/{status}.html": f"<h1>{status}</h1>" for status in ("403", "404", "502")}
    found = converted(text, files)
    assert [one.error_pages for one in public(found)] == [{"404": "<h1>404</h1>", "502": "<h1>502</h1>"}]
    assert any("without the pages of pages-shop for errors of the app itself" in one.text for one in found.remarks)
    unknown = converted(text)
    assert [one.error_pages for one in public(unknown)] == [{}]
    assert any("write them to a folder as 404.html or 5xx.html" in one.text for one in unknown.remarks)


@pytest.mark.parametrize(
    ("handlers", "expected"),
    [
        ("handle_errors {\n root * /c\n rewrite * /{err.status_code}.html\n file_server\n }", {"502": "<p>"}),
        ("root * /c\n handle_errors 5xx {\n rewrite * /502.html\n file_server\n }", {"5xx": "<p>"}),
        (
            "handle_errors {\n respond `<b>Later</b>`\n }\n handle_errors 404 {\n respond `a < b`\n }",
            {"4xx": "<b>Later</b>", "5xx": "<b>Later</b>", "404": "a &lt; b"},
        ),
        ("handle_errors 404 {\r\n  respond <<HTML\r\n    <p>\r\n      No\r\n    HTML\r\n }", {"404": "<p>\n  No"}),
        ("handle_errors 502 503 {\n respond `{err.status_code}!`\n }", {"502": "502!", "503": "503!"}),
        ("handle_errors {\n respond `{err.status_code} {err.status_text}`\n }", {}),
    ],
)
def test_error_pages_of_a_caddyfile_are_converted(handlers: str, expected: dict[str, str]) -> None:
    site = f"a.example {{\n reverse_proxy web:80\n {handlers}\n}}\n"
    assert [one.error_pages for one in public(with_caddy(site, {"c/502.html": "<p>"}))] == [expected]


def test_the_error_page_of_nginx_proxy_is_converted() -> None:
    found = behind_nginx_proxy({"errors/50x.html": "<p>"})
    assert [one.error_pages for one in public(found)] == [dict.fromkeys(("500", "502", "503", "504"), "<p>")]


def test_a_pattern_for_the_origins_below_a_domain_is_converted() -> None:
    option = {f"{WARE}x.headers.accesscontrolalloworiginlistregex": r"^https://.*\.example\.com$$"}
    found = behind_traefik({**HOST, f"{ROUTER}middlewares": "x", **option})
    assert [one.cors.origins for one in public(found)] == [("https://*.example.com",)]
    assert not any("Regex" in one.text for one in found.remarks)


@pytest.mark.parametrize(
    ("labels", "is_sticky", "lost"),
    [
        ({"sticky.cookie": "true", "passhostheader": "true"}, True, ""),
        ({"sticky.cookie": "false"}, False, ""),
        ({"sticky.cookie.name": "id", "sticky.cookie.secure": "false"}, True, "sticky.cookie.name"),
        ({"passhostheader": "false"}, False, "passhostheader"),
    ],
)
def test_settings_of_traefiks_balancer_are_converted_or_named(
    labels: dict[str, str], is_sticky: bool, lost: str
) -> None:
    own = {f"traefik.http.services.w.loadbalancer.{key}": value for key, value in labels.items()}
    found = behind_traefik(HOST | own | {"traefik.http.services.w.loadbalancer.server.port": "80"})
    assert [one.sticky for one in public(found)] == [is_sticky]
    assert [one.text.partition("loadbalancer.")[2] for one in found.remarks if "loadbalancer" in one.text] == [lost][
        : bool(lost)
    ]


@pytest.mark.parametrize(
    ("policy", "is_sticky", "is_hashed"),
    [
        ("cookie id", True, False),
        ("ip_hash", False, True),
        ("header X-User", False, True),
        ("least_conn", False, False),
    ],
)
def test_caddys_policy_is_converted(policy: str, is_sticky: bool, is_hashed: bool) -> None:
    site = f"a.example {{\n reverse_proxy web:80 {{\n lb_policy {policy}\n }}\n}}\n"
    labels = {"reverse_proxy": "{{upstreams 80}}", "reverse_proxy.lb_policy": policy}
    for found in (with_caddy(site), behind_caddy_labels(**labels)):
        assert [(one.sticky, one.lb == "hash") for one in public(found)] == [(is_sticky, is_hashed)]
