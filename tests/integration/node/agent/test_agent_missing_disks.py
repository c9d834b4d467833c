"""Volumes on disks that are mounted late, disappear, become read-only, or whose file server does not answer."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from zlayer.base.paths import Paths
from zlayer.cli.doctor.disks import find_disks
from zlayer.errors import DiskMissingError
from zlayer.node.agent.volumes.volume_content import remove_volume
from zlayer.node.agent.volumes.volume_mounts import check_volumes, make_volumes
from zlayer.node.runtime import ContainerSpec, Mount

pytestmark = pytest.mark.root


class Disk:
    """A mount point with or without its disk, and a service that uses it."""

    def __init__(self, folder: Path) -> None:
        self.paths = Paths(folder / "node", folder / "run", folder / "etc")
        self.place = folder / "disk"
        self.place.mkdir()

    def mount(self, *options: str) -> None:
        subprocess.run(["mount", "-t", "tmpfs", *options, "disk", self.place], check=True)

    def unmount(self) -> None:
        subprocess.run(["umount", "-l", self.place], check=True)

    def start_service(self, folder: Path | None = None, *, read_only: bool = False) -> None:
        mounts = (Mount("/data", folder or self.place, read_only=read_only),)
        check_volumes(mounts, self.paths)
        make_volumes(ContainerSpec(id="zl-1", layers=(), argv=(), log_path=self.place, mounts=mounts), self.paths)

    def doctor(self) -> str:
        found = find_disks(self.paths)
        return "" if found.is_good else found.found


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    made = Disk(tmp_path)
    yield made
    while made.place.is_mount():
        made.unmount()


def test_a_service_waits_for_the_disk_that_had_its_data(disk: Disk) -> None:
    disk.mount()
    disk.start_service()
    assert disk.doctor() == ""
    disk.unmount()
    with pytest.raises(DiskMissingError, match=f"a disk at {disk.place}, and no disk is mounted there now"):
        disk.start_service()
    assert "is not mounted" in disk.doctor()
    assert list(disk.place.iterdir()) == []
    disk.mount()
    disk.start_service()


def test_removing_the_recorded_disk_lets_a_service_start_without_it(disk: Disk) -> None:
    disk.start_service()
    disk.mount()  # the data moved to a separate disk
    disk.start_service()
    disk.unmount()
    with pytest.raises(DiskMissingError) as refused:
        disk.start_service()
    Path(refused.value.fix.rpartition("remove ")[2]).unlink()
    disk.start_service()


def test_named_volumes_wait_for_their_disk(disk: Disk) -> None:
    disk.place.rmdir()
    disk.place = disk.paths.volumes
    disk.place.mkdir(parents=True)
    disk.mount()
    for name in ("a", "b"):
        disk.start_service(disk.place / "shop" / name)
    disk.unmount()
    with pytest.raises(DiskMissingError):
        disk.start_service(disk.place / "shop/a")
    assert list(disk.place.iterdir()) == []


def test_a_read_only_disk_refuses_only_services_that_write(disk: Disk) -> None:
    disk.mount()
    disk.start_service()
    disk.mount("-o", "remount,ro")
    with pytest.raises(DiskMissingError, match="remount,rw"):
        disk.start_service()
    assert "read-only now" in disk.doctor()
    disk.start_service(read_only=True)


def test_a_silent_file_server_does_not_block_the_agent(disk: Disk) -> None:
    with silent_server(disk.place), pytest.raises(DiskMissingError, match="its file server did not answer within 5 s"):
        disk.start_service(disk.place / "data")
    disk.start_service()


@contextlib.contextmanager
def silent_server(place: Path) -> Iterator[None]:
    """Mount a FUSE file system (fuse(4)) whose server reads no requests."""
    server = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
    try:
        options = f"fd={server},rootmode=40000,user_id=0,group_id=0".encode()
        libc = ctypes.CDLL(None, use_errno=True)
        assert libc.mount(b"silent", os.fsencode(place), b"fuse", 0, options) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.umount2(os.fsencode(place), 2) == 0
    finally:
        os.close(server)


def test_a_volume_whose_folder_has_disappeared_does_not_start_empty(tmp_path: Path) -> None:
    disk = Disk(tmp_path)
    volume = disk.paths.volumes / "shop/data"
    disk.start_service(volume)
    volume.rmdir()
    with pytest.raises(DiskMissingError, match="its folder is missing"):
        disk.start_service(volume)
    remove_volume(volume, disk.paths)
    disk.start_service(volume)
    assert volume.is_dir()
