"""A node's side of the passes that copy a folder in use: see `zlayer.base.folder_passes`."""

import asyncio
import contextlib
import hashlib
import os
import time
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path

import msgspec

from zlayer.base.aio import write_pipe
from zlayer.base.changed_blocks import (
    CopyListing,
    DigestCache,
    write_blocks,
)
from zlayer.base.folder_passes import (
    LENGTH_BYTES,
    LISTING_WITH_SPACE,
    REMOVED_LENGTH_BYTES,
    PassSender,
    list_files,
    parse_listing,
)
from zlayer.base.pipelines import PIECE_BYTES, Pipeline
from zlayer.base.volume_paths import open_folder, open_parent
from zlayer.errors import InvalidError
from zlayer.model.storage.volume_moves import FolderSummary, PassStart
from zlayer.native import sync_file_system
from zlayer.node.agent.volumes.volume_archive import unpack
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread

DECOMPRESS = ("zstd", "--decompress", "--quiet", "--stdout")


async def read_changes(
    folder: Path, copied: bytes, since: float, *, is_last: bool = False
) -> AsyncGenerator[bytes, None]:
    """Yield what differs between the folder and its copy: a PassStart, then pieces for `write_changes`.

    `copied`: the result of `list_copy` for the copy. The rest is as in `PassSender.compare`.
    """
    started_at, sender = time.time(), PassSender(folder, run_in_volume_thread, sync_content)
    changes = await sender.compare(msgspec.msgpack.decode(copied, type=CopyListing), since, is_last=is_last)
    yield msgspec.json.encode(PassStart(started_at=started_at, files=changes.files, has_postgres=changes.has_postgres))
    async with contextlib.aclosing(sender.read(changes, is_last=is_last)) as pieces:
        async for piece in pieces:
            yield piece


async def write_changes(folder: Path, pieces: AsyncIterator[bytes], *, has_blocks: bool = True) -> None:
    """Apply a pass to the copy in `folder`. `pieces`: the output of `read_changes` after the PassStart.

    These are a list of paths to remove, changed blocks (unless `has_blocks` is False), and a tar archive. Raises
    InvalidError when the input is incomplete, ConflictError when it does not fit, MissingToolError.
    """
    changes = _Input(pieces)
    await run_in_volume_thread(_remove_paths, folder, await changes.read_frame(REMOVED_LENGTH_BYTES))
    if has_blocks and (piece := await changes.read_frame()):
        await _write_blocks(folder, piece, changes)
    await unpack(folder, changes.rest())


async def _write_blocks(folder: Path, first: bytes, changes: "_Input") -> None:
    """Apply the changed blocks of large files; `first`: their first piece."""
    reads, writes = os.pipe2(os.O_CLOEXEC)
    applying: asyncio.Future[None] | None = None
    try:
        async with Pipeline() as programs:
            writer = programs.start((DECOMPRESS,), is_read=False, far_end=writes)
            os.close(writes)
            writes = -1
            applying = asyncio.ensure_future(run_in_volume_thread(_apply_from_pipe, folder, reads))
            piece = first
            with contextlib.suppress(BrokenPipeError):  # the thread has failed
                while piece:
                    await write_pipe(writer, piece)
                    piece = await changes.read_frame()
            programs.close_pipe()
            await applying
            if any(await programs.wait()):
                raise InvalidError("the copy of a volume is damaged", why=programs.errors(), fix="try again")
    except ValueError as exc:
        raise InvalidError("the copy of a volume is damaged", why=str(exc), fix="try again") from exc
    finally:
        if writes >= 0:
            os.close(writes)
        if applying is None:
            os.close(reads)
        else:
            await asyncio.gather(applying, return_exceptions=True)


def _apply_from_pipe(folder: Path, descriptor: int) -> None:
    with open(descriptor, "rb", PIECE_BYTES) as messages:
        write_blocks(folder, messages)


class _Input:
    """Reads frames from pieces of any size, then the rest."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._buffer = b""

    async def read_frame(self, length_bytes: int = LENGTH_BYTES) -> bytes:
        """Return the next frame. Raises InvalidError when the input ends before."""
        return await self._read(int.from_bytes(await self._read(length_bytes)))

    async def _read(self, length: int) -> bytes:
        found = [self._buffer]
        missing = length - len(self._buffer)
        while missing > 0:
            piece = await anext(self._pieces, b"")
            if not piece:
                raise InvalidError(
                    "the copy of a volume broke off", why=f"{missing} bytes are missing", fix="try again"
                )
            found.append(piece)
            missing -= len(piece)
        data = b"".join(found)
        self._buffer = data[length:]
        return data[:length]

    async def rest(self) -> AsyncIterator[bytes]:
        """Yield what follows the last frame."""
        if self._buffer:
            yield self._buffer
        async for piece in self._pieces:
            yield piece


async def list_copy(folder: Path, cache: DigestCache) -> bytes:
    """Return what the copy in `folder` contains, for `read_changes`. Reads the large files that changed since the last
    call with the same cache."""
    files = await list_files(folder, listing=LISTING_WITH_SPACE)
    large = [path for path, entry in parse_listing(files) if entry.is_large]
    blocks = await run_in_volume_thread(cache.read, folder, large)
    return msgspec.msgpack.encode(CopyListing(files=files, blocks=blocks))


async def summarize_files(folder: Path) -> FolderSummary:
    """Return a summary that is equal for equal folders. Nothing may write to the folder."""
    return await run_in_volume_thread(_summarize, await list_files(folder, listing=LISTING_WITH_SPACE))


def _summarize(listed: bytes) -> FolderSummary:
    entries = sorted((path, entry.identity) for path, entry in parse_listing(listed))
    digest = hashlib.sha256()
    for path, identity in entries:
        digest.update(b" ".join((*identity, path)) + b"\0")
    sizes = [int(identity[4]) for _, identity in entries if len(identity) > 4]
    return FolderSummary(files=len(sizes), size_bytes=sum(sizes), digest=digest.hexdigest())


def _remove_paths(folder: Path, names: bytes) -> None:
    """Delete files and empty folders below `folder`."""
    with open_folder(folder) as root:
        for name in names.split(b"\0") if names else ():
            with (
                contextlib.suppress(FileNotFoundError, NotADirectoryError),
                open_parent(root, name) as (place, last),
            ):
                try:
                    os.unlink(last, dir_fd=place)
                except IsADirectoryError:
                    os.rmdir(last, dir_fd=place)


def sync_content(folder: Path) -> None:
    """Write all changes on the folder's file system to the disk."""
    with open_folder(folder) as root:
        sync_file_system(root)
