"""Which endpoint answers a URL by the data plane's rules, and which is most similar if none does."""

import contextlib
from collections.abc import Callable
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rig.growth import assert_linear

from zlayer.control.status.why_url_core import Ports, find_endpoint, name_fact, parse_url, with_cache_result
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment, Endpoint, EndpointLimits, ImageSpec, Protocol, Rate, Service
from zlayer.model.edge.dns_zones import DnsHostRecord
from zlayer.model.edge.http_rules import Cors, Redirect
from zlayer.model.why import Resolved, WhyFact, WhyView

PORTS = Ports(http=80, https=443)


def deployment(name: str, *hosts: str, path: str = "/", protocol: Protocol = "http", **more: object) -> Deployment:
    tls = "auto" if protocol == "https" else None
    endpoint = Endpoint(
        name="http",
        protocol=protocol,
        port=8080,
        expose="public",
        hosts=hosts,
        path=path,
        tls=tls,
        **more,  # type: ignore[arg-type]
    )
    return Deployment(
        name=name, services={"web": Service(name="web", image=ImageSpec(name="w"), endpoints=(endpoint,))}
    )


SPECS = [
    deployment("exact", "shop.test", path="/api"),
    deployment("inner", "shop.test", path="/api/v2"),
    deployment("wild", "*.test"),
    deployment("any", path="/any"),
    deployment("safe", "safe.test", protocol="https", redirect_https=True),
]


def owner(url: str, ports: Ports = PORTS) -> str:
    found = find_endpoint(parse_url(url), SPECS, ports)
    return found.claim.deployment if found.claim is not None else "-"


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("http://shop.test/api", "exact"),
        ("http://SHOP.test./api/x?token=1", "exact"),
        ("http://shop.test/api/v2/x", "inner"),
        ("http://shop.test/apis", "wild"),  # not at a segment border: the next host that has the path
        ("http://shop.test//%61pi%2fx", "exact"),
        ("http://shop.test/x/../api", "exact"),
        ("http://a.b.test/x", "wild"),
        ("http://test/any", "any"),
        ("http://other/any/x", "any"),
        ("http://[::1]/any", "any"),
        ("http://other/", "-"),
        ("http://shop.test:81/api", "-"),
        ("https://safe.test/x", "safe"),
        ("ws://shop.test/api", "exact"),
    ],
)
def test_the_endpoint_is_the_one_that_the_proxy_would_choose(url: str, expected: str) -> None:
    assert owner(url) == expected


@pytest.mark.parametrize("path", ["/internal", "/internal-x", "//%69nternal/", "/x/../internal%2f"])
def test_a_hidden_path_names_the_field_that_hides_it(path: str) -> None:
    specs = [deployment("Shop", "shop.test", hidden=("/internal",)), deployment("any")]
    for host in ("shop.test", "web.shop.zlayer.internal:8080"):
        found = find_endpoint(parse_url(f"http://{host}{path}"), specs, PORTS)
        assert found.claim is None
        assert "answered with 404: `hidden` of" in found.facts[0].cause
        assert "/web/http has /internal" in found.facts[0].cause
        assert find_endpoint(
            parse_url(f"http://{host}/x{path}" if ".." not in path else f"http://{host}/"), specs, PORTS
        ).claim


def test_http_for_an_https_host_follows_the_redirect() -> None:
    only = [SPECS[-1]]
    found = find_endpoint(parse_url("http://safe.test/x"), only, PORTS)
    assert found.claim is not None
    assert [one.name for one in found.facts] == ["redirect", "route"]
    assert found.facts[0].text == "redirected to https://safe.test/x"


def test_a_redirect_names_its_rule_and_is_followed() -> None:
    redirects = {
        "/old": Redirect(to="/new"),
        "/blog/*": Redirect(to="https://blog.test/*"),
        "/a": Redirect(to="http://b.test/b"),
    }
    specs = [
        deployment("shop", "shop.test", "www.shop.test", canonical_host="shop.test", redirects=redirects),
        deployment("other", "b.test", redirects={"/b": Redirect(to="http://shop.test/a")}),
    ]
    found = find_endpoint(parse_url("http://www.shop.test/old"), specs, PORTS)
    assert found.claim is not None
    assert [fact.text for fact in found.facts] == [
        "redirected to http://shop.test/old by `canonical_host` of shop/web/http",
        "redirected to http://shop.test/new by /old in `redirects` of shop/web/http",
        "shop/web/http serves shop.test, path /, on port 80",
    ]
    found = find_endpoint(parse_url("http://shop.test/blog/x"), specs, PORTS)
    assert found.claim is not None
    assert found.facts[-1].cause.startswith("http://shop.test/blog/x is redirected to https://blog.test/x by /blog/*")
    assert "without end" in find_endpoint(parse_url("http://shop.test/a"), specs, PORTS).facts[-1].cause


def test_the_sites_that_may_use_an_endpoint_are_named() -> None:
    spec = deployment("api", "api.test", cors=Cors(origins=("https://app.test",)))
    facts = find_endpoint(parse_url("http://api.test/"), [spec], PORTS).facts
    assert [fact.text for fact in facts if fact.name == "cors"] == [
        "`cors` lets pages of https://app.test use it from a browser"
    ]


