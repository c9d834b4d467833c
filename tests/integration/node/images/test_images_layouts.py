"""Images from layouts and archives on the node's disk, and the builder of the example images."""

import asyncio
import tarfile
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from rig.node.agent_rig import FakeUpstream
from rig.node.image_rig import build, drafts_in, file, image, image_store, layer, read_stack, using

from zlayer.base.clock import ManualClock
from zlayer.base.paths import Paths
from zlayer.config import ImageLimits
from zlayer.errors import (
    DigestMismatchError,
    ImageError,
    ImageNotFoundError,
    ImageNotStoredError,
    InvalidError,
    ManifestInvalidError,
)
from zlayer.model.ids import NodeId
from zlayer.node.agent.events import NodeEvents
from zlayer.node.agent.image_collector import ImageCollector
from zlayer.node.images import ImageUse, layouts
from zlayer.node.images.sources import Source

pytestmark = pytest.mark.root

ONE, TWO = layer(file("name", "one")), layer(file("name", "two"))


@pytest.fixture
def layout() -> Iterator[Path]:
    """A layout with the tags `one` and `two`."""
    with tempfile.TemporaryDirectory(prefix="zt-layout-") as folder:
        build.write_layout(Path(folder) / "two", [image(ONE, tag="one"), image(ONE, TWO, tag="two")])
        yield Path(folder) / "two"


def pack(layout: Path, mode: str) -> Path:
    archive = layout.parent / "image.tar"
    with tarfile.open(archive, mode) as tar:
        for path in sorted(layout.rglob("*"), reverse=True):  # the index after the blobs: the order is free
            tar.add(path, path.relative_to(layout), recursive=False)
    return archive


async def test_each_tag_of_a_layout_is_stored(paths: Paths, layout: Path) -> None:
    async with image_store(paths) as images:
        one = await images.ensure(f"oci:{layout}:one")
        two = await images.ensure(f"oci:{layout}:two")
        assert read_stack(one.layers, "name") == b"one"
        assert read_stack(two.layers, "name") == b"two"
        assert two.reference == f"oci:{layout}:two"
        assert drafts_in(paths) == []


async def test_pull_policies_apply_to_layouts(paths: Paths, layout: Path) -> None:
    reference = f"oci:{layout}:one"
    async with image_store(paths) as images:
        with pytest.raises(ImageNotStoredError):
            await images.ensure(reference, "never")
        first = await images.ensure(reference)
        build.write_layout(layout, [image(TWO, tag="one")])
        assert await images.ensure(reference) == first
        second = await images.ensure(reference, "always")
        assert read_stack(second.layers, "name") == b"two"
        (layout / "index.json").unlink()
        assert await images.ensure(reference, "never") == second
        with pytest.raises(ImageNotFoundError):
            await images.ensure(reference, "always")


async def test_a_layout_without_a_tag_must_contain_one_image(paths: Paths, layout: Path) -> None:
    async with image_store(paths) as images:
        with pytest.raises(ImageNotFoundError, match="one, two"):
            await images.ensure(f"oci:{layout}")
        build.write_layout(layout, [image(TWO, tag="only")])
        assert read_stack((await images.ensure(f"oci:{layout}")).layers, "name") == b"two"


@pytest.mark.parametrize("tail", [":three", "/nowhere:one", "/index.json:one"])
async def test_a_missing_tag_or_layout_is_not_found(paths: Paths, layout: Path, tail: str) -> None:
    async with image_store(paths) as images:
        with pytest.raises(ImageNotFoundError, match=str(layout)):
            await images.ensure(f"oci:{layout}{tail}")


async def test_a_relative_path_is_refused(paths: Paths) -> None:
    async with image_store(paths) as images:
        with pytest.raises(InvalidError, match="absolute"):
            await images.ensure("oci:some/folder:one")


async def test_a_damaged_layout_is_refused(paths: Paths, layout: Path) -> None:
    blob = layout / "blobs" / "sha256" / ONE.digest.removeprefix("sha256:")
    async with image_store(paths) as images:
        for damage, error in (
            (ONE.data[:-8] + b"\0" * 8, DigestMismatchError),
            (ONE.data[:50], DigestMismatchError),
            (ONE.data + b"more", DigestMismatchError),
        ):
            blob.write_bytes(damage)
            with pytest.raises(error, match=str(layout)):
                await images.ensure(f"oci:{layout}:one")
            assert drafts_in(paths) == []
        (layout / "index.json").write_text("[]")
        with pytest.raises(ManifestInvalidError):
            await images.ensure(f"oci:{layout}:one")


