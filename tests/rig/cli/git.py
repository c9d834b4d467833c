"""Makes git repositories of project folders."""

import subprocess
from pathlib import Path


def git(folder: Path, *words: str) -> None:
    """Run git in the folder."""
    settings = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "gc.auto=0")
    subprocess.run(["git", *settings, *words], cwd=folder, check=True, capture_output=True, timeout=120)


def commit_all(folder: Path) -> None:
    """Commit the folder's files, except those in .gitignore. A folder without a repository gets one."""
    git(folder, "init")
    git(folder, "add", "--all")
    git(folder, "commit", "--message=change")


def clone(source: Path, target: Path, *options: str) -> None:
    """Clone a repository into a new or empty folder."""
    git(source, "clone", *options, source.as_uri(), str(target))
