"""Unpacked layers, each in its own folder, shared read-only by all containers (lower folders of overlayfs).

`layers/HEX/` has the files of a layer. `layers/HEX.json` is its record, and exists only if the layer is complete. HEX
is the diff id, the hash of the uncompressed archive.

Some layers have files in folders that they do not describe. These folders get their owner and mode from the layers
below, so the result is different on top of other layers. HEX is then the chain id, which covers the layers below, too.

A layer is unpacked into a temporary folder, checked, synced, and renamed, and then its record is (group_commit.py). A
folder without a record comes from a crash between those two steps, and is created again. `layers/HEX.RANDOM/` is a
layer that had changed on the disk and was replaced while containers used it; it is kept for them.

All methods block on the disk: call them in a thread.
"""

import contextlib
import errno
import fcntl
import hashlib
import os
import secrets
import stat
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from zlayer.base.files import (
    exchange_paths,
    make_folder,
    read_small_file,
    remove_quietly,
    sync_folder,
    write_atomically,
)
from zlayer.base.formats import FileFormat
from zlayer.config import ImageLimits
from zlayer.errors import DigestMismatchError, ImageError, LayerRefusedError
from zlayer.native import LayerUnpack, sync_file_system
from zlayer.node.images.storage import temporary
from zlayer.node.images.storage.content import hex_of
from zlayer.node.images.storage.leases import hold_other_layer, layers_in_use

CHUNKS_SUFFIX = ".chunks"  # of the index of a layer's chunks (chunks.py)
_OPAQUE = "trusted.overlay.opaque"
_MAX_LINKS = 40  # limit on symbolic links in one path, as in the kernel


class LayerId(NamedTuple):
    """A layer at its position in an image. Its folder is named after one of the two ids, so both must be held."""

    diff_id: str
    chain_id: str  # digest of the diff ids of this layer and all layers below


def layer_ids(diff_ids: Iterable[str]) -> tuple[LayerId, ...]:
    """Return the ids of an image's layers, lowest first. Even the lowest layer has a chain id that differs from its
    diff id."""
    chain = hashlib.sha256()
    ids = []
    for diff_id in diff_ids:
        chain.update(diff_id.encode())
        ids.append(LayerId(diff_id, f"sha256:{chain.hexdigest()}"))
    return tuple(ids)


class LayerRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a complete layer."""

    diff_id: str
    chain_id: str = ""  # set if the files only fit on top of certain layers; empty: on top of any layers
    uncompressed_bytes: int
    file_bytes: int
    entries: int
    is_root_opaque: bool = False  # whether the layer hides all layers below
    xattrs_dropped: int = 0
    version: int = 1


LAYER = FileFormat(LayerRecord)


class StoredLayer(NamedTuple):
    """A complete layer, and the folder with its files."""

    path: Path
    record: LayerRecord


class PartialLayer:
    """A layer that is being unpacked into a temporary folder. `close` deletes the folder, unless the layer was
    committed."""

    def __init__(self, folder: Path, diff_id: str, limits: ImageLimits, *, alone: bool) -> None:
        self.diff_id = diff_id
        memory_bytes = limits.large_layer_memory_bytes if alone else limits.layer_memory_bytes
        self.path, self._descriptor = temporary.open_folder(folder, hex_of(diff_id))
        try:
            self._unpack: LayerUnpack | None = LayerUnpack(
                self._descriptor,
                max_bytes=limits.max_layer_bytes,
                max_entries=limits.max_layer_entries,
                max_memory_bytes=memory_bytes,
            )
        except MemoryError:
            self.close()
            raise
        self.record: LayerRecord | None = None  # the layer's record, set by `end`
        self.compressed_digest = ""  # digest of the compressed input; set by `end`, even if that raises
        # The layer was refused only because it needs more memory than it may use while other layers are unpacked.
        self.is_too_large = False
        self._alone = alone
        # folders that contain files of the layer, but are not described in it; parents first
        self.implicit: tuple[str, ...] = ()

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Unpack the next bytes of the compressed layer. Raises LayerRefusedError, ImageError."""
        try:
            self._unpacking().feed(data)
        except LayerRefusedError as exc:
            raise self._refused(exc) from exc
        except OSError as exc:
            raise self._failed(exc) from exc

    def end(self) -> None:
        """Complete the files after the last byte, and check the diff id.

        Raises DigestMismatchError, LayerRefusedError (again, if `feed` has raised it), ImageError.
        """
        unpack = self._unpacking()
        self._unpack = None  # release half a MiB, which the commit does not need
        try:
            unpack.end()
        except LayerRefusedError as exc:
            raise self._refused(exc) from exc
        except OSError as exc:
            raise self._failed(exc) from exc
        finally:
            self.compressed_digest = f"sha256:{unpack.compressed_digest}"
            self.is_too_large = unpack.is_short_of_memory and not self._alone
        diff_id = f"sha256:{unpack.diff_id}"
        if diff_id != self.diff_id:
            raise DigestMismatchError(
                f"layer {self.diff_id} has the wrong content", why=f"its uncompressed digest is {diff_id}"
            )
        self.implicit = tuple(os.fsdecode(path) for path in _implicit_folders(unpack))
        self.record = LayerRecord(
            diff_id=self.diff_id,
            uncompressed_bytes=unpack.uncompressed_bytes,
            file_bytes=unpack.file_bytes,
            entries=unpack.entries,
            is_root_opaque=unpack.is_root_opaque,
            xattrs_dropped=unpack.xattrs_dropped,
        )

    @property
    def complete_record(self) -> LayerRecord:
        """The layer's record, which `end` creates."""
        if self.record is None:
            raise RuntimeError("a layer is committed before its end")
        return self.record

    @property
    def name(self) -> str:
        """The digest after which the layer's folder is named."""
        return self.complete_record.chain_id or self.diff_id

    def close(self) -> None:
        """Delete the temporary folder, unless the layer was committed. Idempotent."""
        self._unpack = None  # LayerUnpack has its own descriptor of the folder
        if self._descriptor >= 0:
            temporary.discard(self.path)
            # close this last, because any process may delete a temporary folder that is not locked
            os.close(self._descriptor)
            self._descriptor = -1

    def _unpacking(self) -> LayerUnpack:
        if self._unpack is None:
            raise RuntimeError("a layer is fed after its end")
        return self._unpack

    def _refused(self, exc: LayerRefusedError) -> LayerRefusedError:
        return LayerRefusedError(f"layer {self.diff_id} is refused", where=exc.where, why=exc.why, fix=exc.fix)

    def _failed(self, exc: OSError) -> ImageError:
        fix = "zlayer images prune, or enlarge the disk" if exc.errno in (errno.ENOSPC, errno.EDQUOT) else ""
        return ImageError(
            f"layer {self.diff_id} cannot be unpacked",
            where=str(exc.filename or self.path),
            why=str(exc.strerror),
            fix=fix,
        )


