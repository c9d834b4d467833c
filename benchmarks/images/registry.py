"""The images to pull, in the storage of a docker-registry: generated once from a seed, and cached below build/."""

import contextlib
import hashlib
import json
import random
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from rig.node.image_rig import build

from benchmarks.children import child, free_port, listens, tool, wait_until
from benchmarks.plan import SCRATCH

MIB = 1 << 20
SEED = 64
BIG_LAYERS, SMALL_LAYERS = 8, 40
RANDOM_SHARE = 0.68  # share of random bytes, the rest is text; gzip compresses 64 MiB to about 46
WORDS = b"".join(b"the quick brown proxy carries request number %d over the lazy socket\n" % n for n in range(400))


def registry_storage(say: Callable[[str], None]) -> Path:
    """Return a storage folder with big:v1, big:v2 (with a different last layer) and small:v1."""
    fingerprint = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:10]
    storage = SCRATCH / f"registry-{fingerprint}"
    if (storage / "complete").exists():
        return storage
    for old in SCRATCH.glob("registry-*"):
        shutil.rmtree(old)
    say("making the images (once, about a minute)")
    storage.mkdir(parents=True)
    with tempfile.TemporaryDirectory(prefix="zb-layouts-", dir="/var/tmp") as name:
        layouts = Path(name)
        build.write_layout(layouts / "big", big_images())
        build.write_layout(layouts / "small", [build.Image("v1", tuple(small_layers()), {"Cmd": ["/bin/true"]})])
        port = free_port()
        with running_registry(storage, layouts, port, []):
            wait_until(lambda: listens(port), "docker-registry to listen", layouts / "registry.log")
            for image in ("big", "small"):
                pusher = build.Pusher(f"127.0.0.1:{port}", image)
                try:
                    pusher.push(layouts / image)
                finally:
                    pusher.close()
    (storage / "complete").touch()
    return storage


@contextlib.contextmanager
def running_registry(
    storage: Path, folder: Path, port: int, enter: Sequence[str], host: str = "127.0.0.1"
) -> Iterator[subprocess.Popen[bytes]]:
    """Run docker-registry; `enter` is the command that enters namespaces. Its log is in `folder`."""
    config = folder / "registry.yml"
    config.write_text(
        "version: 0.1\nlog: {level: error, accesslog: {disabled: true}}\n"
        f"storage: {{cache: {{blobdescriptor: inmemory}}, filesystem: {{rootdirectory: {storage}}}}}\n"
        f"http: {{addr: '{host}:{port}', secret: bench}}\n"
    )
    argv = [*enter, tool("docker-registry", "docker-registry"), "serve", str(config)]
    with child(argv, folder / "registry.log") as process:
        yield process


def layer_files(storage: Path, image: str) -> list[Path]:
    """Return the compressed layers of NAME:TAG in a registry's storage."""
    name, tag = image.split(":")
    root = storage / "docker" / "registry" / "v2"

    def blob(digest: str) -> Path:
        number = digest.removeprefix("sha256:")
        return root / "blobs" / "sha256" / number[:2] / number / "data"

    manifest = blob((root / "repositories" / name / "_manifests" / "tags" / tag / "current" / "link").read_text())
    return [blob(layer["digest"]) for layer in json.loads(manifest.read_bytes())["layers"]]


def big_images() -> list[Any]:
    """Return two images that share seven of eight layers; each has 64 MiB in files of 16 KiB and 1 MiB."""
    source = random.Random(SEED)
    layers = [_big_layer(index, source) for index in range(BIG_LAYERS + 1)]
    process = {"Cmd": ["/bin/true"]}
    return [
        build.Image("v1", tuple(layers[:BIG_LAYERS]), process),
        build.Image("v2", (*layers[: BIG_LAYERS - 1], layers[BIG_LAYERS]), process),
    ]


def small_layers() -> list[Any]:
    """Return forty layers, each with 64 files of 4 KiB."""
    source = random.Random(SEED + 1)
    return [
        build.make_layer(build.Entry(f"app/{index}/{number}.bin", _content(source, 4 << 10)) for number in range(64))
        for index in range(SMALL_LAYERS)
    ]


def _big_layer(index: int, source: random.Random) -> Any:
    large = [build.Entry(f"data/{index}/large-{n}.bin", _content(source, MIB)) for n in range(40)]
    small = [build.Entry(f"data/{index}/small/{n}.bin", _content(source, 16 << 10)) for n in range(24 * 64)]
    return build.make_layer([*large, *small])


def _content(source: random.Random, size: int) -> bytes:
    dense = int(size * RANDOM_SHARE)
    start = source.randrange(len(WORDS))
    text = (WORDS * (1 + (size - dense + start) // len(WORDS)))[start : start + size - dense]
    return source.randbytes(dense) + text
