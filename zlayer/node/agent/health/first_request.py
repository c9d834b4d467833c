"""Sends the request that a new replica must answer before it is healthy; `first_request_core` says which one."""

import asyncio
from collections.abc import Iterable
from http import HTTPStatus

import httptools
import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.model.allocation import Answer
from zlayer.model.deployment import Endpoint
from zlayer.model.records import decided
from zlayer.node.agent.health.first_request_core import (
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
    missing_answer,
)
from zlayer.node.agent.health.health_tls import any_certificate
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.probes import Response, request_response

ANSWER_S = 60.0  # an app may load for long after it has opened its port; then the request is sent again


class Verdict(msgspec.Struct, frozen=True):
    """The result of one request."""

    ok: bool  # the answer counts
    message: str
    answer: Answer | None = None  # the answer to report for a serving replica; None: the last report stays


class FirstRequestProbe:
    """The first request to one attempt. The request stays open across probes, so that a slow app gets only one."""

    def __init__(self) -> None:
        self.task: asyncio.Task[Verdict] | None = None  # None: no request is open
        self.text = ""  # the open request, for users
        self.sent_at = 0.0
        self.is_repeat = False  # the replica has answered before, and gets requests since

    def send(
        self, state: ReplicaState, services: NodeServices, endpoint: Endpoint, address: str, *, is_repeat: bool = False
    ) -> None:
        """Start the request; `task` gets its outcome."""
        request = make_request(state.assignment.service.name, endpoint, address)
        self.text, self.sent_at, self.is_repeat = request.text, services.clock.now(), is_repeat
        judged = (_judge_again if is_repeat else _judge)(state, services, endpoint, request)
        self.task = asyncio.create_task(judged, name=f"first request {address}")

    async def close(self) -> None:
        """Abandon the open request, if there is one."""
        task, self.task = self.task, None
        if task is not None:
            await cancel_and_wait(task)


def recall_answers(states: Iterable[ReplicaState], services: NodeServices) -> None:
    """Fill `answered_revisions` from the states that an earlier process saved."""
    for state in sorted(states, key=lambda state: state.assignment.allocation.created_at):
        if state.answer is not None:
            _remember(state, services, state.answer)


def _key_of(state: ReplicaState) -> tuple[str, str]:
    return state.assignment.allocation.deployment.lower(), state.assignment.allocation.service


def _remember(state: ReplicaState, services: NodeServices, answer: Answer) -> None:
    if answer.is_failure or (answer.status and not is_server_error(answer.status)):
        status = HTTPStatus.INTERNAL_SERVER_ERROR if answer.is_failure else answer.status
        services.answered_revisions[_key_of(state)] = state.assignment.allocation.revision, status
    else:
        services.answered_revisions.pop(_key_of(state), None)


async def _judge_again(state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request) -> Verdict:
    """Send the request to a replica that has answered before, and return whether its answer counts."""
    before = state.answer or Answer(status=HTTPStatus.OK, text="")
    response, text = await _browse(request, endpoint, state.assignment.service.health.timeout_s)
    if response is None:
        return Verdict(False, text, missing_answer(before, endpoint, text))
    has_worked = not before.is_failure and not is_server_error(before.status)
    status = response.status
    is_failure = (before.is_failure and is_server_error(status)) or (
        has_worked and is_broken_site(endpoint, status, response.headers)
    )
    answer = Answer(status=status, text=text, is_failure=is_failure)
    is_settled = state.health == "healthy" and not state.is_unconfirmed
    if not is_settled and await _is_worse(state, services, endpoint, request, status):
        return Verdict(False, f"{text}, unlike the replicas that serve", answer)
    revision = state.assignment.allocation.revision
    if services.answered_revisions.get(_key_of(state), (revision, status))[0] == revision:
        _remember(state, services, answer)
    return Verdict(True, text, answer)


async def _is_worse(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request, status: int
) -> bool:
    """Return whether the status is an error that the replicas that serve do not have."""
    # Apps answer 400 to a host that is missing in their settings
    is_error = is_server_error(status) or status == HTTPStatus.BAD_REQUEST
    return is_error and await _has_better_replica(state, services, endpoint, request, status)


async def _judge(state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request) -> Verdict:
    """Send the request, and return whether its answer counts."""
    allocation, health = state.assignment.allocation, state.assignment.service.health
    response, text = await _browse(request, endpoint, health.timeout_s)
    if response is None:
        return Verdict(False, text)
    status = response.status
    if await _is_worse(state, services, endpoint, request, status):
        return Verdict(False, f"{text}, unlike the replicas that serve")
    now = services.clock.now()
    advice = f"Try: zlayer logs {allocation.deployment}/{allocation.service}"
    if not is_server_error(status):
        if status in MISSING_STATUSES and await _has_lost_page(state, services, endpoint, request, status):
            message = f"{text}, unlike the revision before. {advice}"
            services.events.note(decided(allocation, "page-missing", message, at=now, level="warning"))
        answer = Answer(status=status, text=text)
        _remember(state, services, answer)
        return Verdict(True, text, answer)
    is_broken = is_broken_site(endpoint, status, response.headers)
    running_s = now - (state.started_at or now)
    if may_be_starting(status, running_s, health) or (
        is_broken and allocation.revision == 1 and may_await_database(running_s, state.assignment.service)
    ):
        return Verdict(False, text)
    # The earlier revision had stopped first, for its volume or in its sleep. Other pages may work, so this one serves.
    revision, earlier_status = services.answered_revisions.get(_key_of(state), (allocation.revision, 0))
    has_failed = is_server_error(earlier_status)
    is_alone = services.routing.find_other_backend(allocation, endpoint.name) is None
    if revision < allocation.revision and not has_failed and is_alone:
        kind, message, is_failure = "new-server-error", f"{text}, unlike revision {revision}", True
    else:
        is_failure = is_broken and (allocation.revision == 1 or has_failed)
        kind, message = "site-error" if is_broken else "server-error", f"{text}. {advice}"
    services.events.note(decided(allocation, kind, message, at=now, level="warning"))
    answer = Answer(status=status, text=text, is_failure=is_failure)
    _remember(state, services, answer)
    return Verdict(True, text, answer)


async def _has_lost_page(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request, status: int
) -> bool:
    """Return whether an earlier revision answered the request below 400. That revision may have stopped already."""
    allocation = state.assignment.allocation
    earlier = services.answered_revisions.get(_key_of(state))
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


async def is_answered(request: Request, timeout_s: float) -> bool:
    """Return whether a replica answers the request in time, with any status."""
    return not isinstance(await _send(request, timeout_s, is_upgrade=False), str)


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
