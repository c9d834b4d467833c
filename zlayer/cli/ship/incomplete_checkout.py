"""Keeps an incomplete checkout from replacing what a complete one has deployed.

The server cannot supply submodules, files of Git LFS, or the `.env` that a build has copied. So each revision records
which of them it was made with.
"""

import contextlib
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from zlayer.cli.ship.context_secrets import CopiedFiles
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.mounts.local_files import read_ignored
from zlayer.cli.ship.mounts.tracked_files import is_utf8
from zlayer.cli.ship.orders import DOCKERFILES, shared_builds
from zlayer.cli.ship.repository import ask_git, find_root, is_ignored, is_tracked
from zlayer.cli.ship.values.environment_files import read_values_text
from zlayer.errors import InvalidError, ZlayerError
from zlayer.model.deployment import BuildSpec
from zlayer.model.origins import Origins
from zlayer.model.storage.volumes import list_some

_SUBMODULE = re.compile(r'^\s*path\s*=\s*"?(.+?)"?\s*$', re.MULTILINE)  # gitmodules(5)
_POINTER = b"version https://git-lfs.github.com/spec/"  # git-lfs, docs/spec.md
_MAX_FETCHED = 200  # paths in a revision's record
# Bundlers write the values of these variables into the scripts for the browser
_PUBLIC = r"(?:VITE|REACT_APP|VUE_APP|NG_APP|GATSBY|MIX|(?:NEXT_|NUXT_|EXPO_)?PUBLIC)_\w+"
_LINE = re.compile(rf"""^[ \t]*(?:export[ \t]+)?({_PUBLIC})[ \t]*[=:][ \t]*["']?([^\s"']?)""", re.MULTILINE)
_SET_BY_DOCKERFILE = re.compile(rf"""^\s*(?:ENV\s+)?({_PUBLIC})[= ]["']?[^\s"'$]""", re.MULTILINE)
_NOT_FOR_BUILDS = re.compile(r"\.(?:dev|development|test|preview)(?:\.|$)")
_FETCH_SUBMODULES = "git submodule update --init --recursive; for actions/checkout: `submodules: recursive`"
_FETCH_LFS = "git lfs pull; for actions/checkout: `lfs: true`"
_GIVE_VARIABLE = (
    "pass the variable in `args` of the build, with an ARG in the Dockerfile. If the build does not need it, list that "
    "file in .dockerignore"
)
_LEAVE_OUT = ". If the app does not need it, list it in .dockerignore, or in .zlayerignore for a mounted folder"


