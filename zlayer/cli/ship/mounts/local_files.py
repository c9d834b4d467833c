"""Lists the files of a mounted path on this machine, with an environment's own versions in their places."""

import contextlib
import os
import stat
from collections.abc import Collection
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from zlayer.base.files import decode_text
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.mounts.tracked_files import is_utf8
from zlayer.cli.spec.files import read_if_exists
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment

IGNORE_FILE = ".zlayerignore"
_SEARCHED_BYTES = 1 << 20
WHITEOUT = ".wh."  # starts the name of a removed file in a layer (OCI image specification, layer.md)
LEAVE_OUT = f"write it into {IGNORE_FILE}, so that it is not sent"


class LocalFile(NamedTuple):
    """A file, folder or link."""

    mode: int  # with its type
    owner: tuple[int, int]
    size_bytes: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    content: str = ""  # a hash, or the link's target
    suffix: str = ""  # of the environment's own file, which is read in its place

    @property
    def identity(self) -> tuple[object, ...]:
        """What the tag depends on. The sender's own user is another number on each machine."""
        return self.mode, self.content, None if self.is_own else self.owner

    @property
    def is_own(self) -> bool:
        return self.owner[0] == getattr(os, "getuid", int)()


def find_sent_text(deployment: Deployment, folder: Path, texts: Collection[str]) -> tuple[str, str] | None:
    """Return a mounted file that contains one of the texts, and that text. Large files are no configuration."""
    sources = {volume.source for service in deployment.services.values() for volume in service.volumes}
    for source in sorted(filter(None, sources)) if texts else ():
        top = Path(os.path.realpath(folder / source))
        if not top.is_relative_to(os.path.realpath(folder)):
            continue
        with contextlib.suppress(OSError):  # `SourceFiles` reports it
            for name, file in list_files(top, source, read_ignored(folder), suffix_of(deployment)).items():
                content = place_of(top, name, file).read_bytes() if 0 < file.size_bytes <= _SEARCHED_BYTES else b""
                if found := next((text for text in texts if text.encode() in content), None):
                    return str(PurePosixPath(source, name)), found
    return None


def is_excluded(ignored: IgnoreRules, source: str, name: str) -> bool:
    """Return whether the rules leave out an entry of a mounted path."""
    path = PurePosixPath(source, name)
    return bool(path.parts) and ignored.excludes(str(path))


def read_ignored(folder: Path) -> IgnoreRules:
    """Return the rules of the project's IGNORE_FILE."""
    return IgnoreRules(decode_text(read_if_exists(str(folder / IGNORE_FILE)) or b"", errors="replace"))


def suffix_of(deployment: Deployment) -> str:
    """Return the ending of an environment's own files; empty for production."""
    return f".{deployment.environment}" if deployment.environment else ""


def place_of(top: Path, name: str, file: LocalFile) -> Path:
    """Return the path from which an entry is read."""
    return Path(f"{top / name}{file.suffix}")


def has_own_file(path: Path | str, suffix: str) -> bool:
    """Return whether an environment has its own version of a file. `suffix`: such as `.staging`; empty: production."""
    return bool(suffix) and Path(f"{path}{suffix}").is_file()


def _list_names(folder: Path, suffix: str) -> set[str]:
    """Return the names in a folder. Of the files `.env.…`, an environment has only its own, as `.env`."""
    names = {inner.name for inner in folder.iterdir()}
    if has_own_file(folder / ".env", suffix):
        return {name for name in names if not name.startswith(".env.")} | {".env"}
    return names


def find_path(folder: Path, source: str, dialog: Dialog, *, is_written: bool) -> Path | None:
    """Return the path without links; None: it is outside of the project. The file may be that of a stranger's branch,
    which must not get the user's other files."""
    path = Path(os.path.realpath(folder / os.path.expanduser(source)))  # noqa: PTH111 - it raises nothing
    if path.is_relative_to(os.path.realpath(folder)):
        return path
    if source.startswith("./") and path.exists():
        fix = f"replace the link by a copy (cp -RL), or {LEAVE_OUT}"
        raise InvalidError(f"{source} cannot be sent", why=f"it leads to {path}, outside of the project", fix=fix)
    if path.is_file() or (path.is_dir() and any(path.iterdir())):
        fix = "zlayer cp" if is_written else "move it into that folder, or zlayer.yaml into a folder that has both"
        dialog.say(f"warning: {source} is outside of {folder}, so its files are not sent. Try: {fix}")
    return None


def list_files(top: Path, source: str, ignored: IgnoreRules, suffix: str) -> dict[str, LocalFile]:
    """Return the entries by their paths below `top`, which itself has the empty path. Sockets and devices are left
    out. `suffix`: that of the environment's own files."""
    files: dict[str, LocalFile] = {}
    pending = [""] if top.exists() or has_own_file(top, suffix) else []
    while pending:
        name = pending.pop()
        path, in_project = top / name, PurePosixPath(source, name)
        if is_excluded(ignored, source, name):
            continue
        if path.name.startswith(WHITEOUT) or not is_utf8(name):
            raise InvalidError(f"{str(path)!r} cannot be sent", why="images cannot have this name", fix=LEAVE_OUT)
        own = suffix if has_own_file(path, suffix) and not path.is_dir() else ""
        status = Path(f"{path}{own}").lstat()
        if own and stat.S_ISLNK(status.st_mode):
            raise InvalidError(f"{in_project}{own} cannot be sent", why="it is a link", fix="replace it by a copy")
        file = LocalFile(status.st_mode & ~(stat.S_ISUID | stat.S_ISGID), (status.st_uid, status.st_gid))
        if stat.S_ISDIR(file.mode):
            files[name] = file
            pending += [f"{name}/{inner}".lstrip("/") for inner in _list_names(path, suffix)]
        elif stat.S_ISLNK(file.mode):
            files[name] = file._replace(mode=stat.S_IFLNK | 0o777, content=os.readlink(path))  # noqa: PTH115 - a text
        elif stat.S_ISREG(file.mode):
            files[name] = LocalFile(
                file.mode, file.owner, status.st_size, status.st_mtime_ns, status.st_ctime_ns, suffix=own
            )
    return files
