"""TCP endpoints: both directions, half-closed connections, bulk data, slow readers, and failing backends."""

import contextlib
import hashlib
import select
import socket
import threading
import time
from pathlib import Path

import pytest
from rig.node.dataplane.proxy import (
    CALL_S,
    Plane,
    backend,
    free_port,
    is_sanitized,
    listening,
    route,
    routing,
    running_plane,
    wait_until,
)
from rig.node.dataplane.tcp import (
    Serve,
    bulk,
    dial,
    digest_of,
    echo,
    read_all,
    read_exactly,
    received,
    reset,
    serve_tcp,
    tcp_backend,
    tcp_listener,
)
from rig.seeds import choose_seed

from zlayer.model.deployment import Balance, Timeouts
from zlayer.node.dataplane import control
from zlayer.node.dataplane.snapshot import backend_key

pytestmark = pytest.mark.root
MIB = 1 << 20


def rss_kib(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS"))


def test_bytes_are_forwarded_in_both_directions(plane: Plane) -> None:
    with tcp_backend(echo) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as client:
            for size in (1, 100, 70_000, 3):
                client.sendall(b"x" * size)
                assert read_exactly(client, size) == b"x" * size
        wait_until(lambda: plane.endpoint().open == 0)
    counts = plane.endpoint()
    assert (counts.bytes_in, counts.bytes_out) == (70_104, 70_104)


def test_open_connections_to_a_backend_are_counted(plane: Plane) -> None:
    with tcp_backend(echo) as port, contextlib.ExitStack() as clients:
        which = backend(port)
        serve_tcp(plane, route(which))
        slot = plane.counters.backend_keys()[backend_key(which.allocation, which.port)]
        for _ in range(3):
            client = clients.enter_context(dial(plane.port))
            client.sendall(b"x")
            assert read_exactly(client, 1) == b"x"
        assert plane.counters.upstream(slot).connections == 3
        clients.close()
        wait_until(lambda: plane.counters.upstream(slot).connections == 0)


def test_a_client_may_close_its_sending_side_and_read_on(plane: Plane) -> None:
    def answer_at_the_end(connection: socket.socket) -> None:
        connection.sendall(b"all of: " + read_all(connection))

    with tcp_backend(answer_at_the_end) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as client:
            client.sendall(b"question")
            client.shutdown(socket.SHUT_WR)
            assert read_all(client) == b"all of: question"


def test_a_backend_may_close_its_sending_side_and_read_on(plane: Plane) -> None:
    taken: list[bytes] = []
    done = threading.Event()

    def end_then_read(connection: socket.socket) -> None:
        connection.sendall(b"bye")
        connection.shutdown(socket.SHUT_WR)
        taken.append(read_all(connection))
        done.set()

    with tcp_backend(end_then_read) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as client:
            assert read_all(client) == b"bye"
            client.sendall(b"late")
            client.sendall(b"r")
            client.shutdown(socket.SHUT_WR)
            assert done.wait(CALL_S)
    assert taken == [b"later"]


def test_bulk_data_arrives_unchanged(plane: Plane) -> None:
    """Pieces from one byte to 256 KiB, so that both copying and splicing are used."""
    seed = choose_seed()
    total = 16 * MIB if is_sanitized() else 96 * MIB
    got: list[str] = []

    def sink_and_source(connection: socket.socket) -> None:
        sender = threading.Thread(target=lambda: [connection.sendall(piece) for piece in bulk(seed + 1, total)])
        sender.start()
        got.append(digest_of(received(connection)))
        sender.join(CALL_S)

    with tcp_backend(sink_and_source) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as client:

            def send() -> None:
                for piece in bulk(seed, total):
                    client.sendall(piece)
                client.shutdown(socket.SHUT_WR)

            sender = threading.Thread(target=send)
            sender.start()
            down = digest_of(received(client))
            sender.join(CALL_S)
    assert down == digest_of(bulk(seed + 1, total))
    assert got == [digest_of(bulk(seed, total))]


@pytest.mark.long
def test_a_slow_reader_slows_down_only_its_own_sender(plane: Plane) -> None:
    """Worker and kernel buffer a limited amount of data for the slow reader, and lose nothing."""
    seed = choose_seed()
    total, count = 24 * MIB, 8
    sent = [0]
    lock = threading.Lock()

    def pour(connection: socket.socket) -> None:
        if connection.recv(1) == b"e":
            echo(connection)
            return
        for piece in bulk(seed, total):
            connection.sendall(piece)
            with lock:
                sent[0] += len(piece)
        connection.shutdown(socket.SHUT_WR)

    with tcp_backend(pour) as port:
        serve_tcp(plane, route(backend(port)))
        before = rss_kib(plane.hello().worker_pid)
        with contextlib.ExitStack() as stack:
            slow = [stack.enter_context(dial(plane.port, timeout_s=60)) for _ in range(count)]
            for one in slow:
                one.sendall(b"g")
            with dial(plane.port) as quick:
                quick.sendall(b"e")
                for _ in range(50):
                    quick.sendall(b"ping")
                    assert read_exactly(quick, 4) == b"ping"
            last = -1
            while last != sent[0]:  # until the senders are blocked
                last = sent[0]
                time.sleep(0.3)
            assert sent[0] < total * count
            assert is_sanitized() or rss_kib(plane.hello().worker_pid) - before < count * 1024
            for one in slow:
                assert digest_of(received(one)) == digest_of(bulk(seed, total))


def test_a_refused_connection_is_retried_on_another_backend(plane: Plane) -> None:
    dead = backend(free_port())
    with tcp_backend(echo) as port:
        serve_tcp(plane, route(dead, backend(port)))
        for _ in range(6):
            with dial(plane.port) as client:
                client.sendall(b"hi")
                assert read_exactly(client, 2) == b"hi"
    assert plane.endpoint().retries >= 1
    assert plane.backend_state(dead)["failures"] >= 1


def test_a_backend_that_does_not_answer_in_time_is_replaced_by_another(plane: Plane) -> None:
    with socket.socket() as deaf, tcp_backend(echo) as port, contextlib.ExitStack() as stack:
        deaf.bind(("127.0.0.1", 0))
        deaf.listen(0)
        for _ in range(3):  # the accept queue is full, so that a new connection is never answered
            one = stack.enter_context(socket.socket())
            one.setblocking(False)
            one.connect_ex(deaf.getsockname())
        hung = backend(deaf.getsockname()[1])
        serve_tcp(plane, route(hung, backend(port), timeouts=Timeouts(connect_s=0.3)))
        for _ in range(3):
            with dial(plane.port) as client:
                client.sendall(b"hi")
                assert read_exactly(client, 2) == b"hi"
    assert plane.endpoint().timeouts >= 1


def test_without_a_backend_the_client_gets_a_reset(plane: Plane) -> None:
    for nowhere in (route(), route(backend(free_port()))):
        serve_tcp(plane, nowhere)
        with pytest.raises((ConnectionResetError, BrokenPipeError)), dial(plane.port) as client:
            client.sendall(b"x")
            read_all(client)


def test_a_reset_of_the_backend_reaches_the_client(plane: Plane) -> None:
    """Without the reset, a truncated file would look complete."""

    def half(connection: socket.socket) -> None:
        connection.recv(1)
        connection.sendall(b"half")
        connection.recv(1)
        reset(connection)

    with tcp_backend(half) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as client:
            client.sendall(b"x")
            assert read_exactly(client, 4) == b"half"
            client.sendall(b"x")
            with pytest.raises(ConnectionResetError):
                client.recv(1)


def test_a_reset_of_the_client_reaches_the_backend(plane: Plane) -> None:
    how: list[str] = []
    done = threading.Event()

    def wait(connection: socket.socket) -> None:
        try:
            how.append("end" if not read_all(connection) else "bytes")
        except ConnectionResetError:
            how.append("reset")
        done.set()

    with tcp_backend(wait) as port:
        serve_tcp(plane, route(backend(port)))
        client = dial(plane.port)
        wait_until(lambda: plane.backend_state(backend(port))["open"] == 1)
        time.sleep(0.05)
        reset(client)
        assert done.wait(CALL_S)
    assert how == ["reset"]


def test_a_clients_reset_after_its_fin_reaches_the_backend(plane: Plane) -> None:
    told: list[int] = []

    def wait(connection: socket.socket) -> None:
        assert read_all(connection) == b"a long job"
        poll = select.poll()
        poll.register(connection, select.POLLERR)
        told.extend(events for _, events in poll.poll(CALL_S * 1000))

    with tcp_backend(wait) as port:
        serve_tcp(plane, route(backend(port)))
        client = dial(plane.port)
        client.sendall(b"a long job")
        client.shutdown(socket.SHUT_WR)
        wait_until(lambda: plane.endpoint().bytes_in == 10)
        reset(client)
        wait_until(lambda: told != [])
        wait_until(lambda: plane.endpoint().open == 0)
    assert told[0] & select.POLLERR


def test_an_idle_connection_is_closed(plane: Plane) -> None:
    with tcp_backend(echo) as port:
        serve_tcp(plane, route(backend(port), timeouts=Timeouts(idle_s=0.4)))
        with dial(plane.port) as client:
            for _ in range(6):  # data keeps the connection open
                client.sendall(b"x")
                assert read_exactly(client, 1) == b"x"
                time.sleep(0.1)
            begun = time.monotonic()
            with contextlib.suppress(ConnectionResetError):
                assert client.recv(1) == b""
            assert 0.2 < time.monotonic() - begun < CALL_S
    assert plane.endpoint().timeouts == 1


def test_a_steady_reader_is_not_disconnected(plane: Plane) -> None:
    """The kernel buffers megabytes for the reader and accepts more only from time to time."""
    with tcp_backend(lambda connection: connection.sendall(bytes(8 * MIB))) as port, socket.socket() as client:
        serve_tcp(plane, route(backend(port), timeouts=Timeouts(idle_s=0.5)))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        client.settimeout(CALL_S)
        client.connect(("127.0.0.1", plane.port))
        began, count = time.monotonic(), 0
        while time.monotonic() - began < 1.5:
            count += len(client.recv(8 << 10))
            time.sleep(0.02)  # the client's pace
        assert count + len(read_all(client)) == 8 * MIB


def test_connections_survive_new_snapshots_and_the_removal_of_their_backend(plane: Plane) -> None:
    with tcp_backend(echo) as first, tcp_backend(echo) as second:
        serve_tcp(plane, route(backend(first)))
        with dial(plane.port) as client:
            for turn in range(100):
                client.sendall(b"ab")
                serve_tcp(plane, route(backend(second if turn % 2 else first)))
                assert read_exactly(client, 2) == b"ab"
            plane.apply(listening())  # the listener is removed too
            client.sendall(b"cd")
            assert read_exactly(client, 2) == b"cd"
            with pytest.raises(ConnectionRefusedError):
                dial(plane.port)


@pytest.mark.parametrize("lb", ["round_robin", "least_conn", "p2c_ewma"])
def test_connections_are_balanced(plane: Plane, lb: Balance) -> None:
    seen: list[int] = []

    def telling(which: int) -> Serve:
        def tell(connection: socket.socket) -> None:
            seen.append(which)
            connection.sendall(b"x")
            read_all(connection)

        return tell

    with contextlib.ExitStack() as stack:
        ports = [stack.enter_context(tcp_backend(telling(which))) for which in range(3)]
        serve_tcp(plane, route(*(backend(port) for port in ports), lb=lb))
        for _ in range(30):
            client = stack.enter_context(dial(plane.port))
            assert read_exactly(client, 1) == b"x"
        counts = [seen.count(which) for which in range(3)]
    assert sum(counts) == 30
    assert min(counts) >= (10 if lb == "round_robin" else 1), counts  # the other algorithms also consider latency


def test_five_hundred_concurrent_connections_are_served() -> None:
    with running_plane(threads=2) as plane, tcp_backend(echo) as port, contextlib.ExitStack() as stack:
        serve_tcp(plane, route(backend(port)))
        clients = [stack.enter_context(dial(plane.port)) for _ in range(500)]
        for number, client in enumerate(clients):
            client.sendall(b"%06d" % number)
        for number, client in enumerate(clients):
            assert read_exactly(client, 6) == b"%06d" % number
        stack.close()
        wait_until(lambda: plane.endpoint().open == 0)
        assert plane.backend_state(backend(port))["open"] == 0


def test_connections_get_a_grace_period_when_the_worker_drains() -> None:
    with running_plane() as plane, tcp_backend(echo) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as client:
            client.sendall(b"a")
            assert read_exactly(client, 1) == b"a"
            control.shutdown(plane.folder, grace_s=5.0, timeout_s=CALL_S)
            client.sendall(b"b")
            assert read_exactly(client, 1) == b"b"
        assert plane.wait_supervisor() == 0


def test_connections_above_the_limit_are_closed() -> None:
    with running_plane(extra=("--max-connections", "10")) as plane, tcp_backend(echo) as port:
        serve_tcp(plane, route(backend(port)))
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(dial(plane.port)) for _ in range(10)]
            for client in clients:
                client.sendall(b"x")
                assert read_exactly(client, 1) == b"x"
            with dial(plane.port) as surplus, contextlib.suppress(ConnectionResetError):
                assert surplus.recv(1) == b""
        wait_until(lambda: plane.endpoint().open == 0)
        with dial(plane.port) as client:
            client.sendall(b"x")
            assert read_exactly(client, 1) == b"x"


