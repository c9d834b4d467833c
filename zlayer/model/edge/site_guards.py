"""Tells the file server of a static site which of its files the requests of an endpoint may get. Pure.

The proxy applies logins, address filters and `hidden` to the path of a request. The file server may then choose a file
with another name, so it gets the rules in a header. csrc/files/guards.h has the format and its meaning.
"""

import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from urllib.parse import quote, unquote

import msgspec

from zlayer.model.deployment import Endpoint

GUARDS_HEADER = "Zlayer-Guards"
MAX_GUARDS_CHARS = 16_000  # ZL_SNAPSHOT_MAX_RULE_BYTES, less the header's name
CLOSED_SITE = "c/"
_OPEN, _EXCEPTED, _LOGIN, _CLOSED, _HIDDEN = "oelch"


def describe_guards(endpoint: Endpoint, endpoints: Sequence[Endpoint]) -> str:
    """Return the header's value for requests of `endpoint`; empty: they may get all files. `endpoints`: all of its
    service."""
    # An endpoint that serves the same folder publishes it a second time, with its own rules
    others = (one for one in endpoints if _shares_host(one, endpoint) and _folder_of(one) != _folder_of(endpoint))
    guards = sorted({guard for one in (endpoint, *others) for guard in _find_guards(one, endpoint)})
    if all(kind == _OPEN for kind, _ in guards):
        return ""
    return ",".join(kind + quote(path or "/", errors="surrogateescape") for kind, path in guards)


def _shares_host(one: Endpoint, other: Endpoint) -> bool:
    pairs = ((a, b) for a in one.hosts or ("*",) for b in other.hosts or ("*",))
    is_beside = one.is_public and (one.listen, one.listen_address) == (other.listen, other.listen_address)
    return is_beside and any(a == b or fnmatchcase(a, b) or fnmatchcase(b, a) for a, b in pairs)


def _find_guards(owner: Endpoint, asked: Endpoint) -> Iterator[tuple[str, str]]:
    """Yield kind and path in the site for each rule of `owner`, as it applies to the requests of `asked`."""
    start, folder = _decode(owner.path).rstrip("/"), _folder_of(owner)
    kinds = {folder: _kind_of(owner, asked)}
    for text in owner.auth.open_paths if owner.auth is not None and _passes_filters(asked, owner) else ():
        path = _decode(text).rstrip("/")
        if f"{path}/".startswith(f"{start}/") or start.startswith(f"{path}/"):
            kinds[folder + path[len(start) :]] = _EXCEPTED if owner is asked else _OPEN
    yield from ((kind, path) for path, kind in kinds.items())
    # A page that one endpoint hides may be meant for the members of another
    for text in map(_decode, owner.hidden if owner is asked or not (asked.auth or asked.allow) else ()):
        if start.startswith(text):
            yield _CLOSED, folder
        elif text.startswith(f"{start}/"):
            yield _HIDDEN, folder + text[len(start) :]


def _kind_of(owner: Endpoint, asked: Endpoint) -> str:
    """Return whether clients that `asked` admits may have the files of `owner`."""
    if not _passes_filters(asked, owner):
        return _CLOSED
    if owner.auth is None:
        return _OPEN
    if asked.auth is None or msgspec.structs.replace(owner.auth, open_paths=asked.auth.open_paths) != asked.auth:
        return _CLOSED
    return _LOGIN if asked.auth.open_paths else _OPEN


def _passes_filters(asked: Endpoint, owner: Endpoint) -> bool:
    """Return whether each address that `asked` admits is known to pass `allow` and `deny` of `owner`."""
    is_allowed = not owner.allow or (bool(asked.allow) and set(asked.allow) <= set(owner.allow))
    return is_allowed and set(owner.deny) <= set(asked.deny)


def _folder_of(endpoint: Endpoint) -> str:
    """Return the path in the site that the endpoint's own path leads to, without a final slash."""
    return _decode(f"{endpoint.add_prefix or ''}{'' if endpoint.strip_prefix else endpoint.path}").rstrip("/")


def _decode(path: str) -> str:
    return re.sub("/+", "/", unquote(path, errors="surrogateescape"))
