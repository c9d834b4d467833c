"""Nodes that serve images to each other: one download from the registry, and no harm from a silent or wrong peer."""

import asyncio
import json
import random
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.node.image_rig import (
    QUICK,
    Answer,
    Asked,
    build,
    fake_registry,
    file,
    image,
    image_store,
    layer,
    read_stack,
    using,
)

from zlayer.base.paths import Paths
from zlayer.errors import ConfigError, ImageError, PullDeniedError
from zlayer.model.deployment import PullPolicy
from zlayer.model.image import RevisionImage, ServerImage, Upload
from zlayer.node.images import Credential, Images
from zlayer.node.images.registry import transport

pytestmark = pytest.mark.root

IMAGE = image(layer(file("one", "1" * 300_000), level=0), layer(file("two", "2")))


async def _pieces(body: bytes) -> AsyncIterator[bytes]:
    yield body


async def test_an_image_is_downloaded_from_the_registry_once(nodes: list[Paths]) -> None:
    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as first:
        port = await first.serve_peers("127.0.0.1:0")
        await first.ensure(registry.reference())
        assert len(registry.blobs_asked) == 3
        registry.asked.clear()
        limits = msgspec.structs.replace(QUICK, peers=(f"127.0.0.1:{port}",))
        for paths in nodes[1:]:
            async with image_store(paths, limits) as other:
                stored = await other.ensure(registry.reference())
                assert read_stack(stored.layers, "two") == b"2"
        assert [asked.path.rpartition("/")[2] for asked in registry.asked] == [
            "v1",
            "v1",
        ]  # the other nodes only look up the tag


@pytest.mark.parametrize("breaks", [False, True])
async def test_a_blob_is_passed_on_while_it_is_downloaded(nodes: list[Paths], breaks: bool) -> None:
    """The second node asks when half of the blob has arrived; then the rest arrives, or the first node aborts its
    pull."""
    text = random.Random(1).randbytes(6 << 20)
    made = image(layer(build.Entry("big", text), level=0))
    digest = made.layers[0].digest
    async with fake_registry(made) as registry:
        half_way, go_on = asyncio.Event(), asyncio.Event()
        upload = registry._send

        async def slowly(writer: asyncio.StreamWriter, answer: Answer) -> bool:
            if len(answer.body) < len(text) // 2 or half_way.is_set():
                return await upload(writer, answer)
            writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(answer.body)}\r\n\r\n".encode())
            writer.write(answer.body[: 4 << 20])
            await writer.drain()
            half_way.set()
            await go_on.wait()
            writer.write(answer.body[4 << 20 :])
            await writer.drain()
            return True

        registry._send = slowly
        async with image_store(nodes[0]) as first:
            port = await first.serve_peers("127.0.0.1:0")
            pulling = asyncio.ensure_future(first.ensure(registry.reference()))
            await half_way.wait()
            limits = msgspec.structs.replace(QUICK, peers=(f"127.0.0.1:{port}",), stall_timeout_s=10.0)
            async with image_store(nodes[1], limits) as second:
                some = asyncio.Event()
                other = asyncio.ensure_future(
                    second.ensure(
                        registry.reference(), on_progress=lambda seen: some.set() if seen.bytes_done > 0 else None
                    )
                )
                await some.wait()  # passed on before the rest has arrived
                if breaks:
                    pulling.cancel()
                go_on.set()
                assert read_stack((await other).layers, "big") == text
            await asyncio.gather(pulling, return_exceptions=True)
        asked = [request.headers.get("range", "") for request in registry.asked if request.path.endswith(digest)]
        assert len(asked) == 1 + breaks
        assert not breaks or asked[1].startswith("bytes=")


async def test_an_image_without_a_registry_comes_from_the_server(nodes: list[Paths], tmp_path: Path) -> None:
    """The server has a layout folder, whose content then changes. While the server is away, the stored image is
    used."""
    name = f"oci:{tmp_path}/layout:v1"
    async with image_store(nodes[0]) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"
        is_away = False

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            return None if is_away else await server.find_for_node(reference, policy, address)

        async with image_store(nodes[1], find_on_server=find_on_server) as images:
            for text in ("first", "second"):
                build.write_layout(tmp_path / "layout", [image(layer(file("said", text)))])
                there = (await server.ensure(name, "always")).digest
                (tmp_path / "layout").rename(tmp_path / "elsewhere")  # the other node has no layout folder
                stored = await images.ensure(name)
                assert (stored.digest, read_stack(stored.layers, "said")) == (there, text.encode())
                assert (await images.ensure(name, "never")).digest == there
                shutil.rmtree(tmp_path / "elsewhere")
            is_away = True
            assert (await images.ensure(name)).digest == there
        async with image_store(nodes[2]) as alone:
            with pytest.raises(ImageError, match="layout"):
                await alone.ensure(name)


