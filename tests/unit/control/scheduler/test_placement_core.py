import random
from collections import Counter
from collections.abc import Callable

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rig.growth import assert_linear

from zlayer.config import NetworkConfig, SchedulerLimits
from zlayer.control.scheduler.node_capacity_core import ReplicaIdentity, ResourceRequest
from zlayer.control.scheduler.node_index_core import NodeIndex, Reservation
from zlayer.control.scheduler.placement_core import (
    Candidate,
    PendingReplica,
    PlacementResult,
    place_on,
    place_replicas,
    requested_resources,
)
from zlayer.errors import AddressesExhaustedError
from zlayer.model.deployment import ImageSpec, Network, Placement, Reserve, Resources, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord
from zlayer.node.network.addressing.reservations_core import AddressBook, reserve
from zlayer.node.network.layout import Layout

LIMITS = SchedulerLimits(cpu_overcommit=1.0, memory_overcommit=1.0)
GIB = 2**30
SERVICE = Service(name="web", image=ImageSpec(name="web:1"))


def node(name: str, *, alive: bool = True, cpu: int = 2000, memory: int = 4 * GIB, **labels: str) -> Candidate:
    record = NodeRecord(id=NodeId(name), name=name, version="0", cpu_millicores=cpu, memory_bytes=memory, labels=labels)
    return Candidate(node=record, is_alive=alive)


def pending(count: int, service: Service = SERVICE) -> list[PendingReplica]:
    return [PendingReplica(id=AllocationId(str(n)), deployment="shop", service=service) for n in range(count)]


def where(count: int, *nodes: Candidate, service: Service = SERVICE) -> list[str | None]:
    return [one.node for one in place_replicas(pending(count, service), nodes, LIMITS)]


def why(*nodes: Candidate, service: Service = SERVICE) -> str:
    return place_replicas(pending(1, service), nodes, LIMITS)[0].why


def test_spread_gives_each_node_the_same_number() -> None:
    assert where(4, node("b"), node("a")) == ["a", "b", "a", "b"]


def test_a_drained_node_gets_no_replicas_and_names_the_command_to_undo_it() -> None:
    drained = msgspec.structs.replace(node("a"), node=msgspec.structs.replace(node("a").node, is_drained=True))
    assert where(2, drained, node("b")) == ["b", "b"]
    assert why(drained) == "a is drained; to undo: zlayer node undrain a"


def test_spread_prefers_the_node_with_the_fewest_replicas_of_the_service() -> None:
    full = msgspec.structs.replace(
        node("a"), taken=(("blog", "web", ResourceRequest(cpu_millicores=1900, memory_bytes=0)),)
    )
    mine = msgspec.structs.replace(
        node("b"), taken=(("shop", "web", ResourceRequest(cpu_millicores=100, memory_bytes=0)),)
    )
    assert where(1, full, mine) == ["a"]


def test_previews_get_what_is_free_and_keep_no_other_replica_from_a_node() -> None:
    large = msgspec.structs.replace(SERVICE, resources=Resources(cpu_millicores=1500, memory_bytes=3 * GIB))
    first, second = (
        PendingReplica(id=AllocationId(name), deployment=name, service=large, is_preview=True) for name in "xy"
    )
    placed = place_replicas([first, second, *pending(2, large)], [node("a")], LIMITS)
    assert [one.node for one in placed] == ["a", None, "a", None]


def test_previews_leave_half_of_the_addresses() -> None:
    previews = [msgspec.structs.replace(one, deployment="x", is_preview=True) for one in pending(253)]
    placed = place_replicas([*previews, *pending(127)], [node("a", cpu=10**6, memory=1000 * GIB)], LIMITS)
    assert all(one.node for one in placed[253:])


