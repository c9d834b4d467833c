"""Connections to endpoints behave as with Docker: ports, addresses, names, and the path past the proxy."""

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.connections import ASK, Counts, ask_line, client, ports, program, seen_from_container, server
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.specs import deployment, endpoint, service

from zlayer.model.network import FIRST_MACHINE_PORT, PUBLIC_DSCP, UNTRUSTED_ADDRESS

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]
IDLE = service(endpoints=[])
NODE, OUTSIDE, OUTSIDE6 = "172.31.0.2", "172.31.0.3", "2001:db8:1::3"
AS_WG_QUICK = """ip link add tun0 type veth peer name tun1; ip link set tun0 up; ip link set tun1 up
ip route add default dev tun0 table 51820
ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0"""
FROM_FOREIGN_ADDRESS = """
import socket, sys
s = socket.socket(type=socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
s.setsockopt(socket.SOL_IP, socket.IP_TOS, int(sys.argv[3]))
s.settimeout(10)
s.bind((sys.argv[1], 0))
try:
    s.sendto(b"?", (sys.argv[2], 7000))
    print(s.recv(100).decode().split()[0])
except OSError as exc:
    print(type(exc).__name__)
"""


@contextlib.contextmanager
def machine_program(node: Instance, port: int) -> Iterator[None]:
    """Listen on all addresses of the machine, as sshd does."""
    with node.space.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("0.0.0.0", port))
        listener.listen()
        yield


@contextlib.contextmanager
def neighbour(node: Instance, link: str) -> Iterator[Namespaces]:
    """Connect another machine to the node, on a private network."""
    with contextlib.closing(Namespaces()) as other:
        node.inside("ip", "link", "add", link, "type", "veth", "peer", "name", "lan", "netns", str(other.pid))
        setup = "ip addr add {0}/24 dev {2} && ip addr add {1}/64 dev {2} nodad && ip link set {2} up"
        node.inside("sh", "-c", setup.format(NODE, "2001:db8:1::2", link))
        script = f"ip link del eth0 && {setup.format(OUTSIDE, OUTSIDE6, 'lan')} && ip route add default via {NODE}"
        subprocess.run(other.enter(["sh", "-c", script]), check=True, timeout=30)
        try:
            yield other
        finally:
            node.inside("ip", "link", "del", link)


def seen_from(place: Namespaces, address: str, port: int, kind: str = "tcp", wait_s: float = 10) -> str:
    argv = place.enter(["python3", "-c", ASK, address, str(port), kind, str(wait_s)])
    return subprocess.run(argv, capture_output=True, text=True, check=True, timeout=60).stdout.strip()


def ready_addresses(node: Instance, name: str) -> list[str]:
    return [replica["address4"] for replica in node.replicas(name) if replica["is_ready"]]


def virtual_address(node: Instance, name: str) -> str:
    return str(node.json("get", "replicas", name)["endpoints"][0]["address"]).rpartition(":")[0]


def test_ports_names_and_addresses_are_as_with_docker(shared: Instance) -> None:
    node = shared
    with machine_program(node, 2222), machine_program(node, FIRST_MACHINE_PORT), neighbour(node, "wan") as outside:
        node.deploy(deployment("git", ssh=server(2222, endpoints=ports(2222, expose="public", listen=222)), app=IDLE))
        app, ssh = (node.replicas(f"git/{name}")[0]["address4"] for name in ("app", "ssh"))
        assert seen_from_container(node, "git/app", "ssh", 2222) == app
        assert seen_from_container(node, "git/app", "ssh", 2222, "udp") == "192.0.2.2"
        assert seen_from_container(node, "git/ssh", "ssh", 2222) == ssh
        assert [seen_from(outside, NODE, 222, kind) for kind in ("tcp", "udp")] == [OUTSIDE, OUTSIDE]
        assert seen_from(outside, "2001:db8:1::2", 222) == UNTRUSTED_ADDRESS
        assert seen_from(node.space, "127.0.0.1", 222) == UNTRUSTED_ADDRESS
        assert seen_from_container(node, "git/app", NODE, 222) == UNTRUSTED_ADDRESS
    with machine_program(node, 2222):  # the proxy has not taken the port meanwhile
        assert "from containers: direct" in node.zlayer("describe", "git/ssh").stdout


