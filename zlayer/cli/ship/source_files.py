"""Sends the paths of a project that its services mount (`source`), each as an image.

The image's tag is a hash of names, content and modes, so equal files deploy nothing, from any machine. The user's cache
lists what was sent last. With that list, an image is the last one plus a layer with the changed files. An
environment gets its own version of a file where there is one: `settings.ini.staging` as `settings.ini`. A preview gets
only those and the files of git.

A node removes only files of git from a volume. So a last layer lists them, and the tag of a writable folder also
depends on which of its files git tracks.

A sender who lacks all files of the running image that git ignores, as a fresh clone does, keeps them.
"""

import contextlib
import hashlib
import os
import re
import shlex
import socket
import stat
import tarfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path, PurePosixPath
from typing import BinaryIO, NamedTuple

import msgspec

from zlayer.base.files import decode_text, write_atomically
from zlayer.base.units import format_size
from zlayer.cli.images.folder_image import join_layers, make_blob, read_file
from zlayer.cli.images.local_images import Blob
from zlayer.cli.images.push import CONTENT_PATH, send_image
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.output import printable
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.kept_files import KeptFiles, KeptLayers, is_own_update, select_lacking
from zlayer.cli.ship.known_layers import cache_file
from zlayer.cli.ship.tracked_files import TrackedFiles, is_utf8, list_parents
from zlayer.cli.spec.files import read_if_exists
from zlayer.client.api_client import ApiClient
from zlayer.errors import InvalidError
from zlayer.model.deployment import SENT_PATH, SENT_TRACKED, Deployment
from zlayer.model.origins import SentPath, short_hash
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.volumes import list_some
from zlayer.spec.reference import BUILT_REGISTRY

IGNORE_FILE = ".zlayerignore"
LARGE_BYTES = 100 << 20
_SEARCHED_BYTES = 1 << 20
_MAX_LAYERS = 32  # then all files are sent again: a node searches each layer for each file
_WHITEOUT = ".wh."  # starts the name of a removed file in a layer (OCI image specification, layer.md)
_LITTER = re.compile(r"(?:^|/)(?:\.DS_Store|Thumbs\.db|__pycache__/.*)$")  # ignored files that any checkout may get
_LEAVE_OUT = f"write it into {IGNORE_FILE}, so that it is not sent"


class _File(NamedTuple):
    """A file, folder or link."""

    mode: int  # with its type
    owner: tuple[int, int]
    size_bytes: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    content: str = ""  # a hash, or the link's target
    suffix: str = ""  # of the environment's own file, which is read in its place

    @property
    def identity(self) -> tuple[object, ...]:
        """What the tag depends on. The sender's own user is another number on each machine."""
        return self.mode, self.content, None if self.is_own else self.owner

    @property
    def is_own(self) -> bool:
        return self.owner[0] == getattr(os, "getuid", int)()


class _Sent(msgspec.Struct, frozen=True):
    """A file of the cache."""

    files: dict[str, _File] = {}
    layers: list[tuple[str, int]] = []  # digest and size


