"""The release that `zlayer machine add` installs: its description, install.sh, and its archives.

The client's wheel contains release.json and install.sh: those of a published release, or those of the source from which
the wheel was built, together with an archive of that source.
"""

import hashlib
import os
import shutil
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path

import msgspec

from zlayer.base.ca_bundles import create_tls_context
from zlayer.errors import ConfigError, MissingToolError, UnreachableError

DOWNLOAD_TIMEOUT_S = 30.0
SOURCE = "source"  # the key of the archive that machines compile
_OWN_FOLDER = Path(__file__).parent


class Archive(msgspec.Struct, frozen=True, kw_only=True):
    """The archive for one processor, or of the source. `url` is empty unless the release is published."""

    name: str
    size_bytes: int
    sha256: str
    url: str = ""


class Release(msgspec.Struct, frozen=True, kw_only=True):
    """The content of release.json. `archives`: by kind, `amd64`, `arm64` or `source`."""

    version: str
    archives: Mapping[str, Archive]


class ReleaseSource:
    """A release in a folder, or the one that belongs to this command line."""

    def __init__(self, folder: Path | None) -> None:
        """`folder`: where `make release` wrote the archives. Raises ConfigError, MissingToolError."""
        self._folder = folder
        files = folder or _OWN_FOLDER
        try:
            self.release = msgspec.json.decode((files / "release.json").read_bytes(), type=Release)
            self.install_script = (files / "install.sh").read_text("utf-8")
        except FileNotFoundError as exc:
            if folder is None:
                raise MissingToolError(
                    "this command line does not know which release to install",
                    why="only zlayer-client contains one",
                    fix="pipx install ./client in a clone; or add --from FOLDER, which `make release` wrote",
                ) from exc
            raise ConfigError(
                f"there is no {Path(exc.filename).name} in {folder}",
                fix="name the folder that `make release` wrote; without --from, the machine compiles the source",
            ) from exc
        except (OSError, ValueError) as exc:  # msgspec's errors are ValueErrors
            raise ConfigError("the release cannot be read", where=str(files), why=str(exc)) from exc
        if folder is None and SOURCE in self.release.archives and not self.release.archives[SOURCE].url:
            self._folder = _OWN_FOLDER
        if self._folder is None and not all(archive.url for archive in self.release.archives.values()):
            raise ConfigError(
                f"zlayer {self.release.version} is not published, so it cannot be downloaded",
                fix="zlayer machine add … --from FOLDER, with install.sh, release.json and the archives",
            )

    @property
    def is_local(self) -> bool:
        """Whether the archives are in a folder of this machine."""
        return self._folder is not None

    def local_file(self, archive: Archive) -> Path:
        """Return the archive's file on this machine; download it if it is not here. Raises ConfigError,
        UnreachableError."""
        if self._folder is not None:
            path = self._folder / archive.name
            if not path.is_file():
                raise ConfigError(f"there is no {archive.name} in {self._folder}", fix="make release")
            return path
        path = _cache_folder() / archive.name
        if not _has_hash(path, archive.sha256):
            _download(archive, path)
        return path


def _cache_folder() -> Path:
    """Return the folder for downloads (XDG Base Directory Specification)."""
    home = os.environ.get("XDG_CACHE_HOME", "")
    return Path(home if Path(home).is_absolute() else Path("~/.cache").expanduser()) / "zlayer" / "releases"


def _has_hash(path: Path, sha256: str) -> bool:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest() == sha256
    except OSError:
        return False


def _download(archive: Archive, path: Path) -> None:
    """Download the archive, and check it before it gets its name."""
    path.parent.mkdir(parents=True, exist_ok=True)
    part = path.with_name(f"{path.name}.{os.getpid()}")
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=create_tls_context()))
    try:
        with opener.open(archive.url, timeout=DOWNLOAD_TIMEOUT_S) as response, part.open("wb") as file:
            shutil.copyfileobj(response, file)
        if not _has_hash(part, archive.sha256):
            raise UnreachableError(
                f"{archive.name} is damaged or belongs to another release", where=archive.url, fix="try again later"
            )
        part.replace(path)
    except (urllib.error.URLError, OSError) as exc:
        if isinstance(exc, urllib.error.HTTPError):
            exc.close()
        raise UnreachableError(
            f"{archive.name} can be downloaded neither there nor here",
            where=archive.url,
            why=str(getattr(exc, "reason", exc)),
            fix="download the release elsewhere, and add --from FOLDER",
        ) from exc
    finally:
        part.unlink(missing_ok=True)
