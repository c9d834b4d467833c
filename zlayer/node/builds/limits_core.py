"""Limits of a build, so that the containers of its node notice nothing. Pure."""

from collections.abc import Mapping

import msgspec

from zlayer.errors import NotServedError

LEAST_MEMORY_BYTES = 2 * 10**9  # a machine sold with 2 GiB has slightly less
MAX_PROCESSES = 4096
TIMEOUT_S = 1800.0
MAX_WAITING = 4  # each waiting build occupies disk space with its context
GIB = 1 << 30
# While the node runs services: a quarter of what the usual disk of a cloud server writes. The usual disk schedulers
# know no weights, so a service's fsync would otherwise wait behind all writes of a build.
WRITE_BYTES_PER_S = 32 << 20


class BuildLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of all processes of one build together."""

    cpu_millicores: int
    memory_bytes: int


def limits_for(cpu_millicores: int, memory_bytes: int) -> BuildLimits:
    """Return half the CPU time and a quarter of the memory of a node. Raises NotServedError for a small node."""
    if memory_bytes < LEAST_MEMORY_BYTES:
        raise NotServedError(
            "this node is too small to build images",
            why=f"it has {memory_bytes / 10**9:.1f} GB of memory, and a build needs a node with 2 GB",
            fix="zlayer node label NODE builder=yes, for a larger node",
        )
    return BuildLimits(cpu_millicores=max(100, cpu_millicores // 2), memory_bytes=memory_bytes // 4)


def cores_for(siblings: Mapping[int, int]) -> tuple[int, ...]:
    """Return the CPUs for a build: half of them, rounded down, and so none on a node with one CPU.

    `siblings`: the first CPU of the same physical core, by CPU. Services keep whole physical cores.
    """
    ordered = sorted(siblings, key=lambda cpu: (siblings[cpu], cpu))
    return tuple(sorted(ordered[(len(ordered) + 1) // 2 :]))


def cache_bytes(total_bytes: int) -> int:
    """Return how large the layers of earlier builds may become."""
    return min(10 * GIB, total_bytes // 10)
