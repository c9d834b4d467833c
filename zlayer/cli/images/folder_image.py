"""Makes the image of a static site from a folder, without a builder.

The same files give the same image on every machine: names are sorted, and there are no times or owners. The layers
are never stored. They are produced once for their digests, and again when they are sent.
"""

import hashlib
import io
import json
import os
import stat
import tarfile
import unicodedata
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from zlayer.cli.images.local_images import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, Blob, LocalImage, join_platforms
from zlayer.errors import InvalidError
from zlayer.model.edge.static import SITE_PATH

_ARCHITECTURES = ("amd64", "arm64")
_NOBODY = "65534:65534"
_OWN_LAYER_BYTES = 8 << 20  # a larger file has its own layer, so that it is sent only when it has changed
_MAX_OWN_LAYERS = 40
_SHARED_LAYERS = 16  # for the other files, by a hash of their names: a changed page makes one layer new
_ONE_LAYER_BYTES = 1 << 20  # below this size, more layers would cost more time than they save
_READ_BYTES = 1 << 20


class SiteEntry(msgspec.Struct, frozen=True):
    """A file or link of a site."""

    name: str  # relative to the site's folder
    size_bytes: int = 0
    link: str = ""  # the target, relative to the link's folder; empty: the entry is a file
    content: bytes | None = None  # of a file that is not in the folder


def list_site(
    folder: Path,
    left_out: Collection[Path] = (),
    included: Collection[str] = (),
    note_hidden: Callable[[str], None] = lambda _: None,
) -> list[SiteEntry]:
    """Return the files and links to publish, sorted. `left_out`: files that are no part of the site.

    Names with a dot at their start are left out and passed to `note_hidden`, except /.well-known and the paths in
    `included`. Raises InvalidError.
    """
    root, omitted = folder.resolve(), {str(path.resolve()) for path in left_out}
    entries: list[SiteEntry] = []
    pending, shown = [""], {".well-known", *(path.strip("/") for path in included)}
    try:
        while pending:
            parent = pending.pop()
            with os.scandir(root / parent) as found:
                children = {child.name: child for child in found}
            for own_name, child in children.items():
                name = f"{parent}{own_name}"
                if child.path in omitted:
                    continue
                if own_name.startswith(".") and name not in shown:
                    note_hidden(name)
                    continue
                if child.is_dir(follow_symlinks=False):
                    pending.append(f"{name}/")
                else:
                    entries.append(_read_entry(root, name, child.stat(follow_symlinks=False), shown))
                # macOS may store é as two characters, and finds it by either form. Links in pages have one.
                if (composed := unicodedata.normalize("NFC", own_name)) not in children:
                    entries.append(SiteEntry(f"{parent}{composed}", link=own_name))
    except OSError as exc:
        raise _unreadable(exc) from exc
    return sorted(entries, key=lambda entry: entry.name)


def make_image(folder: Path, entries: Sequence[SiteEntry]) -> LocalImage:
    """Return the image for all processors. It reads the files again when it is sent. Raises InvalidError."""
    by_size = sorted(entries, key=lambda entry: -entry.size_bytes)[:_MAX_OWN_LAYERS]
    large = {entry for entry in by_size if entry.size_bytes > _OWN_LAYER_BYTES}
    groups = [[entry] for entry in entries if entry in large]
    groups += _spread([entry for entry in entries if entry not in large])
    return join_layers([make_blob(partial(_write_archive, folder, [*_with_headers(group)])) for group in groups])


def join_layers(layers: Sequence[Blob]) -> LocalImage:
    """Return an image of uncompressed layers without programs, for all processors."""
    return join_platforms({f"linux/{name}": _for_processor(name, layers) for name in _ARCHITECTURES})


def _spread(entries: Sequence[SiteEntry]) -> list[list[SiteEntry]]:
    if sum(entry.size_bytes + tarfile.BLOCKSIZE for entry in entries) <= _ONE_LAYER_BYTES:
        return [[*entries]]
    groups: list[list[SiteEntry]] = [[] for _ in range(_SHARED_LAYERS)]
    for entry in entries:
        groups[zlib.crc32(os.fsencode(entry.name)) % _SHARED_LAYERS].append(entry)
    return [group for group in groups if group]


def _is_hidden(name: str, shown: Collection[str]) -> bool:
    parts = name.split("/")
    return any(part.startswith(".") and "/".join(parts[:count]) not in shown for count, part in enumerate(parts, 1))


