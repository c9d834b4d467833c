"""Decides where, and with how much space, the proxy buffers the bodies of slow clients (csrc/proxy/conn/spool.h)."""

import logging
from pathlib import Path

from zlayer.base.disk_space import read_disk_space
from zlayer.errors import DataPlaneError
from zlayer.node.dataplane import control

log = logging.getLogger(__name__)

MAX_BYTES = 4 << 30  # of all workers together
DISK_SHARE = 1 / 10  # the limit on a small disk
TIMEOUT_S = 5.0


def offer_folder(run: Path, folder: Path) -> None:
    """Let the supervisor in `run` create its files in `folder`. Its workers stop at the disk's reserve, like all of
    zlayer's own work. Blocks. Raises nothing: without files, the proxy buffers in memory only."""
    try:
        space = read_disk_space(folder)
        max_bytes = min(MAX_BYTES, int(space.total_bytes * DISK_SHARE))
        control.set_buffer(run, folder, max_bytes=max_bytes, reserve_bytes=space.reserve_bytes, timeout_s=TIMEOUT_S)
    except (DataPlaneError, OSError) as exc:  # also from an older supervisor, until its upgrade
        log.info("the proxy buffers in memory only", extra={"folder": str(folder), "why": str(exc)})