class LayerStore:
    """Stores unpacked layers in one folder. The constructor does no I/O."""

    def __init__(self, folder: Path, containers: Path, limits: ImageLimits) -> None:
        self._folder = folder
        self._containers = containers
        self._limits = limits
        self._trash: deque[Path] = deque()  # temporary folders of removed layers

    def prepare(self) -> None:
        """Create the folder, and delete temporary files of dead processes. Other users cannot enter it, because
        layers contain setuid files."""
        make_folder(self._folder)
        with self._lock():  # temporary files of records have no lock, so their writers hold this one
            temporary.sweep(self._folder)

    @property
    def folder(self) -> Path:
        """The folder that has the layers."""
        return self._folder

    def find(self, layer: LayerId) -> StoredLayer | None:
        """Return the complete layer for this position in an image, or None. Raises FormatTooNewError."""
        for name in layer:
            record = self.record(name)
            if record is not None:
                return StoredLayer(self._folder / hex_of(name), record)
        return None

    def record(self, name: str) -> LayerRecord | None:
        """Return the record of a complete layer, by diff id or chain id, or None. Raises FormatTooNewError."""
        path = self._record_path(name)
        try:
            record = LAYER.decode_file(read_small_file(path), path)
        except (FileNotFoundError, ValueError):
            return None
        return record if path.with_suffix("").is_dir() else None

    def begin(self, diff_id: str, *, alone: bool) -> PartialLayer:
        """Start to unpack a layer. `alone`: no other layer is being unpacked, so that this one may use more memory."""
        return PartialLayer(self._folder, diff_id, self._limits, alone=alone)

    def add_folder_attributes(self, layer: PartialLayer, layer_id: LayerId, lower: Sequence[StoredLayer]) -> None:
        """Copy the attributes of folders that the layer does not describe from the layers below it. After that, the
        layer can only be used at the position `layer_id`.

        `lower`: the layers below, lowest first, all complete.
        """
        if layer.implicit:
            _copy_folder_attributes(layer, lower)
            layer.record = msgspec.structs.replace(layer.complete_record, chain_id=layer_id.chain_id)

    @contextlib.contextmanager
    def committing(self, ended: Sequence[PartialLayer]) -> Iterator[Callable[[], None]]:
        """Commit unpacked layers in two steps: write their records to temporary files, then rename everything.

        Yields a function for the second step. Call it after all these files were synced. If another process has
        completed the same layer, that one is kept. Raises OSError.
        """
        records: dict[str, Path] = {}
        try:
            for layer in ended:
                self._write_record(layer, records)
            yield lambda: self._commit(ended, records)
        finally:
            for record in records.values():
                remove_quietly(record)

    def _write_record(self, layer: PartialLayer, records: dict[str, Path]) -> None:
        path, descriptor = temporary.open_file(self._folder, self._record_path(layer.name).name)
        records[layer.name] = path  # register the file before writing, which fails on a full disk
        with os.fdopen(descriptor, "wb") as file:
            file.write(msgspec.json.encode(layer.complete_record))

    def _commit(self, ended: Sequence[PartialLayer], records: Mapping[str, Path]) -> None:
        with self._lock():
            missing = [layer for layer in ended if self.record(layer.name) is None]
            for layer in missing:
                self._rename_to_final(layer, self._record_path(layer.name).with_suffix(""))
            if missing:
                sync_folder(self._folder)  # the layer must reach the disk before its record
            for layer in missing:
                records[layer.name].rename(self._record_path(layer.name))

    def remove(self, name: str) -> bool:
        """Remove a layer that `unused` returned; return False if it is gone already. Its name is free at once, and its
        files stay until `delete_next_removed`."""
        with self._lock():
            remove_quietly(self._folder / f"{name}{CHUNKS_SUFFIX}")
            remove_quietly(self._folder / f"{name}.json")
            sync_folder(self._folder)
            try:
                self._trash.append(temporary.rename_away(self._folder / name))
            except FileNotFoundError:
                return False
        return True

    def delete_next_removed(self) -> bool:
        """Delete the files of one removed layer. Return False if there was none. Raises OSError."""
        try:
            folder = self._trash.popleft()  # atomic: two collections may delete at the same time
        except IndexError:
            return False
        temporary.discard(folder)
        return True

    def replace(self, layer: PartialLayer, name: str) -> None:
        """Replace a layer that has changed on the disk, or is missing. `name`: the digest after which its folder is
        named.

        Running containers keep the old folder until they are removed. Raises OSError.
        """
        folder = os.open(self._folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            sync_file_system(folder)
            with self._lock():
                self._rename_to_final(layer, self._record_path(name).with_suffix(""))
                os.fsync(folder)
                write_atomically(self._record_path(name), msgspec.json.encode(layer.complete_record))
        finally:
            os.close(folder)

    def _rename_to_final(self, layer: PartialLayer, final: Path) -> None:
        """Rename a synced temporary folder to `final` in one step. A folder that has this name already, but no
        record, is deleted, unless containers use it."""
        if not final.exists():
            layer.path.rename(final)
            return
        aside = final.with_name(f"{final.name}.{secrets.token_hex(4)}")
        layer.path.rename(aside)
        # Before the exchange: after a crash, containers must still have their layer.
        hold_other_layer(self._containers, final, aside)
        exchange_paths(aside, final)
        # After the exchange: also for containers that started meanwhile. From now on, new ones use the new folder.
        if not hold_other_layer(self._containers, final, aside):
            # without this sync, a power failure could undo the exchange, and leave the name to the deleted folder
            sync_folder(self._folder)
            temporary.discard(temporary.rename_away(aside))

    def list_in_use(self) -> frozenset[str]:
        """Return the names of the layer folders that containers use."""
        return layers_in_use(self._containers)

    def unused(self, needed: Collection[str]) -> list[str]:
        """Return the names of layer folders that no container uses, and whose diff id or chain id is not in
        `needed`."""
        in_use = layers_in_use(self._containers)
        return [
            entry.name
            for entry in self._folder.iterdir()
            if not entry.name.startswith(".")
            and entry.is_dir()
            and entry.name not in in_use
            and f"sha256:{entry.name}" not in needed
        ]

    def _record_path(self, name: str) -> Path:
        return self._folder / f"{hex_of(name)}.json"

    @contextlib.contextmanager
    def _lock(self) -> Iterator[None]:
        """Lock the folder for a rename and its record, because two processes may finish one layer at the same time."""
        descriptor = os.open(self._folder / ".lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)


def _implicit_folders(unpack: LayerUnpack) -> Iterator[bytes]:
    index = 0
    while (path := unpack.implicit_folder(index)) is not None:
        yield path
        index += 1


def _copy_folder_attributes(layer: PartialLayer, lower: Sequence[StoredLayer]) -> None:
    """Copy owner, mode, time and attributes of folders that the layer does not describe from the layers below.

    Without this, a layer that only has `tmp/x` would turn a sticky /tmp into 0755 in every container. If a lower layer
    has a symbolic link there, the folder covers the link, as always in overlayfs, and gets the attributes of the link's
    target.
    """
    for path in layer.implicit:
        if (source := _find_folder(lower, path)) is not None:
            _copy_attributes(source, layer.path / path)


def _find_folder(lower: Sequence[StoredLayer], path: str) -> Path | None:
    """Return the folder at `path` in the topmost layer that has it, or None. Links are resolved inside the layers,
    never on this machine."""
    for _ in range(_MAX_LINKS):
        for layer in reversed(lower):
            kind, at = _find_in_layer(layer.path, path)
            if kind == "folder":
                return at
            if kind == "link":
                break
            if kind == "hidden" or layer.record.is_root_opaque:
                return None
        else:
            return None
        link = at.relative_to(layer.path)
        remaining = Path(path).relative_to(link)
        path = os.path.normpath(Path("/", link.parent, at.readlink(), remaining)).lstrip("/")
    return None


def _find_in_layer(layer: Path, path: str) -> tuple[str, Path]:
    """Return what is at `path` in one layer, and where the search ended: `absent`, `folder`, `link` (at the path or
    on the way to it), or `hidden` (this layer hides the path in all layers below)."""
    at = layer
    is_opaque = False
    for part in Path(path).parts:
        at = at / part
        try:
            status = at.lstat()
        except OSError as exc:
            # a symbolic link can contain any text, so the path may be too long
            if exc.errno not in (errno.ENOENT, errno.ENAMETOOLONG):
                raise
            return "hidden" if is_opaque else "absent", at
        if stat.S_ISLNK(status.st_mode):
            return "link", at
        if not stat.S_ISDIR(status.st_mode):
            return "hidden", at  # a whiteout, or a file that an upper layer replaces with a folder
        is_opaque = is_opaque or _is_opaque(at)
    return "folder", at


def _is_opaque(folder: Path) -> bool:
    try:
        return os.getxattr(folder, _OPAQUE, follow_symlinks=False) == b"y"
    except OSError as exc:
        if exc.errno in (errno.ENODATA, errno.ENOTSUP):
            return False
        raise


def _copy_attributes(source: Path, target: Path) -> None:
    status = source.lstat()
    os.chown(target, status.st_uid, status.st_gid, follow_symlinks=False)
    target.chmod(stat.S_IMODE(status.st_mode))
    for name in os.listxattr(source, follow_symlinks=False):
        if name.startswith("user."):
            os.setxattr(target, name, os.getxattr(source, name, follow_symlinks=False), follow_symlinks=False)
    os.utime(target, ns=(status.st_mtime_ns, status.st_mtime_ns), follow_symlinks=False)
