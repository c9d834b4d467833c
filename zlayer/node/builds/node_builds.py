"""Runs buildah for clients of the cluster: one build at a time, as children in a limited control group."""

import asyncio
import contextlib
import hashlib
import logging
import os
import resource
import shutil
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.aio import cancel_and_wait, in_thread, read_pipe
from zlayer.base.archive import FOLDER, Unpacker
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.disk_space import read_disk_space
from zlayer.base.files import make_folder, remove_tree
from zlayer.base.oom_scores import YIELDING, with_score
from zlayer.base.privileges import read_capability_mask
from zlayer.base.process import Child
from zlayer.errors import BuildFailedError, ConflictError, InvalidError, MissingToolError, ZlayerError
from zlayer.model.builds import (
    CONTEXT_FOLDER,
    ORDER_FILE,
    SECRETS_FOLDER,
    STARVED,
    BuildRequest,
    BuiltBlob,
    BuiltImage,
    ignore_files,
)
from zlayer.node.builds.control_group import BuildGroup
from zlayer.node.builds.frames import FrameKind, encode_frame, read_frames
from zlayer.node.builds.limits_core import (
    MAX_WAITING,
    TIMEOUT_S,
    BuildLimits,
    cache_bytes,
    limits_for,
)
from zlayer.node.builds.starvation import Starvation, sample_cpu

log = logging.getLogger(__name__)

IMAGE_FOLDER = "image"
ID_FILE = "id"
READ_BYTES = 128 * 1024
CHECK_EVERY_S = 1.0  # how often the time and the presence of services are checked
PASSED_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy")
# Joins the control groups before the program starts, so that no process of a build is ever outside of them.
JOIN = 'while [ "$1" != -- ]; do echo $$ >"$1" || exit 1; shift; done; shift; exec "$@"'
# A build sees no process of the node, and its mounts vanish with it.
ISOLATION = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--ipc")
_BUILDAH_LIMIT = 1 << 20  # the limit on open files and on processes that buildah sets for RUN
UID_MAP = Path("/proc/self/uid_map")
NR_OPEN = Path("/proc/sys/fs/nr_open")  # no process may have a higher limit on open files
_ALL_USER_IDS = ["0", "0", "4294967295"]  # the map of the machine's own user namespace, see user_namespaces(7)
_CAP_SYS_RESOURCE = 24  # its bit in capabilities(7)
_DETAILS_FILE = "details.json"  # the output of `buildah inspect`
_REACHES_METADATA = (
    b"warning: this node cannot keep builds from a cloud's metadata service: that needs cgroup v2, Linux 5.13 with "
    b"nft_socket, and nft 0.9.9\n"
)
_DEMAND = Demand("the build", error=BuildFailedError)


