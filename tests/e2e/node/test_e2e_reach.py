"""Which clients reach which endpoint: the table in docs/network.md, tested on one node with all kinds of endpoints.

`shop/back` answers `back` on all of its ports. `front/web` is public and listens on all addresses of the node, also on
ports for which `back` has no endpoint: it must never answer in place of `back`.
"""

import contextlib
import json
import signal
import subprocess
import textwrap
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from typing import NamedTuple

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

from zlayer.config import NetworkConfig

pytestmark = pytest.mark.root

NAME = "back.shop.zlayer.internal"
NODE = {4: "192.0.2.2", 6: "2001:db8::2"}
PORTS = {  # by protocol and `expose`; "none": not an endpoint of `back`, but a public one of `front`
    "http": {"internal": 8001, "cluster": 8002, "public": 8003, "none": 8080},
    "tcp": {"internal": 7001, "cluster": 7002, "public": 7003, "none": 7004},
    "udp": {"internal": 7001, "cluster": 7002, "public": 7003, "none": 7004},
}
REACHED = {  # at the service's own address: (from, `expose`) → who answers, for all protocols and IP versions
    "same deployment": {"internal": "back", "cluster": "back", "public": "back", "none": "refused"},
    "other deployment": {"internal": "refused", "cluster": "back", "public": "refused", "none": "refused"},
    "node": {"internal": "back", "cluster": "back", "public": "back", "none": "refused"},
    "outside": {"internal": "silent", "cluster": "silent", "public": "silent", "none": "silent"},
}

# Both programs read one request and send a response that is valid for HTTP and for plain TCP.
SERVER = textwrap.dedent("""
    import os, signal, socket, socketserver, threading
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    name = os.environ["NAME"].encode()
    class Stream(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.recv(65536)
            head = b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\nContent-Length: %d\\r\\n\\r\\n" % len(name)
            self.request.sendall(head + name)
    class Datagram(socketserver.BaseRequestHandler):
        def handle(self):
            self.request[1].sendto(name, self.client_address)
    socketserver.TCPServer.address_family = socket.AF_INET6
    for port in (8001, 8002, 8003, 8080, 7001, 7002, 7003, 7004):
        threading.Thread(target=socketserver.ThreadingTCPServer(("::", port), Stream).serve_forever).start()
        threading.Thread(target=socketserver.ThreadingUDPServer(("::", port), Datagram).serve_forever).start()
""")
PROGRAM = textwrap.dedent("""
    import socket, sys
    listener = socket.create_server((sys.argv[2], int(sys.argv[1])))
    print("listening", flush=True)
    while True:
        client, _ = listener.accept()
        client.recv(65536)
        client.sendall(b"program")
        client.close()
""")
ASK = textwrap.dedent("""
    import json, socket, sys
    from concurrent.futures import ThreadPoolExecutor
    def ask(target):
        tries = 3 if target[2] == "udp" else 1  # the kernel sends a peer few ICMP messages in a second (icmp_ratelimit)
        return next((found for _ in range(tries) if (found := try_once(*target)) != "silent"), "silent")
    def try_once(host, port, protocol, version):
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        with socket.socket(family, socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as client:
            client.settimeout(1.2)
            try:
                client.connect((host, port))
                client.sendall(b"GET / HTTP/1.1\\r\\nHost: here\\r\\nConnection: close\\r\\n\\r\\n")
                found = b""
                while got := client.recv(65536):
                    found += got
                    if protocol == "udp":
                        break
                return found.decode().splitlines()[-1] if found else "nothing"
            except ConnectionRefusedError:
                return "refused"
            except TimeoutError:
                return "silent"
            except OSError as exc:
                return str(exc)
    with ThreadPoolExecutor(64) as pool:
        print(json.dumps(list(pool.map(ask, json.loads(sys.argv[1])))))
""")


