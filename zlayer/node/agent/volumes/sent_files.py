"""Brings the files that were sent for a `source` into its volume; `sent_files_core` decides which.

The list of the last sent files is in the volume, so it stays right after a move or a restore. It is written last, and
each step can be repeated after a kill. Containers may use the volume meanwhile, so no link is followed.

An app may serve the list with its folder, so the list is encrypted. The key is an extended attribute of the file,
which copies of a volume keep and web servers do not send. Without the list, no file is replaced or removed.
All functions block, and raise OSError.
"""

import contextlib
import errno
import hashlib
import os
import stat
import threading
from collections.abc import Collection, Iterator, Mapping
from functools import cache, partial
from pathlib import Path, PurePosixPath

import msgspec

from zlayer.base.volume_paths import (
    NEW_FILE,
    list_volume,
    open_entry,
    open_file,
    open_folder,
    open_parent,
    open_path,
    remove_entry,
    walk_folder,
)
from zlayer.model.databases import MARKERS
from zlayer.model.deployment import SENT_PATH, SENT_TRACKED, Volume
from zlayer.native import sync_file_system
from zlayer.node.agent.volumes.initial_content import Owner, copy_content
from zlayer.node.agent.volumes.sent_files_core import (
    BLOCKED,
    EMPTY,
    FOLDER,
    JOURNALS,
    Changes,
    Sent,
    guard_copies,
    guard_database,
    plan_changes,
)
from zlayer.node.images import ImageEntry, StoredImage, read_text

LIST = ".zlayer-sent"
_TEMPORARY = ".zlayer-sent.new"
_KEY_ATTRIBUTE = "user.zlayer.key"
_NONCE = bytes(12)  # each key encrypts one list
_MAX_LIST_BYTES = 256 << 20  # a container may have replaced the list
_SQLITE_HEADER = b"SQLite format 3\0"
_SETTINGS = (".conf", ".cnf")  # files in a database's folder that are no part of its data
_lock = threading.Lock()  # services that share a volume start at the same time


class _List(msgspec.Struct, frozen=True):
    """The content of LIST. Paths start at the volume's root."""

    version: int = 1
    images: dict[str, str] = {}  # by subpath: the image whose files are there
    files: dict[str, Sent] = {}
    copied: dict[str, list[str]] = {}  # see `guard_copies`
    writing: dict[str, str] = {}  # the contents that an unfinished update writes, which are thus not a container's


def find_sent(image: StoredImage) -> ImageEntry | None:
    """Return the file or folder in an image of a `source`."""
    entry = ImageEntry("/", image.layers[::-1]).entry(SENT_PATH)
    return entry if entry is not None and not entry.place.is_symlink() else None


def read_tracked(image: StoredImage) -> dict[str, bool] | None:
    """Return the content of SENT_TRACKED in an image of a `source`; None: it has no valid one."""
    try:
        return msgspec.json.decode(read_text(image.layers, f"/{SENT_TRACKED}", _MAX_LIST_BYTES), type=dict[str, bool])
    except msgspec.DecodeError:
        return None


def walk_sent(top: ImageEntry, path: str) -> Iterator[tuple[str, ImageEntry]]:
    """Yield `top` at `path`, and all entries below it, each after its folder."""
    pending = [(path, top)]
    while pending:
        path, entry = pending.pop()
        yield path, entry
        pending += [(_join(path, one.place.name), one) for one in entry.entries()] if entry.is_folder else []


def find_subpath(folder: Path, volume: Volume, sent: ImageEntry | None) -> str:
    """Return where a `source` is in its volume. A volume is a folder, so a single file is in it under its own name."""
    name = PurePosixPath(volume.source or "").name
    if volume.subpath or not name:
        return volume.subpath or ""
    if sent is not None:
        return "" if sent.is_folder else name
    with open_folder(folder) as root:
        files = _read_list(root).files
    return name if files.keys() == {name} else ""