class NodeBuilds:
    """The builds on this node."""

    def __init__(
        self,
        folder: Path,
        instance: str,
        cpu_millicores: int,
        memory_bytes: int,
        has_services: Callable[[], bool],
        guard: DiskGuard | None = None,
        refuse_metadata: Callable[[Path], contextlib.AbstractAsyncContextManager[bool]] | None = None,
    ) -> None:
        """`folder`: for the files of builds; the other arguments describe the node. While `has_services` returns True,
        the writes of a build are limited. `refuse_metadata`: see `NodeNetwork`."""
        self._refuse_metadata = refuse_metadata
        self._has_services = has_services
        self._folder = folder
        self._guard = guard or DiskGuard(folder)
        self._instance = instance
        self._cpu_millicores = cpu_millicores
        self._memory_bytes = memory_bytes
        self._turn = asyncio.Lock()
        self._accepted = 0  # builds that run or wait

    async def remove_leftovers(self) -> None:
        """Stop the build of an earlier control process, and delete its files. Logs errors: the node works anyway."""
        if not self._work_folder.exists():
            return
        try:
            await BuildGroup(self._instance).remove()
            await in_thread(remove_tree, self._work_folder)
        except (ZlayerError, OSError) as exc:
            log.warning("an earlier build was not removed", extra={"why": str(exc)})

    async def build(self, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        """Build the image of a context, and yield the answer; see `frames`. Closing the generator stops the build.

        Raises NotServedError, MissingToolError, ConflictError, InvalidError, BuildFailedError.
        """
        if not self._turn.locked():
            self._measure_limits()  # refuses before the context is sent
        if shutil.which("buildah") is None:
            raise MissingToolError(
                "the builder node has no buildah",
                fix="on that node: apt-get install -y buildah; on Debian 13, also netavark",
            )
        if self._accepted > MAX_WAITING:
            raise ConflictError(f"{MAX_WAITING} builds wait for this node already", fix="try again later")
        self._accepted += 1
        frames = read_frames(chunks)
        folder = Path(tempfile.mkdtemp(dir=make_folder(self._work_folder)))
        try:
            await self._receive_context(frames, folder)
            is_busy = self._turn.locked()
            yield encode_frame(FrameKind.OUTPUT, b"waiting for another build on this node\n" if is_busy else b"")
            async with self._turn, contextlib.aclosing(self._run_build(folder, self._measure_limits())) as outputs:
                async for output in outputs:
                    yield encode_frame(FrameKind.OUTPUT, output)
            image = await in_thread(_read_image, folder / IMAGE_FOLDER, folder / _DETAILS_FILE)
            yield encode_frame(FrameKind.IMAGE, msgspec.json.encode(image))
            _, wanted = await anext(frames)
            known = {blob.digest for blob in image.blobs}
            for digest in msgspec.json.decode(wanted, type=list[str]):
                if digest not in known:
                    raise InvalidError("the image has no such blob", where=digest)
                with _blob_path(folder / IMAGE_FOLDER, digest).open("rb") as file:
                    while piece := await in_thread(file.read, READ_BYTES):
                        yield encode_frame(FrameKind.BLOB, piece)
        finally:
            self._accepted -= 1
            await in_thread(remove_tree, folder)

    def _measure_limits(self) -> BuildLimits:
        available_kib = Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]
        return limits_for(self._cpu_millicores, self._memory_bytes, int(available_kib) << 10)

    @property
    def _work_folder(self) -> Path:
        return self._folder / "work"

    @property
    def _storage(self) -> Path:
        return self._folder / "storage"

    async def _receive_context(self, frames: AsyncIterator[tuple[FrameKind, bytes]], folder: Path) -> None:
        """Unpack the archive that the client sends. Raises InvalidError, BuildFailedError."""
        with Unpacker(os.open(folder, FOLDER), None) as unpacker:
            async for kind, body in frames:
                if kind == FrameKind.CONTEXT_END:
                    unpacker.finish()
                    return
                await self._guard.at(self._folder).admit(_DEMAND)
                await in_thread(unpacker.feed, body)
        raise InvalidError("the context was cut short", fix="type the same again")

    async def _run_build(self, folder: Path, limits: BuildLimits) -> AsyncGenerator[bytes, None]:
        """Build, and write the image to IMAGE_FOLDER. Yields the output. Raises BuildFailedError."""
        words = _build_words(folder)
        group = BuildGroup(self._instance)
        await group.remove()
        join = ("/bin/sh", "-c", JOIN, "sh", *map(str, group.create(limits)), "--", *ISOLATION)
        place = _Place(folder, group, join, limits, time.monotonic() + TIMEOUT_S, Starvation(), [])
        watch = asyncio.create_task(self._kill_at_reserve(place), name="disk of a build")
        run = partial(self._run, place)
        buildah = ("buildah", "--root", str(self._storage), "--runroot", str(folder / "run"))
        rules = contextlib.AsyncExitStack()
        try:
            if self._refuse_metadata is not None:
                unified = group.unified
                if unified is None or not await rules.enter_async_context(self._refuse_metadata(unified)):
                    yield _REACHES_METADATA
            if self._storage.exists():
                measured = await _read_all(run("du", "-sk", str(self._storage)))
                if int(measured.split()[0]) << 10 > cache_bytes(read_disk_space(self._folder).total_bytes):
                    await _read_all(run("rm", "-rf", str(self._storage)))
            for argv in (("buildah", "--version"), (*buildah, *words)):  # the client's advice names the version
                async with contextlib.aclosing(run(*argv)) as outputs:
                    async for output in outputs:
                        yield output
            image_id = (folder / ID_FILE).read_text().strip().removeprefix("sha256:")
            export = run(*buildah, "push", "--quiet", image_id, f"oci:{folder / IMAGE_FOLDER}")
            async with contextlib.aclosing(export) as outputs:
                async for output in outputs:
                    yield output
            inspect = (*buildah, "inspect", "--type", "image", image_id)
            await _read_all(run("/bin/sh", "-c", '"$@" >"$0"', str(folder / _DETAILS_FILE), *inspect))
        finally:
            await cancel_and_wait(watch)
            await group.remove()
            await rules.aclose()
            if place.refusals:  # the layers of the build would keep the disk at its reserve
                with contextlib.suppress(OSError):
                    await in_thread(remove_tree, self._storage)

    async def _kill_at_reserve(self, place: "_Place") -> None:
        """A task of its own: the build also writes while its client reads no output."""
        place.refusals.append(await self._guard.at(self._folder).watch(_DEMAND))
        await place.group.remove()

    async def _run(self, place: "_Place", *argv: str) -> AsyncGenerator[bytes, None]:
        """Run a program and yield its output. The caller kills its control group. Raises BuildFailedError."""
        reader, writer = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(reader, False)  # the flag applies only to our end of the pipe
        try:
            try:
                child = Child(
                    with_score(YIELDING, *place.join, *argv),
                    stdout=writer,
                    stderr=writer,
                    cwd=place.folder,
                    env=_environment(place.folder),
                )
            finally:
                os.close(writer)
            while output := await self._read(reader, place):
                yield output
            if code := await child.wait():
                place.check()
                raise BuildFailedError("the image could not be built", why=f"{argv[0]} exited with {code}")
        finally:
            os.close(reader)

    async def _read(self, reader: int, place: "_Place") -> bytes:
        """Return the next output, or the report that the build is starved; nothing at the output's end. Raises
        BuildFailedError when the build exceeds a limit."""
        while True:
            place.check()
            await place.group.limit_writes(is_limited=self._has_services())
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_EVERY_S):
                    return await read_pipe(reader, READ_BYTES)
            if report := await place.check_starvation():
                return report.encode()


