"""Gives the build a value of the right form for each variable without which the code may not load."""

import re
from collections.abc import Collection, Mapping

from zlayer.base.redact import is_secret_name
from zlayer.convert.apps.findings import OWN_URL, Runtime, Variables
from zlayer.convert.apps.project import Project, find
from zlayer.convert.apps.variables import NAME, STAND_IN, is_public

_PLAIN_VALUE = re.compile(r"[\w ./:,@=*+-]*")
_DEFAULT = re.compile(r"""\s*, *(default *= *)?(["'][^"']|\d|True|False)""")  # the arguments after the name
_UNKNOWN = "$"  # no plain value


def choose_stand_ins(
    project: Project, runtime: Runtime, variables: Variables, wanted: Collection[str], examples: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables of the build. `wanted`: those that the code reads without a default."""
    later = (name for name in variables.unset if (is_secret_name(name) if runtime.is_bundled else name in wanted))
    stand_ins = {}
    for name, value in {**dict.fromkeys(later, _UNKNOWN), **variables.env}.items():
        is_argument = name in variables.args or is_public(runtime, name) or (runtime.is_bundled and value == OWN_URL)
        is_unknown = value == _UNKNOWN or value.startswith("$S:")
        if NAME.fullmatch(name) and not is_argument and not (is_unknown and _has_default(project, runtime, name)):
            stand_ins[name] = _choose_stand_in(name, value, examples.get(name, ""))
    return stand_ins


def _has_default(project: Project, runtime: Runtime, name: str) -> bool:
    """Return whether Python code has its own value at each place that reads a setting. A stand-in would replace that
    value, and is invalid as a log level or a time zone."""
    if runtime.is_bundled or is_secret_name(name) or f'"{name}"' in runtime.settings:
        return False
    reads = [match[1] for _, match in project.search(rf"""[(\[]\s*["']{name}["'](\s*,[^)\n]*|)""", r"\.py$")]
    return bool(reads) and all(map(_DEFAULT.match, reads))


def _choose_stand_in(name: str, value: str, example: str) -> str:
    if _PLAIN_VALUE.fullmatch(value):
        return value
    if name.endswith("PORT") or re.fullmatch(r"\d{1,6}", example):
        return "1"
    if example.lower() in ("true", "false") or "USE_" in name:
        return "false"
    if re.fullmatch(r"\$\{URL:[^.]*", value) or name.endswith(("URL", "URI", "DSN")):
        scheme = find(r"URL:(?:db:|(?=redis))([\w+]+)", value.replace("db}", "db:mysql"))
        scheme = scheme or find(r"^([a-z]+)(?:\+srv)?://", example) or "https"
        user = "key@" if name.endswith("DSN") else ""
        return f"{scheme}://{user}{STAND_IN}.invalid{'' if value == OWN_URL else '/0'}"
    return f"{STAND_IN}-0123456789abc"  # libraries demand keys of 32 characters