def is_absent(folder: Path, volume: Volume, sent: ImageEntry) -> bool:
    """Return whether the volume has nothing at the place of a `source`."""
    if not (subpath := find_subpath(folder, volume, sent)):
        return not list_volume(folder)
    with open_folder(folder) as root:
        return _read_content(root, subpath) is None


def find_conflicts(folder: Path, volume: Volume, sent: ImageEntry, tracked: Mapping[str, bool] | None) -> list[str]:
    """Return the files that both the sender and a container have changed."""
    subpath = find_subpath(folder, volume, sent)
    with _lock, open_folder(folder) as root:
        return _plan(root, _read_list(root), subpath, _describe(dict(walk_sent(sent, subpath))), tracked)[0].conflicts


def update_files(
    folder: Path, volume: Volume, sent: ImageEntry, owner: Owner | None, tracked: Mapping[str, bool] | None = None
) -> Changes | None:
    """Apply the sender's changes, unless there are conflicts. Return them; None: the volume has these files already.

    `owner`: that of new files; None: their owner on the sender's machine. `tracked`: from `read_tracked`.
    """
    subpath = find_subpath(folder, volume, sent)
    with _lock, open_folder(folder) as root:
        last = _read_list(root)
        if last.images.get(subpath) == volume.image:
            return None
        entries = dict(walk_sent(sent, subpath))
        now = _describe(entries)
        changes, copied = _plan(root, last, subpath, now, tracked)
        if changes.conflicts:
            return changes
        # A service that mounts a path inside this one may have started first
        if not subpath and "" not in last.files and (last.files or not list_volume(folder)):
            _set_attributes(root, sent.place.lstat(), owner)
        for path in reversed(changes.removed):
            with _open_parent(root, path) as (parent, name):
                remove_entry(name, parent)
        for path in changes.written:
            make_subfolder(root, path.rpartition("/")[0], owner)
            if path == changes.written[0]:  # not earlier: `make_subfolder` looks for an empty volume
                writing = last.writing | {one: now[one].content for one in changes.written}
                _write_list(root, msgspec.structs.replace(last, writing=writing))
            with _open_parent(root, path) as (parent, name):
                _write(entries[path], name, parent, owner)
        for path in changes.new_modes:
            with open_file(root, os.fsencode(path), os.O_RDONLY) if path else open_path(root, ()) as opened:
                os.fchmod(opened, now[path].mode)
        sync_file_system(root)
        images = {at: one for at, one in last.images.items() if not (_is_in(at, subpath) or _is_in(subpath, at))}
        files = {path: one for path, one in last.files.items() if not _is_in(path, subpath)}
        images[subpath] = volume.image or ""
        writing = {path: one for path, one in last.writing.items() if not _is_in(path, subpath)}
        _write_list(root, _List(images=images, files=files | changes.known, copied=copied, writing=writing))
        return changes


def make_subfolder(root: int, path: str, owner: Owner | None) -> None:
    """Create the missing folders of a path below `root`. The path itself may be a file."""
    parts = PurePosixPath(path).parts
    if parts and owner is not None and os.fstat(root).st_uid == 0 and next(walk_folder(root), None) is None:
        os.fchown(root, *owner)  # as an empty volume that is mounted as a whole
    for depth, name in enumerate(parts):
        with open_path(root, parts[:depth]) as parent, contextlib.suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=parent)
            with open_path(parent, (name,)) as made:
                os.fchown(made, *(owner or (0, 0)))
                os.fchmod(made, 0o755)


def _join(folder: str, name: str) -> str:
    return f"{folder}/{name}" if folder else name


def _is_in(path: str, folder: str) -> bool:
    return not folder or f"{path}/".startswith(f"{folder}/")


@contextlib.contextmanager
def _open_parent(root: int, path: str) -> Iterator[tuple[int, str]]:
    with open_parent(root, os.fsencode(path)) as (parent, name):
        yield parent, os.fsdecode(name)


