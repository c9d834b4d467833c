"""Which images a node keeps, and in which order it removes the others."""

from typing import Any

import msgspec
import pytest

from zlayer.config import ImageLimits
from zlayer.node.images import ImageUse, ReferenceRecord
from zlayer.node.images.maintenance.retention_core import (
    FRESH_S,
    Disk,
    Footprints,
    Kind,
    Retention,
    Space,
    cache_limit,
    find_shortage,
    select_removals,
)

LIMITS = ImageLimits()
DIGEST = "sha256:" + "1" * 64
NAME = "registry.test/app:v1"
PULLED = ReferenceRecord(reference=NAME, digest=DIGEST, resolved=DIGEST, platform="", pulled_at=0.0)
DEPLOYED = msgspec.structs.replace(PULLED, is_sent=True)
PUSHED = msgspec.structs.replace(DEPLOYED, awaits_deploy=True)
REPLACED = msgspec.structs.replace(PUSHED, reference=f"registry.test/app@{DIGEST}")
UNUSED = ImageUse({}, is_known=True, restorable=frozenset())
NO_LIMIT = Space(10**9, 10**9)


@pytest.mark.parametrize(
    ("record", "use", "now", "kind"),
    [
        (PULLED, {}, 0, "cache"),
        (PULLED, {"restorable": frozenset({DIGEST})}, 0, "cache"),
        (PULLED, {"elsewhere": {DIGEST: ["shop.web.1"]}}, 0, "cache"),
        (PULLED, {"replicas": {DIGEST: ["shop.web.1"]}}, 0, "needed"),
        (PULLED, {"needed": {DIGEST: "shop/bills"}}, 0, "needed"),
        (PULLED, {"needed": {NAME: "shop/bills"}}, 0, "needed"),
        (PULLED, {"needed": None}, 0, "needed"),
        (PULLED, {"is_known": False}, 0, "needed"),
        (DEPLOYED, {"elsewhere": {DIGEST: ["shop.web.1"]}}, 0, "needed"),
        (DEPLOYED, {"restorable": frozenset({DIGEST})}, 0, "former"),
        (DEPLOYED, {"restorable": None}, 0, "former"),
        (DEPLOYED, {}, 0, "cache"),
        (PUSHED, {}, FRESH_S - 1, "fresh"),
        (PUSHED, {"restorable": frozenset({DIGEST})}, 0, "fresh"),
        (PUSHED, {}, FRESH_S, "former"),
        (REPLACED, {}, LIMITS.upload_lease_s - 1, "fresh"),
        (REPLACED, {}, LIMITS.upload_lease_s, "cache"),
    ],
)
def test_each_image_is_of_one_kind(record: ReferenceRecord, use: dict[str, Any], now: float, kind: Kind) -> None:
    assert Retention(msgspec.structs.replace(UNUSED, **use), now, LIMITS).classify(record) == kind


def select(kinds: dict[str, Kind], shortage: Space, cache: Space | None) -> tuple[str, ...]:
    """Select among images, the oldest first, that share a large base, and have 10 bytes and 100 inodes of their own."""
    candidates = [
        (msgspec.structs.replace(PULLED, reference=name, used_at=number), kind)
        for number, (name, kind) in enumerate(kinds.items())
    ]
    sizes = {"base": Space(1000, 1000), **dict.fromkeys(kinds, Space(10, 100))}
    return select_removals(candidates, Footprints({name: ("base", name) for name in kinds}, sizes), shortage, cache)


KINDS: dict[str, Kind] = {"v1": "former", "v2": "former", "a": "cache", "b": "cache", "v3": "needed", "v4": "fresh"}


@pytest.mark.parametrize(
    ("cache", "removed"),
    [(Space(20, 200), ()), (Space(19, 200), ("a",)), (Space(20, 199), ("a",)), (None, ("a", "b"))],
)
def test_the_cache_is_trimmed_by_bytes_and_inodes_that_only_it_uses(
    cache: Space | None, removed: tuple[str, ...]
) -> None:
    assert select(KINDS, Space(), cache) == removed


def test_former_uploads_are_removed_after_the_cache_and_only_as_many_as_needed() -> None:
    assert select(KINDS, Space(21, 0), NO_LIMIT) == select(KINDS, Space(0, 300), NO_LIMIT) == ("a", "b", "v1")


def test_no_shortage_removes_a_needed_or_fresh_image() -> None:
    assert select(KINDS, NO_LIMIT, None) == ("a", "b", "v1", "v2")


@pytest.mark.parametrize(
    ("free", "need_bytes", "shortage"),
    [
        (Space(16, 16), 0, Space()),
        (Space(15, 16), 0, Space(5, 0)),
        (Space(50, 1), 0, Space(0, 19)),
        (Space(50, 50), 45, Space()),
        (Space(50, 50), 46, Space(1, 0)),
    ],
)
def test_space_is_short_on_a_nearly_full_disk_and_below_the_reserve(
    free: Space, need_bytes: int, shortage: Space
) -> None:
    assert find_shortage(Disk(Space(100, 100), free), LIMITS, need_bytes) == shortage


def test_a_file_system_that_counts_no_inodes_never_lacks_them() -> None:
    disk = Disk(Space(10**6, 0), Space(10**6, 0))
    assert find_shortage(disk, LIMITS) == Space()
    assert select(KINDS, Space(), cache_limit(disk)) == ()
