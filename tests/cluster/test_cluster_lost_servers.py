"""Servers that are lost for good: removed while a majority answers, or abandoned by the last server with
`force-leader`."""

import json

import pytest
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


def member_states(machine: Machine) -> dict[str, str]:
    """Return the states of the store's members, by server. The command exits with 1 while a member is silent."""
    told = machine.zlayer("cluster", "status", "-o", "json", check=False).stdout
    return {server["name"]: server["state"] for server in json.loads(told)["servers"]} if told else {}


def node_state(machine: Machine, node: str) -> str:
    return next(one["state"] for one in machine.json("node", "ls") if one["name"] == node)


def test_a_lost_server_is_removed_and_the_last_one_continues_alone() -> None:
    with cluster_of(3) as cluster:
        first, second, third = cluster.machines
        cluster.start_servers(3)
        first.deploy(deployment("shop", web=service(replicas=1)))
        first.wait(lambda: first.json("cluster", "status")["may_fail"] == 1, "three to vote")

        third.switch_off()
        first.wait(lambda: member_states(first).get("node-3") == "silent", "its silence to be noticed")
        first.wait(lambda: node_state(first, "node-3") == "unknown", "its last report to expire", 60)
        first.zlayer("node", "rm", "node-3", "--yes", "--force")
        first.wait(lambda: member_states(first) == {"node-1": "votes", "node-2": "votes"}, "its member to go")
        third.start(ready=False)
        third.wait(lambda: "removed from the cluster" in third.log_end(), "the refusal")

        second.switch_off()
        refused = first.run_on_machine("cluster", "force-leader", "--yes")
        assert (refused.returncode, "another zlayer serve runs" in refused.stderr) == (1, True)
        first.stop_server()
        alone = first.run_on_machine("cluster", "force-leader", "--yes")
        assert alone.returncode == 0, alone.stderr
        first.start()
        first.wait(lambda: member_states(first) == {"node-1": "votes"}, "it to be alone")
        first.wait(lambda: node_state(first, "node-2") == "unknown", "the other's last report to expire", 60)
        first.zlayer("node", "rm", "node-2", "--yes", "--force")
        first.zlayer("scale", "shop/web", "2", "--no-wait")
        first.wait(lambda: len(first.addresses("shop/web")) == 2, "a replica more", 60)
        assert first.get()[0] == 200


def test_the_second_of_two_servers_continues_alone() -> None:
    """The second server had no vote."""
    with cluster_of(4) as cluster:
        first, second, worker, other = cluster.machines
        cluster.machines.remove(other)
        cluster.start_servers(2)
        first.deploy(deployment("shop", web=service(replicas=3)))
        second.wait(lambda: len(second.addresses("shop/web")) == 3, "three replicas")
        pids = {replica["allocation"]: replica["pid"] for replica in second.replicas("shop/web")}

        first.switch_off()
        second.stop_server()
        alone = second.run_on_machine("cluster", "force-leader", "--yes")
        assert alone.returncode == 0, alone.stderr
        second.start()
        assert member_states(second) == {"node-2": "votes"}
        worker.wait(lambda: node_state(second, "node-3") == "ready", "the worker to follow")
        left = {
            replica["allocation"]: replica["pid"]
            for replica in second.replicas("shop/web")
            if replica["node"] != "node-1"
        }
        assert left.items() <= pids.items()
        assert len(left) == 2

        second.wait(lambda: node_state(second, "node-1") == "unknown", "the other's last report to expire", 60)
        second.zlayer("node", "rm", "node-1", "--yes", "--force")
        other.join_with(cluster.token("--server", by=second), "--server", "--advertise", other.address)
        second.wait(lambda: member_states(second) == {"node-2": "votes", "node-4": "follows"}, "another server", 60)
        second.wait(lambda: len(second.addresses("shop/web")) == 3, "three replicas again", 60)
