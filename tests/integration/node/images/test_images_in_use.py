"""Images of running containers: neither garbage collection nor verification removes their files."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path

import pytest
from rig.node.agent_rig import FakeUpstream
from rig.node.image_rig import FakeRegistry, build, fake_registry, file, image, image_store, layer, some_files, using

from zlayer.base.clock import ManualClock, SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import ImageLimits
from zlayer.model.ids import NodeId
from zlayer.node.agent.events import NodeEvents
from zlayer.node.agent.image_collector import ImageCollector
from zlayer.node.images import Images, ImageUse, StoredImage
from zlayer.node.images.storage import temporary
from zlayer.node.network.linux import namespace
from zlayer.node.runtime.bundle.overlay import MountThread, map_layer_owners, mount_root, prepare_layers, unmount_root
from zlayer.node.runtime.bundle.user_namespace import UserNamespace

pytestmark = pytest.mark.root

FIRST_UID = 0x70000000  # the host's user number of a container's root user

ONE = image(layer(file("bin/app", "app"), file("lib/x", "x")), layer(file("two", "2")))


@asynccontextmanager
async def container(paths: Paths, stored: StoredImage, *, has_own_users: bool = False) -> AsyncIterator[Path]:
    """Mount a container's root file system as the runtime does."""
    bundle, writable = paths.containers / "zl-test", paths.writable / "zl-test"
    for folder in (bundle / "rootfs", bundle / "layers", writable):
        folder.mkdir(parents=True)
    roots, netns = MountThread(), paths.run / "netns"

    def mount() -> None:
        prepare_layers(bundle / "layers", writable, stored.layers)
        if has_own_users:
            namespace.create(netns, FIRST_UID)
            with closing(UserNamespace.of(netns, FIRST_UID)) as users:
                map_layer_owners(bundle / "layers", writable, stored.layers, users)
        mount_root(bundle / "rootfs", bundle / "layers", len(stored.layers))
        for number in range(len(stored.layers)):  # mounts that `map_layer_owners` made
            unmount_root(bundle / "layers" / str(number))

    await roots.run(mount)
    try:
        yield bundle / "rootfs"
    finally:
        await roots.run(lambda: unmount_root(bundle / "rootfs"))
        namespace.remove(netns)
        roots.close()
        shutil.rmtree(bundle)


def count_layers(paths: Paths) -> int:
    return len([path for path in paths.layers.iterdir() if path.is_dir()])


@pytest.mark.parametrize("has_own_users", [False, True])
async def test_verify_repairs_a_layer_without_changing_a_running_container(paths: Paths, has_own_users: bool) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        stored = await images.ensure(registry.reference())
        async with container(paths, stored, has_own_users=has_own_users) as root:
            os.utime(stored.layers[0] / "lib/x", (1, 1))
            faults = await images.maintenance.verify()
            assert [(fault.kind, fault.repaired) for fault in faults] == [("layer", True)]
            seen = {name: (root / name).read_text() for name in ("bin/app", "lib/x", "two")}
            assert seen == {"bin/app": "app", "lib/x": "x", "two": "2"}
            assert (stored.layers[0] / "lib/x").stat().st_mtime != 1
            assert await images.maintenance.verify() == []
            await images.maintenance.prune(using())
            assert (root / "lib/x").read_text() == "x"
            assert count_layers(paths) == 3
        await images.maintenance.prune(using())
        assert count_layers(paths) == 0


async def test_a_lost_layer_record_leaves_running_containers_intact(paths: Paths) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        stored = await images.ensure(registry.reference())
        async with container(paths, stored) as root:
            stored.layers[0].with_suffix(".json").write_bytes(b"rotten")
            assert await images.ensure(registry.reference(), "never") == stored  # unpacked again
            assert {(root / name).read_text() for name in ("bin/app", "lib/x")} == {"app", "x"}
            assert count_layers(paths) == 3
        await images.maintenance.prune(using())
        assert count_layers(paths) == 0


async def test_layers_of_a_running_container_survive_a_restart_of_the_puller(paths: Paths) -> None:
    async with fake_registry(ONE) as registry:
        async with image_store(paths) as images:
            stored = await images.ensure(registry.reference(), holder="one")
        async with image_store(paths) as images:
            async with container(paths, stored) as root:
                assert (await images.maintenance.prune(using())).collected.layers == 0
                assert (root / "two").read_text() == "2"
            assert (await images.maintenance.prune(using())).collected.layers == 2


async def test_an_image_is_protected_from_the_moment_its_holder_gets_it(paths: Paths) -> None:
    async with fake_registry(ONE) as registry, image_store(paths) as images:
        await images.ensure(registry.reference())
        for _ in range(20):
            pruning = asyncio.create_task(images.maintenance.prune(using()))  # starts before the image has a holder
            stored = await images.ensure(registry.reference(), holder="one")
            await pruning
            assert all(path.is_dir() for path in stored.layers)
            assert (await images.maintenance.prune(using())).references == ()
            images.release("one")
        assert len((await images.maintenance.prune(using())).references) == 1


@contextmanager
def small_disk(folder: Path, size_mib: int, inodes: int = 100_000) -> Iterator[None]:
    folder.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m,nr_inodes={inodes}", "small", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", folder], check=True)


async def send(images: Images, registry: FakeRegistry, digest: str, name: str) -> None:
    """Upload the image as `zlayer push` does."""

    async def one(body: bytes) -> AsyncIterator[bytes]:
        yield body

    for blob, body in registry.blobs.items():
        await images.receive(blob, len(body), one(body))
    await images.name(name, digest)


