"""Changes single lines of a deployment file that `zlayer ship` wrote, and keeps its comments. Pure.

Users may have edited the file. So each function returns the text unchanged if it does not find the layout that `ship`
writes, and the caller parses the result to see whether it has the change. The texts have `\\n` at the end of lines.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from zlayer.spec.flow import quote_text

_ANCHORED_VOLUMES = re.compile(r"(?m)^ +volumes: &(\w+) *(?:#.*)?\n((?: +- \{.*\} *\n)+)(?! +- )")


class _Block(NamedTuple):
    """The lines of a service, without its name. `indent`: the spaces before its fields."""

    start: int
    end: int
    indent: str


def add_volumes(text: str, service: str, volumes: Sequence[str], *, needs_backup: bool = True) -> str:
    """Add entries, given as YAML on one line, to the volumes of this service alone, and give it backups."""
    edited = _expand_volume_aliases(text if text.endswith("\n") else f"{text}\n")
    if (block := _find_service(edited, service)) is None:
        return text
    body, indent = edited[block.start : block.end], block.indent
    if listed := re.search(rf"(?m)^{indent}volumes:(?: &\w+)? *(?:#.*)?\n(?: *#.*\n)*( +)- ", body):
        at, added = listed.start(1), "".join(f"{listed[1]}- {volume}\n" for volume in volumes)
    elif inline := re.search(rf"(?m)^{indent}volumes: *\[", body):
        is_empty = body[inline.end() :].lstrip().startswith("]")
        at, added = inline.end(), ", ".join(volumes) + ("" if is_empty else ", ")
    else:
        at, added = len(body), f"{indent}volumes:\n" + "".join(f"{indent}  - {volume}\n" for volume in volumes)
    body = body[:at] + added + body[at:]
    if needs_backup and not re.search(rf"(?m)^{indent}backup:", body):
        body += f"{indent}backup: {{}}  # each night, once the cluster has a backup target\n"
    return edited[: block.start] + body + edited[block.end :]


def set_volumes(text: str, service: str, volumes: Sequence[str], *, needs_backup: bool) -> str:
    """Like `add_volumes`, in place of the service's present entries."""
    edited = _expand_volume_aliases(text)
    if (block := _find_service(edited, service)) is None:
        return text
    body = re.sub(rf"(?m)^{block.indent}volumes:.*\n(?:{block.indent}[ -].*\n)*", "", edited[block.start : block.end])
    return add_volumes(edited[: block.start] + body + edited[block.end :], service, volumes, needs_backup=needs_backup)


def add_variables(text: str, service: str, variables: Mapping[str, str]) -> str:
    """Add variables to a service, and to those that have an alias of its `env`."""
    if not variables or (block := _find_service(text, service)) is None:
        return text
    lines = "".join(f"{block.indent}  {quote_text(name)}: {quote_text(value)}\n" for name, value in variables.items())
    body = text[block.start : block.end]
    if listed := re.search(rf"(?m)^{block.indent}env:(?: &\w+)? *\n", body):
        body = body[: listed.end()] + lines + body[listed.end() :]
    elif not re.search(rf"(?m)^{block.indent}env:", body):
        body += f"{block.indent}env:\n{lines}"
    return text[: block.start] + body + text[block.end :]


def change_port(text: str, service: str, old: int, new: int) -> str:
    """Give the endpoints of a service another port."""
    if (block := _find_service(text, service)) is None:
        return text
    body = re.sub(rf"\bport: {old}\b", f"port: {new}", text[block.start : block.end])
    return text[: block.start] + body + text[block.end :]


def remove_endpoints(text: str, service: str) -> str:
    """Make a service a worker, of which two replicas never run together."""
    if (block := _find_service(text, service)) is None:
        return text
    endpoints = re.compile(rf"(?m)^{block.indent}endpoints:.*\n(?:{block.indent}[ -].*\n)*")
    body = text[block.start : block.end]
    has_update = re.search(rf"(?m)^{block.indent}update:", body)
    update = "" if has_update else f"{block.indent}update: {{strategy: recreate}}\n"
    return text[: block.start] + endpoints.sub(update, body) + text[block.end :]


def append_build_steps(dockerfile: str, steps: Sequence[str]) -> str:
    """Return the Dockerfile with the lines that link files into volumes."""
    comment = "# The app changes these files, so the links lead to a volume, which outlasts this image"
    return "\n".join([dockerfile.rstrip("\n"), "", comment, *dict.fromkeys(steps), ""])


def _find_service(text: str, service: str) -> _Block | None:
    services = re.search(r"(?m)^services: *(?:#.*)?\n(?: *(?:#.*)?\n)*( +)", text)
    if services is None:
        return None
    outer, end = services[1], re.compile(r"(?m)^[^\s#]|\Z").search(text, services.end())
    # The service ends with its last line that is indented further and is no comment
    pattern = rf"""(?m)^{outer}["']?{re.escape(service)}["']?: *(?:#.*)?\n((?:(?: *(?:#.*)?\n)*{outer} +[^\s#].*\n)+)"""
    found = re.compile(pattern).search(text, services.start(1), len(text) if end is None else end.start())
    field = None if found is None else re.search(r"(?m)^( +)[^\s#]", found[1])
    return None if found is None or field is None else _Block(found.start(1), found.end(1), field[1])


def _expand_volume_aliases(text: str) -> str:
    """Only one service's files can fill a new volume, so the other services must not get it by an alias."""
    for anchor, entries in _ANCHORED_VOLUMES.findall(text):
        inline = ", ".join(line.strip().removeprefix("- ") for line in entries.splitlines())
        text = f"[{inline}]".join(re.split(rf"(?<= volumes: )\*{anchor}\b", text))
    return text
