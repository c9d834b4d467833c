"""The files that a container has written outside its volumes: the upper folder of its root's overlay.

If a replica's successor adds a volume, the replica leaves that folder behind, and the volume starts with the files at
its path. The folder is deleted when the successor is healthy. If the update is rolled back before that, the next
replica gets the folder again, and the volume is emptied, so that a later attempt starts with the newest files.
"""

import contextlib
from collections.abc import Collection, Sequence
from pathlib import Path

import msgspec

from zlayer.base import files
from zlayer.base.volume_paths import list_volume, open_folder, remove_entry
from zlayer.node.agent.volumes.image_volumes import image_volume_name
from zlayer.node.agent.volumes.linked_files import add_linked_files
from zlayer.node.images import ImageEntry, look_up

UPPER = "upper"  # as in node/runtime/bundle/overlay.py


class _Note(msgspec.Struct, frozen=True):
    """`note.json`, written before the files are moved."""

    image_digest: str
    volumes: tuple[str, ...]  # folders of the volumes that were empty
    version: int = 1


class LeftFiles:
    """What the last replica with one number has left. All methods block, and may raise OSError."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._upper = folder / UPPER

    def leave(self, upper: Path, image_digest: str, volumes: Sequence[Path]) -> None:
        """Move a container's upper folder here. A running container keeps writing to it."""
        self.remove()
        files.make_folder(self._folder)
        note = _Note(image_digest, tuple(map(str, volumes)))
        files.write_atomically(self._folder / "note.json", msgspec.json.encode(note))
        upper.rename(self._upper)

    def volumes(self) -> frozenset[Path]:
        """Return the folders of the volumes that start with these files; empty: no files were left."""
        return frozenset(map(Path, self._read_note().volumes)) if self._upper.exists() else frozenset()

    def find(self, layers: Sequence[Path], image_volumes: Path, target: str) -> ImageEntry | None:
        """Return what a container with these layers and files has at `target`, and the files that the layers link to
        there. `image_volumes`: the folder with the data of the volumes that only the image declares."""
        all_layers = (*layers, self._upper)
        entry: ImageEntry | None = _EntryWithVolumes("/", all_layers[::-1], image_volumes)
        for name in filter(None, look_up(all_layers, target)[0].split("/")):
            entry = entry.entry(name) if entry is not None and entry.is_folder else None
        return add_linked_files(entry, layers, self._upper, target)

    def give_back(self, upper: Path, image_digest: str, shared: Collection[Path]) -> None:
        """Move the files to a new container of the image that wrote them, and empty the volumes that started with them,
        except those that other services use."""
        if self._read_note().image_digest != image_digest or upper.exists():
            return
        for volume in self.volumes().difference(shared):
            with contextlib.suppress(FileNotFoundError), open_folder(volume) as root:
                for name in list_volume(volume):
                    remove_entry(name, root)
        files.make_folder(upper.parent)
        self._upper.rename(upper)
        self.remove()

    def remove(self) -> None:
        """Delete the files."""
        removed = self._folder.with_suffix(".removed")  # renamed first: half of the files must not be used
        with contextlib.suppress(FileNotFoundError):
            files.remove_tree(removed)
        with contextlib.suppress(FileNotFoundError):
            self._folder.rename(removed)
            files.remove_tree(removed)

    def _read_note(self) -> _Note:
        return msgspec.json.decode((self._folder / "note.json").read_bytes(), type=_Note)


class _EntryWithVolumes(ImageEntry, frozen=True):
    """An entry below which the volumes of the image are where the container had them."""

    image_volumes: Path

    def entry(self, name: str) -> ImageEntry | None:
        path = f"{self.path.rstrip('/')}/{name}"
        if (volume := self.image_volumes / image_volume_name(path)).is_dir():
            return _EntryWithVolumes(path, (volume,), self.image_volumes)
        found = super().entry(name)
        return None if found is None else _EntryWithVolumes(found.path, found.places, self.image_volumes)
