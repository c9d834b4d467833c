"""Network and mount namespaces with the registry, in which all clients pull; the page cache is emptied before each
pull."""

import contextlib
import ctypes
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from rig.namespaces import Namespaces

from benchmarks.children import load_tools, output_of, tool, wait_until
from benchmarks.images.registry import registry_storage, running_registry
from benchmarks.plan import MeasureError, Notes, Plan

PORT = 3676
CALL_S = 120.0
_libc = ctypes.CDLL(None, use_errno=True)


class Stage:
    """Use `opened` to set up the namespaces, and `fresh` for an empty folder for each measurement."""

    space: Namespaces
    storage: Path  # the registry's

    def __init__(self) -> None:
        self._folder = Path()

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Raises MeasureError if a tool is missing."""
        for program, package in (("podman", "podman"), ("ctr", "containerd"), ("containerd", "containerd")):
            tool(program, package)
        notes.versions |= {
            "podman": output_of(["podman", "--version"], timeout_s=CALL_S).split()[-1],
            "containerd": output_of(["containerd", "--version"], timeout_s=CALL_S).split()[2],
        }
        self._folder = plan.folder
        load_tools("pull_floor")
        self.storage = registry_storage(plan.say)
        self.space = Namespaces()
        try:
            with running_registry(self.storage, plan.folder, PORT, self.space.enter([])):
                wait_until(self._registry_listens, "docker-registry to listen", plan.folder / "registry.log")
                yield
        finally:
            self.space.close()

    def reference(self, image: str) -> str:
        """Return the full reference of an image."""
        return f"127.0.0.1:{PORT}/{image}"

    @contextlib.contextmanager
    def fresh(self, name: str) -> Iterator[Path]:
        """Yield an empty folder on the file system that `synced` syncs; remove it with all its mounts afterwards."""
        folder = self._folder / name
        folder.mkdir()
        try:
            yield folder
        finally:
            script = f"grep -o ' {folder}[^ ]*' /proc/self/mounts | sort -r | xargs -r -n1 umount -l"
            subprocess.run(self.space.enter(["sh", "-c", script]), check=False, timeout=CALL_S)
            shutil.rmtree(folder, ignore_errors=True)

    def cool_down(self, *programs: Sequence[str]) -> None:
        """Empty the page cache, and load only the programs again."""
        os.sync()
        Path("/proc/sys/vm/drop_caches").write_text("3")
        for argv in programs:
            output_of(argv, timeout_s=CALL_S)

    def synced(self) -> None:
        """Sync all written data to disk; this is part of each measured time."""
        descriptor = os.open(self._folder, os.O_RDONLY)
        try:
            if _libc.syncfs(descriptor) != 0:
                raise MeasureError(f"syncfs {self._folder}: {os.strerror(ctypes.get_errno())}")
        finally:
            os.close(descriptor)

    def _registry_listens(self) -> bool:
        try:
            self.space.connect("127.0.0.1", PORT).close()
        except OSError:
            return False
        return True
