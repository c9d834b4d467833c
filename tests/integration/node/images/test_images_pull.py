"""Pull policies, shared layers and repeated pulls, against the real docker-registry and a fake one that counts
requests."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from rig.images import registry_storage, start_registry
from rig.node.image_rig import (
    QUICK,
    Answer,
    Asked,
    build,
    drafts_in,
    fake_registry,
    file,
    image,
    image_store,
    layer,
    node_paths,
    open_folder,
    read_stack,
    real_registry,
)
from rig.waiting import DEADLINE_S

from zlayer.base.paths import Paths
from zlayer.errors import AlreadyRunningError, ImageError, ImageNotStoredError, RegistryUnavailableError
from zlayer.node.images import PullProgress
from zlayer.node.images.storage import group_commit
from zlayer.node.images.storage.content import ContentStore

pytestmark = pytest.mark.root

BASE = layer(file("etc/base", "base"), file("bin/sh", "#!", mode=0o4755, uid=3, gid=4))
TOP = layer(file("etc/top", "top"))
NEW = layer(file("etc/top", "new"))


def count_layers(paths: object) -> int:
    return len([path for path in Path(paths.layers).iterdir() if path.is_dir()])


@pytest.fixture(scope="module")
def examples() -> Iterator[str]:
    """Push the example images to a real registry. Returns host:port."""
    layouts = build.build(Path(registry_storage()).parent / "built", say=lambda text: None)
    with open_folder() as folder, real_registry(folder) as (address, _):
        build.push(layouts, address, say=lambda text: None)
        yield address


async def test_both_example_images_are_pulled_from_docker_registry(paths: Paths, examples: str) -> None:
    async with image_store(paths) as images:
        web, echo = await asyncio.gather(
            images.ensure(f"{examples}/zlayer/web:v2"), images.ensure(f"{examples}/zlayer/echo:v1")
        )
        assert web.config.cmd == ("/bin/sh", "-c", build.WEB_COMMAND)
        assert web.config.env == {"PATH": "/bin", "VERSION": "v2"}
        assert web.config.exposed_ports == ("8080/tcp",)
        assert web.config.user == "65534:65534"
        assert web.config.stop_signal == "SIGTERM"
        assert read_stack(web.layers, "www/version") == b"v2\n"
        assert read_stack(web.layers, "bin/busybox") == build.BUSYBOX.read_bytes()
        assert echo.config.entrypoint == ("/usr/bin/python3", "-u")
        assert echo.config.workdir == "/app"
        assert read_stack(echo.layers, "app/echo.py") == (build.HERE / "echo.py").read_bytes()
        assert web.layers[0] == echo.layers[0]  # the shared base layer is stored once
        assert count_layers(paths) == 4
        assert (web.layers[0] / "tmp").stat().st_mode & 0o7777 == 0o1777
        assert drafts_in(paths) == []


async def test_tags_share_their_common_layers(paths: Paths, examples: str) -> None:
    async with image_store(paths) as images:
        stored = [await images.ensure(f"{examples}/zlayer/web:v{n}") for n in (1, 2, 3)]
        assert len({layers.layers[0] for layers in stored}) == 1
        assert [read_stack(each.layers, "www/version") for each in stored] == [b"v1\n", b"v2\n", b"v3\n"]
        assert count_layers(paths) == 4
        assert [record.reference.rpartition(":")[2] for record in await images.list()] == ["v1", "v2", "v3"]


async def test_without_its_registry_only_the_policy_always_fails() -> None:
    layouts = {"web": build.build(registry_storage().parent / "built", say=lambda text: None)["web"]}
    with open_folder() as folder, node_paths() as paths:
        async with image_store(paths) as images:
            with real_registry(folder) as (address, process):
                build.push(layouts, address, say=lambda text: None)
                reference = f"{address}/zlayer/web:v1"
                first = await images.ensure(reference, "always")
                process.kill()
                process.wait()
                with pytest.raises(RegistryUnavailableError, match=address):
                    await images.ensure(reference, "always")
                assert await images.ensure(reference, "if_not_present") == first
                assert await images.ensure(reference, "never") == first
                with pytest.raises(RegistryUnavailableError, match="web:v2"):
                    await images.ensure(f"{address}/zlayer/web:v2", "if_not_present")
                assert drafts_in(paths) == []


@pytest.mark.long
async def test_a_registry_killed_during_a_pull_leaves_no_files() -> None:
    big = build.make_layer([build.Entry("big", os.urandom(48 << 20))], 1)
    with open_folder() as folder, node_paths() as paths:
        build.write_layout(folder / "layout", [image(big)])
        async with image_store(paths) as images:
            with real_registry(folder) as (address, process):
                build.push({"big": folder / "layout"}, address, say=lambda text: None)
                reference = f"{address}/zlayer/big:v1"

                def kill_once(progress: PullProgress) -> None:
                    if progress.bytes_done > 4 << 20 and process.poll() is None:
                        process.kill()
                        process.wait()

                with pytest.raises(RegistryUnavailableError, match=address):
                    await images.ensure(reference, on_progress=kill_once)
                assert drafts_in(paths) == []
                revived = start_registry(folder / "storage", folder / "registry.yml", address)
                try:
                    stored = await _retry_until_pulled(images.ensure, reference)
                    assert (stored.layers[0] / "big").stat().st_size == 48 << 20
                finally:
                    revived.terminate()
                    revived.wait(timeout=10)


async def _retry_until_pulled(ensure: object, reference: str) -> object:
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                return await ensure(reference)
            except RegistryUnavailableError:  # the registry is still starting
                await asyncio.sleep(0.05)


async def test_the_policy_never_sends_no_request(paths: Paths) -> None:
    async with fake_registry(image(BASE)) as registry, image_store(paths) as images:
        with pytest.raises(ImageNotStoredError, match="v1"):
            await images.ensure(registry.reference(), "never")
        assert registry.asked == []
        stored = await images.ensure(registry.reference())
        assert await images.ensure(registry.reference(), "never") == stored


async def test_if_not_present_asks_once_and_always_asks_each_time(paths: Paths) -> None:
    async with fake_registry(image(BASE, TOP)) as registry, image_store(paths) as images:
        first = await images.ensure(registry.reference())
        asked = len(registry.asked)
        assert await images.ensure(registry.reference()) == first
        assert len(registry.asked) == asked
        registry.add(image(BASE, NEW))
        assert await images.ensure(registry.reference()) == first  # the tag has moved, but no request is sent
        second = await images.ensure(registry.reference(), "always")
        assert second.digest != first.digest
        assert read_stack(second.layers, "etc/top") == b"new"
        assert await images.ensure(registry.reference()) == second  # the tag now refers to the new image


async def test_a_second_pull_downloads_only_changed_layers(paths: Paths) -> None:
    async with fake_registry(image(BASE, TOP)) as registry, image_store(paths) as images:
        await images.ensure(registry.reference())
        registry.asked.clear()
        await images.ensure(registry.reference(), "always")
        # Docker Hub's rate limit counts GET requests of manifests, but not HEAD.
        assert [(asked.method, asked.path) for asked in registry.asked] == [("HEAD", "/v2/test/image/manifests/v1")]
        registry.add(image(BASE, NEW))
        registry.asked.clear()
        await images.ensure(registry.reference(), "always")
        assert NEW.digest in registry.blobs_asked
        assert BASE.digest not in registry.blobs_asked
        assert len(registry.blobs_asked) == 2  # the config and the new layer


async def test_equivalent_references_are_one_image(paths: Paths) -> None:
    async with fake_registry(image(BASE, tag="latest")) as registry, image_store(paths) as images:
        await images.ensure(f"{registry.address}/test/image")
        asked = len(registry.asked)
        await images.ensure(f"{registry.address}/test/image:latest", "never")
        assert len(registry.asked) == asked
        assert len(await images.list()) == 1


async def test_concurrent_pulls_of_one_image_share_one_download(paths: Paths) -> None:
    async with (
        fake_registry(image(BASE, TOP)) as registry,
        image_store(paths) as images,
    ):
        policies = ["always", "if_not_present"] * 10
        stored = await asyncio.gather(*(images.ensure(registry.reference(), p) for p in policies))
        assert all(each == stored[0] for each in stored)
        assert sorted(registry.blobs_asked) == sorted(set(registry.blobs_asked))
        assert len(registry.asked) == 4  # manifest, config, two layers


async def test_two_images_download_their_common_layer_once(paths: Paths) -> None:
    async with (
        fake_registry(image(BASE, TOP, tag="a"), image(BASE, NEW, tag="b")) as registry,
        image_store(paths) as images,
    ):
        await asyncio.gather(*(images.ensure(registry.reference(tag), "always") for tag in "ab"))
        assert registry.blobs_asked.count(BASE.digest) == 1


async def test_a_pull_is_cancelled_when_its_last_waiter_leaves(paths: Paths) -> None:
    async with fake_registry(image(BASE)) as registry:
        reached, go_on = asyncio.Event(), asyncio.Event()
        answer = registry.answer

        async def wait(asked: Asked) -> Answer:
            if asked.path.endswith(BASE.digest):
                reached.set()
                await go_on.wait()
            return await answer(asked)

        registry.answer = wait
        async with image_store(paths) as images:
            first, second = (asyncio.ensure_future(images.ensure(registry.reference())) for _ in range(2))
            await reached.wait()
            first.cancel()
            await asyncio.wait([first])
            go_on.set()
            assert (await second).layers
            await images.remove(registry.reference())
            await images.collect_garbage([])
            reached.clear()
            go_on.clear()
            third = asyncio.ensure_future(images.ensure(registry.reference()))
            await reached.wait()
            third.cancel()
            await asyncio.wait([third])
            assert third.cancelled()
            assert drafts_in(paths) == []
            go_on.set()


async def test_the_layers_of_an_image_share_a_sync(paths: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    syncs = []
    sync = group_commit.sync_file_system
    monkeypatch.setattr(group_commit, "sync_file_system", lambda descriptor: syncs.append(sync(descriptor)))
    monkeypatch.setattr(group_commit, "GATHER_S", 20.0)  # also a busy machine receives all layers in this time
    layers = [layer(file(f"f{n}", str(n))) for n in range(30)]
    async with fake_registry(image(*layers)) as registry, image_store(paths) as images:
        await images.ensure(registry.reference())
    assert count_layers(paths) == 30
    assert 1 <= len(syncs) <= 3  # the documents, the last layer, and the layers that waited for it


async def test_a_blob_that_is_deleted_after_its_lookup_is_downloaded(
    paths: Paths, monkeypatch: pytest.MonkeyPatch
) -> None:
    def has_once(content: ContentStore, digest: str) -> bool:
        """Report the blob as stored for a moment, like a corrupt one that another pull deletes."""
        is_first = digest == TOP.digest and digest not in asked
        asked.add(digest)
        return is_first or has(content, digest)

    has, asked = ContentStore.has, set()
    monkeypatch.setattr(ContentStore, "has", has_once)
    async with fake_registry(image(TOP)) as registry, image_store(paths) as images:
        await images.ensure(registry.reference())
    assert count_layers(paths) == 1


async def test_parallel_downloads_are_limited(paths: Paths) -> None:
    layers = [layer(file(f"f{n}", str(n))) for n in range(6)]
    limits = msgspec.structs.replace(QUICK, parallel_downloads=2)
    async with fake_registry(image(*layers)) as registry:
        running = most = 0
        answer = registry.answer

        async def count(asked: Asked) -> Answer:
            nonlocal running, most
            if asked.path.rpartition("/")[2] not in {each.digest for each in layers}:
                return await answer(asked)
            running += 1
            most = max(most, running)
            await asyncio.sleep(0.02)
            running -= 1
            return await answer(asked)

        registry.answer = count
        async with image_store(paths, limits) as images:
            await images.ensure(registry.reference())
        assert most == 2


async def test_progress_grows_to_the_total_size(paths: Paths) -> None:
    big = layer(file("big", "".join(f"{n:x}" for n in range(900_000))))
    async with fake_registry(image(BASE, big)) as registry:
        seen: list[PullProgress] = []
        async with image_store(paths) as images:
            await images.ensure(registry.reference(), on_progress=seen.append)
        assert [each.bytes_done for each in seen] == sorted(each.bytes_done for each in seen)
        last = seen[-1]
        assert (last.layers_done, last.layers_total) == (2, 2)
        assert last.bytes_done == last.bytes_total == len(big.data) + len(BASE.data)


async def test_an_internal_error_ends_the_pull_with_a_reason(paths: Paths) -> None:
    def broken(progress: PullProgress) -> None:
        raise ValueError(f"no idea of {progress.layers_total} layers")

    async with fake_registry(image(BASE)) as registry, image_store(paths) as images:
        with pytest.raises(ImageError, match=rf"{registry.reference()}: ValueError: no idea of 1 layers\. Try: "):
            await images.ensure(registry.reference(), on_progress=broken)
        assert drafts_in(paths) == []


async def test_closing_cancels_running_pulls(paths: Paths) -> None:
    async with fake_registry(image(BASE)) as registry:
        reached = asyncio.Event()

        async def never(asked: Asked) -> Answer:
            reached.set()
            await asyncio.Event().wait()
            return Answer()

        registry.answer = never
        async with image_store(paths) as images:
            pull = asyncio.ensure_future(images.ensure(registry.reference()))
            await reached.wait()
            await images.close()
            with pytest.raises(ImageError, match="being closed"):
                await pull
            assert drafts_in(paths) == []


async def test_a_second_process_is_refused_while_the_folders_are_in_use(paths: Paths) -> None:
    async with image_store(paths) as first, image_store(paths) as second:
        await first.open()
        with pytest.raises(AlreadyRunningError):
            await second.list()
        await first.close()
        assert await second.list() == []
