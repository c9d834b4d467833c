"""Finds events that repeat an earlier one, as each turn of a crash loop does. Pure."""

import re
from collections.abc import Iterator, Sequence

import msgspec

from zlayer.model.decision import Decision

MAX_GAP_S = 5400.0  # an event after a longer pause begins a new series; the runs of an hourly cron are one
# The parts of a message that differ between repeats: attempts, runs, IDs, and times
_VARYING = re.compile(
    r"\b(?:attempt|run) \d+|\b[0-9a-f]{12,}\b|\bat once\b"
    r"|\b(?:in )?\d+(?:\.\d+)? ?(?:ms|s|min|m|h)\b|\d+(?=:\d\d)|:\d\d"
)


def find_repeats(events: Sequence[Decision]) -> Iterator[list[int]]:
    """Yield the positions of the events of each series that can be one record. `events`: of one service, the oldest
    first. The first event of a series is left out, because it stays as it is."""
    series: dict[tuple[object, ...], list[list[int]]] = {}
    for position, event in enumerate(events):
        allocation = event.allocation if event.replica else ""  # each run of a job has its own
        key = (event.kind, event.level, event.revision, allocation, _VARYING.sub("", event.message))
        alike = series.setdefault(key, [])
        if not alike or (event.first_at or event.at) - events[alike[-1][-1]].at > MAX_GAP_S:
            alike.append([])
        alike[-1].append(position)
    for alike in series.values():
        for positions in alike:
            # A record with a count stays open for repeats, also after the first event has expired
            repeats = positions if events[positions[0]].count > 1 else positions[1:]
            if len(repeats) > 1:
                yield repeats


def fold(repeats: Sequence[Decision]) -> Decision:
    """Return the newest event with the count of all. `repeats`: the oldest first."""
    count = sum(event.count for event in repeats)
    return msgspec.structs.replace(repeats[-1], count=count, first_at=repeats[0].first_at or repeats[0].at)
