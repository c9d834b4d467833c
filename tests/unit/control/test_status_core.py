import msgspec
import pytest

from zlayer.config import Config
from zlayer.control.diagnosis.listeners_core import find_unserved
from zlayer.control.diagnosis.observed_core import Survey
from zlayer.control.status.status_core import (
    ObservedDeployment,
    describe_deployment,
    describe_service,
    summarize_deployment,
)
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.api import ScaleView, TargetView
from zlayer.model.deployment import AdaptiveScale, Deployment, Endpoint, ImageSpec, Resources, Service, Targets
from zlayer.model.edge.routing import LeftOut
from zlayer.model.edge.traffic import AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import AllocationUsage, NodeRecord, NodeStats
from zlayer.model.records import DeploymentRecord, RolloutRecord, ScaleRecord, VirtualAddress
from zlayer.model.workload import fingerprint

NODE = NodeId("n1")
NOW = 1000.0
CONFIG = Config(http_port=8080)
SPEC = Service(
    name="web",
    image=ImageSpec(name="web:1"),
    endpoints=(
        Endpoint(name="http", protocol="http", port=80, expose="public", path="/shop"),
        Endpoint(name="admin", protocol="http", port=81),
    ),
)
DEPLOYMENT = Deployment(name="shop", services={"web": SPEC})
RECORD = DeploymentRecord(spec=DEPLOYMENT, revision=2, created_at=1.0, updated_at=2.0)


def view(replica: int, *, health: str = "healthy", phase: str = "running", **more: object) -> AllocationView:
    key = AllocationId(f"a{replica}")
    allocation = Allocation(
        id=key,
        deployment="shop",
        service="web",
        replica=replica,
        revision=2,
        workload=fingerprint(SPEC),
        node=NODE,
        created_at=10.0,
    )
    status = AllocationStatus(
        id=key,
        node=NODE,
        attempt=1,
        phase=phase,  # type: ignore[arg-type]
        health=health,  # type: ignore[arg-type]
        healthy_since=20.0 if health == "healthy" else None,
        exit=ExitRecord(code=137, oom_killed=True, reason="out of memory") if phase == "stopped" else None,
    )
    return AllocationView(
        allocation=msgspec.structs.replace(allocation, **more), status=status, mod_revision=5, status_revision=6
    )


def observed(*views: AllocationView, wanted: int = 2, state: str | None = "done", **more: object) -> ObservedDeployment:
    rollout = RolloutRecord(
        revision=2,
        state=state or "done",  # type: ignore[arg-type]
        started_at=5.0,
        progress_at=30.0,
        message="it broke" if state in ("failed", "rolled-back") else "",
    )
    base = ObservedDeployment(
        record=RECORD,
        scales={"web": ScaleRecord(wanted=wanted, by="spec", reason="", at=0.0)},
        rollouts={"web": rollout} if state is not None else {},
        addresses={"web": VirtualAddress(deployment="shop", service="web", address4="10.200.240.1", address6="fd::1")},
        views={"web": views},
        stats=(NodeStats(node=NODE, at=NOW, routing_revision=9),),
    )
    return msgspec.structs.replace(base, **more)


DELETING = msgspec.structs.replace(RECORD, deleting=True)
SICK = view(2, health="unhealthy")
CASES = [
    (observed(state=None), "pending", False),
    (observed(view(1), state=None), "deploying", False),
    (observed(view(1), SICK, state="rolling"), "deploying", False),
    (observed(view(1), view(2)), "ready", True),
    (observed(view(1), SICK), "degraded", False),
    (observed(view(1), msgspec.structs.replace(SICK, status=None)), "degraded", False),
    (observed(view(1), view(2, health="starting", created_at=40.0)), "deploying", False),  # scaled up after the rollout
    (observed(view(1), view(2), view(3, draining_since=NOW)), "deploying", False),
    (observed(view(1), SICK, state="failed"), "failed", True),
    (observed(view(1), view(2), state="rolled-back"), "rolled-back", True),
    (observed(wanted=0), "stopped", True),
    (observed(view(1), wanted=0), "deploying", False),
    (observed(view(1), record=DELETING), "deleting", False),
]


@pytest.mark.parametrize(
    ("given", "state", "is_settled"), CASES, ids=[f"{n}-{case[1]}" for n, case in enumerate(CASES)]
)
def test_the_state_of_a_deployment(given: ObservedDeployment, state: str, is_settled: bool) -> None:
    details = describe_deployment(given, NOW, CONFIG)
    assert (details.status, details.is_settled) == (state, is_settled)
    assert summarize_deployment(given, NOW, CONFIG).status == state