def endpoints(*exposed: str) -> list[dict[str, object]]:
    """Return one endpoint for each protocol and each value of `expose`."""
    return [
        {"name": f"{protocol}-{expose}", "protocol": protocol, "port": PORTS[protocol][expose], "expose": expose}
        | ({"listen": 10_000 + PORTS[protocol][expose]} if expose == "public" else {})
        for protocol in PORTS
        for expose in exposed
    ]


def program(name: str, found: list[dict[str, object]]) -> dict[str, object]:
    """Return a service that answers with its name."""
    check = {"interval": "200ms", "check": {"type": "tcp", "port": 8080}}
    stop = {"grace": "0s", "drain": "1s"}
    return service(command={"args": ["-c", SERVER]}, env={"NAME": name}, endpoints=found, health=check, stop=stop)


def shop(*exposed: str) -> str:
    """Return `shop`: `back`, and another service from which it is called."""
    return deployment("shop", back=program("back", endpoints(*exposed)), beside=program("beside", []))


FRONT = deployment(
    "front",
    web=program(
        "front",
        [
            {"name": protocol, "protocol": protocol, "port": port["none"], "expose": "public"}
            for protocol, port in PORTS.items()
        ],
    ),
)


class Network(NamedTuple):
    """The node with both deployments, and the arguments of nsenter(1) for each place."""

    node: Instance
    places: dict[str, tuple[str, ...]]


@pytest.fixture(scope="module")
def network(module_node: Instance) -> Iterator[Network]:
    """Adds a network namespace outside the node that has routes to its address ranges."""
    node = module_node
    script = "ip link set lo up; echo; exec sleep infinity"
    holder = subprocess.Popen(["unshare", "--net", "sh", "-c", script], stdout=subprocess.PIPE)
    try:
        assert holder.stdout is not None
        holder.stdout.readline()
        outside = str(holder.pid)
        node.inside("ip", "link", "set", "uplink", "netns", outside)
        setup = (
            "ip addr add 192.0.2.1/24 dev uplink && ip addr add 2001:db8::1/64 dev uplink nodad && "
            "ip link set uplink up && ip route add 10.200.0.0/16 via 192.0.2.2 && "
            "ip route add fd7a:6c61:7965::/48 via 2001:db8::2"
        )
        subprocess.run(["nsenter", "-t", outside, "-n", "sh", "-c", setup], check=True, timeout=20)
        node.deploy(shop("internal", "cluster", "public"))
        node.deploy(FRONT)
        beside, front = (str(node.replicas(name)[0]["pid"]) for name in ("shop/beside", "front/web"))
        places = {
            "same deployment": (beside, "-n", "-m"),
            "other deployment": (front, "-n", "-m"),
            "node": (str(node.space.pid), "-n", "-m"),
            "outside": (outside, "-n"),
        }
        yield Network(node, places)
    finally:
        holder.kill()
        holder.communicate()


@contextlib.contextmanager
def listening(network: Network, port: int, address: str = "0.0.0.0") -> Iterator[None]:
    """Run a program on the node that listens on all IPv4 addresses, or on one."""
    way = ["nsenter", "-t", *network.places["node"], "--", "/usr/bin/python3", "-c", PROGRAM, str(port), address]
    with subprocess.Popen(way, stdout=subprocess.PIPE) as running:
        try:
            assert running.stdout is not None
            assert running.stdout.readline() == b"listening\n"
            yield
        finally:
            running.kill()


def run(network: Network, source: str, *argv: str) -> str:
    """Run a program at one of the four places without the control process; return its output."""
    way = ["nsenter", "-t", *network.places[source], "--", *argv]
    return subprocess.run(way, capture_output=True, text=True, check=True, timeout=20).stdout


def ask(network: Network, source: str, targets: list[tuple[str, int, str, int]]) -> list[str]:
    found: list[str] = json.loads(run(network, source, "/usr/bin/python3", "-c", ASK, json.dumps(targets)))
    return found


