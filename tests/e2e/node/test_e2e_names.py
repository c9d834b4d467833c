"""Name resolution in containers: resolv.conf, the DNS service behind it, and the machine's resolvers behind that."""

import contextlib
import re
import subprocess
import time
from collections.abc import Iterator

import pytest
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = pytest.mark.root

DNS = "10.200.240.0"
HERE = endpoint(expose="internal")


@pytest.fixture(scope="module")
def deployed_node(module_node: Instance) -> Instance:
    """Two deployments; `blog/web` is reachable from the whole cluster."""
    module_node.deploy(deployment("shop", web=service(replicas=2, endpoints=HERE), db=service(endpoints=HERE)))
    module_node.deploy(deployment("blog", web=service(endpoints=endpoint(expose="cluster"))))
    return module_node


def look(node: Instance, name: str, *, by: str = "shop/db") -> set[str]:
    """Return the IPv4 addresses that busybox's nslookup finds in a container; it does not read the hosts file."""
    done = node.zlayer("exec", by, "--", "nslookup", "-type=a", name, check=False)
    found = (done.stdout + done.stderr).partition("\n\n")[2]  # the first block is the DNS server's own address
    return set(re.findall(r"Address: (\d+\.\d+\.\d+\.\d+)", found))


def addresses(node: Instance, name: str) -> set[str]:
    return {one["address4"] for one in node.replicas(name) if one["is_ready"]}


@contextlib.contextmanager
def machine_resolver(node: Instance, address: str, answer: str, *options: str) -> Iterator[None]:
    """Run dnsmasq in the node's network, as a resolver of the machine that knows one name."""
    argv = ["dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root"]
    argv += ["--bind-interfaces", f"--listen-address={address}", f"--host-record=www.example,{answer}", "--pid-file="]
    child = subprocess.Popen(node.space.enter([*argv, *options]))
    try:
        yield
    finally:
        child.terminate()
        child.wait(10)


def test_every_service_and_replica_has_a_name(deployed_node: Instance) -> None:
    shown = deployed_node.zlayer("exec", "shop/db", "--", "cat", "/etc/resolv.conf").stdout
    assert shown.splitlines() == ["search shop.zlayer.internal", f"nameserver {DNS}"]
    web = addresses(deployed_node, "shop/web")
    assert len(web) == 2
    assert look(deployed_node, "all.web") == look(deployed_node, "all.web.shop.zlayer.internal") == web
    assert look(deployed_node, "1.web") | look(deployed_node, "2.web") == web
    assert look(deployed_node, "web.blog.zlayer.internal") == look(deployed_node, "web", by="blog/web") != set()
    assert look(deployed_node, "all.web.blog.zlayer.internal") == set()
    assert look(deployed_node, "web.shop.zlayer.internal", by="blog/web") == set()


@pytest.mark.long
def test_a_service_of_another_deployment_can_have_a_short_name(deployed_node: Instance) -> None:
    hosts = ["shared-web:web.blog", "closed:db.shop"]
    done = deployed_node.deploy(deployment("other", app=service("web:v1", endpoints=HERE, extra_hosts=hosts)))
    assert "closed is unknown until shop has a service db with `expose: cluster` at an endpoint" in done.stderr
    ask = ("exec", "other/app", "--", "wget", "-q", "-O", "-")
    assert deployed_node.zlayer(*ask, "http://shared-web:8080/").stdout
    assert "bad address" in deployed_node.zlayer(*ask, "http://closed:8080/", check=False).stderr
    deployed_node.zlayer("down", "other", "--yes")


def test_names_are_up_to_date_when_a_command_returns(deployed_node: Instance) -> None:
    deployed_node.zlayer("scale", "shop/web", "3")
    assert look(deployed_node, "all.web") == addresses(deployed_node, "shop/web")
    assert len(look(deployed_node, "all.web")) == 3
    deployed_node.zlayer("scale", "shop/web", "1")
    assert len(look(deployed_node, "all.web")) == 1
    deployed_node.zlayer("scale", "shop/web", "2")


