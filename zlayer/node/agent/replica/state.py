"""State files of the agent: one per allocation, so that a new process continues where a killed one stopped.

The state is written before the step that it announces, so a started step is always known, even if it never finished.
Only an exit and the start of a run are synced to the disk: a power cut ends every container, so other states do not
matter after it, but a run must not start twice.
"""

import asyncio
import contextlib
import logging
import threading
from collections.abc import Collection, Iterable
from functools import lru_cache, partial
from pathlib import Path

import msgspec

from zlayer.base import files
from zlayer.base.aio import Wakeup, in_thread
from zlayer.base.files import make_folder, remove_quietly, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.spare_space import SpareSpace
from zlayer.errors import NodeStateError
from zlayer.model.allocation import (
    STATE_UNWRITTEN,
    Allocation,
    Answer,
    Assignment,
    CheckFailure,
    ExitRecord,
    HealthState,
    Phase,
)
from zlayer.model.deployment import LogLimits
from zlayer.model.ids import AllocationId
from zlayer.model.image import ImageCheck
from zlayer.node.agent.replica.init_core import InitProgress
from zlayer.node.runtime import AttemptLog, PastLogs

log = logging.getLogger(__name__)

KEPT_LOGS = 3  # attempts whose logs stay in the allocation's folder; earlier ones move to `PastLogs`
_DEFAULT_LOG_BYTES = LogLimits().max_size_bytes * LogLimits().max_files
SPARE_FAILURES = 3  # a crash loop must not use up the spare space, which the operator needs for the repair


class ReplicaState(msgspec.Struct, frozen=True, kw_only=True):
    """What this node knows of one allocation; stored as JSON. `attempt` 0: nothing was started yet."""

    version: int = 1
    assignment: Assignment
    attempt: int = 0
    begun: int = 0  # the attempt whose start was written down before it was tried; used for runs (jobs) only
    phase: Phase = "waiting"
    health: HealthState = "unknown"
    healthy_since: float | None = None
    unhealthy_since: float | None = None  # see AllocationStatus
    is_overloaded: bool = False  # see AllocationStatus
    is_exhausted: bool = False  # as well
    check_failure: CheckFailure = ""
    maintenance_until: float | None = None  # see AllocationStatus
    is_unconfirmed: bool = False  # see AllocationStatus
    answer: Answer | None = None  # it outlasts the attempt: the next revision is compared with it
    started_at: float | None = None
    address4: str = ""
    address6: str = ""
    image_digest: str = ""
    former_digests: tuple[str, ...] = ()  # images of `source` mounts, and with a static site's former files
    exit: ExitRecord | None = None
    last_exit: ExitRecord | None = None
    message: str = ""
    init: InitProgress = InitProgress()  # init steps of the current attempt
    initialized_at: float | None = None  # when all init steps succeeded for the first time
    gpus: tuple[str, ...] = ()  # names of the graphics cards that the container has alone
    isolated: int = 0  # the attempt whose exited container is kept (isolated_container.py); 0: none
    first_failures: tuple[int, ...] = ()  # recent attempts that began a series of failures
    image_check: ImageCheck | None = None  # with `like_docker`: that of the attempt's image
    ports: tuple[int, ...] | None = None  # see AllocationStatus; they outlast the attempt


STATE = FileFormat(ReplicaState)


