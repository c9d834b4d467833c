"""The folder in which a node stores its backups. Files of other nodes or programs in it are left alone."""

import re
import time
from collections.abc import Sequence
from pathlib import Path

from zlayer.base.files import remove_quietly
from zlayer.data.state.envelope import BackupReader, Header
from zlayer.errors import BackupBrokenError, FormatTooNewError, InvalidError, NotFoundError, SealError
from zlayer.model.storage.backups import BackupView
from zlayer.model.storage.lineage_core import Lineage
from zlayer.security.keys import SealingKey

SUFFIX = ".zlbackup"
GONE = "it was deleted"
_STAMP = "%Y%m%dT%H%M%SZ"
_UNSAFE_CHARACTERS = re.compile(r"[^A-Za-z0-9.-]+")
_NAME = re.compile(r"zlayer-[A-Za-z0-9.-]+-\d{8}T\d{6}Z\.zlbackup")


class BackupStorage:
    """The backups of one node. All methods block, and raise OSError when the folder cannot be used."""

    def __init__(self, folder: Path, node: str) -> None:
        self.folder = folder
        self._prefix = f"zlayer-{_UNSAFE_CHARACTERS.sub('-', node)}-"

    def new_path(self, at: float) -> Path:
        """Return an unused path for a backup that is created now."""
        while (path := self.folder / f"{self._prefix}{time.strftime(_STAMP, time.gmtime(at))}{SUFFIX}").exists():
            at += 1.0
        return path

    def names(self) -> Sequence[str]:
        """Return the names of this node's backups, the oldest first."""
        names = (path.name for path in self.folder.glob(f"*{SUFFIX}")) if self.folder.exists() else ()
        own_names = (name for name in names if _NAME.fullmatch(name) and name.startswith(self._prefix))
        return sorted(name for name in own_names if len(name) == len(self._prefix) + 16 + len(SUFFIX))

    def select_own(self, names: Sequence[str], newest: Path, lineage: Lineage) -> Sequence[str]:
        """Return the backups of the writer of `newest`; from `Lineage.heir_at` on, also those that it has inherited."""
        own = read_header(newest)

        def is_own(name: str) -> bool:
            try:
                header = read_header(self.folder / name)
            except (OSError, BackupBrokenError, FormatTooNewError):
                return True
            is_inherited = header.epoch < own.epoch and header.made_at <= (lineage.writers[-1].since or own.made_at)
            return header.epoch == own.epoch or (is_inherited and own.made_at >= lineage.heir_at)

        return list(filter(is_own, names))

    def views(self) -> Sequence[BackupView]:
        """Return the properties of each backup from its header, the newest first."""
        return [read_view(self.folder / name) for name in reversed(self.names())]

    def find(self, name: str) -> Path:
        """Return a backup's path. Raises NotFoundError, InvalidError."""
        if not _NAME.fullmatch(name):
            raise InvalidError(f"{name!r} is not the name of a backup", fix="zlayer backup ls")
        path = self.folder / name
        if not path.is_file():
            raise NotFoundError(f"there is no backup {name}", where=str(self.folder), fix="zlayer backup ls")
        return path

    def remove(self, names: Sequence[str]) -> None:
        """Delete these backups."""
        for name in names:
            remove_quietly(self.folder / name)

    def sweep(self, owner: str = "") -> None:
        """Delete partial files of a process that was killed."""
        for draft in self.folder.glob(f".{owner}{self._prefix}*{SUFFIX}.part"):
            remove_quietly(draft)


def partial_path(path: Path, owner: str = "") -> Path:
    """Return the path of the partial file: it gets its final name once it is verified."""
    return path.with_name(f".{owner}{path.name}.part")


def read_header(path: Path) -> Header:
    """Return a backup's header. Raises BackupBrokenError, FormatTooNewError, OSError."""
    with path.open("rb") as file:
        return BackupReader(file, str(path)).header


def read_view(path: Path) -> BackupView:
    """Return what a backup's header says; no key is needed. Raises OSError."""
    size = path.stat().st_size
    try:
        header = read_header(path)
    except (BackupBrokenError, FormatTooNewError) as exc:
        return BackupView(name=path.name, path=str(path), size_bytes=size, problem=exc.why or exc.what)
    return BackupView(
        name=path.name,
        path=str(path),
        size_bytes=size,
        made_at=header.made_at,
        node=header.node,
        revision=header.revision,
        version=header.zlayer,
        key=header.keys[0].key if header.keys else "",
    )


def find_damage(path: Path, keys: Sequence[SealingKey]) -> str:
    """Read and authenticate the whole file. Returns what is wrong with it, or an empty string."""
    try:
        with path.open("rb") as file:
            for _ in BackupReader(file, str(path)).chunks(keys):
                pass
    except FileNotFoundError:
        return GONE
    except (OSError, BackupBrokenError, FormatTooNewError, SealError) as exc:
        return str(exc.strerror) if isinstance(exc, OSError) else exc.why or exc.what
    return ""


def is_opened_by(path: Path, keys: Sequence[SealingKey]) -> bool:
    """Return whether one of these keys opens the file. Raises BackupBrokenError, FormatTooNewError, OSError."""
    with path.open("rb") as file:
        key_ids = {sealed.key for sealed in BackupReader(file, str(path)).header.keys}
    return any(key.id in key_ids for key in keys)
