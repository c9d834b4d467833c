"""`--host`: services with public ports are served by https at the given hosts."""

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.convert import Disk, convert
from zlayer.convert.proxies.caddy import Route, routes_of
from zlayer.errors import InvalidError
from zlayer.model.deployment import Endpoint
from zlayer.spec import parse

SHOP = """\
services:
  web: {image: "shop:v1", ports: ["80:8000", "443:8443"], depends_on: [db]}
  db: {image: "postgres:16", ports: ["5432:5432"]}
"""
TWO = 'services: {a: {image: "a:1", ports: ["81:80"]}, b: {image: "b:1", ports: ["82:80"]}}'


def endpoints(text: str, *hosts: str) -> dict[str, tuple[Endpoint, ...]]:
    """Return the endpoints by service."""
    disk = Disk(lambda path: text.encode() if path.endswith("/compose.yaml") else None, lambda _: None)
    made = convert(("/srv/shop/compose.yaml",), disk, {}, hosts=hosts)
    services = parse(made.text, source="file", limits=SpecLimits()).require().services
    return {name: service.endpoints for name, service in services.items()}


def test_the_web_server_gets_the_host_instead_of_its_public_ports() -> None:
    found = endpoints(SHOP, "www.example.com")
    [web] = found["web"]
    assert (web.protocol, web.port, web.hosts, web.expose) == ("https", 8000, ("www.example.com",), "public")
    assert web.listen is None
    assert [one.listen for one in found["db"]] == [5432, None]


def test_a_local_port_is_not_a_candidate_for_the_host() -> None:
    shop = SHOP.replace('"80:8000", "443:8443"', '"4444:4444"').replace("5432:5432", "127.0.0.1:5432:5432")
    found = endpoints(shop, "a.example.com")
    assert [(one.hosts, one.listen) for one in (*found["web"], *found["db"])] == [
        (("a.example.com",), None),
        ((), 5432),
        ((), None),
    ]


def test_the_caller_selects_one_of_several_services() -> None:
    found = endpoints(TWO, "a=a.example.com", "b=b.example.com", "b=www.b.example.com")
    assert [one.hosts for one in (*found["a"], *found["b"])] == [
        ("a.example.com",),
        ("b.example.com", "www.b.example.com"),
    ]


@pytest.mark.parametrize(
    ("host", "said"),
    [
        ("www.example.com", "a, b have public ports"),
        ("c=www.example.com", "c has no public port"),
        ("https://www.example.com/", "is not a host name"),
    ],
)
def test_an_invalid_host_is_rejected(host: str, said: str) -> None:
    with pytest.raises(InvalidError, match=said):
        endpoints(TWO, host)


@pytest.mark.parametrize(
    ("image", "text", "said"),
    [
        ("nginx", "listen 80; return 301 https://$host$request_uri;", "remove the redirect"),
        ("caddy:2", "a.example {\n file_server\n}", "write `http://` before its sites"),
        ("nginx", "listen 80; root /srv;", ""),
    ],
)
def test_a_web_server_that_redirects_to_https_has_a_remark(image: str, text: str, said: str) -> None:
    compose = f"services: {{web: {{image: '{image}', ports: ['80:80'], volumes: ['./a.conf:/a.conf']}}}}"
    files = {"/srv/shop/compose.yaml": compose, "/srv/shop/a.conf": text}
    disk = Disk(lambda path: files[path].encode() if path in files else None, lambda _: None)
    made = convert(("/srv/shop/compose.yaml",), disk, {}, hosts=("a.example",))
    assert [said in one.text for one in made.remarks] == ([True] if said else [])


@pytest.mark.parametrize(
    ("text", "routes"),
    [
        ("a.example\nreverse_proxy app:3000\n", [Route(("a.example",), "app", 3000)]),
        ("{\n email a@b.example\n}\n{$HOST} {\n reverse_proxy app\n}\n", [Route(("b.example",), "app", 80)]),
        (
            "a.example, www.a.example {\n encode zstd gzip # small\n reverse_proxy http://app:1 {\n"
            "  header_up X-Real-IP {remote_host}\n }\n}\nhttp://c.example {\n reverse_proxy other:2\n}\n",
            [Route(("a.example", "www.a.example"), "app", 1), Route(("c.example",), "other", 2, is_safe=False)],
        ),
        (
            ":80 {\n handle_path /api/* {\n  reverse_proxy api:1\n }\n reverse_proxy /ws/* ws:2\n handle {\n"
            "  reverse_proxy app:3\n }\n}",
            [
                Route((), "api", 1, "/api", strip_prefix=True, is_safe=False),
                Route((), "ws", 2, "/ws", is_safe=False),
                Route((), "app", 3, is_safe=False),
            ],
        ),
        ("a.example {\n root * /srv\n file_server\n}\n", []),
        ("a.example {\n try_files {path} /\n reverse_proxy app:3000\n}\n", []),
        ("a.example {\n reverse_proxy app:1 app:2\n}\n", []),
        ("", []),
        ("}\n{", []),
    ],
)
def test_a_caddyfile_with_routes_only_is_converted(text: str, routes: list[Route]) -> None:
    found = [
        msgspec.structs.replace(one, start="", ignores_case=False, priority=0, options={})
        for one in routes_of(text, {"HOST": "b.example"})
    ]
    assert found == routes


def test_a_caddy_with_routes_only_is_replaced_by_endpoints() -> None:
    text = """\
services:
  caddy: {image: 'caddy:2', ports: ['80:80', '443:443'], configs: [{source: site, target: /etc/caddy/Caddyfile}]}
  app: {image: app, ports: ['127.0.0.1:4711:4711']}
configs:
  site: {content: "a.example {\\n handle /api/* {\\n reverse_proxy app:4711\\n }\\n reverse_proxy app:4711\\n}"}
"""
    [app] = endpoints(text).values()
    assert [(one.protocol, one.path, one.hosts) for one in app] == [
        ("tcp", "/", ()),
        ("https", "/api", ("a.example",)),
        ("https", "/", ("a.example",)),
    ]


@pytest.mark.parametrize("more", ["deploy: {labels: LABELS}", "label_file: web.labels"])
def test_labels_are_found_in_all_places(more: str) -> None:
    rule, own = "traefik.http.routers.web.rule=Host(`a.example`)", "team=shop"
    compose = f"services: {{web: {{image: web, {more.replace('LABELS', str([rule, own]))}}}}}"
    files = {"/srv/shop/compose.yaml": compose, "/srv/shop/web.labels": f"# of the proxy\n{rule}\n{own}\n"}
    disk = Disk(lambda path: files[path].encode() if path in files else None, lambda _: None)
    web = (
        parse(convert((next(iter(files)),), disk, {}).text, source="file", limits=SpecLimits())
        .require()
        .services["web"]
    )
    assert ([one.hosts for one in web.endpoints], web.labels) == ([("a.example",)], {"team": "shop"})
