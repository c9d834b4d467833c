"""Sends the paths of a project that its services mount (`source`), each as an image.

The image's tag is a hash of names, content and modes, so equal files deploy nothing, from any machine. The user's cache
lists what was sent last. With that list, an image is the last one plus a layer with the changed files. An
environment gets its own version of a file where there is one: `settings.ini.staging` as `settings.ini`. A preview gets
only those and the files of git.

A node removes only files of git from a volume. So a last layer lists them, and the tag of a writable folder also
depends on which of its files git tracks.

`mounts/files_core.py` decides about the files that git ignores. Kept ones stay in the layers of the running image.
"""

import contextlib
import hashlib
import re
import shlex
import stat
from collections.abc import Collection, Mapping, Sequence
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
from zlayer.cli.ship.mounts.files_core import LITTER, PathFacts, decide_files, pack_given
from zlayer.cli.ship.mounts.kept_files import KeptFiles, KeptLayers
from zlayer.cli.ship.mounts.layers import find_changed, write_layer, write_tracked
from zlayer.cli.ship.mounts.local_files import (
    LEAVE_OUT,
    LocalFile,
    find_path,
    is_excluded,
    list_files,
    place_of,
    read_ignored,
    suffix_of,
)
from zlayer.cli.ship.mounts.local_path import LocalPath, list_leaves, list_paths
from zlayer.cli.ship.mounts.production_files import ProductionFiles
from zlayer.cli.ship.mounts.tracked_files import TrackedFiles, list_parents
from zlayer.cli.ship.repository import name_checkout
from zlayer.cli.ship.senders_core import Action
from zlayer.client.api_client import ApiClient
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment
from zlayer.model.origins import SentPath, short_hash
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.volumes import list_some
from zlayer.spec.reference import BUILT_REGISTRY

LARGE_BYTES = 100 << 20
_MAX_LAYERS = 32  # then all files are sent again: a node searches each layer for each file


class _Sent(msgspec.Struct, frozen=True):
    """A file of the cache."""

    files: dict[str, LocalFile] = {}
    layers: list[tuple[str, int]] = []  # digest and size