def _read_entry(root: Path, name: str, status: os.stat_result, shown: Collection[str]) -> SiteEntry:
    if stat.S_ISREG(status.st_mode):
        return SiteEntry(name, status.st_size)
    path = root / name
    if not stat.S_ISLNK(status.st_mode):
        raise InvalidError(f"{path} cannot be published", why="it is a socket, pipe or device", fix="remove it")
    target = Path(os.path.realpath(path))
    if not target.exists():
        why, fix = f"it leads to {path.readlink()}, which does not exist", "remove the link"
    elif not target.is_relative_to(root) or (target != root and _is_hidden(target.relative_to(root).as_posix(), shown)):
        why, fix = f"it leads to {target}, which is no part of the site", "replace the link by a copy (cp -RL)"
    else:
        return SiteEntry(name, link=os.path.relpath(target, path.parent))
    raise InvalidError(f"the link {path} cannot be published", why=why, fix=fix)


def _unreadable(exc: OSError) -> InvalidError:
    return InvalidError(f"cannot read {exc.filename}", why=exc.strerror or str(exc), fix="correct it, or remove it")


def make_blob(write: Callable[[], Iterator[bytes]]) -> Blob:
    """Return the blob whose pieces `write` yields: now for the digest, and again when the blob is sent."""
    digest, size_bytes = hashlib.sha256(), 0
    for piece in write():
        digest.update(piece)
        size_bytes += len(piece)

    def open_layer() -> BinaryIO:
        return io.BufferedReader(_PieceReader(write()), _READ_BYTES)

    return Blob(f"sha256:{digest.hexdigest()}", size_bytes, open_layer)


def _with_headers(entries: Sequence[SiteEntry]) -> Iterator[tuple[bytes, SiteEntry]]:
    """Yield each entry with its tar header, after those of its new folders."""
    folders: set[str] = set()
    for entry in entries:
        parts, headers = f"{SITE_PATH[1:]}/{entry.name}".split("/"), b""
        for count in range(1, len(parts)):
            if (parent := "/".join(parts[:count])) not in folders:
                folders.add(parent)
                headers += _header(parent, tarfile.DIRTYPE, SiteEntry(parent))
        yield headers + _header("/".join(parts), tarfile.SYMTYPE if entry.link else tarfile.REGTYPE, entry), entry


def _header(name: str, kind: bytes, entry: SiteEntry) -> bytes:
    info = tarfile.TarInfo(name)
    info.type, info.size, info.linkname = kind, entry.size_bytes, entry.link
    info.mode = 0o644 if kind == tarfile.REGTYPE else 0o755
    return info.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape")


def _write_archive(folder: Path, members: Sequence[tuple[bytes, SiteEntry]]) -> Iterator[bytes]:
    for header, entry in members:
        yield header
        if entry.size_bytes:
            yield from [entry.content] if entry.content else read_file(folder / entry.name, entry.size_bytes)
            yield bytes(-entry.size_bytes % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def read_file(path: Path, size_bytes: int) -> Iterator[bytes]:
    """Yield the pieces of a file that must have this size. Raises InvalidError."""
    try:
        with path.open("rb", buffering=0) as file:
            while size_bytes > 0 and (piece := file.read(min(size_bytes, _READ_BYTES))):
                size_bytes -= len(piece)
                yield piece
            if size_bytes > 0 or file.read(1):
                raise InvalidError(
                    f"{path} has changed while it was read", fix="let the program that writes it finish first"
                )
    except OSError as exc:
        raise _unreadable(exc) from exc


class _PieceReader(io.RawIOBase):
    """A file whose content an iterator yields."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count


def _for_processor(architecture: str, layers: Sequence[Blob]) -> LocalImage:
    digests = [layer.digest for layer in layers]
    config = _json_blob(
        {
            "architecture": architecture,
            "os": "linux",
            "config": {"User": _NOBODY},
            "rootfs": {"type": "layers", "diff_ids": digests},
        }
    )
    manifest = _json_blob(
        {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": _descriptor(OCI_CONFIG, config),
            "layers": [_descriptor(OCI_LAYER, layer) for layer in layers],
        }
    )
    return LocalImage(manifest, (config, *layers), (), frozenset(digests))


def _json_blob(value: object) -> Blob:
    body = json.dumps(value, sort_keys=True).encode()
    return Blob(f"sha256:{hashlib.sha256(body).hexdigest()}", len(body), partial(io.BytesIO, body))


def _descriptor(kind: str, blob: Blob) -> dict[str, object]:
    return {"mediaType": kind, "digest": blob.digest, "size": blob.size_bytes}
