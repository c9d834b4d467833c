"""Two servers over one etcd. When the leader is killed or stopped, the other server takes over."""

import os
import signal
import time

import pytest
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


def measure_scale_s(machine: Machine, replicas: int) -> float:
    """Scale the service and return the seconds until a replica is created."""
    begun = time.time()
    machine.zlayer("scale", "shop/web", str(replicas), "--no-wait")

    def made() -> list[float]:
        told = machine.json("events", "shop/web")
        return [one["at"] for one in told if one["kind"] == "created" and one["at"] > begun]

    return float(min(machine.wait(made, "a replica more"))) - begun


def leader_of(machine: Machine) -> str:
    return next((node["name"] for node in machine.json("node", "ls") if node["is_leader"]), "")


def test_the_other_server_takes_over_from_a_killed_or_frozen_leader() -> None:
    with cluster_of(2) as cluster:
        first, second = cluster.machines
        first.start()
        first.stop_server()
        begun = first.run_on_machine("cluster", "init", "--advertise", first.address)
        assert begun.returncode == 0, begun.stderr
        first.start()
        second.join_with(cluster.token("--server"), "--server", "--advertise", second.address)
        second.wait(second._is_ready, "the second server to be ready")
        first.deploy(deployment("shop", web=service(replicas=1)))
        for machine in cluster.machines:
            machine.prioritize()
        assert (leader_of(first), leader_of(second)) == (first.name, first.name)

        first.kill_server()
        killed_s = measure_scale_s(second, 2)
        assert leader_of(second) == second.name
        first.start()
        first.prioritize()

        os.kill(second.server_pid(), signal.SIGSTOP)
        try:
            stopped_s = measure_scale_s(first, 3)
            assert leader_of(first) == first.name
        finally:
            os.kill(second.server_pid(), signal.SIGCONT)
        measure_scale_s(second, 4)  # the request goes through the former leader
        assert leader_of(second) == first.name
        second.wait(lambda: len(second.addresses("shop/web")) == 4, "all replicas")
        print(f"decided {killed_s:.1f} s after a kill, {stopped_s:.1f} s after a stop")
