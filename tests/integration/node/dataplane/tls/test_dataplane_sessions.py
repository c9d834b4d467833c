"""Flight records and access log lines of TCP connections and UDP sessions."""

import json
import os
import re
import socket
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.node.dataplane.proxy import Plane, backend, listening, route, running_plane, wait_until
from rig.node.dataplane.tcp import dial, echo, read_all, read_exactly, reset, serve_tcp, tcp_backend
from rig.node.dataplane.udp import ask_udp, serve_udp, udp_backend, udp_client

from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Route
from zlayer.node.dataplane import control
from zlayer.node.dataplane.recorder import Recorder, Request
from zlayer.node.dataplane.snapshot import backend_key, endpoint_key

pytestmark = pytest.mark.root


@pytest.fixture
def logging_plane() -> Iterator[tuple[Plane, Path]]:
    with tempfile.TemporaryDirectory(prefix="zt-log-") as folder:
        path = Path(folder) / "access.log"
        with running_plane(extra=("--access-log", str(path))) as plane:
            yield plane, path


def logged(one: Route, **changes: Any) -> Route:
    return msgspec.structs.replace(one, **{"access_log": "json", **changes})


def records(plane: Plane, count: int) -> list[Request]:
    """Return `count` records, the oldest first."""
    ring_fd, event_fd, recorder_fd = control.observe(plane.folder, timeout_s=10)
    os.close(ring_fd)
    os.close(event_fd)
    recorder = Recorder(recorder_fd)
    try:
        wait_until(lambda: len(recorder.requests()) >= count)
        return sorted(recorder.requests(), key=lambda one: one.start_ns)
    finally:
        recorder.close()


def lines(path: Path, count: int) -> list[dict[str, Any]]:
    """Return `count` log lines, sorted by the start of the connection; they are written at its end."""
    wait_until(lambda: path.exists() and path.read_text("ascii").count("\n") >= count)
    return sorted((json.loads(line) for line in path.read_text("ascii").splitlines()), key=lambda one: one["time"])


def test_a_connection_is_one_record_and_one_line(logging_plane: tuple[Plane, Path]) -> None:
    plane, path = logging_plane
    with tcp_backend(echo) as port:
        serve_tcp(plane, logged(route(backend(port))))
        with dial(plane.port) as client:
            own = client.getsockname()[1]
            client.sendall(b"12345")
            assert read_exactly(client, 5) == b"12345"
            time.sleep(0.1)  # the duration is measured
            client.sendall(b"678")
            assert read_exactly(client, 3) == b"678"
            client.shutdown(socket.SHUT_WR)
            assert read_all(client) == b""
        (record,) = records(plane, 1)
        (line,) = lines(path, 1)
    assert (record.protocol, record.bytes_in, record.bytes_out, record.status) == ("tcp", 8, 8, 0)
    assert (record.reason, record.attempts, record.is_cut, record.trace_id) == ("", 1, False, "")
    assert (record.client, record.host, record.target) == ("127.0.0.1", "", "")
    assert record.endpoint_key == endpoint_key("test", "web", "http")
    assert record.backend_key == backend_key(backend(port).allocation, port)
    steps = [record.chosen_us, record.connected_us, record.first_byte_us, record.end_us]
    assert None not in steps
    assert steps == sorted(steps)
    assert record.end_us is not None
    assert record.end_us > 90_000
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", line.pop("time"))
    assert abs(line.pop("duration_ms") * 1000 - record.end_us) < 1
    assert line.pop("connect_ms") >= 0
    assert line.pop("first_byte_ms") >= 0
    assert line == {
        "endpoint": "test/web/http",
        "client": "127.0.0.1",
        "client_port": own,
        "bytes_in": 8,
        "bytes_out": 8,
        "backend": f"127.0.0.1:{port}",
        "retries": 0,
        "reason": "",
        "protocol": "tcp",
    }


