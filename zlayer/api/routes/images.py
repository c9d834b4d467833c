"""Routes for this node's images, for uploads, and for logins to registries.

Image references are query parameters, because they contain slashes and colons.
"""

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from typing import Annotated, Any

import msgspec
from litestar import Controller, Request, Response, delete, get, head, post, put
from litestar.di import NamedDependency
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter, SkipValidation

from zlayer.api.auth.authorization import check_image, check_image_name, has_route_role, limits_of
from zlayer.api.auth.callers import log_write
from zlayer.api.deps import MACHINE, Deps, NodeDeps, OwnNode, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.streams.compressed_body import inflate
from zlayer.api.streams.responses import LiveResponse, OpenStreams
from zlayer.base.aio import cancel_and_wait
from zlayer.data import complete_image_use
from zlayer.errors import ConflictError, InvalidError, NotFoundError, ZlayerError
from zlayer.model.image_api import (
    ImageDetails,
    ImageFault,
    ImageView,
    ImportRequest,
    LayerLookup,
    LoginRequest,
    PruneRequest,
    PruneResponse,
    PullLine,
    PullRequest,
    PullSecretView,
    PushRequest,
    PushResponse,
    ReferrerView,
    RemovedView,
    StoredBlob,
    StoredLayers,
    VerifyRequest,
)
from zlayer.model.node import ARCHITECTURE_LABEL
from zlayer.model.platform import parse_platform
from zlayer.node.images import Credential, ImageUse, PullProgress, ReferenceRecord, Sender
from zlayer.spec import parse_reference

PROGRESS_EVERY_S = 0.5  # pause between two progress lines of a pull
MAX_LISTED_USERS = 5  # users of an image that an error lists

Caller = Request[Any, Any, Any]
OptionalDeps = NamedDependency[SkipValidation[ServerDeps | None]]  # None on a worker node
Reference = Annotated[str, QueryParameter(min_length=1, max_length=4096)]


