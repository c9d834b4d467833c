"""A followed repository on three servers."""

import shutil
from pathlib import Path

import pytest
from rig.cli.builder_node import usual_weight
from rig.cli.busybox_project import DOCKERFILE
from rig.cli.git_hosts import QUICK_POLLS, find_deploy_key, read_repo, ssh_host, wait_for_run
from rig.cluster import cluster_of

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

SLOW = f'{DOCKERFILE}RUN ["/bin/busybox", "sleep", "15"]\n'


def test_a_commit_goes_live_once_although_the_leader_loses_power_during_its_build(tmp_path: Path) -> None:
    with cluster_of(4) as cluster:
        *servers, builder = cluster.machines
        for machine in servers:
            machine.preparation = QUICK_POLLS
        cluster.start_servers(3)
        with ssh_host(tmp_path / "host", builder.space, builder.address) as host, usual_weight(builder.tag):
            name = next(one["name"] for one in servers[0].cluster_status()["servers"] if one["decides"])
            leader, other = sorted(servers, key=lambda machine: machine.name != name)[:2]
            other.zlayer("node", "label", builder.name, "builder=yes")
            shop = host.create("shop")
            shutil.copy("/usr/bin/busybox", shop.folder / "busybox")
            shop.push({"Dockerfile": DOCKERFILE, "www/index.html": "one"})
            host.allow(find_deploy_key(other.zlayer("repo", "add", shop.url, "--yes", check=False).stderr))
            other.zlayer("repo", "add", shop.url, timeout_s=300)

            second = shop.push({"Dockerfile": SLOW, "www/index.html": "two"})
            builder.wait(lambda: list((builder.data / "builds" / "work").iterdir()), "the build", 60)
            leader.switch_off()
            other.wait(lambda: read_repo(other, "shop").get("running") == second, "the commit to be deployed", 120)
            assert wait_for_run(other, "shop", second)["state"] == "up-to-date"
            assert other.get("/") == (200, b"two")
            assert [one["note"] for one in other.json("rollout", "history", "shop")].count(second) == 1

            for machine in servers:
                if machine is not leader:
                    machine.inside("mount", "--bind", "/dev/null", shutil.which("git"))
            other.wait(lambda: "lacks git" in other.zlayer("status", check=False).stdout, "the warning")
            assert "apt-get install -y git" in read_repo(other, "shop")["message"]
