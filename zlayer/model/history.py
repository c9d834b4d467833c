"""The history of traffic and resource use, as the API returns it. Times are Unix seconds."""

from typing import Literal

import msgspec

MONTH_S = 30 * 86400


class HistoryPoint(msgspec.Struct, frozen=True, kw_only=True):
    """The values of one period, of all nodes together. null: not measured, or no requests."""

    at: float  # the period's start
    requests: int = 0
    errors: int = 0  # responses with status 5xx, except the page of `zlayer maintenance on`
    rate: float | None = None  # requests per second
    error_rate: float | None = None
    p50_us: int | None = None  # the median latency
    p99_us: int | None = None
    cpu_millicores: int | None = None  # the average
    memory_bytes: int | None = None  # the peak
    disk_bytes: int | None = None  # only of a machine


class PathFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The requests for one path in a range of time."""

    requests: int
    errors: int  # responses with status 5xx
    p95_us: int | None
    total_us: int  # the durations of all these requests
    is_estimate: bool  # scaled from a sample of the requests


class PathHistory(PathFigures, frozen=True, kw_only=True):
    """One path of a service."""

    service: str  # DEPLOYMENT/SERVICE
    path: str  # such as `GET /products/*`, `(not found)` or `(other)`
    failed_revisions: tuple[int, ...] = ()  # the revisions of the replicas that caused the errors
    day_before: PathFigures | None = None  # the same range, 24 hours earlier
    denied: int = 0  # responses with status 401 or 403
    limited: int = 0  # responses with status 429
    # By revision: the time of the first error, for the revisions with whose first requests the errors began
    first_errors: dict[int, float] = {}
    broken_by: tuple[int, ...] = ()  # those of `first_errors` whose first error no outage explains


class ServiceUsage(msgspec.Struct, frozen=True, kw_only=True):
    """What a service used on one node in a range of time."""

    service: str  # DEPLOYMENT/SERVICE
    node: str
    node_millicores: int  # the node's capacity
    cpu_millicores: int  # the average
    peak_millicores: int  # of the busiest minute
    memory_bytes: int  # the peak
    # The highest percentage of ten seconds in which a replica waited for that resource; 0 without cgroup v2
    cpu_pressure: int = 0
    memory_pressure: int = 0
    io_pressure: int = 0
    oom_kills: int = 0  # how often the kernel killed a container for lack of memory


class HistoryMark(msgspec.Struct, frozen=True, kw_only=True):
    """Something that may explain a change in the values."""

    kind: Literal["deploy", "run", "backup"]
    subject: str  # DEPLOYMENT or DEPLOYMENT/SERVICE
    at: float
    until: float | None = None  # null for a deploy
    number: int = 0  # of the revision or run
    note: str = ""  # of a revision, such as its commit


class Outage(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that kept a service from working for a time, or a failover."""

    kind: str  # of the problem
    subject: str  # DEPLOYMENT/SERVICE, or the name of a node
    summary: str
    cause: str = ""
    services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of the services that it affected
    at: float
    until: float | None = None  # null: it continues


class HistoryView(msgspec.Struct, frozen=True, kw_only=True):
    """A range of the history. Its limits are rounded outwards to stored periods, which are longer for paths."""

    since: float
    until: float
    every_s: int  # the length of a point's period
    total: HistoryPoint  # of the whole range
    points: tuple[HistoryPoint, ...] = ()  # the oldest first; periods without measurements are left out
    # The last ten seconds, by DEPLOYMENT/SERVICE in lower case. The empty key has the sum.
    current: dict[str, HistoryPoint] = {}
    machine: tuple[HistoryPoint, ...] = ()  # all programs of the machine, if one node was asked
    paths_since: float = 0.0
    paths_until: float = 0.0
    paths: tuple[PathHistory, ...] = ()  # by errors, then by total time
    usage: tuple[ServiceUsage, ...] = ()  # by CPU
    marks: tuple[HistoryMark, ...] = ()  # also the earlier deploys of the revisions that ran in the range
    outages: tuple[Outage, ...] = ()  # also of needed services and of nodes; the last week's only
    missing: dict[str, str] = {}  # nodes whose share is not included, with the reason
