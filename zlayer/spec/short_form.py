"""Writes a deployment without the values that it would have anyway, for `ship` to search.

Values that the parser derives from other fields stay. expand/editable.py omits those, too.
"""

from typing import Any

from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment
from zlayer.spec.dump import write_plain
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.parse import parse
from zlayer.spec.schema import json_schema

_MEANT_IF_EMPTY = frozenset({"image", "build", "backup", "continuous", "standby"})  # `{}` differs from a missing key
_MAX_ROUNDS = 3  # a value that is written again may change the default of another field


def dump_short(deployment: Deployment) -> str:
    """Return the deployment as YAML without default values. `parse` returns an equal deployment for it."""
    return shorten(deployment)[1]


def shorten(deployment: Deployment) -> tuple[Any, str]:
    """Return the file of `dump_short` as plain data, and as text."""
    plain = DEPLOYMENT.write(deployment)
    short = _without_defaults(json_schema(), plain)
    for _ in range(_MAX_ROUNDS):
        text = write_plain(short, is_short=True)
        parsed = parse(text.encode(), source="", limits=SpecLimits())
        if parsed.errors:
            break
        # Compares the written form: records have fields that are not in the file, such as the image's digest
        read = DEPLOYMENT.write(parsed.require())
        if read == plain:
            return short, text
        short = _with_lost_values(short, plain, read)
    return plain, write_plain(plain)


def _with_lost_values(short: Any, plain: Any, read: Any) -> Any:
    """Return `short` with each value of `plain` that the parser has `read` differently without it. For example, a
    default may depend on other fields, and `args: []` differs from no `args`."""
    if read == plain:
        return short
    if isinstance(plain, dict) and isinstance(read, dict):
        return {
            name: _with_lost_values(short.get(name, {}), item, read.get(name))
            for name, item in plain.items()
            if name in short or read.get(name) != item
        }
    are_lists = all(isinstance(value, list) for value in (short, plain, read))
    if are_lists and len(short) == len(plain) == len(read):
        return [_with_lost_values(*items) for items in zip(short, plain, read, strict=True)]
    return plain


def _without_defaults(schema: dict[str, Any], value: Any) -> Any:
    schema = _select_form(schema, value)
    if isinstance(value, list):
        return [_without_defaults(schema.get("items", {}), item) for item in value]
    if not isinstance(value, dict):
        return value
    kept: dict[str, Any] = {}
    for name, item in value.items():
        field = schema.get("properties", {}).get(name)
        if field is None:  # a map with free keys
            free = schema.get("additionalProperties")
            kept[name] = _without_defaults(free if isinstance(free, dict) else {}, item)
        elif name in schema.get("required", ()) or name in _MEANT_IF_EMPTY:
            kept[name] = _without_defaults(field, item)
        elif field.get("default") != item and (short := _without_defaults(field, item)) not in ({}, []):
            kept[name] = short
    return kept


def _select_form(schema: dict[str, Any], value: Any) -> dict[str, Any]:
    """Return the alternative of a schema that the value has: maps differ by the constants that they must contain."""
    for form in schema.get("oneOf", schema.get("anyOf", ())):
        if isinstance(value, list) and form.get("type") == "array":
            return dict(form)
        if isinstance(value, dict) and form.get("type") == "object":
            constants = {name: item["const"] for name, item in form.get("properties", {}).items() if "const" in item}
            if all(value.get(name) == constant for name, constant in constants.items()):
                return dict(form)
    return schema
