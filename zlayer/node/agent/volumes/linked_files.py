"""Gives a new volume the replaced replica's files at whose paths the new image has links into that volume.

This keeps a file beside the code, whose own folder cannot become a volume. The replica has stopped, so its files no
longer change. All functions block, and raise OSError.
"""

import contextlib
import os
import posixpath
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from zlayer.model.storage.data_files_core import SQLITE_JOURNALS, is_carried_by_link
from zlayer.node.images import ImageEntry, look_up


class _FolderWithFiles(ImageEntry, frozen=True):
    """The content of `base`, and further entries that replace those with the same names."""

    base: ImageEntry | None
    further: Mapping[str, ImageEntry]

    def entries(self) -> Iterator[ImageEntry]:
        own = {} if self.base is None else {entry.name: entry for entry in self.base.entries()}
        yield from {**own, **self.further}.values()


def add_linked_files(base: ImageEntry | None, layers: Sequence[Path], upper: Path, volume: str) -> ImageEntry | None:
    """Return what the volume at the path `volume` starts with. `base`: what it would get without links."""
    further: dict[str, ImageEntry] = {}
    places: tuple[Path, ...] = ()  # of a folder whose owner the volume gets if the image lacks its path
    for folder, written, resolved in _find_links(layers, upper):
        if not is_carried_by_link(resolved, volume):
            continue
        if resolved != volume:
            places, name = folder.places, posixpath.basename(resolved)
            further[name] = ImageEntry(resolved, written.places)
            for suffix in SQLITE_JOURNALS:
                if (journal := folder.entry(written.name + suffix)) is not None:
                    further[name + suffix] = ImageEntry(resolved + suffix, journal.places)
        elif written.is_folder:
            places = written.places
            further |= {entry.name: entry for entry in written.entries()}
    if not further:
        return base
    base = base if base is not None and base.is_folder else None
    return _FolderWithFiles(volume, places if base is None else base.places, base, further)


def _find_links(layers: Sequence[Path], upper: Path) -> Iterator[tuple[ImageEntry, ImageEntry, str]]:
    """Yield each written file or folder that is a link in the image: its folder, itself, and where the link leads."""
    pending = [(ImageEntry("/", (upper,)), ImageEntry("/", tuple(reversed(layers))))]
    for folder, image in pending:  # the list grows during the loop
        in_image = {name for place in image.places for name in os.listdir(place)}  # noqa: PTH208 - names, not paths
        for name in sorted(in_image.intersection(os.listdir(folder.place))):  # noqa: PTH208
            written, original = folder.entry(name), image.entry(name)
            if written is None or original is None:
                continue
            if written.is_folder and original.is_folder:
                pending.append((written, original))
            elif original.place.is_symlink() and (written.is_folder or stat.S_ISREG(written.place.lstat().st_mode)):
                with contextlib.suppress(OSError):  # a loop of links leads into no volume
                    yield folder, written, look_up(layers, written.path)[0]
