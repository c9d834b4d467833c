"""`--again-alone`, as used by `make test`: failed tests run again alone. Those that pass then are listed; the others
fail the run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]
HEAD = '''
import os, pathlib, time, pytest

def times(name):
    """How often this was called, this time included."""
    with open(pathlib.Path(__file__).with_name(name), "a+") as file:
        file.write("x")
        file.flush()
        return file.tell()

@pytest.fixture
def unsteady_fixture():
    assert times("fixture") > 1, "the fixture's first words"

@pytest.fixture
def unsteady_end():
    yield
    assert times("end") > 1, "the end's first words"

def test_that_passes():
    pass
'''
UNSTEADY = {
    r"test_once[a b::c/\xe9]": """
@pytest.mark.parametrize("odd", ["a b::c/é"])
def test_once(odd):
    assert times("once") > 1, "the first words of once"
""",
    "test_fixture": "def test_fixture(unsteady_fixture): pass",
    "test_end": "def test_end(unsteady_end): pass",
    "test_crash": "def test_crash():\n    if times('crash') == 1: os._exit(3)",
    "test_slow": "@pytest.mark.timeout(1)\ndef test_slow():\n    if times('slow') == 1: time.sleep(20)",
}
BROKEN = {
    "test_always": "def test_always(): assert not times('always'), 'the words of always'",
    "test_second_time_alone": "def test_second_time_alone(): assert times('second') == 2, 'second words'",
    "test_broken_fixture": "def test_broken_fixture(no_such_fixture): pass",
    "test_always_crashes": "def test_always_crashes(): os._exit(3)",
    "test_skipped_alone": "def test_skipped_alone():\n    if times('skip') > 1: pytest.skip('no')\n    assert 0",
}


def run(folder: Path, tests: list[str]) -> tuple[int, str, list[str]]:
    """Run these tests and return the exit status, the output and its last lines."""
    (folder / "pytest.ini").write_text("[pytest]\naddopts = -p xdist -p pytest_timeout\n")
    (folder / "conftest.py").write_text("pytest_plugins = ['rig.again_alone']\n")
    (folder / "test_it.py").write_text("\n".join([HEAD, *tests]))
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--again-alone", "-n", "2", "--dist", "worksteal"],
        cwd=folder,
        env=environment | {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    print(done.stdout, done.stderr)
    return done.returncode, done.stdout, done.stdout.splitlines()


@pytest.mark.long
def test_tests_that_pass_alone_are_listed_and_the_run_succeeds(tmp_path: Path) -> None:
    status, output, lines = run(tmp_path, list(UNSTEADY.values()))
    assert status == 0
    assert " 2 passed, 2 errors" in output
    for words in (
        "the first words of once",
        "the fixture's first words",
        "the end's first words",
        "Timeout",
        "crashed",
    ):
        assert words in output
    assert lines[-6].startswith("UNSTEADY")
    assert sorted(lines[-5:]) == sorted(f"  test_it.py::{name}" for name in UNSTEADY)


def test_a_test_that_fails_alone_fails_the_run(tmp_path: Path) -> None:
    status, output, lines = run(tmp_path, [*BROKEN.values(), UNSTEADY["test_fixture"]])
    assert status == 1
    assert lines[-2].startswith("UNSTEADY")
    assert lines[-1] == "  test_it.py::test_fixture"
    assert lines[-8].startswith("FAILED")
    assert sorted(lines[-7:-2]) == sorted(f"  test_it.py::{name}" for name in BROKEN)
    assert "the words of always" in output.split("short test summary")[0]


def test_runs_without_failed_tests_are_unchanged(tmp_path: Path) -> None:
    status, output, lines = run(tmp_path, [])
    assert (status, "1 passed" in lines[-1]) == (0, True)
    status, output, _ = run(tmp_path, ["import no_such_module"])
    assert status not in (0, 5)
    assert "no_such_module" in output
    assert "UNSTEADY" not in output
