"""Keeps copies of a synchronous PostgreSQL from waiting for a standby that they do not have."""

import os
import re
import stat
from pathlib import Path

from zlayer.base.volume_paths import find_folders_with, open_entry
from zlayer.model.storage.replication_slots import OWN_NAMES, SYNCHRONOUS_NAMES
from zlayer.node.agent.volumes.volume_content import open_volume

_FILE = "postgresql.auto.conf"
_MAX_BYTES = 1 << 20


def end_waiting(volume: Path, period: str = "") -> None:
    """Turn zlayer's setting into a comment, which is atomic and needs no free space. `period`: only this one. Blocks.
    Raises OSError, HostError."""
    line = re.compile(b"^" + re.escape(f"{SYNCHRONOUS_NAMES} = '{OWN_NAMES}{period}".encode()), re.MULTILINE)
    for folder in find_folders_with(volume, _FILE, depth=4) if open_volume(volume) else ():
        if stat.S_ISREG(os.lstat(_FILE, dir_fd=folder).st_mode):
            with open_entry(_FILE, os.O_RDWR, folder) as file:
                for match in line.finditer(os.read(file, _MAX_BYTES)):
                    os.pwrite(file, b"#", match.start())
                    os.fsync(file)
