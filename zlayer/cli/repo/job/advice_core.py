"""Turns the advice of `zlayer ship`, which is for a user's own checkout, into that for a repository. Pure."""

import re

from zlayer.errors import (
    BuildFailedError,
    ConflictError,
    FilesNotKeptError,
    ForbiddenError,
    InvalidError,
    LossNotConfirmedError,
    PreconditionFailedError,
    SpecError,
    UpdateBackupError,
    UpgradeNotConfirmedError,
)

# Only a person's run gets past these
NEEDS_PERSON = tuple(
    error.code
    for error in (ForbiddenError, LossNotConfirmedError, UpgradeNotConfirmedError, FilesNotKeptError, UpdateBackupError)
)
ENV_FILE_NOT_KEPT = "Give --env-file again: the server has not kept that file"
_NEEDS_EDIT = (InvalidError.code, SpecError.code, BuildFailedError.code, FilesNotKeptError.code)
_SHIP_WITH_ADDITION = re.compile(r"zlayer ship(?= --(?:host|port)\b)")
_SHIP = re.compile(r"(?<!`)zlayer ship\b(?! --(?:preview|from|builder))")


def rename_commands(line: str, name: str, url: str) -> str:
    """Return a line of output with the commands that repeat the run."""
    if url:
        line = _SHIP_WITH_ADDITION.sub(lambda _: f"zlayer repo add {url}", line)
    return _SHIP.sub(f"zlayer repo deploy {name}", line)


def adapt_fix(fix: str, code: str, name: str, kept: tuple[str, ...], *, is_push: bool, is_local: bool) -> str:
    """Return the advice for an error with this code. `kept`: the files that only the server has. `is_local`: `ship`
    itself has raised it, and not the API."""
    deploy = f"zlayer repo deploy {name}"
    if code == PreconditionFailedError.code:
        return f"{deploy}, which shows the plan for the present revision"
    if kept and code in _NEEDS_EDIT:
        return f"zlayer repo files {name}, which writes {', '.join(kept)} into your checkout; {fix}; commit, and push"
    if code == ConflictError.code and is_local:
        return f"{fix}. To give the server a .env: {deploy} --env-file FILE"
    if is_push and code == UpdateBackupError.code:
        return f"repair the backup, and type: {deploy}. To go on without one: {deploy} --no-backup"
    if is_push and code in NEEDS_PERSON:
        return deploy
    return fix


def explain_missing_builder(silent: str, node: str) -> tuple[str, str]:
    """Return the cause and the advice. `silent`: the builders that do not answer. `node`: the one that runs the job."""
    add = "zlayer machine add root@HOST --label builder=yes"
    if not silent:
        return "no node has the label builder=yes", f"zlayer node label {node} builder=yes; or: {add}"
    return f"no answer from {silent}", f"bring back {silent}, or add a builder: {add}"


def advise_value(name: str) -> str:
    """Return the advice for a variable that a commit needs, and the server lacks."""
    deploy = f"zlayer repo deploy {name}"
    return f"{deploy} --env-file FILE; or: zlayer env set {name} NAME, and then: {deploy}"
