"""Packs a folder into a compressed tar stream and unpacks it again, with owners, modes, times, links, extended
attributes, ACLs and holes.

GNU tar and zstd do the work as child processes: they support all of that, and do not block the event loop. Links inside
the folder are not followed: tar creates links that point outside only after everything else.
"""

import contextlib
import errno
import os
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from pathlib import Path

from zlayer.base.aio import read_pipe, write_pipe
from zlayer.base.pipelines import COMMON, PACK, PIECE_BYTES, Pipeline
from zlayer.errors import ConflictError, HostError, InvalidError

HEAD_BYTES = 512  # one tar block: enough to recognize an uncompressed archive
UNPACK = ("tar", "--extract", "--same-owner", "--same-permissions", "--delay-directory-restore", *COMMON)
FULL_DISK = (os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT), "Wrote only")  # the last one is GNU tar's
# By the magic number at the start of the archive (magic(5))
DECOMPRESSORS: tuple[tuple[bytes, tuple[str, ...]], ...] = (
    (b"\x28\xb5\x2f\xfd", ("zstd", "--decompress", "--quiet", "--stdout")),
    (b"\x1f\x8b", ("gzip", "--decompress", "--stdout")),
    (b"\xfd7zXZ\x00", ("xz", "--decompress", "--stdout")),
)


async def pack(folder: Path, *, leave_out: Sequence[str] = ()) -> AsyncGenerator[bytes, None]:
    """Yield the folder's content, owner and mode as a tar archive compressed by zstd. A file that changes meanwhile is
    stored as it was read. Raises HostError, MissingToolError."""
    tar_command = [*PACK, *(f"--exclude=./{name}" for name in leave_out), f"--directory={folder}", "."]
    async with Pipeline() as programs:
        reader = programs.start((tar_command, ["zstd", "--quiet", "--stdout"]), is_read=True)
        while piece := await read_pipe(reader, PIECE_BYTES):
            yield piece
        packed, compressed = await programs.wait()
        if packed not in (0, 1) or compressed != 0:  # tar exits with 1 when a file changed while it was read
            raise HostError("the volume could not be read", where=str(folder), why=programs.errors())


async def unpack(folder: Path, pieces: AsyncIterator[bytes]) -> None:
    """Unpack an archive into an empty folder: tar, uncompressed or compressed by zstd, gzip or xz.

    Raises InvalidError when the input is not a complete archive, ConflictError when it does not fit, MissingToolError.
    """
    head = b""
    while len(head) < HEAD_BYTES and (piece := await anext(pieces, b"")):
        head += piece
    decompressor = next((words for magic, words in DECOMPRESSORS if head.startswith(magic)), None)
    if decompressor is None and head[257:262] != b"ustar":
        raise InvalidError(
            "this is not an archive of a volume",
            why="it is empty" if not head else "it is neither a tar file nor one compressed by zstd, gzip or xz",
            fix="send a file that `zlayer volume backup` has written",
        )
    unpacking = [*UNPACK, f"--directory={folder}"]
    async with Pipeline() as programs:
        writer = programs.start(
            ([unpacking] if decompressor is None else [list(decompressor), unpacking]), is_read=False
        )
        with contextlib.suppress(BrokenPipeError):  # the programs have exited; their error output has the reason
            await write_pipe(writer, head)
            while piece := await anext(pieces, b""):
                await write_pipe(writer, piece)
        programs.close_pipe()
        if any(await programs.wait()):
            words = programs.errors()
            if any(text in words for text in FULL_DISK):
                raise ConflictError(
                    "the archive's content does not fit on the disk", why=words, fix="free space on that disk"
                )
            raise InvalidError("the archive cannot be unpacked", why=words, fix="check that the file is complete")
