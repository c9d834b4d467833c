"""Records about the data that containers have outside their volumes, and the texts that tell how to keep it. Pure."""

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from typing import Literal

import msgspec

from zlayer.errors import FilesNotKeptError

LINKED_FOLDER = "zlayer-data"  # the volume beside the code, into which links lead
_MAX_NAMED = 8  # paths in one sentence


class DataPath(msgspec.Struct, frozen=True, kw_only=True):
    """Written files for which one remedy exists.

    `folder`: the image has no code in it. `file`: it is beside code. `replaced-link`: the image has a link there.
    `pattern`: files beside code that are too many for links, or whose names cannot be printed; `path` contains `*`.
    """

    path: str
    kind: Literal["folder", "file", "replaced-link", "pattern"]
    example: str = ""  # the path of a file in the folder or pattern: a database, if there is one
    has_database: bool = False

    @property
    def text(self) -> str:
        """The path, with an example of its files."""
        return f"{self.path} (with {self.example})" if self.example else self.path


class DataFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The data of one container outside its volumes."""

    paths: tuple[DataPath, ...] = ()
    databases: tuple[str, ...] = ()  # some SQLite files and PostgreSQL lock files among them
    is_complete: bool = True  # False: there may be more


class Remedy(msgspec.Struct, frozen=True, kw_only=True):
    """How the files at one path are kept."""

    files: DataPath
    volume: str = ""  # the name of the volume to add; empty: no volume helps
    target: str = ""
    per_replica: bool = False
    build_step: str = ""  # a line for the end of the Dockerfile
    manual_step: str = ""  # what the user has to change besides


class FilesAtRisk(msgspec.Struct, frozen=True, kw_only=True):
    """The data outside of volumes that a new revision deletes in one service."""

    deployment: str
    service: str
    remedies: tuple[Remedy, ...]
    is_refused: bool = False  # by `disposable` or `Origins.guards_databases`, the server refuses the revision
    is_removed: bool = False  # the revision lacks the service
    disposable: tuple[str, ...] = ()  # the present paths of that field
    has_volumes: bool = False

    @property
    def what(self) -> str:
        """The loss in one sentence."""
        return self.describe("removing" if self.is_removed else "replacing")

    def describe(self, action: str) -> str:
        """Return the loss by an action, such as "stopping"."""
        paths = name_paths([remedy.files for remedy in self.remedies])
        return f"{action} {self.deployment}/{self.service} deletes what it has written outside of volumes: {paths}"

    @property
    def fix(self) -> str:
        """Both remedies in one line."""
        steps = (f"{place}: `{line}`" if line else place for place, line in self.list_keeping_steps())
        place, line = self.describe_disposal()
        return f"to keep these files, {'; '.join(steps)}. If they may be deleted, {place}: `{line}`"

    def list_keeping_steps(self, dockerfile: str = "") -> Iterator[tuple[str, str]]:
        """Yield each instruction that keeps the files, with its line to paste, if it has one."""
        if self.is_removed:
            yield f"first deploy the service {self.service} once more, with the following change", ""
        volumes = list(dict.fromkeys(format_volume(remedy) for remedy in self.remedies if remedy.volume))
        if self.has_volumes:
            yield from ((f"add to the volumes of {self.service}", f"- {volume}") for volume in volumes)
        elif volumes:
            yield f"write in the service {self.service}", f"volumes: [{', '.join(volumes)}]"
        for remedy in self.remedies:
            if remedy.build_step:
                yield f"append to {dockerfile or 'the Dockerfile'}", remedy.build_step
        for step in dict.fromkeys(remedy.manual_step for remedy in self.remedies if remedy.manual_step):
            yield step, ""

    def describe_disposal(self) -> tuple[str, str]:
        """Return the instruction that gives the files up, and its line to paste."""
        paths = dict.fromkeys([*self.disposable, *(remedy.files.path for remedy in self.remedies)])
        place = (
            f"first deploy the service {self.service} with"
            if self.is_removed
            else f"write in the service {self.service}"
        )
        return place, f"disposable: [{', '.join(map(_quote, paths))}]"


def refuse_deletion(risks: Sequence[FilesAtRisk], *, is_stop: bool = False) -> FilesNotKeptError:
    """Return the refusal of a revision or a stop, with all remedies."""
    what = ". ".join(risk.describe("stopping") if is_stop else risk.what for risk in risks)
    alternatives = [risk.fix for risk in risks]
    alternatives.append("a change of the deployment file takes effect with `zlayer ship` or `zlayer deploy`")
    if is_stop:
        commands = "; ".join(f"zlayer freeze {risk.deployment}/{risk.service}" for risk in risks)
        alternatives.insert(0, f"to pause the replicas, and keep their files: {commands}")
    once = "to delete the files this once, add --delete-files PATH for each; in the API: ?delete_files=PATH"
    refusal = FilesNotKeptError(what, fix=join_advice([once, *alternatives]))
    refusal.files = list_paths(risks)
    refusal.alternatives = tuple(alternatives)
    return refusal


def list_paths(risks: Sequence[FilesAtRisk]) -> tuple[str, ...]:
    """Return the paths that a request has to give up."""
    return tuple(dict.fromkeys(remedy.files.path for risk in risks for remedy in risk.remedies))


def join_advice(ways: Sequence[str]) -> str:
    """Return the ways out of a refusal as sentences."""
    return ". ".join([*ways[:1], *(way[:1].upper() + way[1:] for way in ways[1:])])


def name_paths(paths: Sequence[DataPath]) -> str:
    """Return the first paths, and the number of the others."""
    others = f" and {len(paths) - _MAX_NAMED} more" if len(paths) > _MAX_NAMED else ""
    return ", ".join(one.text for one in paths[:_MAX_NAMED]) + others


def format_volume(remedy: Remedy) -> str:
    """Return the remedy's entry of `volumes` as YAML."""
    options = ", per_replica: true" if remedy.per_replica else ""
    return f"{{name: {_quote(remedy.volume)}, target: {_quote(remedy.target)}{options}}}"


