"""Hosts, paths and claims: which service answers on a public port."""

import json

import pytest
from rig.instance import Instance
from rig.specs import cached_service, deployment, endpoint, service

pytestmark = pytest.mark.root


@pytest.mark.smoke
def test_two_deployments_share_a_port_by_host(shared: Instance) -> None:
    shared.deploy(deployment("one", web=service("web:v1", endpoints=endpoint(host="one.test"))))
    shared.deploy(deployment("two", web=service("web:v2", endpoints=endpoint(host=["two.test", "*.two.test"]))))
    assert shared.ask("/version", host="one.test").body == b"v1\n"
    assert shared.ask("/version", host="TWO.test:8080").body == b"v2\n"
    assert shared.ask("/version", host="a.two.test").body == b"v2\n"
    assert shared.ask("/version", host="two.test", address="::1").body == b"v2\n"
    assert shared.ask("/version", host="three.test").status == 404
    shared.zlayer("down", "one")
    shared.wait(lambda: shared.ask("/version", host="one.test").status == 404, "the route to go")
    assert shared.ask("/version", host="two.test").body == b"v2\n"


@pytest.mark.smoke
def test_paths_select_the_service_and_their_prefix_can_be_stripped(shared: Instance) -> None:
    shared.deploy(
        deployment(
            "lab",
            site=service("web:v1"),
            api=service(endpoints=endpoint(path="/api", strip_prefix=True)),
            raw=service(endpoints=endpoint(path="/api/raw")),
        )
    )

    def path_seen(path: str) -> str:
        return str(json.loads(shared.ask(path).body)["path"])

    assert shared.ask("/version").body == b"v1\n"
    assert path_seen("/api/users?id=1") == "/users"
    assert path_seen("/api") == "/"
    assert path_seen("/api/raw/x") == "/api/raw/x"
    assert shared.ask("/apiary").status == 404  # prefixes match whole segments; the web server has no such page


def test_a_hidden_path_returns_404_and_why_explains_it(shared: Instance) -> None:
    shared.deploy(deployment("lab", web=service("web:v1", endpoints=endpoint(host="one.test", hidden=["/vers"]))))
    for path in ("/version", "//version", "/%76ersion", "/x/../version", "/vers%69on"):
        assert shared.ask(path, host="one.test").status == 404
    assert shared.ask("/", host="one.test").status == 200
    cause = shared.json("why", "http://one.test:8080/version")["cause"]
    assert "`hidden` of lab/web/http has /vers" in cause
    shared.deploy(deployment("lab", web=service("web:v1", endpoints=endpoint(host="one.test"))))
    assert shared.ask("/version", host="one.test").body == b"v1\n"


def test_rules_of_an_endpoint_apply_outside_and_why_names_them(shared: Instance) -> None:
    rules = {"canonical_host": "one.test", "redirects": {"/old": "/version"}, "headers": {"X-Team": "shop"}}
    outside = endpoint(host=["one.test", "www.one.test"], **rules)
    shared.deploy(deployment("lab", web=service("web:v1", endpoints=outside)))
    elsewhere = shared.ask("/a?b=1", host="www.one.test:8080")
    assert (elsewhere.status, elsewhere.headers["location"]) == (308, "http://one.test:8080/a?b=1")
    assert shared.ask("/old", host="one.test").headers["location"] == "/version"
    assert shared.ask("/version", host="one.test").headers["x-team"] == "shop"
    inside = shared.zlayer("exec", "lab/web", "--", "wget", "-q", "-O", "-", "http://web:8080/version").stdout
    assert inside == "v1\n"
    facts = shared.json("why", "http://www.one.test:8080/old")["facts"]
    assert ["/old in `redirects` of lab/web/http" in fact["text"] for fact in facts].count(True) == 1


@pytest.mark.smoke
def test_an_endpoint_with_a_login_opens_only_with_the_password(shared: Instance) -> None:
    shared.zlayer("secret", "set", "staging", "--grant", "lab", piped="ann:one\n")
    site = service("web:v1", endpoints=endpoint(auth={"basic": "staging"}))
    shared.deploy(deployment("lab", web=site))
    shared.zlayer("exec", "lab/web", "--", "touch", "/tmp/mark")
    assert [shared.ask("/version", login=login).status for login in ("", "ann:two", "ann:one")] == [401, 401, 200]
    shared.zlayer("secret", "set", "staging", piped="ann:two\n")
    shared.wait(lambda: shared.ask("/version", login="ann:two").status == 200, "the new password to work")
    assert shared.ask("/version", login="ann:one").status == 401
    shared.zlayer("exec", "lab/web", "--", "test", "-e", "/tmp/mark")


def test_an_auth_service_decides_and_errors_have_the_sites_own_page(shared: Instance) -> None:
    pages = shared.base / "pages"
    pages.mkdir(exist_ok=True)
    (pages / "5xx.html").write_text("<h1>Back soon</h1>")
    login = service(endpoints=endpoint(expose="internal"))
    for code, expected in ((403, (403, b"as asked\n")), (204, (200, b"v1\n"))):
        auth = {"forward": "login.lab", "path": f"/status?code={code}"}
        site = service("web:v1", endpoints=endpoint(auth=auth, error_pages="pages"))
        shared.deploy(deployment("lab", login=login, web=site))
        found = shared.ask("/version")
        assert (found.status, found.body) == expected
    shared.zlayer("scale", "lab/login", "0")
    shared.wait(lambda: shared.ask("/version").status == 502, "the auth service to stop")
    assert shared.ask("/version").body == b"<h1>Back soon</h1>"