class SourceFiles:
    """The mounted paths of a deployment. `names`: those of their images by `source`; empty: it has no files here.

    `kept`: the paths of which the server keeps files. `records`: for `Origins.paths`. `foreign_databases`: local
    ones that would replace those of another sender.
    """

    def __init__(
        self, deployment: Deployment, folder: Path, dialog: Dialog = ASKING, running: KeptFiles | None = None
    ) -> None:
        """Read the paths, which start at `folder`. Raises InvalidError, ApiError."""
        self._mounts = [one for service in deployment.services.values() for one in service.volumes if one.source]
        self._written = {volume.source or "" for volume in self._mounts if volume.name or not volume.read_only}
        self._deployment, self._folder, self._dialog, self._running = deployment, folder, dialog, running
        self._ignored = _read_ignored(folder)
        self.names: dict[str, str] = {}
        self.kept: list[str] = []
        self.foreign_databases: list[str] = []
        self.records: dict[str, SentPath] = {}
        self._paths: dict[str, tuple[Path, dict[str, _File]]] = {}
        self._tracked: dict[str, TrackedFiles] = {}
        self._bases: dict[str, KeptLayers] = {}
        # The images of previews must not build on layers with the files that previews do not get
        self._key = deployment.grantee if deployment.branch else deployment.base.lower() or deployment.key
        sources = sorted({volume.source or "" for volume in self._mounts})
        for source in sources:
            try:
                path = _find_path(folder, source, dialog, is_written=source in self._written)
                image = "" if path is None else self._read(source, path, sources)
            except OSError as exc:
                why = exc.strerror or str(exc)
                raise InvalidError(f"cannot read {exc.filename}", where=source, why=why, fix=_LEAVE_OUT) from exc
            if image or not self._names_image(source):
                self.names[source] = image

    def _names_image(self, source: str) -> bool:
        """A stored file that was read back names its images, and its folder is not the project's."""
        return any(one.image for one in self._mounts if one.source == source)

    def _read(self, source: str, path: Path, sources: Sequence[str]) -> str:
        """Return the name of a path's image; empty: it needs none."""
        files = _list_files(path, source, self._ignored, _suffix_of(self._deployment))
        tracked = self._tracked[source] = TrackedFiles(self._folder, path)
        if self._deployment.branch and files:
            files = _select_for_preview(files, source, tracked.list_checkout(), self._written, self._dialog)
        elif suffix := _suffix_of(self._deployment):
            _warn_of_shared(files, source, tracked, suffix, self._dialog)
        _add_hashes(files, path, self._read_cache(path).files, source, self._dialog)
        if self._running is not None and self._running.find_image(source):
            _drop_empty_dotenv(files, source, tracked)
            for name in sorted(self._find_incomplete(source, self._running) & files.keys()):
                own = f"{PurePosixPath(source, name)}{files.pop(name).suffix}"
                self._dialog.say(f"kept      the server's mounted copy of {own}: yours lacks a secret")
        inner = [one for one in sources if one.startswith(f"{source}/")]
        record, is_plain = _describe_path(files, tracked, self._folder, inner)
        checkout = record.checkout
        _add_mount_points(files, source, inner, is_read=all(v.read_only for v in self._mounts if v.source == source))
        if self._running is not None and self._running.find_image(source) and not self._names_image(source):
            record = self._keep(source, files, record, self._running, is_plain=is_plain)
        if not record.image and (source in self._bases or not _is_empty(files)):
            files = files or {"": _new_folder()}
            record = msgspec.structs.replace(record, image=self._name_image(source, files))
        if self._running is not None and source in self._written:
            databases = self._compare_databases(source, path, files, checkout, self._running)
            record = msgspec.structs.replace(record, databases=databases)
        if record.image:
            self.records[source], self._paths[source] = record, (path, files)
        return record.image

    def _find_incomplete(self, source: str, running: KeptFiles) -> set[str]:
        """Return the files of a path that lack a secret here, as far as the server can keep its own."""
        paths = (path for path in map(PurePosixPath, running.incomplete) if path.is_relative_to(source))
        names, tracked = {"/".join(path.relative_to(source).parts) for path in paths}, self._tracked[source]
        return tracked.find_ignored(names) if tracked.has_git else names & {""}

    def _compare_databases(
        self, source: str, top: Path, files: Mapping[str, _File], checkout: str, running: KeptFiles
    ) -> dict[str, tuple[str, str]]:
        """Return `SentPath.databases`, and note the foreign ones."""
        known = dict(running.find_databases(source))
        for name in sorted(
            self._tracked[source].find_ignored(one for one in files if _is_sqlite(top, one, files[one]))
        ):
            key, own = short_hash(name), (short_hash(files[name].content), checkout)
            content, sender = known.setdefault(key, own)
            if content != own[0]:
                known[key] = own
                self.foreign_databases += [str(PurePosixPath(source, name))] * (sender != checkout)
        return known

    def _keep(
        self, source: str, files: Mapping[str, _File], own: SentPath, running: KeptFiles, *, is_plain: bool
    ) -> SentPath:
        """Return the record of the path, with the running image if that has all that the sender has. Otherwise note
        the layers with the files that the sender lacks."""
        last, tracked = running.find_record(source), self._tracked[source]
        lacks = not own.ignored and (last is None or bool(last.ignored))
        if last is not None and is_plain and (lacks or last.checkout != own.checkout):
            has_nothing_new = own.ignored in ("", last.ignored) and own.empty_folders in ("", last.empty_folders)
            if has_nothing_new and own.source == last.source:
                self.kept += [source] * lacks
                return last
        leaves = {name for name, file in files.items() if not stat.S_ISDIR(file.mode)}
        if "" in leaves or _is_excluded(self._ignored, source, ""):
            return own
        local = tracked.find_ignored(one for one in leaves if not _LITTER.search(one)) if own.ignored else set()
        added = set(last.added or ()) if last is not None else set()
        may_lack = (last is None or last.ignored not in ("", own.ignored)) and not is_own_update(last, own, local)
        incomplete = self._find_incomplete(source, running)

        def select(names: Iterable[str]) -> set[str]:
            possible = (one for one in names if leaves.isdisjoint(list_parents([one])))
            wanted = (one for one in possible if not (_is_excluded(self._ignored, source, one) or _LITTER.search(one)))
            found = tracked.find_ignored(wanted)
            lacking = select_lacking(found, local, added) if may_lack else set()
            return (lacking | (found & incomplete)) - files.keys()

        if not tracked.has_git:
            is_whole = not files
        elif not running.can_list:  # an older server keeps all or nothing
            is_whole = lacks and all(name.startswith(".git") for name in leaves) and bool(select(["", "any"]))
        elif (may_lack or incomplete) and (base := running.find_layers(source, select)) is not None:
            is_whole, self._bases[source] = base.is_whole and not leaves, base
        else:
            return own
        if not is_whole and source not in self._bases:
            return own
        self.kept.append(source)
        image, ignored = running.find_image(source) * is_whole, last.ignored if last is not None else "unknown"
        if local and (base := self._bases.get(source)) is not None:
            ignored = short_hash(own.ignored, [layer.digest for layer in base.layers])
            added = added.intersection(map(short_hash, base.names)).union(map(short_hash, local))
        return msgspec.structs.replace(own, image=image, ignored=ignored, added=tuple(sorted(added)))

    def _name_image(self, source: str, files: Mapping[str, _File]) -> str:
        tag = hashlib.sha256()
        for name in sorted(files):
            tag.update(msgspec.json.encode((name, files[name].identity)))
        if any(map(PurePosixPath(source).is_relative_to, self._written)):  # the volume learns of a `git add`
            tag.update("\0".join(sorted(self._tracked[source].names & files.keys())).encode())
        if (base := self._bases.get(source)) is not None:
            tag.update(msgspec.json.encode(([layer.digest for layer in base.layers], sorted(base.names))))
        label = "-".join(re.findall("[a-z0-9]+", source.lower()))[-60:].strip("-") or "project"
        return f"{BUILT_REGISTRY}/{self._deployment.key}/files/{label}:{tag.hexdigest()[:24]}"

    def send(self, client: ApiClient, unsent: Collection[str]) -> None:
        """Send the images that the node lacks. Raises InvalidError, ApiError."""
        for source, (path, own) in self._paths.items():
            last, files = self._read_cache(path), own
            if self.names[source] not in unsent:
                if not last.layers or not _find_changed(last.files, files):
                    self._write_cache(path, _Sent(files, last.layers))  # the next run reuses the hashes
                continue
            if source in self._bases:
                last, files = _stack_on(self._bases[source], own)
            elif source in self.kept:
                raise InvalidError(f"no server has the files of {source}", fix="deploy from a machine that has them")
            elif not (
                0 < len(last.layers) < _MAX_LAYERS
                and all(client.exists(f"{CONTENT_PATH}/{digest}") for digest, _ in last.layers)
            ):
                last = _Sent()
            changed = _find_changed(last.files, files)
            layers = [Blob(digest, size_bytes, _refuse_to_open) for digest, size_bytes in last.layers]
            layers += [make_blob(partial(_write_layer, path, files, changed))] if changed else []
            tracked = self._tracked[source].describe(files) if stat.S_ISDIR(files[""].mode) else None
            of_git = [] if tracked is None else [make_blob(partial(_write_tracked, tracked))]
            with StatusLine() as line:
                sent = send_image(client, join_layers(layers + of_git), self.names[source], line)
            if source not in self._bases:
                self._write_cache(path, _Sent(files, [(layer.digest, layer.size_bytes) for layer in layers]))
            total = sum(not stat.S_ISDIR(file.mode) for file in files.values())
            count = sum(name in files and not stat.S_ISDIR(files[name].mode) for name in changed)
            amount = f"{count} of {total} file{'s' * (total != 1)}; {format_size(sent.sent_bytes)} transferred"
            self._dialog.say(f"sent      {source}  {amount}")

    def _read_cache(self, path: Path) -> _Sent:
        try:
            return msgspec.json.decode(cache_file(f"{self._key} {path}").read_bytes(), type=_Sent)
        except (OSError, ValueError, RuntimeError):
            return _Sent()

    def _write_cache(self, path: Path, sent: _Sent) -> None:
        with contextlib.suppress(OSError, RuntimeError):
            file = cache_file(f"{self._key} {path}")
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, msgspec.json.encode(sent), is_durable=False)


