"""Serves folders of package data as a web site. Files are read and compressed once.

index.html refers to the other files as `{base}FILE`. `base` contains a hash of all files, so browsers may cache them
without limit, and never mix scripts of two versions. `{modules}` is replaced by preload links, so that browsers request
all scripts at once instead of one import after the other.
"""

import functools
import gzip
import hashlib
from pathlib import Path

import msgspec

_TYPES = {  # content types by suffix; the API adds the charset
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".mjs": "text/javascript",
    ".svg": "image/svg+xml",
}
_FIRST = "index.html"
_IMMUTABLE = "public, max-age=31536000, immutable"
_REVALIDATE = "no-cache"  # browsers may store the file, but must check for a newer one

_STRICT = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_OWN_ONLY = (
    "default-src 'none'; script-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'; "
)


class Page(msgspec.Struct, frozen=True):
    """The response for one file."""

    body: bytes  # gzip
    headers: dict[str, str]
    etag: str

    def plain(self) -> bytes:
        """Return the body for clients that do not accept gzip."""
        return gzip.decompress(self.body)


class Site:
    """The files of folders beside this module, served below the path `place`."""

    def __init__(self, place: str, folders: tuple[str, ...], policy: str) -> None:
        self._place = place
        self._folders = folders
        self._policy = policy

    def find(self, path: str) -> Page | None:
        """Return index.html for an empty path, the file for VERSION/FILE, or None. An older version gets the current
        file, which browsers must not cache under that name."""
        if not path.strip("/"):
            return self._pages[_FIRST]
        version, _, name = path.strip("/").partition("/")
        found = self._pages.get(name)
        if found is None or version == self.version:
            return found
        return msgspec.structs.replace(found, headers={**found.headers, "Cache-Control": _REVALIDATE})

    @functools.cached_property
    def version(self) -> str:
        """Return the hash of all files."""
        digest = hashlib.sha256()
        for name, data in sorted(self._files.items()):
            digest.update(f"{name} {len(data)} ".encode() + data)
        return digest.hexdigest()[:16]

    @functools.cached_property
    def _files(self) -> dict[str, bytes]:
        """Return the files' bytes by name, as stored: some are compressed, and their names end in `.gz`."""
        root = Path(__file__).parent
        return {path.name: path.read_bytes() for folder in self._folders for path in (root / folder).iterdir()}

    @functools.cached_property
    def _pages(self) -> dict[str, Page]:
        made = {}
        base = f"{self._place}/{self.version}/"
        scripts = sorted(name for name in self._files if name.endswith(".js"))
        modules = "\n".join(f'<link rel="modulepreload" href="{base}{name}">' for name in scripts)
        for stored, data in self._files.items():
            name = stored.removesuffix(".gz")
            kind = _TYPES.get(Path(name).suffix)
            if kind is None:
                continue  # licences
            is_first = name == _FIRST
            plain = data
            if is_first:
                plain = data.replace(b"{base}", base.encode()).replace(b"{modules}", modules.encode())
            headers = {"Content-Type": kind, "Cache-Control": _REVALIDATE if is_first else _IMMUTABLE, **_STRICT}
            headers["Content-Security-Policy"] = self._policy
            packed = data if stored != name else gzip.compress(plain, 9, mtime=0)
            made[name] = Page(packed, headers, f'"{self.version}"')
        del self._files
        return made


# The folders are served as one, so a script imports each other one as "./NAME". `setup` has the forms.
DASHBOARD = Site(
    "/ui",
    ("ui", "setup", "xterm"),
    _OWN_ONLY + "style-src 'self'; img-src 'self'; require-trusted-types-for 'script'; trusted-types 'none'",
)
# Swagger UI sets styles by attributes, and has its icons as data.
REFERENCE = Site(
    "/swagger-ui", ("reference", "swagger"), _OWN_ONLY + "style-src 'self' 'unsafe-inline'; img-src 'self' data:"
)
