"""Writes a deployment without the values that it would have anyway, for people who edit it."""

from typing import Any

from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment
from zlayer.spec.dump import write_plain
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.parse import parse
from zlayer.spec.schema import json_schema

_MEANT_IF_EMPTY = frozenset({"image", "build", "backup", "continuous", "standby"})  # `{}` differs from a missing key


def dump_short(deployment: Deployment) -> str:
    """Return the deployment as YAML without default values. `parse` returns an equal deployment for it."""
    plain = DEPLOYMENT.write(deployment)
    text = write_plain(_without_defaults(json_schema(), plain), is_short=True)
    parsed = parse(text.encode(), source="", limits=SpecLimits())
    # Compares the written form: records have fields that are not in the file, such as the image's digest
    is_equal = not parsed.errors and DEPLOYMENT.write(parsed.require()) == plain
    return text if is_equal else write_plain(plain)  # a default may depend on other fields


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
