"""Lets Redis start with the newest data in its volume, whichever way the previous server has stored it.

With `appendonly yes`, Redis ignores its snapshot, and overwrites it at the next save. Without, it ignores the log.
"""

import contextlib
import os
import re
import stat
from collections.abc import Mapping
from pathlib import PurePosixPath

import msgspec

from zlayer.base.volume_paths import FOLDER, NEW_FILE, open_entry, open_folder, open_path, remove_entry
from zlayer.model.databases.redis import TRAITS
from zlayer.node.runtime import ContainerSpec

OUTDATED = "appendonly.outdated"  # an empty file: the last server did not write the log
FORMER = ".former"  # ends the names of a log that the snapshot has replaced
_UNFINISHED = "appendonly.unfinished"
_PIECE_BYTES = 1 << 26
_DEFAULTS = {"dbfilename": "dump.rdb", "appendfilename": "appendonly.aof", "appenddirname": "appendonlydir"}
_NAMES = "|".join(("appendonly", "dir", "save", *_DEFAULTS))
_VALUE = r"""[ \t]+["']?([^\s"';]*)"""
_OPTION = re.compile(rf"--({_NAMES}){_VALUE}")
_LINE = re.compile(rf"^[ \t]*({_NAMES}){_VALUE}", re.MULTILINE)


def adapt_redis_files(spec: ContainerSpec) -> tuple[ContainerSpec, str]:
    """Return the container to create, and an event about what was adapted; empty: nothing. Blocks. Raises OSError."""
    settings = read_settings(spec)
    if settings is None:
        return spec, ""
    data = PurePosixPath(spec.cwd, settings.get("dir", "."))
    mounts = [mount for mount in spec.mounts if data.is_relative_to(mount.target)]
    mount = max(mounts, key=lambda mount: len(mount.target), default=None)
    is_plain = ".." not in data.parts and all(re.fullmatch(r"\w[\w.-]*", settings[name]) for name in _DEFAULTS)
    if mount is None or mount.source is None or mount.read_only or not is_plain:
        return spec, ""
    with contextlib.ExitStack() as stack:
        try:
            root = stack.enter_context(open_folder(mount.source))
            folder = stack.enter_context(open_path(root, (mount.subpath / data.relative_to(mount.target)).parts))
        except (FileNotFoundError, NotADirectoryError):
            return spec, ""
        return _adapt(spec, settings, folder)


def read_settings(spec: ContainerSpec) -> Mapping[str, str] | None:
    """Return the settings for persistence; None: the container runs no Redis server. `appendonly` is empty if a
    configuration file in the image or in a volume decides it."""
    command = " ".join(word or '""' for word in spec.argv)
    words = [word.strip("\"'") for word in command.split()]
    has_options = any(word.startswith("--") or word.endswith(".conf") for word in spec.argv[1:2])
    is_official = any(variable in dict(spec.env) for _, variable in TRAITS.versions.values())
    is_named = any(word.rpartition("/")[2] in TRAITS.servers for word in words)
    if not (is_named or (is_official and has_options and spec.argv[0].endswith("entrypoint.sh"))):
        return None
    settings = {**_DEFAULTS, "appendonly": "no"}
    if path := next((word for word in words if word.endswith(".conf")), ""):
        content = next((file.content for file in spec.inline_files if file.target == path), None)
        settings |= {"appendonly": ""} if content is None else _LINE.findall(content.decode(errors="replace"))
    return settings | dict(_OPTION.findall(command))


def _adapt(spec: ContainerSpec, settings: Mapping[str, str], folder: int) -> tuple[ContainerSpec, str]:
    snapshot = settings["dbfilename"]
    saved_ns, logged_ns = _changed_ns(snapshot, folder), _log_changed_ns(settings, folder)
    is_outdated = _changed_ns(OUTDATED, folder) > 0
    if settings["appendonly"] == "yes":
        # A newer snapshot alone proves nothing: it lacks the changes that were logged while it was written
        is_replaced = saved_ns > 0 and (not logged_ns or (is_outdated and saved_ns >= logged_ns))
        if is_replaced:
            _make_log(settings, folder)
        if is_outdated:
            remove_entry(OUTDATED, folder)
            os.fsync(folder)
        return spec, f"Redis starts its append-only file with the keys of {snapshot}" if is_replaced else ""
    if not logged_ns or is_outdated:
        return spec, ""
    lacks_keys = settings["appendonly"] == "no" and settings.get("save") != "" and logged_ns > saved_ns
    if lacks_keys and not any(" " in word and "-server" in word for word in spec.argv):  # a script takes no options
        logging = msgspec.structs.replace(spec, argv=(*spec.argv, "--appendonly", "yes"))
        return logging, f"Redis keeps `appendonly yes` until its next start, because {snapshot} lacks the newest keys"
    with open_entry(OUTDATED, NEW_FILE, folder):
        os.fsync(folder)
    return spec, f"{snapshot} lacks the newest keys; to get them, add `--appendonly yes`" if lacks_keys else ""


def _make_log(settings: Mapping[str, str], folder: int) -> None:
    """Replace the log by a copy of the snapshot. Redis 6 reads that as a log with a preamble; later versions move it
    into their folder. After an interruption, the next call finds no log, and repeats this."""
    remove_entry(_UNFINISHED, folder)
    with (
        open_entry(settings["dbfilename"], os.O_RDONLY, folder) as source,
        open_entry(_UNFINISHED, NEW_FILE, folder) as target,
    ):
        while os.sendfile(target, source, None, _PIECE_BYTES):
            pass
        owner = os.fstat(source)
        os.fchown(target, owner.st_uid, owner.st_gid)
        os.fsync(target)
    for name in (settings["appenddirname"], settings["appendfilename"]):
        with contextlib.suppress(FileNotFoundError):
            os.lstat(name, dir_fd=folder)
            remove_entry(name + FORMER, folder)
            os.rename(name, name + FORMER, src_dir_fd=folder, dst_dir_fd=folder)
    os.rename(_UNFINISHED, settings["appendfilename"], src_dir_fd=folder, dst_dir_fd=folder)
    os.fsync(folder)


def _log_changed_ns(settings: Mapping[str, str], folder: int) -> int:
    """Return when the log was last written; 0: there is none."""
    times = [_changed_ns(settings["appendfilename"], folder)]
    with (
        contextlib.suppress(FileNotFoundError, NotADirectoryError),
        open_entry(settings["appenddirname"], FOLDER, folder) as logs,
    ):
        times += [_changed_ns(name, logs) for name in os.listdir(logs)]  # noqa: PTH208 - a descriptor
    return max(times)


def _changed_ns(name: str, folder: int) -> int:
    """Return when a file was last written; 0: it is missing, or no ordinary file."""
    try:
        status = os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        return 0
    return max(status.st_mtime_ns, 1) if stat.S_ISREG(status.st_mode) else 0
