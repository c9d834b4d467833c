"""Which stored content a caller may use who has access to some deployments only: blobs that such a caller sent, and
content of these deployments' images.

Digests are not secret. So a manifest or config that names a digest is no proof that its sender has the content; without
these checks, it would give access to layers of other deployments. All methods except `note_sent` block on the disk.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import ImageNotFoundError, ManifestInvalidError
from zlayer.node.images.documents import Index, parse_document
from zlayer.node.images.indexes import MAX_DOCUMENTS
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.layers import LayerStore
from zlayer.node.images.storage.reader import ImageReader
from zlayer.node.images.storage.references import ReferenceIndex, parse_key
from zlayer.spec import Reference

_READ_BYTES = 1 << 20


class UploadScope(NamedTuple):
    """The images that a caller may read."""

    deployments: tuple[str, ...]  # the names that the caller is limited to, in lower case; empty: no limit
    may_read_mounts: bool  # False for a caller that may deploy only previews, which do not get all mounted files

    def may_read(self, reference: Reference) -> bool:
        """Return whether the caller may use the content of this image."""
        is_own = not self.deployments or reference.deployment in self.deployments
        return is_own and (self.may_read_mounts or not is_mount(reference))


def is_mount(reference: Reference) -> bool:
    """Return whether the image has the files of a project's mounted path."""
    return reference.repository.startswith(f"{reference.deployment}/files/")


class _OwnContent(msgspec.Struct, frozen=True):
    """The content of some deployments' images."""

    digests: frozenset[str]
    layers: frozenset[tuple[str, str]]  # diff id, and digest of the blob that unpacks to it


class LimitedUploads:
    """Remembers in memory what limited callers sent. After a restart, they have to send it again."""

    def __init__(
        self,
        content: ContentStore,
        layers: LayerStore,
        references: ReferenceIndex,
        reader: ImageReader,
        clock: Clock,
        limits: ImageLimits,
    ) -> None:
        self._content = content
        self._layers = layers
        self._references = references
        self._reader = reader
        self._clock = clock
        self._limits = limits
        self._sent: dict[tuple[UploadScope, str], float] = {}  # by caller and digest: Unix time

    def note_sent(self, scope: UploadScope, digest: str) -> None:
        """Record that a caller sent the whole blob."""
        now = self._clock.now()
        earliest = now - self._limits.upload_lease_s
        self._sent = {key: at for key, at in self._sent.items() if at > earliest}
        self._sent[scope, digest] = now

    def may_use(self, scope: UploadScope, digest: str) -> bool:
        """Return whether the caller sent the blob, or an image of the caller's deployments has it."""
        return (scope, digest) in self._sent or digest in self._own_content(scope).digests

    def select_usable(self, scope: UploadScope, digests: Iterable[str]) -> set[str]:
        """Return the blobs for which `may_use` is true."""
        own = self._own_content(scope).digests
        return {digest for digest in digests if digest in own or (scope, digest) in self._sent}

    def check_manifest(self, scope: UploadScope, digest: str) -> None:
        """Raise ImageNotFoundError unless the caller may use the manifest or index and everything that it names."""
        own, pending, checked = self._own_content(scope).digests, [digest], set[str]()
        while pending:
            document_digest = pending.pop()
            if document_digest in checked:
                continue
            checked.add(document_digest)
            if len(checked) > MAX_DOCUMENTS:
                raise ManifestInvalidError(f"{digest} names more than {MAX_DOCUMENTS} manifests")
            self._require(scope, own, (document_digest,))
            body = self._content.read(document_digest, max_bytes=self._limits.max_manifest_bytes)
            if body is None:
                raise _not_sent(document_digest)
            document = parse_document(body, document_digest)
            if isinstance(document, Index):
                pending += [entry.digest for entry in document.manifests]
            else:
                self._require(scope, own, (document.config.digest, *(layer.digest for layer in document.layers)))

    def check_layer(self, scope: UploadScope, diff_id: str, blob: str) -> None:
        """Raise DigestMismatchError unless the blob unpacks to the layer with this diff id, which is stored already."""
        if (diff_id, blob) in self._own_content(scope).layers:
            return
        unpacked = self._layers.begin(diff_id, alone=True)
        try:
            with self._content.open(blob) as file:
                while piece := file.read(_READ_BYTES):
                    unpacked.feed(piece)
            unpacked.end()
        except FileNotFoundError:
            raise _not_sent(blob) from None
        finally:
            unpacked.close()

    def _require(self, scope: UploadScope, own: frozenset[str], digests: Iterable[str]) -> None:
        for digest in digests:
            if digest not in own and (scope, digest) not in self._sent:
                raise _not_sent(digest)

    def _own_content(self, scope: UploadScope) -> _OwnContent:
        digests, layers = set[str](), set[tuple[str, str]]()
        for record in self._references.list():
            if not scope.may_read(parse_key(record.reference)[0]):
                continue
            digests |= {record.digest, record.resolved}
            documents = self._reader.documents(record)
            if documents is not None:
                _, diff_ids, manifest = documents
                blobs = [layer.digest for layer in manifest.layers]
                digests.update((manifest.config.digest, *blobs))
                layers.update(zip(diff_ids, blobs, strict=True))
        return _OwnContent(frozenset(digests), frozenset(layers))


def _not_sent(digest: str) -> ImageNotFoundError:
    """Return the same error for a blob that is not stored and for one of other deployments."""
    return ImageNotFoundError(f"blob {digest} was not sent", fix="push the image again")