def test_the_reason_for_the_end_of_a_connection_is_recorded(logging_plane: tuple[Plane, Path]) -> None:
    plane, path = logging_plane

    def say_and_reset(connection: socket.socket) -> None:
        connection.recv(10)
        connection.sendall(b"half")
        time.sleep(0.02)  # so that the proxy reads the data before the reset
        reset(connection)

    silent = route(service="silent")
    with tcp_backend(say_and_reset) as port, tcp_backend(lambda one: discard(read_all(one))) as quiet:
        serve_tcp(plane, logged(route(backend(port))))
        with pytest.raises(ConnectionError), dial(plane.port) as client:
            client.sendall(b"x")
            read_exactly(client, 5)
        serve_tcp(plane, logged(route(backend(1), retries=0)))
        with pytest.raises(ConnectionError), dial(plane.port) as client:
            read_exactly(client, 1)
        serve_tcp(plane, logged(route(backend(1), backend(quiet), retries=1, lb="round_robin")))
        for _ in range(2):  # one of the connections tries the dead backend first
            with dial(plane.port) as client:
                client.sendall(b"hello")
                client.shutdown(socket.SHUT_WR)
                assert client.recv(1) == b""  # finished before the backends change, because a retry needs the other one
        serve_tcp(plane, logged(msgspec.structs.replace(silent, backends=())))
        with pytest.raises(ConnectionError), dial(plane.port) as client:
            read_exactly(client, 1)
        serve_tcp(plane, logged(route(backend(quiet), timeouts=Timeouts(idle_s=0.2))))
        with pytest.raises(ConnectionError), dial(plane.port) as client:
            client.sendall(b"x")
            read_exactly(client, 1)
        found = records(plane, 6)
        said = lines(path, 6)
    assert [one.reason for one in found] == ["backend-closed", "connect-failed", "", "", "no-backend", "backend-idle"]
    assert [one["reason"] for one in said] == [one.reason for one in found]
    assert (found[0].is_cut, found[0].bytes_out) == (True, 4)
    assert (found[1].is_cut, found[1].connected_us) == (False, None)
    assert {one.attempts for one in found[2:4]} <= {1, 2}
    assert (found[4].attempts, found[4].backend_key) == (0, 0)
    assert said[4]["backend"] is None
    assert found[5].end_us is not None
    assert found[5].end_us >= 190_000


def discard(_: object) -> None:
    """Discard the value."""


def test_a_udp_session_is_one_record_and_one_line(logging_plane: tuple[Plane, Path]) -> None:
    plane, path = logging_plane
    with udp_backend() as up:
        serve_udp(plane, logged(route(backend(up.port), timeouts=Timeouts(idle_s=0.2)), access_log="combined"))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"one") == b"one"
            assert ask_udp(client, b"three") == b"three"
        (record,) = records(plane, 1)
        wait_until(lambda: path.read_text().endswith("\n"))
        line = path.read_text()
        plane.apply(listening())
        serve_udp(plane, logged(route(backend(up.port))))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"four") == b"four"
        plane.apply(listening())
        _, cut = records(plane, 2)
    assert (record.protocol, record.bytes_in, record.bytes_out, record.reason) == ("udp", 8, 8, "")
    assert record.backend_key == backend_key(backend(up.port).allocation, up.port)
    assert record.end_us is not None
    assert record.end_us >= 190_000
    assert re.fullmatch(r'127\.0\.0\.1 - - \[[^\]]+\] "UDP" 000 8 "-" "-"\n', line)
    assert (cut.reason, cut.bytes_in, cut.is_cut) == ("draining", 4, True)


def test_a_refusing_udp_backend_is_a_recorded_reason(logging_plane: tuple[Plane, Path]) -> None:
    plane, path = logging_plane
    with udp_backend() as up:
        port = up.port
    serve_udp(plane, logged(route(backend(port), retries=0)))
    with udp_client(plane.port) as client:
        client.send(b"anybody?")
        (line,) = lines(path, 1)[:1]
    assert (line["reason"], line["bytes_in"], line["bytes_out"]) == ("connect-failed", 8, 0)
    assert line["endpoint"] == "test/web/http"


def test_access_sample_logs_one_in_n_connections(logging_plane: tuple[Plane, Path]) -> None:
    plane, path = logging_plane
    with tcp_backend(echo) as port:
        serve_tcp(plane, logged(route(backend(port)), access_sample=4))
        for _ in range(8):
            with dial(plane.port) as client:
                client.sendall(b"x")
                assert read_exactly(client, 1) == b"x"
        assert len(records(plane, 8)) == 8
        wait_until(lambda: plane.counters.thread_totals()["log_lines"] == 2)
        assert len(lines(path, 2)) == 2
