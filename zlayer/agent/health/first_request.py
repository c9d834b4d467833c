"""Sends the request that a new replica must answer before it is healthy; `first_request_core` says which one."""

import asyncio
from http import HTTPStatus

import httptools
import msgspec

from zlayer.agent.health.first_request_core import Request, in_dialect, is_server_error, make_request, may_be_starting
from zlayer.agent.health.health_tls import any_certificate
from zlayer.agent.replica.state import ReplicaState
from zlayer.agent.services import NodeServices
from zlayer.aio import cancel_and_wait
from zlayer.model.deployment import Endpoint
from zlayer.model.records import decided
from zlayer.probes import Outcome, request_status

ANSWER_S = 60.0  # an app may load for long after it has opened its port; then the request is sent again


class FirstRequestProbe:
    """The first request to one attempt. The request stays open across probes, so that a slow app gets only one."""

    def __init__(self) -> None:
        self.task: asyncio.Task[Outcome] | None = None  # None: no request is open
        self.text = ""  # the open request, for users

    def send(self, state: ReplicaState, services: NodeServices, endpoint: Endpoint, address: str) -> None:
        """Start the request; `task` gets its outcome."""
        request = make_request(state.assignment.service.name, endpoint, address)
        self.text = request.text
        self.task = asyncio.create_task(_judge(state, services, endpoint, request), name=f"first request {address}")

    async def close(self) -> None:
        """Abandon the open request, if there is one."""
        task, self.task = self.task, None
        if task is not None:
            await cancel_and_wait(task)


async def _judge(state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request) -> Outcome:
    """Send the request, and return whether its answer counts."""
    allocation, health = state.assignment.allocation, state.assignment.service.health
    status = await _ask(request, endpoint, health.timeout_s)
    if isinstance(status, str):
        return Outcome(False, f"{request.text}: {status}")
    text = f"{request.text} answered {status}"
    if not is_server_error(status):
        return Outcome(True, text)
    if await _has_better_replica(state, services, endpoint, request):
        return Outcome(False, f"{text}, unlike the replicas that serve")
    now = services.clock.now()
    if may_be_starting(status, now - (state.started_at or now), health):
        return Outcome(False, text)
    advice = f"{text}. Try: zlayer logs {allocation.deployment}/{allocation.service}"
    services.events.note(decided(allocation, "server-error", advice, at=now, level="warning"))
    return Outcome(True, text)


async def _has_better_replica(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request
) -> bool:
    """Return whether a replica that serves the endpoint answers the same request below 500. A replica that cannot be
    asked, because it sleeps on another node or speaks only HTTP/2, is assumed to."""
    backend = services.routing.wake_other_backend(state.assignment.allocation, endpoint.name)
    if backend is None:
        return False
    if backend.asleep or (backend.dialect is not None and backend.dialect.upstream == "h2c"):
        return True
    request = msgspec.structs.replace(request, address=backend.address4, port=backend.port)
    if backend.dialect is not None:
        request = in_dialect(request, endpoint, backend.dialect)
    status = await _ask(request, endpoint, state.assignment.service.health.timeout_s)
    return isinstance(status, int) and not is_server_error(status)


async def _ask(request: Request, endpoint: Endpoint, patience_s: float) -> int | str:
    """Return the status of the answer, or why there is none.

    Some servers answer only WebSocket handshakes, others close them without an answer. So the other kind of request
    follows when the endpoint's own kind fails, or takes longer than `patience_s`.
    """
    is_websocket, timeout_s = endpoint.protocol == "websocket", max(ANSWER_S, endpoint.timeouts.request_s)
    own = asyncio.create_task(_send(request, timeout_s, is_upgrade=is_websocket), name="request")
    tasks = [own]
    try:
        await asyncio.wait(tasks, timeout=patience_s)
        if own.done() and isinstance(own.result(), int):
            return own.result()
        tasks.append(asyncio.create_task(_send(request, timeout_s, is_upgrade=not is_websocket), name="request"))
        for next_answer in asyncio.as_completed(tasks):
            status = await next_answer
            if own.done() and isinstance(own.result(), int):
                break
            # A web server may refuse a handshake without asking its app
            if status == HTTPStatus.SWITCHING_PROTOCOLS or (is_websocket and isinstance(status, int)):
                return status
        return own.result()
    finally:
        await cancel_and_wait(*tasks)


async def _send(request: Request, timeout_s: float, *, is_upgrade: bool) -> int | str:
    """Send the request on a new connection. Return the status of the answer, or why there is none."""
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(request.address, request.port)
            connection = writer.transport  # after `start_tls`, the writer has another one
            try:
                writer.write(request.proxy_header)
                if request.is_tls:
                    await writer.start_tls(any_certificate(), server_hostname=request.server_name or request.address)
                status = await request_status((reader, writer), request.encode(is_upgrade=is_upgrade))
            finally:
                connection.abort()
    except TimeoutError:
        return f"no answer in {timeout_s:g} s"
    except (OSError, httptools.HttpParserError) as exc:
        return str(getattr(exc, "strerror", None) or exc) or "closed without an answer"
    return "closed without an answer" if status is None else status