def test_the_machines_resolvers_answer_other_names_and_may_change(deployed_node: Instance) -> None:
    """One of the machine's resolvers listens only on loopback, which containers cannot reach."""
    file = deployed_node.base / "resolv.conf"
    file.write_text("nameserver 127.0.0.1\n")
    deployed_node.inside("mount", "--bind", str(file), "/etc/resolv.conf")
    with (
        machine_resolver(deployed_node, "127.0.0.1", "192.0.2.80"),
        machine_resolver(deployed_node, "127.0.0.2", "192.0.2.81"),
    ):
        deployed_node.wait(
            lambda: look(deployed_node, "www.example") == {"192.0.2.80"}, "the machine's resolver to be asked"
        )
        file.write_text("\ufeffnameserver 127.0.0.2\r\n")
        deployed_node.wait(
            lambda: look(deployed_node, "www.example") == {"192.0.2.81"}, "the other resolver to be asked"
        )
    deployed_node.inside("umount", "/etc/resolv.conf")


def test_an_app_reaches_its_own_url_on_a_server_that_is_named_like_it(deployed_node: Instance) -> None:
    """Like systemd-resolved, dnsmasq answers from /etc/hosts."""
    node, site = deployed_node, "own.example"
    hosts, resolvers = node.base / "hosts", node.base / "resolv.conf"
    hosts.write_text(f"127.0.0.1 localhost ads.example\n127.0.1.1 {site} own\n::1 {site}\n")
    resolvers.write_text("nameserver 127.0.0.1\n")
    node.inside("sh", "-ec", f"mount --bind {hosts} /etc/hosts; mount --bind {resolvers} /etc/resolv.conf")
    with machine_resolver(node, "127.0.0.1", "192.0.2.80", "--addn-hosts=/etc/hosts", f"--mx-host={site},mail.example"):
        node.deploy(deployment("own", web=service("web:v1", endpoints=endpoint(expose="public", host=site))))
        node.wait(lambda: look(node, site) == {"192.0.2.2"}, "the node's address")
        inside = ("exec", "own/web", "--")
        assert node.zlayer(*inside, "wget", "-qO-", f"http://{site}:8080/version").stdout == "v1\n"
        assert "::1" not in node.zlayer(*inside, "nslookup", "-type=aaaa", site, check=False).stdout
        assert "mail.example" in node.zlayer(*inside, "nslookup", "-type=mx", site).stdout
        assert (look(node, "ads.example"), look(node, "www.example")) == ({"127.0.0.1"}, {"192.0.2.80"})
        node.zlayer("down", "own", "--yes")
        node.wait(lambda: look(node, site) == {"127.0.1.1"}, "the resolver's own answer")
    node.inside("umount", "/etc/hosts", "/etc/resolv.conf")


def test_containers_use_the_machines_search_domains(deployed_node: Instance) -> None:
    """Running containers get them too, because DHCP may set the search domains late."""
    file = deployed_node.base / "resolv.conf"
    file.write_text("nameserver 192.0.2.53\nsearch corp.example\n")
    deployed_node.inside("mount", "--bind", str(file), "/etc/resolv.conf")

    def search() -> str:
        return deployed_node.zlayer("exec", "shop/db", "--", "head", "-n", "1", "/etc/resolv.conf").stdout

    try:
        deployed_node.wait(lambda: search() == "search shop.zlayer.internal corp.example\n", "the machine's domain")
    finally:
        deployed_node.inside("umount", "/etc/resolv.conf")
    deployed_node.wait(lambda: search() == "search shop.zlayer.internal\n", "the former ones")


