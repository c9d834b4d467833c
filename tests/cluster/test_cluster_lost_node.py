"""A worker that stops reporting, with the default timeouts. Its containers keep running, as behind a broken link."""

import pytest
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, service
from rig.steady_load import steady_load

from zlayer.base import system_calls

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def replica_nodes(server: Machine, name: str) -> list[str]:
    """Return the node numbers of the ready replicas; the server is 1."""
    return sorted(address.split(".")[2] for address in server.addresses(name))


def test_replicas_of_a_lost_node_are_replaced_and_a_singleton_only_after_it_stopped_there() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, (worker,) = cluster.server, cluster.workers
        server.zlayer("node", "cordon")
        one = service(endpoints=[], health={}, placement={"singleton": True})
        server.deploy(deployment("only", one=one))
        server.zlayer("node", "undrain")
        server.deploy(deployment("shop", web=service(replicas=4)))
        assert (replica_nodes(server, "only/one"), set(replica_nodes(server, "shop/web"))) == (["2"], {"1", "2"})
        pid = next(replica["pid"] for replica in server.replicas("only/one"))
        held = system_calls.pidfd_open(pid)
        with steady_load(server, 30) as load:
            worker.kill_server()
            server.wait(lambda: replica_nodes(server, "shop/web") == ["1"] * 4, "the others to be replaced", 60)
            assert replica_nodes(server, "only/one") == []
            system_calls.pidfd_send_signal(held, 0)  # the process still exists
            server.wait(lambda: replica_nodes(server, "only/one") == ["1"], "the singleton to start on the server", 150)
            with pytest.raises(ProcessLookupError):
                system_calls.pidfd_send_signal(held, 0)
        assert load.failed == 0
        worker.start()
        worker.wait(lambda: not list((worker.run / "containers").iterdir()), "the replaced ones to end")
        assert replica_nodes(server, "shop/web") == ["1"] * 4


def test_the_watcher_of_the_fence_learns_of_a_new_singleton_without_waiting_for_the_timer() -> None:
    with cluster_of(2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        worker.preparation = "from zlayer.node.agent.fence import Fence\n"
        worker.preparation += "Fence.check_interval_s = property(lambda _: 3600.0, lambda *_: None)"
        cluster.start()
        server.zlayer("node", "cordon")
        server.deploy(deployment("only", one=service(endpoints=[], health={}, placement={"singleton": True})))
        pid, watched = server.replicas("only/one")[0]["pid"], worker.run / "fence.json"
        worker.wait(lambda: watched.exists() and f"[{pid}," in watched.read_text(), "the watcher's list", 5)
