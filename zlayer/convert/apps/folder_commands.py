"""Follows shell commands into the folders of a project, and gives a folder's app the commands that only start it."""

import posixpath
import re
from collections.abc import Iterator, Set
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.findings import Declared, list_services
from zlayer.convert.apps.languages import BY_MARKER, find_app_folders
from zlayer.convert.apps.node.package_json import FILE, Package, is_workspace
from zlayer.convert.apps.platforms import read_platforms
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.python.packages import read_requirements
from zlayer.convert.apps.storage import Storage
from zlayer.convert.apps.variables import PUBLIC

SERVES_FILES = r"express\.static|serveStatic|sendFile|StaticFiles|static_folder|send_from_directory|STATICFILES_DIRS"
INSTALLS = re.compile(r"\b(npm|pnpm|bun|yarn) (.* )?(ci|i|install)\b|^yarn( --\S+)*$|\bpip3? install\b")
_PATH = r"""["']?([\w./-]+)["']?"""
_FOLDER_OPTION = re.compile(rf"^((?:\w+=\S* )*(?:npm|yarn|pnpm|bun)\b.*?) (?:--prefix|--cwd|--dir|-C)[ =]{_PATH}")
_SCRIPT = re.compile(r"^((?:\w+=\S* )*(?:node|bun|tsx|ts-node|python3?) (?:-\S+ )*)([\w./-]+/[\w.-]+)")


class Step(NamedTuple):
    """A simple command, as it would be typed in the folder of the app that it concerns."""

    folder: str  # empty: the project's own
    command: str


class _Handover(NamedTuple):
    folder: str
    declared: Declared  # with commands for that folder


def list_steps(lines: str, folders: Set[str]) -> Iterator[Step]:
    """Yield the simple commands of lines, each of which starts in the project's folder. `folders`: those with apps."""
    for line in lines.split("\n"):
        current = "."
        for command in (part.strip(" ()") for part in re.split(r"&&|\|\||;", line)):
            if change := re.fullmatch(rf"cd {_PATH}", command):
                current = posixpath.normpath(posixpath.join(current, change[1]))
            elif command:
                yield _locate(command, current, folders)


def has_packages(project: Project, folder: str, marker: str) -> bool:
    """Return whether the installation of the project's own packages includes those of a folder. Raises InvalidError."""
    if not project.select(*BY_MARKER[marker].markers):
        return False
    inner = project.within(folder, is_member=False)
    if marker == FILE:
        needed = inner.decode(FILE, Package).versions.keys()
        return is_workspace(project) or needed <= project.decode(FILE, Package).versions.keys()
    return marker == "go.mod" or read_requirements(inner).packages <= read_requirements(project).packages


def read_declared(project: Project) -> Declared:
    """Return the declarations for an app. Those of the whole project belong to a folder's app if their commands only
    start that app. Raises InvalidError, SpecInvalidError."""
    declared = read_platforms(project)
    if project.keeps_guesses or not (project.folder or project.excluded):
        return declared
    handover = _find_handover(project.root)
    if handover is not None and handover.folder == project.folder:
        return declared if declared.processes else handover.declared
    if handover is None or handover.folder not in project.excluded:
        return declared
    env = {name: value for name, value in declared.env.items() if PUBLIC.fullmatch(name)}
    return replace(declared, processes={}, env=env, wanted=frozenset(env), storage=Storage(), warnings=())


def find_started_folder(root: Project) -> str:
    """Return the folder whose app gets the declarations of the whole project, or nothing. Raises ZlayerError."""
    handover = None if root.keeps_guesses else _find_handover(root)
    return "" if handover is None else handover.folder


def _find_handover(root: Project) -> _Handover | None:
    markers = {folder: one for folder, one in find_app_folders(root.names).items() if BY_MARKER[one].reader}
    if not root.select(*BY_MARKER):
        return None
    declared = read_platforms(root.without(markers))
    steps = {name: [*list_steps(one.command, markers.keys())] for name, one in declared.processes.items()}
    folders = {step.folder for own in steps.values() for step in own}
    folder = folders.pop() if len(folders) == 1 else ""
    # The paths of volumes, and those that lead out of the folder, hold only in an image of the whole project
    if not folder or not list_services(declared.processes) or declared.storage.volumes:
        return None
    if any(".." in one.command or re.search(r"[|;()]", one.command) for one in declared.processes.values()):
        return None
    if has_packages(root, folder, markers[folder]) or _is_prepared_by_root(root, folder, declared):
        return None
    if _serves_outside_files(root.within(folder, is_member=False), markers[folder]):
        return None
    processes = {
        name: one._replace(command=" && ".join(step.command for step in steps[name]))
        for name, one in declared.processes.items()
    }
    return _Handover(folder, replace(declared, processes=processes))


def _locate(command: str, current: str, folders: Set[str]) -> Step:
    if option := _FOLDER_OPTION.match(command):
        current, command = posixpath.normpath(posixpath.join(current, option[2])), option[1] + command[option.end() :]
    elif current == "." and (script := _SCRIPT.match(command)):
        path = posixpath.normpath(script[2])
        if folder := next((one for one in folders if path.startswith(f"{one}/")), ""):
            return Step(folder, script[1] + path.removeprefix(f"{folder}/") + command[script.end() :])
    return Step(current if current in folders else "", command)


def _is_prepared_by_root(root: Project, folder: str, declared: Declared) -> bool:
    """Return whether a script or a command of the project installs the folder's packages, as Heroku needs it."""
    package = root.decode(FILE, Package) if FILE in root.names else Package()
    scripts = [f"npm run {name}" for name in (package.build_script, "install", *package.install_hooks) if name]
    lines = package.expand("\n".join([*scripts, *(one.command for one in declared.processes.values())]))
    return any(step.folder and INSTALLS.search(step.command) for step in list_steps(lines, {folder}))


def _serves_outside_files(app: Project, marker: str) -> bool:
    app.load_code(BY_MARKER[marker].code)
    texts = (app.code[file] for file, _ in app.search(SERVES_FILES))
    return any(re.search(r"""["'/]\.\.[/"'].*\b(dist|build|out)\b""", text) for text in texts)
