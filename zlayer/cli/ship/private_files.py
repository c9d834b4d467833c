"""Recognizes files that visitors of a static site should not read: keys, databases and the code of servers."""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

KEY, DATABASE, SERVER = "a private key", "a database", "a server"
KEY_CONTENT = rb'(\A(\xef\xbb\xbf)?\s*|"private_key": *")-----BEGIN [A-Z ]*PRIVATE KEY'
SQLITE_CONTENT = rb"\ASQLite format 3\0"
_READ_BYTES = 64 * 1024
# What a file is, by its path and its start. Code in deeper folders is more likely an example or a library
_KINDS = (
    (KEY, r"\.(pem|key|p8)$|(^|/)id_\w+$", rb"-----BEGIN [A-Z ]*PRIVATE KEY"),  # also after a certificate
    (KEY, r"\.json$", KEY_CONTENT),
    (DATABASE, r"\.(db|sqlite3?)$", SQLITE_CONTENT),
    (SERVER, r"^([^/]+/)?[^/]+\.go$", rb"\b(ListenAndServe\w*|(gin|echo|fiber)\.(Default|New))\("),
    (
        SERVER,
        r"^([^/]+/)?[^/]+\.py$",
        rb"\b(Flask|FastAPI|Litestar|Starlette|Quart|Bottle|Sanic|web\.Application|execute_from_command_line)\(",
    ),
    (
        SERVER,
        r"^([^/]+/)?[^/]+\.[cm]?[jt]s$",
        rb"""(?m)^.{0,80}\b(require\(|from )["'](express|fastify|koa|hono|(node:)?http)["']""",
    ),
)


def find_private_files(site: Path, names: Iterable[str]) -> dict[str, str]:
    """Return for each of KEY, DATABASE and SERVER the first such file among these paths of the site."""
    found: dict[str, str] = {}
    for name in names:
        for kind, path, content in _KINDS:
            if kind not in found and re.search(path, name.lower()) and re.search(content, _read_start(site / name)):
                found[kind] = name
    return found


def list_visible_files(site: Path) -> Iterator[str]:
    """Yield the paths that have no name with a leading dot, those of the top folder first."""
    for parent, folders, files in os.walk(site):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        prefix = Path(parent).relative_to(site)
        yield from ((prefix / name).as_posix() for name in sorted(files) if not name.startswith("."))


def _read_start(path: Path) -> bytes:
    if not (path.is_file() and os.access(path, os.R_OK)):  # making the site's image reports such a file
        return b""
    with path.open("rb") as file:
        return file.read(_READ_BYTES)
