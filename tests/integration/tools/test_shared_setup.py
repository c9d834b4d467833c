"""A run of the tests works with a private TMPDIR, and ends when a shared set-up fails."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.root

TESTS = Path(__file__).parents[2]
FILE = """
import subprocess, tempfile, time, pytest
from rig.images import SharedSetupError

def test_another_user_enters_the_temporary_folder():
    subprocess.run(["true"], user=65534, check=True)
    subprocess.run(["test", "-x", tempfile.gettempdir()], user=65534, check=True)

def test_set_up():
    raise SharedSetupError("the cause")

@pytest.mark.parametrize("number", range(100))
def test_later(number):
    time.sleep(0.1)
"""


@pytest.mark.parametrize("workers", ["0", pytest.param("1", marks=pytest.mark.long)])
def test_a_private_tmpdir_is_replaced_and_a_failed_shared_set_up_ends_the_run(tmp_path: Path, workers: str) -> None:
    (tmp_path / "private").mkdir(mode=0o700)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p xdist -p rig.shared_setup\n")
    (tmp_path / "test_it.py").write_text(FILE)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": f"{tmp_path}/private"}
    argv = [sys.executable, "-m", "pytest", "-v", "-n", workers]
    done = subprocess.run(argv, cwd=tmp_path, env=environment, capture_output=True, text=True)
    is_as_expected = [text in done.stdout for text in ("1 failed", "the cause", "test_later[99]")]
    assert (done.returncode, is_as_expected) == (pytest.ExitCode.INTERRUPTED, [True, True, False]), done.stdout[-2000:]
