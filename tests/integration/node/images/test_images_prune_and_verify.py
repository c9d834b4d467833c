"""`zlayer images prune` and `verify`: which images are removed, and how changes on disk are found and repaired."""

import json
import os
import random
import shutil
import stat
from pathlib import Path

import pytest
from rig.node.image_rig import (
    FakeRegistry,
    build,
    drafts_in,
    fake_registry,
    file,
    image,
    image_store,
    layer,
    read_stack,
    using,
)
from rig.seeds import choose_seed

from zlayer.base.paths import Paths
from zlayer.node.images import Images

pytestmark = pytest.mark.root

FILES = [build.Entry(f"d/{n}", bytes(random.Random(n).randbytes(3000)), mode=0o600 + n) for n in range(5)]
ONE = image(layer(*FILES), layer(file("top", "top"), build.Entry("link", kind=b"2", link="top")))
TWO = image(layer(*FILES), layer(file("other", "other")), tag="v2")


async def pull_both(images: Images, registry: FakeRegistry) -> list[str]:
    return [(await images.ensure(registry.reference(tag))).digest for tag in ("v1", "v2")]


async def test_a_dry_run_reports_exactly_what_prune_removes(paths: Paths) -> None:
    async with fake_registry(ONE, TWO) as registry, image_store(paths) as images:
        one, two = await pull_both(images, registry)
        planned = await images.maintenance.prune(using(one), dry_run=True)
        assert planned.references == (registry.reference("v2"),)
        assert (planned.collected.blobs, planned.collected.layers) == (3, 1)
        assert len(await images.list()) == 2  # nothing is removed yet
        done = await images.maintenance.prune(using(one))
        assert done == planned
        assert [record.reference for record in await images.list()] == [registry.reference("v1")]
        assert await images.maintenance.verify() == []
        everything = await images.maintenance.prune(using())
        assert everything.collected.layers == 2
        assert await images.list() == []
        assert list((paths.content / "blobs" / "sha256").iterdir()) == []
        assert two != one


async def test_prune_by_age_counts_from_the_last_use(paths: Paths) -> None:
    async with fake_registry(ONE, TWO) as registry, image_store(paths) as images:
        await pull_both(images, registry)
        for record in (paths.content / "references").glob("*.json"):
            old = record.stat().st_mtime - 7200
            record.write_bytes(json.dumps({**json.loads(record.read_bytes()), "pulled_at": old}).encode())
            os.utime(record, (old, old))
        await images.ensure(registry.reference("v1"))  # used just now
        pruned = await images.maintenance.prune(using(), unused_for_s=3600)
        assert pruned.references == (registry.reference("v2"),)


async def test_a_flipped_bit_in_any_blob_is_found_and_repaired(paths: Paths) -> None:
    chosen = random.Random(choose_seed())
    async with fake_registry(ONE, TWO) as registry, image_store(paths) as images:
        await pull_both(images, registry)
        blobs = sorted((paths.content / "blobs" / "sha256").iterdir())
        assert len(blobs) == 7
        for blob in blobs:
            body = bytearray(blob.read_bytes())
            bit = chosen.randrange(len(body) * 8)
            body[bit // 8] ^= 1 << bit % 8
            blob.write_bytes(body)
            faults = await images.maintenance.verify()
            assert [(fault.kind, fault.name) for fault in faults if fault.kind == "blob"] == [
                ("blob", f"sha256:{blob.name}")
            ]
            assert all(fault.repaired for fault in faults), faults
            assert await images.maintenance.verify() == []
        image_ = await images.ensure(registry.reference("v2"), "never")
        assert read_stack(image_.layers, "other") == b"other"
    assert drafts_in(paths) == []


async def test_a_corrupt_index_is_repaired(paths: Paths) -> None:
    async with fake_registry() as registry, image_store(paths) as images:
        digest = registry.add(ONE)["v1"]
        machine = build.ARCHITECTURES[build.platform.machine()]
        entry = {"mediaType": build.MANIFEST, "digest": digest, "size": len(registry.blobs[digest])}
        platform = {"os": "linux", "architecture": machine}
        document = {"schemaVersion": 2, "mediaType": build.INDEX, "manifests": [{**entry, "platform": platform}]}
        index = registry.put_json("v1", document, build.INDEX)
        await images.ensure(registry.reference())
        flip_bit(paths.content / "blobs" / "sha256" / index.removeprefix("sha256:"))
        faults = await images.maintenance.verify()
        assert [(fault.kind, fault.repaired) for fault in faults] == [("blob", True), ("reference", True)]
        assert await images.maintenance.verify() == []


def flip_bit(path: Path) -> None:
    status = path.lstat()
    body = bytearray(path.read_bytes())
    body[len(body) // 2] ^= 4
    path.write_bytes(body)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))  # a failing disk leaves the time unchanged