async def upload(images: Images, name: str, layout: Path) -> str:
    """Upload an image as `zlayer push` does; its content is the folder's name. Return the digest."""
    build.write_layout(layout, [image(layer(file("said", layout.name)))])
    for blob in (layout / "blobs" / "sha256").iterdir():
        await images.receive(f"sha256:{blob.name}", blob.stat().st_size, _pieces(blob.read_bytes()))
    digest: str = json.loads((layout / "index.json").read_text())["manifests"][0]["digest"]
    return (await images.name(name, digest)).digest


async def test_an_image_uploaded_to_one_server_is_available_on_servers_and_workers(
    nodes: list[Paths], tmp_path: Path
) -> None:
    """The newest upload counts, whichever server has it. A silent server is skipped."""
    name = "my-app:v1"
    async with image_store(nodes[0]) as first, image_store(nodes[1]) as second, image_store(nodes[2]) as worker:
        places = [
            f"127.0.0.1:{await server.serve_peers('127.0.0.1:0', serves_uploads=True)}" for server in (first, second)
        ]
        second.set_servers([places[0], "127.0.0.1:1"])
        first.set_servers([places[1]])
        old = await upload(first, name, tmp_path / "old")
        assert (await second.ensure(name)).digest == old
        told = await second.find_for_node(name, "if_not_present", places[1])
        assert told is not None
        assert (told.digest, told.peer) in [(old, one) for one in places]
        new = await upload(second, name, tmp_path / "new")
        assert (await first.ensure(name)).digest == (await second.ensure(name)).digest == new
        assert await second.find_for_node(name, "if_not_present", places[1]) == ServerImage(digest=new, peer=places[1])
        assert (await first.ensure(name)).digest == new
        first.set_servers([f"127.0.0.1:{await second.serve_peers('127.0.0.2:0')}"])
        assert await first.find_for_node(name, "if_not_present", places[0]) == ServerImage(digest=new, peer=places[0])
        with pytest.raises(ImageError):
            await worker.ensure(name, "never")


@pytest.mark.parametrize("is_newer", [True, False])
async def test_a_servers_copy_takes_the_name_only_from_an_older_upload(
    nodes: list[Paths], tmp_path: Path, is_newer: bool
) -> None:
    name = "registry.test/my-app:latest"
    async with image_store(nodes[0]) as first, image_store(nodes[1]) as second:
        second.set_servers(["127.0.0.1:1", f"127.0.0.1:{await first.serve_peers('127.0.0.1:0')}"])
        own, other = await upload(second, name, tmp_path / "own"), await upload(first, name, tmp_path / "other")
        sent_at = (await second.list())[0].sent_at + (1 if is_newer else -1)
        copied = Upload(image=RevisionImage(name, other), resolved=other, sent_at=sent_at, has_name=True)
        await second.uploaded.fetch(copied)
        second.set_servers([])
        assert (await second.ensure(name, "never")).digest == (other if is_newer else own)
        assert [(await second.ensure(name, "never", digest=one)).digest for one in (own, other)] == [own, other]


async def test_copies_of_a_servers_images_are_evicted_from_a_full_disk(nodes: list[Paths], tmp_path: Path) -> None:
    """The server can send them again. Images uploaded to this server stay, because no other node may have them."""
    async with image_store(nodes[0]) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            return await server.find_for_node(reference, policy, address)

        digest = await upload(server, "registry.test/my-app:v1", tmp_path / "v1")
        async with image_store(nodes[1], find_on_server=find_on_server) as worker:
            for _ in range(2):
                assert (await worker.ensure("registry.test/my-app:v1")).digest == digest
                assert len((await worker.maintenance.prune(using())).references) == 1
        assert (await server.maintenance.prune(using())).references == ()


