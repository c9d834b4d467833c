"""Decodes the API's responses into records, also those of a server of another release.

Fields that our records lack are ignored. Fields that an older server does not send get the record's default. Where our
record has a closed set of words, a newer server's word is accepted as it is; so code that shows a word must not look it
up without a default.
"""

import functools
import operator
import types
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin

import msgspec

from zlayer import __version__
from zlayer.errors import ZlayerError

T = TypeVar("T")


class AnswerUnreadableError(ZlayerError):
    """A response does not have the form that this release expects."""

    code = "answer-unreadable"


def decode_response(raw: bytes, type_: type[T], where: str = "") -> T:
    """Return the record, or list of records, in a response. `where`: the server, for the error.

    Raises AnswerUnreadableError.
    """
    try:
        try:
            return msgspec.json.decode(raw, type=type_)
        except msgspec.ValidationError:
            # The server has another release: decode again with tolerant types, which are slow to create
            tolerant_type: type[T] = _tolerant(type_)
            return msgspec.json.decode(raw, type=tolerant_type)
    except (msgspec.DecodeError, UnicodeDecodeError) as exc:
        raise AnswerUnreadableError(
            "cannot read the server's answer",
            where=where,
            why=str(exc),
            fix=f"install the server's release here: `zlayer get node -o json` names it, and this is {__version__}",
        ) from exc


def _tolerant(type_: Any) -> Any:
    """Return the type with `str` in place of each Literal of strings. A record may contain only itself recursively."""
    origin, arguments = get_origin(type_), get_args(type_)
    if origin is Literal:
        return str if all(isinstance(word, str) for word in arguments) else type_
    if origin is Annotated:
        return _tolerant(arguments[0])  # without the bounds of numbers, which may differ between releases
    if origin in (Union, types.UnionType):
        return functools.reduce(operator.or_, map(_tolerant, arguments))
    if origin is not None:
        return origin[tuple(map(_tolerant, arguments))]
    if isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        return _tolerant_record(type_)
    return type_


@functools.cache  # callers compare records of several responses, which must have the same type
def _tolerant_record(record_type: type[msgspec.Struct]) -> type[msgspec.Struct]:
    fields = [
        (field.name, tolerant_type, _field_default(field))
        for field in msgspec.structs.fields(record_type)
        if not _names(field.type, record_type)
        if (tolerant_type := _tolerant(field.type)) != field.type
    ]
    if not fields:
        return record_type
    return msgspec.defstruct(record_type.__name__, fields, bases=(record_type,), frozen=True, kw_only=True)


def _names(type_: Any, record_type: type) -> bool:
    """Return whether a type is the record, or a collection of it."""
    return type_ is record_type or any(_names(argument, record_type) for argument in get_args(type_))


def _field_default(field: msgspec.structs.FieldInfo) -> Any:
    if field.default_factory is not msgspec.NODEFAULT:
        return msgspec.field(default_factory=field.default_factory, name=field.encode_name)
    if field.default is not msgspec.NODEFAULT:
        return msgspec.field(default=field.default, name=field.encode_name)
    return msgspec.field(name=field.encode_name)
