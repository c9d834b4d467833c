"""Decides which log files of a node are removed when they exceed their share of the disk. Pure.

The service with the most bytes loses its oldest file first, so a loud service does not erase the logs of quiet ones.
"""

import heapq
from collections.abc import Iterable, Iterator
from typing import Literal, TypeAlias

import msgspec

DISK_SHARE = 0.05
KEEP_S = 7 * 86400.0  # of a replica that no longer exists
END_BYTES = 64 * 1024  # what stays of a log whose end explains a failure
MIN_FILE_BYTES = 16 * 1024  # a smaller file counts this much: ext4 has one inode for that many bytes
MAX_FILES = 2000  # of one service; bounds the time to list them

# open: never removed, such as the file that a container writes. recent: the end of an attempt that `logs --previous`
# and `why` read. first-failure: the end of the first attempt of a crash series.
Role: TypeAlias = Literal["open", "recent", "first-failure", "plain"]


class KeptFile(msgspec.Struct, frozen=True, gc=False):
    """One log file of a service."""

    path: str
    service: str
    size_bytes: int
    written_at: float  # Unix seconds of the last write
    role: Role = "plain"
    is_past: bool = False  # no allocation refers to the file any more


class Trim(msgspec.Struct, frozen=True):
    """The files to remove, and those to cut to their last `END_BYTES`."""

    removed: tuple[KeptFile, ...] = ()
    cut: tuple[KeptFile, ...] = ()


def plan_trim(files: Iterable[KeptFile], budget_bytes: int, now: float) -> Trim:
    """Return what brings the files within the budget. Open files take at most half of it from the others."""
    removed: list[KeptFile] = []
    by_service: dict[str, list[KeptFile]] = {}
    open_bytes = 0
    for file in sorted(files, key=lambda file: file.written_at):
        if file.role == "open":
            open_bytes += file.size_bytes
        elif file.is_past and file.written_at < now - KEEP_S:
            removed.append(file)
        else:
            by_service.setdefault(file.service, []).append(file)
    for service, own in by_service.items():
        surplus = [file for file in own if file.role == "plain"][: max(0, len(own) - MAX_FILES)]
        removed += surplus
        surplus_paths = {file.path for file in surplus}
        by_service[service] = [file for file in own if file.path not in surplus_paths]

    kept = [file for own in by_service.values() for file in own]
    excess_bytes = sum(map(_counted_bytes, kept)) - max(budget_bytes - open_bytes, budget_bytes // 2)
    cut: dict[str, KeptFile] = {}
    for file in _largest_service_first(file for file in kept if _spare_bytes(file)):
        if excess_bytes <= 0:
            break
        excess_bytes -= _spare_bytes(file)
        if file.role == "plain":
            removed.append(file)
        else:
            cut[file.path] = file
    for file in _largest_service_first(file for file in kept if file.role == "first-failure"):
        if excess_bytes <= 0:
            break
        excess_bytes -= min(END_BYTES, _counted_bytes(file))
        cut.pop(file.path, None)
        removed.append(file)
    return Trim(tuple(removed), tuple(cut.values()))


def _counted_bytes(file: KeptFile) -> int:
    return max(MIN_FILE_BYTES, file.size_bytes)


def _spare_bytes(file: KeptFile) -> int:
    """Return the bytes that can be freed without losing the end of a failure."""
    return _counted_bytes(file) if file.role == "plain" else max(0, file.size_bytes - END_BYTES)


def _largest_service_first(files: Iterable[KeptFile]) -> Iterator[KeptFile]:
    """Yield the oldest file of the service that has the most bytes left, repeatedly. `files`: the oldest first."""
    by_service: dict[str, list[KeptFile]] = {}
    for file in files:
        by_service.setdefault(file.service, []).append(file)
    heap = [(-sum(map(_counted_bytes, own)), service, 0) for service, own in by_service.items()]
    heapq.heapify(heap)
    while heap:
        negative_bytes, service, index = heapq.heappop(heap)
        own = by_service[service]
        yield own[index]
        if index + 1 < len(own):
            heapq.heappush(heap, (negative_bytes + _counted_bytes(own[index]), service, index + 1))
