"""A power cut in the middle of a pull loses unsynced data. After it, every image is complete or missing.

The images are on a file system in a file. To simulate the cut, the puller is stopped at a random moment and the file is
copied, without data that the kernel has not written yet. Mounting the copy replays its journal.
"""

import asyncio
import contextlib
import random
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from rig.namespaces import need
from rig.node.image_rig import PULLER, drafts_in, fake_registry, image, image_store, layer, read_stack, some_files
from rig.seeds import choose_seed
from rig.warm import warm_lines

from zlayer.base import process
from zlayer.base.paths import Paths

pytestmark = pytest.mark.root

CUTS = 6
DISK_MIB = 96


@contextmanager
def mounted(disk: Path, place: Path) -> Iterator[Paths]:
    place.mkdir(exist_ok=True)
    subprocess.run([need("mount", "mount"), "-o", "loop", str(disk), str(place)], check=True, timeout=30)
    try:
        yield Paths(place / "data", place / "run", place / "etc")
    finally:
        subprocess.run([need("umount", "mount"), str(place)], check=True, timeout=30)


async def test_after_a_power_cut_every_image_is_complete_or_missing() -> None:
    chosen = random.Random(choose_seed())
    expected_image = image(*[layer(*some_files(number, 40, 20_000)) for number in range(4)])
    with tempfile.TemporaryDirectory(prefix="zt-power-") as base:
        folder = Path(base)
        disk, copy = folder / "disk", folder / "copy"
        with disk.open("wb") as file:
            file.truncate(DISK_MIB << 20)
        await process.run([need("mkfs.ext4", "e2fsprogs"), "-q", "-F", str(disk)], timeout_s=30)
        async with fake_registry(expected_image) as registry:
            survived = 0
            for cut in range(CUTS):
                with mounted(disk, folder / "before") as paths:
                    async with warm_lines("-c", PULLER, str(paths.data.parent), registry.reference()) as (
                        puller,
                        lines,
                    ):
                        assert await lines.readline() == b"begins\n"
                        with contextlib.suppress(TimeoutError):
                            async with asyncio.timeout(chosen.uniform(0.0, 0.3)):
                                await lines.readline()
                        puller.send_signal(signal.SIGSTOP)
                        await process.run(["cp", "--sparse=always", str(disk), str(copy)], timeout_s=60)
                with mounted(copy, folder / f"after{cut}") as paths:
                    async with image_store(paths) as images:
                        await images.open()
                        stored = await images.list()
                        survived += len(stored)
                        faults = await images.maintenance.verify(repair=False)
                        assert faults == [], faults  # every listed image is complete
                        got = await images.ensure(registry.reference(), "never" if stored else "if_not_present")
                        first = some_files(3, 1, 20_000)[0]  # files of the topmost layer hide those below
                        assert read_stack(got.layers, first.path) == first.data
                    assert drafts_in(paths) == []
                copy.unlink()
                with mounted(disk, folder / "before") as paths:
                    await process.run(["rm", "-rf", str(paths.data)], timeout_s=30)
            print(f"{survived} of {CUTS} pulls had ended before the cut")