async def test_an_uploaded_image_is_deleted_with_its_last_name(paths: Paths) -> None:
    async with fake_registry() as registry, image_store(paths) as images:
        digest = registry.add(ONE)["v1"]
        await send(images, registry, digest, "local.test/app:v1")
        assert (await images.maintenance.prune(using(digest))).collected.blobs == 0
        assert await images.remove("local.test/app:v1")
        assert (await images.collect_garbage([])).blobs == 4  # manifest, config, two layers
        assert list((paths.content / "blobs" / "sha256").iterdir()) == []


async def test_a_full_disk_evicts_pulled_images_but_no_fresh_upload(paths: Paths) -> None:
    tags = [f"t{number}" for number in range(4)]
    made = [image(layer(*some_files(number, 4, 1 << 20)), tag=tag) for number, tag in enumerate(tags)]
    sent = image(layer(build.Entry("sent", os.urandom(1 << 20))), tag="sent")
    limits = ImageLimits(collect_above=0.75, collect_until=0.5, collect_check_s=0.0)
    with small_disk(paths.data, 44):
        async with fake_registry(*made) as registry, image_store(paths, limits) as images:
            async with fake_registry() as source:
                await send(images, source, source.add(sent)["sent"], "mine:v1")
            for tag in tags:  # about 8 MiB each: the blob and the unpacked layer
                await images.ensure(registry.reference(tag))
            upstream = FakeUpstream()
            clock = ManualClock()
            events = NodeEvents(NodeId("n"), upstream, clock)
            use = ImageUse({}, is_known=True)
            await ImageCollector(images, lambda: use, events, clock, limits).turn()
            left = [record.reference.rpartition("/")[2] for record in await images.list()]
            assert left == ["mine:v1"]  # each pulled image exceeds the cache's limit, a tenth of the disk


async def test_uploads_of_older_revisions_make_room_the_oldest_first(paths: Paths) -> None:
    with small_disk(paths.data, 40):
        async with image_store(paths) as images:
            digests: list[str] = []
            for number in range(4):  # about 4 MiB each
                async with fake_registry() as source:
                    digests += source.add(image(layer(*some_files(number, 2, 1 << 20)))).values()
                    await send(images, source, digests[-1], f"mine:v{number}")
                await images.maintenance.prune(using(*digests))
            use = ImageUse({}, is_known=True, needed={digests[0]: "shop/bills"}, restorable=frozenset(digests))
            clock = ManualClock()
            events = NodeEvents(NodeId("n"), FakeUpstream(), clock)
            collector = ImageCollector(images, lambda: use, events, clock, ImageLimits())
            for need_mib, left in ((20, "0123"), (24, "023"), (99, "0")):
                await collector.make_room(need_mib << 20)
                assert "".join(record.reference[-1] for record in await images.list()) == left


async def test_a_rollout_trims_the_cache_to_a_tenth_of_the_inodes(paths: Paths) -> None:
    made = [image(layer(*some_files(number, 60, 10)), tag=f"t{number}") for number in range(4)]
    with small_disk(paths.data, 40, inodes=1700):
        async with fake_registry(*made) as registry, image_store(paths) as images:
            for number in range(4):
                await images.ensure(registry.reference(f"t{number}"))
            events = NodeEvents(NodeId("n"), FakeUpstream(), SteadyClock())
            collector = ImageCollector(images, using, events, SteadyClock(), ImageLimits())
            collector.note_rollout()
            await collector.turn()
            assert [record.reference[-2:] for record in await images.list()] == ["t2", "t3"]


async def test_a_full_disk_evicts_no_needed_image_and_none_before_the_first_orders(paths: Paths) -> None:
    made = [image(layer(file("tag", tag)), tag=tag) for tag in ("pinned", "named", "unused")]
    async with fake_registry(*made) as registry, image_store(paths) as images:
        async with fake_registry() as source:
            replaced = source.add(image(layer(file("version", "1"))))["v1"]
            await send(images, source, replaced, "bills:latest")
        async with fake_registry() as source:
            await send(images, source, source.add(ONE)["v1"], "bills:latest")
        pinned, *_ = [await images.ensure(registry.reference(tag)) for tag in ("pinned", "named", "unused")]

        async def collect(needed: dict[str, str] | None) -> set[str]:
            clock, use = ManualClock(), ImageUse({}, is_known=True, needed=needed)
            events = NodeEvents(NodeId("n"), FakeUpstream(), clock)
            await ImageCollector(images, lambda: use, events, clock, ImageLimits()).make_room(1 << 60)
            return {record.reference.rpartition("/")[2] for record in await images.list()}

        kept = {"bills:latest", f"bills@{replaced}", "image:pinned", "image:named"}
        assert await collect(None) == {*kept, "image:unused"}
        assert (
            await collect(dict.fromkeys((replaced, pinned.digest, registry.reference("named")), "shop/bills")) == kept
        )
        assert await collect({}) == {"bills:latest"}  # it waits for its deploy


async def test_the_next_collection_deletes_the_layers_of_a_cancelled_one(paths: Paths, monkeypatch) -> None:
    """The disk guard cancels its collection as soon as the guarded pull has ended."""
    loop, rename_away = asyncio.get_running_loop(), temporary.rename_away

    def cancel_and_rename(path: Path) -> Path:
        loop.call_soon_threadsafe(collection.cancel)
        return rename_away(path)

    async with fake_registry(ONE) as registry, image_store(paths) as images:
        await images.ensure(registry.reference("v1"))
        assert await images.remove(registry.reference("v1"))
        monkeypatch.setattr(temporary, "rename_away", cancel_and_rename)
        collection = asyncio.create_task(images.collect_garbage([]))
        with pytest.raises(asyncio.CancelledError):
            await collection
        await images.collect_garbage([])
        assert [entry.name for entry in paths.layers.iterdir()] == [".lock"]
