"""A rule for a page of a static site holds for all its names: the routing's header, read by the real file server."""

import pytest
from native.test_file_server import PAGE, ask, serving

from zlayer.config import Config
from zlayer.control.dispatch.cluster_state_core import ClusterState
from zlayer.control.dispatch.routing_core import routing_of
from zlayer.model.records import DeploymentRecord, VirtualAddress
from zlayer.spec import parse

PAGES = ("index.html", "404.html", "about.html", "members.html", "members/a.html", "membership.html", "docs/index.html")
FILES = (*PAGES, "report.html", "report.html.gz", "report.html.br", "draft.html", "größe 1,5.html", "docs/plan.html")
LOGIN, OFFICE = "auth: {basic: users}", "allow: [192.0.2.0/24]"
PLAIN_404 = "Not Found\n"


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    for name in FILES:
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(name)
    with serving("--fallback=/index.html", folder) as (port, _):
        yield port


def headers_of(*endpoints):
    """Return the headers that the proxy adds to requests for the first endpoint."""
    hosts = ("" if "host:" in text else "host: club.test, " for text in endpoints)
    written = ", ".join(
        f"{{name: e{number}, protocol: http, expose: public, {host}{text}}}"
        for number, (host, text) in enumerate(zip(hosts, endpoints, strict=True))
    )
    site = f"image: {{name: site}}, static: {{path: /site}}, endpoints: [{written}]"
    text = f"version: v1\ndeployment: club\nservices: {{web: {{{site}}}}}"
    spec = parse(text, source="file", limits=Config().spec).require()
    address = VirtualAddress(deployment="club", service="web", address4="10.200.240.1", address6="fd::1")
    record = DeploymentRecord(spec=spec, revision=1, created_at=1.0, updated_at=1.0)
    state = ClusterState(revision=1, deployments={"club": record}, addresses={("club", "web"): address}, views=())
    routes = (route for one in routing_of(state, Config()).listeners if not one.internal for route in one.routes)
    rules = next(route.rules for route in routes if route.endpoint == "e0")
    return {name: value for name, value in rules.request_headers.items() if value}


ROOT, LOST, FALLBACK = "path: /", "404.html", "index.html"  # a missing name without an extension gets the fallback
# The endpoint that gets the request and the site's other endpoints; the file that answers each path
CASES = {
    "login": (
        (ROOT, f"path: /members, {LOGIN}"),
        {"/members.html": LOST, "//%6dembers.html": LOST, "/membership": "membership.html", "/about": "about.html"},
    ),
    "members": ((f"path: /members, {LOGIN}", ROOT), {"/members": "members.html", "/members/a": "members/a.html"}),
    "addresses": (
        (ROOT, f"path: /report.html, {OFFICE}"),
        dict.fromkeys(("/report.html.gz", "/report.html.br"), LOST) | {"/report": FALLBACK},
    ),
    "deny": ((ROOT, "path: /report, deny: [192.0.2.1]"), dict.fromkeys(("/report.html", "/report.html.gz"), LOST)),
    "index": ((ROOT, f"path: /docs/index.html, {LOGIN}"), dict.fromkeys(("/docs", "/docs/", "/docs/index"), FALLBACK)),
    "hidden": (
        ("hidden: [/draft.html, /docs/index.html, /gr%C3%B6%C3%9Fe%201%2C5.html]",),
        dict.fromkeys(("/draft", "/docs/", "/gr%C3%B6%C3%9Fe%201,5"), FALLBACK) | {"/docs/plan": "docs/plan.html"},
    ),
    "hidden beside a login": (
        (f"path: /members, {LOGIN}", "hidden: [/members.html]"),
        {"/members": "members.html"},
    ),
    "hidden at another endpoint": (("path: /draft", "hidden: [/draft.html]"), {"/draft": FALLBACK}),
    "open paths": (
        ("auth: {basic: users, except: [/.well-known, /about, /.git]}",),
        dict.fromkeys(("/.well-known/a", "/about/a", "/.git/a", "/about%2fa"), PLAIN_404)
        | {"/about": "about.html", "/": "index.html", "/missing": FALLBACK, "/missing.js": LOST},
    ),
    "an open 404 page": (("auth: {basic: users, except: [/open, /404.html]}",), {"/open/a": LOST}),
    "an open endpoint": (("path: /about", LOGIN), {"/about": "about.html", "/about/a": PLAIN_404}),
    "the same login": ((f"path: /docs, {LOGIN}, {OFFICE}", LOGIN), {"/docs/a": FALLBACK}),
    "another login": (("path: /docs, auth: {basic: guests}", LOGIN), {"/docs/a": PLAIN_404}),
    "prefixes": (
        (
            "path: /v1, strip_prefix: true, add_prefix: /docs, hidden: [/v1/index.html]",
            f"path: /v1/plan, strip_prefix: true, add_prefix: /docs/plan, {LOGIN}",
        ),
        {"/docs/plan.html": LOST, "/docs/": FALLBACK},
    ),
    "the whole site again": ((ROOT, f"path: /team, strip_prefix: true, {LOGIN}"), {"/": "index.html"}),
    "another host": ((ROOT, f"host: team.test, path: /members, {LOGIN}"), {"/members.html": "members.html"}),
    "a wildcard": (("host: a.club.test", f"host: '*.club.test', path: /members, {LOGIN}"), {"/members.html": LOST}),
}


@pytest.mark.parametrize("case", CASES)
def test_a_file_answers_only_requests_that_have_passed_its_rules(port, case):
    endpoints, expected = CASES[case]
    headers = headers_of(*endpoints)
    assert {path: ask(port, path, headers)[1].decode() for path in expected} == expected


def test_an_open_path_gets_no_fallback(port):
    headers = headers_of("auth: {basic: users, except: [/.well-known]}") | PAGE
    assert ask(port, "/.well-known/anything", headers)[:2] == (404, PLAIN_404.encode())
    assert ask(port, "/orders/7", headers)[:2] == (200, b"index.html")


def test_a_hidden_compressed_copy_does_not_answer_for_its_file(port):
    headers = headers_of("hidden: [/report.html.br]") | {"Accept-Encoding": "br, gzip"}
    assert ask(port, "/report", headers)[1] == b"report.html.gz"
