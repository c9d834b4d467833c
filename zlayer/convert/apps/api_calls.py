"""Finds how a front end calls its API, and leads those calls to a path on the same domain.

A path needs no second domain and no CORS, and a preview of the front end calls the preview of the API.
"""

import posixpath
import re
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from zlayer.convert.apps.findings import OWN_URL, Runtime
from zlayer.convert.apps.project import Project, find
from zlayer.convert.apps.variables import LOCAL_ADDRESS, PUBLIC, list_variables
from zlayer.errors import InvalidError

STRIPPED_PATH = "/backend"  # for an API whose own paths have no common start
MAX_PATHS = 10
MAX_NAMED = 8  # files in a warning
_API_VARIABLE = re.compile(
    r"((VITE|REACT_APP|VUE_APP|NG_APP|GATSBY|(NEXT_|NUXT_)?PUBLIC)_(APP_)?(?P<base>BASE_URL)?)?"
    r"(?(base)|(BASE_)?(API|BACKEND|SERVER)(_API)?(_?BASE)?(_?(URL|URI|ENDPOINT|HOST|ORIGIN))?)"
)
_SITE_VARIABLE = re.compile(r"(\w+_)?(CORS|ALLOWED|CLIENT|FRONTEND)(_\w+)?_(ORIGINS?|URLS?)")
_RELATIVE_CALL = (
    r"""(?:\b(?:fetch|axios(?:\.\w+)?|http\.\w+)(?:<[^(\n]*>)?\(\s*|baseURL: *)["'`](/[a-z][\w-]*)(?![\w.-]*\.\w)"""
)
_API_PREFIX = r"""["'`](/api)[/"'`]"""
_LOCAL_URL = r"""^.*["'`](?:https?|wss?)://(?:localhost|127\.0\.0\.1):\d+.*"""
_HOSTED_URL = r"""^.*["'`](?:https://)?([\w-]+\.(?:onrender\.com|up\.railway\.app|herokuapp\.com|fly\.dev))\b.*"""
_BUILD_SCRIPT = re.compile(r"(scripts|tools)/.*|set-?env\.\w+")
# The settings of build tools. Pages load files such as src/config.js, which often have the API's address
_OF_TOOLS = r"([\w.-]+[.-]|(.*/)?(vite|vitest|webpack|next|vue)[\w.]*)config[\w.]*$|(.*/)?[\w.-]*[pP]roxy[\w.]*$"
_OF_BROWSERS = rf"^(?!{_OF_TOOLS}|(.*/)?(scripts|server)/|(src/)?(app|pages)/api/)"
_ADDRESS = re.compile(r"(?:\w+://[^/]*)?((?:/[\w.-]+)*/?)")
_ADMIN = r"""path\(\s*r?["']\^?([\w/-]*\w)/["'], *admin\.site\.urls"""
_OWN_ROUTES = r"^(src/)?(app|pages|routes|server)/api/"


class ApiCalls(NamedTuple):
    """What a front end's code shows of its API."""

    variables: tuple[str, ...]  # that hold its address
    paths: tuple[str, ...]  # the first segments of relative addresses
    local_file: str  # the first one that calls localhost

    @property
    def has_any(self) -> bool:
        """Whether there is a sign of an API."""
        return bool(self.variables or self.paths or self.local_file)


class Connection(NamedTuple):
    """What a front end and its API get. `paths`: the API's, each with whether the proxy removes it."""

    front_env: Mapping[str, str]
    api_env: Mapping[str, str]
    paths: Mapping[str, bool]


def find_api_calls(project: Project) -> ApiCalls:
    """Search the code of a front end."""
    names = list_variables(project, frozenset(), frozenset()).names
    calls = (
        match[1] for pattern in (_API_PREFIX, _RELATIVE_CALL) for _, match in project.search(pattern, _OF_BROWSERS)
    )
    paths = () if project.match(_OWN_ROUTES) else tuple(dict.fromkeys(calls))[:MAX_PATHS]
    variables = tuple(sorted(filter(_API_VARIABLE.fullmatch, names)))
    return ApiCalls(variables, paths, project.locate(_LOCAL_URL, _OF_BROWSERS))


