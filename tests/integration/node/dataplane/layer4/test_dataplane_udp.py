"""UDP endpoints: sessions for each client, their limits and ends; loss, reordering, failing backends, and worker
restarts."""

import contextlib
import random
import select
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO

import msgspec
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
from rig.node.dataplane.tcp import dial, echo, read_exactly, tcp_backend, tcp_listener
from rig.node.dataplane.udp import ask_udp, hears_nothing, serve_udp, udp_backend, udp_client, udp_listener
from rig.seeds import choose_seed

from zlayer.model.deployment import Timeouts
from zlayer.node.dataplane import control

pytestmark = pytest.mark.root


def open_sessions(plane: Plane) -> int:
    return plane.counters.thread_totals()["udp_open"]


def test_a_client_has_one_session_for_all_its_datagrams(plane: Plane) -> None:
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as first, udp_client(plane.port) as second:
            for size in (0, 1, 512, 1472, 9000, 65507):
                assert ask_udp(first, b"a" * size) == b"a" * size
                assert ask_udp(second, b"b" * size) == b"b" * size
        assert len(up.peers()) == 2
        wait_until(
            lambda: plane.counters.thread_totals()["udp_datagrams_out"] == 12
        )  # sent datagrams are counted later
        totals = plane.counters.thread_totals()
        assert (totals["udp_sessions"], totals["udp_open"], totals["udp_datagrams_in"]) == (2, 2, 12)
        counts = plane.endpoint()
        assert (counts.open, counts.bytes_in, counts.bytes_out) == (2, 2 * 76_492, 2 * 76_492)


def test_a_datagram_may_have_several_replies_or_none(plane: Plane) -> None:
    def answer(datagram: bytes, reply: Callable[[bytes], None]) -> None:
        for number in range(int(datagram)):
            reply(b"%d" % number)

    with udp_backend(answer) as up:
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            client.send(b"0")
            client.send(b"40")
            assert sorted(int(client.recv(100)) for _ in range(40)) == list(range(40))
            assert hears_nothing(client, 0.05)


def test_replies_have_the_source_address_that_the_client_used(plane: Plane) -> None:
    """On a port bound to the wildcard address. Each address has its own session, and the client accepts no other
    sender."""
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port)), address="0.0.0.0")  # the wildcard address is what this test is about
        with udp_client(plane.port, "127.0.0.1") as first:
            own = first.getsockname()[1]
            assert ask_udp(first, b"x") == b"x"
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as second:
                second.settimeout(CALL_S)
                second.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                second.connect(("127.8.7.6", plane.port))
                assert ask_udp(second, b"y") == b"y"
            assert own == first.getsockname()[1]
        assert len(up.peers()) == 2
        serve_udp(plane, route(backend(up.port)), address="::")
        with udp_client(plane.port, "::1") as client:
            assert ask_udp(client, b"z") == b"z"


def test_two_thousand_clients_get_only_their_own_replies(plane: Plane) -> None:
    """The backend replies late, in any order, and sometimes not at all."""
    dice = random.Random(choose_seed())
    late: list[Callable[[], None]] = []

    def answer(datagram: bytes, reply: Callable[[bytes], None]) -> None:
        if dice.random() < 0.2:
            return
        late.append(lambda: reply(b"re " + datagram))
        if len(late) > 50 or datagram.startswith(b"last"):
            dice.shuffle(late)
            while late:
                late.pop()()

    count = 300 if is_sanitized() else 2000
    with udp_backend(answer) as up, contextlib.ExitStack() as stack:
        serve_udp(plane, route(backend(up.port)))
        clients = [stack.enter_context(udp_client(plane.port)) for _ in range(count)]
        waiting = dict.fromkeys(range(count))
        heard = 0
        for _attempt in range(40):
            for number in waiting:
                clients[number].send(b"%d" % number)
                if number % 100 == 0:
                    time.sleep(0.001)  # the kernel's queues are limited
            clients[0].send(b"last")
            deadline = time.monotonic() + 0.2
            while waiting and time.monotonic() < deadline:
                ready = _readable([clients[number] for number in waiting])
                for number in [number for number in waiting if clients[number].fileno() in ready]:
                    found = clients[number].recv(100)
                    if found == b"re last" and number == 0:
                        continue
                    assert found == b"re %d" % number
                    heard += 1
                    del waiting[number]
            if not waiting:
                break
        assert not waiting, f"{len(waiting)} clients never heard anything"
        assert heard == count
        assert len(up.peers()) == count
        assert open_sessions(plane) == count
        assert plane.counters.thread_totals()["udp_sessions"] == count


