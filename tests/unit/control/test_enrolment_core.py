"""Which machines may become nodes, and the errors for refused ones."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.control.nodes.enrolment_core import (
    ClusterView,
    check_machine,
    check_token,
    free_name,
    new_node,
    next_subnet,
    rejoined_node,
)
from zlayer.errors import JoinRefusedError
from zlayer.model.cluster import ClusterIdentity, JoinRequest, TokenRecord
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.security.keys import JoinToken

NOW = 1_764_000_000.0
CLUSTER = ClusterIdentity(id="ab" * 16)
CLAIMS = JoinToken(
    id="01" * 8, cluster=CLUSTER.id, servers=("192.0.2.1:3669",), ca_fingerprint="00" * 32, expires_at=NOW + 60
)
TOKEN = TokenRecord(id=CLAIMS.id, made_at=NOW - 60, expires_at=CLAIMS.expires_at)
REQUEST = JoinRequest(
    token="", name="web-2", certificate_request_pem="", sealing_key=b"", mesh_key="", version="0.3.1", at=NOW
)


def node(name: str, slice_: int = 1) -> NodeRecord:
    return NodeRecord(id=NodeId(f"id-of-{name}"), name=name, version="", cpu_millicores=1, memory_bytes=1, slice=slice_)


SUBNETS = tuple(range(1, 240))
AROUND = ClusterView(
    cluster=CLUSTER, nodes=(node("web-1"),), subnet_numbers=SUBNETS, token=TOKEN, now=NOW, version="0.3.0"
)
USED = msgspec.structs.replace(TOKEN, used_at=NOW, used_by=NodeId("id-of-web-1"), used_key="key")


def around(**more: object) -> ClusterView:
    return msgspec.structs.replace(AROUND, **more)


def test_an_unused_token_admits_a_machine() -> None:
    assert check_token(CLAIMS, AROUND, "key") is None


@pytest.mark.parametrize(
    ("state", "why"),
    [
        (
            around(cluster=ClusterIdentity(id="cd" * 16)),
            "belongs to another cluster: it is for cluster abababab, this is cdcdcdcd",
        ),
        (around(now=NOW + 60 + 3 * 3600), "has expired: 3 hours ago"),
        (around(now=NOW + 60 + 3 * 3600, token=None), "has expired"),
        (around(token=None), "was revoked"),
        (around(token=USED), "a token admits one machine, and web-1 joined with it"),
        (around(token=USED, nodes=()), "the node that joined with it was removed"),
    ],
)
def test_every_other_token_is_refused_with_a_fix(state: ClusterView, why: str) -> None:
    with pytest.raises(JoinRefusedError, match=why) as caught:
        check_token(CLAIMS, state, "other key")
    assert "zlayer token create" in caught.value.fix


def test_the_machine_that_used_a_token_gets_its_answer_again() -> None:
    known = check_token(CLAIMS, around(token=USED, now=NOW + 9999), "key")
    assert known is not None
    assert known.name == "web-1"


def test_a_removed_node_does_not_come_back_by_its_old_token() -> None:
    with pytest.raises(JoinRefusedError, match="was removed"):
        check_token(CLAIMS, around(token=USED, nodes=()), "key")


@pytest.mark.parametrize(("apart_s", "why"), [(31, "31 s ahead"), (-7200, "2 hours behind")])
def test_a_machine_with_a_wrong_clock_is_refused(apart_s: float, why: str) -> None:
    with pytest.raises(JoinRefusedError, match=why) as caught:
        check_machine(msgspec.structs.replace(REQUEST, at=NOW + apart_s), AROUND)
    assert "timedatectl" in caught.value.fix


@pytest.mark.parametrize("apart_s", [-30, 0, 30])
def test_small_differences_of_clocks_are_accepted(apart_s: float) -> None:
    check_machine(msgspec.structs.replace(REQUEST, at=NOW + apart_s), AROUND)


@pytest.mark.parametrize(
    ("theirs", "is_fine"),
    [("0.3.0", True), ("0.2.9", True), ("0.4.0", True), ("1.0.0", True), ("0.1.9", False), ("", False), ("new", False)],
)
def test_a_node_may_be_one_minor_version_behind(theirs: str, is_fine: bool) -> None:
    request = msgspec.structs.replace(REQUEST, version=theirs)
    if is_fine:
        check_machine(request, AROUND)
    else:
        with pytest.raises(JoinRefusedError, match="too old") as caught:
            check_machine(request, AROUND)
        assert caught.value.fix == "install 0.3.0 here"


@pytest.mark.parametrize("name", ["web-1", "WEB-1", "id-of-web-1"])
def test_a_name_that_another_node_has_is_refused_with_a_free_one(name: str) -> None:
    with pytest.raises(JoinRefusedError, match="has a node") as caught:
        free_name(name, [node("web-1"), node(f"{name}-2")])
    assert f"--name {name}-3" in caught.value.fix


@pytest.mark.parametrize("reports", [False, True])
def test_only_a_silent_node_is_offered_for_removal_to_free_its_name(reports: bool) -> None:
    with pytest.raises(JoinRefusedError) as caught:
        free_name("web-1", [node("web-1")], ["id-of-web-1"] * reports)
    assert ("node rm" in caught.value.fix) != reports


@pytest.mark.parametrize("name", ["", "-a", "a-", "a b", "a/b", "ä", "a" * 64, "a\n"])
def test_names_with_blanks_or_special_characters_are_refused(name: str) -> None:
    with pytest.raises(JoinRefusedError, match="is not a valid node name"):
        free_name(name, [])


@given(st.sets(st.integers(1, 20), max_size=19))
def test_no_two_nodes_get_the_same_subnet(taken: set[int]) -> None:
    found = next_subnet(range(1, 21), taken)
    assert found in range(1, 21)
    assert found not in taken


def test_the_subnet_of_a_removed_node_is_reused_last() -> None:
    assert next_subnet(SUBNETS, {1, 2, 4}) == 5
    assert next_subnet(SUBNETS, set(SUBNETS) - {3}) == 3
    assert next_subnet((1, 2, 5, 6), {1, 2}) == 5  # services use the subnets 3 and 4


def test_a_full_cluster_refuses_more_nodes() -> None:
    with pytest.raises(JoinRefusedError, match="full: it has 239 nodes"):
        next_subnet(SUBNETS, set(SUBNETS))


def test_a_new_node_is_a_worker_with_its_own_subnet() -> None:
    made = new_node(msgspec.structs.replace(REQUEST, labels={"disk": "ssd"}), AROUND, NodeId("n1"))
    assert (made.name, made.role, made.slice, made.labels) == ("web-2", "worker", 2, {"disk": "ssd"})
    assert new_node(REQUEST, AROUND, NodeId("n1"), "shop/web").service == "shop/web"


def test_a_machine_that_rejoins_keeps_its_identity_and_may_become_a_server() -> None:
    before = msgspec.structs.replace(node("web-2", 5), labels={"disk": "ssd"}, is_cordoned=True)
    asked = msgspec.structs.replace(REQUEST, name="x", is_server=True, labels={"zone": "a"})
    found = rejoined_node(before, asked)
    assert (found.id, found.name, found.slice, found.is_cordoned) == (before.id, "web-2", 5, True)
    assert (found.role, found.labels) == ("server", {"disk": "ssd", "zone": "a"})
