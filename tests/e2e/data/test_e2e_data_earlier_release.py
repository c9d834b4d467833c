"""A backup of data that an earlier release made is restored by this one."""

from pathlib import Path

import pytest
from rig.data.postgres import write_postgres_image
from rig.earlier_release import ROOT, earlier_release
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1500)]


def test_a_dump_without_files_leaves_the_present_files_in_place(instance: Instance, tmp_path: Path) -> None:
    node = instance
    (tmp_path / "release").mkdir()
    node.program = earlier_release(tmp_path / "release", "d4f9d75b")
    node.start()
    db = {
        "image": {"name": write_postgres_image(tmp_path / "image")},
        "volumes": [{"name": "data", "target": "/data"}],
        "health": {"interval": "1s", "check": {"type": "command", "command": ["pg_isready"]}},
        "backup": {"schedule": "never"},
    }
    node.deploy(deployment("shop", db=db))

    def sql(text: str) -> str:
        return node.zlayer("exec", "shop/db", "--", "psql", "-qtAc", text).stdout.strip()

    sql("create table orders as select 7 as n")
    node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "shop/db")
    node.stop_server()
    node.program = ROOT
    node.start()
    assert node.json("backup", "ls", "shop/db")[0]["files"] == []

    sql("drop table orders")
    invoice = node.data / "volumes/shop/data/invoice.pdf"
    invoice.write_text("paid")
    node.zlayer("restore", "shop/db", "--yes", timeout_s=600)
    assert (sql("select n from orders"), invoice.read_text()) == ("7", "paid")


@pytest.mark.parametrize("commit", ["d4f9d75b", "4e13353f"])
def test_a_service_with_a_host_folder_is_restored_after_an_upgrade(
    instance: Instance, tmp_path: Path, commit: str
) -> None:
    node, folder = instance, instance.base / "srv/media"
    folder.mkdir(parents=True)
    (tmp_path / "release").mkdir()
    node.program = earlier_release(tmp_path / "release", commit)
    node.extra += ["--allow-host-path", str(folder.parent)]
    node.start()
    mounts = [{"name": "config", "target": "/config"}, {"host": str(folder), "target": "/media"}]
    node.deploy(deployment("films", app=service(volumes=mounts, backup={"schedule": "never"})))
    notes = [node.data / "volumes/films/config/note", folder / "note"]

    def write(text: str) -> None:
        for note in notes:
            note.write_text(text)

    write("saved")
    node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "films/app")
    write("former")
    node.zlayer("restore", "films/app", "--yes")
    (before,) = node.replicas("films/app")
    node.stop_server()
    node.program = ROOT
    node.start()
    node.zlayer("backup", "verify", "films/app")
    assert node.replicas("films/app")[0]["pid"] == before["pid"]
    node.zlayer("restore", "films/app", "--undo", "--yes")
    assert [note.read_text() for note in notes] == ["former", "former"]
    assert f"unchanged host folders: {folder}" in node.zlayer("restore", "films/app", "--yes").stdout
    assert [note.read_text() for note in notes] == ["saved", "former"]
    notes[1].unlink()
    node.zlayer("restore", "films/app", "--yes")
    assert [note.read_text() for note in folder.iterdir()] == (["saved"] if commit == "4e13353f" else [])
