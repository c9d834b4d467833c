"""Deletes what a killed process has left: unfinished restores, removed volumes, and the local copies of backups."""

import logging
import secrets
import threading
from collections.abc import Sequence
from pathlib import Path

from zlayer.base.files import remove_quietly, remove_tree
from zlayer.base.paths import Paths
from zlayer.errors import ZlayerError
from zlayer.node.agent.volumes.volume_content import remove_empty_parents
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread, run_tool, volume_lock

log = logging.getLogger(__name__)


async def discard_leftovers(paths: Paths) -> None:
    """Call this only before the node accepts work, because the folders of running work look like leftovers.

    The deletion can take minutes, so it delays neither the start nor the exit. Errors are only logged.
    """
    try:
        folders = await run_in_volume_thread(_set_aside, paths)
    except OSError as exc:
        _warn(paths.data, exc)
    else:
        threading.Thread(target=_delete, args=(folders, paths), name="leftovers", daemon=True).start()


def _set_aside(paths: Paths) -> list[Path]:
    """Return the leftovers, with names that no later work uses."""
    folders = list(paths.backup_staging.glob("*"))  # their names are random
    for folder in list(paths.volumes.glob("*/.*")):  # only at this depth: the content of volumes is not touched
        if folder.suffix in (".restored", ".removed") and folder.is_dir():
            try:
                if folder.is_mount():
                    run_tool("umount", str(folder))
                remove_quietly(folder.with_name(f"{folder.name}.ext4"))
                folders.append(folder.rename(folder.with_name(f".{secrets.token_hex(8)}.removed")))
            except (OSError, ZlayerError) as exc:
                _warn(folder, exc)
    return folders


def _delete(folders: Sequence[Path], paths: Paths) -> None:
    for folder in folders:
        try:
            remove_tree(folder)
        except OSError as exc:
            _warn(folder, exc)
        if folder.is_relative_to(paths.volumes):
            with volume_lock:
                remove_empty_parents(folder, paths)


def _warn(folder: Path, error: Exception) -> None:
    log.warning("leftovers were not deleted", extra={"where": str(folder), "why": str(error)})