def connect(
    front: Project,
    front_runtime: Runtime,
    api: Project,
    api_runtime: Runtime,
    address: str,
    examples: Mapping[str, str],
) -> Connection:
    """Return the variables and paths. `address`: the API's inside the cluster. `examples`: the front end's values on a
    laptop. Raises InvalidError if the front end cannot be led to the API."""
    calls = find_api_calls(front)
    calls = calls._replace(variables=tuple(name for name in calls.variables if _has_effect(front, front_runtime, name)))
    if not (calls.variables or calls.paths):
        _refuse_fixed_address(front, calls.local_file)
    has_sockets = "socket.io-client" in front_runtime.packages
    is_rewritten = bool(front.locate(r"rewrite.*\^\\?/api", "config")) and not api.locate(_API_PREFIX)
    # A call that only looks relative may get the variable's value as its base
    paths = {path: is_rewritten for path in calls.paths if is_rewritten or api.locate(rf"""["'`/]{path[1:]}\b""")}
    front_env = {}
    for name in calls.variables:
        path = _find_path(front, name, examples)
        if front_runtime.site is None and not PUBLIC.fullmatch(name):  # its server calls the API
            front_env[name] = address + path
            continue
        if path:
            paths[find(r"^(/[^/]+)", path)] = is_rewritten
        elif not has_sockets:  # Socket.IO would take a path for a namespace
            path, paths[STRIPPED_PATH] = STRIPPED_PATH, True
        # A server that renders pages cannot call a relative address
        front_env[name] = path if front_runtime.site is not None and path else OWN_URL + path
    if has_sockets:
        paths["/socket.io"] = False
    if not front.match(_OWN_ROUTES) and (api.locate(_API_PREFIX) or not (paths or front_env)):
        paths.setdefault("/api", False)
    if api.locate(r"""\.(use|mount)\(\s*["']/uploads["']"""):
        paths.setdefault("/uploads", False)
    admin = _list_admin_paths(api, api_runtime, paths)
    is_free = admin and not (front.locate(rf"""["'`]{admin[0]}\b""") or front.match(rf"{admin[0]}[/.]"))
    if is_free and STRIPPED_PATH not in paths and not api.keeps_guesses:
        paths |= dict.fromkeys(admin, False)
    return Connection(front_env, _describe_site(api, api_runtime, paths), paths)


