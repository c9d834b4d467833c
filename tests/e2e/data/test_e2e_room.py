"""On a small ext4 disk and with little memory, zlayer's own work yields, and a full disk can be repaired."""

import os
import subprocess
import time
from pathlib import Path

import pytest
from rig.cli.builder_node import DOCKERFILE, usual_weight, write_project
from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.node.image_rig import build
from rig.small_machine import memory_limit, use_small_disk
from rig.specs import deployment, service

from zlayer.data.standby.standby_core import prepare_command, read_replication, watch_command

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

FILES = [{"name": "files", "target": "/files"}]
# As root, these also take the blocks that ext4 keeps for root. The second dd takes what the first one has left.
FILL = {
    "bytes": "dd if=/dev/zero of={0}/big bs=1M; sync; dd if=/dev/zero of={0}/rest bs=1k; sync; true",
    "inodes": "mkdir {0}/many; n=0; while echo -n >{0}/many/$n; do n=$((n + 1)); done; true",
}


def start_on_small_disk(node: Instance, size_mib: int = 256) -> None:
    use_small_disk(node, size_mib)
    node.start()


def free_mib(node: Instance) -> int:
    return int(node.inside("df", "-m", "--output=avail", str(node.data)).split()[-1])


def spare_bytes(node: Instance) -> int:
    return int(node.inside("sh", "-c", f"stat -c %s {node.data}/spare/bytes 2>/dev/null || echo 0"))


def machine(node: Instance) -> dict:
    return node.json("node", "describe", "node-1")["node"]["usage"]


@pytest.mark.parametrize("lacking", ["bytes", pytest.param("inodes", marks=pytest.mark.long)])
def test_a_restart_frees_a_disk_that_a_container_has_filled(instance: Instance, lacking: str) -> None:
    start_on_small_disk(instance)
    instance.deploy(deployment("shop", web=service("web:v1")))
    instance.zlayer("exec", "shop/web", "--", "sh", "-c", FILL[lacking].format("/tmp"))
    instance.wait(lambda: "is full" in instance.zlayer("node", "ls").stdout, "the node's report")
    instance.zlayer("restart", "shop/web")
    instance.wait(lambda: "is full" not in instance.zlayer("node", "ls").stdout, "free space")
    assert instance.get("/")[0] == 200


@pytest.mark.long
def test_a_restart_works_while_the_container_takes_each_free_block(instance: Instance) -> None:
    start_on_small_disk(instance)
    writer = (
        "until test -e /tmp/rest; do sleep 0.2; done; while :; do seq 5000 >>/tmp/log; sleep 0.05; done 2>/dev/null"
    )
    command = {"entrypoint": ["sh", "-c", f"({writer}) & exec httpd -f -p 8080"]}
    instance.deploy(deployment("shop", web=service("web:v1", command=command)))
    instance.zlayer("exec", "shop/web", "--", "sh", "-c", FILL["bytes"].format("/tmp"))
    instance.wait(lambda: "is full" in instance.zlayer("node", "ls").stdout, "the node's report")
    instance.zlayer("restart", "shop/web")
    instance.wait(lambda: "is full" not in instance.zlayer("node", "ls").stdout, "free space")


@pytest.mark.long
@pytest.mark.parametrize("lacking", FILL)
def test_sites_start_after_a_boot_with_a_full_disk_and_can_be_removed(instance: Instance, lacking: str) -> None:
    start_on_small_disk(instance)
    instance.deploy(deployment("shop", web=service("web:v1", volumes=FILES)))
    instance.zlayer("exec", "shop/web", "--", "sh", "-c", FILL[lacking].format("/files"))
    instance.wait(lambda: machine(instance)["disk_users"], "the largest users", 60)
    assert machine(instance)["disk_users"][0][0] == "shop/web"
    held_bytes = spare_bytes(instance)
    instance.stop_server()
    # The rig's reboot would unmount the disk, which a real one mounts again
    instance.inside("sh", "-ec", f"mkdir -p /run/zt-kept; mount --bind {instance.data} /run/zt-kept")
    instance.simulate_reboot()
    instance.inside("sh", "-ec", f"mount --move /run/zt-kept {instance.data}; rmdir /run/zt-kept")
    instance.inside("sh", "-c", f"exec 2>/dev/null; {FILL[lacking].format(instance.data / 'volumes/shop/files/..')}")
    instance.start()
    instance.wait(lambda: instance.try_get("/") == 200, "the site", 60)
    instance.zlayer("restart", "shop/web")
    assert "volume release" not in instance.zlayer("why", "shop/web", check=False).stdout
    instance.zlayer("down", "shop")
    instance.zlayer("volume", "rm", "shop/files", "--yes")
    instance.wait(lambda: spare_bytes(instance) >= held_bytes, "the spare space to be taken back", 90)


