"""A program written for a recorded release works with this one: nothing that it may use is gone.

`first-release.json` is the surface of commit 09f4b4b, `second-release.json` that of 6c3f2ec7 without its Python names,
and `third-release.json` that of d4f9d75b. `tests/rig/surface.py` wrote them; the `metrics` are the families of
`/metrics`, which test_e2e_metrics.py compares. A record never changes. Renamed Python names are found through
zlayer/renamed.py.
"""

import json
import re
import sys
from pathlib import Path

import pytest
from rig.surface import breaks, recorded_python, surface

from zlayer.renamed import NEW_NAMES

RECORDS = {path.stem: json.loads(path.read_text()) for path in sorted(Path(__file__).parent.glob("*.json"))}
PARTS = [(name, part) for name, record in RECORDS.items() for part in record if part != "metrics"]


@pytest.fixture(scope="module")
def current() -> dict[str, dict[str, str]]:
    return surface()


@pytest.mark.parametrize(("release", "part"), PARTS)
def test_nothing_that_a_program_may_use_is_gone(current: dict[str, dict[str, str]], release: str, part: str) -> None:
    old = RECORDS[release][part]
    assert breaks(old, recorded_python(old) if part == "python" else current[part]) == []


@pytest.mark.parametrize("old", NEW_NAMES)
def test_an_old_name_warns_with_the_new_one(old: str) -> None:
    module, _, name = old.rpartition(".")
    sys.modules.pop(old, None)
    with pytest.warns(DeprecationWarning, match=f"{re.escape(old)} is now {re.escape(NEW_NAMES[old])}"):
        exec(f"from {module} import {name}")  # noqa: S102


@pytest.mark.parametrize(
    ("old", "new", "broken"),
    [
        ("0:store! version", "0:store! version more", []),
        ("0:store! version", "0:store 1:version", []),
        ("0:store!", "store!", ["f: 0:store is gone", "f: store! is asked for"]),
        ("a", "a b!", ["f: b! is asked for"]),
        ("a", "a!", ["f: a! is asked for"]),
        ("a b", "b", ["f: a is gone"]),
    ],
)
def test_words_may_come_and_demands_may_go(old: str, new: str, broken: list[str]) -> None:
    assert breaks({"f": old}, {"f": new, "g": "x!"}) == broken
    assert breaks({"f": old}, {}) == ["f: gone"]