def test_one_line_each_gives_the_names_and_addresses_of_the_releases_before_0_2(shared: Instance) -> None:
    node = shared
    db = server(5432, endpoints=ports(5432, timeouts={"idle": "24h"}), extra_hosts=["db:db"])
    node.deploy(deployment("shop", db=db, app=IDLE))
    seen = seen_from_container(node, "shop/app", "db", 5432)
    assert f"inet {seen}/" in node.inside("ip", "-4", "address")
    hosts = node.zlayer("exec", "shop/db", "--", "cat", "/etc/hosts").stdout.splitlines()
    assert next(line.split()[0] for line in hosts if "db" in line.split()) == virtual_address(node, "shop/db")


@pytest.mark.long
def test_the_direct_path_is_as_isolated_as_the_proxy(shared: Instance) -> None:
    node = shared
    opened = server(endpoints=ports(expose="cluster"))
    node.deploy(deployment("shop", db=server(), opened=opened, two=server(scale={"mode": "fixed", "replicas": 2})))
    node.deploy(deployment("other", app=IDLE))
    db, two, replica = virtual_address(node, "shop/db"), virtual_address(node, "shop/two"), node.replicas("shop/opened")
    app = node.replicas("other/app")[0]["address4"]
    assert seen_from_container(node, "other/app", "opened.shop.zlayer.internal", 7000) == app
    assert seen_from_container(node, "other/app", "opened.shop.zlayer.internal", 7000, "udp") == "192.0.2.2"
    assert seen_from_container(node, "other/app", replica[0]["address4"], 7000, wait_s=1) == "TimeoutError"
    for address in (db, two):
        assert seen_from_container(node, "other/app", address, 7000) == "ConnectionRefusedError"
    assert seen_from_container(node, "shop/db", "two", 7000) == "192.0.2.2"
    assert seen_from_container(node, "shop/db", "db.shop.zlayer.internal", 7000) == "192.0.2.2"
    assert seen_from_container(node, "shop/db", "two", FIRST_MACHINE_PORT) == "ConnectionRefusedError"
    with neighbour(node, "wan") as outside:
        assert seen_from(outside, db, 7000, wait_s=1) == "TimeoutError"


@pytest.mark.long
def test_a_public_port_stays_closed_by_the_firewall_and_strict_path_filters_do_no_harm(node: Instance) -> None:
    node.deploy(deployment("mail", smtp=server(endpoints=ports(expose="public"))))
    node.inside("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.all.src_valid_mark=1")
    rules = "type filter hook input priority 0; policy drop; ct state established accept; iifname lo accept;"
    with neighbour(node, "wan") as outside:
        node.inside("nft", f"table inet own {{ chain in {{ {rules} }}; }}")
        assert seen_from(outside, NODE, 7000, wait_s=1) == "TimeoutError"
        node.inside("nft", "insert rule inet own in tcp dport 7000 accept")
        assert seen_from(outside, NODE, 7000) == OUTSIDE
        node.inside("ip", "rule", "del", "priority", "99")
        node.inside("nft", "flush ruleset")
        node.wait(lambda: seen_from(outside, NODE, 7000, wait_s=1) == OUTSIDE, "the repair")
    node.zlayer("down", "mail")
    node.wait(lambda: "fwmark" not in node.inside("ip", "rule"), "the removal of the rule")


@pytest.mark.long
def test_the_proxys_user_can_use_a_foreign_address_only_for_published_ports(shared: Instance) -> None:
    shared.deploy(deployment("mail", smtp=server(endpoints=ports(expose="public")), db=server()))
    user = Path(f"/proc/{shared.space.pid}/root/proc/{shared.json('proxy', 'status')['worker']['pid']}/status")
    uid = user.read_text().partition("Uid:")[2].split()[0]
    as_worker = ("setpriv", f"--reuid={uid}", "--inh-caps=+net_raw", "--ambient-caps=+net_raw")

    def send_to(name: str) -> str:
        words = (OUTSIDE, shared.replicas(name)[0]["address4"], str(PUBLIC_DSCP << 2))
        return shared.inside(*as_worker, "/usr/bin/python3", "-c", FROM_FOREIGN_ADDRESS, *words).strip()

    with neighbour(shared, "wan"):
        assert send_to("mail/smtp") == OUTSIDE
        assert send_to("mail/db") == "PermissionError"


