"""Copies a folder in several passes while programs use it. Each pass sends only what differs from the copy. After the
last pass, which runs while nobody writes, the copy is equal.

A file is sent if its type, owner, mode, size or modification time differs from the copy, or if it changed (ctime) since
the previous pass started. So a pass needs no state except that time, and an interrupted pass can be repeated.
"""

import asyncio
import contextlib
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from zlayer.base.aio import read_pipe
from zlayer.base.changed_blocks import (
    CopyListing,
    write_changed_blocks,
)
from zlayer.base.pipelines import NICENESS, PACK, PIECE_BYTES, Pipeline, open_scratch_file
from zlayer.base.volume_paths import open_folder
from zlayer.errors import HostError

InThread = Callable[..., Awaitable[Any]]

TEMPORARY = ".zlayer-new"  # where a node prepares the first content of a volume
LEFT_OUT = (TEMPORARY, "lost+found")  # at the top of the folder
LENGTH_BYTES = 4
REMOVED_LENGTH_BYTES = 8
CLOCK_S = 2.0  # time stamps of files may be that much older than the change: some file systems store whole seconds
LISTING = r"%y %m %U %G %s %T@ %C@ %P\0"  # clients read it, too (docs/api.md)
LISTING_WITH_SPACE = LISTING.replace("%P", "%n %b %P")
LARGE_BYTES = 1 << 20
COMPRESS = ("zstd", "-1", "--quiet", "--stdout")


class ListedEntry(NamedTuple):
    """A file, folder or link, as find(1) prints it."""

    kind: bytes
    mode: bytes
    user: bytes
    group: bytes
    size: bytes
    modified: bytes  # Unix seconds with a fraction
    changed: bytes
    links: bytes
    sectors: bytes  # of 512 bytes, without holes

    @property
    def identity(self) -> tuple[bytes, ...]:
        """What must be equal in the copy. The size and time of a folder change with its content."""
        owner = self[:4]
        return owner if self.kind == b"d" else (*owner, self.size, self.modified.partition(b".")[0])

    @property
    def is_large(self) -> bool:
        """Whether only changed blocks of the file are sent. tar handles links and holes better."""
        size = int(self.size)
        return self.kind == b"f" and size >= LARGE_BYTES and self.links == b"1" and int(self.sectors) * 512 >= size


class PassChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The files and folders that a pass sends, and those that it removes."""

    files: int
    packed_bytes: int  # the disk space of those that are sent whole
    has_postgres: bool
    left_out: bytes  # names for tar
    patched: dict[bytes, bytes]  # large files with changes, and the digests of their copies
    removed: bytes


class PassSender:
    """The sending side of the passes over one folder. All methods raise HostError and MissingToolError.

    `in_thread`: runs blocking work. `sync`: writes the changes of the folder's file system to the disk.
    """

    def __init__(self, folder: Path, in_thread: InThread, sync: Callable[[Path], None]) -> None:
        self._folder, self._in_thread, self._sync = folder, in_thread, sync
        self._identity: tuple[int, int] | None = None  # device and inode of the folder
        self.block_bytes = 0  # the compressed size of the changed blocks in the last pass

    async def compare(self, copy: CopyListing, since: float, *, is_last: bool) -> PassChanges:
        """Return what differs from the copy. `since`: when the previous pass started; 0: there was none. `is_last`:
        nobody writes to the folder, so every error counts."""
        await self._in_thread(self._check_identity)
        listed = await list_files(self._folder, listing=LISTING_WITH_SPACE, is_live=not is_last)
        await self._in_thread(self._check_identity)
        changes: PassChanges = await self._in_thread(_compare, listed, copy, since - CLOCK_S)
        return changes

    async def read(
        self, changes: PassChanges, *, is_last: bool, is_compressed: bool = True
    ) -> AsyncGenerator[bytes, None]:
        """Yield the paths to remove, the changed blocks of large files, and a tar archive of the other changes."""
        folder, niceness, self.block_bytes = self._folder, 0 if is_last else NICENESS, 0
        yield len(changes.removed).to_bytes(REMOVED_LENGTH_BYTES) + changes.removed
        if not is_last:
            # A memory-mapped file gets a new time only at the first write after its pages were written to the disk
            await self._in_thread(self._sync, folder)
        if changes.patched:
            async with contextlib.aclosing(_read_blocks(folder, changes.patched, niceness, self._in_thread)) as pieces:
                async for piece in pieces:
                    self.block_bytes += len(piece)
                    yield _frame(piece)
        yield _frame(b"")
        names = open_scratch_file("unchanged")
        try:
            await self._in_thread(_write_all, names, changes.left_out)
            command = [*PACK, "--anchored", "--no-wildcards", *(f"--exclude=./{name}" for name in LEFT_OUT)]
            command += [f"--exclude-from=/proc/{os.getpid()}/fd/{names}", f"--directory={folder}", "."]
            async with Pipeline(niceness) as programs:
                reader = programs.start((command, COMPRESS) if is_compressed else (command,), is_read=True)
                while piece := await read_pipe(reader, PIECE_BYTES):
                    yield piece
                packed, *others = await programs.wait()
                if packed not in ((0,) if is_last else (0, 1)) or any(others):  # 1: a file changed while it was read
                    raise HostError("the volume could not be read", where=str(folder), why=programs.errors())
        finally:
            os.close(names)

    def _check_identity(self) -> None:
        """Raise HostError if another folder is at the path now: the pass would empty the copy."""
        try:
            with open_folder(self._folder) as root:
                status = os.fstat(root)
        except OSError as exc:
            raise HostError("the volume cannot be read", where=str(self._folder), why=str(exc)) from exc
        if self._identity not in (None, (status.st_dev, status.st_ino)):
            why = "the folder was unmounted or replaced during the copy"
            raise HostError("the volume cannot be read", where=str(self._folder), why=why)
        self._identity = status.st_dev, status.st_ino


async def list_files(folder: Path, *, listing: str = LISTING, is_live: bool = False) -> bytes:
    """Return an entry for each file, folder and link. `is_live`: files may disappear meanwhile."""
    left_out = [word for name in LEFT_OUT for word in ("-path", f"./{name}", "-prune", "-o")]
    command = ["env", f"--chdir={folder}", "find", ".", "-mindepth", "1", *left_out, "!", "-type", "s"]
    async with Pipeline() as programs:
        reader = programs.start(([*command, "-printf", listing],), is_read=True)
        pieces = []
        while piece := await read_pipe(reader, PIECE_BYTES):
            pieces.append(piece)
        (code,) = await programs.wait()
        if code != 0 and not is_live:
            raise HostError("the volume cannot be read", where=str(folder), why=programs.errors())
    return b"".join(pieces)


def parse_listing(listed: bytes) -> Iterator[tuple[bytes, ListedEntry]]:
    """Yield path and entry for each line of LISTING_WITH_SPACE."""
    for line in listed.split(b"\0"):
        if line:
            *fields, path = line.split(b" ", 9)
            yield path, ListedEntry(*fields)


def _compare(listed: bytes, copy: CopyListing, since: float) -> PassChanges:
    """Return what a pass has to do. Files that changed after `since` are sent even if they look equal."""
    copied, packed_bytes = dict(parse_listing(copy.files)), 0
    left_out, patched, files, has_postgres = list[bytes](), dict[bytes, bytes](), 0, False
    for path, entry in parse_listing(listed):
        former = copied.get(path)
        has_postgres |= path.endswith(b"PG_VERSION")
        if former is not None and former.kind == entry.kind:
            del copied[path]
        if entry.kind == b"d":
            continue
        if former is not None and former.identity == entry.identity and float(entry.changed) < since:
            left_out.append(path)
            continue
        files += 1
        if path in copy.blocks and entry.is_large:
            patched[path] = copy.blocks[path]
            left_out.append(path)
        else:
            packed_bytes += int(entry.sectors) * 512
    # tar reads one name per line and drops blanks at its end: files with such names are always sent
    names = b"".join(b"./%s\n" % path for path in left_out if b"\n" not in path and path == path.rstrip())
    removed = b"\0".join(_deepest_first(copied))
    return PassChanges(
        files=files,
        packed_bytes=packed_bytes,
        has_postgres=has_postgres,
        left_out=names,
        patched=patched,
        removed=removed,
    )


def _deepest_first(entries: Mapping[bytes, ListedEntry]) -> list[bytes]:
    return sorted(entries, key=lambda path: (path.count(b"/"), path), reverse=True)


async def _read_blocks(
    folder: Path, patched: Mapping[bytes, bytes], niceness: int, in_thread: InThread
) -> AsyncGenerator[bytes, None]:
    """Yield the changed blocks of large files, compressed."""
    reads, writes = os.pipe2(os.O_CLOEXEC)
    writing: asyncio.Future[None] | None = None
    try:
        async with Pipeline(niceness) as programs:
            reader = programs.start((COMPRESS,), is_read=True, far_end=reads)
            os.close(reads)
            reads = -1
            writing = asyncio.ensure_future(in_thread(_write_to_pipe, folder, patched, writes, niceness))
            while piece := await read_pipe(reader, PIECE_BYTES):
                yield piece
            await writing
            if any(await programs.wait()):
                raise HostError("the volume could not be read", where=str(folder), why=programs.errors())
    finally:  # here zstd has exited, so that the thread ends
        if reads >= 0:
            os.close(reads)
        if writing is None:
            os.close(writes)
        else:
            await asyncio.gather(writing, return_exceptions=True)


def _write_to_pipe(folder: Path, patched: Mapping[bytes, bytes], descriptor: int, niceness: int) -> None:
    thread = threading.get_native_id()
    before = os.getpriority(os.PRIO_PROCESS, thread)
    with open(descriptor, "wb", PIECE_BYTES) as output:
        os.setpriority(os.PRIO_PROCESS, thread, max(before, niceness))  # of this thread alone
        try:
            write_changed_blocks(folder, patched, output)
        finally:
            with contextlib.suppress(PermissionError):  # in a container without CAP_SYS_NICE
                os.setpriority(os.PRIO_PROCESS, thread, before)


def _frame(data: bytes) -> bytes:
    return len(data).to_bytes(LENGTH_BYTES) + data


def _write_all(descriptor: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]
