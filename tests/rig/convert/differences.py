"""The facts in which a compose project differs between Docker and zlayer. The differential test accepts no others.

`python -m rig.convert.differences` writes the intended ones into docs/from-compose.md.
"""

import re
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[3] / "docs" / "from-compose.md"
_TABLE = re.compile(r"(?<=<!-- generated from tests/rig/convert/differences\.py -->\n\n)(?:\|.*\n)*")


class Difference(NamedTuple):
    """`facts`: a pattern for `KIND SUBJECT: DOCKER'S VALUE -> ZLAYER'S VALUE`. `project`: one that must show it."""

    facts: str
    project: str
    docker: str = ""
    zlayer: str = ""
    reason: str = ""
    steps: str = ".*"  # a pattern for the names of the steps in which it is accepted

    def allows(self, fact: str, step: str) -> bool:
        """Return whether this row accepts a difference."""
        return bool(re.fullmatch(self.facts, fact) and re.fullmatch(self.steps, step))


INTENDED = (
    Difference(
        r"step replaced: no -> yes",
        "mounts",
        "a changed file is seen at once",
        "the deploy replaces the containers that mount it",
        "programs read files when they start",
        steps=r"\d+-files",
    ),
    Difference(
        r"file .*/\.zlayer-sent: None -> .*",
        "mounts",
        "a writable folder has only its files",
        "also `.zlayer-sent`",
        "it lists what was sent",
    ),
    Difference(
        r"process hostname: ID -> [a-z]+-1",
        "process",
        "the host name is the container's ID",
        "`SERVICE-NUMBER`",
        "it outlasts updates",
    ),
)

# Differences that are not intended. Remove each row with its fix.
KNOWN = (
    Difference(r"process no_new_privileges: 0 -> 1", "process"),
    Difference(r"process open_files: .*", "process"),
    Difference(r"process ping_groups: .*", "process"),
    Difference(r"path /(\.dockerenv|etc/mtab): exists -> None", "process"),
    Difference(r"name (post|smtp|(mounts|network|process)-\w+-1): resolves -> None", "network"),
    Difference(r"port mail:1025: answers -> None", "network"),
)


def with_table(page: str) -> str:
    """Return the text of PAGE with the present table."""
    rows = "".join(f"| {row.docker} | {row.zlayer} | {row.reason} |\n" for row in INTENDED)
    text, count = _TABLE.subn(lambda _: f"| with Docker | with zlayer | because |\n|---|---|---|\n{rows}", page)
    assert count == 1, "the page has no place for the table"
    return text


if __name__ == "__main__":
    PAGE.write_text(with_table(PAGE.read_text()))
