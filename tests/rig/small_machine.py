"""Gives a node the disk and the memory of a small server."""

from pathlib import Path

from rig.instance import Instance

CGROUPS = Path("/sys/fs/cgroup")


def use_small_disk(node: Instance, size_mib: int) -> None:
    """Put the data folder on ext4 with a server's inodes and blocks for root; tmpfs has neither. Before the start."""
    node.data.mkdir()
    node.uninstall_words = ["--keep-data"]  # the mount disappears with the namespace
    image = node.base / "disk"
    make = f"truncate -s {size_mib}M {image}; mkfs.ext4 -q -F -T default -b 4096 -J size=4 {image}"
    node.inside("sh", "-ec", f"{make}; mount -o loop {image} {node.data}; rmdir {node.data}/lost+found")


def memory_limit(node: Instance) -> Path:
    """Return the file that limits the memory of all containers together. It exists once a container runs."""
    version_1 = CGROUPS / "memory" / node.tag / "memory.limit_in_bytes"
    return version_1 if version_1.exists() else CGROUPS / node.tag / "memory.max"