def _describe(entries: Mapping[str, ImageEntry]) -> dict[str, Sent]:
    described = {}
    for path, entry in entries.items():
        if path not in (LIST, _TEMPORARY):
            with open_folder(entry.place.parent) as parent:
                described[path] = Sent(_content_of(entry.place.name, parent), entry.place.lstat().st_mode & 0o1777)
    return described


def _plan(
    root: int, last: _List, subpath: str, now: Mapping[str, Sent], tracked: Mapping[str, bool] | None
) -> tuple[Changes, dict[str, list[str]]]:
    """Return the changes, and `_List.copied` after them."""
    before = {path: sent for path, sent in last.files.items() if _is_in(path, subpath)}

    @cache
    def has_other_files() -> bool:
        with open_path(root, PurePosixPath(subpath).parts) as top:
            paths = (_join(subpath, path) for path in walk_folder(top))
            return any(path not in before and path not in now and not path.startswith(LIST) for path in paths)

    in_volume = None if tracked is None else {_join(subpath, path): tracked[path] for path in tracked}
    read_content = cache(partial(_read_content, root))
    changes = plan_changes(before, now, in_volume, read_content, has_other_files)
    written = set(changes.written)
    equal = {
        path
        for path, sent in now.items()
        if sent.content not in (FOLDER, EMPTY, before.get(path, Sent("")).content, last.writing.get(path))
        if path not in written and not path.endswith("-shm") and read_content(path) == sent.content
    }
    if not before:  # an import or a restore has filled the volume, also with the project's source
        equal &= {path for parts in _find_databases(root, now, changes, equal) for path in parts}
    copied = {path: older for path, older in last.copied.items() if path not in written or read_content(path)}
    copied |= {path: sorted({*copied.get(path, ()), before.get(path, Sent("")).content}) for path in equal}
    guard_copies(changes, before, copied)
    for parts in _find_databases(root, now, changes, (*changes.written, *changes.removed)):
        guard_database(changes, {path for path in parts if _is_in(path, subpath)}, before, now, read_content, copied)
    replaced = (path for path in changes.written if path in copied)
    return changes, {path: copied[path] for path in copied.keys() - replaced}


def _find_databases(
    root: int, now: Mapping[str, Sent], changes: Changes, touched: Collection[str]
) -> Iterator[set[str]]:
    """Yield the paths that belong to each database in the volume that the `touched` paths may concern."""
    for path in sorted({path.rpartition("-")[0] if path.endswith(JOURNALS) else path for path in touched}):
        if _is_sqlite(root, path):
            yield {path, *(path + end for end in JOURNALS)}
    for marker in now if touched else ():
        folder, _, name = marker.rpartition("/")
        if name in MARKERS and _read_content(root, marker) not in (None, BLOCKED):
            with open_path(root, PurePosixPath(folder).parts) as top:
                paths = {_join(folder, path) for path in walk_folder(top)} | {one for one in now if _is_in(one, folder)}
            source = {path for path, sent in changes.known.items() if sent.is_tracked}
            paths -= set() if marker in source else source
            yield {path for path in paths if not path.endswith(_SETTINGS) and not path.startswith(LIST)}


def _is_sqlite(root: int, path: str) -> bool:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, ValueError), _open_parent(root, path) as (at, name):
        if stat.S_ISREG(os.lstat(name, dir_fd=at).st_mode):
            with open_entry(name, os.O_RDONLY, at) as descriptor:
                return os.read(descriptor, len(_SQLITE_HEADER)) == _SQLITE_HEADER
    return False


def _read_content(root: int, path: str) -> str | None:
    if not path:
        return FOLDER
    try:
        with _open_parent(root, path) as (parent, name):
            return _content_of(name, parent)
    except (FileNotFoundError, ValueError):  # ValueError: a container has written `..` into the list
        return None
    except NotADirectoryError:
        return BLOCKED