def _readable(sockets: list[socket.socket]) -> set[int]:
    poll = select.poll()
    for client in sockets:
        poll.register(client, select.POLLIN)
    return {found for found, _ in poll.poll(10)}


def test_idle_sessions_end(plane: Plane) -> None:
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port), timeouts=Timeouts(idle_s=0.5)))
        with udp_client(plane.port) as idle, udp_client(plane.port) as busy:
            assert ask_udp(idle, b"x") == b"x"
            begun = time.monotonic()
            while open_sessions(plane) != 1 or time.monotonic() - begun < 0.6:
                assert ask_udp(busy, b"y") == b"y"
                assert time.monotonic() - begun < CALL_S
                time.sleep(0.02)
            assert ask_udp(idle, b"z") == b"z"  # a new session
        assert len(up.peers()) == 3
        wait_until(lambda: open_sessions(plane) == 0)
        assert plane.endpoint().open == 0
        assert plane.backend_state(backend(up.port))["open"] == 0


def test_each_port_has_its_own_idle_timeout(plane: Plane) -> None:
    """A port keeps its idle timeout, whatever the timeouts of other ports are or become."""
    other = free_port()

    def serve(first_idle_s: float) -> None:
        patient = route(backend(up.port), service="patient", timeouts=Timeouts(idle_s=first_idle_s))
        hasty = route(backend(up.port), service="hasty", timeouts=Timeouts(idle_s=0.2))
        reply = plane.apply(listening(udp_listener(plane.port, patient), udp_listener(other, hasty)))
        assert reply.failed == ()

    with udp_backend() as up:
        serve(600)
        with udp_client(plane.port) as first, udp_client(other) as second:
            assert ask_udp(first, b"x") == b"x"
            assert ask_udp(second, b"y") == b"y"
            wait_until(lambda: open_sessions(plane) == 1)
            serve(0.2)
            wait_until(lambda: open_sessions(plane) == 0)


def test_a_dead_backend_is_replaced_by_another(plane: Plane) -> None:
    with udp_backend() as up:
        dead = backend(free_port())
        serve_udp(plane, route(dead, backend(up.port)))
        for _ in range(8):
            with udp_client(plane.port) as client:
                client.settimeout(0.2)
                for _attempt in range(20):
                    with contextlib.suppress(TimeoutError):
                        assert ask_udp(client, b"x") == b"x"
                        break
                else:
                    pytest.fail("no answer after 20 datagrams")
        assert plane.backend_state(dead)["failures"] >= 1


def test_sessions_of_a_killed_backend_move_to_another(plane: Plane) -> None:
    with udp_backend(lambda _, reply: reply(b"one")) as one, udp_backend(lambda _, reply: reply(b"two")) as two:
        serve_udp(plane, route(backend(one.port)))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"x") == b"one"
            serve_udp(plane, route(backend(one.port), backend(two.port)))
            assert ask_udp(client, b"x") == b"one"  # the session stays on its backend
            one.close()
            client.settimeout(0.2)
            found = b""
            for _ in range(20):
                with contextlib.suppress(TimeoutError):
                    found = ask_udp(client, b"x")
                    break
            assert found == b"two"


def test_sessions_of_a_removed_backend_end_at_once(plane: Plane) -> None:
    with udp_backend(lambda _, reply: reply(b"one")) as one, udp_backend(lambda _, reply: reply(b"two")) as two:
        serve_udp(plane, route(backend(one.port)))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"x") == b"one"
            serve_udp(plane, route(backend(two.port)))
            assert open_sessions(plane) == 0
            assert ask_udp(client, b"x") == b"two"


def test_a_draining_backend_keeps_active_sessions(plane: Plane) -> None:
    """A draining backend gets no new sessions, and loses those that are silent for two seconds."""
    with udp_backend(lambda _, reply: reply(b"one")) as one, udp_backend(lambda _, reply: reply(b"two")) as two:
        serve_udp(plane, route(backend(one.port)))
        with udp_client(plane.port) as used, udp_client(plane.port) as silent, udp_client(plane.port) as fresh:
            assert ask_udp(used, b"x") == ask_udp(silent, b"x") == b"one"
            draining = msgspec.structs.replace(backend(one.port), draining=True)
            serve_udp(plane, route(draining, backend(two.port)))
            assert ask_udp(fresh, b"x") == b"two"
            begun = time.monotonic()
            while time.monotonic() - begun < 3.0:
                assert ask_udp(used, b"x") == b"one"
                time.sleep(0.05)
            assert open_sessions(plane) == 2
            assert ask_udp(silent, b"x") == b"two"


