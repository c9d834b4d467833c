"""The parts of `make test-server` in their order. Each prepares what it needs, so that it can run alone."""

from collections.abc import Callable

from machines.builder import build_on_server
from machines.by_ssh import add_by_ssh
from machines.disks import OLDEST
from machines.hardened import follow_readme_on_hardened_server
from machines.machine import Server, identity
from machines.oracle import follow_readme_behind_iptables
from machines.other_software import change_to_containerd, run_with_docker, run_with_ufw, use_small_mtu
from machines.readme import follow_readme
from machines.releases import ROOT
from machines.server_pair import ServerPair
from machines.shop import DEPLOY, WAIT, ask, enable, is_ready, replicas, requesting
from machines.steps import step, until

OLD_ENABLE = "zlayer setup --unit >/etc/systemd/system/zlayer.service\nsystemctl enable --now zlayer"
# Lists what zlayer could leave behind on a machine besides its files: equal before and after.
REMAINS = """nft list tables; ip -br link | cut -d' ' -f1; ip rule; ip route; ip -6 route; findmnt -rno TARGET
cat /sys/kernel/security/apparmor/profiles
ls -d /sys/fs/cgroup/*/ /var/lib/* /var/log/* /run/* /tmp/*
ps -eo comm= | grep -E 'zlayer|conmon|crun|httpd' || true"""
PYTHON = "$(dirname $(readlink /usr/local/bin/zlayer))/python3"
KEEPER = "pgrep -f 'zlayer-dataplane [k]eeper'"


def check_kernel_wireguard(servers: ServerPair) -> None:
    server = servers.without_node()
    with step("the kernel's WireGuard keeps the contract"):
        contract = (ROOT / "tests" / "rig" / "node" / "wireguard_contract.py").read_text()
        server.run(f"cat >contract.py <<'END'\n{contract}END\n{PYTHON} contract.py && rm contract.py")


def load_bbr(servers: ServerPair) -> None:
    server = servers.with_shop()
    with step("the public port has loaded the module of BBR, and the machine's default stays"):
        assert server.run("grep -c '^tcp_bbr ' /proc/modules").strip() == "1"
        assert server.run("cat /proc/sys/net/ipv4/tcp_congestion_control").strip() == "cubic"
    with step("a connection that stays in use switches to BBR"):
        visit = "curl -sf --rate 20/s -o /dev/null 'http://127.0.0.1/?[1-400]'"
        look = "until ss -Htin 'sport = :80' | grep -qw bbr; do sleep 0.2; done"
        server.run(f'{visit} >/dev/null 2>&1 & timeout 60 sh -c "{look}"')


def use_and_uninstall(servers: ServerPair) -> None:
    server = servers.without_node()
    with step("doctor is content"):
        server.run("zlayer doctor")
        before = server.run(REMAINS)
    servers.deploy()
    with step("a request from outside, and a look"):
        server.get()
        server.run("zlayer status")
    with step("containers have their AppArmor profile, and end their own processes"):
        labels = server.run("zlayer exec shop/web -- sh -ec 'sleep 99 & kill $!; cat /proc/1/attr/current'")
        assert "zlayer-default (" in labels, labels
        denied = server.run("journalctl -k --no-pager | grep -F 'apparmor=\"DENIED\"' || true")
        assert not denied, denied
    with step("the table of connections is large enough for the proxy"):
        assert int(server.run("cat /proc/sys/net/netfilter/nf_conntrack_max")) >= 262144
    with step("systemd restarts a control process that stands still, and the site answers meanwhile"):
        main = "systemctl show -p MainPID --value zlayer"
        stopped = server.run(main).strip()
        server.run(f"kill -STOP {stopped}")
        server.get()
        server.run(f'while [ "$({main})" = {stopped} ]; do sleep 5; done\n{WAIT}')
        server.get()
    with step("uninstall leaves nothing"):
        words = (
            "systemctl disable --now zlayer; zlayer uninstall --yes && rm /etc/systemd/system/zlayer.service shop.yaml"
        )
        server.run(words)
        servers.has_shop = False
        after = server.run(REMAINS)
        assert after == before, "\n".join(sorted(set(before.splitlines()) ^ set(after.splitlines())))


