"""Asks git about the files of a project."""

import contextlib
import os
import re
import socket
import subprocess
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from zlayer.base.files import write_atomically
from zlayer.cli.confirm import is_ci
from zlayer.cli.ship.gitignore import select_ignored
from zlayer.cli.ship.programs import ANSWER_TIMEOUT_S
from zlayer.model.origins import short_hash

# Together, these distinguish the jobs of GitHub, GitLab, Jenkins, Buildkite, CircleCI, Bitbucket and Azure.
JOB_VARIABLES = (
    *("GITHUB_RUN_ID", "GITHUB_RUN_ATTEMPT", "GITHUB_JOB", "RUNNER_TRACKING_ID", "CI_JOB_ID", "BUILD_TAG"),
    *("BUILDKITE_JOB_ID", "CIRCLE_WORKFLOW_JOB_ID", "BITBUCKET_STEP_UUID", "BUILD_BUILDID", "SYSTEM_JOBID"),
)
_CHECKOUT_NAME = re.compile(r"[0-9a-f]{20}")


def find_root(folder: Path) -> Path:
    """Return the top of the repository, without links; else the folder. A repository of the whole home folder, as for
    dotfiles, is no project."""
    own, home = folder.resolve(), Path(os.path.realpath(os.path.expanduser("~")))  # noqa: PTH111 - it raises nothing
    return next((one for one in (own, *own.parents) if os.path.lexists(one / ".git") and one != home), own)


def find_outside(folder: Path, paths: Mapping[str, str]) -> dict[str, Path]:
    """Return those of the paths from `folder` that leave its repository, without links; none without a repository."""
    root = find_root(folder)
    real = {key: (folder / Path(path).expanduser()).resolve() for key, path in paths.items()}
    return {key: one for key, one in real.items() if not one.is_relative_to(root) and os.path.lexists(root / ".git")}


def is_untracked(folder: Path, path: str) -> bool:
    """Return whether git tracks nothing at the path; without git, whether `.gitignore` names it."""
    tracked = ask_git(folder, "ls-files", "-z", "--recurse-submodules", "--", f":(literal){path}")
    return is_ignored(folder, path) if tracked is None else not tracked


def is_tracked(folder: Path, path: str) -> bool:
    """Return whether git has the file's content. Of a link, it has only the target's name."""
    return bool(ask_git(folder, "ls-files", "-z", "--recurse-submodules", "--", f":(literal){os.path.realpath(path)}"))


def is_ignored(folder: Path, path: str) -> bool:
    """Return whether git ignores the path, which need not exist."""
    return bool(list_ignored(folder, [path]))


def list_ignored(folder: Path, paths: Collection[str]) -> list[str]:
    """Return those of the paths that git ignores, or would ignore if it could read the checkout."""
    if (ignored := ask_git(folder, "check-ignore", "-z", "--stdin", paths=paths) if paths else []) is not None:
        return ignored
    real = folder.resolve()
    places = {Path(os.path.normpath(real / path.removeprefix(f"{folder}/"))): path for path in paths}
    return [places[place] for place in select_ignored(find_root(folder), places)]


def ask_git(folder: Path, *words: str, paths: Iterable[str] = ()) -> list[str] | None:
    """Return the entries that git prints; None: it is not installed, or has failed. `paths`: for its input."""
    try:
        done = subprocess.run(
            ["git", "--no-optional-locks", "-C", str(folder), *words],
            input=b"".join(os.fsencode(f"{path}\0") for path in paths),
            capture_output=True,
            timeout=ANSWER_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return None
    has_failed = done.returncode not in (0, 1)  # 1: `check-ignore` has found nothing
    return None if has_failed else [os.fsdecode(entry) for entry in done.stdout.split(b"\0") if entry]


def name_checkout(folder: Path) -> str:
    """Return a hash that distinguishes this copy of a project from all others.

    macOS takes its host name from the network, so the first hash is stored. A CI job stores none: runners can have the
    same host name, paths and cached home folder.
    """
    place = folder.resolve(), folder.stat().st_ino
    name = short_hash(ascii((socket.gethostname(), *place)))  # servers know the checkouts of 0.6.0 by this hash
    if job := [os.environ[variable] for variable in JOB_VARIABLES if os.environ.get(variable)]:
        return short_hash(name, ascii(job))
    if is_ci():
        return name
    file = _find_state_folder() / "checkouts" / short_hash(ascii((_read_machine_id(), *place)))
    with contextlib.suppress(OSError, ValueError):
        if _CHECKOUT_NAME.fullmatch(stored := file.read_text("ascii").strip()):
            return stored
    with contextlib.suppress(OSError):  # a home folder may be read-only
        if file.is_absolute():
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, f"{name}\n".encode(), is_durable=False)
    return name


def _find_state_folder() -> Path:
    """Return the folder for what belongs to this machine (XDG Base Directory Specification)."""
    state = Path(os.environ.get("XDG_STATE_HOME", ""))
    return (state if state.is_absolute() else Path(os.path.expanduser("~/.local/state"))) / "zlayer"  # noqa: PTH111


def _read_machine_id() -> str:
    """Return what distinguishes Linux machines that share a home folder; empty on macOS."""
    try:
        return Path("/etc/machine-id").read_text("ascii", "replace").strip()
    except OSError:
        return ""