def test_a_claim_of_another_deployment_is_refused_with_its_name(shared: Instance) -> None:
    shared.deploy(deployment("one", web=service("web:v1", endpoints=endpoint(host="one.test"))))
    done = shared.deploy(
        deployment("two", front=service("web:v2", endpoints=endpoint(host=["x.test", "one.test"]))), check=False
    )
    assert done.returncode == 1
    assert "one.test" in done.stderr
    assert "one/web" in done.stderr.replace("one.web", "one/web")
    assert shared.ask("/version", host="one.test").body == b"v1\n"
    assert shared.zlayer("get", "deployments", "-o", "name").stdout.split() == ["one"]


def test_a_service_is_reachable_from_a_container_with_the_same_name(shared: Instance) -> None:
    inside = endpoint(expose="internal")
    twin = {"db-1": service("web:v2", endpoints=inside)}
    shared.deploy(deployment("lab", db=service("web:v1", endpoints=inside), **twin))
    script = "hostname; wget -q -O - http://db-1:8080/version"
    assert shared.zlayer("exec", "lab/db", "--", "sh", "-c", script).stdout == "db-1\nv2\n"


def test_maintenance_outlasts_a_deploy_and_admits_single_clients(shared: Instance) -> None:
    spec = deployment("lab", web=service("web:v1", endpoints=endpoint(host="one.test")))
    shared.deploy(spec)
    shared.zlayer("maintenance", "on", "lab/web", "--message", "Back at <21:00>")
    shared.wait(lambda: shared.ask("/version", host="one.test").status == 503, "the page")
    assert b"Back at &lt;21:00&gt;" in shared.ask("/version", host="one.test").body
    shared.deploy(deployment("lab", web=service("web:v2", endpoints=endpoint(host="one.test"))))
    assert shared.ask("/version", host="one.test").status == 503
    assert " maintenance " in shared.zlayer("status").stdout
    why = shared.json("why", "http://one.test:8080/version")
    assert (why["state"], why["fix"]) == ("off", "zlayer maintenance off lab/web")
    shared.zlayer("proxy", "pause", "lab/web")
    shared.zlayer("proxy", "resume", "lab/web")
    assert shared.json("get", "replicas", "lab/web")["in_maintenance"]
    refused = shared.zlayer("maintenance", "on", "lab/web", "--allow", "office", check=False)
    assert refused.returncode != 0
    assert "'office' is no IP address or network" in refused.stderr
    shared.zlayer("maintenance", "on", "lab/web", "--allow", "127.0.0.1")
    shared.wait(lambda: shared.ask("/version", host="one.test").body == b"v2\n", "the service")
    shared.zlayer("maintenance", "off", "lab/web")
    assert not shared.json("get", "replicas", "lab/web")["in_maintenance"]


@pytest.mark.smoke
def test_a_cached_page_answers_until_a_purge_or_a_deploy(shared: Instance) -> None:
    def deploy(version: str) -> None:
        shared.deploy(deployment("lab", web=cached_service("one.test", version)))

    def pages() -> list[bytes]:
        return [shared.ask(path, host="one.test").body for path in ("/news", "/shop")]

    deploy("v1")
    assert pages() == pages() == [b"v1 1", b"v1 2"]
    assert shared.zlayer("cache", "purge", "lab/web", "--tag", "old,News").stdout == "purged on 1 of 1 node\n"
    assert pages() == [b"v1 3", b"v1 2"]
    shared.zlayer("cache", "purge", "lab/web", "--path", "/shop/*")
    assert pages() == [b"v1 3", b"v1 4"]
    shared.ask("/cart", host="one.test")
    assert "not cached: the response has Set-Cookie" in shared.zlayer("why", "http://one.test:8080/cart").stdout

    shared.wait(lambda: shared.json("cache", "status", "lab")["lab/web/http"]["requests"] == 9, "the counters")
    row = shared.zlayer("cache", "status", "lab").stdout.splitlines()[1].split()
    assert (row[:4], row[-2:]) == (["lab/web/http", "44", "%", "9"], ["1", "set-cookie"])
    assert shared.metric("zlayer_proxy_cache_requests_total") == 9
    assert shared.metric("zlayer_proxy_cache_bytes") > 0

    shared.ask("/edit", method="POST", host="one.test")
    assert shared.ask("/news", host="one.test").body == b"v1 7"
    deploy("v2")
    assert pages() == pages() == [b"v2 1", b"v2 2"]
    refused = shared.zlayer("cache", "purge", "lab/web", "--path", "/news?page=2", check=False)
    assert (refused.returncode != 0, "without host and query" in refused.stderr) == (True, True)
    assert "'' is not a tag" in shared.zlayer("cache", "purge", "lab/web", "--tag", "", check=False).stderr

    shared.zlayer("stop", "lab/web")
    shared.wait(lambda: shared.ask("/news", host="one.test").status == 503, "the stop")
    shared.zlayer("cache", "purge", "lab/web")


SLOW_ROUTING = """
import asyncio
from zlayer.node.agent.network.node_routing import NodeRouting
apply_policy = NodeRouting._apply_policy
async def apply_slowly(self):
    await asyncio.sleep(0.3)
    await apply_policy(self)
NodeRouting._apply_policy = apply_slowly
"""


def test_a_new_rule_applies_when_its_deploy_returns(instance: Instance) -> None:
    instance.preparation = SLOW_ROUTING
    instance.start()
    instance.deploy(deployment("lab", web=service("web:v1", endpoints=endpoint())))
    instance.deploy(deployment("lab", web=service("web:v1", endpoints=endpoint(allow=["192.0.2.7"]))))
    assert instance.ask("/version").status == 403
    instance.zlayer("rollout", "undo", "lab")
    assert instance.ask("/version").status == 200
