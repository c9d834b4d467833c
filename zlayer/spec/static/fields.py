"""Declares the field `static`, and the defaults that it gives to the service's endpoints."""

from typing import Any, cast

from zlayer.model.deployment import HTTP_PROTOCOLS, Service
from zlayer.model.edge.static import DEFAULT_PORT, Static
from zlayer.spec.document import Mapping, Node, Scalar, Sequence
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.scalar_shapes import TARGET_PATH
from zlayer.spec.scalars import ScalarError, parse_absolute
from zlayer.spec.shapes import OneOrMany, ParsedScalar, Schema
from zlayer.spec.tables import Field, Table

_PUBLIC_DEFAULTS = ("cache", "compress")


def _parse_site_path(text: str) -> str:
    if "*" in text:
        raise ScalarError("a pattern", "write only the folder: /assets stands for everything below it")
    return parse_absolute(text)


class _StaticTable(Table):
    """Accepts a folder in the place of the map: `static: ./dist` means `static: {folder: ./dist}`."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar) and node.kind == "str":
            whole = Mapping(node.index)
            whole.entries["folder"] = (Scalar(node.index, "folder", True), node)
            return super().read(whole, path, report, at)
        return super().read(node, path, report, at)

    def schema(self) -> Schema:
        return {"anyOf": [{"type": "string"}, super().schema()]}


STATIC = _StaticTable(
    Static,
    "Static",
    "The files of a static site ([static-sites.md](static-sites.md)). Write exactly one of folder and path. `static: "
    "./dist` is short for `static: {folder: ./dist}`. Only GET and HEAD are allowed, also with ranges. The media type "
    "follows from the extension, else for pictures from their first bytes, and text is UTF-8. "
    "`_redirects` may have `*`, `:splat`, `:name`, `!` and the statuses 200, 301, 302, 303, 307, 308 and 404; its "
    "paths start at the site's folder, and the targets of redirects at the host. `_headers` may give a response "
    "60 headers with 8 KiB; with `auth`, its Cache-Control is ignored. With `compress: false`, an existing FILE.br or "
    "FILE.gz answers clients that accept it. The ETag is a hash of the content; above 16 MiB, it changes with each "
    "release.",
    (
        Field(
            "folder",
            ParsedScalar("the path of a folder", "write e.g. `./dist`", pattern=r".+"),
            "A folder of the machine on which `zlayer ship` or `zlayer deploy` runs. Relative paths start at the "
            "folder of this file. The service has no `image` then. Each of its 40 largest files above 8 MiB is sent "
            "only when it has changed; the others are sent in up to 16 groups, each when one of its files has.",
            default_text="none",
        ),
        Field(
            "include",
            OneOrMany(
                ParsedScalar("a path of the site, with / at its start", "write e.g. `/tags/.net`", _parse_site_path),
                "a path of the site, or a list of them",
                "write e.g. `[/tags/.net]`",
            ),
            "Files and folders of `folder` that are published although their names start with a dot, for example "
            "`[/assets/node_modules/.pnpm]`. Each such name on the way to a file needs its own entry. "
            "So does each private key, database, env file and file with a server's code that visitors are to get.",
            default_text="none",
        ),
        Field(
            "path",
            TARGET_PATH,
            "A folder in the service's image or volumes. The service's user must be able to read the files. Absolute "
            "links, and links that leave the folder, are not followed. If a volume is mounted at, above or below it, "
            "the proxy asks the replica for each request, so changed files answer at once.",
            default_text="none",
        ),
        Field(
            "fallback",
            ParsedScalar("a file of the site, with / at its start", "write e.g. `/index.html`", _parse_site_path),
            "The page that browsers get for unknown paths, as single-page apps need it: `/index.html`.",
            default_text="none",
        ),
        Field(
            "immutable",
            OneOrMany(
                ParsedScalar("a folder of the site, with / at its start", "write e.g. `/assets`", _parse_site_path),
                "a folder of the site, or a list of them",
                "write e.g. `[/assets]`",
            ),
            "Folders of the site whose files have a hash in their names, for example `[/assets]`. Browsers keep these "
            "files for a year, and those of the two former revisions still answer. After a roll-back, so do those of "
            "the revision that was taken back. A node that cannot get one of their images reports the event "
            "`former-files-missing`. With `auth`, the files have s-maxage=0 in place of public, so that a CDN passes "
            "each request on to the login.",
            default_text="none",
        ),
    ),
    hints={
        **dict.fromkeys(("root", "dir", "directory", "publish"), "write `folder`"),
        **dict.fromkeys(("spa", "try_files"), "write `fallback: /index.html`"),
    },
    omit=lambda record, field: not getattr(record, field.target),
)


class ServiceTable(Table):
    """With `static`, endpoints need no port, and public ones have `cache` and `compress` by default."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Mapping) and {"static", "endpoints"} <= node.entries.keys():
            key, endpoints = node.entries["endpoints"]
            if isinstance(endpoints, Sequence):
                completed = Sequence(endpoints.index)
                completed.items = [_with_defaults(endpoint) for endpoint in endpoints.items]
                node = _copy(node)
                node.entries["endpoints"] = (key, completed)
        return super().read(node, path, report, at)

    def schema(self) -> Schema:
        with_ports = {"properties": {"endpoints": {"items": {"required": ["port"]}}}}
        return {**super().schema(), "if": {"required": ["static"]}, "else": with_ports}

    def write(self, value: object) -> object:
        written, service = cast(dict[str, Any], super().write(value)), cast(Service, value)
        for endpoint, fields in zip(service.endpoints, written["endpoints"], strict=True):
            if service.static is not None and endpoint.is_public:
                fields |= {name: False for name in _PUBLIC_DEFAULTS if name not in fields}
        return written


def _copy(node: Mapping) -> Mapping:
    """Defaults are added to a copy, because other services and environments may share the node."""
    copy = Mapping(node.index)
    copy.entries, copy.merged = dict(node.entries), node.merged
    return copy


def _with_defaults(endpoint: Node) -> Node:
    if not isinstance(endpoint, Mapping):
        return endpoint
    texts = {key: value.text for key, (_, value) in endpoint.entries.items() if isinstance(value, Scalar)}
    defaults: dict[str, int] = {"port": DEFAULT_PORT}
    if texts.get("expose") == "public" and texts.get("protocol") in HTTP_PROTOCOLS:
        defaults |= dict.fromkeys(_PUBLIC_DEFAULTS if texts.get("tls") != "passthrough" else (), True)
    completed = _copy(endpoint)
    for name, default in defaults.items():
        value = Scalar(endpoint.index, str(default).lower(), True)
        value.kind, value.value = "bool" if default is True else "int", default
        completed.entries.setdefault(name, (Scalar(endpoint.index, name, True), value))
    return completed
