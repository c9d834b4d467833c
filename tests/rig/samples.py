"""Values of any record type, and the types of the API's requests and responses."""

import functools
from collections.abc import Mapping
from typing import Any, get_args, get_origin

import msgspec
from litestar import Response, Router
from litestar.handlers import HTTPRouteHandler
from msgspec import inspect as mi

from zlayer.api.app import ROUTES

TEXT = "sample"  # every text, and the key of every map


def samples(kind: Any, *, is_full: bool, given: Mapping[str, Any]) -> list[Any]:
    """Return a value for each alternative of the type. Lists and maps have an entry for each alternative of theirs.

    `is_full`: no field has its default; else fields of plain values have. `given`: values by FIELD or RECORD.FIELD.
    """

    def make(info: mi.Type, parents: tuple[type, ...]) -> list[Any]:
        match info:
            case mi.Metadata():
                return make(info.type, parents)
            case mi.UnionType():
                return [value for one in info.types if not isinstance(one, mi.NoneType) for value in make(one, parents)]
            case mi.StructType() | mi.DataclassType() | mi.NamedTupleType():
                return [] if info.cls in parents else make_records(info, (*parents, info.cls))
            case mi.CollectionType():
                return [tuple(make(info.item_type, parents))]
            case mi.TupleType():
                return [tuple(make(one, parents)[0] for one in info.item_types)]
            case mi.DictType():
                return [{make(info.key_type, parents)[0]: value} for value in make(info.value_type, parents)]
            case mi.LiteralType():
                return [info.values[-1 if is_full else 0]]
        return [_PLAIN[type(info)]]

    def make_records(info: Any, parents: tuple[type, ...]) -> list[Any]:
        choices: dict[str, list[Any]] = {}
        for field in info.fields:
            name = next((name for name in (f"{info.cls.__name__}.{field.name}", field.name) if name in given), None)
            values = [given[name]] if name is not None else make(field.type, parents)
            if is_full and name is None and field.default is True:
                values = [False]
            if values and (is_full or field.required or name is not None or _has_record(values)):
                choices[field.name] = values
        count = max(map(len, choices.values()), default=1)
        return [info.cls(**{name: some[at % len(some)] for name, some in choices.items()}) for at in range(count)]

    return make(_inspect(kind), ())


_PLAIN: Mapping[type, Any] = {
    mi.StrType: TEXT,
    mi.AnyType: TEXT,
    mi.IntType: 7,
    mi.FloatType: 7.0,
    mi.BoolType: True,
    mi.BytesType: b"sample",
    mi.NoneType: None,
}
_inspect = functools.cache(mi.type_info)


def _has_record(value: Any) -> bool:
    if isinstance(value, dict):
        return _has_record(list(value.values()))
    return any(map(_has_record, value)) if type(value) in (list, tuple) else isinstance(value, msgspec.Struct | tuple)


@functools.cache
def handlers() -> Mapping[str, HTTPRouteHandler]:
    """Return the API's handlers by method and path, such as `GET /api/v1/nodes/{node}`."""
    routes: list[Any] = Router("/", route_handlers=list(ROUTES)).routes
    return {
        f"{method} {route.path_format}": handler
        for route in routes
        for handler in route.route_handlers
        for method in handler.http_methods
    }


def response_type(handler: HTTPRouteHandler) -> Any:
    """Return the type of a route's response."""
    kind = handler.fn.__annotations__["return"]
    return get_args(kind)[0] if get_origin(kind) is Response else kind
