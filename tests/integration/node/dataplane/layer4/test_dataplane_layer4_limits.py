"""Limits of TCP, UDP and TLS passthrough endpoints, and what happens to clients above them."""

import contextlib
import socket
import ssl

import msgspec
import pytest
from rig.node.dataplane.proxy import CALL_S, Plane, backend, listening, route, routing, running_plane, wait_until
from rig.node.dataplane.tcp import echo, read_exactly, serve_tcp, tcp_backend
from rig.node.dataplane.udp import ask_udp, hears_nothing, serve_udp, udp_backend, udp_client

from zlayer.model.deployment import Rate, Timeouts
from zlayer.model.edge.routing import Route

pytestmark = pytest.mark.root
HERE = ("127.0.0.0/8",)
SLOWLY = 3600.0  # seconds for a rate's period: nothing is refilled during a test


class Clients:
    """TCP clients that stay connected until the end."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._stack = contextlib.ExitStack()
        self.open: list[socket.socket] = []

    def __enter__(self) -> "Clients":
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def try_one(self, first: bytes = b"x", *, header: bytes = b"", source: str = "127.0.0.1") -> bool:
        """Connect another client. Return whether its first bytes are echoed; otherwise it was reset, perhaps before it
        could send."""
        address = ("127.0.0.1", self._port)
        try:
            one = socket.create_connection(address, timeout=CALL_S, source_address=(source, 0))
            self._stack.enter_context(one).sendall(header + first)
            assert read_exactly(one, len(first)) == first
        except (ConnectionResetError, BrokenPipeError):
            return False
        self.open.append(one)
        return True

    def are_served(self) -> bool:
        """Return whether all accepted clients still get an echo."""
        for one in self.open:
            one.sendall(b"again")
        return all(read_exactly(client, 5) == b"again" for client in self.open)


def failures(plane: Plane, reason: str) -> int:
    return plane.endpoint().failures.get(reason, 0)


def test_a_tcp_endpoint_limits_connections_over_all_threads() -> None:
    with running_plane(threads=2) as plane, tcp_backend(echo) as port, Clients(plane.port) as clients:
        serve_tcp(plane, route(backend(port), max_connections=7))
        assert [clients.try_one() for _ in range(12)] == [True] * 7 + [False] * 5
        assert failures(plane, "connection-limit") == 5
        assert clients.are_served()
        serve_tcp(plane, route(backend(port), max_connections=7))  # a new snapshot keeps the count
        assert not clients.try_one()
        for client in (clients.open.pop() for _ in range(3)):
            client.close()
        wait_until(lambda: plane.endpoint().open == 4)
        assert [clients.try_one() for _ in range(4)] == [True] * 3 + [False]
        assert clients.are_served()


def test_the_limits_of_two_endpoints_are_independent(plane: Plane) -> None:
    with tcp_backend(echo) as port, Clients(plane.port) as clients:
        for service in ("a", "b"):
            serve_tcp(plane, route(backend(port), max_connections=1, service=service))
            assert [clients.try_one(), clients.try_one()] == [True, False]
        assert clients.are_served()


def test_a_failed_connection_no_longer_counts(plane: Plane) -> None:
    with tcp_backend(echo) as port, Clients(plane.port) as clients:
        serve_tcp(plane, route(max_connections=1))
        assert [clients.try_one() for _ in range(5)] == [False] * 5
        assert (failures(plane, "no-backend"), failures(plane, "connection-limit")) == (5, 0)
        serve_tcp(plane, route(backend(port), max_connections=1))
        assert clients.try_one()


def test_the_rate_of_new_tcp_connections_is_limited_for_each_client() -> None:
    with running_plane(threads=2) as plane, tcp_backend(echo) as port, Clients(plane.port) as clients:
        serve_tcp(plane, route(backend(port), rate=Rate(requests=6, per_s=SLOWLY)))
        for source in ("127.0.0.2", "127.0.0.3"):
            assert [clients.try_one(source=source) for _ in range(9)] == [True] * 6 + [False] * 3
        assert failures(plane, "rate-limited") == 6


def test_a_rate_limit_is_refilled(plane: Plane) -> None:
    with tcp_backend(echo) as port, Clients(plane.port) as clients:
        serve_tcp(plane, route(backend(port), rate=Rate(requests=2, per_s=1.0)))
        wait_until(lambda: not clients.try_one())  # eventually the clients exceed the rate
        wait_until(clients.try_one)


def test_behind_a_load_balancer_limits_apply_to_the_client_in_the_proxy_header(plane: Plane) -> None:
    with tcp_backend(echo) as port, Clients(plane.port) as clients:
        limited = route(backend(port), rate=Rate(requests=3, per_s=SLOWLY), max_connections=5)
        serve_tcp(plane, limited, proxy_in=True, trusted=HERE)
        found = {}
        for address, count in (("192.0.2.1", 4), ("192.0.2.2", 3)):
            header = f"PROXY TCP4 {address} 198.51.100.1 4711 443\r\n".encode()
            found[address] = [clients.try_one(header=header) for _ in range(count)]
        assert found == {"192.0.2.1": [True] * 3 + [False], "192.0.2.2": [True, True, False]}  # five in total
        assert (failures(plane, "rate-limited"), failures(plane, "connection-limit")) == (1, 1)


def test_tls_passthrough_is_limited_too(plane: Plane) -> None:
    hello = client_hello("a.test")
    with tcp_backend(echo) as port, Clients(plane.port) as clients:
        through = msgspec.structs.replace(route(backend(port), hosts=("a.test",), max_connections=2), passthrough=True)
        listener = msgspec.structs.replace(routing(plane.port, through).listeners[0], tls=True)
        assert plane.apply(listening(listener)).failed == ()
        assert [clients.try_one(hello) for _ in range(4)] == [True, True, False, False]
        assert failures(plane, "connection-limit") == 2


def client_hello(name: str) -> bytes:
    """Return a ClientHello with this SNI, as Python's ssl writes it."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(incoming, outgoing, server_hostname=name)
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def is_served_by_udp(client: socket.socket) -> bool:
    client.send(b"x")
    return not hears_nothing(client, 0.3) and client.recv(10) == b"x"


