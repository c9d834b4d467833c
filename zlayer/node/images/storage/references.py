"""The references that this node stores: one small file for each, replaced atomically, and named by a hash of the
reference's key."""

import builtins
import hashlib
import logging
import os
import re
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder, read_small_file, remove_quietly, sync_folder, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.errors import InvalidError
from zlayer.node.images.documents import Digest
from zlayer.node.images.storage import temporary
from zlayer.spec import Reference, parse_reference

log = logging.getLogger(__name__)

USE_STEP_S = 60.0

_NAME = re.compile(rb'"reference":"([^"]+)"')
_PINNED_LAYOUT = re.compile(r"(oci(?:-archive)?:.+)@(sha256:[0-9a-f]{64})")


class ReferenceRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The image that a reference named when it was last pulled."""

    reference: str  # normalized reference, from `reference_key`
    digest: Digest  # digest of the manifest for this machine's platform
    resolved: Digest  # digest of what the reference itself names: an index, or the same manifest
    platform: str
    pulled_at: float  # Unix seconds
    size_bytes: int = 0  # size of the compressed layers
    approved_by: str = ""  # fingerprint of the rule and keys of the image policy that allowed the image; empty: no rule
    is_sent: bool = False  # uploaded through the API; maybe no registry has the image
    sent_at: float = 0.0  # Unix time of the upload to the first server; 0: see `pulled_at`
    is_copy: bool = False  # this node pulled the uploaded image from a server, which can send it again
    is_pinned: bool = False  # pulled by the digest in a revision: the tag may have named another image by then
    awaits_deploy: bool = False  # uploaded, and not needed by any service since
    # Unix time of the last use, accurate to a minute; stored as the file's modification time, so that a use costs no
    # write
    used_at: float = 0.0
    version: int = 1

    @property
    def is_uploaded_here(self) -> bool:
        """Whether users uploaded the image, and other nodes get it from here. Maybe no registry has it."""
        return self.is_sent and not self.is_copy

    @property
    def has_lost_name(self) -> bool:
        """Whether the image is stored by its digest alone, because its name means another image now."""
        return self.reference.endswith(self.resolved)

    @property
    def since(self) -> float:
        """Since when the name means this image, in Unix seconds: since the upload to a server, else since the pull;
        0: unknown."""
        return self.sent_at or (0.0 if self.is_pinned else self.pulled_at)


REFERENCE = FileFormat(ReferenceRecord)


def reference_key(reference: Reference) -> str:
    """Return the normalized form of a reference, which is used for every lookup. Defaults are filled in. For an
    image in a registry, a digest replaces the tag."""
    if reference.is_local:
        path = Path(reference.path)
        if not path.is_absolute():
            raise InvalidError(
                f"{reference} is a relative path", why="a node has no current folder", fix="write the absolute path"
            )
        tag = f":{reference.tag}" if reference.tag else ""
        digest = f"@{reference.digest}" if reference.digest else ""
        return f"{reference.kind}:{path}{tag}{digest}"
    separator = "@" if reference.digest else ":"
    return f"{reference.registry}/{reference.repository}{separator}{reference.wanted}"


def parse_key(text: str) -> tuple[Reference, str]:
    """Parse a reference as users write it. Return it with its key. Raises ReferenceInvalidError, InvalidError.

    Keys of layouts may end in a digest, which deployment files cannot contain: `oci:/srv/shop:v1@sha256:…`.
    """
    pinned = _PINNED_LAYOUT.fullmatch(text)
    reference = parse_reference(pinned[1] if pinned else text)
    if pinned:
        reference = msgspec.structs.replace(reference, digest=pinned[2])
    return reference, reference_key(reference)


class ReferenceIndex:
    """Stores the records in one folder. All methods block on the disk: call them in a thread."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._writing = threading.Lock()

    def prepare(self) -> None:
        """Create the folder, and delete temporary files of dead processes."""
        make_folder(self._folder)
        temporary.sweep(self._folder)

    def get(self, key: str) -> ReferenceRecord | None:
        """Return the record, or None. A damaged file is logged and counts as missing: the next pull replaces it.

        Raises FormatTooNewError.
        """
        return self._read(self._path(key))

    def put(self, record: ReferenceRecord) -> ReferenceRecord:
        """Store the record, and return it as stored.

        If the name meant another image before, that image stays stored as NAME@DIGEST, because revisions may refer to
        it. A pinned image never takes the name of an image that is not pinned: it is stored as NAME@DIGEST itself.
        """
        with self._writing:
            previous = self._read(self._path(record.reference))
            if previous is not None and previous.resolved != record.resolved:
                if record.is_pinned and not previous.is_pinned:
                    record = _named_by_digest(record)
                else:
                    self._store_unless_uploaded(_named_by_digest(previous))
            self._write(record)
        return record

    def amend(self, record: ReferenceRecord) -> None:
        """Replace the record, unless the name was removed, or was pulled or uploaded again. Does not count as a use."""
        with self._writing:
            stored = self._read(self._path(record.reference))
            if stored is not None and (stored.resolved, stored.pulled_at) == (record.resolved, record.pulled_at):
                self._write(record)
                os.utime(self._path(record.reference), (stored.used_at, stored.used_at))

    def _store_unless_uploaded(self, record: ReferenceRecord) -> None:
        """Store the record with its time of last use, unless the same image is already stored there as an uploaded
        one."""
        stored = self._read(self._path(record.reference))
        if stored is None or not stored.is_uploaded_here:
            self._write(record)
            os.utime(self._path(record.reference), (record.used_at, record.used_at))

    def _write(self, record: ReferenceRecord) -> None:
        write_atomically(self._path(record.reference), msgspec.json.encode(record))

    def touch(self, key: str, now: float) -> bool:
        """Record a use. Return False if the reference is not stored any more. Costs only a stat(2) if the last recorded
        use is less than a minute ago."""
        path = self._path(key)
        try:
            if now - path.stat().st_mtime >= USE_STEP_S:
                os.utime(path, (now, now))
        except FileNotFoundError:
            return False
        return True

    def remove(self, key: str) -> bool:
        """Remove the reference. Return False if it was not stored."""
        path = self._path(key)
        with self._writing:  # else a concurrent `amend` writes the record again
            if not path.exists():
                return False
            remove_quietly(path)
        sync_folder(self._folder)
        return True

    def list(self) -> builtins.list[ReferenceRecord]:
        """Return all records, sorted by key."""
        records = [self._read(path) for path in self._files()]
        return sorted((record for record in records if record is not None), key=lambda record: record.reference)

    def resolved_digest(self, reference: Reference, manifest: str) -> str:
        """Return the digest that the reference had when it named this manifest; empty: no such image is stored."""
        for record in self.list():
            pinned = msgspec.structs.replace(reference, digest=record.resolved)
            if record.digest == manifest and record.reference in (reference_key(reference), reference_key(pinned)):
                return record.resolved
        return ""

    def damaged(self) -> dict[str, str]:
        """Return the error of each damaged record, by its reference, or by its file if the reference is unreadable,
        too."""
        errors = {}
        for path in self._files():
            try:
                self._decode(path, body := path.read_bytes())
            except FileNotFoundError:
                continue  # the reference was removed meanwhile
            except ValueError as exc:
                name = _NAME.search(body)
                key = "" if name is None else name[1].decode(errors="replace")
                errors[key if self._path(key) == path else str(path)] = str(exc)
        return errors

    def _files(self) -> Iterator[Path]:
        return (path for path in self._folder.glob("*.json") if not path.name.startswith("."))

    def _path(self, key: str) -> Path:
        return self._folder / f"{hashlib.sha256(key.encode()).hexdigest()}.json"

    def _read(self, path: Path) -> ReferenceRecord | None:
        try:
            record, used_at = self._decode(path, read_small_file(path)), path.stat().st_mtime
        except FileNotFoundError:
            return None
        except ValueError as exc:
            log.warning("image reference unreadable", extra={"path": str(path), "error": str(exc)})
            return None
        return msgspec.structs.replace(record, used_at=max(record.pulled_at, used_at))

    def _decode(self, path: Path, body: bytes) -> ReferenceRecord:
        """Raises ValueError for a damaged file, FormatTooNewError."""
        record = REFERENCE.decode_file(body, path)
        if self._path(record.reference) != path:
            raise ValueError(f"it belongs to {record.reference}")
        return record


def _named_by_digest(record: ReferenceRecord) -> ReferenceRecord:
    """Return the record under the name NAME@DIGEST."""
    reference, _ = parse_key(record.reference)
    pinned = msgspec.structs.replace(reference, digest=record.resolved)
    return msgspec.structs.replace(record, reference=reference_key(pinned))