@pytest.mark.long
def test_a_node_whose_store_cannot_write_does_not_count_as_lost(instance: Instance) -> None:
    start_on_small_disk(instance)
    instance.deploy(deployment("shop", web=service("web:v1", volumes=FILES)))
    instance.inside("sh", "-c", f"rm -r {instance.data}/spare; exec 2>/dev/null; {FILL['bytes'].format(instance.data)}")
    first_at = time.monotonic()

    def has_outlasted_its_lease() -> bool:
        node = instance.json("node", "describe", "node-1")["node"]
        assert node["state"] == "ready"
        return time.monotonic() > first_at + 40

    instance.wait(has_outlasted_its_lease, "four leases", 60)


@pytest.mark.long
def test_a_volume_with_a_size_is_reported_when_it_is_full(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1", volumes=[FILES[0] | {"size": "16Mi"}])))
    instance.zlayer("exec", "shop/web", "--", "sh", "-c", FILL["bytes"].format("/files"))
    found = instance.wait(lambda: machine(instance)["full_volumes"], "the report", 60)
    assert found == [["shop", "web", "the volume files is full: 0 MiB are free"]]
    instance.zlayer("exec", "shop/web", "--", "rm", "/files/big")
    instance.wait(lambda: not machine(instance)["full_volumes"], "the end of the report", 60)


@pytest.mark.long
def test_a_proof_without_room_is_put_off_and_a_restore_uses_the_reserve(instance: Instance) -> None:
    start_on_small_disk(instance)
    instance.add_target("nas", str(instance.base / "nas"))
    instance.deploy(deployment("shop", web=service("web:v1", volumes=FILES, backup={"schedule": "never"})))
    instance.zlayer("exec", "shop/web", "--", "dd", "if=/dev/urandom", "of=/files/one", "bs=1M", "count=30")
    instance.zlayer("backup", "create", "shop/web")
    instance.zlayer("backup", "verify", "shop/web")
    good = instance.json("backup", "ls", "shop/web")[0]["proof"]

    limit = memory_limit(instance)
    before = limit.read_text()
    limit.write_text(str(50 << 20))
    assert "MiB of memory" in instance.zlayer("backup", "verify", "shop/web", check=False).stderr
    limit.write_text(before)

    instance.inside("fallocate", "-l", f"{free_mib(instance) - 37}M", f"{instance.data}/other")
    refused = instance.zlayer("backup", "verify", "shop/web", check=False).stderr
    assert "was not tested" in refused
    assert "it needs about 3" in refused
    assert instance.json("backup", "ls", "shop/web")[0]["proof"] == good
    assert "the test could not run" in instance.zlayer("events", "shop").stdout
    instance.zlayer("restore", "shop/web", "--beside")


@pytest.mark.long
def test_a_build_and_a_push_stop_at_the_reserve_and_leave_nothing(instance: Instance, tmp_path: Path) -> None:
    start_on_small_disk(instance)
    instance.zlayer("node", "label", "node-1", "builder=yes")
    shop, before_mib = write_project(tmp_path / "shop"), free_mib(instance)
    endless = "while /bin/busybox dd if=/dev/urandom bs=1M count=1 status=none >>/big; do :; done"
    (shop / "Dockerfile").write_text(f'{DOCKERFILE}RUN ["/bin/busybox", "sh", "-c", "{endless}"]\n')
    with usual_weight(instance.tag):
        failed = instance.zlayer("ship", str(shop), "--builder", "node-1", check=False, timeout_s=200)
    assert "the build was not done: it needs more than" in failed.stderr
    # The layer is small, and its files are not
    entries = [build.Entry(f"files/{number}", os.urandom(1 << 10) * (4 << 10)) for number in range(80)]
    build.write_layout(tmp_path / "image", [build.Image("v1", (build.make_layer(entries, 1),), {"Cmd": ["a"]})])
    failed = instance.zlayer("push", str(tmp_path / "image"), "zlayer.local/shop/big:1", "--tag", "v1", check=False)
    assert "storing the image was not done: it needs more than" in failed.stderr
    instance.wait(lambda: free_mib(instance) > before_mib - 15, "the files of both to be removed")


@pytest.mark.long
@pytest.mark.parametrize(("layer_count", "work"), [(2, "storing the image"), (9, "the push")])
def test_a_refused_push_leaves_room_for_a_smaller_one(
    instance: Instance, tmp_path: Path, layer_count: int, work: str
) -> None:
    def push(name: str, count: int) -> subprocess.CompletedProcess[str]:
        layers = tuple(build.make_layer([build.Entry("file", os.urandom(16 << 20))], 1) for _ in range(count))
        build.write_layout(tmp_path / name, [build.Image("v1", layers, {"Cmd": ["a"]})])
        return instance.zlayer("push", str(tmp_path / name), f"{name}:1", "--tag", "v1", check=False)

    start_on_small_disk(instance)
    instance.inside("fallocate", "-l", f"{free_mib(instance) - 66}M", f"{instance.data}/other")
    assert f"{work} was not done" in push("large", layer_count).stderr
    smaller = push("small", 1)
    assert smaller.returncode == 0, smaller.stderr


@pytest.mark.long
def test_a_slot_without_a_client_never_fills_the_disk(instance: Instance) -> None:
    start_on_small_disk(instance, 600)
    image, volumes = write_postgres_image(instance.base / "image"), [{"name": "data", "target": "/data"}]
    instance.deploy(deployment("shop", db={"image": {"name": image}, "volumes": volumes}))

    def run(*argv: str, check: bool = True) -> str:
        return instance.zlayer("exec", "shop/db", "--", *argv, check=check).stdout.strip()

    def limit_mib() -> int:
        return int(run("psql", "-qtAc", "select setting from pg_settings where name = 'max_slot_wal_keep_size'"))

    instance.wait(lambda: run("psql", "-qtAc", "select 1", check=False), "the database", 60)
    run(*prepare_command())
    assert 0 < limit_mib() <= free_mib(instance) // 4 + 1
    run("psql", "-qtAc", "select pg_create_physical_replication_slot('zlayer_standby', true)")
    for _ in range(3):
        run("psql", "-qtAc", "select pg_logical_emit_message(true, 'a', 'b'), pg_switch_wal()")
    assert not read_replication(run(*watch_command())).is_lost
    instance.inside("fallocate", "-l", f"{free_mib(instance) - 50}M", f"{instance.data}/other")
    assert read_replication(run(*watch_command())).is_lost
    assert limit_mib() < 40
    run("psql", "-qtAc", "alter system set max_slot_wal_keep_size = 999", "-c", "select pg_reload_conf()")
    run(*watch_command())
    assert limit_mib() == 999


def test_the_kernel_kills_apps_before_services_with_data(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1"), db=service("web:v1", endpoints=[], volumes=FILES)))
    scores = [Path(f"/proc/{instance.replicas(f'shop/{name}')[0]['pid']}/oom_score_adj") for name in ("web", "db")]
    own = max(0, int(Path("/proc/self/oom_score_adj").read_text()))
    assert [int(score.read_text()) for score in scores] == [max(own, 200), own]
    assert int(instance.zlayer("exec", "shop/web", "--", "cat", "/proc/self/oom_score_adj").stdout) == max(own, 200)


@pytest.mark.long
@pytest.mark.parametrize("victim", ["another app", "the copy"])
def test_a_failed_proof_is_blamed_on_memory_only_after_a_kill_in_its_copy(instance: Instance, victim: str) -> None:
    """The kernel kills only a child, and its container keeps running."""
    hog, small = "dd if=/dev/zero of=/dev/null bs=1200M count=1", {"memory": "32Mi"}  # a copy may use 1 GiB
    instance.start()
    instance.add_target("nas", str(instance.base / "nas"))
    broken = hog if victim == "the copy" else "true"
    command = {"args": ["sh", "-c", f"if test -e /files/broken; then {broken}; sleep 600; fi; httpd -f -p 8080"]}
    more = {"volumes": FILES, "resources": small, "update": {"min_healthy_time": "0s", "healthy_deadline": "10s"}}
    instance.deploy(deployment("shop", web=service("web:v1", command=command, backup={"schedule": "never"}, **more)))
    instance.zlayer("exec", "--user", "0", "shop/web", "--", "touch", "/files/broken")
    instance.zlayer("backup", "create", "shop/web")
    if victim == "another app":
        loop = {"args": ["sh", "-c", f"httpd -p 8080; while sleep 1; do {hog}; done"]}
        instance.deploy(deployment("blog", web=service("web:v1", command=loop, resources=small, endpoints=[])))
    result = instance.zlayer("backup", "verify", "shop/web", check=False)
    assert result.returncode != 0
    assert ("it needs more memory" in result.stderr) == (victim == "the copy"), result.stderr
