"""Finds the code of a server among the files of a built site. Pure: the caller passes a function that reads them."""

import posixpath
import re
from collections.abc import Callable, Collection, Iterator, Sequence

Read = Callable[[str], str]  # returns a file's text by its path in the site

# The entry points that bundlers write for servers, relative to their output folder
_SERVER_BUNDLE = re.compile(
    r"(server|ssr)/(server|index|main|entry)[\w.-]*\.[cm]?js|(server|_worker)\.[cm]?js|nitro\.json"
)
_SERVER_MODULE = re.compile(
    r"node:.*|(fs|https?|net|child_process|express|fastify|koa|hono|h3|polka|elysia|pg|postgres|mysql2?|mongodb"
    r"|mongoose|(io)?redis|better-sqlite3|dotenv|nodemailer)(/.*)?|@(nestjs|prisma|hapi|hono|fastify)/.*"
)
_PAGES = (".html", ".htm")
_SCRIPTS = (".js", ".mjs")
_STATIC_IMPORT = re.compile(
    r"""(?<![\w$.])(?:import\s*|(?:import|export)\b[\w$\s{},*]{1,5000}?\bfrom\s*)["']([\w@][\w@:./+~-]{0,200})["']"""
)
_URL = re.compile(r"(https?|data|blob):")
_PATH_WORD = re.compile(r"[\w@~+./-]+")
_IMPORT_MAP = re.compile(r"""(?is)<script[^<>]{0,200}\btype=["']?importmap[^<>]{0,200}>([^<]*)""")
_TOKEN = re.compile(
    r"""//[^\n]*|/\*.*?(?:\*/|\Z)|"(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'?|[`{}/]|\b(?:import|export)\b""", re.DOTALL
)
_TEMPLATE_TEXT = re.compile(r"(?:[^`\\$]|\\.|\$(?!\{))*(\$\{|`)?", re.DOTALL)
_REGEX_REST = re.compile(r"(?:[^/\\\[\n]|\\.|\[(?:[^\]\\\n]|\\.)*\]?)*/?")
_BEFORE_REGEX = re.compile(r"(?:[(,=:\[!&|?{};>]|\b(?:return|case|typeof))\s*\Z")


def find_bundle(files: Sequence[str]) -> str:
    """Return the file whose name shows that it starts a server, or nothing."""
    return next(filter(_SERVER_BUNDLE.fullmatch, files), "")


def has_page(files: Sequence[str]) -> bool:
    """Return whether the site has an HTML page."""
    return any(path.endswith(_PAGES) for path in files)


def find_server_script(files: Sequence[str], read: Read, *, is_certain: bool = False) -> tuple[str, str] | None:
    """Return a script that no page loads, and the package or `node:` module that it imports statically.

    No browser can run such a script. `import()` and `require()` are also in libraries that run in both places.
    `is_certain`: only modules count that run on servers alone; a script with others may be a sample or a widget.
    """
    suspects = [path for path in files if path.endswith(_SCRIPTS) and _STATIC_IMPORT.search(read(path))]
    if not suspects:
        return None
    pages = [path for path in files if path.endswith(_PAGES)]
    loaded = _list_loaded(pages, set(files), read)
    maps = (text for page in pages for text in _IMPORT_MAP.findall(read(page)))
    mapped = {name for text in maps for name in re.findall(r'"([^"]+)"\s*:', text)}
    prefixes = tuple(name for name in mapped if name.endswith("/"))
    for path in suspects:
        if path in loaded:
            continue
        for name in list_static_imports(read(path)):
            if is_certain and not _SERVER_MODULE.fullmatch(name):
                continue
            if not (_URL.match(name) or name in mapped or name.startswith(prefixes)):
                return path, name
    return None


def list_static_imports(script: str) -> Iterator[str]:
    """Yield what a script imports by other names than paths. Comments and texts, such as samples of code in a manual,
    do not count. Imports are only allowed outside of all braces (ECMA-262 §16.2)."""
    opened: list[str] = []  # "{", or "${" in a template
    at = 0
    while token := _TOKEN.search(script, at):
        word, at = token[0], token.end()
        if word == "{":
            opened.append(word)
        elif word == "`" or (word == "}" and opened and opened.pop() == "${"):
            if text := _TEMPLATE_TEXT.match(script, at):
                at = text.end()
                if text[1] == "${":
                    opened.append(text[1])
        elif word == "/" and _BEFORE_REGEX.search(script, max(0, at - 40), at - 1):
            if rest := _REGEX_REST.match(script, at):
                at = rest.end()
        elif word in ("import", "export") and not opened and (found := _STATIC_IMPORT.match(script, token.start())):
            yield found[1]


def _list_loaded(pages: Sequence[str], files: Collection[str], read: Read) -> set[str]:
    """Return the scripts that the pages name, and those that these name."""
    loaded, pending = set[str](), list(pages)
    while pending:
        path = pending.pop()
        for word in {word for word in _PATH_WORD.findall(read(path)) if word.endswith(_SCRIPTS)}:
            if (script := _resolve(word, posixpath.dirname(path), files)) and script not in loaded:
                loaded.add(script)
                pending.append(script)
    return loaded


def _resolve(address: str, folder: str, files: Collection[str]) -> str:
    """Return the file that an address means. It may start with a host, or with the path at which the site is served."""
    names = address.split("/")[-20:]
    ends = ("/".join(names[start:]) for start in range(len(names)))
    return next((path for path in (posixpath.normpath(posixpath.join(folder, address)), *ends) if path in files), "")
