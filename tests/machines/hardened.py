"""The README's commands, and those that they print, lead to HTTPS on a server that is hardened as guides advise.

The server is the Debian of `readme.py`. It has a profile for crun like Ubuntu's, but not Ubuntu's kernel. QEMU's
network is the NAT: the server knows only 10.0.2.15.
"""

import json
import re
from functools import partial

from machines.build_cache import cached_folder
from machines.by_ssh import write_app
from machines.readme import (
    ADDRESS,
    HOST,
    LAPTOP,
    PATIENT_CURL,
    READY,
    change_disk,
    compiled_disk,
    installed_client,
    read_commands,
    surroundings,
)
from machines.server_pair import ServerPair
from machines.steps import step

HARDEN = f"""apt-get install -qy --no-install-recommends sudo ufw
useradd -m -p '*' -s /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
printf '%s\\n' 'PermitRootLogin no' 'AllowTcpForwarding no' 'AllowAgentForwarding no' 'MaxAuthTries 2' \\
    'AllowUsers admin' >/etc/ssh/sshd_config.d/hardening.conf
printf '[Route]\\nDestination=10.0.0.0/8\\nGateway={LAPTOP}\\nGatewayOnLink=yes\\n' >>/etc/systemd/network/lan.network
[ -e /etc/apparmor.d/crun ] || echo 'profile crun /usr/bin/crun flags=(unconfined) {{}}' >/etc/apparmor.d/crun"""
# Port 2222 is that of `Server.run`.
CLOSE = """set -e
install -D -m 644 /root/.ssh/authorized_keys /home/admin/.ssh/authorized_keys
ufw allow OpenSSH; ufw allow 2222/tcp; ufw --force enable
ip route | grep '^10.0.0.0/8 '
grep '^crun ' /sys/kernel/security/apparmor/profiles
sshd -T | grep -x 'allowtcpforwarding no'"""


def follow_readme_on_hardened_server(servers: ServerPair) -> None:
    """Type the README's commands as a user with sudo, and request the site."""
    _, add, ship = read_commands()
    add = add.replace("root@", "admin@")
    with installed_client(servers) as terminal:
        compiled = compiled_disk(servers, terminal.home)
        with step("the disk is hardened"):
            make = partial(change_disk, compiled, HARDEN, terminal.home)
            disk = cached_folder(servers.cache, f"hardened-{servers.release}", (compiled.name, HARDEN), make)
        write_app(terminal.home)
        (terminal.home / "registry").mkdir()
        with surroundings(terminal, servers.server, disk):
            with step("ufw admits only ssh"):
                servers.server.run(CLOSE)
            with step("machine add names the closed ports, and the command"):
                text = terminal.type(add)
                assert f"visitors do not reach port 80 and 443 at {ADDRESS}" in text
                [command] = re.findall(r"^  try: (.*)$", text, re.MULTILINE)
                assert command == f"ssh admin@{ADDRESS} sudo ufw allow 80,443/tcp"
            with step("after that command, machine add stores the public address"):
                terminal.type(command)
                text = terminal.type(add)
                assert (READY in text, "warning" in text) == (True, False)
                node = json.loads(terminal.type("zlayer get node -o json"))
                assert (node["public_host"], node["runtime"]) == (ADDRESS, "oci (runc)")
            with step("ship"):
                assert f"https://{HOST}/" in terminal.type(ship)
            with step("the site answers by HTTPS"):
                assert terminal.type(PATIENT_CURL).endswith("hello")
