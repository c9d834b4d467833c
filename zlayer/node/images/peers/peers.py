"""The exchange of images between the nodes of a cluster: content by digest, and images that users uploaded to a
server."""

import asyncio
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.config import ImageLimits
from zlayer.model.image import ServerImage, UploadedImage
from zlayer.node.images.registry.transport import UPLOADED_PATH, Transport
from zlayer.node.images.shared_tasks import in_thread
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.references import ReferenceIndex
from zlayer.spec import Reference
from zlayer.spec.reference import BUILT_REGISTRY

if TYPE_CHECKING:
    from zlayer.node.images.peers.server import PeerServer

BUSY_SERVER_S = 15.0


class Peers:
    """One node's part in the exchange. `close` stops its servers."""

    def __init__(
        self, content: ContentStore, references: ReferenceIndex, transport: Transport, limits: ImageLimits
    ) -> None:
        self._content = content
        self._references = references
        self._transport = transport
        self._limits = limits
        self._serving: dict[str, PeerServer] = {}  # listen address → server
        # `host:port` of the cluster's other servers; a worker node asks the server that it follows instead
        self.servers: tuple[str, ...] = ()

    async def serve(self, address: str, *, serves_uploads: bool) -> int:
        """Serve stored images to other nodes. Return the port. Idempotent. Raises ConfigError."""
        from zlayer.node.images.peers.server import (
            PeerServer,  # imported here, because most nodes do not need a web server
        )

        if address not in self._serving:
            server = PeerServer(
                self._content,
                self._transport.blob_downloads,
                self._limits,
                self._own_upload if serves_uploads else None,
            )
            await server.start(address)
            self._serving[address] = server
        return self._serving[address].port

    async def close(self) -> None:
        """Stop serving. Cancel the pulls before, so that nodes that read a running download are not kept waiting."""
        for server in self._serving.values():
            await server.close()

    async def newer_upload(self, key: str) -> ServerImage | None:
        """Return the image that users uploaded to another server under this name, unless this node has a newer one,
        uploaded or from a registry.

        If the name is stored here, a server that timed out a moment ago is not asked.
        """
        if not self.servers:
            return None
        own_record = await in_thread(partial(self._references.get, key))
        servers = [server for server in self.servers if own_record is None or not self._transport.has_timed_out(server)]
        responses = await asyncio.gather(
            *(self._transport.query_node(server, UPLOADED_PATH, name=key) for server in servers)
        )
        uploads = [
            (msgspec.json.decode(response, type=UploadedImage), server)
            for response, server in zip(responses, servers, strict=True)
            if response
        ]
        newest, peer = max(uploads, key=lambda upload: upload[0].sent_at, default=(None, ""))
        if newest is None or (own_record is not None and own_record.since >= newest.sent_at):
            return None
        return ServerImage(digest=newest.digest, peer=peer, sent_at=newest.sent_at)

    async def having(self, digest: str) -> list[str]:
        """Return the other servers that answer and have the manifest or index with this digest."""
        servers, path = self.servers, f"/v2/given/manifests/{digest}"
        responses = await asyncio.gather(*(self._transport.query_node(server, path) for server in servers))
        return [server for server, response in zip(servers, responses, strict=True) if response]

    async def find_shipped(self, pinned: Reference) -> ServerImage | None:
        """Return the first other server with an image of `zlayer ship`. Such an image has no other source, so a server
        that was too slow for `newer_upload` gets more time."""
        if pinned.registry != BUILT_REGISTRY or (digest := pinned.digest) is None:
            return None

        async def ask(server: str) -> ServerImage | None:
            response = await self._transport.query_node(server, f"/v2/given/manifests/{digest}", BUSY_SERVER_S)
            return ServerImage(digest=digest, peer=server) if response else None

        questions = [asyncio.create_task(ask(server), name="image of another server") for server in self.servers]
        try:
            for question in asyncio.as_completed(questions):
                if (found := await question) is not None:
                    return found
            return None
        finally:
            await cancel_and_wait(*questions)

    async def last_upload(self, key: str) -> UploadedImage | None:
        """Return the last image that users uploaded under this name, here or to another server; None: there is none,
        or the name was pulled from a registry after that."""
        elsewhere = await self.newer_upload(key)
        if elsewhere is not None:
            return UploadedImage(digest=elsewhere.digest, sent_at=elsewhere.sent_at)
        return await self._own_upload(key)

    async def _own_upload(self, key: str) -> UploadedImage | None:
        record = await in_thread(partial(self._references.get, key))
        if record is None or not record.is_uploaded_here:
            return None
        return UploadedImage(digest=record.resolved, sent_at=record.since)
