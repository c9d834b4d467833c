"""`zlayer cluster rotate-ca` replaces the certificate authority of three servers while they serve requests."""

import pytest
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, service
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(400)]


def read_authority(machine: Machine) -> str:
    return (machine.data / "member" / "authority.pem").read_text()


def test_servers_trust_only_the_new_authority_and_lose_no_data() -> None:
    with cluster_of(3) as cluster:
        first, second, third = cluster.machines
        cluster.start_servers(3)
        first.deploy(deployment("shop", web=service(replicas=2)))
        first.wait(lambda: first.json("cluster", "status")["may_fail"] == 1, "three to vote")
        before = read_authority(first)
        with steady_load(first, 20) as load:
            second.zlayer("cluster", "rotate-ca")
            again = third.zlayer("cluster", "rotate-ca", check=False)
            assert (again.returncode, "already being replaced" in again.stderr) == (1, True)
            for number in range(20):
                third.zlayer("secret", "set", f"s{number}", piped="x")
            third.wait(
                lambda: before not in read_authority(first) + read_authority(second) + read_authority(third),
                "the former to go",
                60,
            )
        assert load.failed == 0
        assert len({read_authority(machine) for machine in cluster.machines}) == 1
        assert len(first.json("secret", "ls")) == 20
        for machine in cluster.machines:
            machine.stop_server()
            machine.start()
        first.wait(lambda: first.json("cluster", "status")["may_fail"] == 1, "all to answer")
        first.wait(lambda: first.json("cluster", "status")["authority"] == "", "all to forget the former", 60)