@pytest.mark.long
def test_the_proxy_header_names_the_declared_port(shared: Instance) -> None:
    code = "import socket\ns = socket.create_server(('', 7000))\nwhile 1:\n"
    code += " c = s.accept()[0]; c.send(c.recv(200)); c.close()"
    endpoints = [{"name": "tcp", "protocol": "tcp", "port": 7000, "proxy_protocol": "out_v1"}]
    shared.deploy(deployment("lab", back=server(command=program(code), endpoints=endpoints, stop={"grace": "1s"})))
    address = virtual_address(shared, "lab/back")
    with shared.space.connect(address, 7000) as connection:
        words = connection.recv(200).decode().split()
    assert (words[3], words[5]) == (address, "7000")


@pytest.mark.long
def test_direct_connections_survive_the_proxy_and_the_control_process(node: Instance) -> None:
    node.deploy(deployment("shop", db=server(), app=client("open:db:7000", "new:db:7000")))
    counts = Counts(node, "shop/app")
    os.kill(node.json("proxy", "status")["worker"]["pid"], signal.SIGKILL)
    assert counts.failures() == {}
    node.kill_server()
    assert counts.failures() == {}
    node.start()
    node.zlayer("proxy", "upgrade")
    assert counts.failures() == {}
    node.inside("nft", "flush ruleset")
    counts.failures()  # waits until connections work again


@pytest.mark.long
def test_a_rolling_update_waits_for_direct_connections(shared: Instance) -> None:
    node, app = shared, client("open:db:7000", "new:db:7000")
    node.deploy(deployment("shop", db=server(stop={"drain": "6s"}), app=app))
    counts = Counts(node, "shop/app")
    update = deployment("shop", db=server(env={"VERSION": "2"}, stop={"drain": "6s"}), app=app)
    with node.spawn("deploy", str(node.spec_file(update))) as deploy:
        counts.wait_to_see("new:db:7000", f"{counts.address} 2")
        assert counts.failures() == {}
        assert deploy.wait(timeout=120) == 0
    counts.wait_to_see("open:db:7000", f"{counts.address} 2")
    assert "open requests did not finish within 6 s" in node.zlayer("events", "shop").stdout
    assert counts.failures().keys() == {"open:db:7000"}


@pytest.mark.long
def test_requests_and_connections_wait_while_services_with_volumes_are_replaced(shared: Instance) -> None:
    def spec(version: str) -> str:
        env = {"VERSION": version, "START_S": "2"}
        db = server(env=env, volumes=[{"name": "db", "target": "/data"}])
        web = service(env=env, volumes=[{"name": "web", "target": "/data"}], endpoints=endpoint(expose="internal"))
        web["command"] = program("import runpy, time; time.sleep(2); runpy.run_path('/app/echo.py', None, '__main__')")
        web["health"] = {"interval": "200ms", "start_grace": "30s", "check": {"type": "tcp", "port": 8080}}
        return deployment("shop", db=db, web=web, app=client("new:db:7000", "http:web:8080"))

    shared.deploy(spec("1"))
    counts = Counts(shared, "shop/app")
    shared.deploy(spec("2"))
    counts.wait_to_see("new:db:7000", f"{counts.address} 2")
    shared.zlayer("restart", "shop/db")
    assert counts.failures() == {}
    shared.zlayer("proxy", "pause", "shop/db")
    shared.wait(lambda: shared.metric("zlayer_proxy_held_requests") == 1, "a waiting connection")
    shared.zlayer("proxy", "resume", "shop/db")
    assert counts.failures() == {}
    address = virtual_address(shared, "shop/db")
    shared.zlayer("stop", "shop/db")
    with pytest.raises(ConnectionError), shared.space.connect(address, 7000) as connection:
        ask_line(connection)


