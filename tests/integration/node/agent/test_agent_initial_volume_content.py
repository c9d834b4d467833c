"""A new volume starts with the image's content of its mount point: completely or not at all, and never outside the
volume."""

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from zlayer.base.files import find_mounts_below
from zlayer.base.paths import Paths
from zlayer.errors import ContainerStartError
from zlayer.node.agent.volumes import initial_content
from zlayer.node.agent.volumes.volume_mounts import check_volumes, make_volumes
from zlayer.node.runtime import ContainerSpec, Mount

pytestmark = pytest.mark.root
MIB = 1 << 20


class VolumeSetup:
    """An image with one layer, and a volume mounted at its /srv/store."""

    def __init__(self, folder: Path) -> None:
        self.paths = Paths(folder / "data", folder / "run", folder / "etc")
        self.layer = folder / "layer"
        self.image = self.layer / "srv/store"
        self.image.mkdir(parents=True)
        self.volume = self.paths.volumes / "shop/store"

    def make(
        self, source: Path | None = None, *, size_bytes: int | None = None, user: str = "0", read_only: bool = False
    ) -> tuple[str, ...]:
        mount = Mount("/srv/store", source or self.volume, read_only, size_bytes, is_own=True)
        spec = ContainerSpec(id="zl-1", layers=(self.layer,), argv=(), log_path=self.layer, mounts=(mount,), user=user)
        return make_volumes(spec, self.paths)

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self.volume.iterdir())


@pytest.fixture
def lab(tmp_path: Path) -> VolumeSetup:
    return VolumeSetup(tmp_path)


def owner(path: Path) -> tuple[int, int, int]:
    status = path.lstat()
    return status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)


def test_files_links_owners_and_holes_are_copied_from_the_image(lab: VolumeSetup) -> None:
    (lab.image / "sub").mkdir()
    (lab.image / "sub/conf").write_text("a=1")
    os.chown(lab.image / "sub/conf", 999, 998)
    (lab.image / "sub/conf").chmod(0o4640)
    os.setxattr(lab.image / "sub/conf", "user.note", b"kept")
    (lab.image / "same").hardlink_to(lab.image / "sub/conf")
    (lab.image / "link").symlink_to("/etc/passwd")
    os.mkfifo(lab.image / "pipe", 0o622)
    with (lab.image / "holes").open("wb") as file:
        file.seek(64 * MIB)
        file.write(b"end")
        file.truncate(80 * MIB)
    os.utime(lab.image / "sub", (1, 2))
    os.chown(lab.image, 999, 998)
    lab.image.chmod(0o2750)
    lab.make()
    made = lab.volume
    assert lab.names() == ["holes", "link", "pipe", "same", "sub"]
    assert owner(made) == (999, 998, 0o2750)
    assert owner(made / "sub/conf") == (999, 998, 0o4640)
    assert os.getxattr(made / "same", "user.note") == b"kept"
    assert (made / "same").samefile(made / "sub/conf")
    assert str((made / "link").readlink()) == "/etc/passwd"
    assert stat.S_ISFIFO((made / "pipe").stat().st_mode)
    assert (made / "sub").stat().st_mtime == 2
    assert (made / "holes").stat().st_size == 80 * MIB
    assert (made / "holes").stat().st_blocks * 512 < MIB
    with (made / "holes").open("rb") as file:
        file.seek(64 * MIB)
        assert file.read(4) == b"end\0"
    assert sorted(entry.name for entry in made.parent.iterdir()) == ["store"]


def test_a_volume_with_data_is_left_unchanged(lab: VolumeSetup) -> None:
    lab.volume.mkdir(parents=True)
    (lab.volume / "rows").touch()
    (lab.image / "default").touch()
    os.chown(lab.image, 999, 999)
    lab.make()
    assert lab.names() == ["rows"]
    assert owner(lab.volume)[0] == 0


def test_a_read_only_volume_gets_the_initial_content_too(lab: VolumeSetup) -> None:
    (lab.image / "default").touch()
    lab.make(read_only=True)
    assert lab.names() == ["default"]


