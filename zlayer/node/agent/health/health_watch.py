"""Probes one running container until it stops; `health_core` decides what the outcomes mean."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import round_to_second
from zlayer.model.allocation import Answer, CheckFailure
from zlayer.model.deployment import CommandCheck, Endpoint, Health, HttpCheck, TcpCheck
from zlayer.model.ids import ContainerId
from zlayer.model.records import decided
from zlayer.node.agent.container.secret_values import OutputFilter
from zlayer.node.agent.health import health_core
from zlayer.node.agent.health.answer_core import RequestResult
from zlayer.node.agent.health.docker_health_core import choose_health, is_expected_to_listen, listen_wait_s
from zlayer.node.agent.health.exhausted_database import excuse_failure
from zlayer.node.agent.health.first_request import FirstRequestProbe
from zlayer.node.agent.health.first_request_core import choose_endpoint, missing_answer
from zlayer.node.agent.health.health_core import HealthProgress
from zlayer.node.agent.health.health_tls import connect_tls
from zlayer.node.agent.health.listening_ports import read_ports
from zlayer.node.agent.health.new_database import set_up_owner
from zlayer.node.agent.health.protocol_check import check_protocols
from zlayer.node.agent.health.sort_order import fit_sort_order, has_sort_order
from zlayer.node.agent.network.loopback_core import LOOPBACK
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.replica.tasks import wait_for_wake_or_task
from zlayer.node.agent.services import NodeServices
from zlayer.node.probes import Outcome, probe_command, probe_http, probe_tcp

# Probes with at least this pause run on whole seconds, together with those of other containers, so that the CPU can
# sleep in between
TOGETHER_S = 4.0
LOG_CHECK_S = 60.0  # pause between two checks of the log of a container without a health check
SLOW_ANSWER_S = 1.0  # after this time, the status says that the first request is still open
_LISTEN_POLL = Health(interval_s=0.5)  # polled: the kernel has no event for a new listener

NoteHealth = Callable[["HealthWatch"], Awaitable[None]]


class HealthWatch:
    """The health of one attempt. Continues from `before`, or else from the `state` that an earlier process saved."""

    def __init__(
        self,
        state: ReplicaState,
        services: NodeServices,
        container: ContainerId,
        before: HealthProgress | None,
        first_request: FirstRequestProbe,
        pid: int = 0,
    ) -> None:
        """`pid`: of the container's first process."""
        self._pid = pid
        self._state = state
        self._first_request = first_request
        self._allocation = state.assignment.allocation
        service, is_run = state.assignment.service, bool(self._allocation.run)
        self._health: Health = service.health if is_run else choose_health(service, state.image_check)
        self._min_healthy_s = state.assignment.service.update.min_healthy_time_s
        self._endpoints = state.assignment.service.endpoints
        self._address = LOOPBACK if state.assignment.service.network.host else state.address4
        self._services = services
        self._container = container
        self._output = OutputFilter(state.assignment.service, services.workload_env, services.secrets.open)
        self.progress = before or _progress_of(state, services)

    async def turn(self, note: NoteHealth, changed: Wakeup) -> None:
        """Wait until a probe is due, run it, and call `note` with the outcome. Returns without a probe when `changed`
        is notified first. Cancelling it also ends the running probe."""
        is_asked = self.progress.successes == 0 or self.progress.is_unconfirmed
        endpoint = choose_endpoint(self._state.assignment.service) if is_asked else None
        failing = None if is_asked else self._failing_endpoint()
        if failing is not None:
            if (task := self._first_request.task) is not None and task.done():
                await self._first_request.close()
                await self._confirm(note, task.result().answer)
                return
        elif endpoint is None:
            await self._first_request.close()  # a new revision may no longer ask for it
            if self.progress.answer is not None and self.progress.answer.is_error and not is_asked:
                await self._confirm(note, Answer(status=0, text=""))
                return
            if self.progress.is_unconfirmed:
                await self._confirm(note)
        elif (task := self._first_request.task) is not None:
            if self.progress.is_unconfirmed:
                await self._await_repeat(task, endpoint, note, changed)
            else:
                await self._await_answer(task, note, changed)
            return
        clock = self._services.clock
        due_in_s = self.progress.next_probe_at - clock.now()
        wait_s = max(0.0, min(due_in_s, self._health.interval_s))  # the declared interval may be shorter now
        if endpoint is not None and (repeat_in_s := self._repeat_in_s()) is not None and repeat_in_s <= wait_s:
            if not await changed.wait(repeat_in_s):
                self._first_request.send(self._state, self._services, endpoint, self._address, is_repeat=True)
            return
        if wait_s >= TOGETHER_S:
            wait_s = round_to_second(wait_s)
        # Without a check, a container is healthy while its process runs
        is_settled = self._health.check is None and self.progress.state == "healthy" and endpoint is None
        is_settled = is_settled and failing is None
        is_changed = await changed.wait(LOG_CHECK_S if is_settled else wait_s)
        self._report_log_end()
        if is_changed or is_settled:
            return
        if failing is not None and self._first_request.task is None:
            self._first_request.send(self._state, self._services, failing, self._address, is_repeat=True)
        outcome = await self._probe()
        if not outcome.ok and self._health.check is None:  # no check has failed
            self.progress = health_core.keep_waiting(self.progress, outcome.message, clock.now(), _LISTEN_POLL)
            await note(self)
            return
        if outcome.ok and self.progress.successes == 0:
            outcome = await check_protocols(self._address, self._endpoints, outcome, timeout_s=self._health.timeout_s)
        is_first = outcome.ok and self.progress.successes == 0
        if is_first and has_sort_order(self._state.assignment.service) and not await self._prepare_postgres(note):
            return
        if is_first and endpoint is not None:
            self._first_request.send(self._state, self._services, endpoint, self._address)
            return
        self._apply(outcome)
        await note(self)
        if failing is not None and (task := self._first_request.task) is not None:
            await asyncio.wait({task}, timeout=SLOW_ANSWER_S)  # a slower answer is noted after the next probe

    def _apply(self, outcome: Outcome) -> None:
        latency = self._services.routing.recent_latency(self._allocation.id) if outcome.has_timed_out else None
        has_queued, now = health_core.is_queueing(latency, self._health), self._services.clock.now()
        failure: CheckFailure = "timeout" if outcome.has_timed_out else "maintenance" if outcome.is_maintenance else ""
        self.progress = health_core.apply_probe(
            self.progress,
            outcome.ok,
            outcome.message,
            now,
            self._health,
            has_queued=has_queued,
            failure=failure,
            is_refused=outcome.is_refused,
        )
        self.progress = msgspec.structs.replace(self.progress, is_exhausted=outcome.is_exhausted)

    async def _prepare_postgres(self, note: NoteHealth) -> bool:
        """Return whether PostgreSQL has the app's role, and indexes that fit the image. Waiting is no failed probe."""

        async def wait(message: str) -> None:
            self.progress = health_core.keep_waiting(self.progress, message, self._services.clock.now(), self._health)
            await note(self)

        outcome = await set_up_owner(self._state, self._services, self._container)
        if outcome.ok:
            outcome = await fit_sort_order(self._state, self._services, self._container, wait)
        if not outcome.ok:
            await wait(outcome.message)
        return outcome.ok

    def _failing_endpoint(self) -> Endpoint | None:
        """Return the endpoint that is asked with each probe, because its last answer was an error."""
        answer = self.progress.answer
        return choose_endpoint(self._state.assignment.service) if answer is not None and answer.is_error else None

    async def _await_answer(self, task: "asyncio.Task[RequestResult]", note: NoteHealth, changed: Wakeup) -> None:
        """Call `note` with the outcome of the first request, or with the fact that the request is slow."""
        clock = self._services.clock
        await wait_for_wake_or_task(changed, task, timeout_s=SLOW_ANSWER_S)
        self._report_log_end()
        if task.done():
            outcome = task.result()
            await self._first_request.close()
        elif not self.progress.message.startswith(self._first_request.text):
            outcome = RequestResult(False, f"{self._first_request.text}: the port is open, but there is no answer yet")
        else:
            return
        if outcome.ok:
            healthy = health_core.apply_probe(self.progress, True, outcome.message, clock.now(), self._health)
            is_unconfirmed = not self._first_request.is_repeat and self._min_healthy_s > 0
            self.progress = msgspec.structs.replace(healthy, is_unconfirmed=is_unconfirmed, answer=outcome.answer)
        else:
            self.progress = health_core.keep_waiting(self.progress, outcome.message, clock.now(), self._health)
        await note(self)

    async def _await_repeat(
        self, task: "asyncio.Task[RequestResult]", endpoint: Endpoint, note: NoteHealth, changed: Wakeup
    ) -> None:
        """Confirm the replica, or take it out of the routing if the repeated request fails or is slow and another
        replica serves. A slow request stays open, and its answer confirms the replica."""
        clock, request, timeout_s = self._services.clock, self._first_request, self._health.timeout_s
        is_overdue = self.progress.answer is not None and self.progress.answer.is_missing
        due_at = self.progress.next_probe_at if is_overdue else request.sent_at + timeout_s
        await wait_for_wake_or_task(changed, task, timeout_s=max(0.0, due_at - clock.now()))
        if task.done():
            outcome = task.result()
            await request.close()
        elif clock.now() < due_at:
            return
        elif is_overdue:  # the health check continues while the request is open
            self._apply(await self._probe())
            await note(self)
            return
        else:
            outcome = RequestResult(False, f"{request.text}: no answer in {timeout_s:g} s")
            missing = missing_answer(self.progress.answer, endpoint, outcome.message)
            if missing is not None and not self._may_replace_another(endpoint):
                self.progress = msgspec.structs.replace(self.progress, answer=missing)
                await note(self)
                return
        if outcome.ok or not self._may_replace_another(endpoint):
            await request.close()
            await self._confirm(note, outcome.answer)
            return
        message = f"{outcome.message}, after it had answered its first request"
        self.progress = health_core.withdraw(self.progress, message, clock.now(), self._health)
        await note(self)

    async def _confirm(self, note: NoteHealth, answer: Answer | None = None) -> None:
        self.progress = msgspec.structs.replace(self.progress, is_unconfirmed=False)
        if answer is not None:
            self.progress = msgspec.structs.replace(self.progress, answer=answer, message=answer.text)
        await note(self)

    def _may_replace_another(self, endpoint: Endpoint) -> bool:
        """Return whether another replica serves, which an update may stop after `min_healthy_time`."""
        is_update = self._allocation.revision > 1 and self._min_healthy_s > 0
        return is_update and self._services.routing.find_other_backend(self._allocation, endpoint.name) is not None

    def _repeat_in_s(self) -> float | None:
        """Return the time until the first request is repeated; None: no repetition is due."""
        if not self.progress.is_unconfirmed or self.progress.healthy_since is None:
            return None
        healthy_s = self._services.clock.now() - self.progress.healthy_since
        return max(0.0, self._min_healthy_s - healthy_s) if healthy_s >= 0 else 0.0  # negative: the clock was set back

    def _report_log_end(self) -> None:
        """Record an event when the container's log is no longer written."""
        warning = self._services.runtime.take_warning(self._container)
        if warning:
            place = f"{self._allocation.deployment}/{self._allocation.service}"
            text = f"{warning}. Try: zlayer restart {place}"
            now = self._services.clock.now()
            self._services.events.note(decided(self._allocation, "log-end", text, at=now, level="warning"))

    async def _probe(self) -> Outcome:
        timeout_s = self._health.timeout_s
        match self._health.check:
            case None:
                return Outcome(False, "listens on no port yet") if await self._is_early() else Outcome(True, "running")
            case TcpCheck(port=port):
                return await probe_tcp(self._address, port, timeout_s=timeout_s)
            case HttpCheck(url=url, expect_status=expect) as check:
                connect = connect_tls if check.is_tls else asyncio.open_connection
                return await probe_http(self._address, url, expect_status=expect, timeout_s=timeout_s, connect=connect)
            case CommandCheck(argv=argv):
                outcome = await probe_command(self._exec, argv, timeout_s=timeout_s)
                service = self._state.assignment.service
                return await excuse_failure(outcome, service, self._services.runtime, self._container)

    async def _is_early(self) -> bool:
        """Return whether a server without a check has just started, and does not listen yet."""
        ran_s = self._services.clock.now() - self.progress.started_at
        service = self._state.assignment.service
        if self.progress.successes or self._allocation.run or not 0 <= ran_s < listen_wait_s(service):
            return False
        is_server = bool(self._allocation.expected_ports) or is_expected_to_listen(service)
        return is_server and not await asyncio.to_thread(read_ports, self._pid)

    async def _exec(self, argv: Sequence[str], timeout_s: float) -> tuple[int, str]:
        result = await self._services.runtime.exec(self._container, tuple(argv), timeout_s=timeout_s)
        output = (result.stdout + result.stderr).decode(errors="replace") if result.code else ""
        return result.code, await self._output.hide(output)


def _progress_of(state: ReplicaState, services: NodeServices) -> HealthProgress:
    now = services.clock.now()
    progress = health_core.start_progress(now if state.started_at is None else state.started_at, services.config.health)
    if state.health not in ("healthy", "unhealthy"):
        return msgspec.structs.replace(progress, next_probe_at=now)
    is_overloaded = state.is_overloaded and state.health == "unhealthy"
    was_healthy = is_overloaded or (state.health == "unhealthy" and state.unhealthy_since is not None)
    return HealthProgress(
        started_at=progress.started_at,
        state=state.health,
        successes=int(state.health == "healthy" or was_healthy),  # other unhealthy ones may never have answered
        failures=state.assignment.service.health.retries if was_healthy else 0,
        check_failure=state.check_failure if was_healthy else "",
        is_overloaded=is_overloaded,
        next_probe_at=now,
        wait_s=state.assignment.service.health.interval_s,
        healthy_since=state.healthy_since,
        message=state.message,
        is_unconfirmed=state.health == "healthy" and state.is_unconfirmed,
        answer=state.answer if state.health == "healthy" else None,
    )