def _content_of(name: str, folder: int) -> str:
    mode = os.lstat(name, dir_fd=folder).st_mode
    if stat.S_ISLNK(mode):
        return f"link {os.readlink(name, dir_fd=folder)}"
    if not stat.S_ISREG(mode):
        return FOLDER if stat.S_ISDIR(mode) else BLOCKED
    with open_entry(name, os.O_RDONLY, folder) as descriptor, open(descriptor, "rb", closefd=False) as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:32]


def _write(entry: ImageEntry, name: str, folder: int, owner: Owner | None) -> None:
    """Create or replace an entry. A replaced file keeps its owner, which an entry point may have set."""
    status = entry.place.lstat()
    with contextlib.suppress(FileNotFoundError):
        present = os.lstat(name, dir_fd=folder)
        owner = present.st_uid, present.st_gid
        if entry.is_folder or stat.S_ISDIR(present.st_mode):
            remove_entry(name, folder)
    remove_entry(_TEMPORARY, folder)
    if entry.is_folder:
        os.mkdir(_TEMPORARY, 0o700, dir_fd=folder)
        with open_path(folder, (_TEMPORARY,)) as made:
            _set_attributes(made, status, owner)
    elif stat.S_ISLNK(status.st_mode):
        os.symlink(entry.place.readlink(), _TEMPORARY, dir_fd=folder)
    else:
        with open_entry(_TEMPORARY, NEW_FILE, folder) as file:
            if stat.S_ISREG(status.st_mode):
                copy_content(entry.place, file, status.st_size)
            _set_attributes(file, status, owner)
    os.rename(_TEMPORARY, name, src_dir_fd=folder, dst_dir_fd=folder)


def _set_attributes(descriptor: int, status: os.stat_result, owner: Owner | None) -> None:
    os.fchown(descriptor, *(owner or (status.st_uid, status.st_gid)))
    os.fchmod(descriptor, status.st_mode & 0o1777)


def _read_list(root: int) -> _List:
    """Return the list; an empty one if a container has removed or damaged it."""
    with contextlib.suppress(FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError):
        if stat.S_ISREG(os.lstat(LIST, dir_fd=root).st_mode):
            with open_entry(LIST, os.O_RDONLY, root) as descriptor, open(descriptor, "rb", closefd=False) as file:
                size_bytes = min(os.fstat(descriptor).st_size, _MAX_LIST_BYTES)
                return msgspec.json.decode(_decrypt(file.read(size_bytes), descriptor), type=_List)
    return _List()


def _write_list(root: int, sent: _List) -> None:
    remove_entry(_TEMPORARY, root)
    with open_entry(_TEMPORARY, NEW_FILE, root) as descriptor, open(descriptor, "wb", closefd=False) as file:
        file.write(_encrypt(msgspec.json.encode(sent), descriptor))
        file.flush()
        os.fsync(descriptor)
    with contextlib.suppress(FileNotFoundError):
        if stat.S_ISDIR(os.lstat(LIST, dir_fd=root).st_mode):
            remove_entry(LIST, root)
    os.rename(_TEMPORARY, LIST, src_dir_fd=root, dst_dir_fd=root)


def _encrypt(text: bytes, file: int) -> bytes:
    """Give the file a new key, and return its content: `text` itself on a file system without extended attributes."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # slow to import

    key = os.urandom(32)
    try:
        os.setxattr(file, _KEY_ATTRIBUTE, key)
    except OSError as exc:
        if exc.errno != errno.ENOTSUP:
            raise
        return text
    return AESGCM(key).encrypt(_NONCE, text, None)


def _decrypt(content: bytes, file: int) -> bytes:
    """Return the text of a file's content; the content itself if the file has no key that fits."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # slow to import

    try:
        return AESGCM(os.getxattr(file, _KEY_ATTRIBUTE)).decrypt(_NONCE, content, None)
    except (InvalidTag, ValueError):
        return content
    except OSError as exc:
        if exc.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise
        return content
