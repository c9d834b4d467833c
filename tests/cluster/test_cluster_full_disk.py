"""A server whose disk is completely full."""

import sys

import pytest
from linearizability.disk import Disk
from rig.cluster import cluster_of
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


def test_a_full_disk_is_reported_by_every_status_command() -> None:
    with cluster_of(3) as cluster:
        first, second, _ = cluster.machines
        second.uninstall_words = ["--keep-data"]  # a mount point cannot be removed; it disappears with the namespace
        disk = Disk(second.space, second.data)
        try:
            cluster.start_servers(3)
            first.deploy(deployment("shop", web=service(replicas=3)))
            with disk.full():
                first.wait(lambda: "is full" in first.zlayer("node", "ls").stdout, "the node's report")
                assert "is full" in first.zlayer("node", "describe", "node-2").stdout
                assert "is full" in second.zlayer("status", check=False).stdout
                doctor = f"{sys.executable} -m zlayer doctor --data-dir {second.data} || true"
                assert "is full" in second.inside("sh", "-c", doctor)
                second.wait(lambda: "own copy" in second.api_checks(), "the end of its etcd to be noticed", 60)
                first.deploy(deployment("shop", web=service("echo:v1", 3, env={"A": "b"})))
                assert {replica["node"] for replica in first.replicas("shop/web")} == {"node-1", "node-3"}
            second.wait(lambda: not {"disk", "own copy"} & second.api_checks().keys(), "all to recover", 60)
        finally:
            disk._image.unlink(missing_ok=True)


def test_replicas_placed_before_a_full_disk_is_reported_start_on_other_nodes() -> None:
    with cluster_of(3) as cluster:
        first, second, _ = cluster.machines
        second.uninstall_words = ["--keep-data"]
        disk = Disk(second.space, second.data)
        try:
            cluster.start_servers(3)
            with disk.full():
                first.deploy(deployment("shop", web=service(replicas=6)))
                assert {replica["node"] for replica in first.replicas("shop/web")} == {"node-1", "node-3"}
        finally:
            disk._image.unlink(missing_ok=True)


def test_a_new_replica_that_has_its_image_and_fails_on_a_full_disk_starts_on_another_node() -> None:
    """The app waits until the disk is full, and then needs space."""
    script = "sleep 15; head -c 100000000 /dev/zero >/cache && rm /cache && exec httpd -f -p 8080"
    app = service("web:v1", 2, user="0", command={"entrypoint": ["sh", "-c", script]}, health={"start_grace": "1m"})
    with cluster_of(2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        worker.uninstall_words = ["--keep-data"]
        disk = Disk(worker.space, worker.data)
        try:
            cluster.start()
            file = str(server.spec_file(deployment("shop", web=app)))
            server.zlayer("deploy", "--detach", file)
            server.wait(lambda: len({one["node"] for one in server.replicas("shop/web") if one["pid"]}) == 2, "starts")
            with disk.full():
                server.zlayer("deploy", "--timeout", "100s", file)
                assert {one["node"] for one in server.replicas("shop/web") if one["is_ready"]} == {"node-1"}
        finally:
            disk._image.unlink(missing_ok=True)
