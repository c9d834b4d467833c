"""Sites as frameworks export them: `_redirects` and `_headers`, translated by the command line for the real server."""

import pytest
from native.test_file_server import ask, serving

from zlayer.cli.ship.static.site_rules_core import RULES_FILE, translate_rules
from zlayer.model.edge.site_guards import GUARDS_HEADER
from zlayer.model.edge.static import GUARDED_HEADER

REDIRECTS = """
/old           /new                 # moved
/news/:year/*  /blog/:splat?y=:year 302
/docs/*        https://docs.example.com/:splat#top 308
/about         /team
/forced.html   /team                301!
/größe         /maß
/out/*         /:splat
/app/*         /shell.html          200
/shop/*        /de/404.html         404
/leak/*        /:splat              200
/assets/*      /shell.html          200
"""
HEADERS = """
/*
  X-Frame-Options: DENY
/*.wasm.gz
  Content-Type: application/wasm
  Content-Encoding: gzip
  Cache-Control: public, max-age=60
  CDN-Cache-Control: max-age=600
"""
FILES = (
    *("index.html", "about.html", "forced.html", "shell.html", "app/real.js", "game.wasm.gz", "404.html"),
    *("de/404.html", "legacy/index.htm", "tags/.net/index.html", ".well-known/matrix/server", "_headers"),
)


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    (folder / "opengraph-image").write_bytes(b"\x89PNG\r\n\x1a\n")
    rules = translate_rules(REDIRECTS, HEADERS, has_dot_names=True)
    assert rules.warnings == ()
    (folder / RULES_FILE).write_bytes(rules.content)
    with serving("--fallback=/index.html", "--immutable=/assets", folder) as (port, _):
        yield port


@pytest.mark.parametrize(
    ("path", "status", "location"),
    [
        ("/old/?a=1", 301, "/new?a=1"),
        ("/news/2020/a/b%20c%3F?x", 302, "/blog/a/b%20c%3F?y=2020"),
        ("/news/2020", 302, "/blog/?y=2020"),
        ("/docs/a?b", 308, "https://docs.example.com/a?b#top"),
        ("/forced.html", 301, "/team"),
        ("/gr%C3%B6%C3%9Fe", 301, "/ma%C3%9F"),
        ("/out//example.com", 301, "/example.com"),
        ("/out/%5Cexample.com%0D%0A", 301, "/%5Cexample.com%0D%0A"),
        ("/about/?a", 301, "../about?a"),
        ("/legacy", 301, "./legacy/"),
    ],
)
def test_a_path_is_redirected(port, path, status, location):
    found, _, headers = ask(port, path)
    assert (found, headers["Location"]) == (status, location)


@pytest.mark.parametrize(
    ("path", "status", "name"),
    [
        ("/about", 200, "about.html"),
        ("/app/orders/7", 200, "shell.html"),
        ("/app/real.js", 200, "app/real.js"),
        ("/shop/a", 404, "de/404.html"),
        ("/de/a/b.png", 404, "de/404.html"),
        ("/deep/link", 200, "index.html"),
        ("/legacy/", 200, "legacy/index.htm"),
        ("/tags/.net/", 200, "tags/.net/index.html"),
        ("/assets/gone", 404, "404.html"),
        ("/.well-known/nodeinfo", 404, "404.html"),
        ("/_headers", 404, "404.html"),
        (f"/{RULES_FILE}", 404, "404.html"),
        (f"/leak/{RULES_FILE}", 404, "404.html"),
    ],
)
def test_a_path_leads_to_its_file(port, path, status, name):
    found, body, headers = ask(port, path, {"Accept": "*/*"})
    assert (found, body.decode(), headers["X-Frame-Options"]) == (status, name, "DENY")


def test_headers_replace_those_of_the_server_but_not_the_lifetime_behind_a_login(port):
    headers = ask(port, "/game.wasm.gz")[2]
    found = [headers.get_all(name) for name in ("Content-Type", "Content-Encoding", "Cache-Control")]
    assert found == [["application/wasm"], ["gzip"], ["public, max-age=60"]]
    guarded = ask(port, "/game.wasm.gz", {GUARDED_HEADER: "1"})[2]
    assert (headers["CDN-Cache-Control"], guarded["CDN-Cache-Control"]) == ("max-age=600", None)
    assert guarded["Cache-Control"] == "no-cache"


def test_files_without_an_extension_have_their_types(port):
    types = [ask(port, path)[2]["Content-Type"] for path in ("/opengraph-image", "/.well-known/matrix/server")]
    assert types == ["image/png", "application/json"]


@pytest.mark.parametrize(("path", "closed"), [("/app/a", "/shell"), ("/leak/tags/.net/", "/tags/.net")])
def test_no_rule_leads_to_a_guarded_file(port, path, closed):
    assert ask(port, path, {GUARDS_HEADER: f"o/,c{closed}"})[1] == b"index.html"
