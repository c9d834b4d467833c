"""Visitors who are turned away without a server error, and the healthy situations that resemble them."""

import random
import tracemalloc
from collections.abc import Iterable
from typing import Any

import pytest
from rig.seeds import choose_seed

from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Listener, Route
from zlayer.node.history.visitors_core import Audience, Visit

WWW = "www.example.test"
PAGE = Visit("shop/web", "GET /", 200, 1000, 1, 1, is_evidence=True, client=b"a", host=b"WWW.example.test:8080")
UNROUTED = PAGE._replace(series="", status=404)
ABANDONED = PAGE._replace(status=0, took_us=4_000_000, refusal="abandoned")


def route(*hosts: str, service: str = "web", path: str = "/") -> Route:
    fields: dict[str, Any] = {"strip_prefix": False, "lb": "round_robin", "retries": 0, "max_body_bytes": None}
    names = {"deployment": "shop", "service": service, "endpoint": "http"}
    return Route(**names, **fields, hosts=hosts, path=path, timeouts=Timeouts(), backends=())


class Site:
    """`shop/web`, of whose paths only `/` has ever worked."""

    def __init__(self, *hosts: str) -> None:
        self.now, self.revision = 1000.0, 0
        self.audience = Audience(lambda _, path: path == "GET /")
        self.deploy(route(*hosts))

    def deploy(self, *routes: Route) -> None:
        self.revision += 1
        self.audience.set_revisions({"shop/web": self.revision}, ())
        self.audience.set_listeners([Listener(address="::", port=80, internal=False, routes=routes)], self.now)

    def serve(self, visits: Iterable[Visit] = (), after_s: float = 5.0) -> list[str]:
        """Count one sample, and return the kinds of the findings."""
        self.now += after_s
        sample = list(visits)
        self.audience.add([one for one in sample if one.series], [one for one in sample if not one.series], self.now)
        return [report.kind for report in self.audience.report(self.now)]


def clients(name: str, count: int, *, served: int = 0, limited: int = 0, not_found: int = 0) -> list[Visit]:
    own = [PAGE] * served + [PAGE._replace(status=404)] * not_found
    own += [PAGE._replace(status=429, refusal="limited")] * limited
    return [visit._replace(client=f"{name}{number}".encode()) for number in range(count) for visit in own]


def test_a_limit_that_refuses_most_visitors_is_reported_until_the_next_deploy() -> None:
    site, visits = Site(), [*clients("browser", 4, served=10, limited=5), *clients("monitor", 1, served=1)]
    assert site.serve(visits) == ["rate-limit"]
    assert [(one.count, one.total) for one in site.audience.report(site.now)] == [(4, 5)]
    site.deploy(route())
    assert site.serve(visits) == []  # the sample began before the deploy


def test_the_report_of_a_limit_ends_when_nobody_is_refused() -> None:
    site = Site()
    assert site.serve(clients("browser", 4, served=10, limited=5)) == ["rate-limit"]
    assert site.serve(after_s=60) == []


@pytest.mark.parametrize(
    "visits",
    [
        clients("abuser", 1, served=10, limited=900),
        clients("abuser", 2, served=10, limited=400) + clients("browser", 1, served=5),
        clients("abuser", 3, served=10, limited=50) + clients("browser", 3, served=5),
        clients("scanner", 9, served=1, not_found=9, limited=50),
        clients("browser", 9, served=100, limited=2),
        [visit._replace(weight=100) for visit in clients("flood", 9, served=1, limited=50)],
        [visit._replace(refusal="") for visit in clients("refused-by-the-app", 9, served=5, limited=5)],
    ],
    ids=["one", "two", "half", "scanners", "rarely", "flood", "app"],
)
def test_a_limit_that_does_its_work_is_not_reported(visits: list[Visit]) -> None:
    site = Site()
    assert [site.serve(visits) for _ in range(3)] == [[]] * 3


