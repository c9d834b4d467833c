"""An app without a Dockerfile, and the deployment file that was written for one."""

import contextlib
import os
import re
from collections.abc import Collection
from pathlib import Path

from zlayer.cli.ship.deployment_file import FILE, Source, check_is_new
from zlayer.cli.ship.kinds import site
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.private_files import SERVER, find_private_files, list_visible_files
from zlayer.cli.spec.files import read_if_exists
from zlayer.convert.apps.languages import BUILT_MARKERS, BY_MARKER, MAX_DEPTH, find_app_folders
from zlayer.errors import NotFoundError

MARKERS = tuple(BY_MARKER)
_INSTALLED = ("node_modules", "venv", "vendor")
_MAX_FOLDERS = 2000  # of one level


def find_file(folder: Path, names: Collection[str]) -> str | None:
    """See `Kind`. A folder with a start page is a site, unless it has packages to install. A project with apps in its
    folders is marked by itself, as "."."""
    marker = next((name for name in MARKERS if name in names), None)
    inner = _find_inner_apps(folder)
    if site.find_file(folder, names):
        if not re.search(rb'"(scripts|dependencies)"', read_if_exists(str(folder / "package.json")) or b""):
            if len(inner) > 1 and not site.is_published(folder) and _has_server(folder):
                return "."  # the page is left over from the time before its front end
            return None
        if site.is_published(folder):
            return None
    return "." if inner and (marker is None or BY_MARKER[marker].reader) else marker


def _find_inner_apps(folder: Path) -> list[str]:
    """Return the folders that have an app's marker. This is quick, and only decides whether git is asked."""
    paths, level = [], [folder]
    for _ in range(MAX_DEPTH):
        level = [path for parent in level for path in _list_folders(parent)][:_MAX_FOLDERS]
        paths += [
            f"{path.relative_to(folder)}/{name}"
            for path in level
            for name in MARKERS
            if os.access(path / name, os.R_OK)
        ]
    return [*find_app_folders(paths)]


def _list_folders(parent: Path) -> list[Path]:
    with contextlib.suppress(OSError), os.scandir(parent) as entries:
        folders = (entry for entry in entries if entry.is_dir(follow_symlinks=False))
        return [parent / one.name for one in folders if not one.name.startswith(".") and one.name not in _INSTALLED]
    return []


def _has_server(folder: Path) -> bool:
    return SERVER in find_private_files(folder, list_visible_files(folder))


def read(reading: Reading) -> Source | None:
    """See `Kind`. The rules are slow to import, and few projects need them."""
    file = reading.file
    if file.is_dir():
        from zlayer.cli.ship.apps.first_ship import read_new_app

        markers = (name for name in BUILT_MARKERS if (file / name).is_file())
        return read_new_app(reading, next(markers, ""))
    if (language := BY_MARKER.get(file.name)) is not None and not language.reader:
        why = f"an app in {language.title} ({file.name}) needs a Dockerfile; only Node.js, Python and Go need none"
        built = f". For the static site: zlayer ship {output}" if (output := site.find_output(file.parent)) else ""
        raise NotFoundError("there is nothing to ship", why=why, fix=f"add a Dockerfile; {language.dockerfile}{built}")
    if file.name in MARKERS:
        from zlayer.cli.ship.apps.first_ship import read_new_app

        check_is_new(file)
        return read_new_app(reading, file.name)
    if file.name == FILE and "zlayer.Dockerfile" in reading.text and not re.search(r"(?m)^compose:", reading.text):
        from zlayer.cli.ship.apps.later_ships import read_written_app

        return read_written_app(reading, BUILT_MARKERS)
    return None
