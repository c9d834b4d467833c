"""The output of containers that the receiver has not accepted yet. Blocking; for one thread at a time.

Nothing is copied: each log file gets a hard link in the backlog's folder until it is sent. So lines outlast the
rotation of their log and the removal of their replica. The newest file of a log always keeps its link, which prevents
the reuse of its inode number. Positions advance only after the receiver has accepted a batch.
"""

import contextlib
import logging
import os
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder, remove_quietly, write_atomically
from zlayer.node.runtime import log_files
from zlayer.observability.log_export.lines_core import Line, LineState, finish_lines, parse_lines

log = logging.getLogger(__name__)

BATCH_LINES = 8000  # a request costs as much CPU time as a thousand lines
BATCH_BYTES = 1 << 20  # far below the 4 MB that receivers accept by default
READ_BYTES = 1 << 20
UNFINISHED_NS = 5 * 10**9  # how long a line waits for its newline
POSITIONS = "positions.json"


class _Log(msgspec.Struct):
    """The log of one attempt of a replica."""

    resource: dict[str, str]  # OpenTelemetry's attributes of the replica
    inodes: list[int] = []  # the linked files, oldest first
    offset: int = 0  # of the first unsent record in the oldest file
    state: LineState = LineState()
    is_removed: bool = False  # only the backlog has its files


class _Positions(msgspec.Struct):
    since_ns: int = 0  # when the export was turned on; earlier lines are not sent
    logs: dict[str, _Log] = {}  # by the path of the current file


class Part(msgspec.Struct, frozen=True):
    """Lines of one file, and the position after them."""

    path: str
    inode: int
    resource: Mapping[str, str]
    lines: list[Line]
    offset: int
    state: LineState
    is_at_end: bool  # the file has no further record now
    is_complete: bool  # and it will get none


