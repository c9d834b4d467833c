"""When a node that reaches no other node asks visitors to avoid it."""

from types import SimpleNamespace

import pytest

from zlayer.config import SpecLimits
from zlayer.model.allocation import Allocation, Assignment
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Listener, Route, Routing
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
