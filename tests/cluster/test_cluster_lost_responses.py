"""Commands whose write reaches the store while its leader fails."""

import signal

import pytest
from rig.cluster import cluster_of
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def test_a_deploy_succeeds_once_if_the_leader_of_the_store_hangs() -> None:
    with cluster_of(3) as cluster:
        cluster.start_servers(3)
        first = cluster.machines[0]
        first.deploy(deployment("shop", web=service(replicas=2)))
        (name,) = (member["name"] for member in first.cluster_status()["servers"] if member["is_leader"])
        leader = next(machine for machine in cluster.machines if machine.name == name)
        follower = next(machine for machine in cluster.machines if machine is not leader)
        leader.end_etcd(signal.SIGSTOP)
        try:
            follower.deploy(deployment("shop", web=service(replicas=2, env={"A": "b"})))
        finally:
            leader.end_etcd(signal.SIGCONT)
        assert [one["revision"] for one in follower.replicas("shop/web") if one["is_ready"]] == [2, 2]
