"""Writes a deployment as a file with all defaults. Parsing that file gives equal records."""

import json
from typing import Any, Literal

from zlayer.model.deployment import Deployment
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.flow import escape, quote_text, to_flow_style

_MAX_LINE_CHARS = 90  # maximum length of a map or list on one line
_MAX_LINE_ITEMS = 8


def dump(deployment: Deployment, form: Literal["yaml", "json"] = "yaml") -> str:
    """Return the deployment as a file with every field. `parse` returns an equal deployment for it."""
    plain: Any = DEPLOYMENT.write(deployment)
    if form == "json":
        for service in plain["services"].values():
            add_null_keys(service)
        return escape(json.dumps(plain, ensure_ascii=False, indent=2)) + "\n"
    return write_plain(plain)


def add_null_keys(service: dict[str, Any]) -> None:
    """Add the keys without a written value that programs expect in the JSON of a service.

    The YAML form lacks them: the API sends it to command lines of earlier releases, which refuse `idle: null`.
    """
    if "standby" in service:
        service["standby"].setdefault("synchronous", False)
    if "health" in service:
        service["health"].setdefault("on_unhealthy", None)
    for endpoint in service.get("endpoints", ()):
        endpoint.setdefault("timeouts", {}).setdefault("idle", None)


def write_plain(plain: object, *, is_short: bool = False) -> str:
    """Return plain data as YAML in block style. `is_short`: write small maps and lists on one line."""
    return "\n".join(_lines(plain, is_short)) + "\n"


def _lines(value: object, is_short: bool) -> list[str]:
    """Return a non-empty map or list in block style."""
    lines: list[str] = []
    if isinstance(value, dict):
        for key, one in value.items():
            lines += _entry(f"{quote_text(key)}:", one, is_short)
    elif isinstance(value, list):
        for one in value:
            if isinstance(one, dict) and one and not (is_short and _fits_line(one)):
                inner = _lines(one, is_short)
                lines += [f"- {inner[0]}", *(f"  {line}" if line else "" for line in inner[1:])]
            else:
                lines += _entry("-", one, is_short)
    return lines


def _entry(head: str, value: object, is_short: bool) -> list[str]:
    if isinstance(value, str) and _fits_block(value):
        ending = "" if value.endswith("\n") else "-"
        return [f"{head} |{ending}", *(f"  {line}" if line else "" for line in value.removesuffix("\n").split("\n"))]
    if isinstance(value, dict | list) and value:
        if is_short and _fits_line(value):
            return [f"{head} {to_flow_style(value)}"]
        return [head, *(f"  {line}" if line else "" for line in _lines(value, is_short))]
    return [f"{head} {_scalar(value)}"]


def _fits_line(value: dict[str, object] | list[object]) -> bool:
    """Return whether a map or list is short and flat enough for one line."""
    inner = value.values() if isinstance(value, dict) else value
    is_flat = not any(isinstance(one, dict | list) or (isinstance(one, str) and "\n" in one) for one in inner)
    return is_flat and len(value) <= _MAX_LINE_ITEMS and len(to_flow_style(value)) <= _MAX_LINE_CHARS


def _scalar(value: object) -> str:
    match value:
        case str():
            return quote_text(value)
        case dict():
            return "{}"
        case list():
            return "[]"
        case _:
            return json.dumps(value)  # true, false and numbers are the same in both


def _fits_block(text: str) -> bool:
    """Return whether a literal block (`|`) preserves the text: several lines, no leading or trailing spaces."""
    lines = text.removesuffix("\n").split("\n")
    is_plain = "\n" in text and "\r" not in text and not text[0].isspace() and lines[-1] != ""
    return is_plain and all(line == line.rstrip() for line in lines) and escape(text) == text
