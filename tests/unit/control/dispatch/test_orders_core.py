from ipaddress import ip_address, ip_network

import msgspec
import pytest

from zlayer.config import Config
from zlayer.control.dispatch.cluster_state_core import ClusterState
from zlayer.control.dispatch.hosts_core import hosts_of
from zlayer.control.dispatch.orders_core import ClusterOrders, orders_of
from zlayer.control.dispatch.routing_core import routing_of
from zlayer.errors import StoreError
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.cluster import ClusterIdentity, ClusterSettings, NodeRole
from zlayer.model.deployment import (
    Deployment,
    Endpoint,
    ExtraHost,
    ImageSpec,
    Network,
    Overlay,
    Overlays,
    Service,
    Stop,
    UpstreamTlsOptions,
)
from zlayer.model.edge.http_rules import ForwardAuth, Maintenance
from zlayer.model.edge.routing import Backend, BackendProtocol, Listener, Route
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import NeededImage
from zlayer.model.network import PolicyEndpoint, PolicyService
from zlayer.model.node import NodeRecord
from zlayer.model.records import DeploymentRecord, PauseRecord, RevisionRecord, VirtualAddress
from zlayer.model.workload import fingerprint, networks_of

NODE = NodeId("n1")
CONFIG = Config(public_address6="", http_port=8080)
OLD = Service(name="web", image=ImageSpec(name="web:1"), endpoints=(Endpoint(name="http", protocol="http", port=80),))
NEW = Service(
    name="web",
    image=ImageSpec(name="web:2"),
    endpoints=(
        Endpoint(name="http", protocol="http", port=8080, expose="public", hosts=("b.example", "a.example")),
        Endpoint(
            name="admin",
            protocol="http",
            port=81,
            path="/x",
            strip_prefix=True,
            hidden=("/x/y",),
            lb="least_conn",
            retries=0,
        ),
    ),
)
ADDRESS = VirtualAddress(deployment="Shop", service="web", address4="10.200.240.1", address6="fd::1")


def revision(number: int, *services: Service) -> RevisionRecord:
    spec = Deployment(name="Shop", services={one.name: one for one in services})
    return RevisionRecord(spec=spec, revision=number, created_at=0.0)


def view(key: str, service: Service, number: int, *, status: str = "healthy", **more: object) -> AllocationView:
    allocation = Allocation(
        id=AllocationId(key),
        deployment="Shop",
        service="web",
        replica=int(key[-1]),
        revision=number,
        workload=fingerprint(service),
        node=NODE,
    )
    seen = AllocationStatus(
        id=AllocationId(key),
        node=NODE,
        attempt=1,
        phase="running",
        health=status,  # type: ignore[arg-type]
        address4=f"10.200.1.{key[-1]}",
        address6=f"fd::1:{key[-1]}",
    )
    return AllocationView(allocation=msgspec.structs.replace(allocation, **more), status=seen)


def declared(*views: AllocationView, service: Service | None = NEW) -> ClusterState:
    current = revision(2, *((service,) if service is not None else ()))
    return ClusterState(
        revision=7,
        deployments={"shop": DeploymentRecord(spec=current.spec, revision=2, created_at=0.0, updated_at=0.0)},
        revisions={("shop", 1): revision(1, OLD), ("shop", 2): current},
        addresses={("shop", "web"): ADDRESS},
        views=views,
    )


def route(given: ClusterState, address: str, port: int) -> Route:
    (found,) = [one for one in routing_of(given, CONFIG).listeners if (one.address, one.port) == (address, port)]
    (only,) = found.routes
    return only


def backends(given: ClusterState, address: str = "10.200.240.1", port: int = 8080) -> list[tuple[str, int, bool]]:
    return [(one.allocation, one.port, one.draining) for one in route(given, address, port).backends]


def test_public_endpoints_listen_on_the_node_and_on_the_service() -> None:
    places = [(one.address, one.port, one.internal) for one in routing_of(declared(), CONFIG).listeners]
    assert places == [
        ("0.0.0.0", 8080, False),
        ("10.200.240.1", 81, True),
        ("10.200.240.1", 8080, True),
        ("fd::1", 81, True),
        ("fd::1", 8080, True),
    ]