def connect_in_image(
    pages: Project, app: Project, runtime: Runtime, examples: Mapping[str, str], given: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that lead pages to the server in their own image, and make that server accept them.
    `examples`: the values on a laptop. `given`: those that the user has written, which may name another API."""
    env = {}
    for name in find_api_calls(pages).variables:
        if not PUBLIC.fullmatch(name) or not pages.locate(rf"\b{name}\b", _OF_BROWSERS):
            continue
        default = _find_default(pages, name)
        if _is_elsewhere(given.get(name) or default or "") or default == "":  # an empty default means the own server
            continue
        # A server that renders pages often calls an API that is not in the project
        if runtime.is_front_end and f":{runtime.port}" not in (examples.get(name) or default or ""):
            continue
        path = _find_path(pages, name, examples)
        env[name] = path if path and not runtime.is_front_end else OWN_URL + path
    if not runtime.is_front_end:
        env |= {
            name: url
            for name, url in _describe_site(app, runtime, {}).items()
            if not _is_elsewhere(given.get(name, ""))
        }
    return env


def warn_of_admin(api: Project, runtime: Runtime, paths: Mapping[str, bool]) -> Iterator[str]:
    """Yield a warning if Django's admin is not at its usual path."""
    if not (admin := _list_admin_paths(api, runtime, paths)):
        return
    if STRIPPED_PATH in paths:
        yield f"Django's admin is at {STRIPPED_PATH}{admin[0]}/, because {admin[0]}/ belongs to the front end"
    else:
        what = f"the front end answers {' and '.join(admin)}, which Django's admin needs"
        yield f"{what}. Try: copy an endpoint of api in zlayer.yaml for each, with a new name and that `path`"


def warn_of_local_calls(project: Project, known: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning if the pages call localhost. `known`: the variables that have a value."""
    if files := [*dict.fromkeys(file for file, _ in _search_calls(project, _LOCAL_URL, known))]:
        others = f" and {len(files) - MAX_NAMED} more files" if len(files) > MAX_NAMED else ""
        what = f"{', '.join(files[:MAX_NAMED])}{others} may call localhost, which is each visitor's own machine"
        yield f"{what}. Try: read the address from a variable"


def warn_of_hosted_calls(project: Project, known: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning if the pages call a server at another platform, although the project has their API."""
    for file, line in islice(_search_calls(project, _HOSTED_URL, known), 1):
        yield f"{file} may call {line[1]}, and not the new API. Try: read the address from a variable"


def warn_of_redirects(api: Runtime, paths: Mapping[str, bool]) -> Iterator[str]:
    """Yield a warning if the API cannot learn the path that the proxy removes."""
    if paths.get(STRIPPED_PATH) and api.breaks_with_root_path:
        what = f"this release of FastAPI leaves {STRIPPED_PATH} out of its redirects, such as from /orders to /orders/"
        yield f"{what}, so those calls fail. Try: require fastapi>=0.109, and set UVICORN_ROOT_PATH={STRIPPED_PATH}"


def _search_calls(project: Project, pattern: str, known: Mapping[str, str]) -> Iterator[tuple[str, re.Match[str]]]:
    """Yield the lines with a fixed address that is not just the default of a known variable, each with its file."""
    for file, line in project.search(pattern, _OF_BROWSERS):
        before = project.code[file][max(0, line.start() - 100) : line.end()]  # the variable may precede the line
        if not any(name in before for name in known) and re.search(r"(?i)fetch|axios|url|api|socket|\bio\(", line[0]):
            yield posixpath.join(project.folder, file), line


def _has_effect(project: Project, runtime: Runtime, variable: str) -> bool:
    """Return whether a variable reaches the pages. Angular apps have a script that writes it into their source, which
    often only the settings of the former platform run."""
    readers = {file for file, _ in project.search(rf"\benv\W+{variable}\b")}
    unused = {one for one in readers if _BUILD_SCRIPT.fullmatch(one) and one.rpartition(".")[0] not in runtime.commands}
    return not readers or readers != unused


def _refuse_fixed_address(project: Project, local_file: str) -> None:
    fix = "let it call a path such as /api/…, or read the address from a variable such as VITE_API_URL"
    for file, line in project.search(_HOSTED_URL, _OF_BROWSERS):
        what = f"{posixpath.join(project.folder, file)} calls its API at {line[1]}"
        raise InvalidError(what, why="the new site would use that server and its data, and not the new API", fix=fix)
    if local_file:
        what = f"{posixpath.join(project.folder, local_file)} calls its API at localhost"
        raise InvalidError(what, why="that is each visitor's own machine", fix=fix)


def _find_path(project: Project, name: str, examples: Mapping[str, str]) -> str:
    """Return the path that the variable's value has on a laptop."""
    default, example = _find_default(project, name), examples.get(name, "")
    is_example_first = _ADDRESS.fullmatch(example) and not project.keeps_guesses  # and not a text such as YOUR_URL
    address = _ADDRESS.fullmatch((example or default or "") if is_example_first else (default or example))
    if address is None or {".", ".."} & {*address[1].split("/")}:
        return ""
    return address[1].removesuffix("/")


def _find_default(project: Project, name: str) -> str | None:
    """Return the value that the code takes without the variable."""
    defaults = project.search(rf"""\b{name}\b["'\])]*\s*(?:\|\||\?\?)\s*["'`]([^"'`\s]*)""")
    return next((match[1] for _, match in defaults), None)


def _is_elsewhere(value: str) -> bool:
    """Return whether a value names a host that is neither the laptop nor the project's former platform."""
    return "://" in value and not (LOCAL_ADDRESS.search(value) or re.search(_HOSTED_URL, f'"{value}'))


def _list_admin_paths(api: Project, runtime: Runtime, paths: Mapping[str, bool]) -> list[str]:
    """Return the paths of Django's admin and of its static files that do not lead to the API."""
    if not runtime.settings or not (admin := api.find(_ADMIN, r"urls\.py$")):
        return []
    static = api.find(r"""^ *STATIC_URL *= *["']/?([\w/-]*\w)/?["']""") or "static"
    wanted = (f"/{admin.lstrip('/')}", f"/{static}/admin")
    return [path for path in wanted if not any(f"{path}/".startswith(f"{known}/") for known in paths)]


def _describe_site(api: Project, runtime: Runtime, paths: Mapping[str, bool]) -> dict[str, str]:
    """Return the API's variables that name the front end, or the path at which visitors reach it."""
    names = filter(_SITE_VARIABLE.fullmatch, sorted(list_variables(api, runtime.packages, runtime.wanted).names))
    # pydantic would expect JSON for a list
    env = {name: OWN_URL for name in names if not api.locate(rf"(?i)^ +{name} *: *(list|set)\b")}
    if paths.get(STRIPPED_PATH) and "uvicorn" in runtime.commands and not runtime.breaks_with_root_path:
        env["UVICORN_ROOT_PATH"] = STRIPPED_PATH  # or its redirects would lead to the front end
    if paths.get(STRIPPED_PATH) and runtime.settings:
        env["ZLAYER_PATH"] = STRIPPED_PATH  # Django's written settings read it
    return env