@pytest.mark.parametrize("mode", ["w", "w:gz"])
async def test_an_archive_is_read_like_a_layout(paths: Paths, layout: Path, mode: str) -> None:
    build.write_layout(layout, [image(ONE, TWO, tag="only")])
    archive = await asyncio.to_thread(pack, layout, mode)
    async with image_store(paths) as images:
        stored = await images.ensure(f"oci-archive:{archive}")
        assert read_stack(stored.layers, "name") == b"two"
        assert drafts_in(paths) == []
        archive.unlink()
        assert await images.ensure(f"oci-archive:{archive}") == stored


async def test_no_image_is_evicted_while_an_archive_is_read(
    paths: Paths, layout: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The archive may be what fills the disk."""
    put, begun, go_on = layouts._store_member, threading.Event(), threading.Event()

    def slow(*given: Any) -> None:
        begun.set()
        go_on.wait(5)
        put(*given)

    async with image_store(paths) as images:
        await images.ensure(f"oci:{layout}:one")
        build.write_layout(layout, [image(TWO, tag="only")])
        archive = await asyncio.to_thread(pack, layout, "w")
        monkeypatch.setattr(layouts, "_store_member", slow)
        coming = asyncio.create_task(images.ensure(f"oci-archive:{archive}"))
        await asyncio.to_thread(begun.wait, 5)
        clock = ManualClock()
        events = NodeEvents(NodeId("n"), FakeUpstream(), clock)
        use = ImageUse({}, is_known=True)
        await ImageCollector(images, lambda: use, events, clock, ImageLimits()).make_room(1 << 60)
        assert [record.reference for record in await images.list()] == [f"oci:{layout}:one"]
        go_on.set()
        assert read_stack((await coming).layers, "name") == b"two"


async def test_blobs_of_an_archive_are_kept_until_they_are_pushed(
    paths: Paths, layout: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    build.write_layout(layout, [image(ONE, TWO, tag="only")])
    archive = await asyncio.to_thread(pack, layout, "w")
    async with image_store(paths) as images:

        class SlowPush:
            def __init__(self, origin: Source, *_: object) -> None:
                self._origin = origin

            async def run(self, wanted: str) -> str:
                await images.maintenance.prune(using())
                return (await self._origin.resolve()).digest

        monkeypatch.setattr("zlayer.node.images.images.Push", SlowPush)
        assert await images.push(f"oci-archive:{archive}", "localhost:1/a:v1")
        assert (await images.maintenance.prune(using())).collected.blobs == len(blobs(layout))


async def test_a_file_that_is_no_archive_is_refused(paths: Paths, layout: Path) -> None:
    archive = layout.parent / "image.tar"
    async with image_store(paths) as images:
        with pytest.raises(ImageNotFoundError):
            await images.ensure(f"oci-archive:{archive}")
        archive.write_bytes(b"rubbish" * 1000)
        with pytest.raises(ImageError, match=r"image\.tar"):
            await images.ensure(f"oci-archive:{archive}")
        await asyncio.to_thread(pack, layout, "w:gz")
        archive.write_bytes(archive.read_bytes()[:-200])
        with pytest.raises(ImageError, match=r"image\.tar"):
            await images.ensure(f"oci-archive:{archive}")
        (layout / "index.json").unlink()
        await asyncio.to_thread(pack, layout, "w")
        with pytest.raises(ManifestInvalidError, match=r"index\.json"):
            await images.ensure(f"oci-archive:{archive}")
        assert drafts_in(paths) == []


async def test_an_archive_with_a_wrong_blob_is_refused(paths: Paths, layout: Path) -> None:
    blob = layout / "blobs" / "sha256" / ONE.digest.removeprefix("sha256:")
    blob.write_bytes(b"other")
    archive = await asyncio.to_thread(pack, layout, "w")
    async with image_store(paths) as images:
        with pytest.raises(DigestMismatchError, match=r"image\.tar"):
            await images.ensure(f"oci-archive:{archive}")
        assert drafts_in(paths) == []


# -- examples/images/build.py ----------------------------------------------------------------------------------------


def blobs(layout: Path) -> set[str]:
    return {path.name for path in (layout / "blobs" / "sha256").iterdir()}


def test_equal_inputs_build_equal_images(layout: Path) -> None:
    for name in ("first", "second"):
        build.write_layout(layout.parent / name, build.web_images())
    assert blobs(layout.parent / "first") == blobs(layout.parent / "second")


def test_a_second_build_changes_no_file(layout: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(build, "IMAGES", {"web": build.web_images})
    messages: list[str] = []
    out = layout.parent / "out"
    build.build(out, messages.append)
    before = {path: path.stat().st_mtime_ns for path in out.rglob("*")}
    build.build(out, messages.append)
    assert messages[1].startswith("web: up to date")
    assert {path: path.stat().st_mtime_ns for path in out.rglob("*")} == before


def test_the_builder_reports_an_invalid_output_folder(layout: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert build.main(["--out", str(layout / "index.json")]) == 1
    assert "build.py:" in capsys.readouterr().err
