"""Finds the settings of a static site by the names of its files. Pure.

A file below `immutable` stays in browsers for a year, so a folder counts only if its names clearly have hashes.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from urllib.parse import unquote

from zlayer.model.deployment import Endpoint
from zlayer.model.edge.static import MAX_IMMUTABLE, Static

# Next.js, Astro and SvelteKit put only files here whose path changes with their content
_OF_FRAMEWORKS = ("_next/static", "_astro", "_app/immutable")
# Hex digits (webpack, Hugo, Rails), or eight characters of base64url (Vite, Rollup, esbuild), before the extensions
_HASH = re.compile(r"(?:^|[-._~])([0-9a-f]{8,}|[A-Za-z0-9_-]{8})(?:\.[A-Za-z0-9]{1,7}){1,4}$")
_RANDOM = re.compile(r"(?=.*[0-9])(?=.*[a-f])[0-9a-f]+|.*[a-z0-9][A-Z].*")
_CODE = (".js", ".mjs", ".css")
FALLBACK_PAGE = "200.html"  # as SvelteKit and Nuxt write it
# Pages that no visitor opens: proofs of ownership for search engines, and helpers of sign-ins and service workers
_NO_PAGE = re.compile(r"(google[0-9a-f]+|(yandex_|pinterest-|naver|baidu_verify_)[\w-]+|silent-[\w-]+|offline)\.html")
_OF_TOOLS = re.compile(r"\.(git.*|env.*|DS_Store|_.*|keep|.*ignore|.*\.sw.)")


def find_immutable(names: Iterable[str]) -> list[str]:
    """Return the topmost folders, such as `/assets`, in which all files have a hash. `names`: paths in the site."""
    by_folder: dict[str, list[str]] = {}
    for name in names:
        parts = name.split("/")
        for count in range(1, len(parts)):
            by_folder.setdefault("/".join(parts[:count]), []).append(parts[-1])
    found: list[str] = []
    for folder, files in sorted(by_folder.items()):
        is_hashed = folder in _OF_FRAMEWORKS or _are_hashed(files)
        if is_hashed and len(found) < MAX_IMMUTABLE and not _is_below(folder, found):
            found.append(f"/{folder}")
    return found


def find_unhashed(names: Iterable[str], immutable: Collection[str]) -> list[str]:
    """Return the files below `immutable` whose paths cannot have a hash."""
    return [
        name
        for name in names
        if _is_below(name, immutable)
        and not _is_below(name, _OF_FRAMEWORKS)
        and not any(_HASH.search(f"{part}.x") for part in name.split("/"))
    ]


def find_mistakes(names: Collection[str], static: Static, endpoints: Iterable[Endpoint]) -> Iterator[str]:
    """Yield a warning for a project's own folder, and for each setting that concerns none of the files."""
    if "package.json" in names:
        yield "the folder has package.json, so it may not be the built site. Try: write the build's output as `folder`"
    for folder in static.immutable:
        if not any(_is_below(name, [folder]) for name in names):
            yield f"the site has no file below {folder}. Try: correct `immutable`"
    for endpoint in endpoints:
        is_rewritten = endpoint.strip_prefix or endpoint.add_prefix
        if not is_rewritten and not any(_is_below(name, [unquote(endpoint.path)]) for name in names):
            yield f"the site has no file below {endpoint.path}. Try: add `strip_prefix: true` to its endpoint"


def describe_left_out(hidden: Collection[str]) -> Iterator[str]:
    """Yield warnings for names with a dot that may matter to the site. Those in its top folder belong to tools."""
    if any(name.rpartition("/")[2] == ".htaccess" for name in hidden):
        yield ".htaccess has no effect. Try: write its rules in _redirects and _headers, and a login as `auth`"
    own_names = {name: name.rpartition("/")[2] for name in hidden if "/" in name}
    names = sorted(
        name for name, own in own_names.items() if not _OF_TOOLS.fullmatch(own) and not own.startswith(".ht")
    )
    if names:
        more = f" and {len(names) - 1} more" if len(names) > 1 else ""
        yield f"left out because of the dot: {names[0]}{more}. To publish it, write `include: [/{names[0]}]`"


def find_fallback(names: Collection[str]) -> str | None:
    """Return the page for unknown paths, if scripts show the site's pages: 200.html, or index.html as the only page."""
    if FALLBACK_PAGE in names:
        return f"/{FALLBACK_PAGE}"
    pages = [name for name in names if name.endswith((".html", ".htm")) and not _NO_PAGE.fullmatch(name)]
    return "/index.html" if pages == ["index.html"] and any(name.endswith((".js", ".mjs")) for name in names) else None


def _is_below(name: str, folders: Iterable[str]) -> bool:
    return any(folder == "/" or f"{name}/".startswith(f"{folder.lstrip('/')}/") for folder in folders)


def _are_hashed(files: Sequence[str]) -> bool:
    """Words and dates can have the form of a hash, and a real hash can look like a word: most must look random."""
    hashes = [match[1] for file in files if (match := _HASH.search(file))]
    if len(hashes) < len(files) or not any(file.endswith(_CODE) for file in files):
        return False
    return 2 * sum(_RANDOM.fullmatch(text) is not None for text in hashes) >= len(hashes)