def test_snapshot_changes_under_load_lose_no_datagram(plane: Plane) -> None:
    with udp_backend() as up, contextlib.ExitStack() as stack:
        serve_udp(plane, route(backend(up.port)))
        clients = [stack.enter_context(udp_client(plane.port)) for _ in range(20)]
        for turn in range(200):
            for client in clients:
                client.send(b"%d" % turn)
            serve_udp(plane, route(backend(up.port), path="/"))
            for client in clients:
                assert client.recv(100) == b"%d" % turn
        assert len(up.peers()) == 20


def test_unanswered_sessions_are_evicted_first() -> None:
    """A flood of unanswered senders does not affect other sessions."""
    with (
        running_plane(extra=("--max-connections", "200")) as plane,
        udp_backend(lambda datagram, reply: reply(datagram) if datagram != b"flood" else None) as up,
    ):
        serve_udp(plane, route(backend(up.port)))
        with contextlib.ExitStack() as stack:
            good = [stack.enter_context(udp_client(plane.port, source="127.0.0.2")) for _ in range(30)]
            for client in good:
                assert ask_udp(client, b"x") == b"x"
            ports = [client.getsockname() for client in good]
            for number in range(300):
                with udp_client(plane.port, source=f"127.1.{number % 250}.1") as stranger:
                    stranger.send(b"flood")
            wait_until(lambda: len(up.seen) >= 330)
            assert open_sessions(plane) == 100  # half of the connection limit
            before = len(up.peers())
            for client in good:
                assert ask_udp(client, b"y") == b"y"
            assert len(up.peers()) == before, ports


def test_one_client_can_use_at_most_half_of_the_sessions() -> None:
    with running_plane(extra=("--max-connections", "200")) as plane, udp_backend() as up:
        serve_udp(plane, route(backend(up.port)))
        with contextlib.ExitStack() as stack:
            for _ in range(80):
                stack.enter_context(udp_client(plane.port, source="127.0.0.3")).send(b"x")
            wait_until(lambda: plane.counters.thread_totals()["udp_dropped"] == 30)
            assert open_sessions(plane) == 50
            with udp_client(plane.port, source="127.0.0.4") as another:
                assert ask_udp(another, b"x") == b"x"


def test_without_a_backend_datagrams_are_dropped(plane: Plane) -> None:
    serve_udp(plane, route())
    with udp_client(plane.port) as client:
        client.send(b"x")
        assert hears_nothing(client, 0.1)
    assert plane.counters.thread_totals()["udp_dropped"] == 1
    assert open_sessions(plane) == 0


def test_udp_and_tcp_share_a_port(plane: Plane) -> None:
    with udp_backend() as up, tcp_backend(echo) as tcp:
        both = (
            udp_listener(plane.port, route(backend(up.port), service="udp")),
            tcp_listener(plane.port, route(backend(tcp), service="tcp")),
        )
        assert plane.apply(listening(*both)).failed == ()
        with udp_client(plane.port) as client, dial(plane.port) as stream:
            assert ask_udp(client, b"u") == b"u"
            stream.sendall(b"t")
            assert read_exactly(stream, 1) == b"t"


def test_a_former_worker_with_a_tcp_client_gives_up_its_udp_ports(plane: Plane) -> None:
    with udp_backend() as up, tcp_backend(echo) as tcp:
        datagrams = udp_listener(plane.port, route(backend(up.port), service="udp"))
        streams = tcp_listener(plane.port, route(backend(tcp), service="tcp"))
        plane.apply(listening(datagrams, streams))
        with dial(plane.port) as stream, udp_client(plane.port) as client:
            stream.sendall(b"t")
            assert read_exactly(stream, 1) == b"t"
            plane.upgrade()
            plane.apply(listening(streams))
            wait_until(lambda: plane.apply(listening(datagrams, streams)).failed == ())
            assert (ask_udp(client, b"u"), plane.hello().draining) == (b"u", 1)


def test_a_port_in_use_is_reported_and_bound_when_it_is_free(plane: Plane) -> None:
    with udp_backend() as up:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", plane.port))
            failed = plane.apply(listening(udp_listener(plane.port, route(backend(up.port))))).failed
            assert len(failed) == 1
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"x") == b"x"


def test_removing_a_listener_ends_its_sessions(plane: Plane) -> None:
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"x") == b"x"
            plane.apply(listening())
            assert open_sessions(plane) == 0
            with pytest.raises(ConnectionRefusedError):
                for _ in range(2):
                    client.send(b"x")
                    client.recv(100)
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"x") == b"x"