@pytest.mark.parametrize("before", [(WWW,), ("*.example.test",), ()], ids=["exact", "wildcard", "any"])
def test_a_removed_host_is_reported_while_visitors_request_it(before: tuple[str, ...]) -> None:
    site = Site(*before)
    site.serve([PAGE])
    site.deploy(route("example.test"))
    assert site.serve([UNROUTED] * 9) == []
    assert site.serve([UNROUTED] * 2) == ["removed-host"]
    assert [one.name for one in site.audience.report(site.now)] == [WWW]
    site.deploy(route("example.test", WWW))
    assert site.serve() == []


def test_a_removed_host_counts_as_intended_after_a_day() -> None:
    site = Site(WWW)
    site.serve([PAGE])
    site.deploy()
    assert [site.serve([UNROUTED] * 20, after_s=50_000) for _ in range(2)] == [["removed-host"], []]


@pytest.mark.parametrize(("idle_s", "kinds"), [(5, ["removed-host"]), (900, [])])
def test_a_removed_https_host_is_reported_for_an_hour_if_it_was_in_use(idle_s: float, kinds: list[str]) -> None:
    site = Site(WWW)
    site.serve([PAGE._replace(is_tls=True)] * 30)
    site.serve(after_s=idle_s)
    site.deploy(route("example.test"))
    assert [site.serve(after_s=2000) for _ in range(2)] == [kinds, []]


@pytest.mark.parametrize(
    ("used", "after", "requests"),
    [
        (PAGE, [], []),
        (PAGE, [], [UNROUTED._replace(path="GET /wp-admin")] * 50),
        (PAGE, [], [UNROUTED._replace(host=b"never.example.test")] * 50),
        (PAGE._replace(host=b"192.0.2.7"), [], [UNROUTED._replace(host=b"192.0.2.7")] * 50),
        (PAGE._replace(is_tls=True), [route(WWW, service="next")], []),
    ],
    ids=["unused", "scanner", "never-served", "address", "taken-over"],
)
def test_a_removed_host_that_nobody_misses_is_not_reported(
    used: Visit, after: list[Route], requests: list[Visit]
) -> None:
    site = Site()
    site.serve([used] * 30)
    site.deploy(route("example.test"), *after)
    assert site.serve(requests) == []


def test_a_host_is_removed_although_another_service_keeps_one_of_its_paths() -> None:
    site = Site(WWW)
    site.serve([PAGE])
    site.deploy(route("example.test"), route(WWW, service="api", path="/api"))
    assert site.serve([UNROUTED] * 20) == ["removed-host"]


@pytest.mark.parametrize(("answers", "after_s"), [(5, 5), (0, 130)], ids=["repaired", "no-more-visitors"])
def test_a_path_that_most_visitors_give_up_on_is_reported(answers: int, after_s: float) -> None:
    site = Site()
    site.serve([PAGE] * 500)
    assert [site.serve([ABANDONED] * 4 + [PAGE], after_s=60) for _ in range(3)] == [[], [], ["slow-path"]]
    assert [(one.name, one.count, one.total) for one in site.audience.report(site.now)] == [("GET /", 12, 15)]
    assert site.serve([PAGE] * answers, after_s) == []


@pytest.mark.parametrize(
    "visits",
    [
        [ABANDONED._replace(took_us=300_000)] * 50,
        [ABANDONED._replace(path="GET /poll")] * 50,
        [ABANDONED, PAGE, PAGE] * 50,
    ],
    ids=["cancelled-at-once", "never-answered", "minority"],
)
def test_other_abandoned_requests_are_not_reported(visits: list[Visit]) -> None:
    assert Site().serve(visits) == []


def test_arbitrary_clients_and_hosts_neither_fill_the_memory_nor_hide_a_host() -> None:
    site, chance = Site(), random.Random(choose_seed())
    site.serve([PAGE] * 30)
    names = (b"h%x.test" % chance.getrandbits(64) for _ in range(2000))
    visits = [PAGE._replace(client=name, host=name) for name in names]
    tracemalloc.start()
    try:
        site.serve(visits)
        kept_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    site.deploy()
    assert kept_bytes < 200_000
    assert site.serve([UNROUTED] * 20) == ["removed-host"]