@pytest.mark.parametrize(
    ("by", "wanted", "leaving", "state"),
    [
        ("autoscale", 1, {"draining_since": NOW}, "ready"),
        ("operator", 1, {"draining_since": NOW - 9, "desired": "stopped", "stopped_at": NOW}, "ready"),
        ("spec", 1, {"draining_since": 4.0, "workload": "earlier"}, "ready"),  # before the last deploy
        ("autoscale", 1, {"draining_since": 6.0, "workload": "earlier"}, "deploying"),  # the last deploy replaced it
        ("spec", 1, {"draining_since": 6.0}, "ready"),  # before a deploy that has only reset the number
        ("spec", 1, {"draining_since": 7.0}, "deploying"),  # the last deploy lowered `replicas`
        ("operator", 0, {"draining_since": 4.0}, "deploying"),
    ],
)
def test_only_a_stop_and_the_last_deploy_wait_for_a_leaving_replica(
    by: str, wanted: int, leaving: dict[str, object], state: str
) -> None:
    scale = ScaleRecord(wanted=wanted, by=by, reason="", at=7.0)  # type: ignore[arg-type]
    given = observed(*[view(1)][:wanted], view(2, **leaving), scales={"web": scale})
    details = describe_deployment(given, NOW, CONFIG)
    assert (details.status, details.is_settled) == (state, state == "ready")


def test_service_details_have_counts_and_the_failing_replica() -> None:
    details = describe_service(observed(view(1), view(2, phase="stopped", health="unknown")), "web", NOW, CONFIG)
    assert (details.replicas, details.running_replicas, details.desired_replicas) == (1, 1, 2)
    assert details.message == "shop.web.2: out of memory"
    failing = details.instances[1]
    assert (failing.exit_code, failing.oom_killed, failing.is_ready) == (137, True, False)


def test_healthy_but_not_yet_routed_is_not_ready() -> None:
    late = observed(view(1), wanted=1, stats=(NodeStats(node=NODE, at=NOW, routing_revision=5),))
    details = describe_service(late, "web", NOW, CONFIG)
    assert details.replicas == 0
    assert details.message == "shop.web.1: healthy, but the proxy does not route to it yet"


def test_gone_allocations_are_not_shown() -> None:
    gone = view(3, phase="stopped", desired="stopped", stopped_at=1.0)
    assert [
        one.replica for one in describe_service(observed(view(1), view(2), gone), "web", NOW, CONFIG).instances
    ] == [1, 2]


def test_an_endpoint_that_a_proxy_refuses_degrades_only_its_service() -> None:
    for service, state in (("web", "degraded"), ("other", "ready")):
        left_out = LeftOut(deployment="shop", service=service, endpoint="http", why="bad route")
        stats = (NodeStats(node=NODE, at=NOW, routing_revision=9, left_out=(left_out,)),)
        details = describe_service(observed(view(1), view(2), stats=stats), "web", NOW, CONFIG)
        assert (details.status, "bad route" in details.message) == (state, state == "degraded")


def test_an_unplaced_replica_says_why() -> None:
    waiting = msgspec.structs.replace(view(1, node=None, unplaced="n1 lacks label disk=ssd"), status=None)
    details = describe_service(observed(waiting, wanted=1, state="rolling"), "web", NOW, CONFIG)
    assert details.message == "shop.web.1: no node: n1 lacks label disk=ssd"


def test_public_endpoints_have_a_url_and_all_have_the_service_address() -> None:
    http, admin = describe_service(observed(), "web", NOW, CONFIG).endpoints
    assert (http.url, http.address) == ("http://127.0.0.1:8080/shop", "10.200.240.1:80")
    assert (admin.url, admin.address) == (None, "10.200.240.1:81")


def test_the_shown_url_works_from_other_machines() -> None:
    endpoints = (
        Endpoint(name="web", protocol="http", port=80, expose="public"),
        Endpoint(name="pg", protocol="tcp", port=5432, expose="public", listen=15432),
        Endpoint(name="own", protocol="http", port=81, expose="public", listen=8081, listen_address="::1"),
    )
    spec = Deployment(name="shop", services={"web": msgspec.structs.replace(SPEC, endpoints=endpoints)})
    record = DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)
    seen = describe_service(msgspec.structs.replace(observed(record=record), host="192.0.2.7"), "web", NOW, Config())
    assert [(one.url, one.public_address) for one in seen.endpoints] == [
        ("http://192.0.2.7/", "192.0.2.7:80"),
        (None, "192.0.2.7:15432"),
        ("http://[::1]:8081/", "[::1]:8081"),
    ]


def test_an_address_of_a_single_node_may_be_unbound_on_the_others() -> None:
    own = Endpoint(name="pg", protocol="tcp", port=5432, expose="public", listen=15432, listen_address="192.0.2.7")
    spec = Deployment(name="shop", services={"web": msgspec.structs.replace(SPEC, endpoints=(own,))})
    record = DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)
    absent = (("192.0.2.7", 15432, "Cannot assign requested address"),)
    nodes = [NodeStats(node=NodeId(name), at=NOW, unbound=found) for name, found in (("a", absent), ("b", ()))]
    both, one = (
        Survey(observed=observed(record=record, stats=stats), now=0.0, config=Config())
        for stats in (tuple(nodes), (nodes[0],))
    )
    assert find_unserved(both, "web") is None
    assert "cannot listen on 192.0.2.7" in find_unserved(one, "web").cause