class ImageRoutes(Controller):
    """`/api/v1/images`."""

    path = "/api/v1/images"
    tags = ["Images"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "operator", MACHINE: True}  # noqa: RUF012

    @get(responses=problems(), opt={"role": "reader"})
    async def list_images(self, own_node: OwnNode) -> list[ImageView]:
        """List the images on this node by name."""
        in_use = own_node.image_use().digests
        return [_image_view(record, record.digest in in_use) for record in await own_node.images.list()]

    @get("/inspect", responses=problems(404, 422), opt={"role": "reader"})
    async def inspect_image(self, own_node: OwnNode, reference: Reference) -> ImageDetails:
        """Read one image: digests, layers, and the settings of its process."""
        record, config, diff_ids = await own_node.images.inspect(reference)
        return ImageDetails(
            name=record.reference,
            digest=record.digest,
            resolved=record.resolved,
            platform=record.platform,
            size_bytes=record.size_bytes,
            pulled_at=record.pulled_at,
            used_at=record.used_at,
            in_use=record.digest in own_node.image_use().digests,
            layers=list(diff_ids),
            ports=list(config.exposed_ports),
            volumes=list(config.volumes),
            entrypoint=list(config.entrypoint),
            cmd=list(config.cmd),
            env=config.env,
            user=config.user,
            workdir=config.workdir,
            labels=config.labels,
        )

    @delete(status_code=200, responses=problems(404, 409, 422))
    async def remove_image(
        self,
        own_node: OwnNode,
        reference: Reference,
        request: Caller,
        force: FromQuery[bool] = False,
        deps: OptionalDeps = None,
    ) -> PruneResponse:
        """Remove an image's name, and data that no other image needs.

        409 while replicas need the image, including replicas on other nodes that get it from here, or when a stopped
        service or a rollback would need it. With `force`, running containers continue, and later ones pull the image
        again.
        """
        use = _image_use(own_node, deps, needs_orders=not force)
        record = await own_node.images.find(reference)
        users = own_node.images.maintenance.find_users(record, use) if record is not None and not force else ()
        if record is not None and record.is_uploaded_here and not force and deps is not None and use.restorable is None:
            users = users or ("replicas that this server does not know now",)
        if users:
            rest = f" and {len(users) - MAX_LISTED_USERS} more" if len(users) > MAX_LISTED_USERS else ""
            raise ConflictError(
                f"{reference} is in use",
                why=f"{', '.join(users[:MAX_LISTED_USERS])}{rest} could not start again without it, "
                "now or after a roll-back",
                fix="stop them first, or use --force (API: force=true) if a registry has the image",
            )
        if not await own_node.images.remove(reference):
            raise NotFoundError(f"{reference} is not stored on this node", fix="zlayer images ls")
        log_write(request, "remove-image", "", reference=reference)
        collected = await own_node.images.collect_garbage(use.digests)
        return PruneResponse(
            references=[reference],
            blobs=collected.blobs,
            layers=collected.layers,
            freed_bytes=collected.freed_bytes,
            dry_run=False,
        )

    @post("/prune", status_code=200, responses=problems(400, 409))
    async def prune_images(
        self, own_node: OwnNode, data: JSONBody[PruneRequest], request: Caller, deps: OptionalDeps = None
    ) -> PruneResponse:
        """Remove unused images and their data. `dry_run` only lists them.

        Every node keeps the images of each current revision and of the last good one before it. A server also keeps
        uploaded images that wait for their deploy, and those of older revisions unless space is short.
        """
        use = _image_use(own_node, deps)
        pruned = await own_node.images.maintenance.prune(use, unused_for_s=data.unused_for_s, dry_run=data.dry_run)
        if not data.dry_run:
            log_write(request, "prune-images", "", references=len(pruned.references))
        return PruneResponse(
            references=list(pruned.references),
            blobs=pruned.collected.blobs,
            layers=pruned.collected.layers,
            freed_bytes=pruned.collected.freed_bytes,
            dry_run=data.dry_run,
        )

    @post("/verify", status_code=200, responses=problems(400))
    async def verify_images(self, own_node: OwnNode, data: JSONBody[VerifyRequest]) -> list[ImageFault]:
        """Verify the checksums of all blobs and layers. Damaged ones are removed and pulled again."""
        return [
            ImageFault(kind=fault.kind, name=fault.name, why=fault.why, repaired=fault.repaired)
            for fault in await own_node.images.maintenance.verify(repair=data.repair)
        ]

    @post("/pull", status_code=200, responses=problems(400, 403, 404, 422))
    async def pull_image(self, own_node: OwnNode, data: JSONBody[PullRequest], request: Caller) -> ImageView:
        """Pull an image, even if it is already stored."""
        check_image(request, data.reference)
        await own_node.images.ensure(data.reference, "always")
        log_write(request, "pull-image", "", reference=data.reference)
        record, _, _ = await own_node.images.inspect(data.reference)
        return _image_view(record, record.digest in own_node.image_use().digests)

    @post("/pull/follow", status_code=200, media_type="application/x-ndjson", responses=problems(400, 422))
    async def follow_pull(
        self, own_node: OwnNode, data: JSONBody[PullRequest], streams: OpenStreams, request: Caller
    ) -> Response[PullLine]:
        """Pull an image and stream the progress of each layer, one line of JSON at a time.

        The last line has the image or the error. The pull is cancelled when the last client that waits for it
        disconnects.
        """
        check_image(request, data.reference)
        log_write(request, "pull-image", "", reference=data.reference)
        live: Response[Any] = LiveResponse(_stream_pull(own_node, data.reference), streams, "application/x-ndjson")
        return live

    @post("/push", status_code=200, responses=problems(400, 403, 404, 422))
    async def push_image(self, own_node: OwnNode, data: JSONBody[PushRequest], request: Caller) -> PushResponse:
        """Push a stored image to a registry. Blobs that the registry has are skipped."""
        check_image(request, data.reference)
        pushed = await own_node.images.push(data.reference, data.target, mount_from=data.mount_from)
        log_write(request, "push-image", "", reference=data.reference, target=data.target)
        return PushResponse(
            digest=pushed.digest,
            blobs_sent=pushed.blobs_sent,
            blobs_there=pushed.blobs_there,
            bytes_sent=pushed.bytes_sent,
        )

    @get("/platforms", responses=problems(), opt={"role": "deployer", "scope": "own", "previews": True})
    async def list_platforms(self, own_node: OwnNode, deps: OptionalDeps = None) -> list[str]:
        """List the platforms of the cluster's nodes, such as `linux/amd64`: first that of the node that answers."""
        own = own_node.view().platform
        platforms = {parse_platform(own).architecture: own}
        for node, _ in deps.deployments.nodes() if deps is not None else ():
            if architecture := node.labels.get(ARCHITECTURE_LABEL, ""):
                platforms.setdefault(architecture, f"linux/{architecture}")
        return list(platforms.values())

    @post(
        "/import",
        status_code=200,
        responses=problems(400, 404, 422),
        opt={"role": "deployer", "scope": "own", "previews": True},
    )
    async def import_image(self, own_node: OwnNode, data: JSONBody[ImportRequest], request: Caller) -> ImageView:
        """Name an uploaded manifest. Its blobs must have been sent to `/api/v1/content`, or be in `documents`.

        The image that had this name before is kept by its digest while a replica or a revision needs it. A caller that
        is limited to some deployments can only use names below `zlayer.local/DEPLOYMENT/`.
        """
        check_image_name(request, data.reference)
        for body in data.documents:
            digest = f"sha256:{hashlib.sha256(body).hexdigest()}"
            await own_node.images.receive(
                digest, len(body), _yield_once(body), limits_of(request), may_read_mounts=has_route_role(request)
            )
        await own_node.images.name(
            data.reference, data.digest, limits_of(request), may_read_mounts=has_route_role(request)
        )
        record, _, _ = await own_node.images.inspect(data.reference)
        log_write(request, "import-image", "", reference=record.reference)
        return _image_view(record, in_use=False)


