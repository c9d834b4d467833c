"""Routes that upload layers as deltas (docs/deltas.md)."""

from typing import Annotated, Any

from litestar import Controller, Request, get, post, put
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import has_route_role, limits_of
from zlayer.api.deps import Deps
from zlayer.api.problems import problems
from zlayer.model.image_api import LayerLookup, StoredBlob, StoredLayers
from zlayer.node.images import Sender
from zlayer.spec import parse_reference

Caller = Request[Any, Any, Any]
Reference = Annotated[str, QueryParameter(min_length=1, max_length=4096)]


class LayerRoutes(Controller):
    """`/api/v1/layers`. A caller that is limited to some deployments only finds and uses layers of their images."""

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


def _sender_of(request: Caller, reference: str) -> Sender:
    return Sender(parse_reference(reference), limits_of(request), has_route_role(request))
