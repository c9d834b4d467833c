"""The proxy's cache: an endpoint's settings, purges, and what the API reports. Pure."""

from collections import Counter
from collections.abc import Iterable
from typing import Annotated, Literal

import msgspec

from zlayer.model.ids import AllocationId

MAX_PURGES = 256  # of one service, by tag or path; entries that no request has checked since an older one are dropped
_Tag = Annotated[str, msgspec.Meta(max_length=256)]
_Path = Annotated[str, msgspec.Meta(min_length=1, max_length=1024)]


class CachedPath(msgspec.Struct, frozen=True, kw_only=True):
    """How long responses for a path are stored if they have no lifetime of their own."""

    lifetime_s: float  # 0: requests for the path bypass the cache
    is_public: bool = False  # such responses also answer requests with credentials


class Cache(msgspec.Struct, frozen=True, kw_only=True):
    """The proxy stores the endpoint's responses."""

    paths: dict[str, CachedPath] = {}  # by path; `/*` at the end: also all paths below it
    stale_s: float = 3600.0  # how long expired responses answer while no replica does
    ignore_query: tuple[str, ...] = ()  # parameters that are removed from requests; `*` at the end: any rest


class Purge(msgspec.Struct, frozen=True, array_like=True):
    """Invalidates the responses with a tag, or for a path, whose requests started before it."""

    number: int
    kind: Literal["tag", "path"]
    text: str  # a path may end with `/*`


class PurgeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`purges/D/S`: the recent purges of a service. They are a part of the routing, so a node that was away catches up.

    Numbers are Unix milliseconds, or higher: they keep increasing after the store was restored from a backup.
    """

    last: int = 0
    everything: int = 0  # the last purge of all responses, or the last that is no longer in `recent`
    recent: tuple[Purge, ...] = ()  # newest first

    def add(self, tags: Iterable[str], paths: Iterable[str], now: float) -> "PurgeRecord":
        """Return the record after a purge. Without tags and paths, it purges everything."""
        number = max(self.last + 1, int(now * 1000))
        added = dict.fromkeys(
            (*(Purge(number, "tag", tag) for tag in tags), *(Purge(number, "path", p) for p in paths))
        )
        if not added:
            return PurgeRecord(last=number, everything=number)
        repeated = {(purge.kind, purge.text) for purge in added}
        recent = (*added, *(purge for purge in self.recent if (purge.kind, purge.text) not in repeated))
        everything = recent[MAX_PURGES].number if len(recent) > MAX_PURGES else self.everything
        return PurgeRecord(
            last=number, everything=everything, recent=tuple(purge for purge in recent if purge.number > everything)
        )


class CacheState(msgspec.Struct, frozen=True, kw_only=True):
    """Which responses of a route may be stored, and which stored ones may answer."""

    created_at: float = 0.0  # of the deployment: a later one of the same name gets no entries of this one
    workloads: tuple[str, ...] = ()  # their responses answer: the current workload, and those that still serve
    sources: dict[AllocationId, str] = {}  # the workloads of replicas whose responses are stored
    purges: PurgeRecord = PurgeRecord()


class AskedPurge(msgspec.Struct, frozen=True, array_like=True):
    """A purge that an app has asked a node's proxy for, by Cache-Group-Invalidation."""

    deployment: str  # empty: the node has lost such requests, so all services are purged
    service: str
    tag: str = ""  # empty: all responses


class PurgeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Selects the responses to purge, by tag or by path. Without tags and paths, every response is purged."""

    tags: Annotated[tuple[_Tag, ...], msgspec.Meta(max_length=MAX_PURGES // 2)] = ()
    paths: Annotated[tuple[_Path, ...], msgspec.Meta(max_length=MAX_PURGES // 2)] = ()  # `/*` at the end: all below

    @property
    def all_tags(self) -> tuple[str, ...]:
        """Each tag as written, and its parts: commas and spaces separate tags in Cache-Tag and Surrogate-Key."""
        return tuple(dict.fromkeys(part for tag in self.tags for part in (tag, *tag.replace(",", " ").split())))


class PurgeView(msgspec.Struct, frozen=True, kw_only=True):
    """Which nodes have applied a purge. The others apply it with their next routing."""

    purged: tuple[str, ...]
    pending: tuple[str, ...] = ()


class CacheTraffic(msgspec.Struct, frozen=True, array_like=True):
    """What one node's cache has done for an endpoint since its data plane started."""

    deployment: str
    service: str
    endpoint: str
    stored_bytes: int = 0
    results: dict[str, int] = {}  # requests, by the keys of HITS, FILLS and MISSES


class CacheView(msgspec.Struct, frozen=True, kw_only=True):
    """What the caches of all nodes have done for an endpoint, each since its data plane started."""

    requests: int = 0  # GET and HEAD
    hits: int = 0  # requests that a stored response answered
    stored_bytes: int = 0
    results: dict[str, int] = {}  # requests by result, the most frequent first


# The results of requests (enum zl_cache_result), with their meaning.
HITS = {
    "hit": "a stored response answered",
    "stale": "an expired response answered while it was refreshed",
    "outage": "an expired response answered because the app did not",
}
FILLS = {"revalidated": "the app confirmed an expired response", "stored": "the response was stored"}
MISSES = {  # why the response was not stored, and what changes that
    "method": ("only responses to GET are stored", ""),
    "bypass": ("`paths` turns the cache off, or the request has a body or a header that bypasses it", ""),
    "no-lifetime": ("the response has no lifetime", "send `Cache-Control: max-age=60`, or set `cache.paths`"),
    "set-cookie": ("the response has Set-Cookie", "let the app set no cookie on this page"),
    "private": ("Cache-Control has private or no-store", "if all may see the page, let the app remove that"),
    "credentials": (
        "the request has a cookie or login, so the response may be for its user alone",
        "if all may see the page, send `Zlayer-Cache-Control: max-age=60`, or set `public: true` in `cache.paths`",
    ),
    "vary": ("the response has `Vary: *`, or the fields that it names are too long", ""),
    "status": ("the response is a part, a stream, or has a status such as 403 or 500", ""),
    "too-large": ("the response is too large, or memory is short", "below 8 MiB, raise the setting cache_memory"),
    "revision": ("a canary or a draining replica answered", ""),
    "failed": ("no complete response arrived", ""),
}


def sum_traffic(parts: Iterable[CacheTraffic]) -> CacheView:
    """Return the sum of one endpoint's traffic on several nodes."""
    results: Counter[str] = Counter()
    stored_bytes = 0
    for part in parts:
        results.update(part.results)
        stored_bytes += part.stored_bytes
    return CacheView(
        requests=results.total() - results["method"],
        hits=sum(results[name] for name in HITS),
        stored_bytes=stored_bytes,
        results=dict(results.most_common()),
    )
