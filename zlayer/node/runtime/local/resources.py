"""What the parts of a runtime share: the instance's folders, control groups, mount thread, inotify, and a lock per
container."""

import asyncio
import os
from functools import lru_cache
from pathlib import Path
from weakref import WeakValueDictionary

from zlayer.base.clock import Clock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.errors import NotFoundError
from zlayer.node.runtime.bundle.apparmor import AppArmor
from zlayer.node.runtime.bundle.bundle import Bundle, Record, known_ids
from zlayer.node.runtime.bundle.overlay import MountThread
from zlayer.node.runtime.cgroups.cgroups import Cgroups
from zlayer.node.runtime.linux.inotify import Inotify
from zlayer.node.runtime.local.observation import ObservationContext
from zlayer.node.runtime.oci.command_line import is_crun

BUNDLES = 320  # cached bundles, of about 4 KiB each; a node has addresses for 253 containers


class LocalResources:
    """For one event loop; needs root. `close` it after use."""

    def __init__(self, config: Config, paths: Paths, clock: Clock, boot_id: str, state_root: Path) -> None:
        self.limits = config.oci
        self.paths = paths
        self.clock = clock
        self.boot_id = boot_id or Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        self.state_root = state_root  # where the OCI runtime has one folder per container
        self.is_crun = is_crun(config.oci_binary)
        self.cgroups = Cgroups.here(config.instance, exec_everywhere=self.is_crun)
        self.apparmor = AppArmor(config.instance)
        self.mount_thread = MountThread()
        self.inotify = Inotify()
        self.creating: set[str] = set()
        # Containers that were adopted, so that nothing unfinished is left from an earlier process
        self.adopted: set[str] = set()
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        # Cached, because joining a container's paths again and again is slow
        self.bundle = lru_cache(BUNDLES)(self._bundle)

    def lock(self, name: str) -> asyncio.Lock:
        """Return the lock for a container id, or for one kind of work on a container."""
        lock = self._locks.get(name)
        if lock is None:
            lock = self._locks[name] = asyncio.Lock()
        return lock

    def _bundle(self, container_id: str) -> Bundle:
        """Return the container's bundle, whether or not it exists."""
        return Bundle(self.paths.containers / container_id)

    def find_bundle(self, container_id: str) -> tuple[Bundle, Record]:
        """Return bundle and record of an existing container. Raises NotFoundError."""
        bundle = self.bundle(container_id)
        record = bundle.record()
        if record is None:
            raise container_missing(container_id)
        return bundle, record

    def ids(self) -> set[str]:
        """Return the ids of all containers on the machine, including containers of which only leftovers exist."""
        ids = self.cgroups.container_ids()
        for folder in (self.paths.containers, self.state_root, self.paths.writable):
            ids |= known_ids(folder)
        return ids

    def is_known(self, container_id: str) -> bool:
        """Whether any trace of the container exists on the machine. As `ids`, but cheap for a single id."""
        folder, names = self.paths.containers, (container_id, f".{container_id}.new", f".{container_id}.gone")
        return (
            any(os.path.lexists(f"{folder}/{name}") for name in names)
            or self.has_remains(container_id)
            or self.cgroups.has_group(container_id)
        )

    def has_remains(self, container_id: str) -> bool:
        """Whether files of the container exist outside its bundle."""
        return any(os.path.lexists(f"{folder}/{container_id}") for folder in (self.state_root, self.paths.writable))

    def observation_context(self) -> ObservationContext:
        """Return what an observation needs besides the container's own files."""
        return ObservationContext(self.cgroups, self.state_root, self.boot_id, self.clock.now())

    def close(self) -> None:
        """Close descriptors and threads."""
        self.inotify.close()
        self.cgroups.close()
        self.mount_thread.close()


def container_missing(container_id: str) -> NotFoundError:
    """Return the error for a container that does not exist."""
    return NotFoundError(f"there is no container {container_id} on this node", fix="zlayer status")
