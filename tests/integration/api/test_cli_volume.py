"""`zlayer volume` against a real API, with real folders and fake containers."""

from pathlib import Path

import pytest
from rig.control.control_plane import NODE, ControlPlane, serving, shop

from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.model.storage.volumes import VolumeRecord

pytestmark = pytest.mark.root
DATA = "    volumes: [{name: data, target: /data}]\n    scale:"


def shop_with_volume() -> str:
    return shop(replicas=1).replace("    scale:", DATA)


def folder_of(api: ControlPlane) -> Path:
    """Create the volume's folder as the node does."""
    folder = api.paths.volumes / "shop" / "data"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "note").write_text("first")
    return folder


async def test_a_volume_is_listed_copied_replaced_and_removed(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop_with_volume())
        folder = folder_of(api)
        listed = await api.zlayer("volume", "ls")
        assert listed.out.splitlines()[1].split()[:2] == ["shop/data", "node-1"]
        assert "shop/web/1" in listed.out
        shown = await api.zlayer("volume", "describe", "shop/data")
        for words in (str(folder), "shop/web", "shop/web/1"):
            assert words in shown.out
        file = tmp_path / "data.tar.zst"
        done = await api.zlayer("volume", "backup", "shop/data", "-o", str(file))
        assert done.code == 0, done
        assert len(api.held) == 1
        assert (await api.zlayer("volume", "backup", "--freeze", "shop/data", "-o", str(file))).code == 0
        for words in (("rm", "--yes"), ("restore", "--replace")):
            refused = await api.zlayer("volume", *words, "shop/data", stdin=file.read_bytes())
            assert refused.code == 1
            assert "shop.web.1 may write to it" in refused.err
            assert "zlayer stop" in refused.err
        assert (await api.zlayer("stop", "shop/web")).code == 0
        (folder / "note").write_text("second")
        refused = await api.zlayer("volume", "restore", "shop/data", str(file))
        assert (refused.code, "--replace" in refused.err) == (1, True), refused
        assert (await api.zlayer("volume", "restore", "--replace", "shop/data", str(file))).code == 0
        assert (folder / "note").read_text() == "first"
        assert (await api.zlayer("volume", "restore", "shop/new", stdin=file.read_bytes())).code == 0
        assert (api.paths.volumes / "shop" / "new" / "note").read_text() == "first"
        refused = await api.zlayer("volume", "rm", "--yes", "shop/data")
        assert (refused.code, "--force" in refused.err) == (1, True), refused
        done = await api.zlayer("volume", "rm", "--yes", "--force", "shop/data", "shop/new")
        assert (done.code, list(api.paths.volumes.iterdir())) == (0, []), done
        assert (await api.zlayer("volume", "ls", "-o", "name")).out == ""


async def test_a_volume_is_restored_from_a_folder(tmp_path: Path) -> None:
    (tmp_path / "uploads" / "a").mkdir(parents=True)
    (tmp_path / "uploads" / "a" / "note").write_text("first")
    async with serving(tmp_path) as api:
        done = await api.zlayer("volume", "restore", "shop/uploads", str(tmp_path / "uploads"))
        assert done.code == 0, done
        assert (api.paths.volumes / "shop" / "uploads" / "a" / "note").read_text() == "first"


async def test_a_released_volume_can_be_removed(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop_with_volume())
        folder = folder_of(api)
        assert (await api.zlayer("down", "shop")).code == 0
        assert (await api.zlayer("volume", "release", "--yes", "shop/data")).code == 0
        assert (await api.zlayer("volume", "rm", "--yes", "shop/data")).code == 0
        assert (await api.zlayer("volume", "ls", "-o", "name")).out == ""
        assert folder.exists()  # the folder counts as on a node that will not return


async def test_impossible_commands_are_refused_before_any_change(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop_with_volume())
        folder_of(api)
        asked = {
            ("rm", "shop/data"): "There is no terminal to ask",
            ("rm", "--yes", "shop"): "is not DEPLOYMENT/NAME",
            ("rm", "--yes", "shop/date"): "known volumes: shop/data",
            ("describe", "shop/date"): "there is no volume shop/date",
            ("backup", "shop/date", "-o", str(tmp_path / "x")): "there is no volume shop/date",
            ("restore", "shop/data/1", "/dev/null"): "all replicas share the volume shop/data",
            ("restore", "shop/new", "/dev/null"): "it is empty",
            ("restore", "shop/new", "/nonexistent"): "cannot read /nonexistent",
            ("restore", "shop/new", "--node", "n9", "/dev/null"): "there is no node n9",
            ("restore", "shop/new", "--size", "much", "/dev/null"): "is not a size such as 10Gi",
            ("move", "shop/data"): "name the volume and its new node",
            ("move", "shop/data", "n9"): "there is no node n9",
            ("move", "shop/data", "node-1"): "shop/data is already on node-1",
            ("move", "shop/date", "node-1"): "there is no volume shop/date",
            ("move", "--cancel", "shop/data"): "shop/data was not moved",
            ("restore", "shop/.new", "/dev/null"): "is not a valid name of a deployment or volume",
        }
        for words, told in asked.items():
            done = await api.zlayer("volume", *words)
            assert done.code in (1, 2), (words, done)
            assert told in done.err, (words, done)
        assert (await api.zlayer("volume", "ls", "-o", "name")).out == "shop/data\n"
        assert not (tmp_path / "x").exists()


async def test_a_lost_volume_with_a_copy_is_not_released_but_starts_from_it(tmp_path: Path) -> None:
    lost, key = NodeId("nffffffffffff"), ("shop", "data")
    async with serving(tmp_path) as api:
        copy = CopyRecord(volumes=(key,), source=lost, target=NODE, every_s=900.0, copied_at=api.clock.now() - 720)
        node = NodeRecord(id=lost, name="db1", version="0.1.0", cpu_millicores=4000, memory_bytes=2**33)
        await api.tables.nodes.put(lost, node)
        await api.tables.volume_copies.put(key, copy)
        await api.tables.volumes.put(key, VolumeRecord(node=lost))
        await api.until(lambda: key in api.cache.snapshot(api.tables.volumes))
        await api.until(lambda: (NODE,) in api.cache.snapshot(api.tables.stats))
        standby = api.paths.volumes / "shop/.data.standby"
        standby.mkdir(parents=True)
        (standby / "note").write_text("copied")
        refused = await api.zlayer("volume", "release", "--yes", "shop/data")
        assert (refused.code, "--from-standby" in refused.err) == (1, True), refused
        words = ("volume", "move", "shop/data", "node-1", "--from-standby", "--no-wait")
        done = await api.zlayer(*words, "--yes")
        assert done.code == 0, done
        assert "The copy of shop/data on node-1 is 12m old." in done.err
        assert (api.paths.volumes / "shop/data/note").read_text() == "copied"
        volume, move = await api.tables.volumes.get(*key), await api.tables.volume_moves.get(*key)
        assert (volume.value and volume.value.node, move.value and move.value.source) == (NODE, lost)
        repeated = await api.zlayer(*words, "--yes")
        assert repeated.code == 1
        assert (api.paths.volumes / "shop/data/note").read_text() == "copied"
