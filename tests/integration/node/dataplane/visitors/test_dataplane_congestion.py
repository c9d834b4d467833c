"""The congestion control of visitors' connections, in a network namespace whose default the test chooses."""

import asyncio
import contextlib
import http.client
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from rig.namespaces import loopback_only
from rig.node.dataplane.proxy import CALL_S, Plane, backend, listening, route, running_plane

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.model.edge.routing import Listener
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane.plane import DataPlane

pytestmark = pytest.mark.root

CLIENTS = 16  # they reach all sockets of a port
PATH = "/.zlayer/health"


@pytest.fixture
def with_reno() -> Iterator[None]:
    """A namespace whose default is Reno. The kernel may not allow cubic as the default of a namespace."""
    with loopback_only():
        set_default("reno")
        yield


def set_default(name: str) -> None:
    subprocess.run(["sysctl", "-q", f"net.ipv4.tcp_congestion_control={name}"], check=True, timeout=CALL_S)


def listen(plane: Plane, address: str, **fields: Any) -> None:
    fields = {"internal": False, "routes": (route(),)} | fields
    assert plane.apply(listening(Listener(address=address, port=plane.port, **fields))).failed == ()


def describe_sockets(plane: Plane, state: str = "established") -> str:
    argv = ["ss", "-Htin", "state", state, f"sport = :{plane.port}"]
    return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=CALL_S).stdout


def algorithms(plane: Plane, state: str = "established") -> set[str]:
    return {"reno", "cubic", "bbr"}.intersection(describe_sockets(plane, state).split())


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 3 * CALL_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def ask(client: http.client.HTTPConnection) -> None:
    client.request("GET", PATH)
    client.getresponse().read()


@contextlib.contextmanager
def losing_responses(plane: Plane) -> Iterator[None]:
    chain = f"chain input {{ type filter hook input priority 0; tcp sport {plane.port} tcp flags psh drop; }}"
    subprocess.run(["nft", f"table inet zl_loss {{ {chain}; }}"], check=True, timeout=CALL_S)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table inet zl_loss"], check=True, timeout=CALL_S)


def after_a_loss(plane: Plane, address: str = "127.0.0.1") -> set[str]:
    """Return the algorithms of the proxy's ends of new connections, each of which has lost a packet."""
    with contextlib.ExitStack() as stack:
        clients = [http.client.HTTPConnection(address, plane.port, timeout=CALL_S) for _ in range(CLIENTS)]
        with losing_responses(plane):
            for client in clients:
                stack.callback(client.close)
                client.request("GET", PATH)
            wait_for(lambda: describe_sockets(plane).count("backoff:") == CLIENTS)
        for client in clients:
            client.getresponse().read()
            ask(client)
        return algorithms(plane)


@pytest.mark.usefixtures("with_reno")
@pytest.mark.parametrize(("address", "target"), [("0.0.0.0", "127.0.0.1"), ("::", "::1")])
def test_visitors_get_bbr_after_a_loss(address: str, target: str) -> None:
    with running_plane(threads=1) as plane:
        listen(plane, address)
        assert after_a_loss(plane, target) == {"bbr"}
        plane.upgrade(threads=3)  # binds further sockets
        assert after_a_loss(plane, target) == {"bbr"}


@pytest.mark.usefixtures("with_reno")
def test_without_a_loss_a_connection_gets_bbr_only_after_its_start() -> None:
    def has_switched() -> bool:
        ask(client)
        return algorithms(plane) == {"bbr"}

    with running_plane() as plane:
        listen(plane, "0.0.0.0")
        begun_at = time.monotonic()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", plane.port, timeout=CALL_S)) as client:
            wait_for(has_switched)
        assert time.monotonic() - begun_at > 2


@pytest.mark.usefixtures("with_reno")
def test_a_tcp_port_starts_with_bbr() -> None:
    with running_plane(threads=1) as plane:
        listen(plane, "0.0.0.0", kind="tcp")
        plane.upgrade(threads=3)
        assert algorithms(plane, "listening") == {"bbr"}
        plane.limits = ProxyLimits(congestion_control="machine")
        listen(plane, "0.0.0.0", kind="tcp")
        assert algorithms(plane, "listening") == {"reno"}


@pytest.mark.usefixtures("with_reno")
def test_tls_that_is_passed_through_starts_with_bbr() -> None:
    with running_plane() as plane, socket.create_server(("127.0.0.1", 0)) as app:
        app.settimeout(CALL_S)
        passed = route(backend(app.getsockname()[1]), hosts=("a.test",), passthrough=True)
        listen(plane, "0.0.0.0", tls=True, routes=(passed,))
        plain = socket.create_connection(("127.0.0.1", plane.port), CALL_S)
        plain.setblocking(False)
        context = ssl.create_default_context()
        with context.wrap_socket(plain, server_hostname="a.test", do_handshake_on_connect=False) as client:
            with pytest.raises(ssl.SSLWantReadError):
                client.do_handshake()
            with app.accept()[0]:
                assert algorithms(plane) == {"bbr"}


@pytest.mark.usefixtures("with_reno")
def test_the_setting_changes_sockets_that_are_bound_already() -> None:
    with running_plane(threads=2) as plane:
        listen(plane, "0.0.0.0")
        plane.upgrade_supervisor()  # the new supervisor does not know what the former one has chosen
        plane.limits = ProxyLimits(congestion_control="machine")
        listen(plane, "0.0.0.0")
        assert after_a_loss(plane) == {"reno"}
        plane.limits = ProxyLimits()
        listen(plane, "0.0.0.0")
        assert after_a_loss(plane) == {"bbr"}


@pytest.mark.usefixtures("with_reno")
@pytest.mark.parametrize(("address", "internal"), [("127.0.0.1", False), ("127.0.0.9", True)])
def test_clients_on_the_same_machine_do_not_get_bbr(address: str, internal: bool) -> None:
    with running_plane() as plane:
        listen(plane, address, internal=internal)
        assert after_a_loss(plane, address) == {"reno"}


def test_a_changed_setting_applies_without_a_new_routing() -> None:
    async def change(plane: Plane) -> None:
        ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
        await ours.start()
        listener = Listener(address="0.0.0.0", port=plane.port, internal=False, routes=(route(),))
        await ours.apply(listening(listener), NodeCertificates())
        assert after_a_loss(plane) == {"bbr"}
        await ours.adapt(ProxyLimits(threads=1, congestion_control="machine"))
        assert after_a_loss(plane) == {"reno"}
        ours.close()

    with loopback_only():
        set_default("reno")
        with running_plane() as plane:
            asyncio.run(change(plane))
