"""A recovery on a server that people have prepared: with disks, a setup script, a fresh clone and copied files."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.data.postgres import write_postgres_image
from rig.earlier_release import ROOT, earlier_release
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

RELEASES = {
    "0.1.0": "d4f9d75b",
    "0.2.0": "4e13353f",
    "0.3.0": "53ff6525",
    "0.4.0": "811053a3",
    "0.5.0": "b7a8672b",
    "0.6.0": "a04b4e246",
}
MANUAL = {"schedule": "never", "proof": {"every": "never"}}


class Recovery:
    """The server `node`, its target and key, and the folder `srv` for bind mounts."""

    def __init__(self, node: Instance, program: Path = ROOT) -> None:
        """`program`: of the server that gets lost."""
        node.program = program
        self.node, self.srv, self.volumes = node, node.base / "srv", node.data / "volumes/shop"
        self._target, self._key = node.base / "offsite", node.base / "key"
        self._disks: list[Path] = []
        self.srv.mkdir()
        node.config.mkdir(exist_ok=True)
        with (node.config / "config.yaml").open("a") as settings:
            settings.write(f"\nallow_host_path: [{self.srv}]\n")
        node.start()
        node.add_target("offsite", str(self._target))
        self._key.write_text(node.zlayer("backup", "key").stdout)

    def lose_server(self) -> None:
        self.node.stop_server()
        self.node.uninstall()
        shutil.rmtree(self.srv)
        self.node.program = ROOT

    def mount_disk(self, folder: Path) -> None:
        self.shell(f"mkdir -p {folder} && mount -t tmpfs -o mode=755 disk {folder} && mkdir -m 700 {folder}/lost+found")
        self._disks.append(folder)

    def unmount_disks(self) -> None:
        while self._disks:
            self.node.inside("umount", "--lazy", str(self._disks.pop()))

    def shell(self, script: str) -> str:
        return self.node.inside("sh", "-c", script).strip()

    def restore_state(self, *more: str) -> str:
        options = ("--from", str(self._target), "--key-file", str(self._key), "--config-dir", str(self.node.config))
        restored = self.node.run_on_machine("backup", "restore", *options, *more, "--yes")
        assert restored.returncode == 0, restored.stderr
        self.node.start()
        return restored.stdout + restored.stderr

    def restore_all(self, code: int = 0) -> str:
        restored = self.node.zlayer("restore", "--all", check=False, timeout_s=300)
        print(restored.stderr, restored.stdout)
        assert restored.returncode == code
        return restored.stderr


@pytest.fixture
def recovery(instance: Instance) -> Iterator[Recovery]:
    recovery = Recovery(instance)
    yield recovery
    recovery.unmount_disks()


def read_advice(printed: str) -> list[str]:
    """Return the arguments of the command in the last line."""
    return [*re.fullmatch(r"  to restore it: zlayer (.*)", printed.splitlines()[-1])[1].split(), "--yes"]


def test_each_folder_is_filled_or_its_backup_is_named(recovery: Recovery) -> None:
    node, srv = recovery.node, recovery.srv
    folders = {name: srv / name for name in ("disk", "clone", "copied")}
    mounts = [{"host": str(folder), "target": f"/{name}"} for name, folder in folders.items()]
    recovery.shell(f"mkdir {' '.join(map(str, folders.values()))}")
    web = service("web:v1", volumes=[*mounts, {"name": "data", "target": "/data"}], backup=MANUAL)
    node.deploy(deployment("shop", web=web | {"update": {"min_healthy_time": "0s"}}))
    folders["data"] = recovery.volumes / "data"
    for folder in folders.values():
        recovery.shell(f"cd {folder} && mkdir -p 2026 && echo 1 >a && echo 2 >2026/b")
    node.zlayer("backup", "create", "shop/web")
    recovery.lose_server()
    recovery.mount_disk(folders["disk"])
    recovery.mount_disk(folders["data"])
    recovery.mount_disk(folders["clone"] / "2026")
    recovery.shell(f"cd {srv} && mkdir copied && touch clone/.gitkeep && echo newer >copied/a")

    assert f"bind mount {srv}/copied has files already" in recovery.restore_state()
    printed = recovery.restore_all(code=1)
    assert f"plan: bind mount {srv}/copied keeps its files" in printed
    found = {name: recovery.shell(f"cd {folder}; cat a 2026/b; true") for name, folder in folders.items()}
    assert found == {"disk": "1\n2", "clone": "1\n2", "data": "1\n2", "copied": "newer"}
    assert not node.replicas("shop/web")

    recovery.shell(f"echo new | tee {folders['data']}/a {folders['disk']}/a")
    restored = node.zlayer(*read_advice(printed), timeout_s=300)
    assert recovery.shell(f"cat {folders['data']}/a {folders['disk']}/a") == "new\nnew"
    assert re.search("only what the recovery had skipped: .*volume shop/data", restored.stdout)
    assert recovery.shell(f"cd {srv}/copied; cat a 2026/b .zlayer-former-*/a") == "1\n2\nnewer"
    assert node.try_get("/") == 200
    assert "warning" not in recovery.restore_all()


def sql(node: Instance, statement: str) -> str:
    return node.zlayer("exec", "shop/db", "--", "psql", "-qtAc", statement, check=False).stdout.strip()


@pytest.mark.long
@pytest.mark.parametrize("place", ["data", ".", "link"])
def test_a_database_comes_back_on_a_second_disk(recovery: Recovery, tmp_path: Path, place: str) -> None:
    node = recovery.node
    db = {
        "image": {"name": write_postgres_image(tmp_path / "image")},
        "env": {"PGDATA": "/data/db"},
        "volumes": [{"name": "data", "target": "/data"}],
        "health": {"interval": "1s", "start_grace": "2m", "check": {"type": "command", "command": ["pg_isready"]}},
        "update": {"min_healthy_time": "0s"},
        "backup": MANUAL,
    }
    web = service("web:v1", depends=[{"service": "db"}], update={"min_healthy_time": "0s"})
    node.deploy(deployment("shop", db=db, web=web))
    sql(node, "create table orders as select generate_series(1, 500)")
    node.zlayer("backup", "create", "shop/db")
    recovery.lose_server()
    if place == "link":
        recovery.mount_disk(recovery.srv)
        recovery.shell(f"mkdir -p {recovery.volumes} && ln -s {recovery.srv} {recovery.volumes}/data")
    else:
        recovery.mount_disk(recovery.volumes / place)

    assert "shop/db stays stopped" in recovery.restore_state()
    changed = node.zlayer("env", "set", "shop", "--service", "web", "LEVEL=debug", check=False, timeout_s=30)
    assert (changed.returncode, "zlayer restore --all" in changed.stderr) == (1, True), changed.stderr
    recovery.restore_all()
    assert sql(node, "select count(*) from orders") == "500"

    sql(node, "delete from orders where generate_series > 7")
    for options, rows in (((), "500"), (("--undo",), "7"), (("--undo",), "500")):
        node.zlayer("restore", "shop/db", *options, "--yes", timeout_s=300)
        assert sql(node, "select count(*) from orders") == rows
    assert set(recovery.shell(f"ls -A {recovery.volumes}/data/").split()) <= {"db", "lost+found"}


@pytest.mark.long
def test_the_files_of_a_rehearsal_on_a_second_disk_stop_the_recovery_until_they_are_moved(recovery: Recovery) -> None:
    node, folder = recovery.node, recovery.volumes / "data"
    node.deploy(deployment("shop", web=service("web:v1", volumes=[{"name": "data", "target": "/data"}], backup=MANUAL)))
    recovery.shell(f"echo production >{folder}/note")
    node.zlayer("backup", "create", "shop/web")
    recovery.lose_server()
    recovery.mount_disk(folder)
    recovery.restore_state("--rehearsal")
    recovery.restore_all()
    recovery.shell(f"echo rehearsal >{folder}/note")
    node.stop_server()
    recovery.restore_state()
    assert f"move everything but lost+found out of {folder}, and repeat this" in recovery.restore_all(code=1)
    recovery.shell(f"mv {folder}/note {node.base}")
    recovery.restore_all()
    assert recovery.shell(f"cat {folder}/note") == "production"


@pytest.mark.long
def test_a_disk_inside_a_volume_stops_the_recovery_until_it_is_mounted_at_the_volume(recovery: Recovery) -> None:
    node, folder = recovery.node, recovery.volumes / "data"
    node.deploy(deployment("shop", web=service("web:v1", volumes=[{"name": "data", "target": "/data"}], backup=MANUAL)))
    recovery.shell(f"mkdir {folder}/inner && echo paid >{folder}/inner/note")
    node.zlayer("backup", "create", "shop/web")
    recovery.lose_server()
    recovery.mount_disk(folder / "inner")
    recovery.restore_state()
    assert f"mount it at {folder} instead" in recovery.restore_all(code=1)
    recovery.unmount_disks()
    recovery.mount_disk(folder)
    node.wait(lambda: [one["activity"] for one in node.json("volume", "ls")] == [""], "the end of the failed restore")
    recovery.restore_all()
    assert recovery.shell(f"cat {folder}/inner/note") == "paid"


@pytest.mark.long
def test_a_restore_on_the_same_machine_stops_no_service_whose_folders_were_always_empty(recovery: Recovery) -> None:
    recovery.shell(f"cd {recovery.srv} && mkdir empty clone && echo '*' >clone/.gitignore")
    mounts = [{"host": str(recovery.srv / name), "target": f"/{name}"} for name in ("empty", "clone")]
    web = service("web:v1", volumes=[*mounts, {"name": "data", "target": "/data"}], backup=MANUAL)
    node = recovery.node
    node.deploy(deployment("shop", web=web))
    node.zlayer("backup", "create", "shop/web")
    node.zlayer("backup", "create")
    node.wait(lambda: len(list((node.base / "offsite/@cluster/snapshots").iterdir())) > 1, "the copy of the state")
    node.stop_server()
    assert "stays stopped" not in recovery.restore_state()
    assert "warning" not in recovery.restore_all()
    assert node.try_get("/") == 200


@pytest.mark.long
@pytest.mark.timeout(1500)
@pytest.mark.parametrize("release", RELEASES)
def test_the_state_and_the_backups_of_an_earlier_release_recover(
    instance: Instance, tmp_path: Path, release: str
) -> None:
    node, recovery = instance, Recovery(instance, earlier_release(tmp_path / "release", RELEASES[release]))
    folders = [recovery.volumes / "data"]
    mounts = [{"name": "data", "target": "/data"}]
    if release != "0.1.0":  # its backups have no bind mounts
        folders.append(recovery.srv)
        mounts.append({"host": str(recovery.srv), "target": "/media"})
    node.deploy(deployment("shop", web=service("web:v1", volumes=mounts, backup={"schedule": "never"})))
    for folder in folders:
        (folder / "note").write_text("paid")
    node.zlayer("backup", "create", "shop/web")
    states = node.base / "offsite/@cluster/snapshots"
    before = set(states.iterdir())
    node.zlayer("backup", "create")
    node.wait(lambda: set(states.iterdir()) - before, "the copy of the state", 120)
    recovery.lose_server()
    for folder in folders:
        (folder / "lost+found").mkdir(parents=True)
    recovery.restore_state()
    recovery.restore_all()
    assert ({(folder / "note").read_text() for folder in folders}, node.try_get("/")) == ({"paid"}, 200)
