"""How a node shows its servers that a volume has lost its files."""

from pathlib import Path

from zlayer.base.paths import Paths
from zlayer.node.agent.volumes.volume_mounts import find_empty_start, remember_volume


def test_each_time_that_a_volume_is_empty_has_one_id(tmp_path: Path) -> None:
    paths = Paths(tmp_path / "data", tmp_path / "run", tmp_path / "config")
    (folder := paths.volumes / "shop/data").mkdir(parents=True)
    first = find_empty_start(folder, paths, "")
    assert find_empty_start(folder, paths, first) == first != ""
    (folder / "rows").touch()
    assert find_empty_start(folder, paths, first) == find_empty_start(folder, paths, "of an older state") == first
    (folder / "rows").unlink()
    assert find_empty_start(folder, paths, first) not in ("", first)
    (folder / "restored").touch()
    remember_volume(folder, paths)
    assert find_empty_start(folder, paths, first) == ""
