"""Sends the request that a new replica must answer before it is healthy; `first_request_core` says which one."""

import asyncio
from http import HTTPStatus

import httptools
import msgspec

from zlayer.agent.health.first_request_core import (
    MAX_REDIRECTS,
    MISSING_STATUSES,
    Request,
    follow_redirect,
    in_dialect,
    is_broken_site,
    is_server_error,
    make_request,
    may_await_database,
    may_be_starting,
)
from zlayer.agent.health.health_tls import any_certificate
from zlayer.agent.replica.state import ReplicaState
from zlayer.agent.services import NodeServices
from zlayer.aio import cancel_and_wait
from zlayer.model.deployment import Endpoint
from zlayer.model.records import decided
from zlayer.probes import Outcome, Response, request_response

ANSWER_S = 60.0  # an app may load for long after it has opened its port; then the request is sent again


class FirstRequestProbe:
    """The first request to one attempt. The request stays open across probes, so that a slow app gets only one."""

    def __init__(self) -> None:
        self.task: asyncio.Task[Outcome] | None = None  # None: no request is open
        self.text = ""  # the open request, for users
        self.sent_at = 0.0
        self.is_repeat = False  # the replica has answered before, and gets requests since

    def send(
        self, state: ReplicaState, services: NodeServices, endpoint: Endpoint, address: str, *, is_repeat: bool = False
    ) -> None:
        """Start the request; `task` gets its outcome."""
        request = make_request(state.assignment.service.name, endpoint, address)
        self.text, self.sent_at, self.is_repeat = request.text, services.clock.now(), is_repeat
        judged = _judge(state, services, endpoint, request, is_repeat=is_repeat)
        self.task = asyncio.create_task(judged, name=f"first request {address}")

    async def close(self) -> None:
        """Abandon the open request, if there is one."""
        task, self.task = self.task, None
        if task is not None:
            await cancel_and_wait(task)


async def _judge(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request, *, is_repeat: bool
) -> Outcome:
    """Send the request, and return whether its answer counts."""
    allocation, health = state.assignment.allocation, state.assignment.service.health
    response, text = await _browse(request, endpoint, health.timeout_s)
    if response is None:
        return Outcome(False, text)
    status = response.status
    # Apps answer 400 to a host that is missing in their settings
    if (is_server_error(status) or status == HTTPStatus.BAD_REQUEST) and await _has_better_replica(
        state, services, endpoint, request, status
    ):
        return Outcome(False, f"{text}, unlike the replicas that serve")
    if is_repeat:
        return Outcome(True, text)
    key, now = (allocation.deployment.lower(), allocation.service), services.clock.now()
    advice = f"Try: zlayer logs {allocation.deployment}/{allocation.service}"
    if not is_server_error(status):
        if status in MISSING_STATUSES and await _has_lost_page(state, services, endpoint, request, status):
            message = f"{text}, unlike the revision before. {advice}"
            services.events.note(decided(allocation, "page-missing", message, at=now, level="warning"))
        services.answered_revisions[key] = allocation.revision, status
        return Outcome(True, text)
    is_broken = is_broken_site(endpoint, status, response.headers)
    running_s = now - (state.started_at or now)
    if may_be_starting(status, running_s, health) or (
        is_broken and allocation.revision == 1 and may_await_database(running_s, state.assignment.service)
    ):
        return Outcome(False, text)
    # The earlier revision had stopped first, for its volume or in its sleep. Other pages may work, so this one serves.
    good_revision, _ = services.answered_revisions.pop(key, (allocation.revision, status))
    if good_revision < allocation.revision and services.routing.find_other_backend(allocation, endpoint.name) is None:
        kind, message = "new-server-error", f"{text}, unlike revision {good_revision}"
    else:
        kind, message = "site-error" if is_broken else "server-error", f"{text}. {advice}"
    services.events.note(decided(allocation, kind, message, at=now, level="warning"))
    return Outcome(True, text)