def test_a_node_with_a_full_disk_only_replaces_replicas_that_no_other_node_takes() -> None:
    index, replicas = NodeIndex(LIMITS), pending(1)
    index.put_node(node("a").node, is_alive=True, full_disk="its disk is full")
    assert place_on(index, replicas, {}, {})[0].why == "a accepts no replicas: its disk is full"
    index.add(NodeId("a"), Reservation(replicas[0].identity, requested_resources(SERVICE, LIMITS)))
    assert place_on(index, replicas, {}, {})[0].node == "a"
    index.put_node(node("b").node, is_alive=True)
    assert place_on(index, replicas, {}, {})[0].node == "b"


def test_pack_fills_a_node_before_the_next() -> None:
    packed = msgspec.structs.replace(
        SERVICE, placement=Placement(strategy="pack"), resources=Resources(cpu_millicores=500)
    )
    assert where(5, node("a"), node("b"), service=packed) == ["a", "a", "a", "a", "b"]


def test_every_rejection_has_a_reason() -> None:
    assert why() == "no node has registered yet"
    assert why(node("a", alive=False)) == "a does not report: its lease has expired"
    picky = msgspec.structs.replace(SERVICE, placement=Placement(node_selector={"disk": "ssd"}))
    assert why(node("a"), node("b", disk="hdd"), service=picky) == (
        "a lacks label disk=ssd; b lacks label disk=ssd: its disk is hdd"
    )
    big = msgspec.structs.replace(SERVICE, resources=Resources(cpu_millicores=2500))
    assert why(node("a"), service=big) == "a has too little cpu: 2500m needed, 2000m of 2000m free"
    wide = msgspec.structs.replace(SERVICE, resources=Resources(memory_bytes=8 * GIB))
    assert why(node("a"), service=wide) == "a has too little memory: 8192Mi needed, 4096Mi of 4096Mi free"


def test_a_replica_runs_where_its_image_fits_the_processor() -> None:
    arm, amd = node("a", **{"zlayer.arch": "arm64"}), node("b", **{"zlayer.arch": "amd64"})
    service = msgspec.structs.replace(SERVICE, image=ImageSpec(name="web:1", architectures=("amd64",)))
    assert where(2, arm, amd, service=service) == ["b", "b"]
    assert where(1, arm, node("c"), service=service) == ["c"]  # an older release, which does not report its processor
    silent = msgspec.structs.replace(amd, is_alive=False)
    assert why(arm, silent, service=service) == (
        "a has the processor arm64: the image is for amd64; b does not report: its lease has expired"
    )


def test_an_image_for_no_processor_of_the_cluster_is_placed_so_that_its_pull_reports_the_reason() -> None:
    service = msgspec.structs.replace(SERVICE, image=ImageSpec(name="web:1", architectures=("riscv64", "s390x")))
    assert where(1, node("a", **{"zlayer.arch": "arm64"}), service=service) == ["a"]


def test_a_replica_that_fits_on_no_empty_node_is_too_large() -> None:
    def is_too_large(*nodes: Candidate, cpu: int = 100, memory: int = GIB) -> bool:
        service = msgspec.structs.replace(SERVICE, resources=Resources(cpu_millicores=cpu, memory_bytes=memory))
        (found,) = place_replicas(pending(1, service), nodes, LIMITS)
        assert found.node is None
        return found.is_too_large

    full = msgspec.structs.replace(
        node("a"), taken=(("blog", "web", ResourceRequest(cpu_millicores=0, memory_bytes=4 * GIB)),)
    )
    assert not is_too_large(full)
    assert is_too_large(full, memory=5 * GIB)
    assert is_too_large(full, node("b", cpu=8000), cpu=3000, memory=5 * GIB)
    assert not is_too_large(full, node("b", alive=False, memory=8 * GIB), memory=5 * GIB)  # the node may come back
    assert not is_too_large(full, node("b", alive=False, cpu=0, memory=0), memory=5 * GIB)  # a node before its start


