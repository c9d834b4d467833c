"""Finds the front ends that are built into the image of their server."""

import posixpath
from collections.abc import Iterator

from zlayer.convert.apps.findings import WEB, Runtime
from zlayer.convert.apps.languages import BY_MARKER, find_app_folders, why_not_deployed
from zlayer.convert.apps.node.frameworks import find_framework
from zlayer.convert.apps.node.package_json import FILE, Package
from zlayer.convert.apps.project import Project
from zlayer.errors import InvalidError


def list_bundled_pages(app: Project, runtime: Runtime) -> Iterator[Project]:
    """Yield the code of each front end: the app itself, or a folder of it."""
    if runtime.site is not None or not runtime.is_bundled or WEB not in runtime.processes:
        return
    candidates = (folder for folder, marker in find_app_folders(app.names).items() if marker == FILE)
    folders = [folder for folder in candidates if not why_not_deployed(folder) and _has_pages(app, f"{folder}/{FILE}")]
    if _has_pages(app, FILE):
        page = next(iter(app.match(r"^(\w+/)?index\.html$")), "")
        folder = posixpath.dirname(page)
        if folder and not runtime.is_front_end and folder not in ("public", "src"):
            folders.append(folder)
        else:
            yield app
    for folder in dict.fromkeys(folders):
        pages = app.within(folder, is_member=False)
        pages.folder = posixpath.join(app.folder, folder)
        pages.load_code(BY_MARKER[FILE].code)
        yield pages


def _has_pages(app: Project, file: str) -> bool:
    try:
        return find_framework(app.decode(file, Package).versions).renders_pages
    except InvalidError:  # the build may not need that folder
        return False
