"""The memory use of a pull is limited, whatever window size the layers require."""

import subprocess
import sys

import pytest
from rig.namespaces import need
from rig.node.image_rig import build, fake_registry, image, image_store, node_paths

from zlayer.base import process
from zlayer.base.paths import Paths
from zlayer.errors import LayerRefusedError

pytestmark = pytest.mark.root

MIB = 1 << 20
MAX_MIB = 64  # above the use of the process before the pull
PULLER = """
import asyncio, sys
from pathlib import Path
from zlayer.base.clock import SteadyClock
from zlayer.config import ImageLimits
from zlayer.node.images import Images
from zlayer.base.paths import Paths

def peak_kib():
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM"))

async def main():
    base = Path(sys.argv[1])
    images = Images(Paths(base / "data", base / "run", base / "etc"), ImageLimits(), SteadyClock())
    await images.ensure(sys.argv[2])  # small: all code is loaded then
    before = peak_kib()
    await images.ensure(sys.argv[3])
    print(peak_kib() - before)
    await images.close()

asyncio.run(main())
"""


def zstd_layer(window_log: int, *entries: object) -> object:
    """Return a layer with one zstd frame that requires a window of 2**window_log bytes."""
    tar = build.write_tar(entries)
    command = [need("zstd", "zstd"), "-q", "-1", f"--zstd=wlog={window_log}", f"--long={window_log}", "-c"]
    packed = subprocess.run(command, input=tar, stdout=subprocess.PIPE, check=True).stdout
    return build.Layer(packed, build.digest_of(tar), build.LAYER.replace("gzip", "zstd"))


def folders(number: int) -> object:
    """Return a layer whose file names take about 14 MiB, more than three concurrent layers may hold."""
    deep = "/".join([str(number) + "x" * 200] * 18)
    tar = build.write_tar([build.Entry(f"{deep}/{at}", kind=b"5", mode=0o755) for at in range(4000)])
    return build.Layer(build.compress(tar, 1), build.digest_of(tar))


async def test_peak_memory_of_a_pull_is_limited_for_every_image() -> None:
    small = image(build.make_layer([build.Entry("small", b"small")], 1), tag="small")
    wide = [zstd_layer(25, build.Entry(f"wide{n}", bytes([n]) * 34 * MIB)) for n in range(2)]
    usual = [zstd_layer(23, build.Entry(f"usual{n}", bytes([n]) * 9 * MIB)) for n in range(3)]
    named = [folders(0)]
    async with fake_registry(small, image(*usual, *wide, *named)) as registry:
        with node_paths("/dev/shm") as paths:  # in memory: independent of the disk's load
            argv = [sys.executable, "-c", PULLER, str(paths.data.parent), registry.reference("small")]
            done = await process.run([*argv, registry.reference()], timeout_s=60)
            assert done.code == 0, done.stderr.decode()
            peak_mib = int(done.stdout) / 1024
            print(f"{peak_mib:.0f} MiB")
            assert peak_mib < MAX_MIB
            assert len(list(paths.layers.glob("*.json"))) == 7


async def test_an_excessive_zstd_window_is_refused_with_a_build_hint(paths: Paths) -> None:
    async with (
        fake_registry(image(zstd_layer(27, build.Entry("name", b"x" * MIB)))) as registry,
        image_store(paths) as images,
    ):
        with pytest.raises(LayerRefusedError, match=r"zstd window .*without zstd's --long"):
            await images.ensure(registry.reference())
