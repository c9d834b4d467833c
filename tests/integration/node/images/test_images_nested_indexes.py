"""Images with an index inside an index, as buildx and podman write them: pulled from a registry, a layout and an
archive, and pushed."""

import json
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.node.image_rig import (
    QUICK,
    build,
    fake_registry,
    file,
    image,
    image_store,
    layer,
    open_folder,
    read_stack,
    real_registry,
)

from zlayer.base.paths import Paths
from zlayer.model.deployment import PullPolicy
from zlayer.model.image import RevisionImage, ServerImage, Upload
from zlayer.model.platform import Platform, this_platform
from zlayer.node.images.documents import OCI_INDEX

pytestmark = pytest.mark.root

AMD64 = {"os": "linux", "architecture": "amd64"}
ARM64 = {"os": "linux", "architecture": "arm64"}
UNKNOWN = {"os": "unknown", "architecture": "unknown"}
ONE, TWO = image(layer(file("name", "amd")), tag="amd"), image(layer(file("name", "arm")), tag="arm")


def index_of(*entries: dict[str, Any]) -> bytes:
    return json.dumps({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}).encode()


def descriptor_of(body: bytes, kind: str, **fields: Any) -> dict[str, Any]:
    return {"mediaType": kind, "digest": build.digest_of(body), "size": len(body), **fields}


async def pieces(body: bytes) -> AsyncIterator[bytes]:
    yield body


def read_blobs(layout: Path) -> dict[str, bytes]:
    return {f"sha256:{path.name}": path.read_bytes() for path in (layout / "blobs" / "sha256").iterdir()}


def write_nested(out: Path) -> list[bytes]:
    """Write a layout with one tag: index → index for the platform → image and attestation. Return both indexes."""
    build.write_layout(out, [ONE, TWO])
    entries = json.loads((out / "index.json").read_bytes())["manifests"]
    amd, arm = ({key: entry[key] for key in ("mediaType", "digest", "size")} for entry in entries)
    # platform unknown/unknown marks an attestation
    inner = index_of({**amd, "platform": AMD64}, {**arm, "platform": UNKNOWN})
    outer = index_of(descriptor_of(inner, OCI_INDEX, platform=AMD64), {**arm, "platform": ARM64})
    for body in (inner, outer):
        (out / "blobs" / "sha256" / build.digest_of(body).removeprefix("sha256:")).write_bytes(body)
    (out / "index.json").write_bytes(index_of(descriptor_of(outer, OCI_INDEX, annotations={build.REF_NAME: "v1"})))
    return [outer, inner]


async def test_a_nested_index_is_pulled_from_a_registry_and_stored_completely(paths: Paths, tmp_path: Path) -> None:
    outer, inner = write_nested(tmp_path)
    async with fake_registry(ONE, TWO) as registry:
        registry.put_manifest("v1", outer, OCI_INDEX)
        registry.put_manifest("inner", inner, OCI_INDEX)
        async with image_store(paths, platform=Platform("amd64", "linux")) as images:
            stored = await images.ensure(registry.reference())
            assert read_stack(stored.layers, "name") == b"amd"
            await images.collect_garbage([])
            assert await images.has_blob(build.digest_of(inner))  # other nodes fetch the image through this index
            assert await images.maintenance.verify() == []
            (paths.content / "blobs" / "sha256" / build.digest_of(inner).removeprefix("sha256:")).unlink()
            (fault,) = await images.maintenance.verify()
            assert fault.repaired
            assert await images.has_blob(build.digest_of(inner))