def test_a_udp_endpoint_limits_sessions() -> None:
    with running_plane(threads=2) as plane, udp_backend() as up, contextlib.ExitStack() as stack:
        limited: Route = route(backend(up.port), max_connections=4, timeouts=Timeouts(idle_s=60.0))
        serve_udp(plane, limited)
        clients = [stack.enter_context(udp_client(plane.port)) for _ in range(4)]
        assert [ask_udp(client, b"1") for client in clients] == [b"1"] * 4
        with udp_client(plane.port) as surplus:
            assert not is_served_by_udp(surplus)
        assert failures(plane, "connection-limit") == 1
        assert [ask_udp(client, b"2") for client in clients] == [b"2"] * 4
        serve_udp(plane, msgspec.structs.replace(limited, max_connections=5))
        with udp_client(plane.port) as another:
            assert ask_udp(another, b"3") == b"3"


def test_an_ended_session_no_longer_counts(plane: Plane) -> None:
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port), max_connections=1, timeouts=Timeouts(idle_s=0.1)))
        for _ in range(3):
            with udp_client(plane.port) as client:
                assert ask_udp(client, b"x") == b"x"
            wait_until(lambda: plane.endpoint().open == 0)
        assert failures(plane, "connection-limit") == 0


def test_unanswered_sessions_do_not_block_new_clients(plane: Plane) -> None:
    """Forged source addresses cause sessions that are never answered."""
    with udp_backend(lambda datagram, reply: reply(datagram) if datagram == b"x" else None) as up:
        serve_udp(plane, route(backend(up.port), max_connections=3, timeouts=Timeouts(idle_s=60.0)))
        with contextlib.ExitStack() as stack:
            for _ in range(3):
                stack.enter_context(udp_client(plane.port)).send(b"forged")
            wait_until(lambda: plane.endpoint().open == 3)
            client = stack.enter_context(udp_client(plane.port))
            wait_until(lambda: is_served_by_udp(client))
            assert plane.endpoint().open == 3


def test_the_rate_of_datagrams_is_limited_for_each_client(plane: Plane) -> None:
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port), rate=Rate(requests=10, per_s=SLOWLY)))
        for source in ("127.0.0.2", "127.0.0.3"):
            with udp_client(plane.port, source=source) as client:
                assert [ask_udp(client, b"x") for _ in range(6)] == [b"x"] * 6
            with udp_client(plane.port, source=source) as client:  # another port is the same client
                assert [ask_udp(client, b"x") for _ in range(4)] == [b"x"] * 4
                assert not is_served_by_udp(client)
        assert len(up.seen) == 20
        assert failures(plane, "rate-limited") == 2
        assert plane.counters.thread_totals()["udp_dropped"] == 2


def test_a_batch_of_datagrams_is_truncated_to_the_clients_rate(plane: Plane) -> None:
    udp_segment = 103  # udp(7); the kernel delivers such a batch at once
    with udp_backend(lambda _datagram, _reply: None) as up:
        serve_udp(plane, route(backend(up.port), rate=Rate(requests=10, per_s=SLOWLY)))
        with udp_client(plane.port) as client:
            client.setsockopt(socket.SOL_UDP if hasattr(socket, "SOL_UDP") else 17, udp_segment, 100)
            client.send(b"".join(bytes([number]) * 100 for number in range(25)))
            wait_until(lambda: plane.counters.thread_totals()["udp_dropped"] == 15)
            wait_until(lambda: len(up.seen) == 10)
        assert [datagram for _, datagram in up.seen] == [bytes([number]) * 100 for number in range(10)]
        assert failures(plane, "rate-limited") == 15
