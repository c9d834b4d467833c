"""An earlier commit of this repository as a program that nodes can run."""

import fcntl
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SECOND = "6c3f2ec7"  # knows neither HTTP rules nor their edition


def earlier_release(folder: Path, commit: str = SECOND) -> Path:
    """Put the built commit into `folder`. It uses the installed packages of this checkout. The first call for a commit
    takes some minutes; its result stays in build/earlier."""
    built = ROOT / "build" / "earlier" / commit
    built.mkdir(parents=True, exist_ok=True)
    with built.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not built.with_suffix(".done").exists():
            _build(built, commit)
            built.with_suffix(".done").touch()
    return shutil.copytree(built, folder, symlinks=True, dirs_exist_ok=True)


def unpack_source(folder: Path, commit: str) -> None:
    """Put the files of the commit into `folder`, without building its native parts."""
    git = ["git", "-c", "safe.directory=*", "-C", str(ROOT)]
    archive = subprocess.run([*git, "archive", commit], capture_output=True, check=False, timeout=60)
    if archive.returncode != 0:
        pytest.skip(f"this clone is shallow and has no {commit} to build: `git fetch --unshallow`")
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive.stdout, check=True, timeout=60)
    shutil.copy(Path(__file__).with_name("conda_calls.py"), folder / "zlayer")
    with (folder / "zlayer/__init__.py").open("a") as package:
        package.write("import zlayer.conda_calls\n")


def _build(folder: Path, commit: str) -> None:
    unpack_source(folder, commit)
    argv = [sys.executable, "setup.py", "-q", "build_ext", "--inplace"]
    built = subprocess.run(argv, cwd=folder, capture_output=True, text=True, check=False, timeout=900)
    assert built.returncode == 0, built.stderr[-5000:]
