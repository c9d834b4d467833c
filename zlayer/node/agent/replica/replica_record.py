"""What this node knows of one allocation: adopts what an earlier process left, writes changes to disk, reports them.

Each change is written before it is reported, and reported even when it could not be written: a full disk must not hide
what happens. What a kill loses between the two steps is found again on the machine.
"""

import contextlib
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Literal

import msgspec

from zlayer.errors import ContainerStartError, DiskMissingError, NodeStateError, UninitializedError, ZlayerError
from zlayer.model.allocation import AllocationStatus, EndCause, ExitRecord
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.ids import AllocationId, ContainerId, container_id
from zlayer.model.network import Attachment
from zlayer.model.records import Level, StepTime, decided
from zlayer.model.storage.data_files import DataPath
from zlayer.node.agent.replica.init_core import InitProgress
from zlayer.node.agent.replica.lifecycle_core import ReplicaFacts
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.runtime import ContainerState, Exit, Phase

log = logging.getLogger(__name__)

GONE = "the container is gone: the node was restarted, or another program removed it"
CUT_OFF = "another program removed its network"
SHUT_DOWN = "the machine shut down"
FENCED = "no server answered this node for so long that another node may start the replica"
_REASONS: dict[EndCause, str] = {"gone": GONE, "cut-off": CUT_OFF, "shut-down": SHUT_DOWN}
PauseReason = Literal["", "frozen", "asleep", "held"]  # why the container is paused; empty: it is not
_LOST = "lost:"  # start of the runtime's exit reason when the exit code is unknown (docs/runtime.md)


def describe_end(cause: EndCause) -> str:
    """Return why the container ended if the agent knows more than the runtime; else an empty string."""
    return _REASONS.get(cause, "")