def test_ports_and_proxies_are_those_of_the_cluster_not_of_one_server() -> None:
    settings = ClusterSettings(
        address_range="", service_range="", ula_prefix="", http_port=8081, trusted_proxies=("10.0.0.0/8",)
    )
    orders = orders_of(msgspec.structs.replace(declared(), settings=settings), NODE, CONFIG)
    (public,) = (one for one in orders.routing.listeners if not one.internal)
    assert public.port == 8081
    trusted = [ip_network(text) for text in public.trusted]  # not the containers, which could name any client
    assert [any(ip_address(one) in net for net in trusted) for one in ("10.0.0.5", "10.200.1.2")] == [True, False]


def test_a_route_has_the_settings_of_its_endpoint() -> None:
    admin = route(declared(), "fd::1", 81)
    assert (admin.deployment, admin.endpoint, admin.path, admin.strip_prefix) == ("Shop", "admin", "/x", True)
    assert (admin.lb, admin.retries, admin.hidden) == ("least_conn", 0, ("/x/y",))
    assert route(declared(), "0.0.0.0", 8080).hosts == ("a.example", "b.example")


def test_a_paused_service_holds_its_requests_everywhere() -> None:
    given = msgspec.structs.replace(declared(), pauses={("shop", "web"): PauseRecord(at=1.0, hold_s=20.0)})
    routes = [one for listener in routing_of(given, CONFIG).listeners for one in listener.routes]
    assert {(one.paused, one.hold_s) for one in routes} == {(True, 20.0)}
    others = [one for listener in routing_of(declared(), CONFIG).listeners for one in listener.routes]
    assert {(one.paused, one.hold_s, one.holds) for one in others} == {(False, None, False)}


def test_maintenance_answers_at_public_endpoints_and_holds_no_requests() -> None:
    record = PauseRecord(at=1.0, hold_s=0.0, maintenance=Maintenance(message="Back soon"))
    given = msgspec.structs.replace(declared(), pauses={("shop", "web"): record})
    routes = [one for listener in routing_of(given, CONFIG).listeners for one in listener.routes]
    assert {(one.endpoint, one.maintenance is not None, one.paused) for one in routes} == {
        ("http", True, False),
        ("admin", False, False),
    }


def test_an_auth_service_is_asked_at_its_first_http_endpoint_in_reach() -> None:
    for asked, expected in {"web.SHOP": "Shop/web/http", "db.shop": "", "web.other": ""}.items():
        guarded = msgspec.structs.replace(NEW.endpoints[0], auth=ForwardAuth(service=asked))
        service = msgspec.structs.replace(NEW, endpoints=(guarded, NEW.endpoints[1]))
        auth = route(declared(service=service), "0.0.0.0", 8080).rules.auth
        assert isinstance(auth, ForwardAuth)
        assert auth.endpoint == expected


def test_only_ready_replicas_get_requests_and_draining_ones_are_marked() -> None:
    given = declared(
        view("a1", NEW, 2),
        view("b2", NEW, 2, status="unhealthy"),
        view("c3", NEW, 2, draining_since=1.0),
        view("d4", NEW, 2, desired="stopped"),
        view("e5", NEW, 2, attempt=2),
        view("f6", NEW, 2, status="unhealthy", draining_since=1.0),
    )
    assert backends(given) == [("a1", 8080, False), ("c3", 8080, True), ("f6", 8080, True)]


@pytest.mark.parametrize(
    ("grace_s", "status", "is_kept"),
    [
        (180.0, {"phase": "running"}, True),
        (180.0, {"phase": "stopping"}, True),
        (180.0, {"phase": "stopping", "is_grace_ending": True}, False),
        (180.0, {"phase": "stopped"}, False),
        (10.0, {"phase": "running"}, False),
    ],
)
def test_a_stopping_replica_keeps_its_streams_until_its_grace_ends(grace_s: float, status: dict, is_kept: bool) -> None:
    service = msgspec.structs.replace(NEW, stop=Stop(grace_s=grace_s))
    stopping = view("b2", service, 2, desired="stopped", draining_since=1.0)
    stopping = msgspec.structs.replace(stopping, status=msgspec.structs.replace(stopping.status, **status))
    found = backends(declared(view("a1", service, 2), stopping, service=service))
    assert found[1:] == ([("b2", 8080, True)] if is_kept else [])


def test_an_old_replica_is_reached_at_the_port_of_its_own_revision() -> None:
    given = declared(view("a1", OLD, 1), view("b2", NEW, 2))
    assert backends(given) == [("a1", 80, False), ("b2", 8080, False)]
    assert backends(given, "fd::1", 81) == [("b2", 81, False)]