def test_a_volume_whose_folder_belongs_to_root_is_given_to_the_containers_user(lab: VolumeSetup) -> None:
    (lab.layer / "etc").mkdir()
    (lab.layer / "etc/passwd").write_text("app:x:1000:1001::/:\n")
    (lab.image / "default").touch()
    lab.make(user="app")
    assert owner(lab.volume) == (1000, 1001, 0o755)
    assert owner(lab.volume / "default")[0] == 0


@pytest.mark.parametrize("at", ["copy_content", "sync_file_system", "_move_up", "remove_entry"])
def test_an_interrupted_copy_is_not_taken_for_data(lab: VolumeSetup, monkeypatch: pytest.MonkeyPatch, at: str) -> None:
    class Killed(BaseException):
        pass

    def killed(*given: object) -> None:
        raise Killed

    for name in ("one", "two", "three"):
        (lab.image / name).write_text(name)
    os.chown(lab.image, 999, 999)
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(initial_content, at, killed)
        lab.make()
    lab.make()
    assert lab.names() == ["one", "three", "two"]
    assert [(lab.volume / name).read_text() for name in lab.names()] == lab.names()
    assert owner(lab.volume)[0] == 999
    assert sorted(entry.name for entry in lab.volume.parent.iterdir()) == ["store"]


def test_links_that_a_container_creates_cannot_redirect_the_copy(lab: VolumeSetup, tmp_path: Path) -> None:
    """A container that shares the volume may write there during and after an interrupted copy."""
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "secret").touch()
    (lab.image / "default").touch()
    for state in (initial_content.COPYING, initial_content.WHOLE):
        lab.volume.mkdir(parents=True, exist_ok=True)
        (lab.volume / initial_content.TEMPORARY).symlink_to(outside)
        (lab.volume.parent / ".store.filling").write_bytes(state)
        lab.make()
        assert "secret" not in lab.names()
        assert (outside / "secret").exists()
        assert owner(outside) == (0, 0, 0o755)


def test_content_too_large_for_the_volume_is_an_error(lab: VolumeSetup) -> None:
    (lab.image / "big").write_bytes(os.urandom(9 * MIB))
    try:
        with pytest.raises(ContainerStartError, match="too small for what the image has in /srv/store"):
            lab.make(size_bytes=8 * MIB)
        assert lab.names() == []
        lab.volume = lab.paths.volumes / "shop/larger"
        lab.make(size_bytes=32 * MIB)
        assert lab.names() == ["big"]
    finally:
        for place in find_mounts_below(lab.paths.volumes):
            os.system(f"umount {place}")  # noqa: S605 - a path of pytest's


def test_a_volume_declared_by_the_image_gets_its_content_only_once(lab: VolumeSetup) -> None:
    folder = lab.paths.agent / "allocations/a.volumes/store"
    (lab.image / "default").touch()
    check_volumes((Mount("/srv/store", folder),), lab.paths)  # a prepared replica has no folder yet
    assert not folder.exists()
    assert lab.make(folder) == ("/srv/store",)
    (folder / "default").unlink()
    assert lab.make(folder) == ()
    assert list(folder.iterdir()) == []


def test_services_that_share_a_new_volume_see_its_complete_content(lab: VolumeSetup) -> None:
    for number in range(300):
        (lab.image / f"{number:03}").write_text("whole")
    with ThreadPoolExecutor(4) as threads:
        seen = list(threads.map(lambda _: (lab.make(), len(lab.names()))[1], range(4)))
    assert seen == [300] * 4


@pytest.mark.parametrize("writer", [0, 999])
@pytest.mark.parametrize("order", [(True, False), (False, True)], ids=["reader first", "writer first"])
def test_a_reader_whose_image_has_the_folder_leaves_the_volume_to_its_writer(lab: VolumeSetup, order, writer) -> None:
    for read_only in order:
        lab.image.chmod(0o555 if read_only else 0o775)
        lab.make(user="101:101" if read_only else f"{writer}:{writer}", read_only=read_only)
    assert owner(lab.volume) == (writer, writer, 0o775)
