"""Limits of a build, so that the containers of its node notice nothing. Pure."""

from collections.abc import Mapping

import msgspec

from zlayer.errors import NotServedError

SMALL_NODE_BYTES = 2 * 10**9  # a machine sold with 2 GiB has slightly less than that, and is not small
RESERVE_BYTES = 256 << 20  # for services that grow during a build, and for their file cache
LEAST_BUILD_BYTES = 256 << 20  # for buildah and a package manager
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


def limits_for(cpu_millicores: int, memory_bytes: int, available_bytes: int = 0) -> BuildLimits:
    """Return half the CPU time of a node, and its available memory without a reserve; unless the node is small, at
    least a quarter of its memory. Raises NotServedError if that is too little."""
    least_bytes = 0 if memory_bytes < SMALL_NODE_BYTES else memory_bytes // 4
    limit_bytes = max(least_bytes, min(available_bytes, memory_bytes) - RESERVE_BYTES)
    if limit_bytes < LEAST_BUILD_BYTES:
        raise NotServedError(
            "this node is too small to build images",
            why=f"{available_bytes >> 20} MiB of its memory are available, and a build beside services needs "
            f"{(LEAST_BUILD_BYTES + RESERVE_BYTES) >> 20} MiB",
            fix="install Docker or Podman on your machine; or, for a larger node: zlayer node label NODE builder=yes",
        )
    return BuildLimits(cpu_millicores=max(100, cpu_millicores // 2), memory_bytes=limit_bytes)


def cores_for(siblings: Mapping[int, int]) -> tuple[int, ...]:
    """Return the CPUs for a build: half of them, rounded down, and so none on a node with one CPU.

    `siblings`: the first CPU of the same physical core, by CPU. Services keep whole physical cores.
    """
    ordered = sorted(siblings, key=lambda cpu: (siblings[cpu], cpu))
    return tuple(sorted(ordered[(len(ordered) + 1) // 2 :]))


def cache_bytes(total_bytes: int) -> int:
    """Return how large the layers of earlier builds may become."""
    return min(10 * GIB, total_bytes // 10)