@pytest.mark.long
def test_services_that_are_healthy_only_together_start_and_are_updated(shared: Instance) -> None:
    def member(peer: str, version: str) -> dict[str, object]:
        code = f"import socket; c = socket.create_connection(('{peer}', 7000), 1); c.send(b'?\\n'); assert c.recv(9)"
        check = {"type": "command", "command": ["/usr/bin/python3", "-c", code]}
        health = {"interval": "1s", "timeout": "20s", "start_grace": "10m", "check": check}
        return server(
            env={"VERSION": version}, health=health, update={"strategy": "recreate", "min_healthy_time": "0s"}
        )

    for version in ("1", "2"):
        shared.deploy(deployment("ring", a=member("b", version), b=member("a", version)))


@pytest.mark.long
def test_containers_reach_only_the_published_ports_of_dockers_networks(node: Instance) -> None:
    node.deploy(deployment("lab", app=IDLE))
    published = f"type nat hook prerouting priority -100; tcp dport 17000 dnat to {OUTSIDE}:7000;"
    node.inside("nft", f"table ip docker {{ chain in {{ {published} }}; }}")
    node.inside("sh", "-c", "iptables-nft -N DOCKER && iptables-nft -A FORWARD -o named -j DOCKER")
    for link, is_open in (("docker0", False), ("br-0123456789ab", False), ("named", False), ("br-lan", True)):
        with neighbour(node, link) as other, other.socket() as listener:
            listener.bind(("", 7000))
            listener.listen()  # nothing is answered, so a connection ends with the client's timeout
            node.stop_server()
            node.start()  # finds the link
            code = "import socket, sys; print(socket.socket().connect_ex((sys.argv[1], int(sys.argv[2]))))"
            argv = (
                "exec",
                "lab/app",
                "--",
                "/usr/bin/python3",
                "-c",
                f"import socket; socket.setdefaulttimeout(1); {code}",
            )
            assert (node.zlayer(*argv, OUTSIDE, "7000").stdout == "0\n") == is_open, link
            assert node.zlayer(*argv, NODE, "17000").stdout == "0\n"


@pytest.mark.long
def test_a_container_has_the_address_range_as_a_local_network(shared: Instance) -> None:
    """VPN clients such as gluetun admit only networks that a route without a gateway leads to."""
    shared.deploy(deployment("lab", vpn=IDLE))
    pid = str(shared.replicas("lab/vpn")[0]["pid"])
    routes = shared.inside("nsenter", "-t", pid, "-n", "ip", "-4", "route").splitlines()
    assert [line.split()[0] for line in routes if " via " not in line] == ["10.200.0.0/16", "192.0.0.8/31"]


@pytest.mark.long
def test_a_service_behind_a_vpn_answers_public_clients_and_follows_its_restart(instance: Instance) -> None:
    node = instance
    node.extra = ["--allow-capability", "NET_ADMIN"]
    node.start()
    vpn = service(endpoints=[], capabilities={"add": ["NET_ADMIN"]})
    app = server(network={"share": "vpn"}, endpoints=ports(expose="public"))
    del app["scale"]
    node.deploy(deployment("home", vpn=vpn, app=app, user=client("new:app:7000")))
    pid = str(node.replicas("home/vpn")[0]["pid"])
    node.inside("nsenter", "-t", pid, "-n", "sh", "-ec", AS_WG_QUICK)
    with neighbour(node, "wan") as outside:
        assert [seen_from(outside, NODE, 7000, kind) for kind in ("tcp", "udp")] == [UNTRUSTED_ADDRESS] * 2
    counts, before = Counts(node, "home/user"), ready_addresses(node, "home/app")
    node.zlayer("restart", "home/vpn")
    node.wait(lambda: ready_addresses(node, "home/app") not in ([], before), "the new network", 60)
    assert counts.failures() == {}


@pytest.mark.long
def test_a_new_replica_is_found_by_its_number_before_it_is_healthy(shared: Instance) -> None:
    code = "import socket; socket.create_connection((socket.gethostname().split('-')[-1] + '.member', 7000), 5)"
    health = {
        "interval": "1s",
        "timeout": "20s",
        "check": {"type": "command", "command": ["/usr/bin/python3", "-c", code]},
    }
    shared.deploy(deployment("grow", member=server(health=health | {"start_grace": "10m"})))
    shared.zlayer("scale", "grow/member", "2")
    shared.wait(lambda: len(ready_addresses(shared, "grow/member")) == 2, "the second replica", 60)
