"""Runs one allocation on this node: asks `lifecycle_core` for the next step, carries it out, records and reports the
result.

One task per allocation. Errors of images, containers and networks never escape: a failed attempt gets phase `stopped`
with the reason, and the servers' restart controller decides about the next attempt.
"""

import asyncio
import logging
import signal
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager

import msgspec

from zlayer.base.aio import Wakeup, cancel_and_wait
from zlayer.errors import InitFailedError, NodeStateError, NotFoundError, ZlayerError
from zlayer.model.allocation import AllocationStatus, Assignment, EndCause
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.edge.traffic import FirstRequest
from zlayer.model.ids import ContainerId
from zlayer.model.network import Attachment
from zlayer.model.records import Level
from zlayer.node.agent.container.container_network import reserve_network
from zlayer.node.agent.container.container_spec import refresh_name_files, write_name_files
from zlayer.node.agent.container.gpus import choose_gpus
from zlayer.node.agent.container.start_check import PREPARED, build_checked_spec, check_start, has_disks
from zlayer.node.agent.continuous.replica_uploads import ReplicaUploads
from zlayer.node.agent.health.first_request import FirstRequestProbe
from zlayer.node.agent.health.health_core import HealthProgress
from zlayer.node.agent.health.health_watch import HealthWatch
from zlayer.node.agent.health.listening_ports import watch_ports
from zlayer.node.agent.replica.first_start import FirstStart
from zlayer.node.agent.replica.freezer import Freezer
from zlayer.node.agent.replica.hidden_changes import HiddenChanges
from zlayer.node.agent.replica.image_pull import pull_image
from zlayer.node.agent.replica.init_core import InitProgress
from zlayer.node.agent.replica.init_steps import InitSteps, step_container
from zlayer.node.agent.replica.isolated_container import delete_isolated_container, isolate_container, must_be_isolated
from zlayer.node.agent.replica.kept_files import KeptFiles
from zlayer.node.agent.replica.lifecycle_core import Step, next_step
from zlayer.node.agent.replica.limits import ContainerLimits
from zlayer.node.agent.replica.replica_record import FENCED, ReplicaRecord, describe_end
from zlayer.node.agent.replica.sources import provide_sources
from zlayer.node.agent.replica.state import KEPT_LOGS, ReplicaState
from zlayer.node.agent.replica.tasks import run_both, wait_for_wake_or_task
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.image_volumes import suggest_volume
from zlayer.node.agent.volumes.redis_files import adapt_redis_files
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.images import StoredImage
from zlayer.node.network import mesh_address, route_docker_dns
from zlayer.node.runtime import ContainerState, Exit, Phase, Usage

log = logging.getLogger(__name__)

DISK_CHECK_S = 2.0  # polled: there is no event when a file server answers again or a disk becomes writable
# The pause after a check that timed out: all replicas of the node share the threads for such checks
SLOW_CHECK_S = 15.0
FIRST_REQUEST_S = 60.0  # only a first request within this time after the start of routing is recorded as an event
# The first probes fail because nothing listens yet: failures are reported once the pause, which doubles, is this long
REPORT_FAILURES_FROM_S = 0.3


