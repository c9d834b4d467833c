"""For tests of images: layouts written by examples/images/build.py, a registry that can misbehave, an image store."""

import asyncio
import importlib.util
import json
import random
import socket
import ssl
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec

from rig.images import ROOT, start_registry
from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import ImageLimits
from zlayer.node.images import Images, ImageUse

QUICK = ImageLimits(connect_timeout_s=3.0, stall_timeout_s=2.0, attempts=3, retry_first_s=0.01, retry_cap_s=0.2)


# A process that pulls an image. Arguments: the node's folder and the reference. Prints "begins" and "pulled".
PULLER = """
import asyncio, sys
from pathlib import Path
from zlayer.base.clock import SteadyClock
from zlayer.config import ImageLimits
from zlayer.base.decoding import prepare_decoders
from zlayer.node.images import Images
from zlayer.base.paths import Paths

async def main():
    base = Path(sys.argv[1])
    images = Images(Paths(base / "data", base / "run", base / "etc"), ImageLimits(), SteadyClock())
    await images.open()
    print("begins", flush=True)
    await images.ensure(sys.argv[2], "always")
    print("pulled", flush=True)

prepare_decoders()
asyncio.run(main())
"""


def _load_builder() -> Any:
    spec = importlib.util.spec_from_file_location("example_images_build", ROOT / "examples" / "images" / "build.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module  # dataclasses look up their module here
    spec.loader.exec_module(module)
    return module


build = _load_builder()


def image(*layers: Any, tag: str = "v1", **process: object) -> Any:
    """Return an image of the builder with these layers."""
    return build.Image(tag, layers, process or {"Cmd": ["/bin/true"]})


def layer(*entries: Any, level: int = 1) -> Any:
    return build.make_layer(entries, level)


def exact_layer(*entries: Any) -> Any:
    """Return a layer with exactly these entries in this order, without their parent folders."""
    tar = build.write_tar(entries)
    return build.Layer(build.compress(tar, 1), build.digest_of(tar))


def file(path: str, text: str = "", **fields: Any) -> Any:
    return build.Entry(path, text.encode(), **fields)


def some_files(seed: int, count: int, size: int) -> list[object]:
    generator = random.Random(seed)
    return [build.Entry(f"d{n % 7}/f{n}", generator.randbytes(size)) for n in range(count)]


@contextmanager
def node_paths(below: str | None = None) -> Iterator[Paths]:
    """Yield the paths of a node in a temporary folder."""
    with tempfile.TemporaryDirectory(prefix="zt-images-", dir=below) as base:
        root = Path(base)
        yield Paths(root / "data", root / "run", root / "etc")


@asynccontextmanager
async def image_store(paths: Paths, limits: ImageLimits = QUICK, **options: Any) -> AsyncIterator[Images]:
    images = Images(paths, limits, SteadyClock(), **options)
    try:
        yield images
    finally:
        await images.close()


def drafts_in(paths: Paths) -> list[str]:
    """List temporary files and incomplete layers, which must never remain."""
    found = [path for folder in (paths.content, paths.layers) if folder.exists() for path in folder.rglob("*.tmp")]
    layers = [path for path in paths.layers.glob("*") if path.is_dir()] if paths.layers.exists() else []
    half = [path for path in layers if not path.with_suffix(".json").exists()]
    return [str(path) for path in (*found, *half)]


def read_stack(layers: tuple[Path, ...], path: str) -> bytes | None:
    """Return the file from the topmost layer that contains it; ignores whiteouts."""
    for folder in reversed(layers):
        if (folder / path).is_file():
            return (folder / path).read_bytes()
    return None


@contextmanager
def open_folder() -> Iterator[Path]:
    """Yield a temporary folder that the unprivileged registry may read; those of pytest are private."""
    with tempfile.TemporaryDirectory(prefix="zt-registry-") as name:
        folder = Path(name)
        folder.chmod(0o755)
        yield folder


@contextmanager
def real_registry(folder: Path, extra: str = "", *, http: str = "", delete: bool = False) -> Iterator[tuple[str, Any]]:
    """Run docker-registry unprivileged on a free loopback port, in an `open_folder`; yields host:port and the process.

    `extra` and `http` are added to its configuration.
    """
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    storage = folder / "storage"
    storage.mkdir(mode=0o777, parents=True)
    storage.chmod(0o777)
    process = start_registry(storage, folder / "registry.yml", address, extra=extra, http=http, delete=delete)
    try:
        deadline = time.monotonic() + 20
        while True:
            try:
                socket.create_connection(("127.0.0.1", int(address.split(":")[1])), timeout=1).close()
                break
            except OSError:
                assert process.poll() is None, (folder / "registry.log").read_text()
                assert time.monotonic() < deadline, "docker-registry does not listen"
                time.sleep(0.02)
        yield address, process
    finally:
        process.terminate()
        process.wait(timeout=10)


# -- a registry that misbehaves --------------------------------------------------------------------------------------


@dataclass
class Answer:
    """A response. `length`: a wrong Content-Length, or -1 for none. `cut`: close the connection after the body,
    whatever was announced. `endless`: repeat the body until the client disconnects. `pause_s`: delay before the
    body."""

    status: int = 200
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    length: int | None = None
    cut: bool = False
    endless: bool = False
    pause_s: float = 0.0


@dataclass
class Asked:
    """A request as received."""

    path: str
    headers: dict[str, str]
    method: str = "GET"
    body: bytes = b""


Hook = Callable[[Asked], Answer | None]


class FakeRegistry:
    """Serves blobs and manifests from memory; `hook` may answer first. `asked` contains every request."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.manifests: dict[str, tuple[str, bytes]] = {}  # by tag and by digest: media type and body
        self.hook: Hook | None = None
        self.asked: list[Asked] = []
        self.address = ""

    @property
    def blobs_asked(self) -> list[str]:
        return [asked.path.partition("?")[0].rpartition("/")[2] for asked in self.asked if "/blobs/" in asked.path]

    def reference(self, tag: str = "v1") -> str:
        return f"{self.address}/test/image:{tag}"

    def add(self, *images: Any) -> dict[str, str]:
        """Serve these images and return their manifests' digests by tag."""
        digests = {}
        with tempfile.TemporaryDirectory(prefix="zt-layout-") as base:
            build.write_layout(Path(base), images)
            for blob in (Path(base) / "blobs" / "sha256").iterdir():
                self.blobs[f"sha256:{blob.name}"] = blob.read_bytes()
            for entry in json.loads((Path(base) / "index.json").read_bytes())["manifests"]:
                digests[entry["annotations"][build.REF_NAME]] = entry["digest"]
        for tag, digest in digests.items():
            self.put_manifest(tag, self.blobs[digest], build.MANIFEST)
        return digests

    def put_manifest(self, tag: str, body: bytes, media_type: str) -> str:
        digest: str = build.digest_of(body)
        self.manifests[tag] = self.manifests[digest] = (media_type, body)
        return digest

    def put_json(self, tag: str, document: object, media_type: str) -> str:
        return self.put_manifest(tag, msgspec.json.encode(document), media_type)

    async def answer(self, asked: Asked) -> Answer:
        if self.hook is not None and (given := self.hook(asked)) is not None:
            return given
        path = asked.path.partition("?")[0]
        kind, _, name = path.removeprefix("/v2/test/image/").partition("/")
        if kind == "manifests" and name in self.manifests:
            media_type, body = self.manifests[name]
            return Answer(200, body, {"Content-Type": media_type, "Docker-Content-Digest": build.digest_of(body)})
        if kind == "blobs" and name in self.blobs:
            body = self.blobs[name]
            if requested_range := asked.headers.get("range"):
                start = int(requested_range.removeprefix("bytes=").removesuffix("-"))
                span = f"bytes {start}-{len(body) - 1}/{len(body)}"
                return Answer(206, body[start:], {"Content-Range": span})
            return Answer(200, body)
        return Answer(404, b'{"errors":[{"code":"MANIFEST_UNKNOWN"}]}')

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                line, *rest = head.decode().strip().split("\r\n")
                fields = (text.partition(":") for text in rest)
                method, path, _ = line.split(" ")
                headers = {name.lower(): value.strip() for name, _, value in fields}
                body = await reader.readexactly(int(headers.get("content-length", "0")))
                request = Asked(path, headers, method, body)
                self.asked.append(request)
                answer = await self.answer(request)
                if method == "HEAD":
                    length = len(answer.body) if answer.length is None else answer.length
                    answer = replace(answer, body=b"", length=length, endless=False)
                if not await self._send(writer, answer):
                    break
        except (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
            pass
        finally:
            writer.close()

    async def _send(self, writer: asyncio.StreamWriter, answer: Answer) -> bool:
        headers = dict(answer.headers)
        if answer.length != -1:
            headers["Content-Length"] = str(len(answer.body) if answer.length is None else answer.length)
        else:
            headers["Connection"] = "close"
        lines = [f"HTTP/1.1 {answer.status} Answer", *(f"{name}: {value}" for name, value in headers.items())]
        writer.write("\r\n".join(lines).encode() + b"\r\n\r\n")
        await writer.drain()
        await asyncio.sleep(answer.pause_s)
        writer.write(answer.body)
        await writer.drain()
        while answer.endless:
            writer.write(answer.body)
            await writer.drain()
        return not answer.cut and answer.length != -1


@asynccontextmanager
async def fake_registry(
    *images: Any, tls: ssl.SSLContext | None = None, address: str = "127.0.0.1"
) -> AsyncIterator[FakeRegistry]:
    registry = FakeRegistry()
    registry.add(*images)
    connections: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.get_running_loop().create_task(registry.serve(reader, writer))
        connections.add(task)
        task.add_done_callback(connections.discard)

    server = await asyncio.start_server(accept, address, 0, ssl=tls)
    host = f"[{address}]" if ":" in address else address
    registry.address = f"{host}:{server.sockets[0].getsockname()[1]}"
    try:
        yield registry
    finally:
        server.close()
        for task in list(connections):
            task.cancel()
        await asyncio.gather(*connections, return_exceptions=True)


def using(*digests: str) -> ImageUse:
    """Return the use of a node whose containers run these images, in a cluster without revisions."""
    return ImageUse({digest: ["shop.web.1"] for digest in digests}, is_known=True, restorable=frozenset())
