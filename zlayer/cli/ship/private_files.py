"""Recognizes files that visitors of a static site should not read: keys, databases and the code of servers."""

import contextlib
import gzip
import itertools
import os
import re
import tarfile
import zipfile
import zlib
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
_PUBLIC_ENDS = r"html?|mdx?|[cm]?[jt]sx?|css|map|json|example|sample|svg|png|jpe?g|webp|wasm"
_NO_PAGE = rf"(?!(.*\.)?({_PUBLIC_ENDS})(\.(gz|br))?$)"  # for the rest of a name
_TAR = re.compile(r"\.(tgz|tar(\.(gz|bz2|xz))?)$")
_MAX_UNPACKED_BYTES = 64 << 20  # of a tar archive, which has no index
# zipfile raises RuntimeError for a password and an unknown method
_DAMAGED = (OSError, EOFError, RuntimeError, tarfile.TarError, zipfile.BadZipFile, zlib.error)
_MAX_MEMBERS = 2000  # of an archive
_READ_BYTES = 64 * 1024
_MAX_NAMED = 5
# What a file is, by its path and its start. Code in deeper folders is more likely an example or a library
_KINDS = (
    (KEY, r"\.(pem|key|p8)$|(^|/)id_\w+$", rb"-----BEGIN [A-Z ]*PRIVATE KEY"),  # after any text
    (KEY, "", KEY_CONTENT),
    (KEY, r"\.(json|ya?ml|toml)$", KEY_FIELD),
    (KEY, r"\.(p12|pfx|jks|keystore)$", rb"\A(\x30[\x80-\x83]|\xfe\xed\xfe\xed)"),
    (KEY, r"(^|[./])htpasswd([.~]|$)" + _NO_PAGE, rb"\w:\S"),
    (KEY, r"\.tfstate(\.backup)?$|(^|/)(sftp-config\.json|secrets?\.(ya?ml|toml))$", rb"[:=]"),
    (KEY, r"(^|/)(credentials|config)$", rb"aws_secret_access_key"),
    (DATABASE, "", SQLITE_CONTENT),
    (DATABASE, r"^" + _NO_PAGE, _OTHER_DATA),
    (DATABASE, r"\.sql([.~]|$)" + _NO_PAGE, rb"(?mi)^(INSERT INTO |COPY .* FROM stdin)"),
    (DATABASE, r"^" + _NO_PAGE, rb"\APRAGMA foreign_keys=OFF;\s+BEGIN TRANSACTION;"),  # SQLite's .dump
    (VARIABLES, r"(^|[./])env([.~]|$)" + _NO_PAGE, rb"\w[\0 ]*=[\0 ]*[^\s\0]"),  # also in UTF-16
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
    (SCRIPT, r"\.php([.~]|$)" + _NO_PAGE, rb"<\?(php|=)"),
)


def find_private_files(site: Path, names: Iterable[str]) -> dict[str, list[str]]:
    """Return those of these paths of the site that are private, by their kind, such as KEY."""
    found: dict[str, list[str]] = {}
    for name in names:
        if kind := _find_kind(site / name, name):
            found.setdefault(kind, []).append(name)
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


def _find_kind(path: Path, name: str) -> str:
    """Return what makes a file private; empty: nothing. A compressed file and an archive count by their content."""
    if not (path.is_file() and os.access(path, os.R_OK)):  # making the site's image reports such a file
        return ""
    with path.open("rb") as file:
        if kind := _match(name, file.read(_READ_BYTES)):
            return kind
    with contextlib.suppress(*_DAMAGED):
        for member, start in _read_packed(path, name):
            if (kind := _match(member, start)) in (KEY, DATABASE, VARIABLES):
                return kind
    return ""


def _match(name: str, start: bytes) -> str:
    name = name.lower()
    return next((kind for kind, path, content in _KINDS if re.search(path, name) and re.search(content, start)), "")


def _read_packed(path: Path, name: str) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the start of the first files in an archive or a compressed file. Raises one of _DAMAGED."""
    if _TAR.search(name):
        with tarfile.open(path, "r|*") as tar:
            for member in itertools.islice(tar, _MAX_MEMBERS):
                if member.isfile() and (content := tar.extractfile(member)) is not None:
                    yield member.name, content.read(_READ_BYTES)
                if member.offset_data + member.size > _MAX_UNPACKED_BYTES:
                    return
    elif name.endswith(".zip"):
        with zipfile.ZipFile(path) as archive:
            for inner in archive.namelist()[:_MAX_MEMBERS]:
                with archive.open(inner) as file:
                    yield inner, file.read(_READ_BYTES)
    elif name.endswith(".gz"):
        with gzip.open(path) as unpacked:
            yield name.removesuffix(".gz"), unpacked.read(_READ_BYTES)
