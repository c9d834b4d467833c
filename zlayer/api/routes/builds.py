"""Routes that build images on a builder node and store them on the server that answers."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

import msgspec
from litestar import Controller, Request, Response, get, put
from litestar.params import FromQuery

from zlayer.api.auth.authorization import has_route_role, limits_of
from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.streams.responses import LiveResponse, OpenStreams, start_stream
from zlayer.errors import ConflictError, ForbiddenError, InvalidError, NotFoundError, ZlayerError
from zlayer.link.work import BuildImage
from zlayer.model.builds import FOR_PREVIEWS, BuilderView, BuildLine, BuiltImage, may_build
from zlayer.model.node import NodeRecord
from zlayer.node.builds import FrameKind, encode_frame, read_frames
from zlayer.node.images import Images

Frames = AsyncGenerator[tuple[FrameKind, bytes], None]


class BuildRoutes(Controller):
    """`/api/v1/builds`."""

    path = "/api/v1/builds"
    tags = ["Images"]  # noqa: RUF012
    opt = {"role": "deployer", "scope": "own", "previews": True}  # noqa: RUF012

    @get("/builder", responses=problems(404, 409))
    async def get_builder(
        self, deps: Deps, request: Request[Any, Any, Any], builder: FromQuery[str] = ""
    ) -> BuilderView:
        """Return the node that would build an image: `builder`, or the first one with the label `builder`.

        409 if that node lacks the label. A caller who may deploy only previews needs a node with `builder=previews`.
        """
        return BuilderView(node=_find_builder(deps, builder, is_deployer=has_route_role(request)).name)

    @put(
        "",
        status_code=200,
        media_type="application/x-ndjson",
        request_max_body_size=None,
        responses=problems(400, 404, 409),
    )
    async def build_image(
        self, deps: Deps, streams: OpenStreams, request: Request[Any, Any, Any], builder: FromQuery[str] = ""
    ) -> Response[BuildLine]:
        """Build an image on a builder node, and store it here without a name; `/api/v1/images/import` names it.

        The body is a tar archive with `order.json`, the folder `context`, and files of secrets in `secrets`. The
        response is a stream of JSON lines; the last one has the image or the error.
        """
        node = _find_builder(deps, builder, is_deployer=has_route_role(request))
        log_write(request, "build-image", "", node=node.name)
        answer = deps.nodes.stream(node.id, BuildImage(), (sender := _Sender(request.stream())).chunks())
        lines = await start_stream(_stream_lines(answer, sender, deps.node.images, request))
        live: Response[Any] = LiveResponse(lines, streams, "application/x-ndjson")
        return live


class _Sender:
    """What the node receives: the context, then the digests of the blobs that this server lacks."""

    def __init__(self, context: AsyncIterator[bytes]) -> None:
        self._context = context
        self.wanted: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()

    async def chunks(self) -> AsyncIterator[bytes]:
        async for piece in self._context:
            if piece:
                yield encode_frame(FrameKind.CONTEXT, piece)
        yield encode_frame(FrameKind.CONTEXT_END)
        yield encode_frame(FrameKind.WANTED, msgspec.json.encode(await self.wanted))


def _find_builder(deps: ServerDeps, name: str, *, is_deployer: bool) -> NodeRecord:
    """Return the node called `name`, else any that builds the caller's images. Raises NotFoundError, ConflictError,
    ForbiddenError."""
    label = f"builder={'yes' if is_deployer else FOR_PREVIEWS}"
    if name:
        node = deps.cluster_nodes.find(name)
        if not may_build(node.labels):
            raise ConflictError(
                f"{node.name} builds no images",
                why="it lacks the label `builder`: a build runs foreign programs as root beside its services",
                fix=f"zlayer node label {node.name} {label}",
            )
        if not may_build(node.labels, is_deployer=is_deployer):
            raise ForbiddenError(
                f"you may not build on {node.name}",
                why="you may deploy only previews, and a build reaches the node and the services of production",
                fix=f"build here, without --builder; or, to allow that: zlayer node label {node.name} {label}",
            )
        return node
    builders = [pair for pair in deps.deployments.nodes() if may_build(pair[0].labels, is_deployer=is_deployer)]
    found = next((node for node, stats in builders if stats is not None), None)
    if found is None and builders:
        silent = ", ".join(node.name for node, _ in builders)
        fix = f"zlayer node label NODE {label}, or bring back {silent}"
        raise NotFoundError("no builder node answers", where=silent, fix=fix)
    if found is None:
        what = "the cluster has no builder node" + ("" if is_deployer else " for previews")
        raise NotFoundError(what, fix=f"zlayer node label NODE {label}")
    return found


async def _stream_lines(
    answer: AsyncGenerator[bytes, None], sender: _Sender, images: Images, request: Request[Any, Any, Any]
) -> AsyncGenerator[bytes, None]:
    """Yield the lines of the response. An error before the first line is raised, so that it sets the status."""
    has_begun = False
    try:
        async with contextlib.aclosing(answer), contextlib.aclosing(read_frames(answer)) as frames:
            async for kind, body in frames:
                if kind == FrameKind.IMAGE:
                    image = msgspec.json.decode(body, type=BuiltImage)
                    await _receive_blobs(image, frames, sender, images, request)
                    yield _encode_line(BuildLine(image=image))
                else:
                    yield _encode_line(BuildLine(output=body.decode(errors="replace")))
                has_begun = True
    except ZlayerError as exc:
        if not has_begun:
            raise
        parts = {"code": exc.code, "what": exc.what, "where": exc.where, "why": exc.why, "fix": exc.fix}
        yield _encode_line(BuildLine(error=parts))


async def _receive_blobs(
    image: BuiltImage, frames: Frames, sender: _Sender, images: Images, request: Request[Any, Any, Any]
) -> None:
    """Store the blobs of the image that are missing here. Raises ImageError, InvalidError."""
    deployments, is_deployer = limits_of(request), has_route_role(request)
    missing = [
        blob for blob in image.blobs if not await images.has_blob(blob.digest, deployments, may_read_mounts=is_deployer)
    ]
    sender.wanted.set_result([blob.digest for blob in missing])
    for blob in missing:
        await images.receive(
            blob.digest, blob.size_bytes, _read_blob(frames, blob.size_bytes), deployments, may_read_mounts=is_deployer
        )


async def _read_blob(frames: Frames, size_bytes: int) -> AsyncIterator[bytes]:
    while size_bytes > 0:
        kind, piece = await anext(frames, (FrameKind.OUTPUT, b""))
        if kind != FrameKind.BLOB or not piece:
            raise InvalidError("the builder node sent an incomplete image", fix="type the same again")
        size_bytes -= len(piece)
        yield piece


def _encode_line(line: BuildLine) -> bytes:
    return msgspec.json.encode(line) + b"\n"
