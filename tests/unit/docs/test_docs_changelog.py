"""An operator can read each release of the changelog before an upgrade."""

import re
from pathlib import Path

import pytest

CHANGELOG = Path(__file__).parents[3] / "CHANGELOG.md"
RELEASES = {text.split()[0]: text for text in CHANGELOG.read_text().split("\n## ")[1:]}
PARTS = [
    "What to do when upgrading",
    "Before you upgrade",
    "Changed behaviour",
    "For scripts",
    "New",
    "Corrected results",
    "Known issues",
]


@pytest.mark.parametrize("version", RELEASES)
def test_a_release_has_its_parts_in_order(version: str) -> None:
    parts = re.findall(r"^### (.*)", RELEASES[version], re.MULTILINE)
    assert parts == [part for part in PARTS if part in parts]


def test_known_issues_are_listed_only_in_the_manual() -> None:
    [section] = re.findall(r"^### Known issues\n(.*?)^## ", CHANGELOG.read_text(), re.MULTILINE | re.DOTALL)
    assert section.strip() == "The manual has [the current list](docs/known-issues.md)."
