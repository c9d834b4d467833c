"""TCP and UDP endpoints of a complete node: reached from outside and from containers, scaled, and removed."""

import socket
import textwrap
from pathlib import Path

import pytest
from rig.instance import Instance

pytestmark = pytest.mark.root
EXAMPLE = (Path(__file__).parents[3] / "examples" / "tcp-udp.yaml").read_text()
ASK_UDP = textwrap.dedent("""
    import socket, sys
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(1)
        client.connect((sys.argv[1], int(sys.argv[2])))
        for attempt in range(10):
            client.send(sys.argv[3].encode())
            try:
                print(client.recv(1000).decode())
                break
            except (TimeoutError, ConnectionRefusedError):
                pass
""")


def ask_tcp(instance: Instance, address: str, port: int, text: bytes) -> bytes:
    with instance.space.connect(address, port) as client:
        client.sendall(text)
        client.shutdown(socket.SHUT_WR)
        found = b""
        while got := client.recv(1000):
            found += got
        return found


def ask_udp(instance: Instance, address: str, port: int, text: str) -> str:
    return instance.inside("python3", "-c", ASK_UDP, address, str(port), text).strip()


@pytest.mark.smoke
def test_the_example_answers_over_tcp_and_udp(shared: Instance) -> None:
    shared.deploy(EXAMPLE)
    assert ask_tcp(shared, "127.0.0.1", 7007, b"tcp here") == b"tcp here"
    assert ask_tcp(shared, "::1", 7007, b"six") == b"six"
    assert ask_udp(shared, "127.0.0.1", 7007, "udp here") == "udp here"
    endpoints = {one["name"]: one for one in shared.json("get", "replicas", "my-echo/echo")["endpoints"]}
    virtual, _, port = endpoints["tcp"]["address"].rpartition(":")
    assert port == "7000"
    assert ask_tcp(shared, virtual, 7000, b"inside") == b"inside"
    assert ask_udp(shared, virtual, 7000, "inside") == "inside"
    name = shared.replicas("my-echo/echo")[0]["name"]
    code = ASK_UDP.replace("sys.argv[1]", repr(virtual)).replace("sys.argv[2]", "7000").replace("sys.argv[3]", "'peer'")
    done = shared.zlayer("exec", name, "--", "/usr/bin/python3", "-c", code)
    assert done.stdout.strip() == "peer"  # the isolation rules also allow UDP to virtual addresses
    shared.zlayer("down", "my-echo")
    with pytest.raises((OSError, AssertionError)):
        assert ask_tcp(shared, "127.0.0.1", 7007, b"x") == b"x"


@pytest.mark.long
def test_a_public_port_on_one_address_is_closed_on_the_others(shared: Instance) -> None:
    text = EXAMPLE.replace("listen: 7007", "listen: 127.0.0.1:7007", 1)
    assert text != EXAMPLE
    done = shared.deploy(text)
    assert "echo/tcp: 127.0.0.1:7007" in done.stdout
    assert "echo/udp: 192.0.2.2:7007" in done.stdout  # reachable from other machines
    assert "tcp: 127.0.0.1:7007" in shared.zlayer("status", "my-echo").stdout
    assert ask_tcp(shared, "127.0.0.1", 7007, b"own") == b"own"
    for address in ("192.0.2.2", "::1"):
        with pytest.raises(OSError, match="refused"):
            ask_tcp(shared, address, 7007, b"x")


@pytest.mark.long
def test_a_port_of_another_deployment_is_refused_with_its_name(shared: Instance) -> None:
    shared.deploy(EXAMPLE)
    done = shared.deploy(EXAMPLE.replace("my-echo", "other-echo"), check=False)
    assert done.returncode == 1
    assert "7007" in done.stderr
    assert "my-echo" in done.stderr


@pytest.mark.long
def test_connections_survive_scaling(shared: Instance) -> None:
    shared.deploy(EXAMPLE)
    with shared.space.connect("127.0.0.1", 7007) as client:
        client.sendall(b"before")
        assert client.recv(100) == b"before"
        shared.zlayer("scale", "my-echo/echo", "4")
        client.sendall(b"after")
        assert client.recv(100) == b"after"


@pytest.mark.long
def test_a_proxy_header_needs_a_trusted_balancer(shared: Instance) -> None:
    """This node trusts no balancer, so a listener that expects PROXY headers refuses everybody."""
    shared.deploy(EXAMPLE.replace("protocol: tcp\n", "protocol: tcp\n        proxy_protocol: in\n"))
    try:
        found = ask_tcp(shared, "127.0.0.1", 7007, b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\nx")
    except TimeoutError:
        raise
    except OSError:  # the connection is closed at once: the next call fails with ECONNRESET, EPIPE or ENOTCONN
        found = b""
    assert found == b""
