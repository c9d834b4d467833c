"""Runs the init steps of an attempt, in the network namespace of the future container and before that is created.

`init.run` gets its own container: the service's image, environment and volumes, with a temporary root file system. That
container outlives this process; the next process waits for it or reads its exit code.
"""

import asyncio
import socket
import ssl
from functools import partial
from ipaddress import ip_address
from urllib.parse import urlsplit

import msgspec

from zlayer.base.any_certificate import any_certificate
from zlayer.base.redact import hide_passwords
from zlayer.errors import InitFailedError, NetworkError, NotFoundError
from zlayer.model.allocation import Assignment
from zlayer.model.deployment import Command, InitStep, RunCommand, WaitHttp, WaitTcp
from zlayer.model.exits import INIT_STEP
from zlayer.model.ids import ContainerId, step_container_id
from zlayer.model.network import Attachment
from zlayer.node.agent.container.container_network import reserve_network
from zlayer.node.agent.container.container_spec import write_name_files
from zlayer.node.agent.container.secret_values import OutputFilter
from zlayer.node.agent.container.start_check import build_checked_spec
from zlayer.node.agent.replica.init_core import InitProgress, after_try, remaining_s
from zlayer.node.agent.replica.kept_files import KeptFiles
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.replica.sources import provide_sources
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.images import StoredImage
from zlayer.node.network import connect_inside, resolve_extra_hosts
from zlayer.node.probes import Outcome, probe_http, probe_tcp
from zlayer.node.runtime import Exit, Phase

PROBE_EVERY_S = 2.0
PROBE_S = 5.0  # timeout of one connection attempt


def step_container(state: ReplicaState) -> ContainerId | None:
    """Return the container of the current init step; None when no step runs or the step needs no container."""
    steps, progress = state.assignment.service.init.steps, state.init
    if (
        progress.is_finished(steps)
        or progress.begun_at is None
        or not isinstance(steps[progress.step].action, RunCommand)
    ):
        return None
    return step_container_id(state.assignment.allocation.id, state.attempt, progress.step, progress.tries)


def with_command(assignment: Assignment, action: RunCommand) -> Assignment:
    """Return the assignment with the step's command in place of the service's."""
    command = Command(entrypoint=action.argv, args=(), workdir=assignment.service.command.workdir)
    return msgspec.structs.replace(
        assignment,
        allocation=msgspec.structs.replace(assignment.allocation, command=None),  # a step waits for no session
        service=msgspec.structs.replace(assignment.service, command=command),
    )