def test_an_old_replica_is_reached_in_the_protocol_of_its_own_revision() -> None:
    secure = msgspec.structs.replace(
        NEW.endpoints[0], upstream="tls", upstream_tls=UpstreamTlsOptions(ca="PEM", server_name="inner")
    )
    new = msgspec.structs.replace(NEW, endpoints=(secure,))
    given = declared(view("a1", OLD, 1), view("b2", new, 2), service=new)
    at = route(given, "0.0.0.0", 8080)
    assert [one.dialect for one in at.backends] == [BackendProtocol(), None]
    assert (at.upstream, at.upstream_tls.server_name) == ("tls", "inner")
    back = declared(view("a1", new, 1), view("b2", OLD, 2), service=OLD)
    back = msgspec.structs.replace(back, revisions={("shop", 1): revision(1, new), ("shop", 2): revision(2, OLD)})
    (first, second) = route(back, "10.200.240.1", 80).backends
    assert (first.dialect, second.dialect) == (BackendProtocol(upstream="tls", upstream_tls=at.upstream_tls), None)
    assert [one.bundle_pem for one in orders_of(back, NODE, CONFIG).certificates.authorities] == [b"PEM"]


def test_an_old_replica_gets_the_path_prefix_as_its_own_revision_declares() -> None:
    api = msgspec.structs.replace(NEW.endpoints[0], path="/api", strip_prefix=True)
    new = msgspec.structs.replace(NEW, endpoints=(api,))
    at = route(declared(view("a1", OLD, 1), view("b2", new, 2), service=new), "0.0.0.0", 8080)
    assert [one.dialect for one in at.backends] == [BackendProtocol(strip_prefix=False), None]


def test_a_renamed_endpoint_is_still_served_by_old_replicas() -> None:
    renamed = msgspec.structs.replace(NEW.endpoints[0], name="web", port=9090)
    new = msgspec.structs.replace(NEW, endpoints=(renamed, NEW.endpoints[1]))
    given = declared(view("a1", NEW, 1), view("b2", new, 2), service=new)
    given = msgspec.structs.replace(given, revisions={("shop", 1): revision(1, NEW), ("shop", 2): revision(2, new)})
    assert backends(given, "0.0.0.0", 8080) == [("a1", 8080, False), ("b2", 9090, False)]


def test_a_former_port_stays_open_inside_while_old_containers_may_use_it() -> None:
    def ports(given: ClusterState) -> set[int]:
        found = {one.port for one in routing_of(given, CONFIG).listeners if one.internal}
        (policy,) = orders_of(given, NODE, CONFIG).services
        assert {one.port for one in policy.endpoints} == found
        return found

    assert ports(declared(view("a1", OLD, 1), view("b2", NEW, 2))) == {80, 81, 8080}
    assert backends(declared(view("a1", OLD, 1), view("b2", NEW, 2)), port=80) == [
        ("a1", 80, False),
        ("b2", 8080, False),
    ]
    assert ports(declared(view("b2", NEW, 2))) == {81, 8080}


def test_a_removed_service_keeps_its_internal_routes_while_it_drains() -> None:
    gone = declared(view("a1", NEW, 2, draining_since=1.0), service=None)
    given = msgspec.structs.replace(gone, revisions={("shop", 2): revision(2, NEW)})
    listeners = routing_of(given, CONFIG).listeners
    assert {one.internal for one in listeners} == {True}
    assert backends(given) == [("a1", 8080, True)]


def test_the_order_does_not_depend_on_the_order_of_records() -> None:
    views = [view(f"{key}{number}", NEW, 2) for number, key in enumerate("dacb")]
    assert routing_of(declared(*views), CONFIG) == routing_of(declared(*reversed(views)), CONFIG)


def test_a_backend_has_both_addresses() -> None:
    expected = Backend(allocation=AllocationId("a1"), address4="10.200.1.1", address6="fd::1:1", port=8080, revision=2)
    assert route(declared(view("a1", NEW, 2)), "0.0.0.0", 8080).backends == (expected,)
    assert isinstance(routing_of(declared(), CONFIG).listeners[0], Listener)


def test_a_node_gets_its_own_assignments_with_the_service_of_their_workload() -> None:
    relaxed = msgspec.structs.replace(NEW, stop=Stop(grace_s=1.0))
    given = declared(view("a1", OLD, 1), view("b2", NEW, 1), view("c3", NEW, 2, node=NodeId("n2")), service=relaxed)
    orders = orders_of(given, NODE, CONFIG)
    assert [(one.allocation.id, one.service) for one in orders.assignments] == [("a1", OLD), ("b2", relaxed)]
    assert orders.revision == orders.routing.revision == 7
    assert orders.assignments[0].networks == ("global:shop", "service:shop/web")


