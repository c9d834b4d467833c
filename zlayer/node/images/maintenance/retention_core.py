"""Decides which stored images may be removed, and which of them are removed now. Pure.

Each image is of one kind:

- `needed`: a replica uses the image, or a current revision or the last good one names it. Never removed.
- `fresh`: uploaded, and waits for its deploy. Only removed by its name.
- `former`: uploaded, and named by an older revision. Maybe no registry has it: only removed when space is short.
- `cache`: all others. Together they take at most `CACHE_SHARE` of the disk's bytes and inodes.
"""

import contextlib
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from zlayer.base.disk_space import RESERVE_SHARE
from zlayer.config import ImageLimits
from zlayer.errors import ZlayerError
from zlayer.node.images.storage.references import ReferenceRecord, parse_key

CACHE_SHARE = 0.1
FRESH_S = 7 * 86400.0  # an upload that was not deployed for this long counts as `former`

Kind: TypeAlias = Literal["needed", "fresh", "former", "cache"]


class ImageUse(msgspec.Struct, frozen=True):
    """Which images replicas and revisions need. While `is_known` is False the replicas of this node are not known yet,
    and no image may be removed."""

    replicas: dict[str, list[str]]  # names of this node's replicas, by the digest of their image
    is_known: bool
    # The needed images, as from `services_by_image`. None: no orders yet, so any image may be needed
    needed: Mapping[str, str] | None = {}
    restorable: frozenset[str] | None = None  # digests that any kept revision names; None: unknown
    elsewhere: Mapping[str, Sequence[str]] = {}  # replicas on all nodes, by digest; they get uploads from the servers

    @property
    def digests(self) -> frozenset[str]:
        return frozenset(self.replicas)


class Space(NamedTuple):
    """An amount of disk space."""

    size_bytes: int = 0
    inodes: int = 0


class Disk(NamedTuple):
    """A file system, without the part that only root may use. Some file systems count no inodes."""

    total: Space
    free: Space


class Footprints(NamedTuple):
    """Which blobs and layers the stored images consist of."""

    parts: Mapping[str, Collection[str]]  # digests and layer IDs, by reference
    sizes: Mapping[str, Space]  # by part
    pinned: Collection[str] = ()  # parts that stay even without a reference


class Retention:
    """Classifies the stored images at one moment. `held`: digests that pulls and uploads hold."""

    def __init__(self, use: ImageUse, now: float, limits: ImageLimits, held: Collection[str] = ()) -> None:
        self._use = use
        self._now = now
        self._limits = limits
        self._held = held
        self._services = _by_key(use.needed or {})

    def find_users(self, record: ReferenceRecord) -> tuple[str, ...]:
        """Return the replicas that need the image, else one service that does; empty: none is known."""
        elsewhere = self._use.elsewhere.get(record.digest, ()) if record.is_uploaded_here else ()
        replicas = sorted({*self._use.replicas.get(record.digest, ()), *elsewhere})
        services = (self._services.get(key) for key in (record.resolved, record.digest, record.reference))
        return tuple(replicas or [service for service in services if service][:1])

    def classify(self, record: ReferenceRecord) -> Kind:
        """Return the kind of a stored image."""
        use = self._use
        if not use.is_known or use.needed is None or record.digest in self._held or self.find_users(record):
            return "needed"
        if not record.is_uploaded_here:
            return "cache"
        # Only a deploy that has already resolved the name can use an image that has lost it.
        fresh_s = self._limits.upload_lease_s if record.has_lost_name else FRESH_S
        if record.awaits_deploy and self._now - record.pulled_at < fresh_s:
            return "fresh"
        is_undeployed = record.awaits_deploy and not record.has_lost_name
        return "former" if is_undeployed or use.restorable is None or self._is_restorable(record) else "cache"

    def _is_restorable(self, record: ReferenceRecord) -> bool:
        return not {record.digest, record.resolved}.isdisjoint(self._use.restorable or ())


def find_shortage(disk: Disk, limits: ImageLimits, need_bytes: int = 0) -> Space:
    """Return how much has to be freed: down to `collect_until` on a disk that is fuller than `collect_above`, and so
    that `need_bytes` fit above the reserve."""

    def lack(total: int, free: int, need: int) -> int:
        is_full = total - free >= limits.collect_above * total
        wanted = max(need + RESERVE_SHARE * total, (1 - limits.collect_until) * total if is_full else 0)
        return max(0, round(wanted) - free) if total else 0

    return Space(*map(lack, disk.total, disk.free, (need_bytes, 0)))


def select_removals(
    candidates: Iterable[tuple[ReferenceRecord, Kind]], footprints: Footprints, shortage: Space, cache: Space | None
) -> tuple[str, ...]:
    """Return the references to remove: the cache before former uploads, and of each kind the longest unused first.

    `cache`: how much the cache may take; None: nothing. Layers that a kept image shares count for nothing.
    """
    removable = [candidate for candidate in candidates if candidate[1] in ("cache", "former")]
    removable.sort(key=lambda candidate: (candidate[1] == "former", candidate[0].used_at))
    users = Counter(part for parts in (*footprints.parts.values(), footprints.pinned) for part in parts)
    steps: list[tuple[str, Kind, Space]] = []  # what each removal frees, after all earlier ones
    for record, kind in removable:
        parts = footprints.parts.get(record.reference, ())
        users.subtract(parts)
        sizes = (footprints.sizes.get(part, Space()) for part in parts if not users[part])
        steps.append((record.reference, kind, _add(sizes)))
    cached = _add(size for _, kind, size in steps if kind == "cache")
    freed, selected = Space(), []
    for reference, kind, size in steps:
        is_too_large = kind == "cache" and (cache is None or _exceeds(cached, _add((cache, freed))))
        if is_too_large or _exceeds(shortage, freed):
            selected.append(reference)
            freed = _add((freed, size))
    return tuple(selected)


def cache_limit(disk: Disk) -> Space:
    """Return how much the cache may take."""
    inodes = round(CACHE_SHARE * disk.total.inodes) or disk.total.size_bytes  # no limit without a count of inodes
    return Space(round(CACHE_SHARE * disk.total.size_bytes), inodes)


def _add(amounts: Iterable[Space]) -> Space:
    return Space(*map(sum, zip(*amounts, strict=True)))


def _exceeds(amount: Space, limit: Space) -> bool:
    return amount.size_bytes > limit.size_bytes or amount.inodes > limit.inodes


def _by_key(needed: Mapping[str, str]) -> dict[str, str]:
    """Return `needed`, with each name also in the normalized form of stored references."""
    services = dict(needed)
    for image, service in needed.items():
        if not image.startswith("sha256:"):
            with contextlib.suppress(ZlayerError):  # no image is stored under an invalid name
                services[parse_key(image)[1]] = service
    return services