def find_sent_text(deployment: Deployment, folder: Path, texts: Collection[str]) -> tuple[str, str] | None:
    """Return a mounted file that contains one of the texts, and that text. Large files are no configuration."""
    sources = {volume.source for service in deployment.services.values() for volume in service.volumes}
    for source in sorted(filter(None, sources)) if texts else ():
        top = Path(os.path.realpath(folder / source))
        if not top.is_relative_to(os.path.realpath(folder)):
            continue
        with contextlib.suppress(OSError):  # `SourceFiles` reports it
            for name, file in _list_files(top, source, _read_ignored(folder), _suffix_of(deployment)).items():
                content = _place_of(top, name, file).read_bytes() if 0 < file.size_bytes <= _SEARCHED_BYTES else b""
                if found := next((text for text in texts if text.encode() in content), None):
                    return str(PurePosixPath(source, name)), found
    return None


def _describe_path(
    files: Mapping[str, _File], tracked: TrackedFiles, folder: Path, inner: Sequence[str]
) -> tuple[SentPath, bool]:
    """Return the record of a path without its image, and whether modes and owners are those of a new checkout.

    `inner`: the mounted paths inside it.
    """
    own = {name: file for name, file in files.items() if ".git" not in name.split("/")}
    leaves = {name for name, file in own.items() if not stat.S_ISDIR(file.mode)}
    ignored = tracked.find_ignored(leaves)
    source = {name: (own[name].content, own[name].mode & stat.S_IXUSR) for name in leaves - ignored}
    local = {name: own[name].identity for name in ignored if not _LITTER.search(name)}
    empty = sorted(own.keys() - leaves - list_parents(own) - {""})
    record = SentPath(
        image="",
        source=short_hash(source, inner, read_if_exists(str(folder / IGNORE_FILE))),
        ignored=short_hash(local) if local else "",
        empty_folders=short_hash(empty) if empty else "",
        checkout=short_hash(ascii((socket.gethostname(), folder.resolve(), folder.stat().st_ino))),
    )
    others = (file for name, file in own.items() if name not in ignored and not stat.S_ISLNK(file.mode))
    return record, all(stat.S_IMODE(one.mode) | stat.S_IWGRP in (0o664, 0o775) and one.is_own for one in others)


