"""Finds large build contexts that contain more than the image needs: every build reads them whole."""

import contextlib
import os
import time
from pathlib import Path

from zlayer.model.builds import ignore_files

LARGE_BYTES = 200 << 20
SEARCH_S = 1.0  # a longer search would delay each build


def context_warning(context: Path, dockerfile: str = "Dockerfile") -> str:
    """Return a warning that names the largest entry. Empty for a small context, and for one with an ignore file."""
    if any((context / name).exists() for name in ignore_files(dockerfile)):
        return ""
    deadline = time.monotonic() + SEARCH_S
    sizes = {entry.name: _size_bytes(entry, deadline) for entry in context.iterdir()}
    total = sum(sizes.values())
    if total < LARGE_BYTES:
        return ""
    largest = max(sizes, key=lambda name: sizes[name])
    return (
        f"each build reads {total >> 20} MiB in {context}; write what the image does not need into .dockerignore, "
        f"such as {largest} ({sizes[largest] >> 20} MiB)"
    )


def _size_bytes(path: Path, deadline: float) -> int:
    """Return the size of a file, or of a folder's files as far as they are found before the deadline."""
    if not path.is_dir() or path.is_symlink():
        return path.lstat().st_size
    size_bytes = 0
    for folder, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # removed meanwhile
                size_bytes += Path(folder, name).lstat().st_size
        if time.monotonic() > deadline:
            break
    return size_bytes
