"""Finds the data that a container has created or changed outside its volumes, in the upper folder of its overlay.

The container may change its files meanwhile, so no link is followed there. The image's layers never change. The rules
for names are in `model/storage/data_files_core.py`.
"""

import contextlib
import errno
import os
import posixpath
import stat
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from zlayer.base import files
from zlayer.base.volume_paths import open_folder, open_path
from zlayer.model.storage import data_files_core as rules
from zlayer.model.storage.data_files import DataFiles, DataPath
from zlayer.model.storage.own_files import POSTGRES_LOCK
from zlayer.node.images import ImageEntry

SEARCH_S = 2.0
MAX_DATABASES = 3
MAX_PATHS = 100
MAX_LINKS = 12  # more files with one suffix beside the code get no advice to link each
ENOUGH_FILES = 5000  # of one new folder: further files in it would not change the result
_MAX_SNIFFED = 200  # files that are opened to recognize SQLite, beside those with its suffixes
_MAX_COMPARED_BYTES = 1 << 20
_SQLITE_MAGIC = b"SQLite format 3\0"
_REMOVED_MEANWHILE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


class _Folder(NamedTuple):
    path: str
    image: ImageEntry | None  # the image's entry at `path`, or None if the container has created the folder
    rule: rules.FolderRule
    disposable: rules.PathPatterns
    group: str  # the folder that is reported for all files in this one; empty: not known yet


class _File(NamedTuple):
    path: str
    is_database: bool
    replaces: str  # what the image has at this path: "file", "link" or nothing


def find_data_files(
    upper: Path,
    layers: Sequence[Path] = (),
    *,
    disposable: Collection[str] = (),
    volumes: Collection[str] = (),
    timeout_s: float = SEARCH_S,
) -> DataFiles:
    """Return the data in the upper folder of a container whose image has these layers, the lowest first. Blocks for
    about `timeout_s` at most.

    `disposable`: paths to leave out. `volumes`: folders that are reported as such, also if the image has code there.
    """
    search = _Search(volumes, time.monotonic() + timeout_s)
    image = ImageEntry("/", tuple(reversed(layers))) if layers else None
    with search.noting_failures(), open_folder(upper) as root:
        search.collect(root, _Folder("/", image, "all", rules.PathPatterns.at_root(disposable), ""))
    paths = sorted(search.list_paths(), key=lambda one: (one.path not in volumes, not one.has_database, one.path))
    return DataFiles(
        paths=tuple(paths[:MAX_PATHS]),
        databases=tuple(sorted(filter(str.isprintable, search.databases))[:MAX_DATABASES]),
        is_complete=search.is_complete and len(paths) <= MAX_PATHS,
    )


