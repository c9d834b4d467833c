"""TCP and HTTP probes against real sockets on loopback, with the event loop of `zlayer serve`."""

import asyncio
import contextlib
import socket
import struct

import pytest
import uvloop

from zlayer.node.probes import Outcome, probe_http, probe_tcp

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


@pytest.fixture
def run():
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        yield runner.run


def listen(address="127.0.0.1", backlog=8):
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listener = socket.create_server((address, 0), family=family, backlog=backlog)
    listener.settimeout(5)
    return listener


async def ask(answer, *, address="127.0.0.1", is_reset=False):
    """Return the outcome of an HTTP probe whose server sends `answer` and closes, and the request that it got."""

    def serve():
        with listener.accept()[0] as connection, contextlib.suppress(ConnectionError):
            requests.append(connection.recv(4096))
            if is_reset:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.sendall(answer)

    requests = []
    with listen(address) as listener:
        url = f"http://web:{listener.getsockname()[1]}/up?x=1"
        probe = probe_http(address, url, expect_status=None, timeout_s=5)
        outcome, _ = await asyncio.gather(probe, asyncio.to_thread(serve))
    return outcome, requests[0]


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_http_probe_sends_the_urls_host_to_the_address(run, address):
    outcome, request = run(ask(OK, address=address))
    assert outcome.ok
    assert request.startswith(b"GET /up?x=1 HTTP/1.1\r\nHost: web:")


@pytest.mark.parametrize(
    ("answer", "is_ok", "ending"),
    [
        (b"HTTP/1.1 503 Busy\r\n\r\n", False, "answered 503, expected 2xx"),
        (b"", False, "closed without an answer"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"x" * 200_000, False, "closed without an answer"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 1_000_000, True, "answered 200"),
        (OK + b"more than Content-Length says", True, "answered 200"),
        (b"HTTP/1.1 101 x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n", False, "answered 101, expected 2xx"),
    ],
    ids=["status", "nothing", "endless-head", "large-body", "wrong-length", "upgrade"],
)
def test_http_probe_judges_the_head_alone(run, answer, is_ok, ending):
    outcome, _ = run(ask(answer))
    assert outcome.ok == is_ok
    assert outcome.message.endswith(ending)


def test_http_probe_fails_for_another_protocol_and_for_a_reset(run):
    assert not run(ask(b"SSH-2.0-OpenSSH\r\n"))[0].ok
    assert run(ask(b"", is_reset=True))[0].message.endswith("Connection reset by peer")


def test_http_probe_ends_when_the_server_is_silent(run):
    with listen() as listener:
        url = f"http://web:{listener.getsockname()[1]}/"
        outcome = run(probe_http("127.0.0.1", url, expect_status=None, timeout_s=0.05))
    assert outcome.message.endswith("no answer in 0.05 s")


def test_tcp_probe_reports_open_and_closed_ports(run):
    with listen() as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port, closed_port = listener.getsockname()[1], closed.getsockname()[1]
        assert run(probe_tcp("127.0.0.1", port, timeout_s=5)).ok
        outcome = run(probe_tcp("127.0.0.1", closed_port, timeout_s=5))
    assert outcome == Outcome(False, f"port {closed_port}: Connection refused", is_refused=True)


def test_tcp_probe_ends_when_the_accept_queue_is_full(run):
    with listen(backlog=0) as listener, socket.create_connection(listener.getsockname(), 5):
        port = listener.getsockname()[1]
        assert run(probe_tcp("127.0.0.1", port, timeout_s=0.05)).message == f"no connection to port {port} in 0.05 s"
