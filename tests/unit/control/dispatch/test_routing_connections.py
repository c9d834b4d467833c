"""Who waits, who reaches a replica that is not healthy, and which connections pass the proxy."""

import msgspec
import pytest

from zlayer.config import Config
from zlayer.control.dispatch.cluster_state_core import ClusterState
from zlayer.control.dispatch.orders_core import orders_of
from zlayer.model.allocation import WAITS_FOR_VOLUME, Allocation, AllocationStatus, AllocationView
from zlayer.model.deployment import (
    AdaptiveScale,
    Deployment,
    Endpoint,
    EndpointLimits,
    FixedScale,
    ImageSpec,
    Service,
    Targets,
    Timeouts,
)
from zlayer.model.edge.direct_path import describe_path
from zlayer.model.edge.routing import Route
from zlayer.model.exits import ExitRecord
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import DeploymentRecord, PauseRecord, RevisionRecord, ScaleRecord, VirtualAddress
from zlayer.model.workload import fingerprint

NODE = NodeId("n1")
SQL = Endpoint(name="sql", protocol="tcp", port=5432)
DB = Service(name="db", image=ImageSpec(name="db:1"), scale=FixedScale(replicas=1), endpoints=(SQL,))
replace = msgspec.structs.replace


def view(number: int, health: str = "healthy", phase: str = "running", **more: object) -> AllocationView:
    key = AllocationId(f"a{number}")
    allocation = Allocation(
        id=key, deployment="shop", service="db", replica=1, revision=1, workload=fingerprint(DB), created_at=number
    )
    status = AllocationStatus(
        id=key,
        node=NODE,
        attempt=1,
        phase=phase,  # type: ignore[arg-type]
        health=health,  # type: ignore[arg-type]
        address4=f"10.200.1.{number}",
        takes_direct=True,
    )
    return AllocationView(allocation=replace(allocation, node=NODE, **more), status=status)


def state(*views: AllocationView, db: Service = DB, others: tuple[Service, ...] = (), wanted: int = 1) -> ClusterState:
    spec = Deployment(name="shop", services={service.name: service for service in (db, *others)})
    return ClusterState(
        revision=7,
        deployments={"shop": DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)},
        revisions={("shop", 1): RevisionRecord(spec=spec, revision=1, created_at=0.0)},
        addresses={
            ("shop", "db"): VirtualAddress(deployment="shop", service="db", address4="10.200.240.1", address6="fd::1")
        },
        scales={("shop", "db"): ScaleRecord(wanted=wanted, by="operator", reason="", at=0.0)},
        views=views,
    )


def route(given: ClusterState) -> Route:
    return orders_of(given, NODE, Config()).routing.listeners[0].routes[0]


STOPPED = view(1, phase="stopped", desired="stopped")


@pytest.mark.parametrize(
    "views",
    [
        (view(1, draining_since=1.0),),
        (STOPPED,),
        (STOPPED, view(2, "unknown", "pulling", desired="prepared")),
        (STOPPED, replace(view(2, unplaced=f"{WAITS_FOR_VOLUME} data is being restored"), status=None)),
        (STOPPED, view(2, "starting")),
    ],
)
def test_connections_wait_at_each_step_of_a_replacement(views: tuple[AllocationView, ...]) -> None:
    found = route(state(*views))
    assert (found.holds, found.hold_s, found.unready, found.direct) == (True, 120, (), None)


@pytest.mark.parametrize(
    "given",
    [
        state(STOPPED, wanted=0),
        state(STOPPED, view(2)),
        state(STOPPED, view(2, "starting", "stopped")),
        state(STOPPED, view(2, "starting", "creating", attempt=2)),
        state(STOPPED, replace(view(2, unplaced="no node has enough memory"), status=None)),
        state(STOPPED, replace(view(2, "starting"), silent_since=1.0)),
        state(view(1, "starting", "creating")),
    ],
)
def test_nothing_waits_for_a_replica_that_may_never_come(given: ClusterState) -> None:
    assert not route(given).holds


@pytest.mark.parametrize(
    "given",
    [
        state(view(2, "starting")),
        state(STOPPED, view(2, "unhealthy")),
        state(STOPPED, view(2, "starting"), others=(replace(DB, name="peer"),)),
    ],
)
def test_containers_reach_a_running_replica_while_none_is_healthy(given: ClusterState) -> None:
    found = route(given)
    assert (found.backends, [backend.allocation for backend in found.unready], found.direct) == ((), ["a2"], "a2")
    assert [replica.address4 for replica in orders_of(given, NODE, Config()).names[0].replicas] == ["10.200.1.2"]


def test_a_replica_that_is_not_healthy_gets_nothing_beside_a_healthy_one() -> None:
    found = route(state(view(1), view(2, "starting")))
    assert (found.unready, found.direct) == ((), "a1")


def test_a_replica_that_is_not_healthy_has_only_the_name_with_its_number() -> None:
    [named] = orders_of(state(view(1), view(2, "starting", replica=2)), NODE, Config()).names
    assert [[replica.number for replica in listed] for listed in (named.replicas, named.unhealthy)] == [[1], [2]]


def test_of_two_healthy_replicas_in_an_update_the_newer_gets_the_connections() -> None:
    assert route(state(view(1), view(2))).direct == "a2"


def test_connections_return_to_the_proxy_when_it_has_to_decide() -> None:
    healthy = view(1)
    assert healthy.status is not None
    for given in (
        state(healthy, wanted=2),
        state(replace(healthy, silent_since=1.0)),
        state(replace(healthy, status=replace(healthy.status, takes_direct=False))),
        replace(state(healthy), pauses={("shop", "db"): PauseRecord(at=0.0, hold_s=5.0)}),
    ):
        assert route(given).direct is None


