"""An ext4 disk for a test machine, which can hang, be slow, or fail."""

import subprocess
import sys
import threading
import uuid
from pathlib import Path
from typing import Self

from rig.namespaces import Namespaces

SIZE = "2G"
BOOT_ID = "/proc/sys/kernel/random/boot_id"
# EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: each later access fails with EIO
_SHUT_DOWN = "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, struct.pack('I', 2))"


def _run(space: Namespaces, *argv: str | Path, check: bool = True) -> None:
    subprocess.run(space.enter([*map(str, argv)]), check=check, capture_output=True, timeout=120)


def new_boot_id(space: Namespaces, folder: Path) -> None:
    """Let the processes in these namespaces read another boot ID, from a new file in `folder`."""
    file = folder / f"boot-{(boot := uuid.uuid4())}"
    file.write_text(f"{boot}\n")
    _run(space, "mount", "--bind", file, BOOT_ID)


class BlockDisk:
    """A file system in the file `image`, mounted at `place` in a machine's namespaces."""

    def __init__(self, space: Namespaces, image: Path, place: Path) -> None:
        self._space, self._image, self._place = space, image, place
        self._is_over = threading.Event()
        self._slowing: threading.Thread | None = None
        self.fault = ""  # hung, slow or broken

    def __enter__(self) -> Self:
        _run(self._space, "mkfs.ext4", "-q", "-m", "0", self._image, SIZE)
        _run(self._space, "mount", "-o", "loop", self._image, self._place)
        return self

    def __exit__(self, *_: object) -> None:
        self.thaw()

    def hang(self) -> None:
        """Let all writes wait."""
        if not self.fault:
            self.fault = "hung"
            _run(self._space, "fsfreeze", "-f", self._place)

    def slow_down(self, pause_s: float) -> None:
        """Let writes through only for a moment after each pause."""

        def repeat() -> None:
            while not self._is_over.is_set():
                _run(self._space, "fsfreeze", "-f", self._place)
                self._is_over.wait(pause_s)
                _run(self._space, "fsfreeze", "-u", self._place)

        if not self.fault:
            self.fault, self._slowing = "slow", threading.Thread(target=repeat)
            self._is_over.clear()
            self._slowing.start()

    def fail(self) -> None:
        """Let each access fail, until `repair`."""
        self.thaw()
        self.fault = "broken"
        _run(self._space, sys.executable, "-c", _SHUT_DOWN, self._place)

    def thaw(self) -> None:
        """End `hang` and `slow_down`."""
        self._is_over.set()
        if self._slowing is not None:
            self._slowing.join()
        if self.fault == "hung":
            _run(self._space, "fsfreeze", "-u", self._place)
        self._slowing, self.fault = None, "broken" if self.fault == "broken" else ""

    def repair(self) -> None:
        """End `fail`. No process may use the disk."""
        if self.fault == "broken":
            _run(self._space, "umount", "-R", self._place)
            _run(self._space, "mount", "-o", "loop", self._image, self._place)
            self.fault = ""
