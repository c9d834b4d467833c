"""The images of a node: what other packages call to pull, find, push, remove and collect images."""

import asyncio
import builtins
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from zlayer.base.clock import Clock
from zlayer.base.disk_guard import DiskGuard
from zlayer.base.paths import Paths
from zlayer.config import ImageLimits
from zlayer.errors import (
    ImageError,
    ImageNotStoredError,
    InvalidError,
)
from zlayer.model.deployment import PullPolicy
from zlayer.model.image import ImageConfig, ServerImage, StoredImage, UploadedImage
from zlayer.model.platform import Platform, this_platform
from zlayer.node.images.architectures import read_architectures, read_config, read_platform_digest
from zlayer.node.images.documents import Descriptor
from zlayer.node.images.layer_uploads import LayerUploads
from zlayer.node.images.layouts import StoredSource
from zlayer.node.images.limited_uploads import LimitedUploads, UploadScope
from zlayer.node.images.maintenance.garbage_collection import NOTHING, Collected, GarbageCollector
from zlayer.node.images.maintenance.maintenance import Maintenance
from zlayer.node.images.peers.peers import Peers
from zlayer.node.images.provider import ImageProvider
from zlayer.node.images.pull import OnProgress, Puller
from zlayer.node.images.push import Push, Pushed
from zlayer.node.images.registry.credentials import Credential, Credentials
from zlayer.node.images.registry.operations import Registries
from zlayer.node.images.registry.source import RegistrySource
from zlayer.node.images.registry.transport import Transport
from zlayer.node.images.registry.upload import RegistryWriter
from zlayer.node.images.shared_tasks import SharedTasks, in_thread
from zlayer.node.images.source_selection import (
    ImageLookup,
    SourceSelector,
    is_on_one_machine,
    is_on_other_machine,
)
from zlayer.node.images.sources import Source
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.layers import LayerStore
from zlayer.node.images.storage.leases import ImageLeases, UploadLeases
from zlayer.node.images.storage.process_lock import ProcessLock
from zlayer.node.images.storage.reader import ImageReader
from zlayer.node.images.storage.references import ReferenceIndex, ReferenceRecord, parse_key, reference_key
from zlayer.node.images.uploaded_images import UploadedImages
from zlayer.spec import Reference, parse_reference
from zlayer.spec.reference import BUILT_REGISTRY

T = TypeVar("T")