def table(network: Network, source: str) -> dict[str, set[str]]:
    """Return by `expose` who answered, over all protocols and IP versions."""
    addresses = addresses_of_back(network)
    cells = [(expose, protocol, version) for expose in REACHED[source] for protocol in PORTS for version in (4, 6)]
    hosts = addresses | {4: NAME} if source.endswith("deployment") else addresses
    answers = ask(network, source, [(hosts[v], PORTS[protocol][expose], protocol, v) for expose, protocol, v in cells])
    found: dict[str, set[str]] = {}
    for (expose, protocol, version), answer in zip(cells, answers, strict=True):
        expected = REACHED[source][expose]
        found.setdefault(expose, set()).add(answer if answer == expected else f"{protocol} {version}: {answer}")
    return found


def addresses_of_back(network: Network) -> dict[int, str]:
    """Return the virtual addresses of `back`. The hosts file of another container has only that for IPv4, because
    `back` has a direct endpoint; the other has the same number in its range."""
    lines = run(network, "same deployment", "/usr/bin/python3", "-c", "print(open('/etc/hosts').read())").splitlines()
    (address4,) = (line.split()[0] for line in lines if NAME in line.split())
    ranges = NetworkConfig()
    number = int(ip_address(address4)) - int(ip_network(ranges.service_prefix4)[0])
    return {4: address4, 6: str(ip_network(ranges.service_prefix6)[number])}


@pytest.mark.parametrize("source", REACHED)
def test_reachability_of_a_services_own_address(network: Network, source: str) -> None:
    assert table(network, source) == {expose: {answer} for expose, answer in REACHED[source].items()}


@pytest.mark.parametrize("source", REACHED)
def test_reachability_of_public_endpoints_at_the_nodes_addresses(network: Network, source: str) -> None:
    targets = [(NODE[v], 10_000 + PORTS[protocol]["public"], protocol, v) for protocol in PORTS for v in NODE]
    assert set(ask(network, source, targets)) == {"back"}


def test_containers_cannot_reach_other_programs_on_the_node(network: Network) -> None:
    """One program uses a port without an endpoint, the other one the IPv4 side of a public port."""
    node, free, contested = network.node, 5432, 9443
    with listening(network, free), listening(network, contested):
        endpoint = {"name": "web", "protocol": "http", "port": 8080, "listen": contested, "expose": "public"}
        node.zlayer("deploy", str(node.spec_file(deployment("late", web=program("late", [endpoint])))), "--detach")
        refused = f"0.0.0.0 port {contested}: Address already in use"
        node.wait(lambda: refused in node.zlayer("status", check=False).stdout, "status to name the port")
        targets = [(NODE[v], port, "tcp", v) for v in NODE for port in (free, contested)]
        expected = ["silent", "silent", "silent", "late"]
        node.wait(lambda: ask(network, "other deployment", targets) == expected, "the IPv6 side to answer")
        assert ask(network, "node", targets[:2]) == ["program", "program"]
    expected = ["silent", "late", "silent", "late"]
    node.wait(lambda: ask(network, "other deployment", targets) == expected, "the data plane to bind the port")
    node.wait(lambda: "already in use" not in node.zlayer("status", check=False).stdout, "status to forget the port")
    node.zlayer("down", "late")
    assert set(ask(network, "other deployment", targets)) == {"silent"}


def test_a_wide_allow_admits_only_the_deployments_own_containers(network: Network) -> None:
    def deploy(*allow: str) -> None:
        web = {"name": "web", "protocol": "http", "port": 8080, "expose": "public", "listen": 8090, "allow": allow}
        node.deploy(deployment("admin", web=program("admin", [web])))

    node, targets = network.node, [(address, 8090, "tcp", version) for version, address in NODE.items()]
    deploy("10.0.0.0/8", "fc00::/7")
    own = Network(node, {"own": (str(node.replicas("admin/web")[0]["pid"]), "-n", "-m")})
    assert ask(own, "own", targets) == ["admin", "admin"]
    assert ["forbidden" in answer.lower() for answer in ask(network, "other deployment", targets)] == [True, True]
    deploy("10.0.0.0/8", "fc00::/7", "10.200.0.0/16")
    node.wait(lambda: ask(network, "other deployment", targets[:1]) == ["admin"], "the named range to be admitted")
    node.zlayer("down", "admin", "--yes")


