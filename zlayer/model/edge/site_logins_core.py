"""Finds the files of a static site that its former host has restricted, by rules that have no effect here. Pure.

Sources: docs.netlify.com, "Basic authentication with custom HTTP headers" and "Role-based access control";
httpd.apache.org, mod_authz_core, mod_access_compat, mod_rewrite and mod_alias.
"""

import fnmatch
import re
import tomllib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

import msgspec

from zlayer.model.deployment import Endpoint

REDIRECTS = "_redirects"
HEADERS = "_headers"
HTACCESS = ".htaccess"
NETLIFY = "netlify.toml"
AZURE = "staticwebapp.config.json"
_PATH_LINE = re.compile(r"(?:https?://[^/\s]*|(?=/))(\S*)")
_BASIC_AUTH = re.compile(r"(?im)^\s*basic-auth\s*:")
_ROLE = re.compile(r"(?i)\srole=")
_WILDCARD = re.compile(r"(\*|(?<=/):\w+)")
_RESTRICTION = re.compile(r"(?i)require\s+(?!all\s+granted|method|not\b)|deny\s+from\s+all")
_FORBIDDEN = re.compile(r'(?i)rewriterule\s+"?([^\s"!]+)"?\s+\S+\s+\[(.*,)?\s*(f|forbidden|r=40[134])\s*[,\]]')
_ON_PATH = re.compile(r'(?i)rewritecond\s+%\{REQUEST_URI\}\s+"?([^\s"!]+)"?(\s+\[NC\])?')
_FOR_STRANGERS = re.compile(r'(?i)rewritecond\s+%\{REMOTE_(ADDR|USER)\}\s+"?!')
_HIDDEN = re.compile(r'(?i)redirectmatch\s+40[134]\s+"?([^\s"]+)')
_SECTION = re.compile(r"""(?i)<(/?)(files|filesmatch|limit|limitexcept|if|elseif|else)\b\s*(~?)\s*["']?(.*?)["']?>""")
_OTHER_NAME = re.compile(r"(/index)?\.html?$")
_COMPRESSED = re.compile(r"\.(gz|br)$")


class Login(NamedTuple):
    """A rule that restricts access."""

    place: str  # such as `line 2 of _headers`
    covers: Callable[[str], bool]  # takes a file's path in the site


class _NetlifyRule(msgspec.Struct, rename={"path": "for", "source": "from"}):
    path: str = ""
    source: str = ""
    values: dict[str, object] = {}
    conditions: dict[str, object] = {}


class _NetlifyFile(msgspec.Struct):
    headers: list[_NetlifyRule] = []
    redirects: list[_NetlifyRule] = []


class _AzureRoute(msgspec.Struct, rename="camel"):
    route: str = ""
    allowed_roles: list[str] = []


class _AzureFile(msgspec.Struct):
    routes: list[_AzureRoute] = []


def is_rules_file(name: str) -> bool:
    """Return whether a file of a site may have such rules."""
    return name in (REDIRECTS, HEADERS, AZURE) or name.rpartition("/")[2] == HTACCESS


def has_password(headers: str) -> bool:
    """Return whether the text of `_headers` contains a login's password."""
    return _BASIC_AUTH.search(headers) is not None


def find_exposed(
    texts: Mapping[str, str], names: Collection[str], endpoints: Sequence[Endpoint]
) -> dict[str, list[str]]:
    """Return, by each rule's place, the files that it restricts and the endpoints do not. `texts`: by file name."""
    logins = [login for name, text in sorted(texts.items()) for login in _read_logins(name, text)]
    exposed = {
        login.place: [name for name in names if login.covers(name) and _is_open(name, endpoints)] for login in logins
    }
    return {place: found for place, found in exposed.items() if found}


def _read_logins(name: str, text: str) -> Iterator[Login]:
    if name == AZURE:
        return _read_azure(text)
    if name == NETLIFY:
        return _read_netlify(text)
    stripped = (line.strip() for line in text.removeprefix("\ufeff").split("\n"))
    lines = [(f"line {number} of {name}", line) for number, line in enumerate(stripped, 1) if line[:1] != "#"]
    if name == HEADERS:
        return _read_headers(lines)
    if name == REDIRECTS:
        return _read_redirects(lines)
    return _read_htaccess(name.removesuffix(HTACCESS), lines)


def _read_headers(lines: Iterable[tuple[str, str]]) -> Iterator[Login]:
    path = "/*"
    for place, line in lines:
        if found := _PATH_LINE.match(line):
            path = found[1]
        elif has_password(line):
            yield Login(place, _match_path(path))


def _read_redirects(lines: Iterable[tuple[str, str]]) -> Iterator[Login]:
    for place, line in lines:
        if (found := _PATH_LINE.match(line)) and _ROLE.search(line):
            yield Login(place, _match_path(found[1]))


def _read_netlify(text: str) -> Iterator[Login]:
    try:
        file = msgspec.convert(tomllib.loads(text), _NetlifyFile)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError):
        if re.search(r"(?i)basic-auth|\brole\b", text):  # any page may be meant
            yield Login(f"{NETLIFY}, which is no valid file of Netlify,", _match_path("/*"))
        return
    for rule in (*file.headers, *file.redirects):
        if {"basic-auth", "role"}.intersection(map(str.lower, (*rule.values, *rule.conditions))):
            path = urlsplit(rule.path or rule.source).path
            yield Login(f"the rule for {path} in {NETLIFY}", _match_path(path))