class InitSteps:
    """The init steps of one attempt. When cancelled, running step containers continue; `stop` stops them."""

    def __init__(self, record: ReplicaRecord, services: NodeServices, image: StoredImage, files: KeptFiles) -> None:
        self._files = files
        self._record = record
        self._services = services
        self._image = image

    async def run(self) -> None:
        """Return when the service's own process may start. Raises InitFailedError, and the errors of creating a
        container."""
        record, services = self._record, self._services
        service = record.state.assignment.service
        record.attachment = attachment = await reserve_network(record.container_id, record.state.assignment, services)
        await record.change(
            phase="creating",
            image_digest=self._image.digest,
            address4=attachment.address4,
            address6=attachment.address6,
            message="starting the init steps",
        )
        if not service.network.share:
            await services.network.attach(record.container_id, services.routing.policy_for_new_container)
        while not record.state.init.is_finished(service.init.steps):
            await self._step(service.init.steps[record.state.init.step], attachment)

    async def stop(self) -> None:
        """Stop the current step with the service's stop signal and grace period."""
        name, stop = step_container(self._record.state), self._record.state.assignment.service.stop
        if name is not None:
            try:
                await self._services.runtime.stop(name, stop.signal, stop.grace_s)
            except NotFoundError:
                return

    async def _step(self, step: InitStep, attachment: Attachment) -> None:
        """Run one try of a step and record the result."""
        record, clock = self._record, self._services.clock
        before = record.state.init
        is_resumed = before.begun_at is not None
        if not is_resumed:
            before = InitProgress(step=before.step, tries=before.tries, begun_at=clock.now())
            await record.change(init=before, message=f"starting init step {step.id}")
        match step.action:
            case RunCommand():
                outcome = await self._run(step, step.action, attachment, is_resumed=is_resumed)
            case _:
                outcome = await self._wait_for(step, step.action, attachment)
        container = step_container(record.state)
        following, verdict = after_try(before, step, ok=outcome.ok)
        text = f"{INIT_STEP} {step.id}: {outcome.message}"
        if verdict == "failed":
            raise InitFailedError(text)
        is_warning = not outcome.ok and step.on_failure != "continue"
        took_s = clock.now() - (before.begun_at or clock.now())
        record.note_event("init", text, "warning" if is_warning else "info", took_s=took_s)
        initialized_at = record.state.initialized_at
        if initialized_at is None and following.is_finished(record.state.assignment.service.init.steps):
            initialized_at = clock.now()
        # Written before the container is deleted: after a kill in between, the step counts as finished.
        await record.change(init=following, initialized_at=initialized_at, message=text)
        if container is not None:
            await self._services.runtime.delete(container)
        if verdict == "again":
            await clock.sleep(PROBE_EVERY_S)

    # -- wait_tcp, wait_http -------------------------------------------------------------------------------------------

    async def _wait_for(self, step: InitStep, action: WaitTcp | WaitHttp, attachment: Attachment) -> Outcome:
        record, clock = self._record, self._services.clock
        outcome = Outcome(False, "timed out before the first try")
        while (rest_s := remaining_s(record.state.init, step, clock.now())) > 0:
            outcome = await self._probe(action, attachment, min(PROBE_S, rest_s))
            if outcome.ok:
                return outcome
            text = f"init step {step.id}: {outcome.message}"
            if text != record.state.message:
                await record.change(message=text)
            await clock.sleep(min(PROBE_EVERY_S, rest_s))
        return Outcome(False, f"{outcome.message}, for {step.timeout_s:g} s")

    async def _probe(self, action: WaitTcp | WaitHttp, attachment: Attachment, timeout_s: float) -> Outcome:
        host = action.host if isinstance(action, WaitTcp) else urlsplit(action.url).hostname or ""
        try:
            async with asyncio.timeout(timeout_s):
                address = await self._address(host)
        except (OSError, TimeoutError) as exc:
            return Outcome(False, f"{host} has no address: {getattr(exc, 'strerror', None) or 'no answer in time'}")
        if isinstance(action, WaitTcp):
            if not self._services.routing.is_served(address, action.port):
                return Outcome(False, f"{host}: no replica is ready to answer on port {action.port}")
            outcome = await probe_tcp(
                address, action.port, timeout_s=timeout_s, connect=partial(_connect, attachment, None, None)
            )
        else:
            tls_name = host if action.url.startswith("https:") else None
            # The system's CA store does not have the cluster's CA
            tls = any_certificate() if self._is_own(host) else None
            outcome = await probe_http(
                address,
                action.url,
                expect_status=action.expect_status,
                timeout_s=timeout_s,
                connect=partial(_connect, attachment, tls_name, tls),
            )
        return Outcome(outcome.ok, f"{host}: {outcome.message}")

    def _is_own(self, host: str) -> bool:
        """Whether `host` is a service of this cluster: its virtual address is reserved, so no other host can answer
        there."""
        own_address = self._own_address(host)
        return own_address is not None and any(
            address == own_address for _, address in self._record.state.assignment.hosts
        )

    async def _address(self, host: str) -> str:
        """Resolve `host` as the container would: first its own /etc/hosts, then the name servers. Raises OSError."""
        try:
            return str(ip_address(host.strip("[]")))
        except ValueError:
            pass
        container_address = self._own_address(host)
        if container_address is not None:
            return container_address
        results = await asyncio.get_running_loop().getaddrinfo(host.lower().rstrip("."), None, type=socket.SOCK_STREAM)
        return str(results[0][4][0])

    def _own_address(self, host: str) -> str | None:
        """Look `host` up in the container's /etc/hosts."""
        wanted, name = self._record.state.assignment, host.lower().rstrip(".")
        extra = resolve_extra_hosts(((entry.name, entry.target) for entry in wanted.service.extra_hosts), wanted.hosts)
        return next((address for host_name, address in (*extra, *wanted.hosts) if host_name.lower() == name), None)

    # -- run -----------------------------------------------------------------------------------------------------------

    async def _run(self, step: InitStep, action: RunCommand, attachment: Attachment, *, is_resumed: bool) -> Outcome:
        record, services = self._record, self._services
        name = step_container(record.state)
        assert name is not None  # noqa: S101  (the step has started)
        if not (is_resumed and await self._is_started(name)):
            await self._start(name, with_command(record.state.assignment, action), attachment)
        command = hide_passwords(" ".join(action.argv))[:200]
        is_standby = bool(record.state.assignment.service.follows)  # its only step is zlayer's own script
        await record.change(message="copies the database" if is_standby else f"init step {step.id} runs: {command}")
        try:
            async with asyncio.timeout(remaining_s(record.state.init, step, services.clock.now())):
                container_exit = await services.runtime.wait(name)
        except TimeoutError:
            await self.stop()
            return Outcome(False, f"did not exit within {step.timeout_s:g} s")
        except NotFoundError:
            return Outcome(False, "another program removed its container")
        if container_exit.code == 0:
            return Outcome(True, "exited with code 0")
        return Outcome(False, await self._describe_exit(container_exit))

    async def _is_started(self, name: ContainerId) -> bool:
        """Whether an earlier process started the container. One that was only created is recreated: its conmon may be
        missing."""
        container = next((state for state in await self._services.runtime.list() if state.id == name), None)
        return container is not None and container.phase != Phase.CREATED

    async def _start(self, name: ContainerId, assignment: Assignment, attachment: Attachment) -> None:
        record, services = self._record, self._services
        await services.runtime.delete(name)
        nameservers = await services.dns.nameservers()
        folder = services.states.names_of(record.id)
        files = await asyncio.to_thread(write_name_files, folder, assignment, attachment, nameservers)
        log_path = services.states.log_path(record.id, record.state.attempt)
        spec = await build_checked_spec(name, assignment, self._image, attachment, files, log_path, services)
        await self._files.make_volumes(spec)
        await services.runtime.create(await provide_sources(spec, self._record, services))
        await services.runtime.start(name)

    async def _describe_exit(self, container_exit: Exit) -> str:
        """Return how the step exited, with its last line of output."""
        log_path = self._services.states.log_path(self._record.id, self._record.state.attempt)
        services, last = self._services, ""
        output = OutputFilter(self._record.state.assignment.service, services.workload_env, services.secrets.open)
        async for line in services.runtime.logs(log_path, lines=1):
            last = hide_passwords(await output.hide(line.text.strip()))[:300]
        return f"{container_exit.reason}: {last}" if last else container_exit.reason


async def _connect(
    attachment: Attachment, tls_name: str | None, tls: ssl.SSLContext | None, address: str, port: int
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    try:
        return await connect_inside(attachment.netns, address, port, tls_name=tls_name, tls=tls)
    except NetworkError as exc:
        raise OSError(str(exc)) from exc
