"""The test disk can be full and slow, and recovers."""

import os
import subprocess
import time
from pathlib import Path

import pytest
from rig.namespaces import Namespaces
from rig.waiting import wait_until

from linearizability.disk import Disk

pytestmark = pytest.mark.root
FLUSHES = 12


def test_a_disk_is_full_and_slow_only_while_asked(tmp_path: Path) -> None:
    space, place = Namespaces(), tmp_path / "data"
    place.mkdir()
    (place / "kept").write_text("before")
    disk = None
    try:
        disk = Disk(space, place)
        seen = Path(f"/proc/{space.pid}/root{place}")
        assert (seen / "kept").read_text() == "before"
        with disk.full(), (seen / "new").open("wb", buffering=0) as file, pytest.raises(OSError, match="No space left"):
            file.write(bytes(1 << 20))
            file.write(bytes(1 << 20))
        (seen / "new").write_bytes(bytes(1 << 20))
        slow_s = measure_flush_s(space, disk, place, is_slow=True)
        assert slow_s > 0.3
        wait_until(lambda: measure_flush_s(space, disk, place, is_slow=False) < slow_s / 2, "a faster flush")
    finally:
        if disk is not None:
            disk.close()
        space.close()


def measure_flush_s(space: Namespaces, disk: Disk, place: Path, *, is_slow: bool) -> float:
    """Return how long a process takes to write some blocks synchronously."""
    script = f"read go; dd if=/dev/zero of={place}/new bs=4k count={FLUSHES} conv=notrunc oflag=dsync status=none"
    with subprocess.Popen(space.enter(["sh", "-c", script]), stdin=subprocess.PIPE) as writer:
        assert writer.stdin is not None
        if not is_slow:
            return _measure_s(writer)
        with disk.slow(writer.pid):
            return _measure_s(writer)


def _measure_s(writer: "subprocess.Popen[bytes]") -> float:
    begun = time.monotonic()
    writer.communicate(os.linesep.encode())
    return time.monotonic() - begun
