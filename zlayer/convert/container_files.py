"""Reads configuration files of a container before it exists: from mounts, configs and the build context."""

import posixpath
import re
from collections.abc import Iterator

from zlayer.convert.compose_tree import Item
from zlayer.convert.dockerfile import Stage, read_stages
from zlayer.convert.mounts import Disk
from zlayer.convert.service_draft import ServiceDraft

_MOST_BYTES = 1 << 20  # maximum size of a configuration file
_MOST_FOLDERS = 500  # maximum number of folders and files that are searched for settings
_OF_SERVERS = ("/etc/", "/usr/local/")
_SETTINGS = re.compile(r"^/etc/|\.(?:conf|cfg|ya?ml|toml|xml|ini)$|/(?:Caddyfile|\.htaccess)$")


class ContainerFiles:
    """The known files of one container, and the image that it runs or is built from."""

    def __init__(self, draft: ServiceDraft, disk: Disk) -> None:
        self._disk = disk
        self._context = draft.context
        self._mounted = draft.mounted
        self._files: dict[str, str | None] = {
            file["target"]: file.get("content") for file in draft.fields.get("files", ())
        }
        self._folders: dict[str, str] = {}  # path in the container: path on this machine, or "" for a volume
        stages = _stages(draft, disk)
        for stage in reversed(stages):
            for source, target in stage.copies:
                path = posixpath.normpath(posixpath.join(draft.context, source))
                below = posixpath.join(target, posixpath.basename(path)) if target.endswith("/") else target
                is_folder = self._list(path) is not None
                self._folders[posixpath.normpath(target if is_folder else below)] = path
        for one in draft.fields.get("volumes", ()):
            self._folders[posixpath.normpath(one["target"])] = one.get("host", "")
        self._folders |= draft.mounted
        image = draft.get("image")
        self.image = stages[0].base if stages else image.text if image is not None else ""

    def read(self, path: str) -> str | None:
        """Return the text of a file, or None if it is unknown."""
        if path in self._files:
            return self._files[path]
        place = self._place(path)
        raw = self._read(place) if place else None
        return raw.decode("utf-8-sig", "replace") if raw is not None and len(raw) <= _MOST_BYTES else None

    def names(self, path: str) -> list[str]:
        """Return the known names in a folder, sorted."""
        own = [posixpath.basename(file) for file in self._files if posixpath.dirname(file) == path]
        own += [posixpath.basename(folder) for folder in self._folders if posixpath.dirname(folder) == path]
        place = self._place(path)
        return sorted({*own, *((self._list(place) or ()) if place else ())})

    def settings(self) -> Iterator[tuple[str, str]]:
        """Yield path and text of each known configuration file."""
        paths = [*self._files, *self._mounted]
        folders = [
            target
            for target, place in self._folders.items()
            if place and (not self._context or not place.startswith(self._context) or target.startswith(_OF_SERVERS))
        ]  # other files of the build context may configure something else
        for folder in folders:  # the loop appends subfolders
            inner = self._list(self._place(folder) or "")
            paths += [folder] if inner is None else []
            # Configuration files first
            names = sorted(inner or (), key=lambda name: _SETTINGS.search(f"/{name}") is None)
            folders += [posixpath.join(folder, name) for name in names][: max(0, _MOST_FOLDERS - len(folders))]
        for path in dict.fromkeys(paths):
            text = self.read(path) if path in self._files or path in self._mounted or _SETTINGS.search(path) else None
            if text is not None:
                yield path, text

    def is_hidden(self, path: str) -> bool:
        """Return whether the path is in a volume, or in a folder that the caller may not read."""
        place = self._place(path)
        if not place:
            return place == ""
        try:
            self._disk.list(place)
        except OSError:
            return True
        return False

    def _read(self, path: str) -> bytes | None:
        try:
            return self._disk.read(path)
        except OSError:
            return None

    def _list(self, path: str) -> list[str] | None:
        try:
            return self._disk.list(path)
        except OSError:
            return None

    def _place(self, path: str) -> str | None:
        """Return the path on this machine, "" for a volume, or None for a path of the image."""
        found = [one for one in self._folders if f"{path}/".startswith(f"{one.rstrip('/')}/")]
        if not found:
            return None
        nearest = max(found, key=len)
        folder = self._folders[nearest]
        return posixpath.normpath(posixpath.join(folder, posixpath.relpath(path, nearest))) if folder else ""


def _stages(draft: ServiceDraft, disk: Disk) -> list[Stage]:
    """Return the stages of the Dockerfile that the build target consists of, base first."""
    build = draft.get("build")
    if build is None:
        return []
    inline = build.map.get("dockerfile_inline", Item(None)).text
    path = posixpath.join(draft.context, build.map.get("dockerfile", Item("Dockerfile")).text)
    text = inline or (disk.read(path) or b"").decode("utf-8-sig", "replace")
    args = {name: one.text for name, one in build.map.get("args", Item({})).map.items()}
    return read_stages(text, args, build.map.get("target", Item(None)).text)
