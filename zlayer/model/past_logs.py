"""The request for a service's log lines of a time range, whichever replica or attempt wrote them."""

import msgspec

from zlayer.model.ids import AllocationId

MAX_SEARCH_CHARS = 1000
NOT_READ = "(not read: "  # starts a line that says what an answer does not cover


class LogRange(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the last `lines` lines between two times. Empty or 0 in `service` and `replica` means all."""

    deployment: str
    created_at: float  # of the deployment: a deleted one with the same name had other readers
    service: str = ""
    replica: int = 0
    of_runs: bool = False  # the runs of jobs instead of replicas
    since: float = 0.0  # Unix seconds
    until: float | None = None
    lines: int
    skipped: tuple[tuple[AllocationId, int], ...] = ()  # allocation and attempt of logs that the caller reads itself
    contains: str = ""  # only lines with this text, in any letter case; runs count, too, unless `replica` is set
    only: tuple[tuple[AllocationId, int], ...] | None = None  # like `skipped`: the logs to read; None: all


class PastLine(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One line of a `LogRange`."""

    at: float
    source: str  # service.replica or service.run; empty: the line says what a search did not cover
    text: str