def test_a_replica_without_limits_counts_a_tenth_of_a_core_and_64_mib() -> None:
    assert requested_resources(SERVICE, LIMITS) == ResourceRequest(cpu_millicores=100, memory_bytes=64 * 2**20)
    assert where(21, node("a"))[19:] == ["a", None]


def test_placements_of_a_batch_count_for_the_next_ones() -> None:
    half = msgspec.structs.replace(SERVICE, resources=Resources(memory_bytes=2 * GIB))
    assert where(5, node("a"), node("b"), service=half) == ["a", "b", "a", "b", None]


def apart(mode: str, name: str = "web") -> Service:
    return msgspec.structs.replace(SERVICE, name=name, placement=Placement(mode=mode))  # type: ignore[arg-type]


def numbered(service: Service, *replicas: int, workload: str = "new") -> list[PendingReplica]:
    return [
        PendingReplica(id=AllocationId(str(n)), deployment="shop", service=service, replica=n, workload=workload)
        for n in replicas
    ]


def home(*replicas: ReplicaIdentity) -> Candidate:
    return msgspec.structs.replace(node("a"), replicas=replicas)


def test_dedicated_replicas_get_a_node_each() -> None:
    placed = place_replicas(numbered(apart("dedicated"), 1, 2, 3), [node("a"), node("b")], LIMITS)
    assert [one.node for one in placed] == ["a", "b", None]
    assert "a already runs replica 1, and placement.mode is dedicated" in placed[2].why


def test_anti_affinity_ignores_replicas_that_an_update_replaces() -> None:
    before = ReplicaIdentity(deployment="shop", service="web", replica=1, workload="old")
    moved = ReplicaIdentity(deployment="shop", service="web", replica=1, workload="new")
    for mode in ("dedicated", "exclusive"):
        for tenant in (before, moved):
            assert place_replicas(numbered(apart(mode), 1), [home(tenant)], LIMITS)[0].node == "a"
        assert place_replicas(numbered(apart(mode), 2), [home(moved)], LIMITS)[0].node is None


def test_an_exclusive_replica_shares_no_node() -> None:
    other = ReplicaIdentity(deployment="blog", service="db")
    assert "a runs blog/db" in place_replicas(numbered(apart("exclusive"), 1), [home(other)], LIMITS)[0].why
    alone = msgspec.structs.replace(other, is_exclusive=True)
    assert (
        "a runs blog/db, whose placement.mode is exclusive"
        in place_replicas(numbered(SERVICE, 1), [home(alone)], LIMITS)[0].why
    )
    batch = numbered(apart("exclusive"), 1) + numbered(apart("shared", "api"), 1)
    assert [one.node for one in place_replicas(batch, [node("a")], LIMITS)] == ["a", None]


@given(
    st.lists(st.tuples(st.booleans(), st.integers(100, 4000), st.integers(1, 8)), max_size=5),
    st.lists(st.tuples(st.integers(1, 2000), st.integers(1, 4)), max_size=12),
)
def test_no_node_is_given_more_than_it_has(nodes: list[tuple[bool, int, int]], wanted: list[tuple[int, int]]) -> None:
    candidates = [
        node(f"n{number}", alive=alive, cpu=cpu, memory=memory * GIB)
        for number, (alive, cpu, memory) in enumerate(nodes)
    ]
    batch = [
        PendingReplica(
            id=AllocationId(str(number)),
            deployment="shop",
            service=msgspec.structs.replace(
                SERVICE, resources=Resources(cpu_millicores=cpu, memory_bytes=memory * GIB)
            ),
        )
        for number, (cpu, memory) in enumerate(wanted)
    ]
    placed = place_replicas(batch, candidates, LIMITS)
    assert placed == place_replicas(batch, list(reversed(candidates)), LIMITS)
    assert [one.id for one in placed] == [one.id for one in batch]
    for candidate in candidates:
        mine = [one.service for one, at in zip(batch, placed, strict=True) if at.node == candidate.node.id]
        assert candidate.is_alive or not mine
        assert sum(one.resources.cpu_millicores or 0 for one in mine) <= candidate.node.cpu_millicores
        assert sum(one.resources.memory_bytes or 0 for one in mine) <= candidate.node.memory_bytes
    assert all(one.why for one in placed)


