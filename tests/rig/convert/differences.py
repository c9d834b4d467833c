"""The facts in which a compose project differs between Docker and zlayer. The differential test accepts no others.

`python -m rig.convert.differences` writes the intended ones into docs/compose.md.
"""

import re
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[3] / "docs" / "compose.md"
_TABLE = re.compile(r"(?<=<!-- generated from tests/rig/convert/differences\.py -->\n\n)(?:\|.*\n)*")


class Difference(NamedTuple):
    """`facts`: a pattern for `KIND SUBJECT: DOCKER'S VALUE -> ZLAYER'S VALUE`. `project`: one that must show it,
    if any.
    """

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
        r"step replaced: yes -> no",
        "",
        "a changed service's dependents are replaced, too",
        "they keep running",
        "its address stays the same",
        steps="edit",
    ),
    Difference(
        r"file .*/\.zlayer-sent: None -> .*",
        "mounts",
        "a writable folder has only its files",
        "also `.zlayer-sent`",
        "it lists what was sent, encrypted",
    ),
    Difference(
        r"process command: .* -> .*\|sh\|-c\|.*\$\{?[A-Z_]+.*",
        "",
        "a password is in `command`",
        "a shell inserts it from a variable; a warning says if the image may have none",
        "it is stored as a secret",
    ),
    Difference(
        r"file .*/marker: None -> .*",
        "",
        "a new volume at a path that the image lacks belongs to root",
        "to the container's user",
        "its program can write there",
    ),
    Difference(
        r"process hostname: ID -> [a-z0-9-]+-1",
        "process",
        "the host name is the container's ID",
        "`SERVICE-NUMBER`",
        "it outlasts updates",
    ),
    Difference(
        r"name 127\.0\.0\.11: [2-9] -> 1",
        "network",
        "a name has each replica's address",
        "one address that leads to them",
        "clients may cache it",
    ),
    # The probe does not read this limit, so the row accepts no fact.
    Difference("", "", "processes have no limit", "4,096, or `pids_limit`", "a runaway service cannot stop the node"),
)

# Differences that are not intended. Remove each row with its fix.
KNOWN: tuple[Difference, ...] = ()


def with_table(page: str) -> str:
    """Return the text of PAGE with the present table."""
    rows = "".join(f"| {row.docker} | {row.zlayer} | {row.reason} |\n" for row in INTENDED)
    text, count = _TABLE.subn(lambda _: f"| with Docker | with zlayer | because |\n|---|---|---|\n{rows}", page)
    assert count == 1, "the page has no place for the table"
    return text


if __name__ == "__main__":
    PAGE.write_text(with_table(PAGE.read_text()))
