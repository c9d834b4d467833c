"""Provides the image for a reference: from the node's store if the pull policy allows that, else by a pull."""

import logging
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import (
    ImageError,
    ImageNotStoredError,
)
from zlayer.model.deployment import PullPolicy
from zlayer.model.image import PullProgress, ServerImage, StoredImage
from zlayer.node.images.layouts import StoredSource
from zlayer.node.images.peers.peers import Peers
from zlayer.node.images.pull import OnProgress, Puller
from zlayer.node.images.pull_outcome import count_pull, explain_missing_image
from zlayer.node.images.registry.credentials import Credential
from zlayer.node.images.shared_tasks import SharedReads, SharedTasks, in_thread
from zlayer.node.images.source_selection import (
    ImageLookup,
    Login,
    SourceSelector,
    exact_name,
    is_on_other_machine,
)
from zlayer.node.images.storage.layers import layer_ids
from zlayer.node.images.storage.leases import ImageLeases
from zlayer.node.images.storage.reader import ImageReader
from zlayer.node.images.storage.references import ReferenceIndex, ReferenceRecord, parse_key, reference_key
from zlayer.spec import Reference

log = logging.getLogger(__name__)


class ImageProvider:
    """The part of `Images` that loads stored images and pulls missing ones. The image folders must be open."""

    def __init__(
        self,
        root: Path,
        references: ReferenceIndex,
        reader: ImageReader,
        sources: SourceSelector,
        peers: Peers,
        puller: Puller,
        pulls: SharedTasks[tuple[object, ...], ReferenceRecord],
        leases: ImageLeases,
        clock: Clock,
        limits: ImageLimits,
        *,
        is_server: bool,
        find_on_other_servers: ImageLookup | None,
    ) -> None:
        self._root = root
        self._references = references
        self._reader = reader
        self._sources = sources
        self._peers = peers
        self._puller = puller
        self._pulls = pulls
        self._leases = leases
        self._clock = clock
        self._limits = limits
        self._is_server = is_server
        self._find_on_other_servers = find_on_other_servers
        self._reads = SharedReads()
        self._listeners: dict[str, list[OnProgress]] = {}

    async def ensure(
        self,
        reference: str,
        policy: PullPolicy,
        on_progress: OnProgress | None,
        credential: Login,
        holder: str,
        digest: str,
    ) -> StoredImage:
        """Return the image, as `Images.ensure` describes."""
        parsed, key = parse_key(reference)
        if digest and parsed.digest is None:
            return await self._ensure_exactly(parsed, key, digest, policy, on_progress, credential, holder)
        remote = await self._sources.find_uploaded(parsed, policy)
        if remote is None and parsed.digest is None and policy != "always":
            remote = await self._peers.newer_upload(key)
        if policy != "always" or remote is not None:
            image = await self._load_stored(key, holder, remote.digest if remote is not None else "")
            if image is not None:
                await self._approve(parsed, key, credential)
                return image
        if policy == "never" and remote is None:
            raise _not_stored_error(key)
        if remote is None and self._find_on_other_servers is not None and await is_on_other_machine(parsed):
            remote = await self._find_on_other_servers(reference, policy)
        return await self._pull_shared(parsed, key, on_progress, credential, holder, remote)

    async def pull_again(self, key: str, pinned: Reference) -> None:
        """Get the missing parts of a stored image, as `Images.pull_again` describes."""
        record = await in_thread(partial(self._references.get, key))
        async with self._sources.open(pinned, None) as source:
            await self._pulls.run(("again", key), partial(self._puller.pull, key, source, **_origin_fields(record)))

    async def _ensure_exactly(
        self,
        named: Reference,
        key: str,
        digest: str,
        policy: PullPolicy,
        on_progress: OnProgress | None,
        credential: Login,
        holder: str,
    ) -> StoredImage:
        """Like `ensure`, for an exact image. It is stored under `key`, or under NAME@DIGEST if `key` now means
        another image."""
        pinned = msgspec.structs.replace(named, digest=digest)
        keys = (key, reference_key(pinned))
        for stored_key in keys:
            image = await self._load_stored(stored_key, holder, digest)
            if image is not None:
                await self._approve(pinned, stored_key, credential)
                return image
        remote = await self._find_exact_on_server(pinned, keys, "never" if policy == "never" else "if_not_present")
        if policy == "never" and remote is None:
            raise _not_stored_error(keys[1])
        with explain_missing_image():
            return await self._pull_shared(pinned, key, on_progress, credential, holder, remote)

    async def _find_exact_on_server(
        self, pinned: Reference, keys: Sequence[str], policy: PullPolicy
    ) -> ServerImage | None:
        """Return on which node the image is, if users uploaded it to a server; None: its source has it."""
        for key in keys:
            uploaded = await self._peers.newer_upload(key)
            if uploaded is not None and uploaded.digest == pinned.digest:
                return uploaded
        if (remote := await self._sources.find_exact_uploaded(pinned, policy)) is not None:
            return remote
        if self._find_on_other_servers is not None and await is_on_other_machine(pinned):
            return await self._find_on_other_servers(exact_name(pinned), policy)
        return await self._peers.find_shipped(pinned)

    async def _approve(self, reference: Reference, key: str, credential: Login) -> None:
        """Check a stored image against the current image policy. Raises SignatureMissingError if the policy refuses
        it."""
        record = await self._reads.run(self._references.get, key)
        if record is not None and (now := await self._sources.approve(reference, record, credential)) != record:
            await in_thread(partial(self._references.amend, now))

    async def _pull_shared(
        self,
        reference: Reference,
        key: str,
        on_progress: OnProgress | None,
        credential: Login,
        holder: str,
        remote: ServerImage | None,
    ) -> StoredImage:
        """Pull the image. Concurrent calls for the same image share one pull."""
        if callable(credential):
            credential = await credential()
        if on_progress is not None:
            self._listeners.setdefault(key, []).append(on_progress)
        try:
            # Only calls with the same credential share a pull, so that a refused login fails no other caller.
            pull = partial(self._pull, reference, key, credential, remote)
            record, _ = await self._pulls.run(("asked", key, reference.digest, credential, remote), pull)
        finally:
            if on_progress is not None:
                self._listeners[key].remove(on_progress)
                if not self._listeners[key]:
                    del self._listeners[key]
        image = await self._load(record, holder)
        if image is None:
            raise ImageError(
                f"{key} was removed again", why="another command removed it during the pull", fix="try again"
            )
        return image

    async def _pull(
        self, reference: Reference, key: str, credential: Credential | None, remote: ServerImage | None
    ) -> ReferenceRecord:
        report, is_sent = partial(self._report, key), remote is not None
        is_pinned = reference.digest is not None and not key.endswith(reference.digest)
        sent_at = remote.sent_at if remote is not None else 0.0
        # The other servers keep a copy of an uploaded image, because the first server's disk may be lost.
        is_copy = is_sent and not (self._is_server and sent_at)
        with count_pull(key, self._root):
            async with self._sources.open(reference, credential, remote) as source:
                allow = self._sources.allow(reference, source)
                return await self._puller.pull(
                    key,
                    source,
                    report,
                    allow,
                    is_sent=is_sent,
                    sent_at=sent_at,
                    is_copy=is_copy,
                    is_pinned=is_pinned,
                )

    def _report(self, key: str, progress: PullProgress) -> None:
        for listener in self._listeners.get(key, ()):
            listener(progress)

    async def _load(self, record: ReferenceRecord, holder: str) -> StoredImage | None:
        """Load the image, and hold it if there is a holder; None: a part is missing now."""
        if holder:
            documents = await self._reads.run(self._reader.documents, record)
            if documents is None:
                return None
            _, diff_ids, manifest = documents
            blobs = [layer.digest for layer in manifest.layers]
            trees = [name for layer in layer_ids(diff_ids) for name in layer]
            await self._leases.take(holder, [record.digest, manifest.config.digest, *blobs, *trees])
        return await self._reads.run(self._reader.load, record)

    async def _load_stored(self, key: str, holder: str, digest: str) -> StoredImage | None:
        """Load the image if it is stored under `key`, and has `digest` if that is set. Lost layers are unpacked
        again from stored blobs."""
        record = await self._reads.run(self._references.get, key)
        if record is None or (digest and digest != record.resolved):
            return None
        image = await self._load(record, holder)
        if image is not None:
            # False: removed during the wait for the lease, so the next start would not find the image
            is_stored = await self._reads.run(self._note_use, key)
            return image if is_stored else None
        if not await in_thread(partial(self._reader.has_blobs, record)):
            return None
        source = StoredSource(self._root, record, self._limits)
        try:
            pull = partial(self._puller.pull, key, source, with_blobs=False, **_origin_fields(record))
            await self._pulls.run(("stored", key), pull)
        except ImageError as exc:
            log.warning("stored image is damaged", extra={"reference": key, "error": str(exc)})
            return None
        return await self._load(record, holder)

    def _note_use(self, key: str) -> bool:
        return self._references.touch(key, self._clock.now())


def _not_stored_error(key: str) -> ImageNotStoredError:
    return ImageNotStoredError(
        f"{key} is not stored on this node",
        why="pull_policy is never",
        fix=f"zlayer deploy with pull_policy if_not_present, or put {key} on the node first",
    )


def _origin_fields(record: ReferenceRecord | None) -> dict[str, Any]:
    """Return the fields of a record that stay the same when its image is unpacked or pulled again."""
    names = ("is_sent", "sent_at", "is_copy", "is_pinned", "awaits_deploy")
    return {name: getattr(record, name) for name in names} if record is not None else {}