class Checkout:
    """The checks of one deploy. Each returns a field of `Origins`, and raises InvalidError."""

    def __init__(self, source: Source, last: Origins, dialog: Dialog, *, builds: bool, has_sites: bool) -> None:
        """`builds`, `has_sites`: whether this deploy makes those images from the checkout."""
        self._source, self._last, self._dialog = source, last, dialog
        self._folder, self._root, spec = source.folder.resolve(), find_root(source.folder), source.parse()
        self._builds = [(build, self._read_build(build)) for build, _ in shared_builds(spec) if builds]
        self._keeps_images = not has_sites or (not builds and bool(shared_builds(spec)))
        services, self._ignored = spec.services.values(), read_ignored(source.folder)
        self._mounts = {self._find(one.source) for service in services for one in service.volumes if one.source}
        self._sites = {
            self._find(one.static.folder) for one in services if has_sites and one.static and one.static.folder
        }

    def check_fetched(self) -> tuple[str, ...]:
        """Check the submodules and LFS files that the deploy uses."""
        if not (self._builds or self._mounts or self._sites):
            return self._last.fetched * self._keeps_images
        modules = {path: any(one.name != ".git" for one in path.iterdir()) for path in _list_submodules(self._root)}
        paths = {self._root / name for name in ask_git(self._root, "ls-files", "-z", "--", ":(attr:filter=lfs)") or ()}
        paths |= {self._find(name) for name in self._last.fetched}  # git may be missing here
        files = {path: not _is_pointer(path) for path in paths if path.is_file()}
        fetched = dict.fromkeys(self._last.fetched * self._keeps_images, True)
        for found, what, fix in (
            (modules, "the submodule {} is empty here", _FETCH_SUBMODULES),
            (files, "{} is only a pointer of Git LFS here", _FETCH_LFS),
        ):
            used = {self._name(path): found[path] for path in sorted(found) if self._is_used(path)}
            if lacking := [name for name in used if not used[name]]:
                lost = [name for name in lacking if name in self._last.fetched]
                self._report(what.format(list_some(lost or lacking)), fix + _LEAVE_OUT, is_loss=bool(lost))
            fetched |= used
        return tuple(name for name in fetched if fetched[name] and is_utf8(name))[:_MAX_FETCHED]

    def check_public(self) -> dict[str, tuple[str, ...]]:
        """Check the variables for the browser that builds read from copied files."""
        public, problems = dict(self._last.public) if self._keeps_images else {}, dict[str, bool]()
        kept = self._source.values.kept_files if self._source.values is not None else ()
        likely = {file: [one for one in self._last.files.get(file, ()) if re.fullmatch(_PUBLIC, one)] for file in kept}
        for build, copied in self._builds:
            files = {self._name(path): _read_public(path) for path in copied.list_env_files()}
            here = {
                file: tuple(filter(values.__getitem__, values))
                for file, values in files.items()
                if any(values.values())
            }
            supplied = {*filter(build.args.get, build.args), *_SET_BY_DOCKERFILE.findall(copied.text)}
            supplied |= {one for file in here for one in here[file] if one not in self._last.public.get(file, ())}
            for file, names in (likely | self._last.public).items():
                lost = [name for name in names if name not in supplied and self._lacks(file, name, files)]
                if lost and copied.has(self._find(file)):
                    problems[f"the build lacks {list_some(lost)} of {file}"] = file in self._last.public
            public |= here
        for what, is_loss in problems.items():
            self._report(what, _GIVE_VARIABLE, is_loss=is_loss)
        return public

    def _lacks(self, file: str, variable: str, files: Mapping[str, Mapping[str, bool]]) -> bool:
        """A commit, or a line that is deleted in an existing file, removes a variable on purpose."""
        path = self._find(file)
        if file not in files:
            return is_ignored(self._folder, file) or file in self._last.files.keys() - self._last.tracked
        is_kept = self._source.values is not None and file in self._source.values.kept_files
        return is_kept or (files[file].get(variable) is False and not is_tracked(self._folder, str(path)))

    def _report(self, what: str, fix: str, *, is_loss: bool) -> None:
        if is_loss and not (self._dialog.yes or self._dialog.is_plan):
            why = "the running revision was made from a complete checkout"
            raise InvalidError(what, why=why, fix=f"{fix}. To deploy without it, add --yes")
        self._dialog.say(f"warning: {what}. Try: {fix}")

    def _is_used(self, path: Path) -> bool:
        tops = self._sites if self._ignored.excludes(self._name(path)) else self._sites | self._mounts
        is_sent = any(path.is_relative_to(top) or top.is_relative_to(path) for top in tops)
        return is_sent or any(copied.has(path) for _, copied in self._builds)

    def _read_build(self, build: BuildSpec) -> CopiedFiles:
        context = self._find(build.context)
        files = [context / name for name in ((build.file,) if build.file else DOCKERFILES)]
        return CopiedFiles(context, next(filter(Path.is_file, files), files[0]), build.args)

    def _find(self, name: str) -> Path:
        return Path(os.path.realpath(self._folder / os.path.expanduser(name)))  # noqa: PTH111 - it raises nothing

    def _name(self, path: Path) -> str:
        return os.path.relpath(path, self._folder)


def _list_submodules(repository: Path) -> Iterator[Path]:
    """Yield the folders of submodules, also of nested ones. Needs no git, which some CI containers lack."""
    for name in _SUBMODULE.findall(read_values_text(str(repository / ".gitmodules"))):
        if repository in (path := Path(os.path.realpath(repository / name))).parents and path.is_dir():
            yield path
            yield from _list_submodules(path)


def _is_pointer(path: Path) -> bool:
    with contextlib.suppress(OSError), path.open("rb") as file:  # the step that sends it reports an unreadable file
        return file.read(len(_POINTER)) == _POINTER
    return False


def _read_public(path: Path) -> dict[str, bool]:
    """Return a file's variables for the browser, and whether each has a value."""
    with contextlib.suppress(OSError, ZlayerError):  # the builder reports an unreadable file
        if not _NOT_FOR_BUILDS.search(path.name):
            return {name: bool(start) for name, start in _LINE.findall(read_values_text(str(path)))}
    return {}