async def test_a_repaired_upload_still_comes_from_the_server(nodes: list[Paths], tmp_path: Path) -> None:
    """No registry has the image, whoever the repaired bytes came from."""
    async with image_store(nodes[0]) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            return await server.find_for_node(reference, policy, address)

        digest = await upload(server, "registry.test/my-app:v1", tmp_path / "v1")
        async with image_store(nodes[1], find_on_server=find_on_server) as worker:
            assert (await worker.ensure("registry.test/my-app:v1")).digest == digest
            server.set_peers([f"127.0.0.1:{await worker.serve_peers('127.0.0.1:0')}"])
            (nodes[0].content / "blobs" / "sha256" / digest.removeprefix("sha256:")).write_bytes(b"rotten")
            assert [fault.repaired for fault in await server.maintenance.verify()] == [True, True]
        assert await find_on_server("registry.test/my-app:v1", "if_not_present") == ServerImage(
            digest=digest, peer=address
        )


async def test_a_server_reads_its_own_layout_folder_instead_of_asking_others(
    nodes: list[Paths], tmp_path: Path
) -> None:
    """The other servers copied the image from this server, and the folder may have changed since."""
    folder = tmp_path / "layout"
    name = f"oci:{folder}"
    async with image_store(nodes[0]) as owner:
        address = f"127.0.0.1:{await owner.serve_peers('127.0.0.1:0')}"

        async def find_on_other_servers(reference: str, policy: PullPolicy) -> ServerImage | None:
            return await owner.find_for_node(reference, policy, address)

        build.write_layout(folder, [image(layer(file("said", "old")))])
        old = (await owner.ensure(name)).digest
        folder.rename(tmp_path / "away")  # the other server has no layout folder
        async with image_store(nodes[1], find_on_other_servers=find_on_other_servers) as other:
            assert (await other.ensure(name)).digest == old
            owner.set_servers([f"127.0.0.1:{await other.serve_peers('127.0.0.1:0', serves_uploads=True)}"])
            await owner.remove(name)
            build.write_layout(folder, [image(layer(file("said", "new")))])
            assert read_stack((await owner.ensure(name)).layers, "said") == b"new"


async def test_an_image_pulled_from_a_registry_replaces_an_older_upload(nodes: list[Paths], tmp_path: Path) -> None:
    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as first, image_store(nodes[1]) as second:
        name = registry.reference()
        second.set_servers([f"127.0.0.1:{await first.serve_peers('127.0.0.1:0', serves_uploads=True)}"])
        old = await upload(first, name, tmp_path / "old")
        assert (await second.ensure(name)).digest == old
        pulled = (await second.ensure(name, "always")).digest
        assert pulled != old
        assert (await second.ensure(name)).digest == pulled
        new = await upload(first, name, tmp_path / "new")
        assert (await second.ensure(name)).digest == new