class ContentRoutes(Controller):
    """`/api/v1/content`: uploads of blobs, identified by their digest."""

    path = "/api/v1/content"
    tags = ["Images"]  # noqa: RUF012
    opt = {"role": "deployer", "scope": "own", "previews": True}  # noqa: RUF012

    @head("/{digest:str}", responses=problems(404, 422))
    async def has_blob(self, deps: Deps, digest: FromPath[str], request: Caller) -> None:
        """Return 200 if the blob is stored. It is then kept for some time, even if no image uses it yet.

        A caller that is limited to some deployments only finds blobs of their images, and blobs that it sent.
        """
        if not await deps.node.images.has_blob(digest, limits_of(request), may_read_mounts=has_route_role(request)):
            raise NotFoundError(f"blob {digest} is not stored on this node")

    @put("/{digest:str}", status_code=201, request_max_body_size=None, responses=problems(400, 422))
    async def put_blob(
        self, deps: Deps, digest: FromPath[str], request: Caller, inflated_bytes: FromQuery[str] = ""
    ) -> Response[None]:
        """Store a blob. The body is its content, and Content-Length is required.

        With `inflated_bytes`, the size of the blob, the body is the blob compressed by gzip, and may be chunked.
        """
        length = inflated_bytes or request.headers.get("content-length", "")
        if not (length.isascii() and length.isdigit()):
            raise InvalidError(
                "a blob needs its length", why="Content-Length or inflated_bytes is missing or not a number"
            )
        content = inflate(request.stream()) if inflated_bytes else request.stream()
        await deps.node.images.receive(
            digest, int(length), content, limits_of(request), may_read_mounts=has_route_role(request)
        )
        return Response(None, status_code=201)


