"""Asks a repository for the head of its branch, usually by git as a child process without privileges."""

import os
import shutil
import tempfile
from pathlib import Path

from zlayer.base.process import run
from zlayer.control.repos.https_heads import read_https_head
from zlayer.control.repos.job_spec_core import NOBODY
from zlayer.errors import ProcessFailedError
from zlayer.model.repos import git_core
from zlayer.model.repos.git_core import GitAccess
from zlayer.model.repos.records import RepoRecord, Trouble

# The child enters its folder as root, because `nobody` cannot reach the node's run folder. So its paths are relative.
_WITHOUT_PRIVILEGES = (
    *("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"),
    *("--no-new-privs", "--pdeathsig", "KILL", "--"),
)


def list_missing_programs() -> dict[str, str]:
    """Return the programs for repositories that this machine lacks, with their packages."""
    return {name: package for name, package in git_core.PROGRAMS.items() if shutil.which(name) is None}


async def read_head(repo: RepoRecord, access: GitAccess, scratch: Path, node: str) -> str | Trouble:
    """Return the commit. `scratch`: a folder in memory that only root can enter. Raises OSError."""
    if missing := list_missing_programs():
        return git_core.describe_missing_programs(node, missing)
    if head := await read_https_head(access, repo.branch):
        return head
    with tempfile.TemporaryDirectory(dir=scratch) as folder:
        _write_access(Path(folder), access)
        env = git_core.make_environment(access, ".", os.environ.get("PATH", os.defpath)) | {"GIT_DIR": "none"}
        argv = (*_WITHOUT_PRIVILEGES, "git", "ls-remote", "--heads", "--", repo.url, f"refs/heads/{repo.branch}")
        try:
            done = await run(argv, timeout_s=git_core.LIST_S, env=env, check=False, cwd=Path(folder))
        except ProcessFailedError:
            return git_core.describe_silence(access, git_core.LIST_S)
    if done.code != 0:
        return git_core.explain_failure(done.stderr.decode(errors="replace"), access, repo.name, repo.branch)
    head = git_core.read_heads(done.stdout.decode(errors="replace")).get(repo.branch, "")
    return head or git_core.describe_missing_branch(access, repo.name, repo.branch)


def _write_access(folder: Path, access: GitAccess) -> None:
    for name, text in git_core.list_access_files(access).items():
        path = folder / name
        path.touch(0o600)
        path.write_text(text)
        os.chown(path, NOBODY, NOBODY)
    os.chown(folder, NOBODY, NOBODY)