def plan_remedies(
    paths: Sequence[DataPath], used_names: Collection[str], used_targets: Collection[str], *, per_replica: bool
) -> tuple[Remedy, ...]:
    """Return a remedy for each path. Each has a new volume, because only that starts with a replica's files."""
    names: dict[str, str] = {}  # by target
    remedies = []
    for files in paths:
        if files.kind == "pattern":
            step = f"move {files.path} into a new folder by `zlayer exec`, let the app use that, and deploy again"
            remedies.append(Remedy(files=files, manual_step=step))
            continue
        beside = posixpath.join(posixpath.dirname(files.path), LINKED_FOLDER)
        target = files.path if files.kind == "folder" else _choose_unused(beside, used_targets)
        if target not in names:
            names[target] = _choose_unused(_name_volume(target), {*used_names, *names.values()})
        build_step, manual_step = _describe_link(files, target)
        remedies.append(
            Remedy(
                files=files,
                volume=names[target],
                target=target,
                per_replica=per_replica,
                build_step=build_step,
                manual_step=manual_step,
            )
        )
    return tuple(remedies)


def _describe_link(files: DataPath, target: str) -> tuple[str, str]:
    """Return the line of the Dockerfile that links a file into the volume, and what the user has to do besides."""
    if files.kind == "folder":
        return "", ""
    moved = posixpath.join(target, posixpath.basename(files.path))
    file, folder, kept = map(shlex.quote, (files.path, target, moved))
    if files.kind == "replaced-link":
        step = f"change the app to use {moved}: it replaces the link {files.path}, so the file needs a folder"
        return f"RUN mkdir -p {folder} && ln -sf {kept} {file}", step
    return write_link_step(files.path, target), ""


def write_link_step(path: str, target: str) -> str:
    """Return the line of a Dockerfile that replaces a file by a link into the volume at `target`."""
    file, folder, kept = map(shlex.quote, (path, target, posixpath.join(target, posixpath.basename(path))))
    # The image's version moves, too: a new environment starts with it
    return f"RUN mkdir -p {folder} && (test ! -f {file} || mv {file} {folder}) && ln -s {kept} {file}"


def _name_volume(target: str) -> str:
    name = re.sub(r"[^a-z0-9]+", "-", posixpath.basename(target).lower())[:50].strip("-")
    return name if name[:1].isalpha() else f"data-{name}".rstrip("-")


def _choose_unused(name: str, used: Collection[str]) -> str:
    candidates = (name, *(f"{name}-{number}" for number in range(2, len(used) + 3)))
    return next(candidate for candidate in candidates if candidate not in used)


def _quote(text: str) -> str:
    """Return a printable text as YAML."""
    is_plain = re.fullmatch(r"[A-Za-z/][\w/.*-]*", text, re.ASCII) and text not in ("null", "true", "false")
    return text if is_plain else msgspec.json.encode(text).decode()
