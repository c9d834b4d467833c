"""The container's root file system: an overlay of read-only layers below one writable folder (overlayfs).

mount(2) accepts one page of options, too little for 60 layer paths. So a folder with short symbolic links is created
beside the root, and the options are relative to it: `lowerdir=2:1:0`. The mounting thread has its own working folder
(unshare(2), CLONE_FS), so the process's working folder does not change.
"""

import asyncio
import contextlib
import ctypes
import errno
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from zlayer.base.mounts import OVERLAY_FIX, describe_overlay_folder
from zlayer.errors import RuntimeFailedError
from zlayer.node.runtime.bundle.bundle import Bundle, remove_folder
from zlayer.node.runtime.bundle.user_namespace import UserNamespace

CLONE_FS = 0x200
MNT_DETACH = 2
UMOUNT_NOFOLLOW = 8
MAX_LAYERS = 500  # OVL_MAX_STACK of the kernel

_libc = ctypes.CDLL(None, use_errno=True)
T = TypeVar("T")


class MountThread:
    """The only thread that mounts. Other code that must see the mounted root runs in it, too."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="zlayer-mount", initializer=_own_fs_attributes)

    async def run(self, function: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._executor, function)

    def close(self) -> None:
        self._executor.shutdown(wait=False, cancel_futures=True)


def prepare_layers(links: Path, writable: Path, layers: tuple[Path, ...]) -> None:
    """Create one link per layer in the empty folder `links`, the lowest as 0, and in `writable` the folders that
    overlayfs writes to.

    Raises RuntimeFailedError.
    """
    if not layers or len(layers) > MAX_LAYERS:
        raise RuntimeFailedError(
            "cannot mount the root",
            where=str(links),
            why=f"the image has {len(layers)} layers; 1 to {MAX_LAYERS} are supported",
        )
    missing = next((layer for layer in layers if not layer.is_dir()), None)
    if missing is not None:
        raise RuntimeFailedError("cannot mount the root", where=str(links), why=f"the layer {missing} does not exist")
    for number, layer in enumerate(layers):
        (links / str(number)).symlink_to(layer)
    upper, work = writable / "upper", writable / "work"
    remove_folder(work)  # of an earlier container with these files; after `volatile`, it would refuse the mount
    work.mkdir()
    if not upper.exists():
        upper.mkdir()
        top = layers[-1].stat()  # the root's mode and owner are those of the upper folder
        upper.chmod(top.st_mode & 0o7777)
        os.chown(upper, top.st_uid, top.st_gid)
    (links / "u").symlink_to(upper)
    (links / "w").symlink_to(work)


def map_layer_owners(links: Path, writable: Path, layers: tuple[Path, ...], users: UserNamespace) -> None:
    """Mount the layers with the owner ids of the container's user namespace in place of their links. The links stay
    beside them: node/images/storage/leases.py reads from them which layers the container uses. Raises
    ContainerStartError."""
    for number, layer in enumerate(layers):
        place = links / str(number)
        place.rename(links / f"of-{number}")
        place.mkdir()
        users.mount(layer, place, read_only=True)
    upper = writable / "upper"
    top = layers[-1].stat()
    os.chown(upper, users.host_id(top.st_uid), users.host_id(top.st_gid))
    upper.chmod(top.st_mode & 0o7777)


def mount_root(root: Path, links: Path, layers: int, *, is_lasting: bool = False) -> None:
    """Mount the overlay that `prepare_layers` prepared at `root`. Only in MountThread. Raises RuntimeFailedError."""
    _mount(root, links, f"{_lower(layers)},upperdir=u,workdir=w,{_durability(is_lasting)}")


def add_docker_files(root: Path) -> None:
    """Create /.dockerenv and /etc/mtab in a mounted root, unless they exist. Follows no link of the image."""
    with contextlib.suppress(FileExistsError):
        os.mknod(root / ".dockerenv", 0o644)
    with contextlib.suppress(FileExistsError):
        (root / "etc").mkdir(0o755)
    if (root / "etc").is_dir() and not (root / "etc").is_symlink():
        with contextlib.suppress(FileExistsError):
            (root / "etc/mtab").symlink_to("/proc/mounts")


def overlay_options(links: Path, writable: Path, layers: int, *, is_lasting: bool = False) -> tuple[str, ...]:
    """Return the options of the same mount with absolute paths, for another program that mounts it."""
    lower = ":".join(str(links / str(number)) for number in reversed(range(layers)))
    return (
        f"lowerdir={lower}",
        f"upperdir={writable / 'upper'}",
        f"workdir={writable / 'work'}",
        _durability(is_lasting),
    )


def mount_layers_only(root: Path, links: Path, layers: int) -> None:
    """Mount the layers read-only, without the writable folder. Needs at least two layers."""
    _mount(root, links, _lower(layers))


def open_stopped_root(root: Path, links: Path) -> int:
    """Return a descriptor of a stopped container's root, read-only: its layers and what it wrote, without its volumes.
    Only the descriptor keeps the mount alive. Only in MountThread. Raises RuntimeFailedError."""
    names = [f"of-{number}" if (links / f"of-{number}").is_symlink() else str(number) for number in _numbers(links)]
    _mount(root, links, f"lowerdir={':'.join(('u', *reversed(names)))}")
    try:
        return os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    finally:
        unmount_root(root)


def _numbers(links: Path) -> list[int]:
    """Return the numbers of the layers, lowest first."""
    return sorted(int(path.name) for path in links.iterdir() if path.name.isdecimal())


def _durability(is_lasting: bool) -> str:
    """Return the option for the writable folder. One that outlives neither the container nor a reboot needs no syncs.
    With an index, overlayfs would refuse a lasting one below other paths of the layers."""
    return "index=off" if is_lasting else "volatile"


def _lower(layers: int) -> str:
    return f"lowerdir={':'.join(str(number) for number in reversed(range(layers)))}"


def _mount(root: Path, links: Path, options: str) -> None:
    os.chdir(links)
    try:
        if _libc.mount(b"overlay", os.fsencode(root), b"overlay", 0, options.encode()) != 0:
            code = ctypes.get_errno()
            if code == errno.EINVAL and "upperdir=" in options and (why := describe_overlay_folder(links / "u")):
                raise RuntimeFailedError("cannot mount the root", where=str(root), why=why, fix=OVERLAY_FIX)
            raise RuntimeFailedError("cannot mount the root", where=str(root), why=os.strerror(code))
    finally:
        os.chdir("/")  # otherwise the thread would keep the folder's file system busy


def unmount_root(root: Path) -> None:
    """Unmount everything at `root`, lazily: a running container has its own copy of the mount. Nothing mounted is no
    error."""
    while _libc.umount2(os.fsencode(root), MNT_DETACH | UMOUNT_NOFOLLOW) == 0:
        pass
    code = ctypes.get_errno()
    if code not in (errno.EINVAL, errno.ENOENT):
        raise RuntimeFailedError("cannot unmount a root", where=str(root), why=os.strerror(code))


def unmount_all(bundle: Bundle) -> None:
    """Remove all mounts that were made to create a container. Needed before its folder is removed: otherwise the
    removal would delete files inside the mounts."""
    unmount_root(bundle.rootfs)
    for folder in (bundle.links, bundle.mounts):
        with contextlib.suppress(FileNotFoundError), os.scandir(folder) as entries:
            for entry in entries:
                if not entry.is_symlink():
                    unmount_root(Path(entry.path))


def _own_fs_attributes() -> None:
    if _libc.unshare(CLONE_FS) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), "unshare(CLONE_FS)")