async def test_an_upload_for_two_platforms_runs_on_nodes_of_both(nodes: list[Paths], tmp_path: Path) -> None:
    name = "zlayer.local/shop/web:1"
    build.write_layout(tmp_path, [ONE, TWO])
    blobs = read_blobs(tmp_path)
    amd, arm = json.loads((tmp_path / "index.json").read_bytes())["manifests"]
    manifest = json.loads(blobs[arm["digest"]])
    config = json.dumps({**json.loads(blobs[manifest["config"]["digest"]]), **ARM64}).encode()
    manifest["config"] = descriptor_of(config, manifest["config"]["mediaType"])
    arm_manifest = json.dumps(manifest).encode()
    arm = descriptor_of(arm_manifest, arm["mediaType"], platform=ARM64)
    index = index_of({**amd, "platform": AMD64}, arm)
    limits = msgspec.structs.replace(QUICK, upload_lease_s=0.0)
    async with image_store(nodes[0], limits, platform=Platform("amd64", "linux")) as server:
        address = f"127.0.0.1:{await server.serve_peers('127.0.0.1:0')}"

        async def find_on_server(reference: str, policy: PullPolicy) -> ServerImage | None:
            return await server.find_for_node(reference, policy, address)

        for body in (*blobs.values(), config, arm_manifest, index):
            await server.receive(build.digest_of(body), len(body), pieces(body))
        stored = await server.name(name, build.digest_of(index))
        assert read_stack(stored.layers, "name") == b"amd"
        await server.collect_garbage([])
        async with image_store(nodes[1], platform=Platform("arm64", "linux"), find_on_server=find_on_server) as worker:
            found = await worker.ensure(name, digest=build.digest_of(index))
            assert read_stack(found.layers, "name") == b"arm"

        upload = Upload(image=RevisionImage(name, build.digest_of(index)), resolved=build.digest_of(index))
        async with image_store(nodes[2], platform=Platform("amd64", "linux")) as second:
            second.set_servers([address])
            await second.open()
            await second.uploaded.fetch(upload)
            await second.collect_garbage([])
            await second.uploaded.write_layout([upload], nodes[2].content / "copy")
        assert read_blobs(nodes[2].content / "copy").keys() == read_blobs(nodes[0].content).keys()


async def test_the_processors_of_an_image_are_known_without_a_pull(paths: Paths, tmp_path: Path) -> None:
    outer, inner = write_nested(tmp_path)
    async with fake_registry(ONE, TWO) as registry, image_store(paths) as images:
        registry.put_manifest("v1", outer, OCI_INDEX)
        registry.put_manifest("inner", inner, OCI_INDEX)
        name = registry.reference()
        for body, expected in ((outer, ("amd64", "arm64")), (inner, ("amd64",))):
            assert await images.architectures(name, build.digest_of(body)) == expected
        single = registry.add(ONE)["amd"]
        assert await images.architectures(name, single) == (this_platform().architecture,)
        assert await images.architectures(f"oci:{tmp_path}:v1", build.digest_of(outer)) == ("amd64", "arm64")


async def test_a_nested_index_is_read_from_a_layout_and_from_an_archive(paths: Paths, tmp_path: Path) -> None:
    write_nested(tmp_path / "layout")
    with tarfile.open(tmp_path / "image.tar", "w") as tar:
        for path in sorted((tmp_path / "layout").rglob("*")):
            tar.add(path, path.relative_to(tmp_path / "layout"), recursive=False)
    async with image_store(paths, platform=Platform("amd64", "linux")) as images:
        for reference in (f"oci:{tmp_path}/layout:v1", f"oci-archive:{tmp_path}/image.tar"):
            assert read_stack((await images.ensure(reference)).layers, "name") == b"amd"


async def test_a_layout_with_one_entry_per_platform_is_one_image(paths: Paths, tmp_path: Path) -> None:
    build.write_layout(tmp_path, [ONE, TWO])
    index = json.loads((tmp_path / "index.json").read_bytes())
    for entry, platform in zip(index["manifests"], (ARM64, AMD64), strict=True):
        entry |= {"platform": platform, "annotations": {build.REF_NAME: "v1"}}
    (tmp_path / "index.json").write_text(json.dumps(index))
    async with image_store(paths, platform=Platform("amd64", "linux")) as images:
        for reference in (f"oci:{tmp_path}:v1", f"oci:{tmp_path}"):
            assert read_stack((await images.ensure(reference)).layers, "name") == b"arm"


async def test_a_nested_index_is_pushed_with_everything_it_refers_to(paths: Paths, tmp_path: Path) -> None:
    outer, _ = write_nested(tmp_path)
    with open_folder() as folder, real_registry(folder) as (address, _):
        async with image_store(paths, platform=Platform("amd64", "linux")) as images:
            pushed = await images.push(f"oci:{tmp_path}:v1", f"{address}/team/nested:v1")
            assert pushed.digest == build.digest_of(outer)
            stored = await images.ensure(f"{address}/team/nested:v1")
            assert read_stack(stored.layers, "name") == b"amd"