async def _read_all(outputs: AsyncGenerator[bytes, None]) -> bytes:
    async with contextlib.aclosing(outputs):
        return b"".join([output async for output in outputs if not output.startswith(STARVED.encode())])


class _Place(msgspec.Struct, frozen=True):
    """Where the programs of one build run."""

    folder: Path
    group: BuildGroup
    join: tuple[str, ...]  # the start of each command line
    limits: BuildLimits
    deadline: float  # monotonic
    starvation: Starvation
    refusals: list[ZlayerError]  # of the disk's guard

    async def check_starvation(self) -> str:
        """Sample the build's CPU time. Return a line for the client when the build has become starved."""
        if not self.starvation.is_due(time.monotonic()):
            return ""
        was_starved = self.starvation.share is not None
        self.starvation.add(await in_thread(sample_cpu, self.group.members, time.monotonic()))
        share = self.starvation.share
        if was_starved or share is None:
            return ""
        return f"{STARVED}{share:.0%} of a core, because other programs have priority\n"

    def check(self) -> None:
        """Raise BuildFailedError when the time, the memory or the disk is used up.

        With cgroup v1, the kernel kills only one process, and others may wait for it forever.
        """
        if self.refusals:
            raise self.refusals[0]
        if time.monotonic() > self.deadline:
            raise BuildFailedError(f"the build was stopped after {TIMEOUT_S / 60:.0f} minutes")
        if self.group.has_exceeded_memory():
            raise BuildFailedError(
                "the build was killed: it needed too much memory",
                why=f"a build gets the memory that its node can spare, here {self.limits.memory_bytes >> 20} MiB",
                fix="install Docker or Podman on your machine and build there, or use a larger builder node",
            )


def _build_words(folder: Path) -> list[str]:
    """Return the arguments of buildah for the order in the folder. Raises InvalidError."""
    try:
        order = msgspec.json.decode(_find_file(folder, ORDER_FILE).read_bytes(), type=BuildRequest)
    except ValueError as exc:
        raise InvalidError("the order of the build is invalid", why=str(exc)) from exc
    context = folder / CONTEXT_FOLDER
    dockerfile = _find_file(context, order.file)
    names = ignore_files(order.file)
    for name in ignore_files(str(dockerfile)):  # buildah also looks beside the target of a link
        if os.path.lexists(context / name):
            _find_file(context, name)
    ignored = [_find_file(context, name) for name in names if os.path.lexists(context / name)]
    # In its default format, buildah ignores SHELL and ONBUILD
    words = ["build", "--isolation", "chroot", "--format", "docker", "--layers", "--iidfile", str(folder / ID_FILE)]
    words += ["--platform", order.platform, "--file", str(dockerfile), *_limit_words()]
    words += ["--ignorefile", str(ignored[0])] if ignored else []
    words += ["--target", order.target] if order.target else []
    for name, value in order.args.items():
        words += ["--build-arg", f"{name}={value}"]
    for name in order.secrets:
        words += ["--secret", f"id={name},src={_find_file(folder / SECRETS_FOLDER, name)}"]
    return [*words, str(context)]