def test_two_ports_are_counted_separately(plane: Plane) -> None:
    other = free_port()
    with tcp_backend(echo) as port:
        first = tcp_listener(other, route(backend(port), service="tcp"))
        plane.apply(listening(first, tcp_listener(plane.port, route(backend(port), service="second"))))
        for one in (other, plane.port):
            with dial(one) as client:
                client.sendall(b"x")
                assert read_exactly(client, 1) == b"x"
    assert (plane.endpoint("tcp").bytes_in, plane.endpoint("second").bytes_in) == (1, 1)


def test_an_upgraded_connection_transfers_bulk_data_to_a_slow_reader(plane: Plane) -> None:
    """Tunnels are spliced like TCP endpoints."""
    seed = choose_seed()
    total = (4 if is_sanitized() else 48) * MIB

    def upgrade(connection: socket.socket) -> None:
        head = b""
        while b"\r\n\r\n" not in head:
            head += connection.recv(1)
        connection.sendall(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: test\r\n\r\n")
        sender = threading.Thread(target=lambda: [connection.sendall(piece) for piece in bulk(seed, total)])
        sender.start()
        digest = digest_of(received(connection))
        sender.join(60)
        connection.sendall(digest.encode())

    with tcp_backend(upgrade) as port:
        plane.apply(routing(plane.port, route(backend(port))))
        with dial(plane.port, timeout_s=60) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: t\r\nConnection: upgrade\r\nUpgrade: test\r\n\r\n")
            head = b""
            while b"\r\n\r\n" not in head:
                head += read_exactly(client, 1)
            assert head.startswith(b"HTTP/1.1 101")

            def send() -> None:
                for piece in bulk(seed + 1, total):
                    client.sendall(piece)
                client.shutdown(socket.SHUT_WR)

            sender = threading.Thread(target=send)
            sender.start()
            time.sleep(0.5)  # nothing is read meanwhile
            whole = hashlib.sha256()
            left = total
            while left > 0:
                got = client.recv(min(left, 1 << 18))
                assert got
                whole.update(got)
                left -= len(got)
            sender.join(60)
            assert whole.hexdigest() == digest_of(bulk(seed, total))
            assert read_all(client).decode() == digest_of(bulk(seed + 1, total))


def test_held_connections_lose_no_data_when_a_backend_starts(plane: Plane) -> None:
    serve_tcp(plane, route(holds=True))
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(dial(plane.port)) for _ in range(5)]
        for number, client in enumerate(clients):
            client.sendall(bytes([number]) * 1000)
        gone = stack.enter_context(dial(plane.port))
        wait_until(lambda: plane.endpoint().held_open == 6)
        reset(gone)
        wait_until(lambda: plane.endpoint().held_open == 5)
        serve_tcp(plane, route(holds=True, retries=2))  # another snapshot without a backend
        port = stack.enter_context(tcp_backend(echo))
        serve_tcp(plane, route(backend(port), holds=True))
        for number, client in enumerate(clients):
            assert read_exactly(client, 1000) == bytes([number]) * 1000
    assert (plane.endpoint().held, plane.endpoint().held_open) == (6, 0)


