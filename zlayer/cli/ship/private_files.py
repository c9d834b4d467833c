"""Recognizes files that visitors of a static site should not read: keys, databases and the code of servers."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

KEY = "a private key"
DATABASE = "a database"
VARIABLES = "a file of variables"
SERVER = "a server"
SCRIPT = "a script for a server"
# A key alone, after other PEM blocks, or in JSON. The file's start decides, because a page may quote a key
KEY_CONTENT = (
    rb"\A(\xef\xbb\xbf)?\s*(PuTTY-User-Key-File-|(#.*\n)*AGE-SECRET-KEY-"
    rb'|((-----BEGIN |Bag Attributes)(?s:.*)|[{\[](?s:.*)"private_key": *")?-----BEGIN [A-Z ]*PRIVATE KEY)'
)
KEY_FIELD = rb'"private_key": *"-----BEGIN [A-Z ]*PRIVATE KEY'  # anywhere in a file of settings
SQLITE_CONTENT = rb"\ASQLite format 3\0"
# SQLite's write-ahead log and journal (sqlite.org/fileformat.html), and the dumps of PostgreSQL, MySQL and Redis
_OTHER_DATA = (
    rb"\A(\x37\x7f\x06[\x82\x83]|\xd9\xd5\x05\xf9\x20\xa1\x63\xd7|PGDMP|REDIS\d{4}"
    rb"|(.*\n){0,3}-- (PostgreSQL database (cluster )?dump|(MySQL|MariaDB) dump|phpMyAdmin SQL Dump))"
)
_READ_BYTES = 64 * 1024
_MAX_NAMED = 5
# What a file is, by its path and its start. Code in deeper folders is more likely an example or a library
_KINDS = (
    (KEY, r"\.(pem|key|p8)$|(^|/)id_\w+$", rb"-----BEGIN [A-Z ]*PRIVATE KEY"),  # after any text
    (KEY, "", KEY_CONTENT),
    (KEY, r"\.(json|ya?ml|toml)$", KEY_FIELD),
    (KEY, r"\.(p12|pfx|jks|keystore)$", rb"\A(\x30[\x80-\x83]|\xfe\xed\xfe\xed)"),
    (DATABASE, "", SQLITE_CONTENT),
    (DATABASE, r"^(?!.*\.(html?|md)$)", _OTHER_DATA),
    (VARIABLES, r"\.env(\.|$)", rb"\w[\0 ]*=[\0 ]*[^\s\0]"),  # also in UTF-16
    (SERVER, r"^([^/]+/)?[^/]+\.go$", rb"\b(ListenAndServe\w*|(gin|echo|fiber)\.(Default|New))\("),
    (
        SERVER,
        r"^([^/]+/)?[^/]+\.py$",
        rb"\b(Flask|FastAPI|Litestar|Starlette|Quart|Bottle|Sanic|web\.Application|execute_from_command_line)\(",
    ),
    (
        SERVER,
        r"^([^/]+/)?[^/]+\.[cm]?[jt]s$",
        rb"""(?m)^.{0,80}\b(require\(|from )["'](express|fastify|koa|hono)["']""",
    ),
    # Libraries for browsers import `http`, too, but only as clients
    (SERVER, r"^([^/]+/)?[^/]+\.[cm]?[jt]s$", rb"""["'](node:)?https?["'](?s:.*)\bcreateServer\("""),
    (SERVER, r"^[^/]+\.php$", rb"<\?(php|=)"),
    (SCRIPT, r"\.php$", rb"<\?(php|=)"),
)


def find_private_files(site: Path, names: Iterable[str]) -> dict[str, list[str]]:
    """Return those of these paths of the site that are private, by their kind, such as KEY."""
    found: dict[str, list[str]] = {}
    for name in names:
        start = _read_start(site / name)
        for kind, path, content in _KINDS:
            if re.search(path, name.lower()) and re.search(content, start):
                found.setdefault(kind, []).append(name)
                break
    return found


def describe_others(names: Sequence[str]) -> str:
    """Return the words that add the other files to a message about the first."""
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return f" (also {', '.join(names[1:_MAX_NAMED])}{more})" if len(names) > 1 else ""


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
