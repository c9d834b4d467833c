"""Sends the request that a new replica must answer before it is healthy; `first_request_core` says which one."""

import asyncio
from collections.abc import Iterable
from http import HTTPStatus

import httptools
import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.base.any_certificate import any_certificate
from zlayer.model.allocation import Answer, is_maintenance
from zlayer.model.deployment import Endpoint, Service
from zlayer.model.records import decided
from zlayer.node.agent.health.answer_core import AnswerFacts, RequestResult, judge_answer, needs_comparison
from zlayer.node.agent.health.first_request_core import (
    MAX_REDIRECTS,
    Request,
    choose_endpoint,
    follow_redirect,
    in_dialect,
    is_broken_site,
    is_server_error,
    make_request,
    missing_answer,
)
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.probes import Response, request_response

ANSWER_S = 60.0  # an app may load for long after it has opened its port; then the request is sent again


class FirstRequestProbe:
    """The first request to one attempt. The request stays open across probes, so that a slow app gets only one."""

    def __init__(self) -> None:
        self.task: asyncio.Task[RequestResult] | None = None  # None: no request is open
        self.text = ""  # the open request, for users
        self.sent_at = 0.0
        self.is_repeat = False  # the replica has answered before, and gets requests since

    def send(
        self, state: ReplicaState, services: NodeServices, endpoint: Endpoint, address: str, *, is_repeat: bool = False
    ) -> None:
        """Start the request; `task` gets its outcome."""
        request = make_request(state.assignment.service.name, endpoint, address)
        self.text, self.sent_at, self.is_repeat = request.text, services.clock.now(), is_repeat
        judged = _ask_and_judge(state, services, endpoint, request, is_repeat=is_repeat)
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


async def _ask_and_judge(
    state: ReplicaState, services: NodeServices, endpoint: Endpoint, request: Request, *, is_repeat: bool
) -> RequestResult:
    """Send the request, also to another replica if the rule needs its answer, and record what `judge_answer` finds."""
    allocation, service = state.assignment.allocation, state.assignment.service
    response, text = await _browse(request, endpoint, service.health.timeout_s)
    if response is None:
        before = state.answer or Answer(status=HTTPStatus.OK, text="")
        return RequestResult(False, text, missing_answer(before, endpoint, text) if is_repeat else None)
    now = services.clock.now()
    facts = AnswerFacts(
        status=response.status,
        text=text,
        is_broken_site=is_broken_site(endpoint, response.status, response.headers),
        is_maintenance=is_maintenance(response.status, response.headers),
        revision=allocation.revision,
        running_s=now - (state.started_at or now),
        is_repeat=is_repeat,
        is_confirmed=state.health == "healthy" and not state.is_unconfirmed,
        before=state.answer,
        earlier=services.answered_revisions.get(_key_of(state)),
    )
    has_better = needs_comparison(facts) and await _has_better_replica(state, services, endpoint, request, facts.status)
    is_alone = services.routing.find_other_backend(allocation, endpoint.name) is None
    facts = msgspec.structs.replace(facts, has_better_replica=has_better, is_alone=is_alone)
    result = judge_answer(facts, service, f"{allocation.deployment}/{allocation.service}")
    if result.warning is not None:
        services.events.note(decided(allocation, *result.warning, at=services.clock.now(), level="warning"))
    # A repeated answer of an old replica must not replace that of the new revision
    is_outdated = is_repeat and services.answered_revisions.get(_key_of(state), (facts.revision,))[0] != facts.revision
    if result.ok and result.answer is not None and not is_outdated:
        _remember(state, services, result.answer)
    return result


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


async def ask_site(service: Service, address: str, timeout_s: float) -> Answer:
    """Send a running replica its first request again. Without an endpoint for that, the answer is empty."""
    if (endpoint := choose_endpoint(service)) is None:
        return Answer(status=0, text="")
    request = make_request(service.name, endpoint, address)
    try:
        async with asyncio.timeout(timeout_s):
            response, text = await _browse(request, endpoint, service.health.timeout_s)
    except TimeoutError:
        response, text = None, f"{request.text} got no answer in {timeout_s:g} s"
    if response is None:
        return Answer(status=0, text=text, is_failure=True)
    return Answer(
        status=response.status, text=text, is_failure=is_broken_site(endpoint, response.status, response.headers)
    )


async def request_once(request: Request, timeout_s: float) -> Response | None:
    """Return the replica's answer; None: it gives none in time."""
    answer = await _send(request, timeout_s, is_upgrade=False)
    return None if isinstance(answer, str) else answer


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