class ReplicaRecord:
    """State file, container and network of one allocation."""

    def __init__(self, state: ReplicaState, services: NodeServices, on_change: Callable[[AllocationStatus], None]):
        self._services = services
        self._on_change = on_change
        self.state = state
        self.container: ContainerState | None = None
        self.attachment: Attachment | None = None
        self.is_cut_off = False
        self.is_prepared = False  # the attempt could start, and waits for the replica that it replaces
        # Has data in volumes that only the image declares: the next replica with this number must find it
        self.keeps_data = False
        self.set_aside: tuple[str, ...] | None = None  # see AllocationStatus
        self._databases: tuple[str, ...] = ()
        self._is_grace_ending = False
        self._data: tuple[DataPath, ...] = ()
        self._commands = 0  # that run in the container now
        self.is_routed = False  # the data plane has served a routing with this attempt
        self.routed_at: float | None = None  # set until the first request is reported
        self.steps: list[StepTime] = []  # steps of the attempt that this process carried out
        self.is_end_written = True  # False: the exit is not in the state file yet
        self.pause_reason: PauseReason = ""
        self.roused_from: float | None = None  # the `asleep_since` that a request ended
        # A container of a killed process: its conmon may be missing, so it is recreated
        self._unverified: ContainerState | None = None

    @property
    def id(self) -> AllocationId:
        return self.state.assignment.allocation.id

    @property
    def container_id(self) -> ContainerId:
        """The runtime's id of the current attempt's container."""
        return container_id(self.id, self.state.attempt)

    def facts(self, *, has_image: bool) -> ReplicaFacts:
        """Return the facts that `lifecycle_core` decides by."""
        container = self.container
        return ReplicaFacts(
            attempt=self.state.attempt,
            phase=self.state.phase,
            has_image=has_image,
            is_prepared=self.is_prepared,
            is_initialized=self.state.init.is_finished(self.state.assignment.service.init.steps),
            has_container=container is not None,
            is_created=container is not None and container.phase == Phase.CREATED and container is not self._unverified,
            is_running=container is not None and container.phase == Phase.RUNNING,
            is_attached=self.attachment is not None,
            is_cut_off=self.is_cut_off,
        )

    def status(self) -> AllocationStatus:
        """Return the status to report."""
        state = self.state
        is_running = state.phase == "running"
        is_unhealthy = is_running and state.health == "unhealthy"
        return AllocationStatus(
            id=self.id,
            node=self._services.node,
            attempt=state.attempt or state.assignment.allocation.attempt,
            phase=state.phase,
            health=state.health,
            frozen=is_running and self.pause_reason == "frozen",
            address4=state.address4,
            address6=state.address6,
            container=self.container_id if state.attempt else "",
            pid=(self.container.pid or 0) if self.container is not None and is_running else 0,
            image_digest=state.image_digest,
            prepared=self.is_prepared and state.phase == "pulling",
            started_at=state.started_at,
            healthy_since=state.healthy_since if is_running else None,
            unhealthy_since=state.unhealthy_since if is_unhealthy else None,
            is_overloaded=is_unhealthy and state.is_overloaded and not self.pause_reason,
            is_exhausted=is_running and state.health == "healthy" and state.is_exhausted,
            check_failure=state.check_failure if is_unhealthy else "",
            maintenance_until=state.maintenance_until if is_unhealthy else None,
            runs_command=is_unhealthy and self._commands > 0,
            exit=state.exit,
            last_exit=state.last_exit,
            message=state.message,
            at=self._services.clock.now(),
            asleep=is_running and self.pause_reason == "asleep",
            roused_from=self.roused_from,
            initializing=state.phase == "creating" and not state.init.is_finished(state.assignment.service.init.steps),
            initialized_at=state.initialized_at,
            isolated=container_id(self.id, state.isolated) if state.isolated else "",
            keeps_data=self.keeps_data,
            unmounted_databases=self._databases,
            unmounted_data=self._data,
            is_unconfirmed=state.health == "healthy" and state.is_unconfirmed,
            error=state.answer if state.health == "healthy" and state.answer and state.answer.is_error else None,
            takes_direct=True,
            ports=state.ports,
            is_completed=self._is_completed,
            is_grace_ending=state.phase == "stopping" and self._is_grace_ending,
            set_aside=self.set_aside,
            reason=Reason(),
        )

    @property
    def _is_completed(self) -> bool:
        state = self.state
        may_complete = state.assignment.service.restart != "always" and not state.assignment.allocation.run
        has_succeeded = state.exit is not None and (state.exit.cause, state.exit.code) == ("ended", 0)
        return may_complete and state.phase == "stopped" and has_succeeded

    @contextlib.contextmanager
    def running_command(self) -> Iterator[None]:
        """Report inside the `with` that a command runs, which postpones the restart of an unhealthy replica."""
        self._count_commands(1)
        try:
            yield
        finally:
            self._count_commands(-1)

    def _count_commands(self, change: int) -> None:
        self._commands += change
        if (self.state.phase, self.state.health) == ("running", "unhealthy"):
            self.report()

    async def report_end_of_grace(self) -> None:
        """Report when the proxies have to close the event streams of a replica that gets its stop signal now."""
        self._is_grace_ending = False
        if streams_s := self.state.assignment.service.stop.streams_s:
            await self._services.clock.sleep(streams_s)
            self._is_grace_ending = True
            self.report()

    def note_data(self, databases: tuple[str, ...], data: tuple[DataPath, ...]) -> None:
        """Report the databases and other data that the container has outside its volumes."""
        if (databases, data) != (self._databases, self._data):
            self._databases, self._data = databases, data
            self.report()

    @property
    def is_begun(self) -> bool:
        """Whether the attempt belongs to a run and its start was written down: its container may have run."""
        return self.state.attempt != 0 and self.state.begun == self.state.attempt

    # -- after a restart of this process -------------------------------------------------------------------------------

    def adopt(self, container: ContainerState | None, attachment: Attachment | None) -> None:
        """Take over the container and network found on the machine. Makes the phase match the container, at whatever
        moment the previous process was killed."""
        self.container, self.attachment, self._unverified = container, attachment, container
        self.keeps_data = (
            not self.state.assignment.allocation.run and self._services.states.volumes_of(self.id).exists()
        )
        self.is_routed = self.state.health == "healthy"  # a healthy replica is routed soon, if it was not already
        is_begun = self.state.phase in ("running", "stopping") or (self.state.phase == "creating" and self.is_begun)
        # After a reboot there are no network namespaces
        missing_cause: EndCause = "shut-down" if attachment is None else "gone"
        if container is None:
            if attachment is None:  # no network namespace: the machine was rebooted, which also ended the init step
                self.state = msgspec.structs.replace(self.state, init=InitProgress())
            if is_begun:
                self.note_end(None, missing_cause, GONE)
        elif container.phase == Phase.RUNNING:
            # The former process was killed before it recorded the start
            if self.state.phase in ("pulling", "creating"):
                self._note_start(container.started_at)
            self.is_cut_off = attachment is None
            if container.is_paused:
                allocation = self.state.assignment.allocation
                is_asleep = allocation.asleep_since is not None and allocation.desired != "frozen"
                self.pause_reason = "asleep" if is_asleep else "frozen"
        elif container.phase == Phase.CREATED and self.state.phase == "creating" and self.is_begun and attachment:
            self._unverified = (
                None  # Keep it: the container of a run may be just starting, and a new one could run twice.
            )
        elif is_begun or (container.started_at is not None and self.state.phase in ("pulling", "creating")):
            container_exit = container.exit if container.labels else None
            is_recorded = container_exit is not None and not container_exit.reason.startswith(_LOST)
            self.note_end(container_exit, "" if is_recorded else missing_cause, "" if is_recorded else GONE)

    # -- changes -------------------------------------------------------------------------------------------------------

    def _note_start(self, at: float | None) -> None:
        started_at = self._services.clock.now() if at is None else at
        self.state = msgspec.structs.replace(
            self.state, phase="running", health="starting", started_at=started_at, message=""
        )

    async def begin(self) -> None:
        """Write down that the attempt is about to start. Raises NodeStateError: then it must not start."""
        if not self.is_begun:
            self.state = msgspec.structs.replace(self.state, begun=self.state.attempt)
        await self.write_down()

    async def start_run(self) -> int:
        """Start the container of a run at most once, even after a kill or a power cut.

        Return the pid of its first process; 0 if it has already exited. The start is synced to the disk before it is
        tried, so the next process counts the run as started. If that process finds the container still waiting to
        start, it continues with the same container: the start may be in progress in a program that the killed process
        left behind, and no second start can succeed. Raises as Runtime.start does, and NodeStateError.
        """
        runtime = self._services.runtime
        was_begun = self.is_begun
        await self.begin()
        try:
            return await runtime.start(self.container_id)
        except ContainerStartError:
            if not was_begun:
                raise
            container = next((state for state in await runtime.list() if state.id == self.container_id), None)
            if container is None or container.phase == Phase.CREATED or not container.labels:
                raise
            return container.pid or 0

    async def started(self, pid: int) -> None:
        """Record that the container runs. Raises NodeStateError."""
        if self.container is not None:
            self.container = msgspec.structs.replace(self.container, phase=Phase.RUNNING, pid=pid)
        self._note_start(None)
        text = f"attempt {self.state.attempt} in container {self.container_id}"
        self.note_event("started", text, steps=tuple(self.steps))
        await self.save()

    async def note_pause(self, reason: PauseReason) -> None:
        """Record that the container was paused or resumed. After a restart, the runtime shows that it is paused, but
        not why."""
        before, self.pause_reason = self.pause_reason, reason
        if self.container is not None:
            self.container = msgspec.structs.replace(self.container, is_paused=bool(reason))
        match reason or before:
            case "frozen":
                self.note_event(
                    "frozen" if reason else "thawed",
                    "its processes are paused" if reason else "its processes run again",
                )
            case "held":
                self.note_event(
                    "held" if reason else "released",
                    "paused while its data is copied" if reason else "its processes run again",
                )
            case _:
                self.note_event(
                    "asleep" if reason else "awake",
                    "paused until a request arrives" if reason else self._wake_reason(),
                )
        self.report()
        try:
            await self.write_down()
        except NodeStateError as exc:  # without this record, the next process may briefly resume the container
            log.warning("pause not written to disk", extra={"allocation": self.id, "why": str(exc)})

    def _wake_reason(self) -> str:
        is_roused = self.roused_from is not None and self.roused_from == self.state.assignment.allocation.asleep_since
        return "a request arrived" if is_roused else "it is needed again"

    def note_end(self, container_exit: Exit | None, cause: EndCause = "", why: str = "") -> None:
        """Record how the attempt exited. `cause` and `why` replace what the runtime reports."""
        if self.container is not None:
            self.container = msgspec.structs.replace(self.container, phase=Phase.STOPPED, pid=None, is_paused=False)
        self.pause_reason = ""
        was_requested = self.state.phase == "stopping" and not (
            container_exit is not None and container_exit.oom_killed
        )
        reason = why or describe_end(cause)
        if container_exit is None:
            exit_record = ExitRecord(reason=reason, at=self._services.clock.now(), cause=cause or "gone")
        elif container_exit.reason.startswith(_LOST):  # the exit code is not known, and the runtime's value is invented
            exit_record = ExitRecord(
                reason=reason or container_exit.reason, at=container_exit.at, cause=cause or "gone"
            )
        else:
            exit_record = ExitRecord(
                code=container_exit.code,
                signal=container_exit.signal,
                oom_killed=container_exit.oom_killed,
                reason=reason or container_exit.reason,
                at=container_exit.at,
                cause=cause or ("stopped" if was_requested else "ended"),
            )
        self.state = msgspec.structs.replace(
            self.state,
            phase="stopped",
            health="unknown",
            healthy_since=None,
            exit=exit_record,
            message=exit_record.reason,
        )
        self.is_end_written = False
        if exit_record.oom_killed:
            self._services.oom_kills.append(self.state.assignment.allocation)
        if container_exit is not None and (container_exit.oom_killed or container_exit.has_oom_kills):
            self._services.oom_counts[self.state.assignment.allocation.deployment.lower()] += 1
        is_fine = was_requested or (exit_record.code == 0 and bool(self.state.assignment.allocation.run))
        is_fine = is_fine or self._is_completed
        self.note_event("stopped" if was_requested else "exited", exit_record.reason, "info" if is_fine else "warning")

    async def failed(
        self, error: Exception | str, *, temporary: bool = True, cause: EndCause = "never-started"
    ) -> None:
        """Record that the attempt could not start. Raises NodeStateError."""
        now, reason = self._services.clock.now(), str(error)
        if self.is_begun:
            cause = "ended"  # the run's container may have run already
        exit_record = ExitRecord(reason=reason, at=now, cause=cause, temporary=temporary, meaning=reason_of(error))
        self.note_event("failed", reason, "error", steps=tuple(self.steps))
        await self.change(phase="stopped", health="unknown", healthy_since=None, exit=exit_record, message=reason)

    async def change(self, **fields: object) -> None:
        """Replace fields of the state and save it. Raises NodeStateError when it could not be written; the fields are
        changed anyway."""
        self.state = msgspec.structs.replace(self.state, **fields)
        await self.save()

    async def save(self) -> None:
        """Write the state, then report it; it is reported even when writing raises NodeStateError."""
        try:
            await self.write_down()
        finally:
            self.report()

    async def write_down(self) -> None:
        """Write the state file for the next process. Raises NodeStateError."""
        await self._services.states.save(self.state)
        self.is_end_written = True

    def report(self) -> None:
        """Send the status to the servers."""
        self._on_change(self.status())

    @contextmanager
    def timed(self, step: str) -> Iterator[None]:
        """Record how long a step of the attempt takes, even if it fails."""
        begun_at = self._services.clock.now()
        try:
            yield
        finally:
            self.steps.append(StepTime(step, begun_at, self._services.clock.now() - begun_at))

    def note_routed(self) -> None:
        """Record that the data plane serves a routing with this replica: requests may arrive from now on."""
        if not self.is_routed:
            self.is_routed, self.routed_at = True, self._services.clock.now()
            self.note_event("routed", "requests may reach it")

    def note_event(
        self,
        kind: str,
        message: str,
        level: Level = "info",
        *,
        took_s: float = 0.0,
        steps: tuple[StepTime, ...] = (),
        at: float | None = None,
    ) -> None:
        """Add an event about this allocation, dated now or `at`."""
        allocation, now = self.state.assignment.allocation, self._services.clock.now() if at is None else at
        self._services.events.note(decided(allocation, kind, message, at=now, level=level, took_s=took_s, steps=steps))


def reason_of(error: Exception | str) -> Reason:
    """Return what the servers need to know of an error that keeps a replica from starting."""
    if not isinstance(error, ZlayerError):
        return Reason()
    kinds = {
        DiskMissingError.code: "disk-missing",
        NodeStateError.code: "state-unwritten",
        UninitializedError.code: "uninitialized",
    }
    return Reason(kind=kinds.get(error.code, ""), fix=error.fix)
