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
            first.wait(lambda: first.cluster_status()["may_fail"] == 1, "three to vote")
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
            first.wait(lambda: first.cluster_status()["may_fail"] == 1, "three to vote")
            with disk.full():
                first.deploy(deployment("shop", web=service(replicas=6)))
                assert {replica["node"] for replica in first.replicas("shop/web")} == {"node-1", "node-3"}
        finally:
            disk._image.unlink(missing_ok=True)
