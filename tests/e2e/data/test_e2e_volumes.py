"""Volumes from the deployment file to the program; `uninstall` removes them at the end."""

import subprocess
from pathlib import Path

import pytest
from rig.data.database import USER, check_data_survives_crashes, declared_volume_folders, spec, write_image
from rig.instance import Instance

pytestmark = pytest.mark.root

SPEC = """\
version: v1
deployment: lab
services:
  db:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    command: {entrypoint: [sh, -c, "exec sleep 1000"]}
    update: {min_healthy_time: 0s, healthy_deadline: 15s}
    stop: {grace: 0s, drain: 0s}
    volumes: [{name: data, target: /data, size: 8Mi}]
"""


def test_a_volume_has_the_declared_size(shared: Instance) -> None:
    shared.deploy(SPEC)
    fill = "dd if=/dev/zero of=/data/big bs=1M count=12; ls /data"
    done = shared.zlayer("exec", "lab/db", "--", "sh", "-c", fill)
    assert "No space left" in done.stderr
    assert done.stdout == "big\n"  # and no lost+found


WRITER = """\
version: v1
deployment: pen
services:
  log:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    command: {entrypoint: [sh, -c, "while :; do echo >> /data/a; echo >> /data/b; done"]}
    update: {min_healthy_time: 0s, healthy_deadline: 15s}
    stop: {grace: 0s, drain: 0s}
    volumes: [{name: pages, target: /data}]
"""


def test_a_backup_of_a_writing_service_is_consistent_and_can_be_restored(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(WRITER)
    shared.zlayer("exec", "-u", "1234:5", "-w", "/tmp", "pen/log", "--", "sh", "-c", "id -u > /tmp/who")
    assert shared.zlayer("exec", "pen/log", "--", "stat", "-c", "%u:%g", "/tmp/who").stdout == "1234:5\n"
    file = tmp_path / "pages.tar.zst"
    with file.open("wb") as written:
        subprocess.run([*shared.command(), "volume", "backup", "--freeze", "pen/pages"], stdout=written, check=True)
    first, second = (
        len(subprocess.run(["tar", "--zstd", "-xOf", file, name], capture_output=True, check=True).stdout)
        for name in ("./a", "./b")
    )
    assert first - second in (0, 1)  # the service was paused, at most between two writes
    assert first > 0
    place = shared.data / "volumes/pen/pages/a"
    shared.wait(lambda: place.stat().st_size > first, "the service to resume")
    refused = shared.zlayer("volume", "restore", "--replace", "pen/pages", str(file), check=False)
    assert "pen.log.1 may write to it" in refused.stderr
    shared.zlayer("stop", "pen")
    shared.zlayer("volume", "restore", "--replace", "pen/pages", str(file))
    assert place.stat().st_size == first
    shared.zlayer("start", "pen")
    assert "frozen" not in shared.zlayer("status", "pen").stdout
    shared.zlayer("down", "pen")
    shared.zlayer("volume", "rm", "--yes", "pen/pages")
    assert not (shared.data / "volumes/pen").exists()


@pytest.fixture(scope="module")
def database(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_image(tmp_path_factory.mktemp("image") / "database")


def test_data_in_a_volume_of_the_image_survives_a_crash(shared: Instance, database: Path) -> None:
    check_data_survives_crashes(shared, database)


def test_a_canary_has_the_data_of_the_replica_that_it_replaces(shared: Instance, database: Path) -> None:
    for edition in (1, 2):
        text = spec(database, "try", edition=edition).replace("replicas: 1", "replicas: 2")
        shared.deploy(text.replace("strategy: recreate", "canary: {weight: 10%, hold: 1s}"))
    kinds = [one["kind"] for one in shared.json("events", "try/db")]
    assert kinds.index("canary") < kinds.index("canary-passed")
    for number in (1, 2):
        assert shared.zlayer("logs", f"try/db/{number}").stdout.endswith("first\nrows\nold rows\n")
    names = [one for one in shared.zlayer("volume", "ls", "-o", "name").stdout.split() if one.startswith("try/")]
    assert names == ["try/@db/1", "try/@db/2"]
    assert "zlayer cp" in shared.zlayer("volume", "backup", "-o", "x", names[0], check=False).stderr


@pytest.mark.long
def test_folders_deeper_than_the_longest_path_are_removed(shared: Instance, database: Path) -> None:
    shared.deploy(spec(database, "deep"))
    nest = "i=0; while [ $i -lt 1100 ]; do mkdir d && cd d; i=$((i+1)); done"
    shared.zlayer("exec", "deep/db", "--", "sh", "-c", f"cd /var/lib/db; {nest}; cd /tmp; {nest}")
    shared.zlayer("down", "deep")
    shared.wait(lambda: not declared_volume_folders(shared), "nothing to be left")
    assert list((shared.data / "writable").iterdir()) == []


@pytest.mark.parametrize("more", ["", ", size: 16Mi", ", per_replica: true"])
def test_a_new_volume_contains_the_images_files_with_their_owner(shared: Instance, database: Path, more: str) -> None:
    name = f"fill{len(more)}"
    mounted = f"{{name: store, target: /var/lib/db{more}}}"
    done = shared.deploy(spec(database, name, volumes=mounted))
    assert "stores data in" not in done.stderr
    assert shared.zlayer("logs", f"{name}/db").stdout.splitlines()[0] == "first"
    owner_and_mode = shared.zlayer("exec", f"{name}/db", "--", "stat", "-c", "%u:%a", "/var/lib/db").stdout
    assert owner_and_mode == f"{USER}:750\n"
    shared.deploy(spec(database, name, volumes=mounted, edition=2))
    assert "old rows" in shared.zlayer("logs", f"{name}/db").stdout
    assert declared_volume_folders(shared) == []


@pytest.mark.long
def test_volumes_work_in_a_user_namespace_and_after_a_reboot(instance: Instance, database: Path) -> None:
    instance.extra = ["--userns", "auto"]
    instance.start()
    check_data_survives_crashes(instance, database)
    instance.deploy(spec(database))
    instance.stop_server()
    instance.simulate_reboot()
    instance.start()
    instance.wait(lambda: "old rows" in instance.zlayer("logs", "base/db").stdout, "it to find its data")


def test_a_service_waits_for_a_late_disk(instance: Instance, database: Path) -> None:
    disk = instance.base / "disk"
    disk.mkdir()
    instance.inside("mount", "-t", "tmpfs", "-o", f"uid={USER}", "disk", str(disk))
    instance.extra = ["--allow-host-path", str(disk)]
    instance.start()
    instance.deploy(spec(database, volumes=f"{{host: {disk}, target: /var/lib/db}}"))
    instance.zlayer("stop", "base/db")
    instance.inside("umount", str(disk))
    done = instance.zlayer("scale", "base/db", "1", check=False)
    assert done.returncode == 1
    assert "no disk is mounted there now" in done.stderr
    assert "waiting for the disk" in instance.zlayer("status", "base", check=False).stdout
    assert list(disk.iterdir()) == []
    instance.inside("mount", "-t", "tmpfs", "-o", f"uid={USER}", "disk", str(disk))
    instance.wait(lambda: instance.replicas("base/db")[0]["is_ready"], "it to start by itself")