def test_stopped_allocations_stay_in_the_orders() -> None:
    orders = orders_of(declared(view("a1", NEW, 2, desired="stopped")), NODE, CONFIG)
    assert [one.allocation.desired for one in orders.assignments] == ["stopped"]


def test_a_missing_spec_is_an_error_and_not_an_empty_order() -> None:
    lost = msgspec.structs.replace(declared(view("a1", OLD, 1)), revisions={})
    with pytest.raises(StoreError, match="the spec of allocation a1 is not stored"):
        orders_of(lost, NODE, CONFIG)


def test_hosts_files_list_the_own_deployment_then_open_services_of_others() -> None:
    """Services of others have only their full names, and a service that is added elsewhere moves no line."""
    other = VirtualAddress(deployment="blog", service="web", address4="10.200.240.9", address6="fd::9")
    addresses = {("shop", "web"): ADDRESS, ("blog", "web"): other}
    names = ("web.shop.zlayer.internal", "web", "web.service", "web.global")
    own = tuple((name, address) for address in ("10.200.240.1", "fd::1") for name in names)
    closed = msgspec.structs.replace(declared(), addresses=addresses)
    assert hosts_of(closed, "shop") == own
    opened = Endpoint(name="open", protocol="http", port=99, for_cluster=True)
    blog = Deployment(name="blog", services={"web": msgspec.structs.replace(NEW, endpoints=(opened,))})
    record = DeploymentRecord(spec=blog, revision=1, created_at=0.0, updated_at=0.0)
    given = msgspec.structs.replace(closed, deployments={**closed.deployments, "blog": record})
    assert hosts_of(given, "shop") == (*own, *(("web.blog.zlayer.internal", one) for one in ("10.200.240.9", "fd::9")))
    assert [name for name, _ in hosts_of(given, "blog")].count("web.blog.zlayer.internal") == 2


def test_a_port_is_for_the_cluster_when_one_of_its_endpoints_is() -> None:
    opened = Endpoint(name="open", protocol="http", port=99, for_cluster=True)
    given = declared(service=msgspec.structs.replace(NEW, endpoints=(*NEW.endpoints, opened)))
    (service,) = orders_of(given, NODE, CONFIG).services
    assert [one.port for one in service.endpoints or () if one.for_cluster] == [99]


def test_the_policy_has_the_networks_and_ports_of_each_service() -> None:
    closed = Network(overlays=Overlays(global_=Overlay(enabled=False)))
    given = declared(service=msgspec.structs.replace(NEW, network=closed))
    ports = tuple(PolicyEndpoint("tcp", one.port) for one in sorted(NEW.endpoints, key=lambda one: one.port))
    assert orders_of(given, NODE, CONFIG).services == (
        PolicyService(address4="10.200.240.1", address6="fd::1", networks=("service:shop/web",), endpoints=ports),
    )


def test_a_service_without_endpoints_has_an_address_where_nothing_answers() -> None:
    (found,) = orders_of(declared(service=msgspec.structs.replace(NEW, endpoints=())), NODE, CONFIG).services
    assert (found.address4, found.endpoints) == ("10.200.240.1", ())


def test_orders_name_the_cluster_and_the_other_nodes_of_the_mesh() -> None:
    def node(name: str, number: int, key: str) -> NodeRecord:
        return NodeRecord(
            id=NodeId(name), name=name, version="", cpu_millicores=1, memory_bytes=1, slice=number, mesh_key=key
        )

    given = msgspec.structs.replace(
        declared(),
        identity=ClusterIdentity(id="c1", epoch=3),
        nodes=(node("n3", 3, "k3"), node("n2", 2, ""), node("n1", 1, "k1")),
    )
    made = ClusterOrders(given, CONFIG)
    orders = made.for_node(NODE)
    assert (orders.cluster, orders.epoch) == ("c1", 3)
    assert [(peer.node, peer.slice, peer.public_key) for peer in orders.peers] == [("n3", 3, "k3")]
    assert [peer.node for peer in made.for_node(NodeId("n2")).peers] == ["n1", "n3"]
    assert made.for_node(NodeId("n2")).routing is orders.routing  # built once for all nodes


