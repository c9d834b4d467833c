"""Translates a site's `_redirects` and `_headers`, in the format of Netlify, to the file server's rules. Pure.

csrc/files/rules.h describes the result. Sources: docs.netlify.com, "Redirects and rewrites" and "Custom headers".
"""

import re
from collections.abc import Iterator
from urllib.parse import quote, unquote

import msgspec

from zlayer.model.edge.site_logins_core import HEADERS, REDIRECTS

RULES_FILE = ".zlayer-rules"  # ZL_RULES_FILE
_SEGMENT, _ANY_TEXT = "\x01", "\x02"
_MAX_WILDCARDS = 10
_MAX_LINE_BYTES = 4000
_STATUS = re.compile(r"(200|30[12378]|404)!?")
_PLACEHOLDER = re.compile(r":[A-Za-z]\w*", re.ASCII)
_URL_START = re.compile(r"https?://(?:[\w.-]+)(?::[0-9]+)?(?=/|$)", re.ASCII)
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_HEADER = re.compile(r"([\w-]+)\s*:\s*(.*)", re.ASCII)
_OWN_HEADER = re.compile(
    r"accept-ranges|age|connection|content-length|content-range|date|etag|keep-alive|location|te|trailer|"
    r"transfer-encoding|upgrade|zlayer-.*"
)


class SiteRules(msgspec.Struct, frozen=True):
    """The content of RULES_FILE, and a warning for each line that has no effect."""

    content: bytes
    warnings: tuple[str, ...]


class _NoEquivalentError(Exception):
    """The file server cannot follow a line. The text is the reason."""


def translate_rules(redirects: str, headers: str, *, has_dot_names: bool = False) -> SiteRules:
    """Return the rules for the texts of both files. `has_dot_names`: the site publishes names that start with a dot."""
    lines, warnings = ["d"] * has_dot_names, []
    for number, line in _numbered_lines(redirects):
        try:
            lines += _translate_redirect(line)
        except _NoEquivalentError as exc:
            warnings.append(f"line {number} of {REDIRECTS} has no effect: {exc}")
    pattern = None
    for number, line in _numbered_lines(headers):
        try:
            if line.startswith(("/", "http://", "https://")):
                pattern = None  # the headers of a path that is refused must not go to the path before it
                pattern = _translate_path(line)[0]
            else:
                lines.append(_translate_header(pattern, line))
        except _NoEquivalentError as exc:
            warnings.append(f"line {number} of {HEADERS} has no effect: {exc}")
    return SiteRules("".join(f"{line}\n" for line in lines).encode(errors="surrogateescape"), tuple(warnings))


def _numbered_lines(text: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(text.removeprefix("\ufeff").split("\n"), 1):
        if line.strip() and not line.lstrip().startswith("#"):
            yield number, line.strip()


def _translate_path(path: str) -> tuple[str, list[str]]:
    """Return the pattern, and the names of its wildcards."""
    if not path.startswith("/"):
        raise _NoEquivalentError("it does not start with a path. For hosts, write `redirects` at an endpoint")
    segments, names = [], []
    for segment in filter(None, path.split("/")):
        if (":splat" in names and ("*" in segment or _PLACEHOLDER.fullmatch(segment))) or segment.count("*") > 1:
            raise _NoEquivalentError("no wildcard may follow a *")
        parts = [unquote(part, errors="surrogateescape") for part in segment.split("*")]
        if _CONTROL.search("".join(parts)) or "?" in segment:
            raise _NoEquivalentError("its path has a query or a control character")
        if _PLACEHOLDER.fullmatch(segment):
            names.append(segment)
            segments.append(_SEGMENT)
        else:
            names += [":splat"] * (len(parts) - 1)
            segments.append(_ANY_TEXT.join(parts))
    if len(names) > _MAX_WILDCARDS:
        raise _NoEquivalentError(f"it has more than {_MAX_WILDCARDS} wildcards")
    return "/".join(segments), names


def _translate_redirect(line: str) -> list[str]:
    words = re.split(r"\s#", line)[0].split()
    source, target, status, *conditions = words + [""] * (3 - len(words))
    pattern, names = _translate_path(source)
    host = _URL_START.match(target)
    if not (host or target.startswith("/")) or target.startswith("//"):
        raise _NoEquivalentError("its second word is no path or URL; rules for queries are not supported")
    if conditions or "=" in status:
        raise _NoEquivalentError("conditions are not supported. To restrict access, write `auth` at an endpoint")
    status = status or "301"
    if not _STATUS.fullmatch(status):
        raise _NoEquivalentError("the status is none of 200 301 302 303 307 308 404")
    if host and not status.startswith("3"):
        raise _NoEquivalentError(
            "requests are not passed to other servers. Try: a service with an endpoint for the path"
        )
    if status.startswith("3") and source.rstrip("/") == target.rstrip("/"):
        raise _NoEquivalentError("it leads to its own path; a final slash makes no difference")
    encoded = quote(target, safe="!#$%&'()*+,/:;=?@[]~", errors="surrogateescape")
    if len(encoded) > _MAX_LINE_BYTES:
        raise _NoEquivalentError(f"its target has more than {_MAX_LINE_BYTES} bytes")
    lines = [f"{status}\t{pattern}\t{_refer_to_wildcards(encoded, names)}"]
    if pattern.endswith(f"/{_ANY_TEXT}"):  # /news/* also stands for /news
        lines.append(f"{status}\t{pattern[:-2]}\t{_refer_to_wildcards(encoded.replace(':splat', ''), names)}")
    return lines


def _refer_to_wildcards(target: str, names: list[str]) -> str:
    return _PLACEHOLDER.sub(lambda word: f"{_SEGMENT}{names.index(word[0])}" if word[0] in names else word[0], target)


def _translate_header(pattern: str | None, line: str) -> str:
    """No reason quotes the line, which may have a password."""
    header = _HEADER.fullmatch(line.replace("\t", " "))
    if header is not None and header[1].lower() == "basic-auth":
        raise _NoEquivalentError("a login is written as `auth` at an endpoint")
    if pattern is None:
        raise _NoEquivalentError("no valid path is above it")
    if header is None or _CONTROL.search(header[2]) or len(line.encode(errors="replace")) > _MAX_LINE_BYTES:
        raise _NoEquivalentError(f"expected `Name: value`, with at most {_MAX_LINE_BYTES} bytes")
    if _OWN_HEADER.fullmatch(header[1].lower()):
        raise _NoEquivalentError(f"the file server decides about {header[1]}")
    return f"h\t{pattern}\t{header[1]}: {header[2]}"
