"""Volumes that only the image declares (VOLUME in a Dockerfile), where the service mounts nothing. Their data is kept
for as long as the service is declared.

Each such volume is a folder of the allocation, filled from the image and kept across attempts. The next replica with
the same number on this node takes it over (agent/replica/state.py).
"""

import hashlib
import json
import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path, PurePosixPath

from zlayer.model.deployment import FixedScale, Service
from zlayer.node.images import look_up
from zlayer.node.runtime import Mount

KERNEL_FOLDERS = ("/proc", "/sys", "/dev")


def image_volume_mounts(
    declared: Iterable[str], mounts: Sequence[Mount], files: Iterable[str], layers: Sequence[Path], folder: Path
) -> tuple[Mount, ...]:
    """Return mounts below `folder` for the volumes that the image declares, except where `mounts` or `files` already
    provide the path.

    Symbolic links in the image are resolved first: otherwise a mount at /run could hide one that is declared as
    /var/run/x.
    """
    result: dict[str, Mount] = {}
    if not layers:
        return ()
    mounted = {look_up(layers, mount.target)[0]: mount.target for mount in mounts}
    file_paths = [look_up(layers, path)[0] for path in files]
    for declared_path in declared:
        try:
            path, entry = look_up(layers, declared_path)
        except (OSError, ValueError):  # a loop of links, or an invalid file name: the folder cannot exist
            continue
        is_covered = any(_is_in(path, other) for other in (*mounted, *KERNEL_FOLDERS, *file_paths))
        # Another mount reaches into this folder through a link. If that mount is made first, this one would hide it.
        is_entered_by_link = any(_is_in(other, path) and other != written for other, written in mounted.items())
        if path == "/" or is_covered or is_entered_by_link or (entry is not None and not entry.is_folder):
            continue
        # A folder that the image has keeps its owner; a missing one is given to the container's user.
        result[path] = Mount(path, folder / image_volume_name(path), is_own=entry is None)
    return tuple(result.values())


def image_volume_name(path: str) -> str:
    """Return the name of the folder with the data of the image's volume at `path`."""
    return f"{re.sub(r'[^A-Za-z0-9_.-]', '_', path)[-40:]}-{hashlib.sha256(os.fsencode(path)).hexdigest()[:8]}"


def suggest_volume(service: Service, target: str) -> str:
    """Return the warning for new data at `target`, with the line that declares a volume there."""
    is_one = isinstance(service.scale, FixedScale) and service.scale.replicas <= 1
    names = {volume.name for volume in service.volumes}
    last = re.sub(r"[^A-Za-z0-9_.-]", "-", f"{service.name}-{PurePosixPath(target).name}")[:60]
    name = next(text for text in (last, *(f"{last}-{number}" for number in range(2, 99))) if text not in names)
    written = target if re.fullmatch(r"[\w/.-]+", target, re.ASCII) else json.dumps(target)
    line = f"{{name: {name}, target: {written}{'' if is_one else ', per_replica: true'}}}"
    return (
        f"the image stores data in {target}, where no volume is mounted: the data stays on this node while the "
        "service is declared, and is deleted by `zlayer down`. To keep it, declare a volume, which starts "
        f"with the present data: volumes: [{line}]"
    )


def _is_in(path: str, folder: str) -> bool:
    return PurePosixPath(path).is_relative_to(folder)
