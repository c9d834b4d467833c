"""Reads the lines of pg_waldump: the last commit before a moment, and the transactions that changed much. Pure.

pg_waldump prints times in UTC with six decimals, so they compare as texts.
"""

import re
from collections import Counter, deque
from datetime import UTC, datetime

from zlayer.model.storage.histories_core import parse_lsn
from zlayer.model.storage.moments_core import FIRST_USER_FILE, MANY_ROWS, MAX_MARKS, ChangeKind, FileChange

_HEAD = r"^rmgr: (\w+) +len [^\n]{0,40}? tx: +(\d+), lsn: (\S+), prev \S+ desc: (\w+)"
_RECORD = re.compile(rf"{_HEAD}([^\n]*)", re.MULTILINE)
_END = re.compile(r"(?: (\d+):)? (\S+ \S+) UTC")  # a prepared transaction has its number here
_TABLE = re.compile(r"blkref #0: rel \d+/(\d+)/(\d+)")
_SUBTRANSACTIONS = re.compile(r"; subxacts:([\d ]+)")
_REMOVED_FILES = re.compile(r"; rels:([^;]+)")
_FILE = re.compile(r"base/(\d+)/(\d+)")
_DATABASE_FOLDER = re.compile(r"dir \d+/(\d+)")
_COMMITS = ("COMMIT", "COMMIT_PREPARED")


class LastCommit:
    """Finds the last commit before the first one that is later than a moment, as PostgreSQL's recovery does."""

    def __init__(self, at: float | None, base_end: int) -> None:
        """`at`: None: the last commit of all. `base_end`: a restore has the commits before this position anyway."""
        self._moment = "~" if at is None else f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S.%f}"
        self._base_end = base_end
        self._time = ""
        self.position: int | None = None  # None: no commit follows the base
        self.is_past = False  # a later commit was read, so no further line matters

    @property
    def at(self) -> float:
        """The time of the commit; 0: none was read."""
        return _parse_time(self._time) if self._time else 0.0

    def read(self, lines: str) -> None:
        """Pass the next complete lines."""
        for _, _, lsn, action, rest in () if self.is_past else _RECORD.findall(lines):
            if action not in _COMMITS or not (end := _END.match(rest)):
                continue
            if (position := parse_lsn(lsn)) >= self._base_end:
                if end[2] > self._moment:
                    self.is_past = True
                    return
                self.position = position
            self._time = end[2]


class LargeChanges:
    """Finds the commits that removed a file or changed many rows. Lines that it has read before are skipped."""

    def __init__(self, since: float) -> None:
        self._since = since
        self._position = -1
        self._open: dict[str, Counter[tuple[ChangeKind, str, str]]] = {}  # by transaction
        self._last_commit = ""  # the latest time so far
        self._before_marking = ""  # that time when the list of databases was last changed in place
        self.found: deque[FileChange] = deque(maxlen=MAX_MARKS)  # the newest last

    def read(self, lines: str) -> None:
        """Pass the next complete lines."""
        for manager, transaction, lsn, action, rest in _RECORD.findall(lines):
            if (position := parse_lsn(lsn)) <= self._position:
                continue
            self._position = position
            if manager == "Heap" and (table := _TABLE.search(rest)):
                self._read_row(transaction, action, table[1], table[2])
            elif manager == "Transaction" and (end := _END.match(rest)):
                self._read_end(end[1] or transaction, end[2], rest, is_commit=action in _COMMITS)
            elif (manager, action) == ("Database", "DROP") and (folder := _DATABASE_FOLDER.search(rest)):
                self._open.setdefault(transaction, Counter())["database", folder[1], self._before_marking] = 1

    def _read_row(self, transaction: str, action: str, database: str, file: str) -> None:
        if action == "INPLACE":
            # DROP DATABASE marks it as invalid, removes its files, and only then commits; others commit meanwhile
            self._before_marking = self._last_commit if database == "0" else self._before_marking
        elif int(file) >= FIRST_USER_FILE:
            kind: ChangeKind = "deleted" if action == "DELETE" else "updated"
            self._open.setdefault(transaction, Counter())[kind, database, file] += 1

    def _read_end(self, transaction: str, time: str, rest: str, *, is_commit: bool) -> None:
        counts = self._open.pop(transaction, None) or Counter()
        for inner in found[1].split() if (found := _SUBTRANSACTIONS.search(rest)) else ():
            counts.update(self._open.pop(inner, {}))
        if not is_commit:
            return
        for (kind, database, detail), rows in counts.items():
            if kind == "database":
                earlier = detail or self._last_commit
                self._add(FileChange(_parse_time(earlier) if earlier else _just_before(time), kind, int(database)))
            elif rows >= MANY_ROWS:
                self._add(FileChange(_just_before(time), kind, int(database), int(detail), rows))
        for database, file in _FILE.findall(removed[1]) if (removed := _REMOVED_FILES.search(rest)) else ():
            if int(file) >= FIRST_USER_FILE:
                self._add(FileChange(_just_before(time), "removed", int(database), int(file)))
        self._last_commit = max(self._last_commit, time)

    def _add(self, change: FileChange) -> None:
        if change.before >= self._since:
            self.found.append(change)


def _parse_time(text: str) -> float:
    return datetime.fromisoformat(f"{text}Z").timestamp()


def _just_before(text: str) -> float:
    return round(_parse_time(text) - 1e-6, 6)
