"""Finds the apps of a project, and decides which of them are its front end and its API."""

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from zlayer.convert.apps.api_calls import find_api_calls
from zlayer.convert.apps.detect import read_runtime
from zlayer.convert.apps.findings import RELEASE, WEB, Runtime
from zlayer.convert.apps.folder_commands import SERVES_FILES, find_started_folder, list_steps
from zlayer.convert.apps.languages import BY_MARKER, PAGES, find_app_folders, why_not_deployed
from zlayer.convert.apps.node.package_json import is_workspace
from zlayer.convert.apps.project import Project, check_plain
from zlayer.errors import InvalidError, NotFoundError

_MOBILE = re.compile(r'"(expo|react-native|electron|@tauri-apps/api|@nativescript/core)" *:')
_PAGE_FOLDERS = re.compile(r"(?i)(front-?end|client|web|ui|www)/index\.html")
_SERVER_PACKAGES = frozenset({"express", "fastify", "hono", "koa", "elysia", "fastapi", "flask", "django"})
_NO_COMMAND = "a server whose start command is unknown"

# Gets what is sought, and the folders that may be it. Returns one of them, or raises InvalidError
Choose = Callable[[str, Sequence[str]], str]


class Part(NamedTuple):
    """An app of a project."""

    project: Project
    marker: str
    runtime: Runtime

    @property
    def folder(self) -> str:
        """The path below the project's folder; empty for that folder itself."""
        return self.project.folder


class Layout(NamedTuple):
    """The apps to deploy. Only `web` and `api` are public, and there is no `api` without `web`."""

    web: Part | None
    api: Part | None = None
    others: Sequence[Part] = ()
    left_out: Mapping[str, str] = {}  # the reason, by folder

    @property
    def parts(self) -> list[Part]:
        """All apps, the public ones first."""
        return [part for part in (self.web, self.api, *self.others) if part is not None]


def read_single(root: Project, marker: str) -> Layout:
    """Return the project as one app. Raises ZlayerError."""
    return Layout(Part(root, marker, read_runtime(root, marker)))


def find_layout(root: Project, marker: str, choose: Choose) -> Layout:
    """Return the apps of a project. `marker`: that of the root's app, or nothing. Raises ZlayerError."""
    markers = find_app_folders(root.names)
    left_out = {folder: why for folder in markers if (why := _why_left_out(root, folder))}
    markers = {folder: one for folder, one in markers.items() if folder not in left_out}
    own = _read_root(root, marker, markers)
    started = find_started_folder(root) if markers else ""
    if own is not None and (_is_same_app(own, started) if started in markers else _contains_all(root, own, markers)):
        return read_single(root, marker)._replace(left_out=left_out)
    if own is not None:
        markers = {folder: one for folder, one in markers.items() if folder == started or not _belongs_to(own, folder)}
        own = _read_part(root.without(markers), marker)
    elif pages := next(filter(_PAGE_FOLDERS.fullmatch, root.names), ""):
        markers.setdefault(posixpath.dirname(pages), PAGES)
    parts = [own] if own is not None else []
    for folder, one in markers.items():
        found = _read_folder(root, folder, one, own)
        if isinstance(found, Part):
            parts.append(found)
        elif found:
            left_out[folder] = found
    # The root's file may list the packages of the only app, whose code is in a folder
    shares_language = len(parts) == 1 and own is None and BY_MARKER.get(parts[0].marker) == BY_MARKER.get(marker, "")
    shares_packages = shares_language and not is_workspace(root) and started not in markers
    if shares_packages and (single := read_single(root, marker)).parts[0].runtime.processes:
        return single._replace(left_out=left_out)
    if not parts and marker:
        return read_single(root, marker)._replace(left_out=left_out)
    if not parts:
        why = "; ".join(f"{folder}: {reason}" for folder, reason in list(left_out.items())[:10])
        fix = f"name the folder of an app: zlayer ship {next(iter(left_out), 'FOLDER')}. Or write a Dockerfile"
        raise NotFoundError("there is nothing to ship", why=why, fix=fix)
    layout = _assign_roles(parts, own, started, left_out, choose)
    _check_api(layout)
    return layout


def _check_api(layout: Layout) -> None:
    """Stop if the front end would be shipped without the server that it calls."""
    folder = next((folder for folder, why in layout.left_out.items() if why == _NO_COMMAND), "")
    if not folder or layout.api is not None or layout.web is None or not layout.web.runtime.is_front_end:
        return
    calls = find_api_calls(layout.web.project)
    if calls.variables or (calls.has_any and layout.web.runtime.site is not None):
        raise InvalidError(
            f"the command that starts the server in {folder} is unknown",
            why="the front end calls an API",
            fix=f"write `web: COMMAND` in a file called {folder}/Procfile",
        )


def _why_left_out(root: Project, folder: str) -> str:
    if _MOBILE.search(root.read_start(f"{folder}/package.json")):
        return "an app for phones or desktops"
    return why_not_deployed(folder)


def _read_part(project: Project, marker: str) -> Part:
    try:
        return Part(project, marker, read_runtime(project, marker))
    except InvalidError as exc:
        if not project.folder:
            raise
        raise InvalidError(f"{project.folder}: {exc.what}", where=exc.where, why=exc.why, fix=exc.fix) from exc


def _read_root(root: Project, marker: str, markers: Mapping[str, str]) -> Part | None:
    """Return the root's app. None: it has none, or only scripts that start the apps in its folders."""
    if not marker:
        return None
    own = _read_part(root.without(markers), marker)
    runtime = own.runtime
    if runtime.site is None and not runtime.processes.keys() - {RELEASE}:
        return None
    if runtime.site is not None or runtime.has_web_framework or runtime.is_bot:
        return own
    is_declared = any(process.origin == "Procfile" for process in runtime.processes.values())
    starts_others = is_workspace(root) or any(_mentions(runtime.commands, folder) for folder in markers)
    if not starts_others or is_declared or _is_served_by_server(root, marker, markers):
        return own
    return None


