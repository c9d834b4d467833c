"""Operators get one message about a lost node with its services, and one when it is back."""

import pytest
from rig.cluster import Machine, cluster_of
from rig.observability.receivers import WebReceiver, with_limits
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]

PORT = 9876
SERVICES = 8


QUICK = {"check_s": 0.5, "group_s": 3.0, "service_after_s": 6.0, "service_absent_s": 2.0, "node_absent_s": 3.0}


def test_a_lost_node_with_many_services_is_two_messages() -> None:
    with cluster_of(2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        channel = server.space.socket()
        channel.bind(("127.0.0.1", PORT))
        with WebReceiver(channel) as hook:
            server.preparation = with_limits(**QUICK, node_after_s=3.0)
            cluster.start()
            server.zlayer("node", "cordon")
            data = [{"name": "data", "target": "/data"}]  # keeps the services on their node
            names = [f"s{number}" for number in range(SERVICES)]
            server.deploy(
                deployment(
                    "shop",
                    **{
                        name: service(endpoints=[], health={}, volumes=data, backup={"schedule": "never"})
                        for name in names
                    },
                )
            )
            server.zlayer("notify", "add", "hook", f"http://127.0.0.1:{PORT}/")
            worker.kill_server()
            server.wait(lambda: hook.messages, "the message about the node", 60)
            server.wait(lambda: server.node_states()[worker.name] == "lost", "the node to be lost", 60)
            (message,) = hook.messages
            assert message["title"] == f"node {worker.name} does not report"
            assert message["problems"][0]["services"] == [f"shop/{name}" for name in names]
            worker.start()
            server.wait(lambda: len(hook.messages) > 1, "the message that the node is back", 60)
            server.wait(lambda: server.metric("zlayer_notify_problems") == 0, "all problems to be solved", 60)
            assert [message["title"] for message in hook.messages[1:]] == [f"node {worker.name} reports again"]


def test_the_next_leader_sends_what_the_lost_one_did_not() -> None:
    health = {"interval": "200ms", "retries": 2, "check": {"type": "http", "url": "http://echo:8080/health"}}
    with cluster_of(3) as cluster:
        first, second, third = cluster.machines
        channel = third.space.socket()
        channel.bind((third.address, PORT))
        with WebReceiver(channel) as hook:
            # Nodes keep their real delay: until its lease ends, a lost server looks like one with outdated routing
            for machine in cluster.machines:
                machine.preparation = with_limits(**QUICK)
            cluster.start_servers(3)
            leader = next(machine for machine in (first, second, third) if machine.name == _leader(first))
            others = [machine for machine in cluster.machines if machine is not leader]
            first.zlayer("node", "cordon", leader.name)
            first.deploy(deployment("shop", echo=service(health=health)))
            first.zlayer("notify", "add", "hook", f"http://{third.address}:{PORT}/")
            (replica,) = first.replicas("shop/echo")
            host = next(machine for machine in others if machine.name == replica["node"])
            assert host.ask("/health?status=503", method="POST", address=replica["address4"]).status == 200
            leader.wait(lambda: leader.metric("zlayer_notify_problems"), "the problem to be stored")
            leader.switch_off()
            assert hook.messages == []

            def reported() -> list[str]:
                return [problem["id"] for message in hook.messages for problem in message["problems"]]

            others[0].wait(lambda: "service/shop/echo" in reported(), "the message of the next leader", 60)
            others[0].wait(lambda: f"node/{leader.name}" in reported(), "the message about the lost leader", 120)
            assert sorted(reported()) == sorted({"service/shop/echo", f"node/{leader.name}"})
            assert {message["node"] for message in hook.messages} <= {machine.name for machine in others}


def _leader(server: Machine) -> str:
    return next(node["name"] for node in server.json("node", "ls") if node["is_leader"])