def test_a_prepared_replica_and_the_one_that_it_replaces_count_once() -> None:
    wide = Service(name="db", image=ImageSpec(name="db"), resources=Resources(memory_bytes=3 * GIB))
    room = requested_resources(wide, LIMITS)
    full = msgspec.structs.replace(node("a"), taken=(("shop", "db", room),))
    heir = PendingReplica(id=AllocationId("heir"), deployment="shop", service=wide, is_prepared=True)
    other = PendingReplica(
        id=AllocationId("other"), deployment="shop", service=msgspec.structs.replace(wide, name="more")
    )
    assert [one.node for one in place_replicas([heir, other], [full], LIMITS)] == ["a", None]
    beside = PendingReplica(id=AllocationId("beside"), deployment="shop", service=wide)
    assert place_replicas([beside], [full], LIMITS)[0].node is None
    waiting = msgspec.structs.replace(full, prepared=full.taken)
    assert (
        place_replicas([other], [waiting], LIMITS)[0].why
        == "a has too little memory: 3072Mi needed, 1024Mi of 4096Mi free"
    )


def test_a_node_runs_as_many_replicas_as_it_has_addresses() -> None:
    small = msgspec.structs.replace(SERVICE, resources=Resources(cpu_millicores=1, memory_bytes=1))
    placed = place_replicas(pending(LIMITS.addresses_of_node + 1, small), [node("a")], LIMITS)
    assert [one.node for one in placed] == ["a"] * LIMITS.addresses_of_node + [None]
    assert placed[-1].why == "a has no free address: all 253 are in use; to add a node: zlayer token create"


def test_the_scheduler_and_the_network_count_the_same_number_of_addresses() -> None:
    layout, book = Layout.of(NetworkConfig(), "zlayer"), AddressBook()
    for number in range(LIMITS.addresses_of_node):
        book, _ = reserve(book, f"c{number}", 0.0, layout, 60.0)
    with pytest.raises(AddressesExhaustedError, match="no free address"):
        reserve(book, "more", 0.0, layout, 60.0)


def test_a_node_that_is_reserved_for_a_service_runs_no_other() -> None:
    own = msgspec.structs.replace(node("a"), node=msgspec.structs.replace(node("a").node, service="shop/web"))
    other = msgspec.structs.replace(own, node=msgspec.structs.replace(own.node, service="shop/db"))
    assert where(1, own) == ["a"]
    assert where(1, other) == [None]
    assert why(other) == "a is reserved for shop/db"


def test_a_cordoned_node_gets_no_replicas() -> None:
    cordoned = msgspec.structs.replace(node("a"), node=msgspec.structs.replace(node("a").node, is_cordoned=True))
    assert where(1, cordoned) == [None]


def with_placed(candidates: list[Candidate], one: PendingReplica, placed: PlacementResult) -> list[Candidate]:
    """Return the nodes with the placement, for the next batch."""
    entry = (one.deployment, one.service.name, requested_resources(one.service, LIMITS))
    which = "prepared" if one.is_prepared else "taken"
    return [
        msgspec.structs.replace(
            node, replicas=(*node.replicas, one.identity), **{which: (*getattr(node, which), entry)}
        )
        if node.node.id == placed.node
        else node
        for node in candidates
    ]


