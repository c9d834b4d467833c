"""Layers reach a node as deltas. A delta can only cost time, and gives no access to other deployments' layers."""

import asyncio
import contextlib
import gzip
import io
import json
import random
import shutil
import struct
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from rig.api.remote import Answer, Remote, reached
from rig.control.control_plane import serving
from rig.node.image_rig import build, image, layer
from rig.waiting import until

from zlayer.cli.images.delta import encode_delta
from zlayer.cli.images.folder_image import join_layers, list_site, make_blob, make_image
from zlayer.cli.images.local_images import OCI_LAYER, LocalImage, join_platforms, open_images
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import SentImage, send_image
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.transport import TlsTransport
from zlayer.errors import ImageError
from zlayer.model.platform import this_platform
from zlayer.node.images.pull import Puller

pytestmark = pytest.mark.root

WEB, MOUNT = "zlayer.local/shop/web", "zlayer.local/shop/files/data"
LIBRARY = random.Random(1).randbytes(1 << 20)
FEW_BYTES = 5000


def tar_of(version: str) -> bytes:
    return gzip.decompress(layer(build.Entry("library", LIBRARY), build.Entry("version", version.encode())).data)


BASE = build.digest_of(tar_of("1"))


class Node:
    """A server that clients reach by TLS."""

    def __init__(self, remote: Remote, folder: Path, token: str) -> None:
        self.remote, self.folder, self.token = remote, folder, token

    def build(self, version: str, *, is_gzip: bool = False) -> LocalImage:
        tar, layout = tar_of(version), self.folder / "layouts" / f"{version}-{is_gzip}"
        data, kind = (gzip.compress(tar, 1), f"{OCI_LAYER}+gzip") if is_gzip else (tar, OCI_LAYER)
        build.write_layout(layout, [image(build.Layer(data, build.digest_of(tar), kind))])
        with open_images(layout, this_platform()) as images:
            return images[0]

    async def send(self, local: LocalImage | str, name: str = WEB, kind: type = ApiClient) -> SentImage:
        """Send as `ship` does; with a tag in the name, as `push` does."""
        local = self.build(local) if isinstance(local, str) else local
        transport = TlsTransport([("127.0.0.1", self.remote.port)], self.remote.authority_pem, self.token)
        with contextlib.closing(kind(transport)) as client:
            return await asyncio.to_thread(send_image, client, local, name, StatusLine(), is_built=":" not in name)

    async def request(self, method: str, path: str, body: Any = None) -> Answer:
        return await self.remote.request(method, f"/api/v1/layers/{path}", body, token=self.token)

    def find_base(self) -> Path:
        return next(self.folder.glob(f"**/layers/{BASE[7:]}"))

    def list_blobs(self) -> set[Path]:
        return set(self.folder.glob("**/content/blobs/sha256/*"))


class BeforeDeltas(ApiClient):
    """Gets the answer of an older node, which does not know the routes."""

    def raw(self, method: str, path: str, **options: Any) -> bytes:
        return super().raw(method, path.replace("/layers/", "/unknown/"), **options)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with serving(tmp_path) as plane, reached(plane) as remote:
        yield Node(remote, tmp_path, await remote.token())


@pytest.mark.parametrize("is_gzip", [False, True])
async def test_only_changes_are_sent_and_an_unchanged_image_keeps_its_name(node: Node, is_gzip: bool) -> None:
    node.token = await node.remote.token("deployer", "shop")
    for version in "123":
        sent = await node.send(node.build(version, is_gzip=is_gzip))
        assert (sent.sent_bytes < FEW_BYTES < sent.whole_bytes) == (version != "1")
        for is_gzip_again in (False, True):
            again = await node.send(node.build(version, is_gzip=is_gzip_again))
            assert (again.name, again.new_layers) == (sent.name, 0)
    assert (await node.remote.plane.request("POST", "/api/v1/images/verify", {})).json == []


async def test_an_older_node_gets_whole_layers_and_its_upgrade_changes_no_name(node: Node) -> None:
    await node.send("1")
    sent = await node.send(local := node.build("2", is_gzip=True), kind=BeforeDeltas)
    assert (sent.digest, sent.sent_bytes > len(LIBRARY)) == (local.manifest.digest, True)
    assert (await node.send("2")).name == sent.name