def test_the_most_similar_host_and_path_are_named() -> None:
    only = [deployment("shop", "shop.example.com", path="/cart")]
    (fact,) = find_endpoint(parse_url("http://shop.exmaple.com/cart"), only, PORTS).facts
    assert fact.fix.startswith("use http://shop.example.com/cart")
    (fact,) = find_endpoint(parse_url("http://shop.example.com/"), only, PORTS).facts
    assert "serves /cart on port 80, not /" in fact.cause
    (fact,) = find_endpoint(parse_url("https://shop.example.com/cart"), only, PORTS).facts
    assert (
        "no endpoint listens on port 443; the most similar URL is http://shop.example.com/cart of shop/web"
        in fact.cause
    )
    (fact,) = find_endpoint(parse_url("http://shop.example.com/"), [], PORTS).facts
    assert "expose: public" in fact.fix


def test_a_services_own_name_leads_to_its_endpoints_by_port() -> None:
    only = [deployment("shop", "shop.test")]
    found = find_endpoint(parse_url("http://web.shop.zlayer.internal:8080/"), only, PORTS)
    assert found.claim is not None
    assert "for containers of shop alone" in found.facts[0].text
    (fact,) = find_endpoint(parse_url("http://web.shop.zlayer.internal/"), only, PORTS).facts
    assert "no endpoint with port 80; its ports: 8080 (http)" in fact.cause
    (fact,) = find_endpoint(parse_url("http://db.shop.zlayer.internal/"), only, PORTS).facts
    assert "names no service" in fact.cause


def test_a_host_without_a_dns_record_is_reported_and_one_behind_a_load_balancer_is_accepted() -> None:
    assert name_fact("a.test", None) is None
    absent = name_fact("a.test", Resolved())
    assert absent is not None
    assert "a.test has no DNS record" in absent.cause
    elsewhere = name_fact("a.test", Resolved(addresses=("192.0.2.7",)))
    assert elsewhere is not None
    assert (elsewhere.state, elsewhere.cause) == ("note", "")
    foreign = name_fact("a.test", Resolved(), DnsHostRecord(host="a.test", others=("192.0.2.7",)))
    assert foreign is not None
    assert foreign.fix == "zlayer dns adopt a.test"
    here = name_fact("a.test", Resolved(addresses=("192.0.2.7",), own=("192.0.2.7",)))
    assert here is not None
    assert here.state == "ok"


def test_a_port_other_than_the_default_is_reported() -> None:
    found = find_endpoint(parse_url("http://shop.test/api"), SPECS, Ports(http=8080, https=8443))
    assert found.url == "http://shop.test:8080/api"
    assert "on port 8080" in found.facts[0].text


@pytest.mark.parametrize("url", ["ftp://a/", "http://", "http://a:99999/", "http://[::1/", "://x"])
def test_urls_that_the_proxy_cannot_serve_are_refused(url: str) -> None:
    with pytest.raises(InvalidError):
        parse_url(url)


def test_secret_parts_of_a_url_are_not_repeated() -> None:
    asked = parse_url("https://me:hunter2@shop.test/x?token=hunter2#hunter2")
    assert asked.url == "https://shop.test/x"
    with pytest.raises(InvalidError) as refused:
        parse_url("ftp://me:hunter2@shop.test/x?token=hunter2")
    assert "hunter2" not in str(refused.value)


@given(st.text("ab1é.:/[]%?#@-\x00 ", max_size=40))
def test_any_text_is_parsed_or_refused(text: str) -> None:
    with contextlib.suppress(InvalidError):
        find_endpoint(parse_url(f"http://{text}"), SPECS, PORTS)


def test_ten_thousand_hosts_are_searched_quickly() -> None:
    def prepare(count: int) -> Callable[[], None]:
        many = [deployment(f"d{number}", *(f"host-{number}-{at}.test" for at in range(10))) for number in range(count)]

        def search() -> None:
            (fact,) = find_endpoint(parse_url("http://hots-5-7.test/"), many, PORTS).facts
            assert "the most similar URL is http://host-5-7.test/ of d5/web" in fact.text

        return search

    assert_linear(prepare, 1000)


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("/", "not cached: the response has no lifetime"),
        ("/?p=1#top", "cached: a stored response answered"),
        ("/?p=2", "unknown"),
        ("/caf\u00e9", "not cached: the response has Set-Cookie"),
        ("/long?query=1", "cached: the response was stored"),
    ],
)
def test_the_cache_result_is_that_of_the_same_path_and_query(target: str, expected: str) -> None:
    results = {"/?p=1": "hit", "/": "no-lifetime", "/caf%C3%A9": "set-cookie", "/long?qu": "stored"}
    requests = [
        SimpleNamespace(method="GET", host="a.test", target=path, is_cut=path == "/long?qu", cache=result)
        for path, result in results.items()
    ]
    asked, fact = f"http://a.test{target}", WhyFact(name="cache", state="ok", text="unknown")
    view = WhyView(target=parse_url(asked).url, state="ok", cause="served", facts=(fact,))
    assert with_cache_result(view, asked, requests).facts[0].text.startswith(expected)
    deployment = msgspec.structs.replace(view, target="shop")  # its service `cache` has a fact of that name
    assert with_cache_result(deployment, "shop", requests) == deployment


def test_a_rate_limit_is_named() -> None:
    limited = deployment("shop", "shop.test", limits=EndpointLimits(rate=Rate(requests=5, per_s=60.0)))
    facts = {fact.name: fact.text for fact in find_endpoint(parse_url("http://shop.test/"), [limited], PORTS).facts}
    assert facts["limits"] == "`limits.rate`: a client gets status 429 beyond 5 requests in 60 s"
