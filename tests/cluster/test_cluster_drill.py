"""`zlayer drill` on a cluster under load: no request fails, and the state is the same afterwards."""

import json

import pytest
from rig.adopted_process import AdoptedProcess
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, service
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


def run_drill(machine: Machine) -> dict[str, dict[str, object]]:
    """Run all steps of the drill on this machine and return the results by name."""
    before = machine.server
    done = machine.run_on_machine("drill", "--yes", "-o", "json", timeout_s=150)
    assert before is not None
    if before.poll() is not None:  # the drill killed the server, and another one was started
        machine.server = AdoptedProcess(machine.server_pid())
    assert done.returncode == 0, done.stdout + done.stderr
    print(done.stderr)
    return {one["step"]: one for one in json.loads(done.stdout)}


def test_a_drill_fails_no_request_and_never_drains_the_node_of_a_last_replica() -> None:
    with cluster_of(3) as cluster:
        first, second, worker = cluster.machines
        first.start(warm=False)
        alone = run_drill(first)
        assert alone["drain"]["skipped"] == "there is one node"
        assert alone["leader"]["skipped"] == "there is one server"
        first.stop_server()
        begun = first.run_on_machine("cluster", "init", "--advertise", first.address)
        assert begun.returncode == 0, begun.stderr
        first.start(warm=False)
        second.join_with(cluster.token("--server"), "--server", "--advertise", second.address)
        worker.join_with(cluster.token())
        for machine in (second, worker):
            machine.wait(machine._is_ready, f"{machine.name} to be ready")
        first.deploy(deployment("shop", web=service(replicas=3)))
        leader = next(node["name"] for node in first.json("node", "ls") if node["is_leader"])
        with steady_load(second, 20) as load:
            found = run_drill(first)
        print(found)
        for name, step in found.items():
            assert (name, step["failed"], step["problem"], step["skipped"]) == (name, 0, "", "")
            assert int(str(step["sent"])) > 20
        assert load.failed == 0
        assert leader == first.name
        nodes = first.json("node", "ls")
        assert not any(node["is_drained"] for node in nodes)
        assert [deployment["name"] for deployment in first.json("get", "deployments")] == ["shop"]
        _check_needed_nodes(first, [node["name"] for node in nodes])


def _check_needed_nodes(machine: Machine, names: list[str]) -> None:
    """Check that the drill does not drain nodes that run the only replica of a service."""
    for name in names:
        machine.zlayer("node", "label", name, f"own={name}")
        only = service(endpoints=[], health={}, placement={"node_selector": {"own": name}})
        machine.deploy(deployment(f"on-{name}", web=only))
    done = machine.run_on_machine("drill", "--step", "drain", "--yes", "-o", "json")
    (found,) = json.loads(done.stdout)
    assert (done.returncode, "node-1 has the last replica of on-node-1/web" in found["skipped"]) == (0, True)