async def test_a_python_without_zstd_sends_whole_layers(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.send("1")
    monkeypatch.setitem(sys.modules, "zlayer.cli.images.delta", None)
    assert (await node.send("2")).sent_bytes > len(LIBRARY)


async def test_push_keeps_the_digest(node: Node) -> None:
    await node.send("1", "shop:1")
    for is_gzip in (False, True):
        sent = await node.send(local := node.build("2", is_gzip=is_gzip), "shop:2")
        assert (sent.digest, sent.sent_bytes < FEW_BYTES) == (local.manifest.digest, not is_gzip)


async def test_an_environment_starts_from_production(node: Node) -> None:
    await node.send("1")
    assert (await node.send("2", "zlayer.local/shop-staging/web")).sent_bytes < FEW_BYTES
    assert (await node.send("2")).new_layers == 0


async def test_an_image_for_two_processors_is_complete(node: Node) -> None:
    await node.send("1")
    local = join_platforms({str(this_platform()): node.build("2"), "linux/riscv64": node.build("3")})
    sent, again = await node.send(local), await node.send(local)
    assert (sent.new_layers, sent.sent_bytes < FEW_BYTES, again.new_layers, again.name) == (2, True, 0, sent.name)
    blobs = {f"sha256:{path.name}": path for path in node.list_blobs()}
    [index] = (path for path in blobs.values() if path.name.startswith(sent.name[-12:]))
    for entry in json.loads(index.read_bytes())["manifests"]:
        [blob] = json.loads(blobs[entry["digest"]].read_bytes())["layers"]
        assert (blob["size"], blob["mediaType"]) == (blobs[blob["digest"]].stat().st_size, f"{OCI_LAYER}+zstd")


async def test_a_compressed_layer_for_another_processor_keeps_its_digest(node: Node) -> None:
    await node.send("1")
    own, other = (node.build(version, is_gzip=True) for version in "23")
    await node.send(join_platforms({str(this_platform()): own, "linux/riscv64": other}))
    assert {f"sha256:{path.name}" for path in node.list_blobs()} & (own.layers | other.layers) == other.layers


async def test_a_delta_that_is_refused_long_before_its_end_costs_a_whole_upload(node: Node) -> None:
    class Removing(ApiClient):
        def upload(self, path: str, body: Any, /, **options: Any) -> bytes:
            if options.get("bases"):
                shutil.rmtree(node.find_base())
            return super().upload(path, body, **options)

    await node.send("1")
    tar = gzip.decompress(layer(build.Entry("new", random.Random(2).randbytes(30 << 20))).data)
    sent = await node.send(join_layers([make_blob(lambda: iter([tar]))]), kind=Removing)
    assert (sent.new_layers, sent.whole_bytes) == (1, 0)


async def test_sites_and_mounted_folders_send_only_changes(node: Node, tmp_path: Path) -> None:
    (site := tmp_path / "site").mkdir()
    layers = []
    for version in "12":
        (site / "app.js").write_bytes(version.encode() + LIBRARY)
        layers.append(make_blob(lambda version=version: iter([tar_of(version)])))
        for local, name in ((make_image(site, list_site(site)), WEB), (join_layers(layers), MOUNT)):
            sent = await node.send(local, f"{name}:{version}")
            assert (sent.sent_bytes < FEW_BYTES) == (version == "2")


DAMAGES: dict[str, Callable[[Path], object]] = {
    "removed": shutil.rmtree,
    "changed": lambda base: (base / "library").write_bytes(LIBRARY[::-1]),
    "shortened": lambda base: (base / "library").write_bytes(b""),
    "index": lambda base: base.with_suffix(".chunks").write_bytes(b"\xff" * 100),
    "unreadable": lambda base: (base.with_suffix(".chunks").unlink(), base.with_suffix(".chunks").mkdir()),
}


@pytest.mark.parametrize("is_gzip", [False, True])
@pytest.mark.parametrize("damage", DAMAGES)
async def test_a_base_that_changes_during_the_upload_costs_a_whole_one(node: Node, damage: str, is_gzip: bool) -> None:
    class Damaging(ApiClient):
        def upload(self, path: str, body: Any, /, **options: Any) -> bytes:
            if options.get("bases"):
                DAMAGES[damage](node.find_base())
            return super().upload(path, body, **options)

    await node.send("1")
    sent = await node.send(node.build("2", is_gzip=is_gzip), kind=Damaging)
    assert (sent.sent_bytes > len(LIBRARY), sent.whole_bytes) == (True, 0)
    [folder] = node.folder.glob(f"**/layers/{build.digest_of(tar_of('2'))[7:]}")
    assert (folder / "library").read_bytes() == LIBRARY


async def test_an_interrupted_upload_continues_with_its_layers(node: Node) -> None:
    delta = b"".join(encode_delta(io.BytesIO(tar_of("1")).read, {}))
    assert (await node.request("PUT", f"{BASE}?reference={WEB}&compress=true", delta)).status == 201
    assert (await node.send("1")).new_layers == 0


async def test_removed_images_leave_no_layer_index_or_blob(node: Node) -> None:
    images = [await node.send(version) for version in "12"]
    layers = node.find_base().parent
    assert len(list(layers.glob("*.chunks"))) == 1
    for sent in images:
        await node.remote.plane.request("DELETE", f"/api/v1/images?reference={sent.name}")
    assert ([path.name for path in layers.iterdir()], node.list_blobs()) == ([".lock"], set())


async def test_a_layer_without_room_is_sent_once(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.send("1")
    sizes = []

    def refuse(puller: Puller, work: str, size_bytes: int) -> object:
        sizes.append(size_bytes)
        raise ImageError("the disk is full")

    monkeypatch.setattr(Puller, "guarding", refuse)
    with pytest.raises(ApiError, match="disk is full"):
        await node.send("2")
    assert sizes == [len(tar_of("2"))]


async def test_a_cut_connection_leaves_no_file_and_logs_no_error(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    def cut() -> Iterator[bytes]:
        yield b"ZLD1"
        assert has_started.wait(30)
        raise LookupError

    class Cutting(ApiClient):
        def upload(self, path: str, body: Any, /, **options: Any) -> bytes:
            return super().upload(path, cut(), **options)

    has_started = threading.Event()
    sending = asyncio.create_task(node.send("1", kind=Cutting))
    await until(node.list_blobs, "the temporary file")
    has_started.set()
    with pytest.raises(LookupError):
        await sending
    await until(lambda: not node.list_blobs(), "its removal")
    await node.send("1")
    assert "request failed" not in caplog.text


def instructions(*values: int) -> bytes:
    return b"ZLD1" + struct.pack(f"<{len(values)}i", *values)


async def test_a_bad_delta_is_refused_and_leaves_nothing(node: Node) -> None:
    await node.send("1")
    before, tar = node.list_blobs(), tar_of("2")
    whole = b"".join(encode_delta(io.BytesIO(tar).read, {}))
    for body, size_bytes, status, reason in (
        (b"", 0, 400, "ends too early"),
        (b"no delta", 0, 400, "does not start with ZLD1"),
        (whole[:-1], 0, 400, "ends too early"),
        (whole + b"more bytes", 0, 400, "zstd data that is not valid"),
        (instructions(1), 0, 400, "ends too early"),
        (instructions(0, 0), 0, 400, "continues after"),
        (instructions(-1, 0), 0, 400, "a chunk that the bases do not have"),
        (instructions(2001, 0), 0, 400, "a chunk that the bases do not have"),
        (instructions(1, 0), 0, 422, "wrong content"),
        (gzip.compress(instructions(1, *[-1] * 10**6, 0)), len(tar), 413, f"more than {len(tar)} bytes"),
        (instructions(0), 1 << 70, 413, "a layer may have"),
    ):
        path = f"{build.digest_of(tar)}?reference={WEB}&bases={BASE}&tar_bytes={size_bytes}"
        refused = await node.request("PUT", path, body)
        assert (refused.status, reason in refused.body.decode()) == (status, True), refused
        assert node.list_blobs() == before


@pytest.mark.parametrize("name", ["zlayer.local/shop-blog/web", MOUNT])
async def test_a_limited_token_gets_the_same_answers_as_without_the_foreign_layer(node: Node, name: str) -> None:
    admin, local = node.token, node.build("1")
    limited = await node.remote.token("deployer", "shop")
    if name == MOUNT:
        body = {"name": "ci", "role": "reader", "deployments": ["shop"], "previews": True}
        await node.remote.plane.use_newest_edition()
        limited = (await node.remote.plane.request("POST", "/api/v1/access/keys", body)).json["key"]

    async def ask(token: str) -> list[object]:
        node.token, answers = token, []
        for reference in (WEB, name):
            for diff_id in (BASE, build.digest_of(b"")):
                layers = [{"diff_id": diff_id, "digest": diff_id, "size_bytes": 1 << 20}]
                answers.append((await node.request("POST", "lookup", {"reference": reference, "layers": layers})).json)
            query = f"?reference={reference}&bases={BASE}"
            answers.append((await node.request("GET", f"chunks{query}")).status)
            answers.append((await node.request("PUT", f"{BASE}{query}", instructions(1, 0))).json["message"])
        return answers

    before = await ask(limited)
    node.token = admin
    await node.send(local, name)
    assert await ask(limited) == before
    assert all(own != other for own, other in zip((await ask(admin))[4:], before[4:], strict=True))


async def test_a_preview_key_cannot_name_the_image_with_the_files_of_production(node: Node) -> None:
    plane = node.remote.plane
    await plane.use_newest_edition()
    body = {"name": "ci", "role": "reader", "deployments": ["shop"], "previews": True}
    key = (await plane.request("POST", "/api/v1/access/keys", body)).json["key"]
    node.token = deployer = await node.remote.token("deployer", "shop")
    await node.send(node.build("1"), MOUNT)
    (stored,) = (await plane.request("GET", "/api/v1/images")).json
    asked = {"reference": "zlayer.local/shop-preview-x/web:1", "digest": stored["digest"]}
    for token, status in ((key, 404), (deployer, 200)):
        assert (await node.remote.request("HEAD", f"/api/v1/content/{stored['digest']}", token=token)).status == status
        assert (await node.remote.request("POST", "/api/v1/images/import", asked, token=token)).status == status