def _is_served_by_server(root: Project, marker: str, markers: Mapping[str, str]) -> bool:
    """Return whether the code in one folder serves the files of another."""
    whole = root.without(())
    whole.load_code(BY_MARKER[marker].code)
    texts = {file: whole.code[file] for file, _ in whole.search(SERVES_FILES)}
    return any(
        _mentions(text, posixpath.basename(folder)) and not file.startswith(f"{folder}/")
        for file, text in texts.items()
        for folder in markers
    )


def _contains_all(root: Project, own: Part, markers: Mapping[str, str]) -> bool:
    is_started_from_root = is_workspace(root) and own.runtime.site is None and not own.runtime.has_web_framework
    is_wrapper = not own.runtime.has_web_framework and any(_mentions(own.runtime.commands, one) for one in markers)
    return is_started_from_root or is_wrapper or all(_belongs_to(own, folder) for folder in markers)


def _is_same_app(own: Part, started: str) -> bool:
    """Return whether the root's app is only another way to run the server in a folder, and no front end for it."""
    return not own.runtime.is_front_end or any(step.folder for step in list_steps(own.runtime.commands, {started}))


def _belongs_to(own: Part, folder: str) -> bool:
    """Return whether the root's app builds, imports or serves a folder."""
    name = re.escape(folder)
    uses = rf"""^ *(from|import) {re.escape(folder.replace("/", "."))}\b|["']\./{name}\b"""
    if own.runtime.site is None and not own.runtime.is_front_end:
        uses += rf"""|["'/]{name}(/(dist|build|out|public)\b|["'] *[,/] *["'](dist|build|out)\b)"""
    is_in_django_app = bool(own.runtime.settings) and f"{posixpath.dirname(folder)}/apps.py" in own.project.names
    return _mentions(own.runtime.commands, folder) or is_in_django_app or bool(own.project.locate(uses))


def _mentions(text: str, folder: str) -> bool:
    name = re.escape(folder)
    in_path, as_argument = rf"(?<![\w@-]){name}/", rf"(\bcd|prefix|cwd|dir|-C|-w|workspace|filter)[ =](\./)?{name}\b"
    return re.search(rf"""{in_path}|{as_argument}|\.\./{name}\b|["']{name}["']""", text) is not None


def _read_folder(root: Project, folder: str, marker: str, own: Part | None) -> Part | str:
    """Return the app in a folder, or why it is left out; nothing for a library of the workspace."""
    is_optional = own is not None and own.runtime.site is None and not find_api_calls(own.project).variables
    if marker != PAGES and not (language := BY_MARKER[marker]).reader:
        if is_optional or (own is not None and not find_api_calls(own.project).has_any):
            return f"an app in {language.title} needs a Dockerfile"
        raise InvalidError(
            f"the app in {folder} is written in {language.title}, and needs a Dockerfile",
            fix=f"add one there, and type: zlayer ship {folder}. Then ship the other apps by their folders or files",
        )
    is_member = marker == "package.json" and is_workspace(root)
    try:
        part = _read_part(root.within(check_plain(folder, folder), is_member=is_member), marker)
    except InvalidError as exc:
        if not is_optional:
            raise
        return exc.what.removeprefix(f"{folder}: ")
    if part.runtime.site is None and not part.runtime.is_surely_an_app:
        if not _SERVER_PACKAGES.isdisjoint(part.runtime.packages):
            return _NO_COMMAND
        return "" if is_member else "nothing shows that it is a server"
    return part


def _assign_roles(
    parts: Sequence[Part], own: Part | None, started: str, left_out: Mapping[str, str], choose: Choose
) -> Layout:
    """`started`: the folder whose app the project's files for other platforms start."""
    fronts = [part for part in parts if part.runtime.is_front_end]
    servers = [part for part in parts if WEB in part.runtime.processes and part not in fronts]
    workers = [part for part in parts if part not in fronts and part not in servers]
    reasons = dict(left_out)
    if own is not None:
        reasons |= {folder: why for folder, why in _list_unrelated(own, fronts, servers) if folder != started}
        fronts, servers = ([part for part in kind if part.folder not in reasons] for kind in (fronts, servers))
    front = _choose("front end", fronts, choose)
    api = _choose("public server", [part for part in servers if started and part.folder == started] or servers, choose)
    reasons |= {part.folder or ".": "a second front end" for part in fronts if part is not front}
    others = [*(part for part in servers if part is not api), *workers]
    return Layout(front, api, others, reasons) if front is not None else Layout(api, None, others, reasons)


def _list_unrelated(own: Part, fronts: Sequence[Part], servers: Sequence[Part]) -> Iterator[tuple[str, str]]:
    """Yield the folders whose apps the root's app does not need: copies, experiments and tools are common there."""
    for part in (*fronts, *servers):
        if part is own:
            continue
        if (part in fronts) == (own in fronts):
            yield part.folder, f"a second {'front end' if part in fronts else 'server'}"
        elif part in fronts and (own.runtime.is_bundled or not find_api_calls(part.project).has_any):
            yield part.folder, "a front end that does not call the server"
        elif part in servers and own.runtime.site is None and not find_api_calls(own.project).variables:
            yield part.folder, "a server that the front end does not call"


def _choose(what: str, parts: Sequence[Part], choose: Choose) -> Part | None:
    if len(parts) < 2:
        return next(iter(parts), None)
    by_folder = {part.folder or ".": part for part in parts}
    return by_folder[choose(what, [*by_folder])]
