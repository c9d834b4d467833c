"""The README's commands lead to HTTPS in one attempt on a server whose iptables admit only ssh, and a boot keeps that.

The server is the Debian of `readme.py`. As in Oracle Cloud's images of Ubuntu, netfilter-persistent loads the rules,
and the user is `ubuntu`.
"""

from functools import partial

from rig.node.firewalls import ONLY_SSH_BY_IPTABLES

from machines.build_cache import cached_folder
from machines.by_ssh import write_app
from machines.machine import NET, identity
from machines.readme import (
    HOST,
    PATIENT_CURL,
    PUBLIC_PORTS,
    READY,
    change_disk,
    compiled_disk,
    installed_client,
    read_commands,
    surroundings,
)
from machines.server_pair import ServerPair
from machines.shop import WAIT
from machines.steps import step, until

# Port 2222 is that of `Server.run`.
RULES = ONLY_SSH_BY_IPTABLES.replace("-A INPUT -j", "-A INPUT -p tcp --dport 2222 -j ACCEPT\n-A INPUT -j")
# The package would otherwise save the rules of the machine that prepares the disk. Without an address for the second
# network card, a boot would wait for one. It is private, so that the server is behind NAT.
CLOSE = f"""for version in 4 6; do echo iptables-persistent iptables-persistent/autosave_v$version boolean false; done |
    debconf-set-selections
apt-get install -qy --no-install-recommends sudo iptables-persistent
useradd -m -p '*' -s /bin/bash ubuntu
echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ubuntu
: >/etc/iptables/rules.v6
cat >/etc/iptables/rules.v4 <<'END'
{RULES}END
{identity(1).replace(NET, "172.31.5")}"""
AUTHORIZE = "install -D -m 644 /root/.ssh/authorized_keys /home/ubuntu/.ssh/authorized_keys"
OWN_ADDRESS = "10.0.2.15"
LOOK_UP = f"zlayer exec shop/web -- /bin/busybox nslookup -type=a {HOST}"
ANSWERS = ("y", "n", "")  # open the firewall; no messages; no backups


def follow_readme_behind_iptables(servers: ServerPair) -> None:
    """Type the README's commands at a terminal, and request the site before and after a boot."""
    _, add, ship = read_commands()
    server = servers.server
    with installed_client(servers) as terminal:
        compiled = compiled_disk(servers, terminal.home)
        with step("the disk gets the rules"):
            make = partial(change_disk, compiled, CLOSE, terminal.home)
            disk = cached_folder(servers.cache, f"oracle-{servers.release}", (compiled.name, CLOSE), make)
        write_app(terminal.home)
        (terminal.home / "registry").mkdir()
        with surroundings(terminal, server, disk):
            with step("machine add offers to open the firewall, and succeeds"):
                server.run(f"{AUTHORIZE} && iptables -S INPUT | grep REJECT")
                text = terminal.type(add.replace("root@", "ubuntu@"), ANSWERS)
                assert text.index("netfilter-persistent save") < text.index("installing")
                assert (READY in text, "warning" in text) == (True, False)
            with step("ship, and the site answers by HTTPS"):
                assert f"https://{HOST}/" in terminal.type(ship)
                assert terminal.type(PATIENT_CURL).endswith("hello")
            with step("named like its site, the server gives containers its own address"):
                server.run(f"echo 127.0.1.1 {HOST} >>/etc/hosts")
                until(lambda: OWN_ADDRESS in server.run(LOOK_UP), "the container gets the address", server)
                assert "127.0.1.1" in server.run(f"resolvectl query {HOST}")
            with step("the server boots again"):
                server.power_off()
                server.start_in_own_network(PUBLIC_PORTS)
                server.wait_for_boot()
            with step("the site answers, and other ports are still closed"):
                assert terminal.type(PATIENT_CURL).endswith("hello")
                server.run(WAIT)
                server.run("zlayer doctor && iptables -S INPUT | grep REJECT")
