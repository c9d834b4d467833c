"""Sends the paths of a project that its services mount (`source`), each as an image.

The image's tag is a hash of names, content and modes, so equal files deploy nothing, from any machine. The user's cache
lists what was sent last. With that list, an image is the last one plus a layer with the changed files. An
environment gets its own version of a file where there is one: `settings.ini.staging` as `settings.ini`. A preview gets
only those and the files of git.

A node removes only files of git from a volume. So a last layer lists them, and the tag of a writable folder also
depends on which of its files git tracks.

A sender who lacks files of the running image that git ignores, as a fresh clone does, keeps them.
"""

import contextlib
import hashlib
import re
import shlex
import socket
import stat
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path, PurePosixPath
from typing import BinaryIO

import msgspec

from zlayer.base.files import write_atomically
from zlayer.base.units import format_size
from zlayer.cli.images.folder_image import join_layers, make_blob
from zlayer.cli.images.local_images import Blob
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import CONTENT_PATH, send_image
from zlayer.cli.output import printable
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.known_layers import cache_file
from zlayer.cli.ship.mounts.build_output import find_built
from zlayer.cli.ship.mounts.kept_files import (
    KeptFiles,
    KeptLayers,
    is_only_sender,
    is_own_update,
    select_lacking,
    select_read_only,
)
from zlayer.cli.ship.mounts.layers import find_changed, write_layer, write_tracked
from zlayer.cli.ship.mounts.local_files import (
    IGNORE_FILE,
    LEAVE_OUT,
    LocalFile,
    find_path,
    is_excluded,
    list_files,
    place_of,
    read_ignored,
    suffix_of,
)
from zlayer.cli.ship.mounts.production_files import ProductionFiles
from zlayer.cli.ship.mounts.tracked_files import TrackedFiles, list_parents
from zlayer.cli.spec.files import read_if_exists
from zlayer.client.api_client import ApiClient
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment
from zlayer.model.origins import SentPath, short_hash
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.volumes import list_some
from zlayer.spec.reference import BUILT_REGISTRY

LARGE_BYTES = 100 << 20
_SHOWN_FILES = 4
_MAX_LAYERS = 32  # then all files are sent again: a node searches each layer for each file
_LITTER = re.compile(r"(?:^|/)(?:\.DS_Store|Thumbs\.db|__pycache__/.*)$")  # ignored files that any checkout may get


class _Sent(msgspec.Struct, frozen=True):
    """A file of the cache."""

    files: dict[str, LocalFile] = {}
    layers: list[tuple[str, int]] = []  # digest and size


