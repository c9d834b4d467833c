"""Writes the field `compose` of a deployment file."""

from pathlib import Path

import msgspec

from zlayer.errors import InvalidError
from zlayer.spec import Compose, write_plain


def write_compose(compose: Compose) -> str:
    """Return the lines of the field, in its short form if it names only files."""
    fields = {name: list(value) for name, value in msgspec.structs.asdict(compose).items() if value}
    return write_plain({"compose": fields if len(fields) > 1 else fields["files"]}, is_short=True)


def replace_compose(text: str, compose: Compose, path: Path) -> str:
    """Return the file with another value of `compose`. Its other lines stay as they are. Raises InvalidError."""
    lines = text.splitlines(keepends=True)
    start = next((number for number, line in enumerate(lines) if line.startswith("compose:")), None)
    if start is None:
        fix = f"write in it, below compose: hosts: [{', '.join(compose.hosts)}]"
        raise InvalidError(f"the host cannot be added to {path}", why="no line starts with `compose:`", fix=fix)
    end = start + 1
    for number, line in enumerate(lines[end:], end):
        if line[:1].isalpha() or line[:1] in "\"'.":
            break
        end = number + 1 if line.strip() and not line.lstrip().startswith("#") else end
    return "".join((*lines[:start], write_compose(compose), *lines[end:]))
