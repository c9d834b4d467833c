"""Each kind of problem that a finder yields has its row, and its line in the manual."""

import ast
import importlib
import re
from collections.abc import Iterator
from pathlib import Path

from zlayer.model.diagnosis import problem_kinds
from zlayer.model.diagnosis.problem_kinds import PROBLEM_ROWS

ROOT = Path(__file__).parents[3]
TABLE = "PROBLEM_ROWS in zlayer/model/diagnosis/problem_kinds.py"
CONSTANTS = {name: value for name, value in vars(problem_kinds).items() if name.isupper() and name != "BROKEN"}


def makes_problem(call: ast.Call) -> bool:
    """Return whether this calls `Problem`, a `partial` of it, or a local function."""
    name = getattr(call.func, "id", "")
    return name == "Problem" or name.lstrip("_").islower()


def find_kinds(path: Path) -> Iterator[str]:
    """Yield the values of `kind=` in a module with finders, and the names of kinds that it imports."""
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.alias) and isinstance(CONSTANTS.get(node.name), str):
            yield CONSTANTS[node.name]
        if isinstance(node, ast.Call) and makes_problem(node):
            for value in (keyword.value for keyword in node.keywords if keyword.arg == "kind"):
                if isinstance(value, ast.Constant):
                    yield value.value
                elif isinstance(value, ast.Name) and value.id.isupper():
                    yield getattr(module, value.id)


def test_each_kind_of_problem_has_a_row() -> None:
    finders = [path for path in (ROOT / "zlayer").rglob("*.py") if re.search(r"\bProblem[(,]", path.read_text())]
    kinds = {kind for path in finders for kind in find_kinds(path)}
    assert kinds - PROBLEM_ROWS.keys() == set(), f"add these kinds to {TABLE}"
    assert PROBLEM_ROWS.keys() - kinds == set(), f"no finder yields these kinds of {TABLE}"


def test_each_kind_of_problem_has_a_line_in_the_manual() -> None:
    section = (ROOT / "docs/limits.md").read_text().partition("\n## Problems\n")[2].partition("\n## ")[0]
    first_cells = " ".join(line.split("|")[1] for line in section.splitlines() if line.startswith("| `"))
    assert set(re.findall(r"`([a-z-]+)`", first_cells)) == set(PROBLEM_ROWS), "see the table Problems of docs/limits.md"