async def test_a_silent_server_is_waited_for_only_once(nodes: list[Paths], monkeypatch: pytest.MonkeyPatch) -> None:
    """A silent server is asked again only for an image that is not stored, which may exist only there."""
    monkeypatch.setattr(transport, "NODE_TIMEOUT_S", 0.2)
    asked = []
    ended = asyncio.Event()

    async def say_nothing(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(writer)
        await ended.wait()
        writer.close()

    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as images:
        await images.ensure(registry.reference())
        async with await asyncio.start_server(say_nothing, "127.0.0.1", 0) as server:
            images.set_servers([f"127.0.0.1:{server.sockets[0].getsockname()[1]}"])
            for _ in range(3):
                await images.ensure(registry.reference())
            assert len(asked) == 1
            assert await images.find_for_node("registry.test/web:v1", "if_not_present", "127.0.0.1:1") is None
            assert len(asked) == 2
            ended.set()


async def test_an_image_that_only_the_server_can_pull_comes_from_the_server(nodes: list[Paths]) -> None:
    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            found = await server.find_for_node(reference, policy, address)
            registry.asked.clear()
            return found

        async with image_store(nodes[1], find_on_server=find_on_server) as images:
            stored = await images.ensure(registry.reference(), "always")
            assert read_stack(stored.layers, "two") == b"2"
            assert not registry.asked


async def test_a_registry_login_is_used_on_the_server_that_reaches_the_registry(nodes: list[Paths]) -> None:
    user = Credential("user", "s3cret")

    def guard(asked: Asked) -> Answer | None:
        is_known = asked.headers.get("authorization") == user.basic
        return None if is_known else Answer(401, headers={"WWW-Authenticate": 'Basic realm="zt"'})

    async def login() -> Credential:
        return user

    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as server:
        registry.hook = guard
        with pytest.raises(PullDeniedError):
            await server.find_for_node(registry.reference(), "always", "127.0.0.1:1")
        assert await server.find_for_node(registry.reference(), "always", "127.0.0.1:1", login)


async def test_an_image_unknown_to_the_server_is_not_found_there(nodes: list[Paths]) -> None:
    async with image_store(nodes[0]) as server:
        assert await server.find_for_node("registry.test/web:v1", "if_not_present", "127.0.0.1:1") is None


async def test_a_silent_or_empty_peer_is_skipped(nodes: list[Paths]) -> None:
    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as empty:
        port = await empty.serve_peers("127.0.0.1:0")
        limits = msgspec.structs.replace(QUICK, peers=("127.0.0.1:1", f"127.0.0.1:{port}"))
        async with image_store(nodes[1], limits) as images:
            assert await images.ensure(registry.reference())
        assert len(registry.blobs_asked) == 3


async def test_a_peer_that_sends_wrong_data_is_skipped(nodes: list[Paths]) -> None:
    async with fake_registry(IMAGE) as registry, fake_registry(IMAGE) as liar:

        def lie(asked: Asked) -> Answer | None:
            digest = asked.path.partition("?")[0].rpartition("/")[2]
            body = liar.blobs.get(digest, b"")
            return Answer(200, bytes(len(body))) if len(body) > 100_000 else None

        liar.hook = lie
        limits = msgspec.structs.replace(QUICK, peers=(liar.address,))
        async with image_store(nodes[0], limits) as images:
            stored = await images.ensure(registry.reference())
            assert read_stack(stored.layers, "one") == b"1" * 300_000
        assert liar.blobs_asked


async def test_peers_serve_only_complete_blobs_by_digest(nodes: list[Paths]) -> None:
    import aiohttp

    async with fake_registry(IMAGE) as registry, image_store(nodes[0]) as images:
        port = await images.serve_peers("127.0.0.1:0")
        stored = await images.ensure(registry.reference())
        base = f"http://127.0.0.1:{port}/v2/any/name"
        async with aiohttp.ClientSession() as session:
            for path, status in (
                (f"manifests/{stored.digest}", 200),
                (f"blobs/{stored.digest}", 200),
                ("manifests/v1", 404),
                ("blobs/sha256:" + "0" * 64, 404),
                ("blobs/..%2f..%2freferences", 404),
                ("blobs/sha256:" + "A" * 64, 404),
            ):
                async with session.get(f"{base}/{path}") as answer:
                    assert answer.status == status, path
            async with session.get(f"{base}/blobs/{stored.digest}", headers={"Range": "bytes=10-"}) as answer:
                assert answer.status == 206
            async with session.put(f"{base}/blobs/{stored.digest}", data=b"x") as answer:
                assert answer.status == 405


async def test_an_address_in_use_or_malformed_is_a_config_error(nodes: list[Paths]) -> None:
    async with image_store(nodes[0]) as one, image_store(nodes[1]) as two:
        port = await one.serve_peers("127.0.0.1:0")
        for address in (f"127.0.0.1:{port}", "127.0.0.1:x", "nowhere"):
            with pytest.raises(ConfigError, match="--peer-listen"):
                await two.serve_peers(address)


async def test_a_busy_server_gets_time_to_provide_a_shipped_image(
    nodes: list[Paths], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "NODE_TIMEOUT_S", 1e-6)
    name = "zlayer.local/shop/web:1"
    async with image_store(nodes[0]) as first, image_store(nodes[1]) as second:
        address = f"127.0.0.1:{await first.serve_peers('127.0.0.1:0', serves_uploads=True)}"
        second.set_servers(["127.0.0.1:1", address])
        digest = await upload(first, name, tmp_path / "image")
        for_worker = await second.find_for_node(f"{name}@{digest}", "if_not_present", "127.0.0.1:2")
        assert for_worker == ServerImage(digest=digest, peer=address)
        assert (await second.ensure(name, digest=digest)).digest == digest
