"""A pulling process is killed by SIGKILL at random moments: the next pull succeeds, and no temporary file remains."""

import asyncio
import random
from pathlib import Path

import pytest
from rig.node.image_rig import (
    PULLER,
    build,
    drafts_in,
    fake_registry,
    file,
    image,
    image_store,
    layer,
    node_paths,
    read_stack,
    some_files,
)
from rig.seeds import choose_seed
from rig.warm import warm_lines

from zlayer.base.paths import Paths

pytestmark = pytest.mark.root
FILES = 60  # per layer


async def pull_and_kill(paths: Paths, reference: str, after_s: float) -> bool:
    """Start a pull and kill it after `after_s`. Return whether it had finished before."""
    async with warm_lines("-c", PULLER, str(paths.data.parent), reference) as (_, lines):
        assert await lines.readline() == b"begins\n"
        try:
            async with asyncio.timeout(after_s):
                return await lines.readline() == b"pulled\n"
        except TimeoutError:
            return False


@pytest.mark.timeout(240)
@pytest.mark.parametrize("kills", [4, pytest.param(50, marks=pytest.mark.long)])
async def test_the_next_pull_finishes_a_killed_one_and_removes_its_temporary_files(kills: int) -> None:
    chosen = random.Random(choose_seed())
    layers = [build.make_layer(some_files(n, FILES, 40_000), 1) for n in range(3)]
    layers.append(layer(file("etc/name", "value")))
    unfinished = with_drafts = 0
    # about the duration of a pull; adapted below: shorter if a pull finished, longer if it had written nothing
    most_s = 0.15
    async with fake_registry(image(*layers)) as registry:
        while unfinished < kills or not with_drafts:  # a kill before the first write shows nothing
            with node_paths() as paths:
                if await pull_and_kill(paths, registry.reference(), chosen.uniform(0.0, most_s)):
                    most_s *= 0.8
                    continue
                unfinished += 1
                if drafts_in(paths):
                    with_drafts += 1
                else:
                    most_s *= 1.2  # the pull had perhaps not started
                _check_published_files(paths)
                async with image_store(paths) as images:
                    stored = await images.ensure(registry.reference())
                    assert drafts_in(paths) == []
                    assert len(stored.layers) == len(layers)
                    assert read_stack(stored.layers, "etc/name") == b"value"
                    assert await images.maintenance.verify(repair=False) == []
                    for folder in stored.layers[:3]:
                        sizes = [path.stat().st_size for path in folder.rglob("f*")]
                        assert sizes == [40_000] * FILES
    print(f"{with_drafts} of {unfinished} left drafts")


def _check_published_files(paths: Paths) -> None:
    """Check that every blob and layer that the killed process had published is complete."""
    blobs = paths.content / "blobs" / "sha256"
    for blob in blobs.iterdir() if blobs.exists() else ():
        if not blob.name.startswith("."):
            assert build.digest_of(blob.read_bytes()) == f"sha256:{blob.name}"
    for marker in paths.layers.glob("[0-9a-f]*.json") if paths.layers.exists() else ():
        files = [path for path in Path(marker.with_suffix("")).rglob("f*") if path.is_file()]
        assert all(path.stat().st_size == 40_000 for path in files)
        assert len(files) in (0, FILES)
