"""Tests the content of the source archive, and the messages of pip when build tools are missing."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import setuptools

ROOT = Path(__file__).parents[3]
BUILT = re.compile(r"build/|csrc/build|zlayer/_bin|.*\.(so|o|a)$")


def test_the_source_archive_has_every_source_and_nothing_built(tmp_path: Path) -> None:
    argv = [sys.executable, "setup.py", "-q", "egg_info", "--egg-base", str(tmp_path)]
    subprocess.run(argv, cwd=ROOT, check=True, capture_output=True, timeout=60)
    [listed] = tmp_path.glob("*.egg-info/SOURCES.txt")
    found = set(listed.read_text().split())
    git = ["git", "ls-files", "zlayer", "csrc"]
    tracked = subprocess.run(git, cwd=ROOT, check=True, capture_output=True, text=True).stdout.split()
    assert set(tracked) - found == set()
    assert {name for name in found if BUILT.match(name)} == set()


def test_the_search_for_packages_does_not_enter_build(tmp_path, monkeypatch):
    for name in ("build/release/root", "zlayer/cli"):
        (tmp_path / name).mkdir(parents=True)
    options = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["packages"]["find"]
    listed, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: listed.append(path) or scandir(path))
    assert setuptools.find_namespace_packages(tmp_path, **options) == ["zlayer", "zlayer.cli"]
    assert str(tmp_path / "build") not in listed


def refused_build(folder: Path, **environment: str) -> str:
    """Return the end of the output of `pip install` when it refuses to build the extensions."""
    argv = [sys.executable, "setup.py", "-q", "build_ext", "--build-lib", str(folder), "--build-temp", str(folder)]
    done = subprocess.run(argv, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    return done.stderr


def test_the_error_for_missing_headers_contains_the_install_command(tmp_path: Path) -> None:
    build = (ROOT / "packaging" / "apt.txt").read_text().partition("[build]")[2].partition("[")[0].split()
    wanted = sorted(package for package in build if package.endswith("-dev") and package != "python3-dev")
    said = refused_build(tmp_path, CC="gcc -nostdinc")
    assert f"apt-get install -y --no-install-recommends {' '.join(wanted)}\n" in said


def test_the_error_for_a_missing_compiler_contains_the_install_command(tmp_path: Path) -> None:
    (tmp_path / "apt-get").symlink_to("/bin/true")
    assert "apt-get install -y --no-install-recommends gcc make\n" in refused_build(
        tmp_path, PATH=str(tmp_path), CC="cc"
    )