def upgrade(servers: ServerPair) -> None:
    server = servers.without_node()
    with step("the oldest release installed, and deployed with it"):
        server.run(f"ln -sfn {OLDEST}/bin/zlayer /usr/local/bin/zlayer\n{OLD_ENABLE}\n{WAIT}")
        server.run(DEPLOY)
        known, proxy = replicas(server), server.run(KEEPER)
    with step("upgraded by install.sh: containers and proxy live on"), requesting(server):
        enable(server)
        server.get()
        until(lambda: is_ready(server), "every replica is ready", server)
        assert [one["pid"] for one in replicas(server)] == [one["pid"] for one in known]
        assert server.run(KEEPER) == proxy
    servers.has_shop = True


def lose_power(servers: ServerPair) -> None:
    server = servers.with_shop()
    with step("power off: containers end by their own rules"), server.hang():
        server.power_off()
        assert "Sending SIGKILL" not in server.console(), "systemd had to kill what was left"
    _boot(server)
    with step("all is back at once"):
        assert _lived(server) == ["start", "INT", "end", "start"]
    with step("power cut"):
        server.run("zlayer exec shop/ledger -- sh -c 'echo paid >>/data/log; sync /data/log'")
        server.cut()
    _boot(server)
    with step("all is back, and no data is lost"):
        assert _lived(server) == ["start", "INT", "end", "start", "paid", "start"]


def _boot(server: Server) -> None:
    with step("booted again, the node with it"):
        server.start()
        server.wait_for_boot()


def _lived(server: Server) -> list[str]:
    """Wait until all replicas are ready, and return the log that the ledger wrote to its volume."""
    until(lambda: is_ready(server), "every replica is ready", server)
    server.get()
    assert [one["restarts"] for one in replicas(server)] == [0, 0, 0], "the machine's end was charged to the services"
    return server.run("zlayer exec shop/ledger -- cat /data/log").split()


def join(servers: ServerPair) -> None:
    """A second machine, installed like the first one, joins as described in docs/cluster.md."""
    server, worker = servers.with_shop(), servers.worker
    with step("a second server boots"):
        worker.copy(servers.installed)
        own = f"rm -r /root/images /etc/machine-id\nsystemd-machine-id-setup\n{identity(2)}"
        worker.run_off(own, worker.folder)
        worker.start()
        worker.wait_for_boot()
    with step("it joins, and runs replicas"):
        output = server.run("zlayer token create")
        token = next(word for word in output.split() if word.startswith("zlj"))
        worker.run(f"sh install.sh --no-start && zlayer join {token}")
        until(
            lambda: [one["state"] for one in ask(server, "/nodes")[0]] == ["ready", "ready"],
            "both nodes are ready",
            server,
        )
        server.run("zlayer scale shop/web 4")  # the new replicas start on the node with the fewest
        nodes = {one["node"] for one in replicas(server)}
        assert len(nodes) == 2, nodes
    with step("each serves the replicas of both, through the kernel's WireGuard"):
        for one in (server, worker):
            assert one.run("ip -br link show type wireguard").startswith("zlm")
            until(lambda one=one: "web" in one.get(), "it serves", one)
        server.run("zlayer exec shop/ledger -- wget -qO- http://web:8080/")


PARTS: dict[str, Callable[[ServerPair], None]] = {
    "wireguard": check_kernel_wireguard,
    "uninstall": use_and_uninstall,
    "upgrade": upgrade,
    "power": lose_power,
    "bbr": load_bbr,
    "ufw": run_with_ufw,
    "docker": run_with_docker,
    "mtu": use_small_mtu,
    "containerd": change_to_containerd,
    "join": join,
    "ssh": add_by_ssh,
    "readme": follow_readme,
    "hardened": follow_readme_on_hardened_server,
    "oracle": follow_readme_behind_iptables,
    "builder": build_on_server,
}
