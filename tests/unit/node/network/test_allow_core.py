"""Whom the networks of `allow` admit."""

from ipaddress import ip_address, ip_network

import pytest

from zlayer.model.cluster import MeshPeer
from zlayer.model.edge.wide_ranges import narrow_allow
from zlayer.node.agent.network.allow_core import list_node_addresses

RANGES = ip_network("10.200.0.0/16"), ip_network("fd7a:6c61:7965::/48")
PEER = MeshPeer(node="b", name="b", slice=2, public_key="", endpoints=("10.0.0.2:1", "[fd01::2]:1", "b.test:1"))
CLIENTS = {
    "person": "10.8.0.2",
    "before": "10.199.255.255",
    "own": "10.200.1.2",
    "other": "10.200.1.3",
    "node": "10.0.0.2",
    "person6": "fd01::3",
    "own6": "fd7a:6c61:7965:1::2",
    "other6": "fd7a:6c61:7965:1::3",
    "node6": "fd01::2",
}


@pytest.mark.parametrize(
    ("allow", "admitted"),
    [
        ("10.0.0.0/8", "person before own"),
        ("fc00::/7", "person6 own6"),
        ("10.0.0.0/8 10.200.0.0/16", "person before own other"),
        ("10.0.0.0/8 10.200.1.3/32 10.0.0.2/32", "person before own other node"),
        ("10.200.0.0/15", "own"),
        ("10.0.0.0/12", "person node"),
        ("192.168.0.0/16", ""),
        ("0.0.0.0/0", "person before own other node"),
    ],
)
def test_a_wide_network_admits_only_the_deployments_own_containers(allow: str, admitted: str) -> None:
    own = map(ip_network, (CLIENTS["own"], CLIENTS["own6"]))
    networks = [*map(ip_network, narrow_allow(allow.split(), RANGES, list_node_addresses([PEER]), own))]
    found = [name for name, address in CLIENTS.items() if any(ip_address(address) in one for one in networks)]
    assert found == admitted.split()