class LayerRoutes(Controller):
    """`/api/v1/layers`: deltas (docs/deltas.md). A limited caller only finds and uses its deployments' layers."""

    path = "/api/v1/layers"
    tags = ["Images"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "deployer", "scope": "own", "previews": True}  # noqa: RUF012

    @post("/lookup", status_code=200, responses=problems(400, 422))
    async def look_up_layers(self, deps: Deps, data: JSONBody[LayerLookup], request: Caller) -> StoredLayers:
        """Find the stored parts of an image, and bases for the missing layers. The parts are kept for some time."""
        return await deps.node.images.layer_uploads.look_up(_sender_of(request, data.reference), data)

    @get("/chunks", media_type="application/octet-stream", responses=problems(400, 404, 422))
    async def list_chunks(self, deps: Deps, reference: Reference, bases: FromQuery[str], request: Caller) -> bytes:
        """Read a hash of 8 bytes for each chunk of the `bases`, which commas separate."""
        return await deps.node.images.layer_uploads.list_chunks(_sender_of(request, reference), bases.split(","))

    @put("/{diff_id:str}", status_code=201, request_max_body_size=None, responses=problems(400, 404, 409, 413, 422))
    async def put_layer(
        self,
        deps: Deps,
        diff_id: FromPath[str],
        reference: Reference,
        request: Caller,
        bases: FromQuery[str] = "",
        tar_bytes: Annotated[int, QueryParameter(ge=0)] = 0,
        compress: FromQuery[bool] = False,
    ) -> StoredBlob:
        """Store a layer from a delta against the `bases`, and return its blob.

        `tar_bytes` is the size of the tar file, if that is known. With `compress`, the blob is compressed by zstd.
        """
        sender, names = _sender_of(request, reference), bases.split(",") if bases else []
        uploads = deps.node.images.layer_uploads
        return await uploads.receive(sender, diff_id, tar_bytes, names, request.stream(), compresses=compress)


@put(
    "/api/v1/registries/{registry:str}/login",
    status_code=204,
    tags=["Images"],
    responses=problems(400, 403, 404),
    opt={"role": "admin"},
)
async def login(deps: Deps, registry: FromPath[str], data: JSONBody[LoginRequest], request: Caller) -> None:
    """Check credentials with the registry and store them.

    They are stored on this node, readable only by root, or with `secret` sealed in the cluster's store, for services
    that name them in `image.pull_secret`.
    """
    credential = Credential(data.username, data.password, data.identity_token)
    if not credential.identity_token and not credential.username:
        raise InvalidError("a login needs a user name", fix="zlayer login --username NAME --password-stdin")
    if data.secret:
        await deps.node.images.check_login(registry, credential)
        await deps.pull_secrets.put(data.secret, registry, credential)
    else:
        await deps.node.images.login(registry, credential)
    log_write(request, "registry-login", "", registry=registry, secret=data.secret)


@delete(
    "/api/v1/registries/{registry:str}/login",
    status_code=204,
    tags=["Images"],
    responses=problems(404),
    opt={"role": "admin"},
)
async def logout(deps: Deps, registry: FromPath[str], request: Caller) -> None:
    """Delete this node's credentials for a registry."""
    if not await deps.node.images.credentials.logout(registry):
        raise NotFoundError(f"this node has no login for {registry}")
    log_write(request, "registry-logout", "", registry=registry)


@get("/api/v1/registries/secrets", tags=["Images"], responses=problems(), opt={"role": "reader"})
async def list_secrets(deps: Deps) -> list[PullSecretView]:
    """List the pull secrets by name, without passwords."""
    return [
        PullSecretView(name=secret.name, registry=secret.registry, username=secret.username, made_at=secret.made_at)
        for secret in await deps.pull_secrets.list()
    ]


@delete(
    "/api/v1/registries/secrets/{name:str}",
    status_code=204,
    tags=["Images"],
    responses=problems(404),
    opt={"role": "admin"},
)
async def remove_secret(deps: Deps, name: FromPath[str], request: Caller) -> None:
    """Delete a pull secret. Running containers continue, but later pulls that use it fail."""
    await deps.pull_secrets.remove(name)
    log_write(request, "remove-pull-secret", "", secret=name)


@get("/api/v1/registries/tags", tags=["Images"], responses=problems(403, 404, 422), opt={"role": "deployer"})
async def list_tags(deps: Deps, repository: Annotated[str, QueryParameter(min_length=1)]) -> list[str]:
    """List the tags of a repository in its registry."""
    return await deps.node.images.tags(repository)