class _Search:
    """First collects the written files, and then chooses the path to report for each."""

    def __init__(self, volumes: Collection[str], deadline: float) -> None:
        self._volumes, self._deadline = volumes, deadline
        self._found: dict[str, dict[str, _File]] = defaultdict(dict)  # by group, or else by folder; then by path
        self._images: dict[str, ImageEntry | None] = {}  # of each visited folder
        self._changed: set[str] = set()  # the image's files and links that the container has replaced
        self._contents: dict[str, str] = {}  # results of `_judge_content`
        self._sniffed = 0
        self.databases: list[str] = []
        self.is_complete = True

    @contextlib.contextmanager
    def noting_failures(self) -> Iterator[None]:
        """Continue after an error of the block, which makes the result incomplete."""
        try:
            yield
        except OSError as exc:
            self.is_complete &= exc.errno in _REMOVED_MEANWHILE

    def collect(self, root: int, top: _Folder) -> None:
        """Collect the files, the upper levels first."""
        pending = deque([] if top.disposable.covers_all else [top])
        while pending and self._has_time():
            folder = pending.popleft()
            self._images[folder.path] = folder.image
            if not self._has_enough(folder):
                with self.noting_failures(), open_path(root, filter(None, folder.path.split("/"))) as descriptor:
                    pending += self._read_folder(folder, descriptor)

    def list_paths(self) -> Iterator[DataPath]:
        """Yield the paths to report."""
        reported: dict[tuple[str, bool], list[_File]] = defaultdict(list)  # by path, and whether that is a folder
        for folder, found in self._found.items():
            written = list(found.values())
            if target := self._choose_volume(folder, written):
                reported[target, True] += written
                continue
            by_suffix: dict[str, list[_File]] = defaultdict(list)
            for file in written:
                by_suffix[posixpath.splitext(file.path)[1]].append(file)
            for suffix, similar in by_suffix.items():
                is_growing = any(rules.has_generated_name(one.path) and not one.replaces for one in similar)
                pattern = posixpath.join(folder, f"*{suffix}") if len(similar) > MAX_LINKS or is_growing else ""
                for file in similar:
                    reported[pattern or file.path, False].append(file)
        for (path, is_folder), written in reported.items():
            yield _describe(path, written, is_folder=is_folder)

    def _has_time(self) -> bool:
        has_time = time.monotonic() < self._deadline
        self.is_complete &= has_time
        return has_time

    def _has_enough(self, folder: _Folder) -> bool:
        if not folder.group or len(self._found.get(folder.group, ())) < ENOUGH_FILES:
            return False
        return not any(rules.is_inside(volume, folder.path) and volume != folder.group for volume in self._volumes)

    def _read_folder(self, folder: _Folder, descriptor: int) -> Iterator[_Folder]:
        """Collect the files of a folder, and yield its subfolders."""
        places = folder.image.places if folder.image is not None else ()
        in_image = {name for place in places for name in os.listdir(place)}  # noqa: PTH208 - names, not paths

        def find_in_image(name: str) -> ImageEntry | None:
            return folder.image.entry(name) if folder.image is not None and name in in_image else None

        with os.scandir(descriptor) as entries:
            for entry in entries:
                if not self._has_time() or self._has_enough(folder):
                    return
                if entry.is_dir(follow_symlinks=False):
                    inner = self._enter(folder, entry.name, find_in_image(entry.name))
                    if inner.rule != "nothing" and not inner.disposable.covers_all:
                        yield inner
                elif entry.is_file(follow_symlinks=False):
                    try:
                        self._check_file(folder, entry, descriptor, find_in_image)
                    except FileNotFoundError:
                        continue

    def _enter(self, parent: _Folder, name: str, image: ImageEntry | None) -> _Folder:
        path, group = posixpath.join(parent.path, name), parent.group
        image = image if image is not None and image.is_folder else None
        if path in self._volumes or (not group and image is None and not rules.is_general_folder(path)):
            group = path
        return _Folder(path, image, rules.choose_rule(path, parent.rule), parent.disposable.enter(name), group)

    def _check_file(
        self,
        folder: _Folder,
        entry: os.DirEntry[str],
        descriptor: int,
        find_in_image: Callable[[str], ImageEntry | None],
    ) -> None:
        name = rules.name_database(entry.name)  # a change may be only in the journal so far
        if name != entry.name and not _is_sqlite(name, descriptor):
            name = entry.name
        path = f"{folder.path.rstrip('/')}/{name}"
        if folder.disposable.enter(name).covers_all:
            return
        if name == POSTGRES_LOCK:
            self.databases.append(path)
        if not rules.may_be_data(name, folder.rule):
            return
        status, original = entry.stat(follow_symlinks=False), find_in_image(name)
        if original is None or name != entry.name:
            # The runtime creates empty files as mount points. SQLite's file is empty until its first table
            is_written = status.st_size > 0 or entry.name.endswith(rules.SQLITE_SUFFIXES)
        else:
            is_written = not _is_unchanged(name, descriptor, status, original.place)
        if not is_written or path in self._found.get(folder.group or folder.path, ()):
            return
        is_database = self._is_database(name, descriptor, is_empty=status.st_size == 0)
        if is_database:
            self.databases.append(path)
        elif folder.rule == "databases":
            return
        replaces = "" if original is None else "link" if original.place.is_symlink() else "file"
        if replaces:
            self._changed.add(path)
        self._found[folder.group or folder.path][path] = _File(path, is_database, replaces)

    def _is_database(self, name: str, descriptor: int, *, is_empty: bool) -> bool:
        if name.endswith(rules.SQLITE_SUFFIXES):
            return is_empty or _is_sqlite(name, descriptor)
        self._sniffed += 1
        return self._sniffed <= _MAX_SNIFFED and _is_sqlite(name, descriptor)

    def _choose_volume(self, folder: str, written: Sequence[_File]) -> str:
        """Return the folder that can become a volume for these files; empty: they are beside code."""
        if folder in self._volumes:
            return folder
        names = folder.split("/")
        for above in ("/".join(names[:count]) for count in range(2, len(names))):
            if not rules.is_general_folder(above) and self._judge_content(above) == "data":
                return above
        content = "code" if rules.is_system_folder(folder) else self._judge_content(folder)
        # Links keep fixed names without hiding the image's other files. Uploads beside a default picture need a volume
        has_fixed_names = all(file.replaces or file.is_database or rules.is_store(file.path) for file in written)
        needs_folder = not rules.is_general_folder(folder) and (not has_fixed_names or len(written) > MAX_LINKS)
        return folder if content == "data" or (content == "other" and needs_folder) else ""

    def _judge_content(self, folder: str) -> str:
        """Return what the image has in a folder: only "data" that the app has replaced, "other" files, or "code"."""
        if folder not in self._contents:
            self._contents[folder] = "code"  # if the folder cannot be read to its end
            with contextlib.suppress(OSError):
                self._contents[folder] = self._read_content(self._images[folder])
        return self._contents[folder]

    def _read_content(self, folder: ImageEntry | None) -> str:
        content, pending = "data", deque([folder] if folder is not None else [])
        while pending:
            for entry in pending.popleft().entries():
                mode, name = entry.place.lstat().st_mode, entry.place.name
                is_program = stat.S_ISREG(mode) and mode & 0o111 and "." not in name
                if time.monotonic() > self._deadline + SEARCH_S / 4:
                    return "code"
                if stat.S_ISDIR(mode):
                    pending.append(entry)
                elif rules.is_code(name) or is_program:
                    return "code"
                elif not rules.is_placeholder(name) and entry.path not in self._changed:
                    content = "other"
        return content


