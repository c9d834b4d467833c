"""What depends on a node. Databases with a standby are in tests/histories/test_failover.py."""

import pytest
from rig.specs import deployment, service

from zlayer.config import NodeLimits, SpecLimits
from zlayer.control.nodes.dependents_core import ClusterFacts, HostFacts, ServiceFacts, list_dependents
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.cluster_api import ClusterView, Dependent, ServerView
from zlayer.model.node import NodeRecord
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.spec import parse

FILE = deployment("shop", db=service(endpoints=[]), web=service(depends=[{"service": "db"}]))
SPECS = parse(FILE, source="shop.yaml", limits=SpecLimits()).require().services


def running(name: str, nodes: str, **more: object) -> ServiceFacts:
    common = {"id": "x", "deployment": "shop", "service": name, "revision": 1, "workload": "", "created_at": 0.0}
    views = [
        AllocationView(
            allocation=Allocation(replica=number, node=node, **common),
            status=AllocationStatus(id="x", node=node, attempt=1, phase="running", health="healthy"),
        )
        for number, node in enumerate(nodes, 1)
    ]
    return ServiceFacts(deployment="shop", spec=SPECS[name], replicas=views, **more)


def without_a(*services: ServiceFacts, may_fail: int = 1, **more: object) -> tuple[Dependent, ...]:
    nodes = {name: NodeRecord(id=name, name=name, version="", cpu_millicores=1, memory_bytes=1) for name in "abc"}
    servers = tuple(ServerView(name=name, id=name, host=name, state="votes") for name in nodes)
    view = ClusterView(store="etcd", may_fail=may_fail, servers=servers)
    return list_dependents(ClusterFacts(nodes=nodes, servers=view, limits=NodeLimits(), services=services, **more), "a")


def test_a_replica_with_a_twin_elsewhere_is_not_listed() -> None:
    assert without_a(running("web", "ab")) == ()


def test_replicas_that_share_a_machine_are_spread_by_a_restart() -> None:
    assert [one.line for one in without_a(running("web", "aa"))] == [
        "shop/web is down for about 30 s, and then starts on another node. "
        "Try: zlayer restart shop/web, which spreads its replicas"
    ]


def test_a_replacement_needs_the_quorum_and_room_and_its_image() -> None:
    for kind, facts in {
        "quorum": {"may_fail": 0},
        "room": {"find_unplaced": lambda *_: {"shop/web"}},
        "image": {"only_images": {"shop/web": "a"}},
    }.items():
        found = without_a(running("web", "a"), **facts)
        assert kind in {one.kind for one in found}
        assert {one.down_s for one in found if one.subject == "shop/web"} == {None}


def test_a_replacement_waits_for_the_volume_of_its_dependency() -> None:
    assert [
        one.text for one in without_a(running("web", "a"), running("db", "a", homes={"a"}, backup_age_s=32400))
    ] == [
        "shop/web is down until shop/db is back",
        "shop/db is down until the node returns; its last backup is 9h old",
    ]


def test_only_automatic_records_follow_a_failure() -> None:
    hosts = [
        HostFacts(name="one.test", nodes={"a"}),
        HostFacts(name="auto.test", nodes={"a", "b"}, is_auto=True, ttl_s=60),
        HostFacts(name="balanced.test", nodes=set(), has_others=True),
    ]
    assert [(one.subject, one.down_s) for one in without_a(hosts=hosts)] == [("one.test", None), ("auto.test", 90)]


def test_a_regular_copy_is_named_with_its_age_and_its_command() -> None:
    copy = CopyRecord(volumes=(("shop", "up"),), source="a", target="b", every_s=300.0, copied_at=1.0)
    (dependent,) = without_a(running("web", "a", homes={"a"}, copy=copy, copy_age_s=87.0))
    assert "or you use its copy, which is 87s old" in dependent.text
    assert dependent.fix.endswith("zlayer volume move shop/up b --from-standby")


@pytest.mark.parametrize(
    ("version", "disk", "fix"),
    [("", "", "start b"), ("3.5.0", "", "repair or replace b"), ("", "writes do not finish", "repair or replace b")],
)
def test_only_a_stopped_server_is_to_be_started(version: str, disk: str, fix: str) -> None:
    node = {"version": "", "cpu_millicores": 1, "memory_bytes": 1}
    nodes = {name: NodeRecord(id=name, name=name, broken_disk=disk * (name == "b"), **node) for name in "ab"}
    servers = (
        ServerView(name="a", id="a", host="a", state="votes"),
        ServerView(name="b", id="b", host="b", state="silent", version=version),
    )
    view = ClusterView(store="etcd", may_fail=0, servers=servers)
    (quorum,) = list_dependents(ClusterFacts(nodes=nodes, servers=view, limits=NodeLimits()), "a")
    assert quorum.fix == fix