@get("/api/v1/registries/repositories", tags=["Images"], responses=problems(403, 404, 422), opt={"role": "deployer"})
async def list_repositories(deps: Deps, registry: Annotated[str, QueryParameter(min_length=1)]) -> list[str]:
    """List the repositories of a registry that supports this."""
    return await deps.node.images.repositories(registry)


@get("/api/v1/registries/referrers", tags=["Images"], responses=problems(403, 404, 422), opt={"role": "deployer"})
async def list_referrers(deps: Deps, reference: Reference) -> list[ReferrerView]:
    """List what refers to an image in its registry: signatures, attestations, SBOMs."""
    return [
        ReferrerView(digest=referrer.digest, artifact_type=referrer.artifact_type, size_bytes=referrer.size)
        for referrer in await deps.node.images.referrers(reference)
    ]


@delete(
    "/api/v1/registries/images",
    status_code=200,
    tags=["Images"],
    responses=problems(403, 404, 422),
    opt={"role": "operator"},
)
async def remove_at_registry(deps: Deps, reference: Reference, request: Caller) -> RemovedView:
    """Delete an image from its registry, with all tags that point to it. This node keeps its copy."""
    digest = await deps.node.images.remove_at_registry(reference)
    log_write(request, "remove-at-registry", "", reference=reference, digest=digest)
    return RemovedView(digest=digest)


async def _stream_pull(own_node: NodeDeps, reference: str) -> AsyncGenerator[bytes, None]:
    newest: list[PullProgress] = []
    pulling = asyncio.create_task(
        own_node.images.ensure(reference, "always", lambda progress: newest.__setitem__(slice(None), [progress])),
        name=f"pull {reference}",
    )
    try:
        while not pulling.done():
            await asyncio.wait({pulling}, timeout=PROGRESS_EVERY_S)
            if newest:
                yield _encode_line(PullLine(progress=newest.pop()))
        try:
            await pulling
            record, _, _ = await own_node.images.inspect(reference)
        except ZlayerError as exc:
            parts = {"code": exc.code, "what": exc.what, "where": exc.where, "why": exc.why, "fix": exc.fix}
            yield _encode_line(PullLine(error=parts))
            return
        yield _encode_line(PullLine(image=_image_view(record, record.digest in own_node.image_use().digests)))
    finally:
        await cancel_and_wait(pulling)


def _sender_of(request: Caller, reference: str) -> Sender:
    return Sender(parse_reference(reference), limits_of(request), has_route_role(request))


async def _yield_once(body: bytes) -> AsyncGenerator[bytes, None]:
    yield body


def _encode_line(line: PullLine) -> bytes:
    return msgspec.json.encode(line) + b"\n"


def _image_use(own_node: NodeDeps, deps: ServerDeps | None, *, needs_orders: bool = True) -> ImageUse:
    """Return which images replicas and revisions need. Raises ConflictError while that is unknown."""
    use = own_node.image_use()
    if not use.is_known:
        raise ConflictError(
            "images cannot be removed yet", why="the node is still checking which containers run on it", fix="try again"
        )
    if deps is not None:
        use = complete_image_use(deps.admission, own_node.image_users, use)
    if use.needed is None and needs_orders:
        raise ConflictError(
            "images cannot be removed yet",
            why="since its start, this node has not learned from a server which images the services need",
            fix="try again, or remove an image that a registry has: zlayer images rm NAME --force",
        )
    return use


def _image_view(record: ReferenceRecord, in_use: bool) -> ImageView:
    return ImageView(
        name=record.reference,
        digest=record.digest,
        platform=record.platform,
        size_bytes=record.size_bytes,
        pulled_at=record.pulled_at,
        used_at=record.used_at,
        in_use=in_use,
    )


IMAGE_ROUTES: tuple[Any, ...] = (
    ImageRoutes,
    ContentRoutes,
    LayerRoutes,
    login,
    logout,
    list_secrets,
    remove_secret,
    list_tags,
    list_repositories,
    list_referrers,
    remove_at_registry,
)
