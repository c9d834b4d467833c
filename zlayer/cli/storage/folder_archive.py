"""Packs a folder for `zlayer volume restore`. The tar of macOS would add a file `._NAME` beside many files."""

import io
import stat
import tarfile
from collections.abc import Iterator
from pathlib import Path

from zlayer.errors import InvalidError

READ_BYTES = 1 << 18


def pack_folder(folder: Path) -> Iterator[bytes]:
    """Yield a tar archive of the folder's content, with owners, modes and links. Leaves out sockets, as tar does.

    Raises InvalidError, also for a file that shrinks meanwhile.
    """
    root = folder.resolve()
    pending = [root]
    with tarfile.open(fileobj=io.BytesIO(), mode="w") as describer:  # remembers hard links
        while pending:
            path = pending.pop()
            try:
                if stat.S_ISSOCK(path.lstat().st_mode):
                    continue
                entry = describer.gettarinfo(path, path.relative_to(root).as_posix())
                yield entry.tobuf(tarfile.PAX_FORMAT)
                if entry.isdir():
                    pending += sorted(path.iterdir(), reverse=True)
                elif entry.isreg():
                    yield from _read_padded(path, entry.size)
            except OSError as exc:
                raise InvalidError(f"cannot read {path}", why=exc.strerror or str(exc)) from exc
    yield bytes(2 * tarfile.BLOCKSIZE)


def _read_padded(path: Path, size_bytes: int) -> Iterator[bytes]:
    left_bytes = size_bytes
    with path.open("rb") as file:
        while left_bytes:
            piece = file.read(min(left_bytes, READ_BYTES))
            if not piece:
                raise InvalidError(f"{path} has changed while it was read", fix="stop the program that writes it")
            left_bytes -= len(piece)
            yield piece
    yield bytes(-size_bytes % tarfile.BLOCKSIZE)
