"""The request that a new replica must answer, against real servers on loopback."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from rig.node.dataplane.tls import Authority, pem_file
from rig.waiting import DEADLINE_S
from websockets.asyncio.server import serve

from zlayer.config import SpecLimits
from zlayer.control.admission.admission_core import carry_over
from zlayer.model.allocation import Allocation, Answer, Assignment
from zlayer.model.edge.routing import Backend, BackendProtocol
from zlayer.model.workload import fingerprint
from zlayer.node.agent.health.first_request import FirstRequestProbe
from zlayer.node.agent.health.first_request_core import choose_endpoint, is_broken_site, make_request, missing_answer
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.probes import request_response
from zlayer.spec import parse

WEB = "{name: web, protocol: http, port: 80, expose: public}"


def read(endpoints: str, more: str = ""):
    text = f"version: v1\ndeployment: shop\nservices:\n  web: {{image: {{name: a}}, endpoints: [{endpoints}], {more}}}"
    return parse(text, source="f.yaml", limits=SpecLimits()).require()


def answer(status: int) -> bytes:
    return f"HTTP/1.1 {status} A\r\nContent-Length: 0\r\n\r\n".encode()


@contextlib.asynccontextmanager
async def server(plain: bytes | None, upgrade: bytes | None = b"", *, delay_s=0.0, heads=None, context=None):
    """Answer plain requests and WebSocket handshakes; empty: close; None: never answer. Yields the port."""

    async def reply(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError), contextlib.closing(writer):
            head = await reader.readuntil(b"GET ") + await reader.readuntil(b"\r\n\r\n")
            (heads if heads is not None else []).append(head)
            body = upgrade if b"Upgrade:" in head else plain
            await asyncio.sleep(0 if b"Upgrade:" in head else delay_s)
            writer.write(await reader.read() if body is None else body)
            await writer.drain()

    async with await asyncio.start_server(reply, "127.0.0.1", 0, ssl=context) as listener:
        yield listener.sockets[0].getsockname()[1]


async def judge(port: int, fields="protocol: http", *, other: Backend | None = None, running_s=0.0, earlier=None):
    """Return the outcome of the first request to a port, and the events that it caused."""
    service = read(f"{{name: web, port: {port}, {fields}}}", "health: {timeout: 50ms}").services["web"]
    allocation = Allocation(id="a", deployment="shop", service="web", replica=1, revision=2, workload="w")
    state = ReplicaState(assignment=Assignment(allocation=allocation, service=service), started_at=100.0)
    events = []
    services = SimpleNamespace(
        routing=SimpleNamespace(wake_other_backend=lambda *_: other, find_other_backend=lambda *_: other),
        answered_revisions={("shop", "web"): earlier} if earlier else {},
        clock=SimpleNamespace(now=lambda: 100.0 + running_s),
        events=SimpleNamespace(note=events.append),
    )
    probe = FirstRequestProbe()
    probe.send(state, services, choose_endpoint(service), "127.0.0.1")
    async with asyncio.timeout(DEADLINE_S):
        return await probe.task, [event.message for event in events]


@contextlib.asynccontextmanager
async def old_replica(status: int, **fields: object) -> AsyncIterator[Backend]:
    async with server(answer(status)) as port:
        yield Backend(allocation="old", address4="127.0.0.1", address6="", port=port, **fields)


@pytest.mark.parametrize("status", [200, 301, 400, 401, 404, 426])
async def test_a_status_below_500_counts(status: int) -> None:
    async with server(answer(status)) as port:
        outcome, events = await judge(port)
    assert (outcome.ok, outcome.message, events) == (True, f"GET / on port {port} answered {status}", [])


@pytest.mark.parametrize(("reply", "why"), [(b"", "closed without an answer"), (b"SSH-2.0-a\r\n", "Expected HTTP/")])
async def test_no_http_answer_does_not_count(reply: bytes, why: str) -> None:
    async with server(reply, answer(400)) as port:
        outcome, _ = await judge(port)
    assert not outcome.ok
    assert why in outcome.message


async def test_an_answer_may_take_longer_than_a_probe() -> None:
    async with server(answer(200), answer(400), delay_s=0.2) as port:
        outcome, _ = await judge(port)
    assert outcome.message.endswith("answered 200")


@pytest.mark.parametrize(("old_status", "counts"), [(200, False), (404, False), (500, True)])
async def test_a_5xx_counts_only_if_the_serving_replica_has_one(old_status: int, counts: bool) -> None:
    async with server(answer(500)) as port, old_replica(old_status) as old:
        outcome, events = await judge(port, other=old)
    assert outcome.ok is counts
    assert events == [f"GET / on port {port} answered 500. Try: zlayer logs shop/web"] * counts


@contextlib.asynccontextmanager
async def site(pages: dict[str, str]) -> AsyncIterator[int]:
    """Answer each path with its status and further header lines, and close. Yields the port."""

    async def reply(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError), contextlib.closing(writer):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            writer.write("".join(f"HTTP/1.1 {response}\r\n\r\n" for response in pages[path].split("|")).encode())

    async with await asyncio.start_server(reply, "127.0.0.1", 0) as listener:
        yield listener.sockets[0].getsockname()[1]


@pytest.mark.parametrize(
    ("pages", "counts", "words"),
    [
        ({"/": "302 A\r\nLocation: /login?to=/", "/login?to=/": "500 A"}, False, "to /login, answered 500"),
        ({"/": "302 A\r\nLocation: http://web/login", "/login": "200 A"}, True, "to /login, answered 200"),
        ({"/": "302 A\r\nLocation: https://sso.example/"}, True, "answered 302"),
        ({"/": "301 A\r\nLocation: /"}, False, "redirected in a circle"),
        ({"/": "302 A\r\nLocation: /\r\nSet-Cookie: a=b"}, True, "answered 302"),
        ({"/": "103 A|500 A"}, False, "answered 500"),
        ({"/": "200 A\r\nContent-Length: 100"}, False, "closed without an answer"),
        ({"/": "400 A"}, False, "answered 400, unlike"),
        ({"/": "401 A"}, True, "answered 401"),
    ],
)
async def test_an_update_is_judged_by_what_a_visitor_gets(pages: dict[str, str], counts: bool, words: str) -> None:
    async with site(pages) as port, old_replica(200) as old:
        outcome, _ = await judge(port, other=old)
    assert (outcome.ok, words in outcome.message) == (counts, True), outcome.message


async def test_an_interim_response_that_is_read_alone_is_not_the_answer() -> None:
    pieces = [b"HTTP/1.1 103 A\r\n\r\n", answer(500)]

    async def read_piece(_: int) -> bytes:
        return pieces.pop(0)

    async with server(None) as port:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        response = await request_response((SimpleNamespace(read=read_piece), writer), b"")
    assert response.status == 500


@pytest.mark.parametrize(("old_status", "is_warned"), [(200, True), (404, False)])
async def test_a_page_that_an_update_loses_is_a_warning(old_status: int, is_warned: bool) -> None:
    async with server(answer(404)) as port, old_replica(old_status) as old:
        results = [await judge(port, other=old), await judge(port, earlier=(1, old_status))]
    warning = f"GET / on port {port} answered 404, unlike the revision before. Try: zlayer logs shop/web"
    assert [(outcome.ok, events) for outcome, events in results] == [(True, [warning] * is_warned)] * 2


@pytest.mark.parametrize(
    ("expose", "status", "headers", "is_broken"),
    [
        (", expose: public", 500, {}, True),
        (", expose: public", 503, {}, True),
        (", expose: public", 503, {"retry-after": "600"}, False),
        (", expose: public", 501, {}, False),
        ("", 500, {}, False),
    ],
)
def test_which_errors_fail_a_first_deploy(expose: str, status: int, headers: dict, is_broken: bool) -> None:
    [endpoint] = read(f"{{name: web, protocol: http, port: 80{expose}}}").services["web"].endpoints
    assert is_broken_site(endpoint, status, headers) is is_broken


@pytest.mark.parametrize("fields", [{"asleep": True}, {"dialect": BackendProtocol(upstream="h2c")}])
async def test_a_replica_that_cannot_be_asked_is_assumed_to_work(fields: dict) -> None:
    async with server(answer(500)) as port, old_replica(500, **fields) as old:
        assert not (await judge(port, other=old))[0].ok


@pytest.mark.parametrize(("status", "running_s", "counts"), [(500, 0, True), (503, 29, False), (503, 31, True)])
async def test_an_app_that_says_that_it_starts_gets_time(status: int, running_s: float, counts: bool) -> None:
    async with server(answer(status)) as port:
        assert (await judge(port, running_s=running_s))[0].ok is counts


@pytest.mark.parametrize(
    ("protocol", "plain", "upgrade"),
    [
        ("http", None, answer(101)),
        ("http", b"", answer(101)),
        ("websocket", None, answer(403)),
        ("websocket", answer(404), b""),
        ("websocket", answer(404), None),
    ],
)
async def test_a_server_for_one_kind_of_request_answers(protocol: str, plain: bytes, upgrade: bytes) -> None:
    async with server(plain, upgrade) as port:
        assert (await judge(port, f"protocol: {protocol}"))[0].ok


async def test_a_real_websocket_server_accepts_the_handshake() -> None:
    async with serve(lambda connection: connection.wait_closed(), "127.0.0.1", 0) as listener:
        outcome, _ = await judge(listener.sockets[0].getsockname()[1], "protocol: websocket")
    assert outcome.message.endswith("answered 101")


async def test_a_tls_server_is_asked_by_tls(tmp_path: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    leaf = Authority().issue("a.test")
    context.load_cert_chain(pem_file(tmp_path, "leaf.pem", leaf.chain_pem, leaf.key_pem))
    async with server(answer(204), context=context) as port:
        assert (await judge(port, "protocol: http, upstream: tls"))[0].message.endswith("answered 204")


async def test_the_request_is_the_one_of_the_proxy() -> None:
    heads = []
    fields = (
        "protocol: https, expose: public, host: shop.example.com, path: /a, strip_prefix: true, add_prefix: /b, "
        "request_headers: {x-tenant: one}, proxy_protocol: out_v1"
    )
    async with server(answer(200), heads=heads) as port:
        await judge(port, fields)
    [head] = heads
    assert head.startswith(b"PROXY UNKNOWN\r\nGET /b/ HTTP/1.1\r\nHost: shop.example.com\r\n")
    for header in (b"X-Forwarded-Proto: https", b"X-Forwarded-For: 127.0.0.1", b"Accept-Language: en"):
        assert b"\r\n%b\r\n" % header in head
    assert b"\r\nX-Tenant: one\r\n" in head


@pytest.mark.parametrize(
    ("expose", "first_status", "fails"),
    [
        (", expose: public", 200, True),
        (", expose: public", 501, True),
        (", expose: public", 500, False),
        ("", 200, False),
    ],
)
def test_which_missing_second_answers_fail_a_deploy(expose: str, first_status: int, fails: bool) -> None:
    [endpoint] = read(f"{{name: web, protocol: http, port: 80{expose}}}").services["web"].endpoints
    missing = missing_answer(Answer(status=first_status, text=""), endpoint, "no answer")
    assert (missing is not None and missing.is_missing) == fails


def test_a_wildcard_host_becomes_a_name() -> None:
    [endpoint] = read(WEB.replace("}", ", host: '*.example.com', path: /a}")).services["web"].endpoints
    request = make_request("web", endpoint, "10.0.0.1")
    assert (request.headers["Host"], request.target) == ("www.example.com", "/a")


@pytest.mark.parametrize(
    ("endpoints", "more", "chosen"),
    [
        (WEB, "", "web"),
        (f"{{name: ssh, protocol: tcp, port: 22}}, {{name: stats, protocol: http, port: 9}}, {WEB}", "", "web"),
        ("{name: api, protocol: http, port: 9}", "", "api"),
        ("{name: db, protocol: tcp, port: 22}, {name: stats, protocol: http, port: 9}", "", None),
        ("{name: rpc, protocol: http, port: 9, upstream: h2c}", "", None),
        (WEB, "health: {check: {type: tcp}}", None),
        (WEB, "health: {first_request: false}", None),
        (WEB, "health: {check: {type: command, command: [ok]}}", "web"),
        (WEB, "health: {check: {type: command, command: [ok]}, first_request: false}", None),
        ("{name: api, protocol: http, port: 9}", "health: {check: {type: command, command: [ok]}}", None),
        (WEB, "health: {check: {type: tcp}, first_request: true}", "web"),
    ],
)
def test_the_endpoint_that_must_answer(endpoints: str, more: str, chosen: str | None) -> None:
    endpoint = choose_endpoint(read(endpoints, more).services["web"])
    assert (endpoint and endpoint.name) == chosen


def test_a_file_that_an_earlier_release_deployed_is_unchanged_until_it_is_edited() -> None:
    spec = read(WEB)
    stored = msgspec.json.decode(msgspec.json.encode(spec).replace(b',"first_request":true', b""), type=type(spec))
    assert choose_endpoint(stored.services["web"]) is None
    assert fingerprint(stored.services["web"]) == fingerprint(spec.services["web"])
    assert carry_over(spec, stored) == stored
    assert carry_over(read(WEB, "env: {A: b}"), stored).services["web"].health.first_request
    database = msgspec.structs.replace(stored.services["web"], live_passwords=("shop/web",))
    assert carry_over(spec, msgspec.structs.replace(stored, services={"web": database})) == stored