def test_containers_reach_allowed_programs_of_their_machine(network: Network) -> None:
    """One program listens on loopback only, as PostgreSQL does by default, another one on all addresses."""
    node, local, everywhere, other = network.node, 5433, 5434, 5435
    spec = deployment("moved", app=program("app", []) | {"network": {"host_ports": [local, everywhere]}})
    refused = node.deploy(spec, check=False)
    assert (refused.returncode, "allow_host_port: [5433]" in refused.stdout + refused.stderr) == (1, True), refused
    (node.config / "config.yaml").write_text(f"allow_host_port: [{local}, {everywhere}]\n")
    assert node.server is not None
    node.server.send_signal(signal.SIGHUP)
    node.wait(lambda: "settings read again" in node.log.read_text(), "the setting to be read")
    node.deploy(spec)
    app = (str(node.replicas("moved/app")[0]["pid"]), "-n", "-m")
    places = Network(node, {**network.places, "app": app})
    names = ("host.zlayer.internal", "host.docker.internal")
    with listening(network, local, "127.0.0.1"), listening(network, everywhere), listening(network, other, "127.0.0.1"):
        targets = [(name, port, "tcp", 4) for name in names for port in (local, everywhere, other)]
        expected = ["program", "program", "refused"] * 2
        node.wait(lambda: ask(places, "app", targets) == expected, "the programs to answer")
        address = node.inside("sh", "-c", f"cat /proc/{app[0]}/root/etc/hosts").split(names[0])[0].split()[-1]
        others = [(address, port, "tcp", 4) for port in (local, everywhere)]
        assert ask(network, "other deployment", others) == ["refused", "refused"]
    assert "already in use" not in node.zlayer("status", check=False).stdout
    node.zlayer("down", "moved", "--yes")


@pytest.mark.long
def test_reachability_does_not_depend_on_the_control_process(network: Network) -> None:
    node = network.node
    table(network, "other deployment")
    node.kill_server()
    away = {source: table(network, source) for source in REACHED}
    node.start()
    expected = {source: {expose: {answer} for expose, answer in row.items()} for source, row in REACHED.items()}
    assert away == expected
    assert {source: table(network, source) for source in REACHED} == expected


@pytest.mark.long
def test_removed_endpoints_and_services_are_refused_immediately(network: Network) -> None:
    """The last test of the module, because it removes `shop`."""
    node = network.node
    hosts = ("/usr/bin/python3", "-c", "import os; print(os.stat('/etc/hosts').st_mtime_ns, open('/etc/hosts').read())")
    before = run(network, "other deployment", *hosts)
    node.deploy(deployment("third", quiet=program("quiet", [])))  # other deployments cannot see this one
    assert run(network, "other deployment", *hosts) == before
    addresses = addresses_of_back(network)
    targets = [(addresses[v], PORTS[protocol]["cluster"], protocol, v) for protocol in PORTS for v in addresses]
    assert set(ask(network, "other deployment", targets)) == {"back"}
    node.zlayer("scale", "shop/back", "2")
    assert set(ask(network, "other deployment", targets)) == {"back"}
    node.deploy(shop("internal", "public"))
    assert set(ask(network, "other deployment", targets)) == {"refused"}
    assert set(ask(network, "node", targets)) == {"refused"}
    node.wait(lambda: NAME not in run(network, "other deployment", *hosts), "the name to go")
    node.zlayer("down", "shop")
    for source in ("other deployment", "node"):
        assert set(ask(network, source, targets)) == {"refused"}