@pytest.mark.parametrize(
    ("service", "endpoint", "path"),
    [
        (DB, SQL, "direct"),
        (DB, replace(SQL, proxy_protocol="in"), "direct"),
        (DB, replace(SQL, protocol="udp"), ""),
        (replace(DB, scale=FixedScale(replicas=2)), SQL, "proxy (scale)"),
        (DB, replace(SQL, proxy_protocol="out"), "proxy (proxy_protocol)"),
        (DB, replace(SQL, limits=EndpointLimits(max_connections=5)), "proxy (limits)"),
        (DB, replace(SQL, timeouts=Timeouts(is_idle_written=True)), "proxy (timeouts.idle)"),
    ],
)
def test_the_file_selects_the_path(service: Service, endpoint: Endpoint, path: str) -> None:
    assert describe_path(service, endpoint) == path


def test_the_name_of_a_service_with_a_direct_endpoint_has_no_ipv6_address() -> None:
    orders = orders_of(state(view(1)), NODE, Config())
    assert orders.names[0].address6 == ""
    assert {address for _, address in orders.assignments[0].hosts} == {"10.200.240.1"}


def test_only_a_service_that_may_sleep_keeps_the_idle_limit() -> None:
    assert not route(state()).timeouts.has_idle_limit
    assert route(state(db=replace(DB, scale=AdaptiveScale(min=0, idle_s=60)))).timeouts.has_idle_limit


@pytest.mark.parametrize(
    ("others", "is_growing"),
    [
        ((), True),
        ((view(3, "starting"),), True),
        ((view(3),), False),
        ((view(3, "starting", attempt=2),), False),
        ((replace(view(3, unplaced="no node has enough memory"), status=None),), False),
    ],
)
def test_a_route_grows_while_further_replicas_are_expected(
    others: tuple[AllocationView, ...], is_growing: bool
) -> None:
    db = replace(DB, scale=AdaptiveScale(targets=Targets(concurrency=3)))
    found = route(state(STOPPED, view(2), *others, db=db, wanted=2))
    assert (found.is_growing, found.release_limit) == (is_growing, 3 if is_growing else 0)


def test_backends_name_their_workload_only_while_two_versions_serve() -> None:
    web = replace(DB, endpoints=(replace(SQL, protocol="http"),))
    old, new = view(1), view(2, workload="new")
    assert [backend.workload for backend in route(state(old, new, db=web)).backends] == [fingerprint(DB), "new"]
    assert [backend.workload for backend in route(state(old, view(2), db=web)).backends] == ["", ""]


def test_requests_wait_while_a_replica_follows_the_network_of_another_service() -> None:
    db = replace(DB, network=replace(DB.network, share="vpn"))

    def seen(own: AllocationView, *owners: AllocationView) -> tuple[int, bool]:
        own = replace(own, allocation=replace(own.allocation, id="own", workload=fingerprint(db)))
        owners = tuple(replace(one, allocation=replace(one.allocation, service="vpn")) for one in owners)
        found = route(state(own, *owners, db=db, others=(replace(DB, name="vpn", endpoints=()),)))
        return len(found.backends), found.awaits_successor

    def restarted(end: ExitRecord) -> AllocationView:
        starting = view(2, "starting")
        return replace(starting, status=replace(starting.status, last_exit=end))

    assert seen(view(1), view(1)) == (1, False)
    assert seen(view(1), view(1, draining_since=5.0), view(2)) == (0, True)
    assert seen(view(1), STOPPED, view(2, "unknown", "pulling")) == (0, True)
    assert seen(restarted(ExitRecord(code=0, cause="cut-off")), STOPPED, view(2)) == (0, True)
    assert seen(restarted(ExitRecord(code=1)), STOPPED, view(2)) == (0, False)
    assert seen(view(2), STOPPED, view(2)) == (1, False)


def test_an_overloaded_replica_stays_in_the_routing_as_the_last_resort() -> None:
    busy = view(2, "unhealthy")
    assert busy.status is not None
    busy = replace(busy, status=replace(busy.status, is_overloaded=True))
    backends = route(state(view(1), busy, view(3, "unhealthy"))).backends
    assert [(one.allocation, one.is_last_resort) for one in backends] == [("a1", False), ("a2", True)]


def test_the_switches_of_an_endpoint_reach_its_route() -> None:
    web = replace(DB, endpoints=(replace(SQL, protocol="http", buffering=False, load_shedding=False),))
    found = route(state(db=web))
    assert (found.buffering, found.load_shedding) == (False, False)


@pytest.mark.parametrize("failure", ["timeout", "maintenance"])
def test_a_replica_that_may_still_serve_keeps_its_requests_while_none_is_healthy(failure: str) -> None:
    failing, broken = view(2, "unhealthy"), view(3, "unhealthy")
    assert failing.status is not None
    failing = replace(failing, status=replace(failing.status, check_failure=failure))
    default, ejecting = (replace(DB, health=replace(DB.health, restarts_late=is_late)) for is_late in (True, False))
    alone = route(state(failing, broken, db=default))
    assert [(one.allocation, one.is_failing) for one in alone.backends] == [("a2", True)]
    assert [one.allocation for one in alone.unready] == ["a3"]
    assert [one.allocation for one in route(state(view(1), failing, db=default)).backends] == ["a1"]
    assert route(state(failing, db=ejecting)).backends == ()
