"""Images by the digest that a revision stores, whatever their tags refer to now."""

import asyncio
import json
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.node.image_rig import QUICK, build, fake_registry, file, image, image_store, layer, read_stack, using

from zlayer.base.paths import Paths
from zlayer.errors import ImageNotFoundError, ImageNotStoredError
from zlayer.model.deployment import PullPolicy
from zlayer.model.image import ServerImage
from zlayer.node.images import Images

pytestmark = pytest.mark.root

NAME = "registry.test/my-app:v1"
OLD, NEW = image(layer(file("said", "old"))), image(layer(file("said", "new")))


async def _pieces(body: bytes) -> AsyncIterator[bytes]:
    yield body


async def upload(images: Images, name: str, layout: Path, made: object) -> str:
    """Upload an image as `zlayer push` does. Return the digest."""
    build.write_layout(layout, [made])
    for blob in (layout / "blobs" / "sha256").iterdir():
        await images.receive(f"sha256:{blob.name}", blob.stat().st_size, _pieces(blob.read_bytes()))
    digest: str = json.loads((layout / "index.json").read_text())["manifests"][0]["digest"]
    return (await images.name(name, digest)).digest


async def read_marker(images: Images, name: str, digest: str, policy: PullPolicy = "if_not_present") -> bytes | None:
    return read_stack((await images.ensure(name, policy, digest=digest)).layers, "said")


async def test_a_stored_image_starts_without_the_registry_after_its_tag_moved(nodes: list[Paths]) -> None:
    async with fake_registry(OLD) as registry, image_store(nodes[0]) as images:
        name = registry.reference()
        old = await images.digest_of(name)
        assert await read_marker(images, name, old) == b"old"
        assert [image.reference for image in await images.list()] == [name]
        new = registry.add(NEW)["v1"]
        await images.ensure(name, "always")
        registry.asked.clear()
        for policy in ("always", "if_not_present", "never"):
            assert await read_marker(images, name, old, policy) == b"old"
            assert await read_marker(images, name, new, policy) == b"new"
        assert registry.asked == []
        assert [image.reference for image in await images.list()] == [name, f"{name.removesuffix(':v1')}@{old}"]


async def test_two_concurrently_pulled_revisions_are_both_stored(nodes: list[Paths]) -> None:
    async with fake_registry(OLD) as registry, image_store(nodes[0]) as images:
        name = registry.reference()
        digests = [await images.digest_of(name), registry.add(NEW)["v1"]]
        assert await asyncio.gather(*(read_marker(images, name, digest) for digest in digests)) == [b"old", b"new"]
        assert {image.resolved for image in await images.list()} == set(digests)


async def test_a_pull_by_digest_keeps_the_name_of_a_newer_upload(nodes: list[Paths], tmp_path: Path) -> None:
    async with fake_registry(OLD) as registry, image_store(nodes[0]) as images:
        name = registry.reference()
        old = await images.digest_of(name)
        new = await upload(images, name, tmp_path / "new", NEW)
        assert await read_marker(images, name, old) == b"old"
        stored = await images.find_uploaded(name)
        assert stored is not None
        assert stored.digest == new


async def test_an_image_that_no_longer_exists_is_reported_with_a_fix(nodes: list[Paths]) -> None:
    async with fake_registry(NEW) as registry, image_store(nodes[0]) as images:
        with pytest.raises(ImageNotFoundError, match="zlayer restart") as caught:
            await images.ensure(registry.reference(), digest=f"sha256:{'0' * 64}")
        assert "no node has the image" in caught.value.why
        with pytest.raises(ImageNotStoredError):
            await images.ensure(registry.reference(), "never", digest=f"sha256:{'0' * 64}")
        assert await images.list() == []  # the tag's current image is no substitute


async def test_an_upload_is_kept_until_its_deploy_and_then_while_a_revision_names_it(
    nodes: list[Paths], tmp_path: Path
) -> None:
    async with image_store(nodes[0], msgspec.structs.replace(QUICK, collect_above=1.0)) as images:
        old = await upload(images, NAME, tmp_path / "old", OLD)
        await upload(images, NAME, tmp_path / "new", NEW)
        restorable = msgspec.structs.replace(using(), restorable=frozenset({old}))
        for use in (using(), using(old), restorable):
            assert (await images.maintenance.prune(use)).references == ()
        assert (await images.maintenance.prune(using())).references == (f"{NAME.removesuffix(':v1')}@{old}",)


async def test_a_shipped_image_is_never_asked_of_a_machine_with_that_name(nodes: list[Paths]) -> None:
    async with image_store(nodes[0]) as images:
        with pytest.raises(ImageNotFoundError, match="is on no node"):
            await images.ensure("zlayer.local/shop/web:1")


@pytest.mark.parametrize("policy", ["if_not_present", "never"])
async def test_a_worker_gets_an_earlier_upload_from_its_server(
    nodes: list[Paths], tmp_path: Path, policy: PullPolicy
) -> None:
    async with image_store(nodes[0]) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            return await server.find_for_node(reference, policy, address)

        old = await upload(server, NAME, tmp_path / "old", OLD)
        async with image_store(nodes[1], find_on_server=find_on_server) as worker:
            assert await read_marker(worker, NAME, old, policy) == b"old"
            assert await worker.remove(NAME)
            new = await upload(server, NAME, tmp_path / "new", NEW)
            assert await read_marker(worker, NAME, old, policy) == b"old"
            assert await read_marker(worker, NAME, new, policy) == b"new"


async def test_layouts_are_pinned_by_digest(nodes: list[Paths], tmp_path: Path) -> None:
    """A node with the layout on its disk and a node that fetches the image from it start the same image."""
    folder = tmp_path / "layout"
    name = f"oci:{folder}:v1"
    async with image_store(nodes[0]) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            folder.with_name("away").rename(folder)
            try:
                return await server.find_for_node(reference, policy, address)
            finally:
                folder.rename(folder.with_name("away"))

        build.write_layout(folder, [OLD])
        old = await server.digest_of(name)
        assert await read_marker(server, name, old) == b"old"
        shutil.rmtree(folder)
        build.write_layout(folder, [NEW])
        new = await server.digest_of(name)
        assert await read_marker(server, name, new) == b"new"
        assert await read_marker(server, name, old) == b"old"
        folder.rename(folder.with_name("away"))
        async with image_store(nodes[1], find_on_server=find_on_server) as worker:
            assert await read_marker(worker, name, new) == b"new"
            assert await read_marker(worker, name, old) == b"old"
        assert await server.maintenance.verify() == []


async def test_the_digest_of_a_running_replica_is_found_by_its_manifest(nodes: list[Paths], tmp_path: Path) -> None:
    """Revisions of earlier releases store no digest."""
    async with image_store(nodes[0]) as images:
        old = await upload(images, NAME, tmp_path / "old", OLD)
        assert await images.resolved_digest(NAME, old) == old
        await upload(images, NAME, tmp_path / "new", NEW)
        assert await images.resolved_digest(NAME, old) == old
        assert await images.resolved_digest("registry.test/other:v1", old) == ""