def _describe(path: str, written: Sequence[_File], *, is_folder: bool) -> DataPath:
    first = min(written, key=lambda file: (not file.is_database, file.path))
    shown, example = rules.make_printable(path), rules.make_printable(first.path)
    if shown != path or (not is_folder and path != first.path):
        return DataPath(path=shown, kind="pattern", example=example, has_database=first.is_database)
    if is_folder:
        return DataPath(path=path, kind="folder", example=example, has_database=first.is_database)
    return DataPath(
        path=path, kind="replaced-link" if first.replaces == "link" else "file", has_database=first.is_database
    )


def _is_unchanged(name: str, folder: int, status: os.stat_result, original: Path) -> bool:
    """Return whether a file is the image's. overlayfs also copies a file whose owner or mode changes."""
    before = original.lstat()
    if not stat.S_ISREG(before.st_mode) or before.st_size != status.st_size:
        return False
    if before.st_mtime_ns == status.st_mtime_ns:
        return True
    size = status.st_size
    return size <= _MAX_COMPARED_BYTES and read_start(name, folder, size) == files.read_small_file(original, size)


def _is_sqlite(name: str, folder: int) -> bool:
    return read_start(name, folder, len(_SQLITE_MAGIC)) == _SQLITE_MAGIC


def read_start(name: str, folder: int, size_bytes: int) -> bytes:
    """Return the start of a regular file; nothing for other entries. Opening a device may change it."""
    try:
        place = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    except FileNotFoundError:
        return b""
    try:
        is_file = stat.S_ISREG(os.fstat(place).st_mode)
        return files.read_small_file(Path(f"/proc/self/fd/{place}"), size_bytes) if is_file else b""
    finally:
        os.close(place)