class Replica:
    """Carries out the steps that `lifecycle_core` returns for one allocation."""

    def __init__(
        self, state: ReplicaState, services: NodeServices, on_change: Callable[[AllocationStatus], None]
    ) -> None:
        self._services = services
        self._record = ReplicaRecord(state, services, on_change)
        self._wake = Wakeup()
        self._task_wake = Wakeup()  # wakes the task that checks or pauses the running container
        self.uploads = ReplicaUploads(self._record, services)
        self._freezer = Freezer(self._record, services, self._task_wake, self.uploads.catch_up)
        self.files = KeptFiles(self._record, services)
        self._hidden = HiddenChanges(self._record, services)
        self._first_start = FirstStart(self._record, services)
        self._assignment: Assignment | None = state.assignment
        self._image: StoredImage | None = None
        self._limits = ContainerLimits(self._record, services, self._wake)
        self._health: HealthProgress | None = None  # health of the running attempt; None: not probed yet
        self._names_written: object = None  # assignment and name servers of the name files; None: unknown
        self._due_attempt = 0  # attempt that starts before its `start_at`, because the missing disk is back
        self._disk_check_took_s = 0.0  # duration of the last check for the missing disk
        self._is_shutting_down = False
        # Set when the allocation is removed, or at a shutdown when its container has stopped
        self._is_down = asyncio.Event()

    # -- called by the agent ----------------------------------------------------------------------------------------

    def adopt(self, container: ContainerState | None, attachment: Attachment | None) -> None:
        """Take over what an earlier process left. Call it once, before `run`."""
        self._record.adopt(container, attachment)

    def set_assignment(self, assignment: Assignment | None) -> None:
        """Set the desired state; None: the servers no longer list the allocation."""
        if assignment == self._assignment:
            return
        self._assignment = assignment
        if assignment is not None:
            self._record.state = msgspec.structs.replace(self._record.state, assignment=assignment)
        self._wake.notify()

    def refresh_names(self) -> None:
        """Update the container's resolv.conf and hosts files soon: the name servers may have changed."""
        self._names_written = None
        self._wake.notify()

    def note_routed(self) -> None:
        """Record that the data plane serves a routing with this replica."""
        self._record.note_routed()

    @property
    def awaits_routing(self) -> bool:
        """Whether it runs, has endpoints, and was not in any served routing yet."""
        state = self._record.state
        return state.phase == "running" and not self._record.is_routed and bool(state.assignment.service.endpoints)

    @property
    def awaits_request(self) -> bool:
        """Whether it was routed less than `FIRST_REQUEST_S` ago and its first request is not reported yet."""
        routed_at = self._record.routed_at
        return routed_at is not None and self._services.clock.now() < routed_at + FIRST_REQUEST_S

    def note_request(self, first: FirstRequest) -> None:
        """Record the replica's first request."""
        self._record.routed_at = None
        self._record.note_event("served", first.text, took_s=first.took_s, at=first.at)

    def wake(self) -> None:
        """Wake the container if it is asleep: the data plane has a request for it."""
        self._freezer.wake()

    async def wake_and_wait(self) -> None:
        """Return when the container is awake. Raises TimeoutError."""
        self._first_start.note_access()
        await self._freezer.wake_and_wait()

    def held(self) -> AbstractAsyncContextManager[None]:
        """Pause the container inside the `async with`. Raises TimedOutError."""
        return self._freezer.held()

    def running_command(self) -> AbstractContextManager[None]:
        """Report inside the `with` that a command runs in the container."""
        return self._record.running_command()

    def lose_network(self) -> None:
        """Stop the container: another program removed its network, and its address was released."""
        self._record.attachment = None
        self._record.is_cut_off = True
        self._wake.notify()

    def recheck(self) -> None:
        """Decide again about the next step: a condition outside of the assignment has changed."""
        self._wake.notify()

    async def shut_down(self) -> None:
        """Stop the container by its stop signal and grace period, and start nothing any more: the machine shuts down.
        Needs `run` to be running."""
        self._is_shutting_down = True
        self._wake.notify()
        await self._is_down.wait()

    def note_usage(self, usage: Usage) -> None:
        """Pass on what the container uses now."""
        self._limits.note_usage(usage)

    @property
    def container(self) -> ContainerId:
        """The runtime's id of the current attempt's container."""
        return self._record.container_id

    @property
    def has_container(self) -> bool:
        """Whether a container of the current attempt exists."""
        return self._record.container is not None

    @property
    def has_ended(self) -> bool:
        """Whether it neither runs nor will run again."""
        is_wanted = self._assignment is not None and self._assignment.allocation.desired != "stopped"
        return not is_wanted and (self._record.container is None or self._record.container.phase == Phase.STOPPED)

    @property
    def attachment(self) -> Attachment | None:
        """The network of the current attempt."""
        return self._record.attachment

    @property
    def state(self) -> ReplicaState:
        """The state as it is saved on disk."""
        return self._record.state

    def status(self) -> AllocationStatus:
        """Return the status to report."""
        return self._record.status()

    # -- steps ------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Carry out steps until the allocation is removed. After NodeStateError or OSError, call it again."""
        try:
            await self._first_start.resume()
            await self._follow_steps()
        finally:
            await self.uploads.close()

    async def _follow_steps(self) -> None:
        while True:
            allocation = self._assignment.allocation if self._assignment is not None else None
            step, is_unwanted = self._next_step(), allocation is None or allocation.desired == "stopped"
            if is_unwanted:
                self.files.leave_to_successor()
            if step in ("rest", "end", "forget") and is_unwanted:
                self._services.images.release(self._record.id)
                await self._services.states.keep_volumes_for_successor(self.state.assignment.allocation)
                await delete_isolated_container(self._record, self._services)
            if step == "forget":
                await self._services.states.keep_logs(self.state)
                await self._services.states.forget(self._record.id)
                self._is_down.set()
                return
            await self._carry_out(step)

    def _next_step(self) -> Step:
        allocation = self._assignment.allocation if self._assignment is not None else None
        if allocation is not None and allocation.attempt == self._due_attempt:
            allocation = msgspec.structs.replace(allocation, start_at=0.0)
        facts = self._record.facts(has_image=self._image is not None)
        now, limits = self._services.clock.now(), self._services.config.restart
        return next_step(allocation, facts, now, limits, must_rest=self._must_rest)

    @property
    def _must_rest(self) -> bool:
        replicas, service, container = self._services.replicas, self.state.assignment.service, self._record.container
        is_running = container is not None and container.phase == Phase.RUNNING
        return (
            self._is_shutting_down
            or replicas.is_fenced(service, self._record.id)
            or (not is_running and replicas.awaits_orders(service))
            or (not is_running and self._assignment is not None and replicas.awaits_stray(self._assignment.allocation))
        )

    async def _carry_out(self, step: Step) -> None:
        match step:
            case "wait":
                await self._wait()
            case "rest":
                if not self._record.is_end_written:
                    await self._record.write_down()
                if self._is_shutting_down:
                    self._is_down.set()
                await self._wake.wait()
            case "end":
                await self._record.change(phase="stopped", health="unknown", message="stopped before it was started")
            case "pull" | "prepare" | "init" | "create" | "start":
                await self._attempt(step)
            case "run":
                async with self._first_start.watching():
                    await self._watch_container()
            case "stop":
                async with self._first_start.watching():
                    await self._stop()
            case "clean":
                await self._clean()
            case "forget":
                raise AssertionError("handled by run")

    async def _wait(self) -> None:
        """Wait until `start_at`. A replica whose disk is missing starts as soon as the disk is back."""
        assignment, last_exit = self.state.assignment, self.state.exit
        remaining_s = max(0.0, assignment.allocation.start_at - self._services.clock.now())
        if last_exit is None or read_message(last_exit.reason, last_exit.meaning)[1].kind != "disk-missing":
            await self._wake.wait(remaining_s)
            return
        pause_s = max(DISK_CHECK_S, min(3 * self._disk_check_took_s, SLOW_CHECK_S))
        await self._wake.wait(min(remaining_s, pause_s))
        begun_at = self._services.clock.now()
        if await has_disks(assignment, self._services.paths):
            self._due_attempt = assignment.allocation.attempt
        self._disk_check_took_s = self._services.clock.now() - begun_at

    async def _attempt(self, step: Step) -> None:
        try:
            if step == "pull":
                self._record.steps.clear()
                with self._record.timed("pull"):
                    await self._pull()
            elif step == "prepare":
                with self._record.timed("prepare"):
                    await self._prepare()
            elif step == "init":
                with self._record.timed("init"):
                    await self._initialize()
            elif step == "create":
                await self._create()
            else:
                await self._start()
        except NodeStateError:
            raise  # the state could not be written, but the attempt did not fail: the caller calls `run` again
        except InitFailedError as exc:
            action = self.state.assignment.service.errors.on_init_failure.action
            await self._record.failed(exc, temporary=action != "fail", cause="init")
        except (ZlayerError, OSError) as exc:
            log.warning("attempt failed", extra={"allocation": self._record.id, "why": str(exc)})
            await self._record.failed(exc, temporary=not isinstance(exc, ZlayerError) or exc.temporary)
        except Exception as exc:  # a bug in zlayer must be reported, not retried silently
            log.exception("attempt failed", extra={"allocation": self._record.id})
            await self._record.failed(f"internal error: {type(exc).__name__}: {exc}; see the node's log")

    async def _pull(self) -> None:
        record, assignment = self._record, self.state.assignment
        record.container, record.is_cut_off, record.is_prepared, self._health = None, False, False, None
        record.is_routed = False
        self._image = None  # the previous attempt's image: the tag may point to another one now
        self._limits.begin()
        # The same attempt continues, with its init steps
        is_resumed = self.state.attempt == assignment.allocation.attempt
        await self._services.states.keep_logs(self.state, assignment.allocation.attempt)
        is_first_failure = assignment.allocation.failures == 1 and not is_resumed
        await record.change(
            attempt=assignment.allocation.attempt,
            first_failures=(*self.state.first_failures, *[self.state.attempt] * is_first_failure)[-KEPT_LOGS:],
            init=self.state.init if is_resumed else InitProgress(),
            phase="pulling",
            health="unknown",
            healthy_since=None,
            started_at=None,
            address4="",
            address6="",
            exit=None,
            last_exit=self.state.exit or self.state.last_exit,
            message=f"pulling {assignment.service.image.name}",
        )
        self._hidden.note_former()
        await self._services.states.prune_logs(record.id, self.state.attempt)
        self._image = await pull_image(record, self._services, self._wake, self._is_attempt_wanted)

    def _is_attempt_wanted(self) -> bool:
        allocation = self._assignment.allocation if self._assignment is not None else None
        if self._must_rest:
            return False
        return allocation is not None and allocation.desired != "stopped" and allocation.attempt == self.state.attempt

    async def _prepare(self) -> None:
        assert self._image is not None  # noqa: S101  (the core asks for `pull` first)
        await check_start(self.container, self.state.assignment, self._image, self._services)
        self._record.is_prepared = True
        await self._record.change(image_digest=self._image.digest, message=PREPARED)

    async def _initialize(self) -> None:
        assert self._image is not None  # noqa: S101  (the core asks for `pull` first)
        steps = InitSteps(self._record, self._services, self._image, self.files)
        running = asyncio.create_task(steps.run(), name=f"init {self.container}")
        try:
            while not running.done() and self._is_attempt_wanted():
                await wait_for_wake_or_task(self._wake, running)
        finally:  # step containers continue when this process exits
            await cancel_and_wait(running)
        if running.cancelled():
            await steps.stop()
        else:
            running.result()

    async def _create(self) -> None:
        assert self._image is not None  # noqa: S101  (the core asks for `pull` first)
        record, services = self._record, self._services
        image, assignment, name = self._image, self.state.assignment, self.container
        # An earlier process may have been killed in the middle of this attempt: start from scratch.
        await services.runtime.delete(name)
        record.attachment = attachment = await reserve_network(name, assignment, services)
        gpus = await choose_gpus(self.state, services)
        # With the node's own network, the attachment stays unused: it gives the container the usual life cycle
        is_on_host = assignment.service.network.host
        await record.change(
            phase="creating",
            image_digest=image.digest,
            gpus=gpus,
            image_check=image.config.check if assignment.service.like_docker else None,
            address4=mesh_address(services.config.network) if is_on_host else attachment.address4,
            address6="" if is_on_host else attachment.address6,
            message="creating the container",
        )
        folder = services.states.names_of(record.id)
        log_path = services.states.log_path(record.id, self.state.attempt)

        async def create() -> None:
            nameservers = await services.dns.nameservers()
            self._names_written = (assignment, nameservers)
            files = await asyncio.to_thread(write_name_files, folder, assignment, attachment, nameservers)
            spec = await build_checked_spec(name, assignment, image, attachment, files, log_path, services)
            spec = msgspec.structs.replace(spec, cdi_devices=(*spec.cdi_devices, *gpus))
            lasting, new_targets = await self.files.make_volumes(spec)
            spec = msgspec.structs.replace(spec, lasting=lasting)
            await self._hidden.check(spec.layers)
            for target in new_targets:
                record.note_event("volume", suggest_volume(assignment.service, target), "warning")
            if spec.mounts:
                spec = await provide_sources(spec, record, services)
                spec, adapted = await run_in_volume_thread(adapt_redis_files, spec)
                if adapted:
                    record.note_event("volume", adapted)
            await self._first_start.check(spec)
            kept = services.states.volumes_of(record.id)
            record.keeps_data = not assignment.allocation.run and any(
                mount.source is not None and mount.source.is_relative_to(kept) for mount in spec.mounts
            )
            with record.timed("create"):
                await services.runtime.create(spec)
            self._limits.note_made(assignment.service)
            record.container = ContainerState(id=name, phase=Phase.CREATED, labels=spec.labels)

        async def attach() -> None:
            with record.timed("attach"):
                if not assignment.service.network.share:
                    await services.network.attach(name, services.routing.policy_for_new_container)
                if assignment.service.like_docker and assignment.service.network.has_own:
                    await asyncio.to_thread(route_docker_dns, attachment, services.config.network.answer_timeout_s)

        # Concurrently: a container that is created but not started sends nothing. Its links and rules exist before it
        # starts.
        await run_both(create(), attach())

    async def _start(self) -> None:
        with self._record.timed("start"):
            if self.state.assignment.allocation.run:
                pid = await self._record.start_run()
            else:
                pid = await self._services.runtime.start(self.container)
        self._health = None
        await self._record.started(pid)

    async def _watch_container(self) -> None:
        """Supervise the running container until it exits or should no longer run."""
        waiting = asyncio.create_task(self._services.runtime.wait(self.container), name=f"wait {self.container}")
        ports_task = asyncio.create_task(self._watch_ports(), name=f"ports {self.container}")
        files_task = asyncio.create_task(self.files.watch(), name=f"files {self.container}")
        health_task, watched_check = None, None
        try:
            while not waiting.done() and self._next_step() == "run":
                await self._refresh_name_files()
                await self._limits.follow()
                self.uploads.follow()
                check = self.state.assignment.service.health.check
                # The health check has changed: cancel the old one, which may hang
                if health_task is not None and check != watched_check:
                    await cancel_and_wait(health_task)
                    health_task = None
                if health_task is None:
                    health_task, watched_check = (
                        asyncio.create_task(self._watch_health(), name=f"health {self.container}"),
                        check,
                    )
                self._task_wake.notify()
                await wait_for_wake_or_task(self._wake, waiting, health_task)
                if health_task.done() and not waiting.done():
                    health_task.result()  # `_watch_health` never returns: this raises its error
        finally:
            if health_task is not None:
                await cancel_and_wait(health_task)
            await cancel_and_wait(waiting, ports_task, files_task)
        if not waiting.cancelled():  # only after the last probe, whose outcome would otherwise overwrite the exit
            await self._note_end(waiting)

    async def _watch_ports(self) -> None:
        """Report the ports of a replica with `like_docker`. The state's next write includes them."""
        record, clock, assignment = self._record, self._services.clock, self.state.assignment

        def note(ports: tuple[int, ...]) -> None:
            record.state = msgspec.structs.replace(record.state, ports=ports)
            record.report()

        if assignment.service.has_seen_ports and not assignment.allocation.run:
            await watch_ports(self.status().pid, self.state.started_at or clock.now(), self.state.ports, clock, note)

    async def _watch_health(self) -> None:
        """Probe the container's health, or keep it paused; never returns. Changes do not interrupt a running check:
        some programs (PostgreSQL) treat a killed child as a crash."""
        first_request = FirstRequestProbe()
        try:
            while True:
                await self._freezer.settle()
                health = HealthWatch(
                    self.state, self._services, self.container, self._health, first_request, self.status().pid
                )
                await health.turn(self._note_health, self._task_wake)
                await self.files.follow()
        finally:
            await first_request.close()

    async def _refresh_name_files(self) -> None:
        """Update the container's hosts and resolv.conf: services and name servers may have changed since it was
        created."""
        attachment, folder = self._record.attachment, self._services.states.names_of(self._record.id)
        if attachment is None:
            return
        try:
            nameservers = await self._services.dns.nameservers()
            if self._names_written != (self.state.assignment, nameservers):
                self._names_written = None
                await asyncio.to_thread(refresh_name_files, folder, self.state.assignment, attachment, nameservers)
        except OSError as exc:
            log.warning("name files not written", extra={"allocation": self._record.id, "why": str(exc)})

    async def _note_end(self, waiting: "asyncio.Task[Exit]") -> None:
        self._limits.note_log()  # the log may have grown much since the last check
        try:
            self._record.note_end(waiting.result())
        except NotFoundError:
            self._record.note_end(None, "gone")
        await self._first_start.judge()
        await self._record.save()

    async def _note_health(self, health: HealthWatch) -> None:
        progress, before = health.progress, self.state
        self._health, answer = progress, progress.answer if progress.state == "healthy" else before.answer
        is_same = (progress.state, progress.healthy_since) == (before.health, before.healthy_since)
        is_same = is_same and (progress.is_unconfirmed, answer) == (before.is_unconfirmed, before.answer)
        is_same = is_same and progress.is_overloaded == before.is_overloaded
        is_same = is_same and progress.is_exhausted == before.is_exhausted
        is_same = is_same and progress.check_failure == before.check_failure
        # Probably the program does not listen yet
        is_new = progress.state == "starting" and progress.wait_s < REPORT_FAILURES_FROM_S
        if is_same and (progress.state == "healthy" or progress.message == before.message or is_new):
            return
        if progress.state != before.health and progress.state in ("healthy", "unhealthy"):
            level: Level = "info" if progress.state == "healthy" else "warning"
            self._record.note_event(progress.state, progress.message, level)
        elif (before.health, progress.state) == ("healthy", "starting"):
            self._record.note_event("unhealthy", progress.message, "warning")
        unhealthy_since = before.unhealthy_since if before.health == "unhealthy" else None
        if (before.health, progress.state) == ("healthy", "unhealthy"):
            unhealthy_since = self._services.clock.now()
        maintenance_until = before.maintenance_until
        if before.check_failure == "maintenance" != progress.check_failure:
            maintenance_until = self._services.clock.now()
        try:
            await self._record.change(
                check_failure=progress.check_failure,
                maintenance_until=maintenance_until,
                health=progress.state,
                unhealthy_since=unhealthy_since,
                is_overloaded=progress.is_overloaded,
                is_exhausted=progress.is_exhausted,
                healthy_since=progress.healthy_since,
                is_unconfirmed=progress.is_unconfirmed,
                answer=answer,
                message=progress.message,
            )
        except NodeStateError as exc:  # the status was reported; probing continues, and the next process probes again
            log.warning("health not written to disk", extra={"allocation": self._record.id, "why": str(exc)})
        self.uploads.follow()

    async def _upload_last_changes(self) -> None:
        """Let a continuous backup catch up before the stop, but not once another node may start the service."""
        uploading = asyncio.create_task(self.uploads.catch_up(), name=f"last changes of {self.container}")
        replicas = self._services.replicas
        try:
            while not uploading.done() and not replicas.is_fenced(self.state.assignment.service, self._record.id):
                await wait_for_wake_or_task(self._wake, uploading)
        finally:
            await cancel_and_wait(uploading)

    async def _stop(self) -> None:
        if self.uploads.is_running:
            await self._upload_last_changes()
        self.uploads.end()
        record, stop = self._record, self.state.assignment.service.stop
        cause: EndCause = "shut-down" if self._is_shutting_down else "cut-off" if record.is_cut_off else ""
        why, grace_s = describe_end(cause), stop.grace_s
        if not cause and self._must_rest:
            cause, why = "cut-off", FENCED
            grace_s = min(grace_s, self._services.config.nodes.fence_grace_s)
        try:
            await record.change(phase="stopping", health="unknown", healthy_since=None, message=why or "stopping")
        except NodeStateError as exc:  # a full disk must not prevent the stop
            log.warning("stop not written to disk", extra={"allocation": record.id, "why": str(exc)})
        try:
            record.note_end(await self._stop_container(grace_s), cause, why)
        except NotFoundError:
            record.note_end(None, cause or "gone", why)
        except ZlayerError as exc:
            log.warning("stop failed", extra={"container": self.container, "why": str(exc)})
            await self._services.clock.sleep(self._services.config.loop.pause_s)
            return  # lifecycle_core still sees a running container, and stops it again
        await self._first_start.judge()
        self._warn_of_kill()
        try:
            # Before reporting the exit: the successor that waits for it needs the address and the network link
            await self._clean()
        finally:
            record.report()

    async def _stop_container(self, grace_s: float) -> Exit:
        reporting = asyncio.create_task(self._record.report_end_of_grace(), name="end of grace")
        try:
            return await self._services.runtime.stop(self.container, self.state.assignment.service.stop.signal, grace_s)
        finally:
            await cancel_and_wait(reporting)

    def _warn_of_kill(self) -> None:
        """Record an event if a replica did not react to its stop signal, and requests have waited or work was lost."""
        service, allocation, end = self.state.assignment.service, self.state.assignment.allocation, self.state.exit
        stop = service.stop
        is_killed = end is not None and (end.cause, end.signal) == ("stopped", signal.SIGKILL)
        if not is_killed or stop.signal == "SIGKILL" or not stop.grace_s:
            return
        name = stop.signal or "its stop signal"
        if not service.endpoints and not allocation.run:
            text = f"the worker was killed {stop.grace_s:g} s after {name}, so its last task may be incomplete"
            fix = "let it exit on that signal, or raise `stop.grace` above its longest task"
            self._record.note_event("killed", f"{text}. Try: {fix}", "warning")
        elif allocation.yielding_since:
            text = f"the old replica ignored {name}, and was killed after {stop.grace_s:g} s; requests waited"
            self._record.note_event("killed", f"{text}. Try: let the app exit on that signal", "warning")

    async def _clean(self) -> None:
        record, name = self._record, self.container
        self.uploads.end()
        if not record.is_end_written:  # write the exit code to disk before the container is removed
            try:
                await record.write_down()
            except NodeStateError as exc:  # a full disk must not prevent the removal; `rest` writes the state later
                log.warning("exit not written to disk", extra={"allocation": record.id, "why": str(exc)})
        try:
            if must_be_isolated(self.state, self._assignment):
                await isolate_container(record, self._services)
            else:
                await self._services.runtime.delete(name)
            if (step := step_container(self.state)) is not None:
                await self._services.runtime.delete(step)
            record.container = None
            await self._services.network.detach(name)
            record.attachment = None
            self._services.replicas.note_detached(name)
        except ZlayerError as exc:
            log.warning("clean-up failed", extra={"container": name, "why": str(exc)})
            await self._services.clock.sleep(self._services.config.loop.pause_s)