def test_an_endpoint_with_only_wildcard_hosts_is_shown_with_one_of_them() -> None:
    (http, admin) = SPEC.endpoints
    named = msgspec.structs.replace(http, hosts=("*.shop.test",))
    spec = msgspec.structs.replace(SPEC, endpoints=(named, admin))
    record = msgspec.structs.replace(RECORD, spec=msgspec.structs.replace(DEPLOYMENT, services={"web": spec}))
    assert (
        describe_service(observed(record=record), "web", NOW, CONFIG).endpoints[0].url == "http://*.shop.test:8080/shop"
    )


def test_metrics_are_means_of_the_limit_or_the_node() -> None:
    node = NodeRecord(id=NODE, name="n1", version="0", cpu_millicores=2000, memory_bytes=1000)
    usage = tuple(
        AllocationUsage(id=AllocationId(f"a{n}"), cpu_millicores=n * 200, memory_bytes=n * 100) for n in (1, 2)
    )
    stats = (NodeStats(node=NODE, at=NOW, routing_revision=9, usage=usage),)
    details = describe_service(observed(view(1), view(2), stats=stats, nodes={NODE: node}), "web", NOW, CONFIG)
    assert (details.metrics.cpu_percent, details.metrics.memory_percent) == (15.0, 15.0)
    assert details.instances[1].cpu_millicores == 400


def test_a_frozen_replica_leaves_its_service_ready_after_a_reboot_too() -> None:
    frozen = view(2, phase="stopped", health="unknown", desired="frozen")
    details = describe_service(observed(view(1), frozen), "web", NOW, CONFIG)
    assert details.status == "ready"
    assert details.message == "1 of 2 replicas are frozen (1 exited); to undo: zlayer thaw shop/web"
    assert details.instances[1].message == "out of memory; it was frozen; to start it again: zlayer thaw"


def test_the_scale_has_its_author_reason_targets_and_measurements() -> None:
    aims = Targets(cpu_percent=70, rps=20)
    scaled = msgspec.structs.replace(
        SPEC, scale=AdaptiveScale(min=1, max=5, targets=aims), resources=Resources(cpu_millicores=500)
    )
    record = msgspec.structs.replace(RECORD, spec=Deployment(name="shop", services={"web": scaled}))
    counts = tuple(AllocationTraffic(AllocationId(f"a{replica}"), 100, rps=9.0) for replica in (1, 2))
    stats = NodeStats(
        node=NODE,
        at=NOW,
        routing_revision=9,
        usage=tuple(
            AllocationUsage(id=AllocationId(f"a{replica}"), cpu_millicores=400, memory_bytes=1, cpu_since=since)
            for replica, since in ((1, 30.0), (2, 30.0))
        ),
        traffic=Traffic(at=NOW, generation=1, over_s=3.0, allocations=counts),
    )
    node = NodeRecord(id=NODE, name="n1", version="0", cpu_millicores=4000, memory_bytes=100)
    scales = {"web": ScaleRecord(wanted=2, by="autoscale", reason="cpu 80%", at=5.0)}
    given = observed(view(1), view(2), record=record, scales=scales, stats=(stats,), nodes={NODE: node})
    details = describe_service(given, "web", NOW, CONFIG)
    assert details.scale == ScaleView(
        mode="adaptive",
        by="autoscale",
        reason="cpu 80%",
        at=5.0,
        min=1,
        max=5,
        targets=(TargetView(name="cpu", target=70, measured=80.0), TargetView(name="rps", target=20, measured=9.0)),
    )
    assert (details.metrics.cpu_percent, details.metrics.rps) == (80.0, 18.0)
    young = msgspec.structs.replace(
        stats, usage=(msgspec.structs.replace(stats.usage[0], cpu_since=0.0),), traffic=None
    )
    unknown = describe_service(msgspec.structs.replace(given, stats=(young,)), "web", NOW, CONFIG).scale
    assert unknown is not None
    assert [one.measured for one in unknown.targets] == [None, None]


def test_messages_contain_node_names_not_ids() -> None:
    named = msgspec.structs.replace(view(1), node_name="cellar")
    unseen = msgspec.structs.replace(view(2), node_name="cellar", status=None)
    left_out = (LeftOut(deployment="shop", service="web", endpoint="http", why="no room"),)
    stats = (NodeStats(node=NODE, name="cellar", at=NOW, routing_revision=9, left_out=left_out),)
    seen = describe_service(observed(named, unseen), "web", NOW, CONFIG)
    assert [one.node for one in seen.instances] == ["cellar", "cellar"]
    assert seen.message == "shop.web.2: waits until node cellar starts it"
    assert "proxy of cellar" in describe_service(observed(named, view(2), stats=stats), "web", NOW, CONFIG).message


@pytest.mark.parametrize(("why", "state"), [("", "deploying"), ("web refuses the login of this revision", "failed")])
def test_a_database_is_not_ready_before_it_accepts_the_login_of_its_revision(why: str, state: str) -> None:
    record = msgspec.structs.replace(RECORD, unset_logins={"web": why})
    found = describe_deployment(observed(view(1), view(2), record=record), NOW, CONFIG)
    assert (found.status, found.is_settled) == (state, bool(why))
    assert why in found.message