def _drop_empty_dotenv(files: dict[str, _File], source: str, tracked: TrackedFiles) -> None:
    """Remove the files with variables if they are empty, and all that git ignores here: they count as missing."""
    regular = [name for name, file in files.items() if stat.S_ISREG(file.mode)]
    empty = {name for name in regular if not files[name].size_bytes and ".env" in PurePosixPath(source, name).name}
    if empty and (ignored := tracked.find_ignored(regular)) <= empty:
        for name in ignored:
            del files[name]


def _stack_on(base: KeptLayers, own: Mapping[str, _File]) -> tuple[_Sent, dict[str, _File]]:
    """Return the entries of the kept layers, and those of the new image. The content of the server's is unknown."""
    names = {name for layer in base.layers for name in (*layer.files, *layer.replaced)}
    before = dict.fromkeys(names, _File(stat.S_IFREG, (0, 0))) | dict.fromkeys(list_parents(names), _new_folder())
    kept = {name: before[name] for name in base.names | list_parents(base.names)}
    return _Sent(before, [(layer.digest, layer.size_bytes) for layer in base.layers]), {**kept, **own}


def _is_sqlite(top: Path, name: str, file: _File) -> bool:
    if not file.size_bytes or file.size_bytes % 512:  # the smallest size of a page
        return False
    with _place_of(top, name, file).open("rb") as opened:
        return opened.read(16) == b"SQLite format 3\0"


