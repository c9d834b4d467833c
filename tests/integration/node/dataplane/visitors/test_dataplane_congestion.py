"""The congestion control of visitors' connections, in a network namespace whose default the test chooses."""

import asyncio
import socket
import subprocess
from collections.abc import Iterator

import pytest
from rig.namespaces import loopback_only
from rig.node.dataplane.proxy import CALL_S, Plane, listening, route, running_plane

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.model.edge.routing import Listener
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane.plane import DataPlane

pytestmark = pytest.mark.root


@pytest.fixture
def with_reno() -> Iterator[None]:
    """A namespace whose default is Reno. The kernel may not allow cubic as the default of a namespace."""
    with loopback_only():
        set_default("reno")
        yield


def set_default(name: str) -> None:
    subprocess.run(["sysctl", "-q", f"net.ipv4.tcp_congestion_control={name}"], check=True, timeout=CALL_S)


def listen(plane: Plane, address: str, *, internal: bool = False) -> None:
    listener = Listener(address=address, port=plane.port, internal=internal, routes=(route(),))
    assert plane.apply(listening(listener)).failed == ()


def accepted_with(plane: Plane, address: str = "127.0.0.1") -> set[str]:
    """Return the algorithms of the proxy's ends of 16 new connections, which reach all of its sockets."""
    clients = [socket.create_connection((address, plane.port), CALL_S) for _ in range(16)]
    try:
        argv = ["ss", "-Htin", "state", "established", f"sport = :{plane.port}"]
        words = subprocess.run(argv, check=True, capture_output=True, text=True, timeout=CALL_S).stdout.split()
        return {"reno", "cubic", "bbr"}.intersection(words)
    finally:
        for client in clients:
            client.close()


@pytest.mark.usefixtures("with_reno")
@pytest.mark.parametrize(("address", "target"), [("0.0.0.0", "127.0.0.1"), ("::", "::1")])
def test_visitors_get_bbr_in_place_of_reno(address: str, target: str) -> None:
    with running_plane(threads=1) as plane:
        listen(plane, address)
        assert accepted_with(plane, target) == {"bbr"}
        plane.upgrade(threads=3)  # binds further sockets
        assert accepted_with(plane, target) == {"bbr"}


@pytest.mark.usefixtures("with_reno")
def test_the_setting_changes_sockets_that_are_bound_already() -> None:
    with running_plane(threads=2) as plane:
        listen(plane, "0.0.0.0")
        plane.upgrade_supervisor()  # the new supervisor does not know what the former one has chosen
        plane.limits = ProxyLimits(congestion_control="machine")
        listen(plane, "0.0.0.0")
        assert accepted_with(plane) == {"reno"}
        plane.limits = ProxyLimits()
        listen(plane, "0.0.0.0")
        assert accepted_with(plane) == {"bbr"}


@pytest.mark.usefixtures("with_reno")
@pytest.mark.parametrize(("address", "internal"), [("127.0.0.1", False), ("127.0.0.9", True)])
def test_clients_on_the_same_machine_do_not_get_bbr(address: str, internal: bool) -> None:
    with running_plane() as plane:
        listen(plane, address, internal=internal)
        assert accepted_with(plane, address) == {"reno"}


def test_a_changed_setting_applies_without_a_new_routing() -> None:
    async def change(plane: Plane) -> None:
        ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
        await ours.start()
        listener = Listener(address="0.0.0.0", port=plane.port, internal=False, routes=(route(),))
        await ours.apply(listening(listener), NodeCertificates())
        assert accepted_with(plane) == {"bbr"}
        await ours.adapt(ProxyLimits(threads=1, congestion_control="machine"))
        assert accepted_with(plane) == {"reno"}
        ours.close()

    with loopback_only():
        set_default("reno")
        with running_plane() as plane:
            asyncio.run(change(plane))
