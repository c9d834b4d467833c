"""The SQLite file of a node's history: one table for each kind of row and length of period. All methods block.

Writes need no new space on the disk: the file has free pages in reserve, and its journal keeps its size. A damaged file
is deleted. No connection stays open, so no page cache stays in memory.
"""

# ruff: noqa: S608  (the names of tables are constants)

import contextlib
import logging
import os
import sqlite3
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from zlayer.base.files import make_folder
from zlayer.errors import HostError
from zlayer.node.history.paths_core import Paths
from zlayer.node.history.sums_core import HOUR_S, PATHS_KEPT_S, SUMS_KEPT_S, Sums

log = logging.getLogger(__name__)

FILE_NAME = "history-1.db"  # another format gets another number
RESERVE_BYTES = 512 * 1024
REMOVED_AT_ONCE = 50
EXPIRED_AT_ONCE = 3  # rows of a series: a clock that is far ahead for a while does not erase the month
_TABLES = {
    f"{kind}{every_s}": kept_s + HOUR_S  # a range is rounded outwards
    for kind, lengths in (("sums", SUMS_KEPT_S), ("paths", PATHS_KEPT_S))
    for every_s, kept_s in lengths.items()
}
_PRAGMAS = "pragma page_size=8192; pragma journal_mode=persist; pragma cache_size=-256; pragma secure_delete=fast"
_OF_THE_DISK = ("FULL", "IOERR", "CANTOPEN", "BUSY")  # all other errors of SQLite mean damage
_BLOB = "cast(ifnull(row, 0) as blob)"  # damage may change the type of a value
Row = TypeVar("Row")


class Rows(Generic[Row]):
    """The rows of one kind, by series, length of period, and start."""

    def __init__(self, connection: sqlite3.Connection, kind: str, row_type: type[Row]) -> None:
        self._connection = connection
        self._kind = kind
        self._decoder = msgspec.msgpack.Decoder(row_type)

    def read(self, series: str, every_s: int, since: int, until: int) -> dict[int, Row]:
        """Return the rows that start in a range, the oldest first."""
        query = f"select at, {_BLOB} from {self._kind}{every_s:d} where series = ? and at >= ? and at < ? order by at"
        rows = self._connection.execute(query, (series, since, until))
        return {at: self._decoder.decode(zlib.decompress(blob)) for at, blob in rows}

    def write(self, series: str, every_s: int, rows: Mapping[int, Row]) -> None:
        """Add or replace rows."""
        values = ((series, at, _pack(row)) for at, row in rows.items())
        self._connection.executemany(f"replace into {self._kind}{every_s:d} values (?, ?, ?)", values)


class HistoryFile:
    """One transaction."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self.sums = Rows(connection, "sums", Sums)
        self.paths = Rows[Paths](connection, "paths", Paths)

    def read_state(self, state_type: type[Row]) -> Row | None:
        """Return what `write_state` has stored."""
        row = self._connection.execute(f"select {_BLOB} from state where rowid = 1").fetchone()
        return msgspec.msgpack.decode(zlib.decompress(row[0]), type=state_type) if row else None

    def write_state(self, state: object) -> None:
        """Store what the next process continues from."""
        self._connection.execute("replace into state (rowid, row) values (1, ?)", (_pack(state),))

    def remove(self, series: str) -> None:
        """Delete all rows of a series. They are spread over the file, so this commits as often as the journal needs."""
        for table in _TABLES:
            some = f"select rowid from {table} where series = ? limit {REMOVED_AT_ONCE}"
            while self._connection.execute(f"delete from {table} where rowid in ({some})", (series,)).rowcount:
                self._connection.commit()

    def expire(self, series: str, now: float) -> None:
        """Delete some rows that are too old."""
        for table, kept_s in _TABLES.items():
            oldest = f"select rowid from {table} where series = ? and at < ? order by at limit {EXPIRED_AT_ONCE}"
            self._connection.execute(f"delete from {table} where rowid in ({oldest})", (series, now - kept_s))

    def make_room(self) -> None:
        """Refill the reserve of free pages, or else give up the oldest rows. Call this before any write."""
        sizes = "select freelist_count * page_size from pragma_freelist_count, pragma_page_size"
        (free_bytes,) = self._connection.execute(sizes).fetchone()
        if free_bytes >= RESERVE_BYTES // 2:
            return
        try:
            with self._connection:
                self._connection.execute("replace into state (rowid, row) values (2, zeroblob(?))", (RESERVE_BYTES,))
            with self._connection:
                self._connection.execute("delete from state where rowid = 2")
        except sqlite3.OperationalError as exc:
            if _is_damage(exc):
                raise
            for table in _TABLES if free_bytes < RESERVE_BYTES // 4 else ():
                count = f"select min(100, count(*) / 10) from {table}"
                oldest = f"select rowid from {table} order by rowid limit ({count})"
                with self._connection:
                    self._connection.execute(f"delete from {table} where rowid in ({oldest})")


@contextlib.contextmanager
def open_history(folder: Path) -> Iterator[HistoryFile]:
    """Yield a transaction, after creating the file if necessary. Raises HostError."""
    path, journal = folder / FILE_NAME, folder / f"{FILE_NAME}-journal"
    try:
        if not path.exists():
            make_folder(folder)
            path.touch(0o600)
        with contextlib.closing(sqlite3.connect(path, timeout=1.0)) as connection, connection:
            connection.executescript(_PRAGMAS)
            if connection.execute("pragma user_version").fetchone() == (0,):
                tables = (f"create table {name} (series, at, row, primary key (series, at));" for name in _TABLES)
                connection.executescript(
                    f"begin; {''.join(tables)} create table state (row); pragma user_version=1; end"
                )
            with contextlib.suppress(OSError), journal.open("r+b") as opened:
                if os.fstat(opened.fileno()).st_size < 2 * RESERVE_BYTES:
                    os.posix_fallocate(opened.fileno(), 0, 2 * RESERVE_BYTES)
            yield HistoryFile(connection)
    except (OSError, sqlite3.Error, zlib.error, msgspec.DecodeError, UnicodeDecodeError) as exc:
        if _is_damage(exc):
            log.warning("damaged history deleted", extra={"why": str(exc)})
            with contextlib.suppress(OSError):
                path.unlink()
                journal.unlink()
        raise HostError("the history cannot be used", where=str(path), why=str(exc)) from exc


def _is_damage(error: Exception) -> bool:
    name = getattr(error, "sqlite_errorname", "").removeprefix("SQLITE_")
    return not isinstance(error, OSError) and not name.startswith(_OF_THE_DISK)


def _pack(row: object) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(row))  # its checksum also detects damage
