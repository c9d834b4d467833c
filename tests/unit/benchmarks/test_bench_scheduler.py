"""The scheduler benchmark's own checks find each violated rule, and small clusters can be measured."""

import contextlib
from pathlib import Path

import msgspec
import pytest

from benchmarks.plan import Plan
from benchmarks.scheduler.agents import Agents
from benchmarks.scheduler.checks import broken_rules
from benchmarks.scheduler.placing import Placing
from benchmarks.scheduler.services import ManyServices
from zlayer.config import SchedulerLimits
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import ImageSpec, Placement, Resources, Service, Volume
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord

WEB = Service(name="web", image=ImageSpec(name="web"))
A, B = (
    NodeRecord(id=NodeId(name), name=name, version="0", cpu_millicores=1000, memory_bytes=2**30, labels={"disk": disk})
    for name, disk in (("a", "ssd"), ("b", "hdd"))
)


def found(service: Service, *places: str | None, node: NodeRecord = A, home: str = "") -> list[str]:
    placed = [
        Allocation(
            id=AllocationId(str(number)),
            deployment="shop",
            service="web",
            replica=number,
            revision=1,
            workload="w",
            node=NodeId(place) if place else None,
        )
        for number, place in enumerate(places, 1)
    ]
    homes = {("shop", "data"): NodeId(home)} if home else {}
    return broken_rules(placed, (), {("shop", "web"): service}, {A.id: node, B.id: B}, homes, SchedulerLimits())


def placed_by(**placement: object) -> Service:
    return msgspec.structs.replace(WEB, placement=Placement(**placement))  # type: ignore[arg-type]


def test_each_violated_rule_is_found() -> None:
    assert found(WEB, "a", "a", "b") == []
    assert found(WEB, None) == ["shop.web.1 has no node: "]
    assert found(placed_by(node_selector={"disk": "ssd"}), "a", "b") == ["shop.web.2 is on b, which lacks a label"]
    assert found(placed_by(mode="dedicated"), "a", "a") == ["a: two of a dedicated service"]
    assert found(placed_by(mode="exclusive"), "a", "a") == ["a: somebody beside one that is exclusive"]
    wide = msgspec.structs.replace(WEB, resources=Resources(memory_bytes=2**30))
    assert found(wide, "a", "a") == ["a: more than it has room for"]
    data = msgspec.structs.replace(WEB, volumes=(Volume(name="data", target="/data"),))
    assert found(data, "a", home="b") == ["shop.web.1 is on a, and its data is not"]
    for refusing in ({"is_drained": True}, {"service": "blog/db"}):
        assert found(WEB, "a", node=msgspec.structs.replace(A, **refusing)) == ["shop.web.1 is on a, which takes none"]


def test_a_small_cluster_is_measured(tmp_path: Path) -> None:
    case = Placing("small", nodes=100, replicas=90, services=1)
    with contextlib.ExitStack() as stack:
        [scheduler] = stack.enter_context(case.contestants(Plan((), 1, True, tmp_path, print)))
        assert scheduler.measure().figure > 0  # raises if a rule is violated


def test_a_few_simulated_nodes_are_measured(tmp_path: Path) -> None:
    with Agents("n3").contestants(Plan((), 1, True, tmp_path, print)) as [server]:
        sample = server.measure()
    assert sample.figure > 0
    assert sample.beside["transactions/replica"] > 2
    assert sample.beside["memory KB/node, with the simulated node"] > 0


@pytest.mark.long
def test_the_deploy_of_many_services_is_measured(tmp_path: Path) -> None:
    with ManyServices("few", services=100, nodes=500).contestants(Plan((), 1, True, tmp_path, print)) as [deploys]:
        sample = deploys.measure()
    assert sample.figure > 0
    assert sample.beside["ten more: cpu s"] > 0