def _limit_words() -> list[str]:
    """Return the options that keep buildah within those limits of this process that it may not raise, as on a server
    that is a container. With buildah 1.39, RUN would fail there. Elsewhere, RUN gets buildah's own limits."""
    words = []
    for name, kind in (("nofile", resource.RLIMIT_NOFILE), ("nproc", resource.RLIMIT_NPROC)):
        _, hard = resource.getrlimit(kind)
        if hard != resource.RLIM_INFINITY and hard < _BUILDAH_LIMIT and not _may_raise_limit(kind):
            words.append(f"--ulimit={name}={hard}:{hard}")
    return words


def _may_raise_limit(kind: int) -> bool:
    """Return whether a child may raise a hard limit to buildah's. The capability has no effect on that in a user
    namespace (setrlimit(2))."""
    if not read_capability_mask("CapEff") >> _CAP_SYS_RESOURCE & 1:
        return False
    if UID_MAP.exists() and UID_MAP.read_text().split() != _ALL_USER_IDS:
        return False
    return kind != resource.RLIMIT_NOFILE or int(NR_OPEN.read_text()) >= _BUILDAH_LIMIT


def _find_file(folder: Path, name: str) -> Path:
    """Return a file that buildah reads as root. Raises InvalidError when a link leads to a file of the node."""
    path = (folder / name).resolve()
    if not path.is_relative_to(folder.resolve()) or not path.is_file():
        raise InvalidError(f"there is no file {name} in what was sent", fix="check the name, and where links lead")
    return path


def _environment(folder: Path) -> Mapping[str, str]:
    passed = {name: os.environ[name] for name in PASSED_VARIABLES if name in os.environ}
    return {**passed, "PATH": os.environ.get("PATH", os.defpath), "HOME": str(folder), "TMPDIR": str(folder)}


def _blob_path(layout: Path, digest: str) -> Path:
    return layout / "blobs" / digest.replace(":", "/")


def _write_document(layout: Path, document: object) -> dict[str, object]:
    """Add a blob, and return the fields of its descriptor."""
    content = msgspec.json.encode(document)
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    _blob_path(layout, digest).write_bytes(content)
    return {"digest": digest, "size": len(content)}


def _add_health_check(layout: Path, manifest_digest: str, details: Path) -> str:
    """Return the digest of the image with its HEALTHCHECK, which buildah's export to the OCI format has dropped."""
    built = msgspec.json.decode(details.read_bytes())["Docker"].get("config") or {}
    if not built.get("Healthcheck"):
        return manifest_digest
    manifest = msgspec.json.decode(_blob_path(layout, manifest_digest).read_bytes())
    config = msgspec.json.decode(_blob_path(layout, manifest["config"]["digest"]).read_bytes())
    config["config"] |= {name: built[name] for name in ("Healthcheck", "Shell") if name in built}
    manifest["config"] |= _write_document(layout, config)
    return str(_write_document(layout, manifest)["digest"])


def _read_image(layout: Path, details: Path) -> BuiltImage:
    """Return the only image of an OCI layout (OCI image specification, image-layout.md)."""
    manifest_digest = msgspec.json.decode((layout / "index.json").read_bytes())["manifests"][0]["digest"]
    manifest_digest = _add_health_check(layout, manifest_digest, details)
    manifest = _blob_path(layout, manifest_digest).read_bytes()
    document = msgspec.json.decode(manifest)
    config_digest = document["config"]["digest"]
    layers = dict.fromkeys(layer["digest"] for layer in document["layers"])
    return BuiltImage(
        manifest=manifest,
        config=_blob_path(layout, config_digest).read_bytes(),
        blobs=tuple(
            BuiltBlob(digest=digest, size_bytes=_blob_path(layout, digest).stat().st_size)
            for digest in (config_digest, *layers, manifest_digest)
        ),
    )
