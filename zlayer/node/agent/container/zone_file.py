"""Gives a container the file of the time zone in its `TZ`, in the place of Docker's mount of /etc/localtime."""

import re
import zoneinfo
from collections.abc import Mapping, Sequence
from importlib import resources
from pathlib import Path

from zlayer.model.deployment import ZONE_FILE_LABEL, Service
from zlayer.node.images import look_up
from zlayer.node.runtime import InlineFile

_FOLDER = "/usr/share/zoneinfo"  # where glibc, musl and Go search for the zone in TZ
_ZONE = re.compile(r"[A-Za-z]+(?:/[A-Za-z0-9_+-]+)*")
_MAGIC = b"TZif"  # RFC 8536


def list_zone_files(service: Service, env: Mapping[str, str], layers: Sequence[Path]) -> tuple[InlineFile, ...]:
    """Return the zone's file if the service asks for it, and gets it neither from its image nor from a mount."""
    zone = env.get("TZ", "")
    if ZONE_FILE_LABEL not in service.labels or not _ZONE.fullmatch(zone):
        return ()
    target = f"{_FOLDER}/{zone}"
    mounted = [volume.target for volume in service.volumes] + [file.target for file in service.files]
    if any(Path(target).is_relative_to(path) for path in mounted) or look_up(layers, target)[1] is not None:
        return ()
    content = _read_zone(zone)
    return (InlineFile(target, content, 0o444),) if content else ()


def _read_zone(zone: str) -> bytes:
    """Return the node's file, else that of the package tzdata; empty: there is no such zone."""
    for folder in (*map(Path, zoneinfo.TZPATH), resources.files("tzdata") / "zoneinfo"):
        file = folder / zone
        if file.is_file() and (content := file.read_bytes()).startswith(_MAGIC):
            return content
    return b""