def test_a_killed_worker_loses_only_datagrams(plane: Plane) -> None:
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            assert ask_udp(client, b"x") == b"x"
            plane.kill_worker()
            client.settimeout(0.1)
            for _ in range(100):
                with contextlib.suppress(TimeoutError):
                    assert ask_udp(client, b"y") == b"y"
                    break
            else:
                pytest.fail("nothing came back")


def test_draining_waits_for_pending_replies() -> None:
    late: list[Callable[[bytes], None]] = []

    def answer(datagram: bytes, reply: Callable[[bytes], None]) -> None:
        late.append(reply)

    with running_plane() as plane, udp_backend(answer) as up:
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            client.send(b"x")
            wait_until(lambda: len(late) == 1)
            control.shutdown(plane.folder, grace_s=10.0, timeout_s=CALL_S)
            time.sleep(0.3)
            late[0](b"late")
            assert client.recv(100) == b"late"
        assert plane.wait_supervisor() == 0


def test_clients_are_distributed_over_threads() -> None:
    with running_plane(threads=2) as plane, udp_backend() as up, contextlib.ExitStack() as stack:
        serve_udp(plane, route(backend(up.port)))
        clients = [stack.enter_context(udp_client(plane.port)) for _ in range(64)]
        for _ in range(5):
            for client in clients:
                assert ask_udp(client, b"x") == b"x"
        assert len(up.peers()) == 64


def test_without_free_descriptors_old_sessions_are_evicted() -> None:
    prlimit = ("prlimit", "--nofile=160:160")
    with running_plane(before=prlimit) as plane, udp_backend() as up, contextlib.ExitStack() as stack:
        serve_udp(plane, route(backend(up.port)))
        for _ in range(300):
            client = stack.enter_context(udp_client(plane.port))
            assert ask_udp(client, b"x") == b"x"
        assert plane.counters.thread_totals()["fd_exhausted"] > 0
        assert open_sessions(plane) < 160


def test_batches_of_datagrams_are_forwarded_as_single_ones(plane: Plane) -> None:
    """The sender passes many datagrams to the kernel at once (UDP_SEGMENT), and each one reaches the backend."""
    udp_segment = 103
    with udp_backend() as up:
        serve_udp(plane, route(backend(up.port)))
        with udp_client(plane.port) as client:
            client.setsockopt(socket.SOL_UDP if hasattr(socket, "SOL_UDP") else 17, udp_segment, 1000)
            client.send(b"".join(bytes([number]) * 1000 for number in range(10)))
            found = sorted(client.recv(2000) for _ in range(10))
        assert found == [bytes([number]) * 1000 for number in range(10)]
        assert sorted(one for _, one in up.seen) == found


def test_dns_over_udp_works_with_dnsmasq(plane: Plane, tmp_path: Path) -> None:
    """A real client and a real server: dig and dnsmasq."""
    dnsmasq = shutil.which("dnsmasq", path="/usr/sbin:/usr/bin")
    dig = shutil.which("dig")
    assert dnsmasq is not None, "dnsmasq is missing: apt-get install dnsmasq-base"
    assert dig is not None, "dig is missing: apt-get install bind9-dnsutils"
    port = free_port()
    argv = [dnsmasq, "--keep-in-foreground", "--no-resolv", "--no-hosts", "--bind-interfaces", "--no-daemon"]
    argv += ["--listen-address=127.0.0.1", f"--port={port}", "--address=/zt.test/192.0.2.5", "--conf-file=/dev/null"]
    argv += ["--user=root", f"--pid-file={tmp_path}/pid"]
    with (tmp_path / "log").open("wb") as log, _running(argv, log):
        serve_udp(plane, route(backend(port)))
        for _ in range(20):
            asked = [dig, "@127.0.0.1", "-p", str(plane.port), "+short", "+time=1", "+tries=5", "www.zt.test", "A"]
            done = subprocess.run(asked, capture_output=True, text=True, check=False)
            if done.stdout.strip():
                break
        assert done.stdout.splitlines()[-1:] == ["192.0.2.5"], (done, (tmp_path / "log").read_text())


@contextlib.contextmanager
def _running(argv: list[str], log: IO[bytes]) -> Iterator[None]:
    with subprocess.Popen(argv, stdout=log, stderr=log, stdin=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()
            process.wait(CALL_S)


def test_an_http_listener_on_the_same_port_is_unaffected(plane: Plane) -> None:
    with udp_backend() as up:
        http = routing(plane.port, route()).listeners
        plane.apply(listening(*http, udp_listener(plane.port, route(backend(up.port), service="udp"))))
        with udp_client(plane.port) as client, dial(plane.port) as stream:
            assert ask_udp(client, b"x") == b"x"
            stream.sendall(b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")
            assert read_exactly(stream, 12) == b"HTTP/1.1 503"
