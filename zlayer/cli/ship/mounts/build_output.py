"""Tells the files that a build makes from the other files that git ignores: settings, keys and data.

Any sender can make the former again, and they belong to no environment.
"""

import re
from collections.abc import Collection

# As bundlers write it: app.3f2a91c0.js, index-BxK2_a9z.css
CONTENT_HASH = re.compile(
    r"(?:(?<=[.-])(?=[a-z_-]*[A-Z0-9])[\w-]{6,}|\b[0-9a-f]{8,})(?=\.(?:chunk\.|min\.)?(?:m?js|css)$)"
)
_PACKAGES = re.compile(r".*?/(?:node_modules|vendor|\.?venv)/")
_OUTPUT = re.compile(r".*?/(?:dist|_?build|out|target|bin|_site|static|staticfiles|assets|\.(?:next|nuxt|output))/")
_COMPILED = re.compile(r"(?:\.(?:html|css|map|min\.js|wasm|woff2?|[jw]ar|class|pyc|mo|so|dll)|bundle\.js)$")
_PRIVATE = re.compile(r"/uploads/|/\.env[^/]*$|\.(?:env|local|ini|pem|key|p12|pfx|htpasswd|db|sqlite3?)$")


def find_built(source: str, ignored: Collection[str]) -> dict[str, str]:
    """Return the built ones of a mounted path's ignored files, each with the folder of its build, if that is known."""
    paths = {name: f"{source}/{name}".rstrip("/") for name in ignored}
    sites = {path.removesuffix("index.html") for path in paths.values() if path.endswith("/index.html")} - {"./"}
    built = {}
    for name, path in paths.items():
        if packages := _PACKAGES.match(path):
            built[name] = packages[0]
        elif not _PRIVATE.search(path):
            folders = (path[: slash.end()] for slash in re.finditer("/", path))
            folder = next((one for one in folders if one in sites or _OUTPUT.match(one)), "")
            if folder or _COMPILED.search(path) or CONTENT_HASH.search(path):
                built[name] = folder
    return built