class Images:
    """The node's images in the folders `paths.content` and `paths.layers`, which only one process at a time can use.

    The constructor does no I/O. Call `close` at the end.
    """

    def __init__(
        self,
        paths: Paths,
        limits: ImageLimits,
        clock: Clock,
        *,
        loopback_plain: bool = True,
        platform: Platform | None = None,
        find_on_server: ImageLookup | None = None,
        find_on_other_servers: ImageLookup | None = None,
        guard: DiskGuard | None = None,
    ) -> None:
        """`find_on_server`: finds images that users uploaded to the server of this node's cluster; None: this node
        is a server. `find_on_other_servers`: if there are several servers, finds images on the others that only a
        single machine has."""
        self._root = paths.content
        self._clock = clock
        self._limits = limits
        self._content = ContentStore(paths.content)
        self._layers = LayerStore(paths.layers, paths.containers, limits)
        self._references = ReferenceIndex(paths.content / "references")
        self.credentials = Credentials(paths.registry_auth)
        self._transport = Transport(
            limits, clock, self.credentials, paths.registry_hosts, loopback_plain=loopback_plain
        )
        self._registries = Registries(self._transport, self.credentials, paths.registry_auth.parent, limits)
        self._reader = ImageReader(self._content, self._layers, limits)
        node_platform = platform or this_platform()
        self._puller = Puller(
            self._content,
            self._layers,
            self._references,
            limits,
            clock,
            node_platform,
            self._transport.blob_downloads,
            guard,
        )
        self._garbage_collector = GarbageCollector(self._content, self._layers, self._references, limits)
        # Key: the purpose of the pull, the reference, and everything else that distinguishes two pulls.
        self._pulls: SharedTasks[tuple[object, ...], ReferenceRecord] = SharedTasks()
        self._process_lock = ProcessLock(paths.content)
        self.on_change: Callable[[], None] = lambda: None  # called when an image was uploaded or removed
        self._opening = asyncio.Lock()
        self._peers = Peers(self._content, self._references, self._transport, limits)
        self._sources = SourceSelector(
            self._transport,
            self._content,
            self._puller.holds,
            paths.content,
            paths.image_policy,
            limits,
            find_on_server,
        )
        self.maintenance = Maintenance(
            self,
            self._content,
            self._layers,
            self._references,
            self._garbage_collector,
            self._puller.holds,
            clock,
            limits,
        )
        self.uploads = UploadLeases(self._puller.holds, clock, limits)
        self._leases = ImageLeases(self._puller.holds)
        self._provider = ImageProvider(
            paths.content,
            self._references,
            self._reader,
            self._sources,
            self._peers,
            self._puller,
            self._pulls,
            self._leases,
            clock,
            limits,
            is_server=find_on_server is None,
            find_on_other_servers=find_on_other_servers,
        )
        self.uploaded = UploadedImages(self._puller, self._sources, self._peers, self._garbage_collector, limits)
        self._limited_uploads = LimitedUploads(
            self._content, self._layers, self._references, self._reader, clock, limits
        )
        self.layer_uploads = LayerUploads(self._puller, self._reader, self.uploads, self._limited_uploads, self.open)

    async def ensure(
        self,
        reference: str,
        policy: PullPolicy = "if_not_present",
        on_progress: OnProgress | None = None,
        credential: Credential | Callable[[], Awaitable[Credential]] | None = None,
        holder: str = "",
        digest: str = "",
    ) -> StoredImage:
        """Return the image, unpacked and ready to be mounted. Pulls it if needed.

        `always` asks the image's source every time, and fails if that fails. `if_not_present` does not use the network
        if the reference is stored. `never` pulls from no registry. An image that users uploaded to a server comes from
        there, except that `always` asks the registry. Concurrent calls for one reference share a pull.

        `credential`: used for this image before the node's own logins; a function is only called if the source is
        contacted. `holder`: garbage collection keeps the image until `release` is called with the same holder, or the
        holder gets another image; without a holder, the image can be removed at any time. `digest`: return exactly the
        image that the reference named earlier, whatever it names now.

        Raises ReferenceInvalidError, ImageNotStoredError (`never`), and any other ImageError.
        """
        await self.open()
        return await self._provider.ensure(reference, policy, on_progress, credential, holder, digest)

    async def find_uploaded(self, reference: str) -> UploadedImage | None:
        """Return the image that users uploaded to a server under this name; None: there is none, or the name was
        pulled from a registry after that."""
        _, key = parse_key(reference)
        await self.open()
        return await self._peers.last_upload(key)

    async def resolved_digest(self, reference: str, manifest: str) -> str:
        """Return the digest that the reference had when it named this stored manifest; empty: unknown."""
        parsed, _ = parse_key(reference)
        await self.open()
        return await in_thread(partial(self._references.resolved_digest, parsed, manifest))

    async def digest_of(
        self, reference: str, credential: Credential | None = None, *, known: Collection[str] = ()
    ) -> str:
        """Return the digest that the reference has at its source now. Stores nothing. Raises ImageError, OSError.

        `known`: digests that may be used without a proof. For any other one, the source has to send the manifest.
        """
        parsed, _ = parse_key(reference)
        if parsed.digest is not None and parsed.digest in known:
            return parsed.digest
        await self.open()
        async with self._sources.open(parsed, credential) as source:
            if parsed.digest is not None:
                if isinstance(source, RegistrySource):
                    await source.confirm()
                return parsed.digest
            digest = await source.current()
            return digest if digest in known else (await source.resolve()).digest

    async def architectures(self, reference: str, digest: str, credential: Credential | None = None) -> tuple[str, ...]:
        """Return the processors that the image with this digest is for, as in image indexes; empty: unknown.

        Asks the image's source if the image is not stored. Raises ImageError, OSError.
        """
        if parse_reference(reference).kind == "oci-archive":
            return ()  # only an unpacked archive shows its processors
        return await self._inspect(reference, digest, credential, partial(read_architectures, limits=self._limits))

    async def read_config(self, reference: str, digest: str, credential: Credential | None = None) -> ImageConfig:
        """Return the configuration of the image with this digest, without pulling it. Raises ImageError, OSError."""
        read = partial(read_config, platform=this_platform(), limits=self._limits)
        return await self._inspect(reference, digest, credential, read)

    async def platform_digest(self, reference: str, digest: str, credential: Credential | None = None) -> str:
        """Return the digest of the image's manifest for this node, without pulling it. Raises ImageError, OSError."""
        read = partial(read_platform_digest, platform=self._puller.platform)
        return await self._inspect(reference, digest, credential, read)

    async def _inspect(
        self, reference: str, digest: str, credential: Credential | None, read: Callable[[Source, str], Awaitable[T]]
    ) -> T:
        parsed, key = parse_key(reference)
        await self.open()
        pinned = msgspec.structs.replace(parsed, digest=digest)
        for stored_key in (key, reference_key(pinned)):
            record = await in_thread(partial(self._references.get, stored_key))
            if record is not None and record.resolved == digest:
                return await read(StoredSource(self._root, record, self._limits), key)
        async with self._sources.open(pinned, credential) as source:
            return await read(source, key)

    def release(self, holder: str) -> None:
        """Let garbage collection remove the holder's image. Idempotent."""
        self._leases.release(holder)

    async def push(
        self, source: str, target: str, credential: Credential | None = None, mount_from: tuple[str, ...] = ()
    ) -> Pushed:
        """Push an image to a registry. Sends only the blobs that the registry lacks.

        `source`: a stored image, or a layout or archive on this node's disk. `mount_from`: other repositories of the
        registry whose blobs it may reuse, besides the image's own. Raises ImageNotStoredError, InvalidError, and any
        other ImageError.
        """
        destination = parse_reference(target)
        if destination.is_local or destination.digest is not None:
            raise InvalidError(f"cannot push to {target}", why="a push needs a registry and a tag", fix="host/name:tag")
        if destination.registry == BUILT_REGISTRY:  # a machine of this name in the local network must not get the image
            raise InvalidError(f"cannot push to {target}", why=f"{BUILT_REGISTRY} is no registry", fix="zlayer ship")
        await self.open()
        parsed, key = parse_key(source)
        writer = RegistryWriter(self._transport, destination, credential)
        if parsed.is_local:
            async with self._sources.open(parsed, None) as origin:
                return await Push(origin, writer, self._limits, mount_from).run(destination.wanted)
        record = await in_thread(partial(self._references.get, key))
        if record is None:
            raise ImageNotStoredError(f"{key} is not stored on this node", fix="pull it first")
        if parsed.registry == destination.registry and parsed.repository != destination.repository:
            mount_from = (*mount_from, parsed.repository)
        stored = StoredSource(self._root, record, self._limits)
        return await Push(stored, writer, self._limits, mount_from).run(destination.wanted)

    async def check_login(self, registry: str, credential: Credential) -> None:
        """Check a credential at its registry. Raises ImageError if the registry refuses it."""
        await self._registries.check_login(registry, credential)

    async def login(self, registry: str, credential: Credential) -> None:
        """Check a credential at its registry, and store it on this node. Raises ImageError, OSError."""
        await self._registries.login(registry, credential)

    async def tags(self, repository: str, credential: Credential | None = None) -> builtins.list[str]:
        """Return the tags of `registry/repository`. Raises ReferenceInvalidError, ImageError."""
        return await self._registries.tags(repository, credential)

    async def repositories(self, registry: str) -> builtins.list[str]:
        """Return the repositories of a registry, if it lists them. Raises ImageError."""
        return await self._registries.repositories(registry)

    async def referrers(self, reference: str) -> builtins.list[Descriptor]:
        """Return the artifacts at the registry that refer to an image, such as signatures. Raises
        ReferenceInvalidError, ImageError."""
        return await self._registries.referrers(reference)

    async def remove_at_registry(self, reference: str) -> str:
        """Delete an image with all its tags at its registry. Return its digest.

        Raises ReferenceInvalidError, ImageError.
        """
        return await self._registries.remove(reference)

    async def serve_peers(self, address: str, *, serves_uploads: bool = False) -> int:
        """Serve stored images to other nodes at `host:port`. Return the port. Idempotent.

        `serves_uploads`: also tell other servers which images users uploaded here. Raises ConfigError.
        """
        await self.open()
        return await self._peers.serve(address, serves_uploads=serves_uploads)

    def set_peers(self, addresses: Sequence[str]) -> None:
        """Set the nodes (`host:port`) to ask for content before any registry, in addition to those in the
        configuration."""
        self._transport.set_peers(addresses)

    def set_servers(self, addresses: Sequence[str]) -> None:
        """Set the other servers (`host:port`). An image that users upload to one of them is available here under the
        same name."""
        self._peers.servers = tuple(addresses)

    async def find_for_node(
        self,
        reference: str,
        policy: PullPolicy,
        address: str,
        credential: Callable[[], Awaitable[Credential]] | None = None,
    ) -> ServerImage | None:
        """Find an image for another node that wants to pull it, if only this machine has the image, or users uploaded
        it here.

        Returns the digest and `address`, where this node serves its images; None: every node finds the image at its
        registry. NAME@DIGEST finds exactly that image. Raises as `ensure`.
        """
        parsed, key = parse_key(reference)
        name, digest = reference, ""
        if parsed.digest is not None and (parsed.tag is not None or parsed.is_local):
            name, digest = str(msgspec.structs.replace(parsed, digest=None)), parsed.digest
        is_only_here = is_on_one_machine(parsed)
        if is_only_here:
            await self.ensure(name, policy, credential=credential, digest=digest)
        elif (elsewhere := await self._peers.newer_upload(key)) is not None:
            return elsewhere
        record = await self.find(name)
        if digest and (record is None or record.resolved != digest):
            record = await self.find(reference)
        if record is None:
            return await self._peers.find_shipped(parsed)
        is_given = is_only_here or record.is_sent
        return ServerImage(digest=record.resolved, peer=address) if is_given else None

    async def is_only_on_this_machine(self, reference: str) -> bool:
        """Whether the image is in a folder of this machine, or in a registry that only this machine can reach.
        Raises ReferenceInvalidError."""
        parsed, _ = parse_key(reference)
        return is_on_one_machine(parsed) and not await is_on_other_machine(parsed)

    async def pull_again(self, key: str, pinned: Reference) -> None:
        """Get the missing parts of a stored image from its source. `pinned`: names exactly that image. Raises
        ImageError."""
        await self._provider.pull_again(key, pinned)

    async def inspect(self, reference: str) -> tuple[ReferenceRecord, ImageConfig, tuple[str, ...]]:
        """Return the record, the config and the diff ids (lowest layer first) of a stored image. Raises
        ImageNotStoredError."""
        _, key = parse_key(reference)
        await self.open()
        record = await in_thread(partial(self._references.get, key))
        documents = None if record is None else await in_thread(partial(self._reader.documents, record))
        if record is None or documents is None:
            raise ImageNotStoredError(f"{key} is not stored on this node", fix="zlayer images ls")
        return record, documents[0], documents[1]

    async def list_layers(self, image: StoredImage) -> Sequence[tuple[str, int, Path]]:
        """Return digest, size and folder of each layer, the lowest first. Raises ImageNotStoredError."""
        record = msgspec.structs.replace((await self.inspect(image.reference))[0], digest=image.digest)
        if (layers := await in_thread(partial(self._reader.list_layers, record))) is None:
            raise ImageNotStoredError(f"{image.reference} is not stored on this node", fix="try again")
        return layers

    async def has_blob(self, digest: str, deployments: tuple[str, ...] = (), *, may_read_mounts: bool = True) -> bool:
        """Whether the blob is stored. Garbage collection keeps the blob from now on, because a client is uploading
        its image.

        `deployments`: the names that the client is limited to, in lower case; it only finds content of their images.
        `may_read_mounts`: see `UploadScope`.
        """
        await self.open()
        await self.uploads.keep(digest, deployments)
        scope = UploadScope(deployments, may_read_mounts)
        is_visible = not deployments or await in_thread(partial(self._limited_uploads.may_use, scope, digest))
        return is_visible and await in_thread(partial(self._content.has, digest))

    async def receive(
        self,
        digest: str,
        size_bytes: int,
        pieces: AsyncIterator[bytes],
        deployments: tuple[str, ...] = (),
        *,
        may_read_mounts: bool = True,
    ) -> None:
        """Store a blob that a client uploads. `deployments`: see `has_blob`. Raises DigestMismatchError,
        ManifestInvalidError, OSError."""
        await self.open()
        await self.uploads.keep(digest, deployments)
        with self.uploads.ending_on_refusal(deployments):
            async with self._puller.guarding("the push", size_bytes):
                await self._puller.receive(digest, size_bytes, pieces, reads_all=bool(deployments))
        if deployments:
            self._limited_uploads.note_sent(UploadScope(deployments, may_read_mounts), digest)

    async def name(
        self, reference: str, digest: str, deployments: tuple[str, ...] = (), *, may_read_mounts: bool = True
    ) -> StoredImage:
        """Make an uploaded manifest an image of this name: unpack its layers, and store the reference.

        `deployments`: see `has_blob`; the client must have sent everything that their images lack. Raises
        ImageNotFoundError if a blob is missing, and any other ImageError.
        """
        parsed, key = parse_key(reference)
        if parsed.is_local or parsed.digest is not None:
            raise InvalidError(
                f"an image cannot be uploaded as {reference}", why="it needs a name and a tag", fix="name:tag"
            )
        await self.open()
        record = ReferenceRecord(reference=key, digest=digest, resolved=digest, platform="", pulled_at=0.0)
        source = StoredSource(self._root, record, self._limits)
        allow = self._sources.allow(parsed, None)
        check_layer, scope = None, UploadScope(deployments, may_read_mounts)
        if deployments:
            await in_thread(partial(self._limited_uploads.check_manifest, scope, digest))
            check_layer = partial(self._limited_uploads.check_layer, scope)
        pull = partial(
            self._puller.pull,
            key,
            source,
            allow=allow,
            check_layer=check_layer,
            is_sent=True,
            sent_at=self._clock.now(),
            awaits_deploy=True,
        )
        with self.uploads.ending_on_refusal(deployments):
            stored, _ = await self._pulls.run(("sent", key, digest, deployments), pull)
        documents = await in_thread(partial(self._reader.documents, stored))
        image = await in_thread(partial(self._reader.load, stored))
        if documents is None or image is None:
            raise ImageError(
                f"{key} was removed again", why="another command removed it during the upload", fix="push it again"
            )
        manifest = documents[2]
        self.uploads.end(digest, stored.digest, manifest.config.digest, *(layer.digest for layer in manifest.layers))
        self.on_change()
        return image

    async def list(self) -> builtins.list[ReferenceRecord]:
        """Return the records of all stored references, sorted by reference."""
        await self.open()
        return await in_thread(self._references.list)

    async def find(self, reference: str) -> ReferenceRecord | None:
        """Return the record of a reference, or None. Parts of its image may be missing."""
        _, key = parse_key(reference)
        await self.open()
        return await in_thread(partial(self._references.get, key))

    async def remove(self, reference: str) -> bool:
        """Remove the reference. Return False if it was not stored. Its layers stay until `collect_garbage`."""
        _, key = parse_key(reference)
        await self.open()
        was_stored = await in_thread(partial(self._references.remove, key))
        self.on_change()
        return was_stored

    async def remove_built(self, deployment: str) -> None:
        """Remove the references of all images that were built for a deployment, whose name is in lower case."""
        for record in await self.list():
            if parse_key(record.reference)[0].deployment == deployment:
                await self.remove(record.reference)

    async def collect_garbage(self, in_use: Collection[str]) -> Collected:
        """Remove all content that no stored reference, no running pull and no container needs.

        `in_use`: `StoredImage.digest` of every existing container. Raises ImageError if it cannot determine what is
        needed; nothing is removed then.
        """
        await self.open()
        self.uploads.expire()
        async with self._puller.holds.lock:
            if self._puller.holds.imports:
                return NOTHING
            # read before the references, so that a pull that ends now is in at least one of the two
            held = self._puller.holds.snapshot()
            collected = await in_thread(partial(self._garbage_collector.collect, frozenset(in_use), held))
        while await in_thread(self._layers.delete_next_removed):
            pass  # one layer at a time, so that a cancellation is quick; the next collection then deletes the rest
        return collected

    async def close(self) -> None:
        """Cancel all pulls, close the connections, and unlock the folders."""
        await self._pulls.close()
        await self._puller.close()
        await self._peers.close()
        await self._transport.close()
        self._puller.group_commit.close()
        self._process_lock.close()

    async def open(self) -> None:
        """Create the folders, lock them for this process, and delete temporary files of dead processes. Idempotent;
        every method calls it.

        Raises AlreadyRunningError if another process has locked them, OSError.
        """
        async with self._opening:
            if not self._process_lock.is_held:
                await in_thread(partial(self._process_lock.acquire, self._prepare))

    def _prepare(self) -> None:
        for part in (self._content, self._layers, self._references):
            part.prepare()
        self._puller.group_commit.open()