class SourceFiles:
    """The mounted paths of a deployment. `names`: those of their images by `source`; empty: it has no files here.

    `kept`: the paths of which the server keeps files. `records`: for `Origins.paths`. `foreign_databases`: local
    ones that would replace those of another sender. `foreign_files`: the same for settings and other data.
    """

    def __init__(
        self, deployment: Deployment, folder: Path, dialog: Dialog = ASKING, running: KeptFiles | None = None
    ) -> None:
        """Read the paths, which start at `folder`. Raises InvalidError, ApiError."""
        self._mounts = [one for service in deployment.services.values() for one in service.volumes if one.source]
        self._written = {volume.source or "" for volume in self._mounts if volume.name or not volume.read_only}
        self._deployment, self._folder, self._dialog, self._running = deployment, folder, dialog, running
        self._ignored = read_ignored(folder)
        self.names: dict[str, str] = {}
        self.production = ProductionFiles(deployment.environment, running.deployed if running else Deployed(), dialog)
        self._withheld: dict[str, set[str]] = {}
        self.kept: list[str] = []
        self.foreign_databases: list[str] = []
        self.foreign_files: list[str] = []
        self.records: dict[str, SentPath] = {}
        self._paths: dict[str, tuple[Path, dict[str, LocalFile]]] = {}
        self._tracked: dict[str, TrackedFiles] = {}
        self._bases: dict[str, KeptLayers] = {}
        # The images of environments must not build on layers with the files that they do not get
        self._key = deployment.grantee if deployment.branch else deployment.key
        sources = sorted({volume.source or "" for volume in self._mounts})
        for source in sources:
            try:
                path = find_path(folder, source, dialog, is_written=source in self._written)
                image = "" if path is None else self._read(source, path, sources)
            except OSError as exc:
                why = exc.strerror or str(exc)
                raise InvalidError(f"cannot read {exc.filename}", where=source, why=why, fix=LEAVE_OUT) from exc
            if image or not self._names_image(source):
                self.names[source] = image
        if self.foreign_files:
            dialog.say(f"replaces  the server's {_list_paths(self.foreign_files)} with yours, which git ignores")
        if running is not None and (paths := ", ".join(running.list_dropped())):
            dialog.say(f"removes   the server's files in {paths} that git ignores; `zlayer rollout undo` restores them")

    def _names_image(self, source: str) -> bool:
        """A stored file that was read back names its images, and its folder is not the project's."""
        return any(one.image for one in self._mounts if one.source == source)

    def _read(self, source: str, path: Path, sources: Sequence[str]) -> str:
        """Return the name of a path's image; empty: it needs none."""
        files = list_files(path, source, self._ignored, suffix_of(self._deployment))
        tracked = self._tracked[source] = TrackedFiles(self._folder, path)
        if self._deployment.branch and files:
            files = _select_for_preview(files, source, tracked, self._written, self._dialog)
        elif self._deployment.environment:
            self._withheld[source] = self._find_productions(source, files)
            files = {name: file for name, file in files.items() if name not in self._withheld[source]}
        _add_hashes(files, path, self._read_cache(path).files, source, self._dialog)
        foreign: set[str] = set()
        if self._running is not None and self._running.find_image(source):
            foreign = self._find_foreign(source, files, self._running)
            # An empty file is a placeholder
            files = {name: file for name, file in files.items() if file.size_bytes or name not in foreign}
            _drop_empty_dotenv(files, source, tracked)
            for name in sorted(self._find_incomplete(source, self._running) & files.keys()):
                own = f"{PurePosixPath(source, name)}{files.pop(name).suffix}"
                self._dialog.say(f"kept      the server's mounted copy of {own}: yours lacks a secret")
        inner = [one for one in sources if one.startswith(f"{source}/")]
        record, is_plain = _describe_path(files, tracked, self._folder, inner)
        checkout = record.checkout
        _add_mount_points(files, source, inner, is_read=all(v.read_only for v in self._mounts if v.source == source))
        if self._running is not None and self._running.find_image(source) and not self._names_image(source):
            if (last := self._running.find_record(source)) is not None and last.ignored != record.ignored:
                names = (name for name in sorted(foreign & files.keys()) if not _is_sqlite(path, name, files[name]))
                self.foreign_files += [str(PurePosixPath(source, name)) for name in names]
            record = self._keep(source, files, record, self._running, is_plain=is_plain)
            self._report_removed(source, files, record, self._running)
        if not record.image and (source in self._bases or not _is_empty(files)):
            files = files or {"": _new_folder()}
            record = msgspec.structs.replace(record, image=self._name_image(source, files))
        if self._running is not None and source in self._written:
            databases = self._compare_databases(source, path, files, checkout, self._running)
            record = msgspec.structs.replace(record, databases=databases)
        if record.image:
            self.records[source], self._paths[source] = record, (path, files)
        return record.image

    def _is_written(self, source: str) -> bool:
        return any(map(PurePosixPath(source).is_relative_to, self._written))

    def _find_productions(self, source: str, files: Mapping[str, LocalFile]) -> set[str]:
        """Return the files that an environment does not get. Raises InvalidError."""
        own, suffix = {name for name, file in files.items() if file.suffix}, suffix_of(self._deployment)
        for name in own:
            self.production.note_own(str(PurePosixPath(source, name)))
        names = (name for name in files.keys() - own if files[name].size_bytes and not _LITTER.search(name))
        ignored = self._tracked[source].find_ignored(one for one in names if not (one or source).endswith(suffix))
        of_others = {name for name in ignored if name.rpartition(".")[0] in own}  # such as app.ini.preview
        private = ignored - of_others - find_built(source, ignored).keys()
        paths, deployed = {str(PurePosixPath(source, name)): name for name in private}, set[str]()
        if private and self._running is not None and self._running.find_image(source):
            deployed = self._running.list_files(source) if self._running.can_list else private
        is_data = self._is_written(source) and "" not in private
        withheld = self.production.withhold(paths, [one for one in paths if paths[one] in deployed], is_data=is_data)
        return of_others | {paths[path] for path in withheld}

    def _report_removed(self, source: str, files: Collection[str], own: SentPath, running: KeptFiles) -> None:
        """Name the server's ignored files that the new image lacks. Raises InvalidError if it has lost them all."""
        last, tracked, base = running.find_record(source), self._tracked[source], self._bases.get(source)
        is_same = last is not None and base is None and last.ignored in ("", own.ignored)
        if own.image or is_same or self._is_written(source) or not running.can_list:
            return
        if last is not None and not own.ignored and not running.list_files(source):
            raise _refuse_lost(source)
        gone = running.list_files(source).difference(files, base.names if base is not None else ())
        gone = tracked.find_ignored(gone) if tracked.knows_ignored else gone
        built = find_built(source, gone)
        names = sorted((name for name in gone if not _LITTER.search(name)), key=lambda name: (name in built, name))
        if paths := [str(PurePosixPath(source, name)) for name in names]:
            self._dialog.say(f"removes   the server's {_list_paths(paths)}")

    def _find_foreign(self, source: str, files: Mapping[str, LocalFile], running: KeptFiles) -> set[str]:
        """Return the local settings and data of which the server may have another sender's version."""
        last = running.find_record(source)
        if last is None or not last.ignored or is_only_sender(last, _name_checkout(self._folder)):
            return set()
        private = _find_private(source, files, self._tracked[source])
        return private and private & running.list_files(source)

    def _find_incomplete(self, source: str, running: KeptFiles) -> set[str]:
        """Return the files of a path that lack a secret here, as far as the server can keep its own."""
        paths = (path for path in map(PurePosixPath, running.incomplete) if path.is_relative_to(source))
        names, tracked = {"/".join(path.relative_to(source).parts) for path in paths}, self._tracked[source]
        return tracked.find_ignored(names) if tracked.knows_ignored else names & {""}

    def _compare_databases(
        self, source: str, top: Path, files: Mapping[str, LocalFile], checkout: str, running: KeptFiles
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
        self, source: str, files: Mapping[str, LocalFile], own: SentPath, running: KeptFiles, *, is_plain: bool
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
        if "" in leaves or is_excluded(self._ignored, source, ""):
            return own
        local = tracked.find_ignored(one for one in leaves if not _LITTER.search(one)) if own.ignored else set()
        added = set(last.added or ()) if last is not None else set()
        may_lack = (last is None or last.ignored not in ("", own.ignored)) and not is_own_update(last, own, local)
        incomplete = self._find_incomplete(source, running) | self._withheld.get(source, set())
        choose = select_lacking if self._is_written(source) else partial(select_read_only, source)

        def select(names: Iterable[str]) -> set[str]:
            possible = (one for one in names if leaves.isdisjoint(list_parents([one])))
            wanted = (one for one in possible if not (is_excluded(self._ignored, source, one) or _LITTER.search(one)))
            found = tracked.find_ignored(wanted)
            lacking = choose(found, local, added) if may_lack else set()
            return (lacking | (found & incomplete)) - files.keys()

        if not tracked.knows_ignored:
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

    def _name_image(self, source: str, files: Mapping[str, LocalFile]) -> str:
        tag = hashlib.sha256()
        for name in sorted(files):
            tag.update(msgspec.json.encode((name, files[name].identity)))
        if self._is_written(source):  # the volume learns of a `git add`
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
                if not last.layers or not find_changed(last.files, files):
                    self._write_cache(path, _Sent(files, last.layers))  # the next run reuses the hashes
                continue
            if source in self._bases:
                last, files = _stack_on(self._bases[source], own)
            elif source in self.kept:
                raise _refuse_lost(source)
            elif not (
                0 < len(last.layers) < _MAX_LAYERS
                and all(client.exists(f"{CONTENT_PATH}/{digest}") for digest, _ in last.layers)
            ):
                last = _Sent()
            changed = find_changed(last.files, files)
            layers = [Blob(digest, size_bytes, _refuse_to_open) for digest, size_bytes in last.layers]
            layers += [make_blob(partial(write_layer, path, files, changed))] if changed else []
            tracked = self._tracked[source].describe(files) if stat.S_ISDIR(files[""].mode) else None
            of_git = [] if tracked is None else [make_blob(partial(write_tracked, tracked))]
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


def _describe_path(
    files: Mapping[str, LocalFile], tracked: TrackedFiles, folder: Path, inner: Sequence[str]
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
        checkout=_name_checkout(folder),
    )
    others = (file for name, file in own.items() if name not in ignored and not stat.S_ISLNK(file.mode))
    return record, all(stat.S_IMODE(one.mode) | stat.S_IWGRP in (0o664, 0o775) and one.is_own for one in others)


def _name_checkout(folder: Path) -> str:
    return short_hash(ascii((socket.gethostname(), folder.resolve(), folder.stat().st_ino)))


def _list_paths(paths: Sequence[str]) -> str:
    shown = min(len(paths) - 1, _SHOWN_FILES)
    return ", ".join((*paths[:shown], list_some(paths[shown:])))


def _find_private(source: str, files: Mapping[str, LocalFile], tracked: TrackedFiles) -> set[str]:
    """Return the ignored files that no build makes."""
    ignored = tracked.find_ignored(one for one in files if stat.S_ISREG(files[one].mode) and not _LITTER.search(one))
    return ignored - find_built(source, ignored).keys()


def _drop_empty_dotenv(files: dict[str, LocalFile], source: str, tracked: TrackedFiles) -> None:
    """Remove the files with variables if they are empty, and all that git ignores here: they count as missing."""
    regular = [name for name, file in files.items() if stat.S_ISREG(file.mode)]
    empty = {name for name in regular if not files[name].size_bytes and ".env" in PurePosixPath(source, name).name}
    if empty and (ignored := tracked.find_ignored(regular)) <= empty:
        for name in ignored:
            del files[name]


def _stack_on(base: KeptLayers, own: Mapping[str, LocalFile]) -> tuple[_Sent, dict[str, LocalFile]]:
    """Return the entries of the kept layers, and those of the new image. The content of the server's is unknown."""
    names = {name for layer in base.layers for name in (*layer.files, *layer.replaced)}
    before = dict.fromkeys(names, LocalFile(stat.S_IFREG, (0, 0))) | dict.fromkeys(list_parents(names), _new_folder())
    kept = {name: before[name] for name in base.names | list_parents(base.names)}
    return _Sent(before, [(layer.digest, layer.size_bytes) for layer in base.layers]), {**kept, **own}


def _is_sqlite(top: Path, name: str, file: LocalFile) -> bool:
    if not file.size_bytes or file.size_bytes % 512:  # the smallest size of a page
        return False
    with place_of(top, name, file).open("rb") as opened:
        return opened.read(16) == b"SQLite format 3\0"


def _new_folder() -> LocalFile:
    return LocalFile(stat.S_IFDIR | 0o755, (0, 0))


def _is_empty(files: Mapping[str, LocalFile]) -> bool:
    return not files or (len(files) == 1 and stat.S_ISDIR(files[""].mode))


def _select_for_preview(
    files: Mapping[str, LocalFile],
    source: str,
    tracked: TrackedFiles,
    written: Collection[str],
    dialog: Dialog,
) -> dict[str, LocalFile]:
    """Return the entries that a preview gets, and warn of the others, which may be users' data or production's keys.

    Without git, the app is what no service writes, and is built or not in `.gitignore`. Raises InvalidError if the
    source is one file: the app would find a folder in its place.
    """
    of_git = tracked.list_checkout()
    private = _find_private(source, files, tracked) if of_git is None else ()

    def is_given(name: str) -> bool:
        if files[name].suffix or name.endswith(f".{PREVIEW}"):
            return True
        if name in private:
            return False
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


def _add_mount_points(files: dict[str, LocalFile], source: str, sources: Sequence[str], *, is_read: bool) -> None:
    """Add the missing paths below a read-only folder that are mounted, too: the node cannot create them there."""
    for inner in sources if is_read and "" in files and stat.S_ISDIR(files[""].mode) else ():
        parts = inner.removeprefix(f"{source}/").split("/") if inner.startswith(f"{source}/") else []
        for count in range(1, len(parts) + 1):
            if not stat.S_ISDIR(files.setdefault("/".join(parts[:count]), files[""]).mode):
                break


def _add_hashes(
    files: dict[str, LocalFile], top: Path, last: Mapping[str, LocalFile], source: str, dialog: Dialog
) -> None:
    unread = []
    for name, file in files.items():
        if name in last and last[name]._replace(content="") == file:
            files[name] = last[name]
        elif stat.S_ISREG(file.mode):
            unread.append(name)
    if (size_bytes := sum(files[name].size_bytes for name in unread)) > LARGE_BYTES:
        text = printable(f"{source} has {format_size(size_bytes)} to send. If it is a local database, {LEAVE_OUT}")
        if dialog.can_ask:
            dialog.confirm(f"{text}. Send it?")
        else:
            dialog.say(f"warning: {text}")
    for name in unread:
        with place_of(top, name, files[name]).open("rb") as opened:
            files[name] = files[name]._replace(content=hashlib.file_digest(opened, "sha256").hexdigest()[:32])


def _refuse_lost(source: str) -> InvalidError:
    return InvalidError(f"no server has the files of {source}", fix="deploy from a machine that has them")


def _refuse_to_open() -> BinaryIO:
    raise InvalidError("the node has removed files that it had a moment ago", fix="try again")