def test_dns_lists_only_replicas_that_can_be_called() -> None:
    given = declared(
        view("a1", NEW, 2),
        view("b2", NEW, 2, status="unhealthy"),
        view("c3", NEW, 2, draining_since=1.0),
        view("d4", NEW, 2, asleep_since=1.0),
        view("e5", NEW, 2, attempt=2),
        view("f6", OLD, 1),
    )
    (found,) = orders_of(given, NODE, CONFIG).names
    assert (found.deployment, found.service, found.address4) == ("shop", "web", "10.200.240.1")
    assert found.networks == ("global:shop", "service:shop/web")
    assert [one.number for one in found.replicas] == [1, 6]
    assert [(one.name, one.port, one.is_udp) for one in found.ports] == [("http", 8080, False), ("admin", 81, False)]


def test_dns_leaves_out_replicas_on_nodes_that_do_not_report() -> None:
    silent = msgspec.structs.replace(view("a1", NEW, 2), silent_since=1.0)
    (found,) = orders_of(declared(silent, view("b2", NEW, 2)), NODE, CONFIG).names
    assert [one.number for one in found.replicas] == [2]


def test_the_name_of_a_service_without_endpoints_leads_to_its_first_replica() -> None:
    worker = msgspec.structs.replace(NEW, endpoints=())
    for views, wanted in (((), "10.200.240.1"), ((view("c3", worker, 2), view("b2", worker, 2)), "10.200.1.2")):
        given = declared(*views, service=worker)
        (found,) = orders_of(given, NODE, CONFIG).names
        assert found.address4 == wanted
        assert hosts_of(given, "shop") == ()


def test_an_extra_host_of_a_service_without_endpoints_leads_to_its_first_replica() -> None:
    """The name comes from `extra_hosts`, so only the hosts file has it."""
    worker = msgspec.structs.replace(NEW, endpoints=(), extra_hosts=(ExtraHost(name="my_web", ip="web"),))
    assert ("web", "10.200.1.2") in hosts_of(declared(view("b2", worker, 2), service=worker), "shop")


def test_nodes_get_the_containers_of_other_nodes_and_a_single_node_gets_none() -> None:
    given = declared(view("a1", NEW, 2), view("b2", NEW, 2))
    assert orders_of(given, NODE, CONFIG).containers == {}
    others = tuple(
        NodeRecord(id=NodeId(name), name=name, version="", cpu_millicores=1, memory_bytes=1) for name in ("n1", "n2")
    )
    found = orders_of(msgspec.structs.replace(given, nodes=others), NodeId("n2"), CONFIG).containers
    assert [(one.address4, one.networks) for one in found[NODE]] == [
        ("10.200.1.1", networks_of("Shop", NEW)),
        ("10.200.1.2", networks_of("Shop", NEW)),
    ]


def test_nodes_get_the_addresses_of_all_servers_if_there_are_several() -> None:
    def node(number: int, role: NodeRole) -> NodeRecord:
        place = f"192.0.2.{number}:51420"
        return NodeRecord(
            id=NodeId(f"n{number}"),
            name="",
            version="",
            cpu_millicores=0,
            memory_bytes=0,
            role=role,
            slice=number,
            mesh_endpoints=(place,),
        )

    nodes = (node(1, "server"), node(2, "worker"), node(3, "server"))
    several = msgspec.structs.replace(declared(), nodes=nodes)
    assert orders_of(several, NODE, CONFIG).servers == ("192.0.2.1:3670", "192.0.2.3:3670")
    assert orders_of(msgspec.structs.replace(several, nodes=nodes[:2]), NODE, CONFIG).servers == ()


def test_orders_name_the_images_of_the_current_and_the_last_good_revision() -> None:
    def pinned(number: int, *, good: bool) -> RevisionRecord:
        service = msgspec.structs.replace(NEW, image=ImageSpec(name="web", digest=f"sha256:{number}"))
        return msgspec.structs.replace(revision(number, service), good=good)

    history = [pinned(1, good=True), pinned(2, good=True), pinned(3, good=False), revision(4, NEW)]
    state = msgspec.structs.replace(
        declared(),
        deployments={"shop": DeploymentRecord(spec=history[-1].spec, revision=4, created_at=0.0, updated_at=0.0)},
        revisions={("shop", record.revision): record for record in history},
    )
    assert orders_of(state, NODE, CONFIG).images == (
        NeededImage(service="Shop/web", name="web:2"),  # this revision has no digest
        NeededImage(service="Shop/web", digest="sha256:2"),
    )
