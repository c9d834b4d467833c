"""The release under test, and the oldest one as wheels with their dependencies, cached by content."""

import hashlib
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from machines.build_cache import cached_folder
from machines.machine import ServerError

ROOT = Path(__file__).parents[2]
OLDEST = "09f4b4b"  # the oldest release from which upgrades must work, with its data, units and running containers
DEBIAN_PYTHON = "/usr/bin/python3.11"
SOURCES = ("zlayer", "csrc", "packaging", "setup.py", "pyproject.toml", "README.md", "LICENSE")


def current_release(cache: Path) -> Path:
    """Return the folder with install.sh and an archive: those in the folder `DIST`, or without `DIST` those of this
    checkout, built if they are not cached. With `DIST=source`, the archive has this checkout's source."""
    if is_from_source():
        return cached_folder(cache, "source", _tree(), _write_source)
    if "DIST" not in os.environ:
        return cached_folder(cache, "release", _tree(), _build_release)
    dist = ROOT / os.environ["DIST"]
    archives = [*dist.glob("zlayer-*-linux-amd64.tar.xz")]
    if len(archives) != 1:
        raise ServerError(
            f"{dist} has {len(archives)} releases for amd64 instead of one: type 'make release UNTESTED=1'"
        )
    files = [dist / "install.sh", dist / "release.json", *archives]
    sums = [hashlib.sha256(path.read_bytes()).hexdigest() for path in files]
    return cached_folder(cache, "release", sums, partial(_copy_files, files))


def is_from_source() -> bool:
    """Return whether the servers compile the source, as after `zlayer machine add`."""
    return os.environ.get("DIST") == "source"


def oldest_release(cache: Path) -> Path:
    """Return the folder with the wheels of the oldest release for Debian 12's Python, built if they are not cached."""
    oldest = _git("rev-parse", f"{OLDEST}^{{tree}}")
    return cached_folder(cache, "oldest-wheels", (oldest, DEBIAN_PYTHON), partial(_build_wheels, oldest))


def _copy_files(files: list[Path], folder: Path) -> None:
    for path in files:
        shutil.copy(path, folder)


def _tree() -> str:
    """Return the git tree of the working copy's sources, including uncommitted changes."""
    with tempfile.TemporaryDirectory() as folder:
        index = {"GIT_INDEX_FILE": f"{folder}/index"}
        _git("add", "--", *SOURCES, **index)
        return _git("write-tree", **index)


def _build_release(folder: Path) -> None:
    """Build the archive for x86-64 as `make release` does, but compress it less."""
    _run([ROOT / "packaging" / "release" / "build.sh", "amd64"], DIST=str(folder), XZ_LEVEL="0")


def _write_source(folder: Path) -> None:
    _run([sys.executable, ROOT / "packaging" / "release" / "source.py", folder])
    shutil.copy(ssl.get_default_verify_paths().cafile, folder / "ca.pem")  # also that of a package mirror


def _build_wheels(tree: str, folder: Path) -> None:
    """Build wheels of an old release and of everything that it needs, in a temporary folder."""
    with tempfile.TemporaryDirectory() as source:
        with subprocess.Popen(["git", "archive", tree], cwd=ROOT, stdout=subprocess.PIPE) as archive:
            subprocess.run(["tar", "-xC", source], stdin=archive.stdout, check=True)
        _run([sys.executable, "-m", "pip", "--python", DEBIAN_PYTHON, "wheel", "-q", "-w", folder, source])


def _run(argv: list[str | Path], **environment: str) -> None:
    done = subprocess.run(
        argv, env=os.environ | environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"{argv[0]} failed:\n{(done.stdout + done.stderr)[-3000:]}"


def _git(*words: str, **environment: str) -> str:
    command = ["git", *words]
    return subprocess.run(
        command, cwd=ROOT, env=os.environ | environment, check=True, stdout=subprocess.PIPE, text=True
    ).stdout.strip()
