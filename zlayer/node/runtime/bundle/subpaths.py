"""Mounts parts of volumes. Another container may replace such a path by a link at any time, so the OCI runtime does not
get the path: it is opened without following links, and that descriptor is mounted in the bundle."""

import ctypes
import os
import stat

import msgspec

from zlayer.base.volume_paths import open_file, open_folder
from zlayer.errors import VolumeRefusedError
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.bundle.user_namespace import MS_BIND
from zlayer.node.runtime.protocol import ContainerSpec

_libc = ctypes.CDLL(None, use_errno=True)


def pin_subpaths(spec: ContainerSpec, bundle: Bundle) -> ContainerSpec:
    """Return the container with mounts from the bundle in place of subpaths. `unmount_all` removes these. Raises
    VolumeRefusedError."""
    mounts = list(spec.mounts)
    for number, mount in enumerate(mounts):
        if not mount.subpath or mount.source is None:
            continue
        bundle.mounts.mkdir(mode=0o700, exist_ok=True)
        place, what = bundle.mounts / f"subpath-{number}", f"{mount.subpath} cannot be mounted at {mount.target}"
        try:
            with open_folder(mount.source) as root, open_file(root, os.fsencode(mount.subpath), os.O_PATH) as opened:
                mode = os.fstat(opened).st_mode
                if stat.S_ISDIR(mode):
                    place.mkdir()
                elif stat.S_ISREG(mode):
                    place.touch()
                else:
                    why = "it is a link, pipe or device"
                    raise VolumeRefusedError(what, where=str(mount.source), why=why, fix="remove it from the volume")
                source = f"/proc/self/fd/{opened}".encode()
                if _libc.mount(source, os.fsencode(place), None, ctypes.c_ulong(MS_BIND), None) != 0:
                    raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        except OSError as exc:
            raise VolumeRefusedError(what, where=str(mount.source), why=exc.strerror or str(exc)) from exc
        mounts[number] = msgspec.structs.replace(
            mount, source=place, subpath="", is_own=False, is_file=stat.S_ISREG(mode)
        )
    return msgspec.structs.replace(spec, mounts=tuple(mounts))