def _new_folder() -> _File:
    return _File(stat.S_IFDIR | 0o755, (0, 0))


def _is_empty(files: Mapping[str, _File]) -> bool:
    return not files or (len(files) == 1 and stat.S_ISDIR(files[""].mode))


def _is_excluded(ignored: IgnoreRules, source: str, name: str) -> bool:
    path = PurePosixPath(source, name)
    return bool(path.parts) and ignored.excludes(str(path))


def _read_ignored(folder: Path) -> IgnoreRules:
    return IgnoreRules(decode_text(read_if_exists(str(folder / IGNORE_FILE)) or b"", errors="replace"))


def _suffix_of(deployment: Deployment) -> str:
    return f".{deployment.environment}" if deployment.environment else ""


def _place_of(top: Path, name: str, file: _File) -> Path:
    return Path(f"{top / name}{file.suffix}")


def has_own_file(path: Path | str, suffix: str) -> bool:
    """Return whether an environment has its own version of a file. `suffix`: such as `.staging`; empty: production."""
    return bool(suffix) and Path(f"{path}{suffix}").is_file()


def _list_names(folder: Path, suffix: str) -> set[str]:
    """Return the names in a folder. Of the files `.env.…`, an environment has only its own, as `.env`."""
    names = {inner.name for inner in folder.iterdir()}
    if has_own_file(folder / ".env", suffix):
        return {name for name in names if not name.startswith(".env.")} | {".env"}
    return names


def _find_path(folder: Path, source: str, dialog: Dialog, *, is_written: bool) -> Path | None:
    """Return the path without links; None: it is outside of the project. The file may be that of a stranger's branch,
    which must not get the user's other files."""
    path = Path(os.path.realpath(folder / os.path.expanduser(source)))  # noqa: PTH111 - it raises nothing
    if path.is_relative_to(os.path.realpath(folder)):
        return path
    if source.startswith("./") and path.exists():
        fix = f"replace the link by a copy (cp -RL), or {_LEAVE_OUT}"
        raise InvalidError(f"{source} cannot be sent", why=f"it leads to {path}, outside of the project", fix=fix)
    if path.is_file() or (path.is_dir() and any(path.iterdir())):
        fix = "zlayer cp" if is_written else "move it into that folder, or zlayer.yaml into a folder that has both"
        dialog.say(f"warning: {source} is outside of {folder}, so its files are not sent. Try: {fix}")
    return None


