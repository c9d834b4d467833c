"""Names the git branch and commit that are shipped."""

from pathlib import Path

from zlayer.cli.ship.programs import answer_of
from zlayer.errors import InvalidError


def git_branch(folder: Path) -> str:
    """Return the branch that is checked out. Raises InvalidError."""
    answer = answer_of(["git", "-C", str(folder), "symbolic-ref", "--quiet", "HEAD"])
    if answer is None or answer.code != 0:
        raise InvalidError(
            f"{folder.resolve()} is on no git branch", fix="name the preview: zlayer ship --preview NAME"
        )
    return answer.output.decode(errors="replace").strip().removeprefix("refs/heads/")


def git_note(folder: Path) -> str:
    """Return the short commit, with `+changes` if the folder differs from it; empty outside of a git repository."""
    # Without the option, `git status` writes .git/index, and an image with `COPY . .` would differ at each build.
    git = ["git", "--no-optional-locks", "-C", str(folder)]
    commit = answer_of([*git, "rev-parse", "--short", "HEAD"])
    if commit is None or commit.code != 0:
        return ""
    status = answer_of([*git, "status", "--porcelain", "--", "."])
    has_changes = status is None or status.code != 0 or bool(status.output.strip())
    return commit.output.decode(errors="replace").strip() + "+changes" * has_changes