class StateFolder:
    """Loads and saves `ReplicaState` files in one folder; also knows the folders of logs and of volumes that only
    images declare."""

    def __init__(self, folder: Path, logs: Path, spare: SpareSpace | None = None) -> None:
        self._spare = spare or SpareSpace(folder)
        self._folder = folder
        self._logs = logs
        self.past_logs = PastLogs(logs / "past")
        self.logs_changed = Wakeup()  # an attempt has ended
        self._encoder = msgspec.json.Encoder()
        self._keeping = threading.Lock()  # a second `leave` at the same time would remove what the first one kept

    def load(self) -> dict[AllocationId, ReplicaState]:
        """Load all state files. Raises FormatTooNewError. A file that cannot be decoded is logged and left in place."""
        make_folder(self._folder)
        for leftover in self._folder.glob(".*.tmp"):  # left by a write that was interrupted
            remove_quietly(leftover)
        states: dict[AllocationId, ReplicaState] = {}
        for path in sorted(self._folder.glob("*.json")):
            data = path.read_bytes()
            if not data:  # empty after a power cut: the first state never reached the disk, and no container runs
                remove_quietly(path)
                continue
            try:
                state = STATE.decode_file(data, path)
            except ValueError:
                log.exception("allocation state unreadable", extra={"path": str(path)})
                continue
            states[state.assignment.allocation.id] = state
        return states

    async def save(self, state: ReplicaState) -> None:
        """Write `state`. An exit, and the start of a run, is synced to the disk before this returns. Raises
        NodeStateError."""
        path = self._path(state.assignment.allocation.id)
        is_durable = state.phase == "stopped" or (state.phase == "creating" and state.begun == state.attempt)
        write = partial(write_atomically, path, self._encoder.encode(state), is_durable=is_durable)

        def write_with_spare() -> None:
            self._spare.retrying(write)
            if state.phase in ("pulling", "creating"):
                self._spare.prepare_start()

        allocation = state.assignment.allocation
        may_use_spare = allocation.failures < SPARE_FAILURES or allocation.desired == "stopped"
        try:
            # `in_thread` finishes the write even when cancelled: otherwise an old state could overwrite a newer one.
            await in_thread(write_with_spare if may_use_spare else write)
        except OSError as exc:
            raise NodeStateError(
                STATE_UNWRITTEN,
                where=str(path),
                why=exc.strerror or str(exc),
                fix="free some space on that disk; containers keep running",
            ) from exc

    async def forget(self, allocation: AllocationId) -> None:
        """Remove the logs, volumes and state of an allocation that the servers no longer list. The state file goes
        last, so that an interrupted removal is repeated. Raises OSError."""

        def drop() -> None:
            for folder_of in (self.names_of, self.volumes_of, self.files_of, self.logs_of):
                with contextlib.suppress(FileNotFoundError):
                    files.remove_tree(folder_of(allocation))
            remove_quietly(self._path(allocation))

        await asyncio.to_thread(drop)

    async def keep_volumes_for_successor(self, allocation: Allocation) -> None:
        """Keep the allocation's `volumes_of` for the next replica with the same number; the volumes of a run are
        removed. Call it when the allocation will not run again and its container is removed. Raises OSError."""

        def leave() -> None:
            own, kept = self.volumes_of(allocation.id), self._kept_of(allocation)
            with self._keeping:
                move(own, kept)
            with contextlib.suppress(FileNotFoundError):
                files.remove_tree(self.files_of(allocation.id))

        def move(own: Path, kept: Path) -> None:
            if allocation.run:
                with contextlib.suppress(FileNotFoundError):
                    files.remove_tree(own)
            elif own.exists():
                with contextlib.suppress(FileNotFoundError):
                    files.remove_tree(kept)  # data of an earlier replica that this one has not taken over
                make_folder(kept.parent)
                with contextlib.suppress(FileNotFoundError):  # the successor has already taken over the volumes' folder
                    own.rename(kept)

        await asyncio.to_thread(leave)

    def take_over_volumes(self, allocation: Allocation, ended: Iterable[AllocationId]) -> None:
        """Move the volumes of the previous replica with the same number to this allocation, unless it has its own. They
        are either still with one of the `ended` allocations or already kept. Raises OSError."""
        own = self.volumes_of(allocation.id)
        if allocation.run or own.exists():
            return
        for previous in (*map(self.volumes_of, ended), self._kept_of(allocation)):
            with contextlib.suppress(FileNotFoundError):
                previous.rename(own)
                return

    async def remove_undeclared_volumes(self, declared: Collection[tuple[str, str]]) -> None:
        """Remove kept volumes of services that are not in `declared`: pairs of deployment (lower case) and service.
        Raises OSError."""

        def drop() -> None:
            for service in self._kept.glob("*/*/"):
                if (service.parent.name, service.name) not in declared:
                    files.remove_tree(service)

        await asyncio.to_thread(drop)

    def attempt_logs(self, state: ReplicaState) -> list[AttemptLog]:
        """Return the logs of the allocation's last `KEPT_LOGS` attempts, the oldest first."""
        allocation, limits = state.assignment.allocation, state.assignment.service.logs
        return [
            AttemptLog(
                path=self.log_path(allocation.id, attempt),
                deployment=allocation.deployment,
                created_at=state.assignment.deployment_created_at,
                service=allocation.service,
                replica=allocation.replica,
                run=allocation.run,
                allocation=allocation.id,
                attempt=attempt,
                is_open=attempt == state.attempt and state.phase != "stopped",
                is_reserved=limits.max_size_bytes * limits.max_files > _DEFAULT_LOG_BYTES,
                is_first_failure=attempt in state.first_failures,
            )
            for attempt in range(max(1, state.attempt - KEPT_LOGS + 1), state.attempt + 1)
        ]

    async def keep_logs(self, state: ReplicaState, next_attempt: int | None = None) -> None:
        """Move the logs that `prune_logs` removes before `next_attempt` to `past_logs`; None: those that `forget`
        removes."""
        for attempt in self.attempt_logs(state):
            if next_attempt is None or attempt.attempt <= next_attempt - KEPT_LOGS:
                await in_thread(self.past_logs.keep, attempt)
        if state.attempt:
            self.logs_changed.notify()

    async def prune_logs(self, allocation: AllocationId, attempt: int) -> None:
        """Remove the logs of all but the last `KEPT_LOGS` attempts before `attempt`. Raises OSError."""

        def prune() -> None:
            folder = self.logs_of(allocation)
            for path in folder.iterdir() if folder.exists() else ():
                number = path.name.partition(".")[0]
                if number.isdigit() and int(number) <= attempt - KEPT_LOGS:
                    remove_quietly(path)

        if attempt > KEPT_LOGS:
            await asyncio.to_thread(prune)

    def logs_of(self, allocation: AllocationId) -> Path:
        """Return the folder of the allocation's log files, one per attempt."""
        return self._logs / allocation

    def names_of(self, allocation: AllocationId) -> Path:
        """Return the folder of the allocation's hosts, resolv.conf and hostname files."""
        return self._folder / f"{allocation}.names"

    def former_files_of(self, allocation: AllocationId) -> Path:
        """Return the folder with the hashed files of a static site's former revisions."""
        return self.names_of(allocation) / "former"

    def sources_of(self, allocation: AllocationId) -> Path:
        """Return the folder with the files of the `source` mounts that are in no volume."""
        return self.names_of(allocation) / "sources"

    def volumes_of(self, allocation: AllocationId) -> Path:
        """Return the folder for data in paths that the image declares as volumes and the service does not mount."""
        return self._folder / f"{allocation}.volumes"

    def files_of(self, allocation: AllocationId) -> Path:
        """Return the folder for what the containers write outside of volumes, if that outlasts each of them."""
        return self._folder / f"{allocation}.files"

    def left_files_of(self, allocation: Allocation) -> Path:
        """Return the folder in which a replica leaves such files for its successor's new volume."""
        return self._kept_of(allocation).with_suffix(".files")

    @property
    def _kept(self) -> Path:
        return self._folder / "kept"

    def _kept_of(self, allocation: Allocation) -> Path:
        place = self._kept / allocation.deployment.lower() / allocation.service
        return place / f"{allocation.replica}.volumes"

    def log_path(self, allocation: AllocationId, attempt: int) -> Path:
        """Return the path of one attempt's log file."""
        return _log_path(self._logs, allocation, attempt)

    def _path(self, allocation: AllocationId) -> Path:
        return self._folder / f"{allocation}.json"


@lru_cache(1024)
def _log_path(folder: Path, allocation: AllocationId, attempt: int) -> Path:
    """Cached, because every loop over containers asks for it."""
    return folder / allocation / f"{attempt}.log"