def _list_files(top: Path, source: str, ignored: IgnoreRules, suffix: str) -> dict[str, _File]:
    """Return the entries by their paths below `top`, which itself has the empty path. Sockets and devices are left
    out. `suffix`: that of the environment's own files."""
    files: dict[str, _File] = {}
    pending = [""] if top.exists() or has_own_file(top, suffix) else []
    while pending:
        name = pending.pop()
        path, in_project = top / name, PurePosixPath(source, name)
        if _is_excluded(ignored, source, name):
            continue
        if path.name.startswith(_WHITEOUT) or not is_utf8(name):
            raise InvalidError(f"{str(path)!r} cannot be sent", why="images cannot have this name", fix=_LEAVE_OUT)
        own = suffix if has_own_file(path, suffix) and not path.is_dir() else ""
        status = Path(f"{path}{own}").lstat()
        if own and stat.S_ISLNK(status.st_mode):
            raise InvalidError(f"{in_project}{own} cannot be sent", why="it is a link", fix="replace it by a copy")
        file = _File(status.st_mode & ~(stat.S_ISUID | stat.S_ISGID), (status.st_uid, status.st_gid))
        if stat.S_ISDIR(file.mode):
            files[name] = file
            pending += [f"{name}/{inner}".lstrip("/") for inner in _list_names(path, suffix)]
        elif stat.S_ISLNK(file.mode):
            files[name] = file._replace(mode=stat.S_IFLNK | 0o777, content=os.readlink(path))  # noqa: PTH115 - a text
        elif stat.S_ISREG(file.mode):
            files[name] = _File(
                file.mode, file.owner, status.st_size, status.st_mtime_ns, status.st_ctime_ns, suffix=own
            )
    return files


def _select_for_preview(
    files: Mapping[str, _File], source: str, of_git: Collection[str] | None, written: Collection[str], dialog: Dialog
) -> dict[str, _File]:
    """Return the entries that a preview gets, and warn of the others, which may be users' data or production's keys.

    `of_git`: None without a repository; only paths that no service writes then count as the app. Raises InvalidError
    if the source is one file: the app would find a folder in its place.
    """

    def is_given(name: str) -> bool:
        if files[name].suffix or name.endswith(f".{PREVIEW}"):
            return True
        return not any(map(PurePosixPath(source, name).is_relative_to, written)) if of_git is None else name in of_git

    given = set(filter(is_given, files))
    others = (name for name in files.keys() - given if not stat.S_ISDIR(files[name].mode))
    if left := sorted(name for name in others if not name.startswith(".git/")):
        why = "previews get only files that git tracks" + ", and git finds no repository here" * (of_git is None)
        if left == [""]:
            fix = f"{shlex.join(('cp', source, f'{source}.{PREVIEW}'))}; then remove production's data and keys there"
            raise InvalidError(f"{source} cannot be sent", why=why, fix=fix)
        fix = f"If the app needs one, add it to git, or write NAME.{PREVIEW} beside it"
        dialog.say(f"warning: {source} is sent without {list_some(left)}: {why}. {fix}")
    given |= {"", *list_parents(given)}
    return {name: file for name, file in files.items() if name in given}


def _warn_of_shared(
    files: Mapping[str, _File], source: str, tracked: TrackedFiles, suffix: str, dialog: Dialog
) -> None:
    """Warn of the ignored files for which an environment has no version of its own."""
    names = (name for name, file in files.items() if file.size_bytes and not file.suffix and not _LITTER.search(name))
    paths = sorted(str(PurePosixPath(source, name)) for name in tracked.find_ignored(names))
    if shared := [path for path in paths if not path.endswith(suffix)]:
        dialog.say(describe_shared(shared, suffix[1:]))