class SourceFiles:
    """The mounted paths of a deployment. `names`: those of their images by `source`; empty: it has no files here.

    `kept`: by path, the names of the files that the server keeps. `records`: for `Origins.paths`.
    `foreign_databases`: local ones that would replace those of another sender. `foreign_files`: the same for others.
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
        self.kept: dict[str, str] = {}
        self._checkout = name_checkout(folder)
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
            dialog.say(f"replaces  the server's {list_paths(self.foreign_files)} with yours, which git ignores")
        if running is not None and (paths := ", ".join(running.list_dropped())):
            dialog.say(f"removes   the server's files in {paths} that git ignores; `zlayer rollout undo` restores them")

    def _names_image(self, source: str) -> bool:
        """A stored file that was read back names its images, and its folder is not the project's."""
        return any(one.image for one in self._mounts if one.source == source)

    def _read(self, source: str, path: Path, sources: Sequence[str]) -> str:
        """Return the name of a path's image; empty: it needs none."""
        files = list_files(path, source, self._ignored, suffix_of(self._deployment))
        tracked = self._tracked[source] = TrackedFiles(self._folder, path)
        withheld: set[str] = set()
        if self._deployment.branch and files:
            files = _select_for_preview(files, source, tracked, self._written, self._dialog)
        elif self._deployment.environment:
            withheld = self._find_productions(source, files)
            files = {name: file for name, file in files.items() if name not in withheld}
        _add_hashes(files, path, self._read_cache(path).files, source, self._dialog)
        inner = [one for one in sources if one.startswith(f"{source}/")]
        local = LocalPath(source, path, files, tracked.find_ignored(list_leaves(files)), withheld, inner)
        if self._running is not None and self._running.find_image(source) and not self._names_image(source):
            record = self._merge(local, self._running)
        else:
            given = pack_given({self._checkout: local.own}, list_leaves(files))
            record = msgspec.structs.replace(local.describe(self._folder), given=given)
        _add_mount_points(files, source, inner, is_read=all(v.read_only for v in self._mounts if v.source == source))
        if not record.image and (source in self._bases or not _is_empty(files)):
            files = files or {"": _new_folder()}
            record = msgspec.structs.replace(record, image=self._name_image(source, files))
        if self._running is not None and source in self._written:
            databases = self._compare_databases(local, self._running)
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
        names = (name for name in files.keys() - own if files[name].size_bytes and not LITTER.search(name))
        ignored = self._tracked[source].find_ignored(one for one in names if not (one or source).endswith(suffix))
        of_others = {name for name in ignored if name.rpartition(".")[0] in own}  # such as app.ini.preview
        private = ignored - of_others - find_built(source, ignored).keys()
        paths, deployed = {str(PurePosixPath(source, name)): name for name in private}, set[str]()
        if private and self._running is not None and self._running.find_image(source):
            deployed = self._running.list_files(source) if self._running.can_list else private
        is_data = self._is_written(source) and "" not in private
        withheld = self.production.withhold(paths, [one for one in paths if paths[one] in deployed], is_data=is_data)
        return of_others | {paths[path] for path in withheld}

    def _merge(self, local: LocalPath, running: KeptFiles) -> SentPath:
        """Decide about the ignored files of a path that the server has, and return its record."""
        source, tracked, last = local.source, self._tracked[local.source], running.find_record(local.source)
        if not running.can_list:
            return self._keep_all_or_nothing(local, running)
        is_same = last is not None and last.ignored == local.describe(self._folder).ignored
        is_known = is_same or (last is not None and not last.ignored)
        names = (local.own if is_same else set()) if is_known else running.list_files(source)
        if last is not None and not (is_known or names or local.own or self._is_written(source)):
            raise _refuse_lost(source)
        if not (tracked.knows_ignored or local.files):  # nothing tells which of the server's files are source
            return self._keep_all_or_nothing(local, running)
        givers = running.find_givers(source, tracked, self._checkout, names)
        actions = {} if is_same else decide_files(self._collect_facts(local, running, givers))
        if not tracked.knows_ignored and "" in running.list_incomplete(source):
            actions, names = {"": "keep"}, {""}
        self._warn_of_deleted(local, actions, givers.get(self._checkout, set()) & names)
        kept = self._apply(local, actions, names)
        if is_same:  # the first checkout with these files can take them back, too
            givers = dict([(checkout, given) for checkout, given in givers.items() if given][:1])
        else:
            givers = {checkout: given & kept for checkout, given in givers.items()}
        givers.setdefault(self._checkout, set()).update(local.own)
        record = self._describe_merged(local, running, kept, has_removed=bool((actions.keys() & names) - kept))
        return msgspec.structs.replace(record, given=pack_given(givers, list_leaves(local.files) | kept))

    def _collect_facts(self, local: LocalPath, running: KeptFiles, givers: Mapping[str, set[str]]) -> PathFacts:
        source, own, leaves = local.source, local.own, list_leaves(local.files)
        names, last = set[str]().union(*givers.values()) - (leaves - own), running.find_record(source)

        def has_no_place(name: str) -> bool:
            is_below_file = bool(name) and not leaves.isdisjoint({"", *list_parents([name])})
            return is_below_file or (name in local.files and name not in leaves)

        return PathFacts(
            source=source,
            local=own,
            running=names,
            given=givers.get(self._checkout, set()),
            empty={name for name in own if stat.S_ISREG(local.files[name].mode) and not local.files[name].size_bytes},
            unfit=running.list_incomplete(source) | local.withheld,
            excluded={name for name in names if is_excluded(self._ignored, source, name) or has_no_place(name)},
            added=set(last.added or ()) if last is not None else (),
            is_written=self._is_written(source),
            is_cleaned=running.lacks_values or not local.files,
        )

    def _warn_of_deleted(self, local: LocalPath, actions: Mapping[str, Action], given: set[str]) -> None:
        """Warn of kept files that this checkout has given and no longer has: its user may want them removed."""
        deleted = {name for name in given - local.files.keys() if actions.get(name) == "keep"}
        if deleted and not self._is_written(local.source):
            text = f"you have deleted {local.name_files(deleted)}, but the app still gets the server's copy"
            self._dialog.say(f"warning: {text}. To remove a file there, write it into .zlayerignore")

    def _apply(self, local: LocalPath, actions: Mapping[str, Action], running: set[str]) -> set[str]:
        """Ask and print what the actions need, leave out the local placeholders, and return the kept files."""
        replaced, kept, removed, asked = (
            {name for name in actions if actions[name] == action} for action in ("replace", "keep", "remove", "ask")
        )
        if asked and self._dialog.agrees(f"You have deleted {local.name_files(asked)}. Remove the server's copy?"):
            removed |= asked
        elif asked:
            self._dialog.say(f"warning: you have deleted {local.name_files(asked)}; --yes removes the server's copy")
            kept |= asked
        if removed and not self._is_written(local.source):
            self._dialog.say(f"removes   the server's {local.name_files(removed)}")
        for name in sorted(kept & local.files.keys()):
            if (file := local.files.pop(name)).size_bytes:
                own = f"{PurePosixPath(local.source, name)}{file.suffix}"
                self._dialog.say(f"kept      the server's mounted copy of {own}: yours lacks a secret")
        settings = (name for name in sorted(replaced) if not _is_sqlite(local.top, name, local.files[name]))
        self.foreign_files += [str(PurePosixPath(local.source, name)) for name in settings]
        if kept := kept & running:
            self.kept[local.source] = local.name_files(kept)
        return kept

    def _describe_merged(self, local: LocalPath, running: KeptFiles, kept: set[str], *, has_removed: bool) -> SentPath:
        """Return the record of the path, with the running image if that is the result. Otherwise note the layers with
        the kept files."""
        source, own, last = local.source, local.describe(self._folder), running.find_record(local.source)
        if last is not None and local.is_plain and (kept or last.checkout != own.checkout) and not has_removed:
            has_nothing_new = own.ignored in ("", last.ignored) and own.empty_folders in ("", last.empty_folders)
            if has_nothing_new and own.source == last.source:
                return last
        if not kept:
            return own
        base = self._bases[source] = running.find_layers(source, kept)
        image = running.find_image(source) * (base.is_whole and not list_leaves(local.files))
        ignored, added = (last.ignored, set(last.added or ())) if last is not None else ("unknown", set())
        if local.own or has_removed:
            ignored = short_hash(own.ignored, [layer.digest for layer in base.layers])
            added = added.intersection(map(short_hash, kept)).union(map(short_hash, local.own))
        return msgspec.structs.replace(own, image=image, ignored=ignored, added=tuple(sorted(added)))

    def _keep_all_or_nothing(self, local: LocalPath, running: KeptFiles) -> SentPath:
        """Keep the running image if the sender has no file of a path that git may ignore as a whole."""
        source, tracked, last = local.source, self._tracked[local.source], running.find_record(local.source)
        lacks_all = all(name.startswith(".git") for name in list_leaves(local.files) - running.list_incomplete(source))
        is_ignored = bool(tracked.find_ignored(["", "any"])) if tracked.knows_ignored else not local.files
        own = local.describe(self._folder)
        if not (lacks_all and is_ignored) or is_excluded(self._ignored, source, ""):
            return own
        self.kept[source] = "all"
        return last or msgspec.structs.replace(own, image=running.find_image(source), ignored="unknown", added=())

    def _compare_databases(self, local: LocalPath, running: KeptFiles) -> dict[str, tuple[str, str]]:
        """Return `SentPath.databases`, and note the foreign ones. The scripts of one key count as one sender."""
        known = dict(running.find_databases(local.source))
        job = "" if self._dialog.has_terminal else running.deployed.view.caller
        for name in sorted(one for one in local.own if _is_sqlite(local.top, one, local.files[one])):
            key, job_key, own = short_hash(name), short_hash(name, "job"), short_hash(local.files[name].content)
            content, checkout = known.setdefault(key, (own, self._checkout))
            last_job = known.setdefault(job_key, (content, job if content == own else ""))
            if content != own:
                known |= {key: (own, self._checkout), job_key: (own, job)}
                if checkout != self._checkout and not (job and last_job == (content, job)):
                    self.foreign_databases.append(str(PurePosixPath(local.source, name)))
        return known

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


def _find_private(source: str, files: Mapping[str, LocalFile], tracked: TrackedFiles) -> set[str]:
    """Return the ignored files that no build makes."""
    ignored = tracked.find_ignored(one for one in files if stat.S_ISREG(files[one].mode) and not LITTER.search(one))
    return ignored - find_built(source, ignored).keys()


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