async def _has_lost_page(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request, status: int
) -> bool:
    """Return whether an earlier revision answered the request below 400. That revision may have stopped already."""
    allocation = state.assignment.allocation
    earlier = services.answered_revisions.get((allocation.deployment.lower(), allocation.service))
    if earlier is None:
        return allocation.revision > 1 and await _has_better_replica(state, services, endpoint, request, status)
    revision, earlier_status = earlier
    return revision < allocation.revision and earlier_status < HTTPStatus.BAD_REQUEST


async def _has_better_replica(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request, status: int
) -> bool:
    """Return whether a replica that serves the endpoint answers the same request with a lower class of status. After a
    5xx, a replica that cannot be asked, because it sleeps on another node or speaks only HTTP/2, is assumed to."""
    backend = services.routing.wake_other_backend(state.assignment.allocation, endpoint.name)
    if backend is None:
        return False
    if backend.asleep or (backend.dialect is not None and backend.dialect.upstream == "h2c"):
        return is_server_error(status)
    request = msgspec.structs.replace(request, address=backend.address4, port=backend.port)
    if backend.dialect is not None:
        request = in_dialect(request, endpoint, backend.dialect)
    other, _ = await _browse(request, endpoint, state.assignment.service.health.timeout_s)
    return other is not None and other.status // 100 < status // 100


async def _browse(first: Request, endpoint: Endpoint, patience_s: float) -> tuple[Response | None, str]:
    """Send the request and follow its redirects. Return the last answer, if any, and a text for users.
    Redirects that return to an earlier request count as 508."""
    sent = [first]
    while True:
        response = await _ask(sent[-1], endpoint, patience_s)
        text = first.text if len(sent) == 1 else f"{first.text}, redirected to {sent[-1].target.partition('?')[0]},"
        if isinstance(response, str):
            return None, f"{text.removesuffix(',')}: {response}"
        following = follow_redirect(sent[-1], endpoint, response.status, response.headers)
        if following in sent and "set-cookie" not in response.headers:  # else a further cookie may end the loop
            return Response(HTTPStatus.LOOP_DETECTED, {}), f"{first.text} is redirected in a circle"
        if following is None or len(sent) > MAX_REDIRECTS:
            return response, f"{text} answered {response.status}"
        sent.append(following)


async def _ask(request: Request, endpoint: Endpoint, patience_s: float) -> Response | str:
    """Return the answer, or why there is none.

    Some servers answer only WebSocket handshakes, others close them without an answer. So the other kind of request
    follows when the endpoint's own kind fails, or takes longer than `patience_s`.
    """
    is_websocket, timeout_s = endpoint.protocol == "websocket", max(ANSWER_S, endpoint.timeouts.request_s)
    own = asyncio.create_task(_send(request, timeout_s, is_upgrade=is_websocket), name="request")
    tasks = [own]
    try:
        await asyncio.wait(tasks, timeout=patience_s)
        if own.done() and isinstance(own.result(), Response):
            return own.result()
        tasks.append(asyncio.create_task(_send(request, timeout_s, is_upgrade=not is_websocket), name="request"))
        for next_answer in asyncio.as_completed(tasks):
            answer = await next_answer
            if own.done() and isinstance(own.result(), Response):
                break
            # A web server may refuse a handshake without asking its app
            if isinstance(answer, Response) and (is_websocket or answer.status == HTTPStatus.SWITCHING_PROTOCOLS):
                return answer
        return own.result()
    finally:
        await cancel_and_wait(*tasks)


async def _send(request: Request, timeout_s: float, *, is_upgrade: bool) -> Response | str:
    """Send the request on a new connection. Return the answer, or why there is none."""
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(request.address, request.port)
            connection = writer.transport  # `start_tls` replaces the writer's transport
            try:
                writer.write(request.proxy_header)
                if request.is_tls:
                    await writer.start_tls(any_certificate(), server_hostname=request.server_name or request.address)
                head = request.encode(is_upgrade=is_upgrade)
                response = await request_response((reader, writer), head, needs_body=True)
            finally:
                connection.abort()
    except TimeoutError:
        return f"no answer in {timeout_s:g} s"
    except (OSError, httptools.HttpParserError) as exc:
        return str(getattr(exc, "strerror", None) or exc) or "closed without an answer"
    return "closed without an answer" if response is None else response