SERVICES = [
    msgspec.structs.replace(
        SERVICE,
        name=f"s{number}",
        resources=Resources(cpu_millicores=cpu, memory_bytes=memory * GIB // 4),
        placement=Placement(mode=mode, strategy=strategy, node_selector=labels),  # type: ignore[arg-type]
    )
    for number, (cpu, memory, mode, strategy, labels) in enumerate(
        [
            (100, 1, "shared", "spread", {}),
            (300, 2, "shared", "pack", {}),
            (200, 1, "shared", "spread", {"disk": "ssd"}),
            (100, 1, "dedicated", "spread", {}),
            (500, 8, "shared", "spread", {}),
            (100, 1, "exclusive", "pack", {"disk": "ssd"}),
        ]
    )
]


@given(
    st.lists(st.tuples(st.sampled_from(["ssd", "hdd"]), st.integers(500, 2000), st.integers(1, 4)), max_size=6),
    st.lists(st.tuples(st.sampled_from(SERVICES), st.booleans()), max_size=15),
)
def test_a_batch_gives_the_same_placements_as_single_searches(
    nodes: list[tuple[str, int, int]], wanted: list[tuple[Service, bool]]
) -> None:
    candidates = [
        node(f"n{number}", cpu=cpu, memory=memory * GIB, disk=disk) for number, (disk, cpu, memory) in enumerate(nodes)
    ]
    batch = [
        PendingReplica(
            id=AllocationId(str(n)), deployment="shop", service=service, replica=n, workload="w", is_prepared=waits
        )
        for n, (service, waits) in enumerate(wanted)
    ]
    for one, found in zip(batch, place_replicas(batch, candidates, LIMITS), strict=True):
        assert place_replicas([one], candidates, LIMITS)[0].node == found.node
        fitting = [each for each in candidates if place_replicas([one], [each], LIMITS)[0].node is not None]
        assert (found.node is None) == (not fitting)
        if one.service.placement.strategy == "spread" and found.node is not None:
            counts = {each.node.id: sum(t.service == one.service.name for t in each.replicas) for each in fitting}
            assert counts[found.node] == min(counts.values())
        candidates = with_placed(candidates, one, found)


def test_rejections_of_many_nodes_are_counted_by_reason() -> None:
    nodes = [node(f"n{number}", memory=GIB * (number % 3 + 1), alive=number != 0) for number in range(200)]
    big = msgspec.structs.replace(SERVICE, resources=Resources(memory_bytes=8 * GIB))
    assert why(*nodes, service=big) == (
        "n1 has too little memory: 8192Mi needed, 2048Mi of 2048Mi free (likewise 198 more nodes); "
        "n0 does not report: its lease has expired"
    )


@pytest.mark.long
@pytest.mark.parametrize("kinds", [20, 4000])
def test_a_placement_among_5000_nodes_costs_about_as_much_as_among_500(kinds: int) -> None:
    """Every rule is in use. The benchmark `place-5000-nodes` measures the rate."""

    def prepare(replicas: int) -> Callable[[], None]:
        draw, count = random.Random(5000), min(kinds, replicas)
        nodes = []
        for number in range(replicas * 5 // 4):
            empty = node(f"n{number:04}", cpu=64_000, memory=256 * GIB, disk=draw.choice(["ssd", "hdd"]))
            used = ResourceRequest(cpu_millicores=draw.randrange(30_000), memory_bytes=draw.randrange(99 * GIB))
            nodes.append(msgspec.structs.replace(empty, taken=(("old", "db", used),)))
        services = [msgspec.structs.replace(SERVICES[n % 5], name=f"s{n}") for n in range(count)]
        batch = [
            PendingReplica(
                id=AllocationId(str(number)),
                deployment="shop",
                service=services[number * count // replicas],
                replica=number,
                workload="w",
            )
            for number in range(replicas)
        ]

        def place() -> None:
            assert all(one.node is not None for one in place_replicas(batch, nodes, LIMITS))

        return place

    assert_linear(prepare, 4000)


@pytest.mark.long
def test_many_replicas_of_one_service_are_placed_as_fast() -> None:
    """Each node gets two replicas, so half of the placements are beside another replica."""

    def prepare(replicas: int) -> Callable[[], None]:
        nodes = [node(f"n{number:04}", cpu=64_000, memory=256 * GIB) for number in range(replicas // 2)]
        batch = pending(replicas)

        def place() -> None:
            assert set(Counter(one.node for one in place_replicas(batch, nodes, LIMITS)).values()) == {2}

        return place

    assert_linear(prepare, 10_000)


def test_a_rolling_update_leaves_the_replicas_spread() -> None:
    """Each new replica is placed before its predecessor is removed."""
    names = ["a", "b", "c"]
    there = {(number, "old"): name for number, name in enumerate(random.Random(1).sample(names, 3), 1)}
    for number in (1, 2, 3):
        nodes = []
        for name in names:
            tenants = [
                ReplicaIdentity(deployment="shop", service="web", replica=replica, workload=workload)
                for (replica, workload), place in there.items()
                if place == name
            ]
            taken = tuple(("shop", "web", requested_resources(SERVICE, LIMITS)) for _ in tenants)
            nodes.append(msgspec.structs.replace(node(name), taken=taken, replicas=tuple(tenants)))
        (found,) = place_replicas(numbered(SERVICE, number), nodes, LIMITS)
        assert found.node is not None
        there[number, "new"] = found.node
        del there[number, "old"]
    assert sorted(there.values()) == names


def test_max_per_node_counts_replicas_of_one_revision() -> None:
    two = msgspec.structs.replace(SERVICE, placement=Placement(max_per_node=2))
    replicas = [msgspec.structs.replace(one, replica=n) for n, one in enumerate(pending(5, two), start=1)]
    results = place_replicas(replicas, [node("a"), node("b")], LIMITS)
    assert [result.node for result in results] == ["a", "b", "a", "b", None]
    assert "already runs 2 of the 2 replicas that placement.max_per_node allows" in results[-1].why


def test_reserved_memory_is_never_overcommitted() -> None:
    reserve = Reserve(memory_bytes=GIB)
    reserved = msgspec.structs.replace(SERVICE, resources=Resources(memory_bytes=4 * GIB, reserve=reserve))
    limits = msgspec.structs.replace(LIMITS, memory_overcommit=1.5, cpu_overcommit=10.0)
    results = place_replicas(pending(5, reserved), [node("a")], limits)
    assert [result.node for result in results] == ["a"] * 4 + [None]
    assert results[-1].why == "a has too little memory: 1024Mi needed, 0Mi of 4096Mi free"


def test_nodes_can_be_chosen_by_name() -> None:
    chosen = msgspec.structs.replace(SERVICE, placement=Placement(nodes=("b",)))
    assert where(2, node("a"), node("b"), service=chosen) == ["b", "b"]
    assert why(node("a"), service=chosen) == "a is not one of placement.nodes: b"


def test_a_replica_near_another_service_follows_it() -> None:
    near = msgspec.structs.replace(SERVICE, placement=Placement(near=("db",)))
    database = ReplicaIdentity(deployment="shop", service="db", replica=1)
    with_database = msgspec.structs.replace(node("b"), replicas=(database,))
    assert where(2, node("a"), with_database, service=near) == ["b", "b"]
    assert why(node("a"), service=near) == "a has no replica of db, which placement.near requires"


def test_a_replica_on_the_nodes_network_waits_until_the_ports_are_free() -> None:
    on_host = msgspec.structs.replace(SERVICE, network=Network(host=True), placement=Placement(max_per_node=1))
    old = ReplicaIdentity(deployment="shop", service="web", replica=1, workload="old")
    nodes = [msgspec.structs.replace(node("a"), replicas=(old,))]
    first, second = (msgspec.structs.replace(one, replica=n) for n, one in enumerate(pending(2, on_host), start=1))
    assert [place_replicas([one], nodes, LIMITS)[0].node for one in (first, second)] == ["a", None]
    assert [result.node for result in place_replicas([first, second], [node("b"), *nodes], LIMITS)] == ["a", "b"]