def _match_path(path: str) -> Callable[[str], bool]:
    """Return the test for a path of Netlify. `/a/*` also stands for `/a`, and that for `a.html` and `a/index.html`."""
    parts = _WILDCARD.split(path.rstrip("/"))
    parts[::2] = [re.escape(unquote(text)) for text in parts[::2]]
    parts[1::2] = [".*" if wildcard == "*" else "[^/]+" for wildcard in parts[1::2]]
    pattern = re.compile("".join(parts).replace("/.*", "(/.*)?"), re.IGNORECASE | re.DOTALL)

    def covers(name: str) -> bool:
        plain = _COMPRESSED.sub("", f"/{name}")
        return any(map(pattern.fullmatch, (f"/{name}", plain, _OTHER_NAME.sub("", plain))))

    return covers


def _read_htaccess(folder: str, lines: Iterable[tuple[str, str]]) -> Iterator[Login]:
    sections: list[str | None] = []  # the pattern of the file names in each open section; None: it does not count
    conditions: list[str] = []  # of the next RewriteRule
    for place, line in lines:
        if found := _FORBIDDEN.match(line):
            yield from _read_rewrite(place, folder, found[1], conditions)
        elif found := _HIDDEN.match(line):
            yield Login(place, _match_expression(folder, found[1], is_whole_path=True))
        if line.lower().startswith(("rewritecond", "rewriterule")):
            conditions = [*conditions, line] if line.lower().startswith("rewritecond") else []
        elif section := _SECTION.match(line):
            sections = sections[:-1] if section[1] else [*sections, _read_section(section)]
        elif _RESTRICTION.match(line) and None not in sections:
            yield Login(place, _match_folder(folder, [pattern for pattern in sections if pattern]))


def _read_rewrite(place: str, folder: str, expression: str, conditions: Sequence[str]) -> Iterator[Login]:
    """Yield a forbidding rule, unless it holds only for some visitors, such as robots."""
    tests = [_match_expression(folder, expression)]
    for condition in conditions:
        if found := _ON_PATH.fullmatch(condition):
            tests.append(_match_expression(folder, found[1], is_whole_path=True))
        elif not _FOR_STRANGERS.match(condition):
            return
    yield Login(place, lambda name: all(test(name) for test in tests))


def _read_azure(text: str) -> Iterator[Login]:
    try:
        routes = msgspec.json.decode(text.encode(errors="replace"), type=_AzureFile).routes
    except msgspec.MsgspecError:  # any page may be meant
        routes = [_AzureRoute("/*", ["any"])] if "allowedRoles" in text else []
    for one in routes:
        if one.allowed_roles and "anonymous" not in one.allowed_roles:
            yield Login(f"the rule for {one.route} in {AZURE}", _match_path(one.route))


def _read_section(section: re.Match[str]) -> str | None:
    """Return the pattern of the names for whose GET requests a section holds; None: for none, or for some requests."""
    kind, argument = section[2].lower(), section[4]
    if kind == "filesmatch" or section[3]:
        return argument
    if kind == "files":
        return "^" + fnmatch.translate(argument)
    has_get = "GET" in argument.split()
    if (kind == "limit" and has_get) or (kind == "limitexcept" and not has_get):
        return ""
    return None


def _match_expression(folder: str, expression: str, *, is_whole_path: bool = False) -> Callable[[str], bool]:
    """Return the test for a rule of mod_rewrite, which sees the path below its folder, or for one of mod_alias."""
    try:
        pattern = re.compile(expression)
    except re.error:  # as in `_match_folder`
        pattern = re.compile("")

    def covers(name: str) -> bool:
        path = f"/{name}" if is_whole_path else name.removeprefix(folder)
        return name.startswith(folder) and pattern.search(path) is not None

    return covers


def _match_folder(folder: str, patterns: Sequence[str]) -> Callable[[str], bool]:
    try:
        compiled = [re.compile(pattern) for pattern in patterns]
    except re.error:  # only Apache's PCRE knows this syntax, so any file may be meant
        compiled = []
    return lambda name: name.startswith(folder) and all(one.search(name.rpartition("/")[2]) for one in compiled)


def _is_open(name: str, endpoints: Sequence[Endpoint]) -> bool:
    """Return whether a public endpoint gives the file to everybody. Of one host's paths, the longest decides."""
    public = [endpoint for endpoint in endpoints if endpoint.is_public]
    for hosts in {endpoint.hosts for endpoint in public}:
        reached = [(one, path) for one in public if one.hosts == hosts and (path := _path_at(one, name))]
        for path in {path for _, path in reached}:
            deciding = max((one for one, other in reached if other == path), key=lambda one: len(one.path))
            if not _is_refused(deciding, path):
                return True
    return False


def _path_at(endpoint: Endpoint, name: str) -> str:
    """Return the path at which an endpoint serves a file; empty: it does not."""
    path, added = f"/{name}", (endpoint.add_prefix or "").rstrip("/")
    if not _is_below(path, added):
        return ""
    path = path.removeprefix(added)
    if endpoint.strip_prefix:
        return unquote(endpoint.path).rstrip("/") + path
    return path if _is_below(path, endpoint.path) else ""


def _is_refused(endpoint: Endpoint, path: str) -> bool:
    if endpoint.allow or any(_is_below(path, hidden) for hidden in endpoint.hidden):
        return True
    return endpoint.auth is not None and not any(_is_below(path, one) for one in endpoint.auth.open_paths)


def _is_below(path: str, prefix: str) -> bool:
    """The file server also applies the rules of `/a` to `/a.html` and its compressed forms."""
    prefix = unquote(prefix).rstrip("/")
    return f"{path}/".startswith(f"{prefix}/") or _OTHER_NAME.sub("", _COMPRESSED.sub("", path)) == prefix