def test_a_service_without_endpoints_is_reachable_on_any_port(deployed_node: Instance) -> None:
    """The service has its own name and an extra host name, which stay valid when its replica gets another address."""
    app = service(endpoints=[], health={}, extra_hosts=["my_ml:ml"])
    deployed_node.deploy(deployment("photos", app=app, ml=service(endpoints=[], health={})))

    def is_reached(name: str) -> bool:
        script = f"import socket; socket.create_connection(('{name}', 8080), 2)"
        done = deployed_node.zlayer("exec", "photos/app", "--", "/usr/bin/python3", "-c", script, check=False)
        return done.returncode == 0

    for _ in range(2):
        for name in ("ml", "my_ml", "ml.photos.zlayer.internal"):
            deployed_node.wait(lambda name=name: is_reached(name), f"{name} to answer")
        before = addresses(deployed_node, "photos/ml")
        deployed_node.zlayer("restart", "photos/ml")
        assert addresses(deployed_node, "photos/ml") != before
    deployed_node.zlayer("down", "photos")


def test_names_resolve_without_a_control_process(deployed_node: Instance) -> None:
    pid = deployed_node.replicas("shop/db")[0]["pid"]
    ask = ["nsenter", "-t", str(pid), "-n", "dig", f"@{DNS}", "+short", "+tries=1", "all.web.shop.zlayer.internal"]
    web = addresses(deployed_node, "shop/web")
    deployed_node.kill_server()
    try:
        for _ in range(3):
            found = subprocess.run(ask, capture_output=True, text=True, timeout=20, check=True).stdout
            assert set(found.split()) == web
    finally:
        deployed_node.start()
    shown = deployed_node.zlayer("exec", "shop/db", "--", "cat", "/etc/resolv.conf").stdout
    assert f"nameserver {DNS}" in shown


@pytest.mark.long  # checked every 30 s
def test_a_firewall_that_blocks_dns_is_reported_and_bypassed(deployed_node: Instance) -> None:
    """Containers then use the machine's resolvers if they can reach them, and return to the DNS service when the rule
    is gone."""
    file = deployed_node.base / "resolv.conf"
    file.write_text("nameserver 192.0.2.53\n")
    deployed_node.inside("mount", "--bind", str(file), "/etc/resolv.conf")
    wall = "table inet wall { chain input { type filter hook input priority 0; udp dport 53 drop; }; }"
    deployed_node.inside("nft", wall)
    begun = time.monotonic()

    def nameserver() -> str:
        return deployed_node.zlayer("exec", "shop/db", "--", "cat", "/etc/resolv.conf").stdout.split()[-1]

    try:
        deployed_node.wait(lambda: nameserver() == "192.0.2.53", "the machine's name server", 60)
        assert "ufw allow in on zlv+" in deployed_node.zlayer("events").stdout
    finally:
        deployed_node.inside("nft", "delete", "table", "inet", "wall")
    deployed_node.wait(lambda: nameserver() == DNS, "our own again", 60)
    deployed_node.inside("umount", "/etc/resolv.conf")
    print(f"both ways took {time.monotonic() - begun:.0f} s")


def test_entries_that_a_program_adds_to_the_hosts_file_are_kept(deployed_node: Instance) -> None:
    added, first = "192.0.2.9 licence.example", service(endpoints=HERE, user="0")
    deployed_node.deploy(deployment("hall", first=first))
    deployed_node.zlayer("exec", "hall/first", "--", "sh", "-c", f"echo '{added}' >>/etc/hosts")
    same = deployed_node.zlayer("exec", "hall/first", "--", "sh", "-c", "hostname | cmp - /etc/hostname && echo same")
    assert same.stdout == "same\n"
    deployed_node.deploy(deployment("hall", first=first, second=service(endpoints=HERE)))

    def hosts() -> str:
        return deployed_node.zlayer("exec", "hall/first", "--", "cat", "/etc/hosts").stdout

    deployed_node.wait(lambda: "second.hall.zlayer.internal" in hosts(), "the new service in hosts")
    assert added in hosts()