def describe_shared(paths: Sequence[str], environment: str) -> str:
    """Return the warning for ignored files that both production and an environment get."""
    fix = f"If it has production's keys or data, create {paths[0]}.{environment}, which is sent in its place"
    return f"warning: {environment} gets {list_some(paths)}, which git ignores. {fix}"


def _add_mount_points(files: dict[str, _File], source: str, sources: Sequence[str], *, is_read: bool) -> None:
    """Add the missing paths below a read-only folder that are mounted, too: the node cannot create them there."""
    for inner in sources if is_read and "" in files and stat.S_ISDIR(files[""].mode) else ():
        parts = inner.removeprefix(f"{source}/").split("/") if inner.startswith(f"{source}/") else []
        for count in range(1, len(parts) + 1):
            if not stat.S_ISDIR(files.setdefault("/".join(parts[:count]), files[""]).mode):
                break


def _add_hashes(files: dict[str, _File], top: Path, last: Mapping[str, _File], source: str, dialog: Dialog) -> None:
    unread = []
    for name, file in files.items():
        if name in last and last[name]._replace(content="") == file:
            files[name] = last[name]
        elif stat.S_ISREG(file.mode):
            unread.append(name)
    if (size_bytes := sum(files[name].size_bytes for name in unread)) > LARGE_BYTES:
        text = printable(f"{source} has {format_size(size_bytes)} to send. If it is a local database, {_LEAVE_OUT}")
        if dialog.can_ask:
            dialog.confirm(f"{text}. Send it?")
        else:
            dialog.say(f"warning: {text}")
    for name in unread:
        with _place_of(top, name, files[name]).open("rb") as opened:
            files[name] = files[name]._replace(content=hashlib.file_digest(opened, "sha256").hexdigest()[:32])


def _find_changed(before: Mapping[str, _File], now: Mapping[str, _File]) -> list[str]:
    """Return the new and changed entries, and the topmost removed ones."""
    changed = [name for name in now if name not in before or before[name].identity != now[name].identity]
    parents = {name: now.get(name.rpartition("/")[0]) for name in before.keys() - now.keys()}
    return changed + [name for name, parent in parents.items() if parent is not None and stat.S_ISDIR(parent.mode)]


def _write_layer(top: Path, files: Mapping[str, _File], changed: Sequence[str]) -> Iterator[bytes]:
    """Yield a tar archive of the changed entries and their folders."""
    for name in sorted({"", *list_parents(changed), *changed}):
        path, file = PurePosixPath(SENT_PATH, name), files.get(name)
        if file is None:
            path, file = path.with_name(f"{_WHITEOUT}{path.name}"), _File(stat.S_IFREG, (0, 0))
        info = tarfile.TarInfo(str(path))
        info.mode, (info.uid, info.gid), info.size = stat.S_IMODE(file.mode), file.owner, file.size_bytes
        info.mtime = max(0, file.modified_ns // 10**9)  # web servers make their ETags of it
        if not stat.S_ISREG(file.mode):
            info.type, info.linkname = tarfile.DIRTYPE if stat.S_ISDIR(file.mode) else tarfile.SYMTYPE, file.content
        yield info.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape")
        if file.size_bytes:
            yield from read_file(_place_of(top, name, file), file.size_bytes)
            yield bytes(-file.size_bytes % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _write_tracked(tracked: Mapping[str, bool]) -> Iterator[bytes]:
    """Yield a tar archive with the file SENT_TRACKED."""
    info, content = tarfile.TarInfo(SENT_TRACKED), msgspec.json.encode(tracked)
    info.size = len(content)
    yield info.tobuf(tarfile.GNU_FORMAT) + content + bytes(-len(content) % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE)


def _refuse_to_open() -> BinaryIO:
    raise InvalidError("the node has removed files that it had a moment ago", fix="try again")