def test_a_held_connection_is_reset_if_no_backend_starts_in_time(plane: Plane) -> None:
    serve_tcp(plane, route(holds=True, hold_s=0.2))
    with dial(plane.port) as client, pytest.raises(ConnectionResetError):
        client.recv(1)
    wait_until(lambda: plane.endpoint().failures.get("hold-timeout") == 1)
    assert plane.endpoint().held_open == 0


def test_a_pause_holds_new_connections_and_leaves_open_ones(plane: Plane) -> None:
    with tcp_backend(echo) as port:
        serve_tcp(plane, route(backend(port)))
        with dial(plane.port) as earlier:
            earlier.sendall(b"1")
            assert read_exactly(earlier, 1) == b"1"
            serve_tcp(plane, route(backend(port), paused=True))
            with dial(plane.port) as later:
                later.sendall(b"2")
                wait_until(lambda: plane.endpoint().held_open == 1)
                earlier.sendall(b"3")
                assert read_exactly(earlier, 1) == b"3"
                serve_tcp(plane, route(backend(port)))
                assert read_exactly(later, 1) == b"2"


def test_a_waiting_connection_is_reset_when_no_backend_is_expected_any_more(plane: Plane) -> None:
    serve_tcp(plane, route(holds=True, hold_s=3600))
    with dial(plane.port) as client:
        wait_until(lambda: plane.endpoint().held_open == 1)
        serve_tcp(plane, route())
        with pytest.raises(ConnectionResetError):
            client.recv(1)
