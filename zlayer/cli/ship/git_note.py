"""Names the git branch and commit that are shipped."""

import os
import re
from collections.abc import Iterable
from pathlib import Path

from zlayer.cli.ship.programs import answer_of
from zlayer.cli.ship.repository import ask_git, find_root, is_tracked
from zlayer.errors import InvalidError
from zlayer.model.origins import short_hash


def git_branch(folder: Path) -> str:
    """Return the branch that is checked out. Raises InvalidError."""
    answer = answer_of(["git", "-C", str(folder), "symbolic-ref", "--quiet", "HEAD"])
    if answer is None or answer.code != 0:
        raise InvalidError(
            f"{folder.resolve()} is on no git branch", fix="name the preview: zlayer ship --preview NAME"
        )
    return answer.output.decode(errors="replace").strip().removeprefix("refs/heads/")


def git_note(folder: Path, written: Iterable[Path] = ()) -> str:
    """Return the short commit, with `+changes` if the folder differs from it; empty outside of a git repository.
    `written`: the files that this command has made from the project; they count only if git tracks them."""
    # Without the option, `git status` writes .git/index, and an image with `COPY . .` would differ at each build.
    git = ["git", "--no-optional-locks", "-C", str(folder)]
    commit = answer_of([*git, "rev-parse", "--short", "HEAD"])
    if commit is None or commit.code != 0:
        return ""
    own = (os.path.relpath(path, folder) for path in written if not is_tracked(folder, str(path)))
    status = answer_of([*git, "status", "--porcelain", "--", ".", *(f":(exclude,literal){one}" for one in own)])
    has_changes = status is None or status.code != 0 or bool(status.output.strip())
    return commit.output.decode(errors="replace").strip() + "+changes" * has_changes


def is_behind(folder: Path, note: str) -> bool:
    """Return whether the history of the checked-out commit lacks that of a note. A shallow clone cannot tell."""
    commit = note.removesuffix("+changes")
    if not re.fullmatch("[0-9a-f]{7,64}", commit):
        return False
    answer = answer_of(["git", "-C", str(folder), "merge-base", "--is-ancestor", commit, "HEAD"])
    return (
        answer is not None
        and answer.code > 0
        and ask_git(folder, "rev-parse", "--is-shallow-repository") == ["false\n"]
    )


def name_project(folder: Path) -> tuple[str, ...]:
    """Return `Origins.project`. Two checkouts of one project have a hash in common: that of OWNER/REPOSITORY."""
    remotes = ask_git(folder, "config", "-z", "--get-regexp", r"^remote\..*\.url$") or ()
    places = (place.rstrip("/.").removesuffix(".git").lower() for place in (str(find_root(folder)), *remotes))
    return tuple(short_hash(ascii(re.split(r"[/:\n]", place)[-2:])) for place in places)
