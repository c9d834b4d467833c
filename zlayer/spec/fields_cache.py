"""Declares the field `cache` of public endpoints."""

from typing import cast

from zlayer.model.edge.cache import Cache, CachedPath
from zlayer.spec.document import Mapping, Node, Scalar
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.scalar_shapes import REDIRECTED_PATH, duration
from zlayer.spec.shapes import INVALID, Flag, MapOf, OneOrMany, ParsedScalar, Schema
from zlayer.spec.tables import Field, Table, WithTables

_LIFETIME = duration()
_CACHED_PATH = Table(
    CachedPath,
    "Cached path",
    "How long the proxy stores responses for a path that have no lifetime of their own, and for whom.",
    (
        Field("for", _LIFETIME, "Their lifetime.", "lifetime_s", required=True, example="1d"),
        Field(
            "public",
            Flag(),
            "These responses are the same for everybody: they also answer requests with cookies or logins.",
            "is_public",
        ),
    ),
)


class _CachedPathShape(WithTables):
    """A lifetime, `off`, or a map with `for` and `public`."""

    tables = (_CACHED_PATH,)
    allowed = "a duration, off, or {for: …, public: true}"
    fix = "write e.g. `10s`, `off` or `{for: 1d, public: true}`"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Mapping):
            return _CACHED_PATH.read(node, path, report, at)
        if not isinstance(node, Scalar) or not (node.text == "off" or node.text[:1].isdigit()):
            return self.refuse(node, path, report)
        if node.text == "off":
            node.doubt = ""  # the word is meant, so it needs no warning about YAML 1.1
            return CachedPath(lifetime_s=0.0)
        if node.text.rstrip("smhd") == "0":
            return self.refuse(node, path, report, fix="write `off`")
        lifetime_s = _LIFETIME.read(node, path, report, at)
        return INVALID if lifetime_s is INVALID else CachedPath(lifetime_s=cast(float, lifetime_s))

    def schema(self) -> Schema:
        return {"anyOf": [{"const": "off"}, _LIFETIME.schema(), _CACHED_PATH.schema()]}

    def write(self, value: object) -> object:
        cached = cast(CachedPath, value)
        if cached.is_public:
            return _CACHED_PATH.write(cached)
        return _LIFETIME.write(cached.lifetime_s) if cached.lifetime_s else "off"


_PARAMETER = ParsedScalar(
    "the name of a query's parameter, with * at its end for any rest",
    "write e.g. `fbclid` or `utm_*`",
    pattern=r"[A-Za-z0-9_.~%-]{1,64}\*?",
)
_CACHE = Table(
    Cache,
    "Endpoint cache",
    "What the proxy stores beside responses with a lifetime, and how long it uses them ([cache.md](cache.md)).",
    (
        Field(
            "paths",
            MapOf(REDIRECTED_PATH, _CachedPathShape()),
            'Lifetimes for responses with status 200 that have none, for example `{"/products/*": 10s, "/admin/*": '
            "off}`. `/products/*` stands for /products and everything below it. An exact path takes precedence over a "
            "prefix, and a longer prefix over a shorter one. `off`: requests for the path bypass the cache.",
            default_text="none",
        ),
        Field(
            "stale",
            duration(or_zero=True),
            "How long expired responses answer while no replica does. Those with must-revalidate, no-cache or "
            "s-maxage do not. In place of the app's own errors, they answer only with stale-if-error.",
            "stale_s",
        ),
        Field(
            "ignore_query",
            OneOrMany(_PARAMETER, "a parameter's name, or a list of them", "write e.g. `[utm_*, fbclid]`"),
            "Parameters that are removed from the query, so that they cause no further entries. The container does not "
            "get them.",
            default_text="none",
        ),
    ),
    hints=dict.fromkeys(("for", "ttl", "max_age"), 'write lifetimes by path: `paths: {"/*": 10s}`'),
    omit=lambda record, field: field.name != "stale" and not getattr(record, field.target),
)


class _CacheShape(WithTables):
    """true, false, or a map with settings."""

    tables = (_CACHE,)
    allowed = "true, false, or a map with `paths`, `stale` or `ignore_query`"
    fix = 'write `true`, or e.g. `{paths: {"/*": 10s}}`'

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Mapping):
            return _CACHE.read(node, path, report, at)
        if isinstance(node, Scalar) and node.kind == "bool":
            return Cache() if node.value else None
        return self.refuse(node, path, report)

    def schema(self) -> Schema:
        return {"anyOf": [Flag().schema(), _CACHE.schema()]}

    def write(self, value: object) -> object:
        return value is not None if value in (None, Cache()) else _CACHE.write(value)


CACHE_FIELD = Field(
    "cache",
    _CacheShape(),
    "The proxy stores responses whose Cache-Control allows that, and answers further requests itself. A deploy "
    "invalidates them. Only for public endpoints.",
    default_text="false",
)
