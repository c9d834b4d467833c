"""An image that was pushed to one server survives the loss of that server."""

import pytest
from rig.cluster import Cluster, cluster_of
from rig.data.image_copies import deploy_uploaded_cron, hold_image_copies

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


def test_servers_that_join_later_get_the_image_of_a_cron_before_one_may_fail() -> None:
    with cluster_of(3) as cluster:
        first, second, third = cluster.machines
        gate = hold_image_copies(third)
        Cluster([first]).start_servers(1)
        deploy_uploaded_cron(first)
        for machine in (second, third):
            machine.join_with(cluster.token("--server"), "--server", "--advertise", machine.address)
            machine.wait(machine._is_ready, f"{machine.name} to be ready")

        def status() -> str:
            return first.zlayer("cluster", "status", check=False).stdout

        first.wait(lambda: "yet: node-3 lacks uploaded images of office/bills" in status(), "the second copy", 60)
        assert "may fail" not in status()
        gate.touch()
        first.wait(lambda: "1 more may fail" in status(), "the third copy", 60)
        first.switch_off()
        second.wait(lambda: second.node_states()["node-1"] != "ready", "the loss", 60)
        assert "all paid" in second.zlayer("job", "run", "office/bills", "--wait", timeout_s=120).stdout
