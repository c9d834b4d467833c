"""Chunks of unpacked layers, and blobs that are rebuilt from them (docs/deltas.md). Blocks on the disk.

`layers/HEX.chunks` is the index of a layer's chunks. It is a cache: written on demand, not synced, and deleted with its
layer or after a delta has failed. The caller holds the layers against garbage collection.
"""

import os
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from zlayer.base.files import remove_quietly, sync_folder
from zlayer.errors import DigestMismatchError
from zlayer.native import DeltaDecoder, start_writing, write_chunk_index
from zlayer.node.images.storage import temporary
from zlayer.node.images.storage.content import ContentStore, hex_of
from zlayer.node.images.storage.layers import CHUNKS_SUFFIX

_WORD_BYTES = 8  # size of the number of chunks, and of each hash


def read_hashes(layer: Path) -> bytes:
    """Return the hashes of a layer's chunks. Raises OSError."""
    with ExitStack() as opened:
        _, index = _open_base(layer, opened)
        count = int.from_bytes(os.pread(index, _WORD_BYTES, 0), "little")
        if not count:  # after a power failure, the file may be empty
            drop_indexes([layer])
        return os.pread(index, min(count * _WORD_BYTES, os.fstat(index).st_size), _WORD_BYTES)


def drop_indexes(layers: Sequence[Path]) -> None:
    """Delete the layers' indexes, so that the next delta uses the files as they are now."""
    for layer in layers:
        remove_quietly(layer.with_suffix(CHUNKS_SUFFIX))


class RebuiltBlob:
    """Writes one blob from a delta. `close` deletes what was not committed, even if `open` has failed."""

    def __init__(self, content: ContentStore, diff_id: str) -> None:
        self._content = content
        self._diff_id = diff_id
        self._opened = ExitStack()

    def open(self, bases: Sequence[Path], max_bytes: int, *, compresses: bool) -> None:
        """Create the temporary file. Raises ConflictError, OSError."""
        self._path, self._descriptor = temporary.open_file(self._content.folder, hex_of(self._diff_id))
        self._opened.callback(os.close, self._descriptor)
        self._opened.callback(remove_quietly, self._path)
        self._decoder = DeltaDecoder(self._descriptor, max_bytes=max_bytes, compresses=compresses)
        self._opened.callback(delattr, self, "_decoder")  # a traceback must not keep the bases' files open
        for base in bases:
            self._decoder.add_base(*_open_base(base, self._opened))

    def step(self, delta: memoryview) -> memoryview | None:
        """Write some MiB. Return the rest for the next call; None: more input is needed. Raises as DeltaDecoder."""
        used_bytes, has_more = self._decoder.step(delta)
        start_writing(self._descriptor, 0, 0)
        return delta[used_bytes:] if has_more else None

    def end(self) -> tuple[str, int]:
        """Check the diff id, and return the blob's digest and size. Raises DigestMismatchError, and as `step`."""
        diff_id, digest, size_bytes = self._decoder.end()
        if diff_id != self._diff_id:
            raise DigestMismatchError(
                f"layer {self._diff_id} has the wrong content",
                why=f"the delta results in {diff_id}",
                fix="send the layer without bases",
            )
        return digest, size_bytes

    def commit(self, digest: str) -> None:
        """Give the blob its name. It is safe on the disk when this returns. Raises OSError."""
        os.fsync(self._descriptor)
        self._path.rename(self._content.path(digest))
        sync_folder(self._content.folder)

    def close(self) -> None:
        """Close all files. Idempotent."""
        self._opened.close()


def _open_base(layer: Path, opened: ExitStack) -> tuple[int, int]:
    """Return descriptors of the layer's folder and index."""
    root = os.open(layer, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    opened.callback(os.close, root)
    path = layer.with_suffix(CHUNKS_SUFFIX)
    try:
        return root, opened.enter_context(path.open("rb")).fileno()
    except FileNotFoundError:
        unfinished, index = temporary.open_file(path.parent, path.name)
    opened.callback(os.close, index)
    opened.callback(remove_quietly, unfinished)
    write_chunk_index(root, index)
    unfinished.rename(path)
    return root, index