class Backlog:
    """All methods raise OSError."""

    def __init__(self, folder: Path, max_bytes: int, now_ns: int) -> None:
        """Continue with the stored positions. `max_bytes`: limit of the files that only the backlog keeps on disk."""
        self._folder = make_folder(folder)
        self._max_bytes = max_bytes
        self._saved = b""
        self._unsent: dict[str, None] = {}  # paths of logs with work, in the order of their turns
        try:
            self._positions = msgspec.json.decode((folder / POSITIONS).read_bytes(), type=_Positions)
        except FileNotFoundError:
            self._positions = _Positions(since_ns=now_ns)
        except msgspec.DecodeError:  # empty after a power cut
            log.warning("log positions unreadable; all stored lines are sent again", extra={"folder": str(folder)})
            self._positions = _Positions()
        known = {str(inode) for entry in self._positions.logs.values() for inode in entry.inodes}
        for file in folder.iterdir():
            if file.name != POSITIONS and file.name not in known:
                remove_quietly(file)

    def collect(self, sources: Iterable[tuple[Path, Callable[[], dict[str, str]]]]) -> int:
        """Link new files of the known logs and of `sources`: paths with a function that returns their resource.
        Return how many lines were dropped to stay within the limit."""
        logs = self._positions.logs
        for source, make_resource in sources:
            if str(source) not in logs and source.exists():
                logs[str(source)] = _Log(make_resource())
        for path, entry in list(logs.items()):
            self._link_files(Path(path), entry)
            if not entry.inodes:
                del logs[path]
            elif entry.is_removed or entry.state.begun or len(entry.inodes) > 1 or self._size(entry) > entry.offset:
                self._unsent[path] = None
        dropped = self._drop_oldest()
        self.save()
        return dropped

    def read(self, now_ns: int) -> list[Part]:
        """Return the next batch. Logs take turns, so that a flood of one delays no other."""
        parts: list[Part] = []
        lines_left, bytes_left = BATCH_LINES, BATCH_BYTES
        for path in list(self._unsent):
            if lines_left <= 0 or bytes_left <= 0:
                break
            entry = self._positions.logs.get(path)
            if entry is None:
                del self._unsent[path]
                continue
            parts.append(part := self._read_part(path, entry, lines_left, now_ns))
            lines_left -= len(part.lines)
            bytes_left -= part.offset - entry.offset + sum(map(len, entry.state.begun.values()))
        return parts

    def advance(self, parts: Iterable[Part]) -> bool:
        """Mark a batch as sent, and return whether there is more to read. `save` stores that."""
        for part in parts:
            entry = self._positions.logs.get(part.path)
            if entry is None or entry.inodes[0] != part.inode:  # the file was dropped while its batch was under way
                continue
            entry.offset, entry.state = part.offset, part.state
            self._unsent.pop(part.path, None)
            if part.is_complete:
                self._remove_first(part.path, entry)
            if part.is_complete or not part.is_at_end:
                self._unsent[part.path] = None
        return bool(self._unsent)

    def save(self) -> None:
        """Store the positions if they have changed. Without a sync: older positions only repeat lines."""
        data = msgspec.json.encode(self._positions)
        if data != self._saved:
            write_atomically(self._folder / POSITIONS, data, is_durable=False)
            self._saved = data

    def _link(self, inode: int) -> Path:
        return self._folder / str(inode)

    def _size(self, entry: _Log) -> int:
        try:
            return self._link(entry.inodes[0]).stat().st_size
        except FileNotFoundError:
            return 0

    def _link_files(self, path: Path, entry: _Log) -> None:
        """Link the files after the newest known one. If the log no longer has that file, all of its files are newer."""
        newest = entry.inodes[-1] if entry.inodes else None
        try:
            is_rotated = path.stat().st_ino != newest
        except FileNotFoundError:
            entry.is_removed = True
            return
        entry.is_removed = False
        with contextlib.suppress(FileNotFoundError):  # rotated meanwhile: the next call continues
            files = [(file, file.stat().st_ino) for file in log_files(path)] if is_rotated else []
            first = next((index + 1 for index, (_, inode) in enumerate(files) if inode == newest), 0)
            for file, inode in files[first:]:
                link = self._link(inode)
                with contextlib.suppress(FileExistsError):
                    link.hardlink_to(file)
                if link.stat().st_ino != inode:
                    link.unlink()
                    return
                if inode not in entry.inodes:
                    entry.inodes.append(inode)

    def _read_part(self, path: str, entry: _Log, max_lines: int, now_ns: int) -> Part:
        inode, data = entry.inodes[0], b""
        with contextlib.suppress(FileNotFoundError), self._link(inode).open("rb", buffering=0) as file:
            data = os.pread(file.fileno(), READ_BYTES, entry.offset)
        *records, rest = data.split(b"\n", max_lines)
        # No record is that long, but a power cut can leave zeros
        used = len(data) if len(rest) == READ_BYTES else len(data) - len(rest)
        lines, state = parse_lines(records, entry.state, self._positions.since_ns)
        is_at_end = len(data) < READ_BYTES and b"\n" not in rest
        is_last = len(entry.inodes) == 1
        if is_at_end and is_last and (entry.is_removed or (not records and now_ns - state.last_ns > UNFINISHED_NS)):
            unfinished, state = finish_lines(state)
            lines += unfinished
        is_complete = is_at_end and (entry.is_removed or not is_last)
        return Part(path, inode, entry.resource, lines, entry.offset + used, state, is_at_end, is_complete)

    def _remove_first(self, path: str, entry: _Log) -> None:
        inode, entry.offset = entry.inodes.pop(0), 0
        if not entry.inodes:
            del self._positions.logs[path]
        try:
            self.save()  # first: the file may end with the start of a line
        finally:
            remove_quietly(self._link(inode))  # also on a full disk

    def _drop_oldest(self) -> int:
        """Drop the oldest files of the largest logs until the rest is within the limit. Return their unsent lines."""
        logs, dropped = self._positions.logs, 0
        sizes = {path: self._own_bytes(logs[path]) for path in self._unsent if path in logs}
        while sum(sizes.values()) > self._max_bytes:
            path = max(sizes, key=sizes.__getitem__)
            entry = logs[path]
            with contextlib.suppress(FileNotFoundError), self._link(entry.inodes[0]).open("rb") as file:
                file.seek(entry.offset)
                dropped += sum(chunk.count(b"\n") for chunk in iter(lambda: file.read(READ_BYTES), b""))
            entry.state = LineState(entry.state.last_ns)
            self._remove_first(path, entry)
            sizes[path] = self._own_bytes(entry)
        return dropped

    def _own_bytes(self, entry: _Log) -> int:
        """Return the size of the files that have no other name."""
        total = 0
        for inode in entry.inodes if entry.is_removed else entry.inodes[:-1]:
            with contextlib.suppress(FileNotFoundError):
                status = self._link(inode).stat()
                total += status.st_size if status.st_nlink == 1 else 0
        return total
