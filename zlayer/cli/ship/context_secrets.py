"""Finds files with passwords that a build would copy into its image."""

import contextlib
import os
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.base.redact import is_secret_name
from zlayer.cli.ship.build_core import BuildOrder
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.values.kept_values import EXAMPLE
from zlayer.cli.spec.files import read_if_exists
from zlayer.convert import usual_files
from zlayer.convert.compose_tree import Item
from zlayer.convert.dockerfile import copied_sources
from zlayer.convert.project import read_project
from zlayer.convert.variables import is_secret_value
from zlayer.errors import ZlayerError
from zlayer.model.builds import ignore_files
from zlayer.model.deployment import Deployment, env_source

_ENV_FILE = re.compile(r"\.env(?:\..+)?|.+\.(?:env|secrets)")
_NOT_SEARCHED = frozenset({".git", ".venv", "venv", "node_modules", "vendor", "__pycache__"})
_MAX_FOLDERS = 300  # a longer search would delay each build


def list_secret_files(file: Path, deployment: Deployment, compose_files: tuple[str, ...] = ()) -> list[Path]:
    """Return the files of a project that have passwords, whatever their names. `file`: the deployment file;
    `compose_files`: those that it names."""
    folder = file.absolute().parent
    services = deployment.services.values()
    sources = [source for one in services if one.image.build for source in one.image.build.secrets.values()]
    files = [folder / Path(source).expanduser() for source in sources if env_source(source)[0] == "text"]
    texts = [(name, value) for one in services for name, value in one.env.items() if env_source(value)[0] == "text"]
    if not compose_files and any(
        is_secret_name(name) and is_secret_value(value) and "${S:" not in value for name, value in texts
    ):
        files.append(file.absolute())
    with contextlib.suppress(ZlayerError, OSError):  # a deployment file may have replaced a stale compose file
        if names := compose_files or usual_files([path.name for path in folder.iterdir()]):
            files += _named_by_compose(tuple(str(folder / name) for name in dict.fromkeys(names)))
    return files


class CopiedFiles:
    """The files of a build's context that its Dockerfile copies."""

    def __init__(self, context: Path, dockerfile: Path, args: Mapping[str, str]) -> None:
        self.context, self.text = context, _read_text(dockerfile)
        names = ignore_files(os.path.relpath(dockerfile, context))
        self.ignore_file = context / next((name for name in names if (context / name).is_file()), ".dockerignore")
        self._ignored = IgnoreRules(_read_text(self.ignore_file))
        # Sources of COPY have the patterns of an ignore file, and include what is below them
        self._sources = [posixpath.normpath(source).strip("/") for source in copied_sources(self.text, args)]
        self._copied = IgnoreRules("\n".join("**" if source in ("", ".") else source for source in self._sources))

    def has(self, path: Path) -> bool:
        """Return whether the path, which need not exist, or a part of it would be copied."""
        if not path.is_relative_to(self.context) or path == self.context:
            return self.context.is_relative_to(path)
        name = path.relative_to(self.context).as_posix()
        is_copied = self._copied.excludes(name) or any(source.startswith(f"{name}/") for source in self._sources)
        return is_copied and not self._ignored.excludes(name)

    def list_env_files(self, known: Iterable[Path] = ()) -> list[Path]:
        """Return the copied files with a usual name for variables, and those of `known`."""
        found = {*_find_env_files(self.context, self._ignored), *(path.parent.resolve() / path.name for path in known)}
        return sorted(path for path in found if _has_content(path) and self.has(path))


def secrets_warning(order: BuildOrder, known: Iterable[Path] = ()) -> str:
    """Return a warning that names the env files, and those of `known`, that the Dockerfile copies; else nothing."""
    copied = CopiedFiles(order.context, order.file, order.args)
    exposed = sorted(path.relative_to(order.context).as_posix() for path in copied.list_env_files(known))
    if not exposed:
        return ""
    lines = "".join(f"\n  {path}" for path in exposed)
    return (
        f"{order.file.name} copies files that may have passwords into the image. Unless the build needs them, add "
        f"these lines to {copied.ignore_file}:{lines}"
    )


def _named_by_compose(files: tuple[str, ...]) -> Iterator[Path]:
    """Yield each `env_file` and each file of `secrets`. Raises ZlayerError, OSError."""
    project = read_project(files, read_if_exists, os.environ, frozenset("*"))
    items = [item for one in project.services.values() for item in one.map.get("env_file", Item(None)).items]
    items = [item.map.get("path", item) for item in items]
    items += [secret.map["file"] for secret in project.secrets.values() if "file" in secret.map]
    return (Path(project.path(item.text, item)) for item in items)


def _find_env_files(context: Path, ignored: IgnoreRules) -> Iterator[Path]:
    """Yield the files with a usual name for variables, the nearest first."""
    folders = [context]
    for folder in folders:  # the loop appends subfolders
        with contextlib.suppress(OSError), os.scandir(folder) as entries:  # the builder reports unreadable folders
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    if _ENV_FILE.fullmatch(entry.name) and not EXAMPLE.search(entry.name):
                        yield Path(entry)
                elif len(folders) < _MAX_FOLDERS and entry.name not in _NOT_SEARCHED:
                    is_ignored = ignored.excludes(os.path.relpath(entry, context)) and not ignored.has_exceptions
                    folders += [] if is_ignored else [Path(entry)]


def _has_content(path: Path) -> bool:
    """Return whether a copy of the file has content. A symbolic link is copied without its target."""
    return os.path.isfile(path) and not path.is_symlink() and path.stat().st_size > 0  # noqa: PTH113 - never raises


def _read_text(path: Path) -> str:
    return decode_text(read_if_exists(str(path)) or b"", errors="replace")