def change_link(path: Path) -> None:
    (path.parent / "link").unlink()
    (path.parent / "link").symlink_to("d/3")


@pytest.mark.parametrize(
    ("name", "damage"),
    [
        ("d/3", flip_bit),
        ("d/3", lambda path: path.chmod(0o777)),
        ("d/3", lambda path: os.chown(path, 1, 1)),
        ("d/3", lambda path: path.unlink()),
        ("d/3", lambda path: os.truncate(path, 10)),
        ("d/3", lambda path: os.utime(path, (1, 1))),
        ("d/3", lambda path: os.setxattr(path, "user.zt", b"x")),
        ("d", lambda path: (path / "more").write_text("x")),
        ("d", shutil.rmtree),
        ("top", change_link),
    ],
)
async def test_any_change_in_a_layer_is_repaired_without_the_registry(paths: Paths, name: str, damage: object) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        stored = await images.ensure(registry.reference())
        asked = len(registry.asked)
        place = next(layer / name for layer in reversed(stored.layers) if (layer / name).exists())
        assert callable(damage)
        damage(place)
        seen = await images.maintenance.verify(repair=False)
        assert [one.kind for one in seen] == ["layer"]
        faults = await images.maintenance.verify()
        assert [(fault.kind, fault.repaired) for fault in faults] == [("layer", True)]
        assert await images.maintenance.verify() == []
        assert len([request for request in registry.asked[asked:] if "/blobs/" in request.path]) == 0
        again = await images.ensure(registry.reference(), "never")
        assert stat.S_IMODE((again.layers[0] / "d/3").stat().st_mode) == 0o603
    assert drafts_in(paths) == []


async def test_damage_that_cannot_be_repaired_is_reported(paths: Paths) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        await images.ensure(registry.reference())
        registry.blobs.clear()
        victim = max((paths.content / "blobs" / "sha256").iterdir(), key=lambda path: path.stat().st_size)
        victim.write_bytes(b"rotten")
        faults = await images.maintenance.verify()
        assert {fault.kind for fault in faults} == {"blob", "reference"}
        assert not any(fault.repaired for fault in faults)
        assert not victim.exists()  # deleted, so that it is not used by mistake


async def test_a_flipped_bit_in_an_image_record_is_found(paths: Paths) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        await images.ensure(registry.reference())
        (record,) = (paths.content / "references").glob("*.json")
        original = record.read_bytes()
        for place in (0, original.index(registry.reference().encode()), original.index(b"sha256:")):
            for bit in (0, 7):  # bit 7 makes the text invalid UTF-8
                body = bytearray(original)
                body[place] ^= 1 << bit
                record.write_bytes(body)
                (fault,) = await images.maintenance.verify()
                assert (fault.kind, fault.repaired) == ("reference", False)
                assert fault.name in (registry.reference(), str(record))
                assert "again" in fault.why
                assert await images.list() == []
                await images.ensure(registry.reference())  # rewrites the record
                assert await images.maintenance.verify() == []


async def test_a_changed_layer_record_is_found_and_repaired(paths: Paths) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        stored = await images.ensure(registry.reference())
        record = stored.layers[1].with_suffix(".json")
        original = record.read_bytes()
        for changed in (original.replace(b'"is_root_opaque":false', b'"is_root_opaque":true'), b"\xfb" + original[1:]):
            record.write_bytes(changed)
            faults = await images.maintenance.verify()
            assert [(fault.kind, fault.repaired) for fault in faults] == [("layer", True)]
            assert record.read_bytes() == original
            assert await images.maintenance.verify() == []
