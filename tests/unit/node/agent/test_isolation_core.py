"""When a node that reaches no other node asks visitors to avoid it."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from zlayer.config import NoticeLimits, SpecLimits
from zlayer.daemon.request_results import RequestResults
from zlayer.model.allocation import Allocation, Assignment
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Listener, Route, Routing
from zlayer.node.agent.network.isolation import Isolation
from zlayer.node.agent.network.isolation_core import can_leave_visitors_to_workers, serves_no_site
from zlayer.spec import parse

TEXT = """\
version: v1
deployment: Shop
services:
  web: {image: {name: "web:1"}, depends: [{service: api}, {service: migrate, condition: completed}]}
  api: {image: {name: "api:1"}, depends: [{service: db}]}
  db: {image: {name: "db:1"}}
  migrate: {rtype: job, image: {name: "api:1"}}
"""
SERVICES = parse(TEXT, source="shop.yaml", limits=SpecLimits()).require().services


def listener(service: str, *, internal: bool) -> Listener:
    plain = {"hosts": (), "path": "/", "strip_prefix": False, "lb": "round_robin", "retries": 0, "backends": ()}
    route = Route(deployment="Shop", service=service, endpoint="", timeouts=Timeouts(), max_body_bytes=None, **plain)
    return Listener(address="::", port=80, internal=internal, routes=(route,))


def replica(service: str) -> Assignment:
    allocation = Allocation(id=service, deployment="Shop", service=service, replica=1, revision=1, workload="")
    return Assignment(allocation=allocation, service=SERVICES[service])


@pytest.mark.parametrize(
    ("public", "local", "failing", "is_useless"),
    [
        ("web", "web api db", "", False),
        ("web", "web api", "", True),
        ("web", "api db", "", True),
        ("web", "web api db", "web", True),
        ("web api", "api db", "", False),
        ("", "", "", False),
    ],
)
def test_one_site_with_all_its_needs_keeps_the_node_ready(public, local, failing, is_useless) -> None:
    listeners = [listener(name, internal=False) for name in public.split()]
    listeners += [listener(name, internal=True) for name in ("web", "api", "db")]
    routing = Routing(revision=1, listeners=tuple(listeners))
    assert serves_no_site(routing, map(replica, local.split()), {("shop", failing)}) == is_useless


@pytest.mark.parametrize(
    ("servers", "drained", "silent", "can_leave"),
    [("own mesh", "", "", True), ("", "a", "", True), ("", "a", "b", False), ("own a b", "", "", False)],
)
def test_only_a_single_server_with_a_working_node_beside_it_judges_its_own_disk(servers, drained, silent, can_leave):
    peers = [SimpleNamespace(node=name, endpoints=(f"{name}:3671",)) for name in ("a", "b")]
    links = [f"{host}:3670" for host in servers.split()]
    orders = SimpleNamespace(peers=peers, servers=links, drained=drained.split(), silent=silent.split())
    assert can_leave_visitors_to_workers(orders) == can_leave


@pytest.mark.parametrize(
    ("can_wake", "failing", "is_useless"), [(True, "", False), (False, "", True), (True, "web", True)]
)
def test_a_stopped_site_counts_as_served_if_a_request_would_wake_it(can_wake, failing, is_useless) -> None:
    public = listener("web", internal=False)
    stopped = replace(public, routes=(replace(public.routes[0], holds=True),))
    routing = Routing(revision=1, listeners=(stopped,))
    assert serves_no_site(routing, (), {("shop", failing)}, can_wake=can_wake) == is_useless


async def test_failed_requests_are_forgotten_when_a_replica_of_their_deployment_becomes_ready() -> None:
    def ready(service: str) -> SimpleNamespace:
        status = SimpleNamespace(is_ready=True, healthy_since=1.0)
        return SimpleNamespace(state=SimpleNamespace(assignment=replica(service)), status=lambda: status)

    async def pass_time(seconds_s: float) -> None:
        now[0] += seconds_s

    async def check_for(seconds_s: int) -> set[bool]:
        verdicts = []
        for _ in range(seconds_s // 5):
            await isolation.turn()
            verdicts.append(isolation.is_useless)
        return set(verdicts)

    async def reaches_none() -> bool:
        return False

    now, replicas = [1000.0], {"web": ready("web")}
    clock = SimpleNamespace(now=lambda: now[0], sleep=pass_time)
    isolation = Isolation(replicas, clock, SimpleNamespace(silent_s=0.0), SimpleNamespace())
    isolation.read_failing = lambda: {("shop", "web")}
    routing = Routing(revision=1, listeners=(listener("web", internal=False),))
    isolation.orders = SimpleNamespace(routing=routing, peers=[SimpleNamespace(node="b")], silent={"b"})
    isolation.reaches_any_node = reaches_none
    await check_for(30)
    assert isolation.is_useless
    replicas["db"] = ready("db")
    assert await check_for(60) == {False}  # the proxy still reports the earlier failures
    await check_for(30)
    assert isolation.is_useless


@pytest.mark.parametrize(
    ("while_broken", "afterwards"),
    [("error", "answered"), ("error", "unknown"), ("answered", "answered"), ("unknown", "unknown")],
)
async def test_the_last_node_gets_visitors_within_30_s_of_its_apps_recovery(while_broken: str, afterwards: str) -> None:
    """The parameters are the results of the node's own requests. Visitors come only while the node is ready."""

    async def returns(value: object) -> object:
        return value

    now, counts, public = [1000.0], [0, 0, 0], listener("web", internal=False)
    clock = SimpleNamespace(now=lambda: now[0], sleep=returns)
    counters, slots = SimpleNamespace(results=lambda _: counts), {("Shop", "web", ""): 0}
    results = RequestResults(
        SimpleNamespace(counters=counters, endpoint_slots=slots, listeners=(public,)), clock, NoticeLimits()
    )
    status = SimpleNamespace(is_ready=True, healthy_since=1.0)
    replicas = {"web": SimpleNamespace(state=SimpleNamespace(assignment=replica("web")), status=lambda: status)}
    isolation = Isolation(replicas, clock, SimpleNamespace(silent_s=0.0), SimpleNamespace())
    isolation.read_failing = results.list_failing_now
    isolation.reaches_any_node = lambda: returns(False)
    routing = Routing(revision=1, listeners=(public,))
    isolation.orders = SimpleNamespace(routing=routing, peers=[SimpleNamespace(node="b")], silent={"b"})

    async def run_for(seconds_s: int, *, is_broken: bool) -> list[bool]:
        results._ask = lambda _: returns(while_broken if is_broken else afterwards)
        verdicts = []
        for _ in range(seconds_s // 5):
            now[0] += 5
            if not isolation.is_useless:
                counts[1 if is_broken else 0] += 100
            await isolation.turn()
            await results.turn()
            verdicts.append(isolation.is_useless)
        return verdicts

    assert any(await run_for(100, is_broken=True))
    assert (all if while_broken == "error" else any)(await run_for(200, is_broken=True))
    await run_for(20, is_broken=False)
    assert not any(await run_for(100, is_broken=False))
