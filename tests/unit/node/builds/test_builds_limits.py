"""The limits of builds, and the frames of their streams."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from zlayer.errors import InvalidError, MissingToolError, NotServedError
from zlayer.model.builds import may_build
from zlayer.node.builds import FrameKind, NodeBuilds, encode_frame, read_frames
from zlayer.node.builds.limits_core import (
    GIB,
    BuildLimits,
    cache_bytes,
    cores_for,
    limits_for,
)


def test_a_build_gets_half_the_cores_and_a_quarter_of_the_memory() -> None:
    assert limits_for(4000, 8 * GIB) == BuildLimits(cpu_millicores=2000, memory_bytes=2 * GIB)


def test_services_keep_half_of_the_physical_cores() -> None:
    assert cores_for({0: 0, 1: 0, 2: 2, 3: 2}) == (2, 3)
    assert cores_for({0: 0, 1: 1, 2: 0, 3: 1}) == (1, 3)
    assert cores_for({0: 0, 1: 1, 2: 2}) == (2,)
    assert cores_for({0: 0}) == ()


def test_a_small_node_refuses_to_build() -> None:
    with pytest.raises(NotServedError, match="too small"):
        limits_for(1000, GIB)


def test_a_node_without_buildah_names_what_to_install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_chunks() -> AsyncIterator[bytes]:
        return
        yield

    async def build() -> None:
        async for _ in NodeBuilds(tmp_path, "zl", 4000, 8 * GIB, lambda: True).build(no_chunks()):
            pass

    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(MissingToolError) as raised:
        asyncio.run(build())
    assert "apt-get install -y buildah" in raised.value.fix


def test_the_cache_is_a_share_of_a_small_disk() -> None:
    assert (cache_bytes(20 * GIB), cache_bytes(1000 * GIB)) == (2 * GIB, 10 * GIB)


def test_only_a_label_allows_builds() -> None:
    assert may_build({"builder": "yes"})
    assert may_build({"builder": ""})
    assert not may_build({})
    assert not may_build({"builder": "No"})


def test_frames_survive_any_split() -> None:
    frames = [(FrameKind.OUTPUT, b"abc"), (FrameKind.CONTEXT_END, b""), (FrameKind.BLOB, b"x" * 9)]
    stream = b"".join(encode_frame(kind, body) for kind, body in frames)

    async def read(size: int) -> list[tuple[FrameKind, bytes]]:
        async def chunks() -> AsyncIterator[bytes]:
            for at in range(0, len(stream), size):
                yield stream[at : at + size]

        return [frame async for frame in read_frames(chunks())]

    for size in range(1, len(stream) + 1):
        assert asyncio.run(read(size)) == frames


def test_a_damaged_stream_is_refused() -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield b"\xff" * 5

    async def read() -> None:
        async for _ in read_frames(chunks()):
            pass

    with pytest.raises(InvalidError):
        asyncio.run(read())


@pytest.mark.parametrize(("total", "available", "limit"), [(1960, 1500, 1244), (1960, 300, 490), (960, 600, 344)])
def test_a_build_gets_the_available_memory_without_a_reserve(total: int, available: int, limit: int) -> None:
    assert limits_for(1000, total << 20, available << 20).memory_bytes == limit << 20


def test_a_small_node_refuses_a_build_that_would_take_its_reserve() -> None:
    with pytest.raises(NotServedError, match="too small"):
        limits_for(1000, 1800 << 20, 500 << 20)
