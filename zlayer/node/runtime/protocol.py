"""The interface of container runtimes: the `Runtime` protocol and its records.

A container is created from unpacked image layers in an existing network namespace. Container ids are never reused. This
module has no code that acts; `oci/`, `containerd/` and `mock.py` implement the protocol.
"""

import re
from collections.abc import AsyncGenerator, AsyncIterable, Mapping
from enum import StrEnum
from pathlib import Path
from typing import Protocol

import msgspec

from zlayer.node.runtime.command import Command, CommandSpec

CONTAINER_ID = re.compile(r"zl-[0-9a-f]{16}")  # the format of `model.ids.container_id`


class BindFile(msgspec.Struct, frozen=True):
    """A file of the host that is mounted at `target` (resolv.conf, hosts)."""

    source: Path
    target: str
    read_only: bool = True
    is_program: bool = False


class InlineFile(msgspec.Struct, frozen=True):
    """A small file at `target`, read-only, owned by the container's user, and stored in the run folder."""

    target: str
    content: bytes
    mode: int = 0o400


class Mount(msgspec.Struct, frozen=True):
    """A folder of the host that is mounted at `target`; without `source`, a tmpfs."""

    target: str
    source: Path | None = None
    read_only: bool = False
    size_bytes: int | None = None  # size of a tmpfs, or of a volume with a disk image
    is_own: bool = False  # a volume that zlayer manages: while empty, it is given to the user of a writer
    mode: int | None = None  # of a tmpfs; None: 0o1777
    owner: str | None = None  # of a tmpfs: `uid[:gid]`
    subpath: str = ""  # the file or folder in `source` that is mounted; no link in it is followed
    is_file: bool = False  # crun 1.8 fails to make a file read-only recursively
    is_filled: bool = True  # an empty volume gets the image's files at `target`


class DeviceNode(msgspec.Struct, frozen=True):
    """A device of the host at the same path in the container. `access`: letters of the device controller (r, w, m)."""

    path: str
    access: str = "rw"


class ContainerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """All that a container is created from. `build_process_spec` provides `argv`, `env`, `cwd` and `user`."""

    id: str  # CONTAINER_ID
    layers: tuple[Path, ...]  # unpacked layers, lowest first; never modified
    argv: tuple[str, ...]
    log_path: Path  # one file per container; rotated files have a number appended
    labels: Mapping[str, str] = {}  # instance, node, deployment, service, replica, revision, allocation, attempt
    env: tuple[tuple[str, str], ...] = ()
    cwd: str = "/"
    user: str | None = None  # "uid[:gid]", or names from the image's /etc/passwd and /etc/group; None: root
    hostname: str = ""  # empty: the container's id
    netns: Path | None = None  # None: a new network namespace with only a loopback interface
    host_network: bool = False  # use the network of this process instead of `netns`
    files: tuple[BindFile, ...] = ()
    cpu_millicores: int | None = None  # upper limit; 1000 is one core
    cpu_weight: int | None = None  # 1 to 10000, cgroup v2's scale; the kernel's own default is 100
    memory_bytes: int | None = None  # upper limit of memory and swap together
    reserved_bytes: int = 0  # memory that the kernel takes from other groups first; only with cgroup v2
    pids: int = 4096
    stop_signal: str = "SIGTERM"
    log_max_bytes: int = 10_000_000  # the log's total size is limited to log_max_bytes * log_max_files
    log_max_files: int = 3
    journal_name: str = ""  # also log to journald with this CONTAINER_NAME; empty: do not
    annotations: Mapping[str, str] = {}
    inline_files: tuple[InlineFile, ...] = ()
    mounts: tuple[Mount, ...] = ()
    shm_bytes: int | None = None  # size of /dev/shm; None: the node's default
    # For example nofile → (soft, hard); names of getrlimit(2) without RLIMIT_; -1: unlimited
    rlimits: Mapping[str, tuple[int, int]] = {}
    sysctls: Mapping[str, str] = {}  # sysctls of the container's own namespaces
    lasting: Path | None = None  # folder for the files that the container writes, which outlasts it; None: they do not
    read_only_root: bool = False
    add_capabilities: tuple[str, ...] = ()
    drop_capabilities: tuple[str, ...] = ()  # ALL: drop every capability, then add those in `add_capabilities`
    devices: tuple[DeviceNode, ...] = ()
    cdi_devices: tuple[str, ...] = ()  # vendor.com/class=name, see bundle/cdi.py
    # The host's user id for the container's root; `netns` must belong to that user namespace. None: no user namespace
    first_user_id: int | None = None
    privileged: bool = False  # all privileges of zlayer's own process
    oom_score_adj: int = 0  # see base/oom_scores.py
    like_docker: bool = False  # ping for all users, the node's limit of open files, /.dockerenv and /etc/mtab
    allows_setuid: bool = False
    groups: tuple[str, ...] = ()  # further groups: numbers, or names from the image's /etc/group
    stdin: str = "closed"  # or `open`, or `tty`; only conmon provides those


class ResourceLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits that can change while a container runs; each as in `ContainerSpec`."""

    cpu_millicores: int | None = None
    cpu_weight: int | None = None
    memory_bytes: int | None = None
    reserved_bytes: int = 0
    pids: int


class Phase(StrEnum):
    """The phase of a container; phases only advance."""

    CREATED = "created"
    RUNNING = "running"
    STOPPED = "stopped"


class Exit(msgspec.Struct, frozen=True):
    """How a container exited. `code` is 128 + signal number after a signal, as in a shell."""

    code: int
    reason: str  # one line for people: "exited with code 7", "out of memory: limit 64Mi"
    at: float  # Unix seconds
    signal: int | None = None  # derived from the code: a program that exits with 143 itself also appears as SIGTERM
    oom_killed: bool = False
    has_oom_kills: bool = False  # the kernel has killed any of its processes for lack of memory, also long ago


class ContainerState(msgspec.Struct, frozen=True):
    """A container as found on the machine."""

    id: str
    phase: Phase
    labels: Mapping[str, str]  # empty when only leftovers without a record exist: delete them
    pid: int | None = None  # pid on the host
    started_at: float | None = None  # Unix seconds
    exit: Exit | None = None
    log_path: Path | None = None
    is_paused: bool = False


class ExecResult(msgspec.Struct, frozen=True):
    """The result of a command inside a container. 126 and 127 as in a shell: not executable, not found."""

    code: int
    stdout: bytes
    stderr: bytes
    truncated: bool = False  # a stream exceeded the limit; only its start was kept


class LogLine(msgspec.Struct, frozen=True):
    """One line of a container's output without its newline. `partial`: cut because of its length, or not complete
    yet."""

    at: float  # Unix seconds
    stream: str  # stdout or stderr
    text: str
    partial: bool = False


class Usage(msgspec.Struct, frozen=True):
    """What a container uses now. Memory excludes the file cache, which the kernel can reclaim and replicas share."""

    cpu_ns: int  # since the container's creation, all cores together
    memory_bytes: int
    memory_limit_bytes: int | None
    pids: int
    forks_refused: int = 0  # forks refused because of the process limit, since the container's creation
    # Pressure (PSI): percentage of the last ten seconds in which some process waited for it; None: not reported.
    cpu_pressure: float | None = None
    memory_pressure: float | None = None
    io_pressure: float | None = None


class Runtime(Protocol):
    """The containers of one zlayer instance. Every error names the container.

    All methods that take an id raise NotFoundError when there is no such container, and otherwise RuntimeFailedError.
    """

    async def create(self, spec: ContainerSpec) -> None:
        """Create the container, ready to run its first instruction.

        Raises ConflictError when the id exists, ContainerStartError when the container cannot be created; nothing is
        left behind then.
        """

    async def start(self, container_id: str) -> int:
        """Start a created container and return its pid on the host. Raises ContainerStartError."""

    async def signal(self, container_id: str, signal_name: str) -> None:
        """Send a signal to the container's first process. Does nothing if that has exited."""

    async def stop(self, container_id: str, signal_name: str | None, grace_s: float) -> Exit:
        """Send the signal (None: the spec's stop signal), wait for the grace period, then KILL every process of the
        container."""

    async def pause(self, container_id: str) -> None:
        """Freeze the container's processes, and return when all are frozen. Does nothing if it is paused.

        No command can run inside until `resume`; `stop` and `delete` work as usual.
        """

    async def resume(self, container_id: str) -> None:
        """Resume a paused container. Does nothing if it runs."""

    def thaw(self, container_id: str) -> None:
        """Resume the container before this returns, if possible; `resume` makes sure."""

    async def update(self, container_id: str, limits: ResourceLimits) -> None:
        """Set the limits of an existing container, also while it runs. Limits that `limits` omits are removed.

        Raises ConflictError when the container uses more memory than the new limit; nothing changes then.
        """

    async def wait(self, container_id: str) -> Exit:
        """Return how the container exited; at once if it already has, even while no process watched."""

    def take_warning(self, container_id: str) -> str:
        """Return a fault of a running container that `wait` has detected, once; empty if there is none. Raises
        nothing."""

    async def delete(self, container_id: str) -> None:
        """Remove the container with all its leftovers, killing it if it runs. Idempotent; also removes incomplete
        containers."""

    async def list(self) -> tuple[ContainerState, ...]:
        """Return all containers of this instance on the machine, whichever process created them."""

    async def exec(
        self,
        container_id: str,
        argv: tuple[str, ...],
        *,
        timeout_s: float,
        env: Mapping[str, str] | None = None,
        max_output_bytes: int | None = None,
        user: str = "",
        cwd: str = "",
    ) -> ExecResult:
        """Run a command inside and return its result, after all its processes have exited. `user` and `cwd`: as in
        CommandSpec.

        Raises InvalidError for a user that the container does not know. Raises TimedOutError after `timeout_s`; the
        command and all its children were killed then.
        """

    async def open_command(self, container_id: str, spec: CommandSpec) -> Command:
        """Start a command inside, with streams and optionally a terminal. The caller must call `end`."""

    async def open_port(self, container_id: str, port: int) -> Command:
        """Connect to a TCP port on the container's loopback interface. The caller must call `end`."""

    async def read_files(self, container_id: str, path: str) -> AsyncGenerator[bytes, None]:
        """Return a file or folder of the container as a tar stream (`zlayer.base.archive`); includes volumes while the
        container runs.

        Raises ConflictError when the path cannot be read. Close the generator when leaving it early.
        """

    async def write_files(self, container_id: str, path: str, archive: AsyncIterable[bytes]) -> None:
        """Unpack a tar stream into the folder `path`, or to that name if it does not exist. The files belong to the
        container's user.

        Raises InvalidError when the input is not such an archive, ConflictError when the path cannot be written.
        """

    def logs(
        self,
        log_path: Path,
        *,
        lines: int | None = None,
        follow: bool = False,
        since: float | None = None,
    ) -> AsyncGenerator[LogLine, None]:
        """Yield the last `lines` lines (None: all that are kept); with `follow` also new ones until the container has
        exited."""

    async def usage(self, container_id: str) -> Usage:
        """Return what the container uses now."""

    async def watch(self) -> None:
        """Keep the records of exited containers up to date until cancelled.

        Optional: without it, an exit that no caller waits for is recorded later.
        """

    async def uninstall(self) -> None:
        """Remove what the instance itself has on the machine, after all containers were deleted.

        Raises RuntimeFailedError when containers are left.
        """

    async def close(self) -> None:
        """Close descriptors and threads. Containers keep running."""
