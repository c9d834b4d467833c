"""Complete nodes of one cluster, each in its own namespaces, on one network; joined by the commands that operators
type."""

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from rig.instance import Instance
from rig.namespaces import Namespaces

BRIDGE = "lan"


HOME = "192.168.1"  # the same in all home networks
ROUTER = f"""ip addr add {HOME}.1/24 dev home && ip link set home up && ip link set wan up &&
echo 1 >/proc/sys/net/ipv4/ip_forward && nft '
table ip home {{
    chain out {{ type nat hook postrouting priority 100; oifname wan masquerade; }}
    chain in {{ type filter hook input priority 0; policy drop; }}
    chain through {{ type filter hook forward priority 0; policy drop; ct state established accept; }}
    chain through {{ iifname home accept; }}
}}'"""


class Machine(Instance):
    """One node of the cluster. `address` is where the other nodes reach it."""

    def __init__(self, number: int, lan: Namespaces, home: Namespaces | None = None) -> None:
        """`home`: the NAT router between this node and the others, which refuses incoming connections."""
        super().__init__()
        self.name = f"node-{number}"
        self.number = number
        self.address = f"198.51.100.{number}" if home is None else f"{HOME}.2"
        self.extra = ["--advertise", self.address]
        port, next_one = (f"port{number}", lan) if home is None else ("home", home)
        _run(
            self.space,
            f"ip link add lan0 type veth peer name {port} netns {next_one.pid} && "
            f"ip addr add {self.address}/24 dev lan0 && ip link set lan0 up",
        )
        if home is not None:
            _run(self.space, f"ip route add 198.51.100.0/24 via {HOME}.1")
            _run(home, f"ip link add wan type veth peer name port{number} netns {lan.pid}")
            _run(home, f"ip addr add 198.51.100.{number}/24 dev wan && {ROUTER}")
        _run(lan, f"ip link set port{number} master {BRIDGE} up")

    def join_with(self, token: str, *words: str) -> None:
        """Run `zlayer join` with the token, then `serve`."""
        argv = ["join", *words, token, "--name", self.name, *self.folders(), "--instance", self.tag]
        output = self.base / "join.log"
        with output.open("wb") as log:
            status = self._in_space(argv, log, warm=True).wait(timeout=60)
        assert status == 0, output.read_text()
        self.start(ready=False)

    def etcd_pid(self) -> int:
        """Return the pid of this server's etcd."""
        return int(Path(f"/proc/{self.space.pid}/root{self.data}/member/etcd.pid").read_text() or 0)

    def end_etcd(self, number: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal to this server's etcd. A running control process starts it again."""
        os.kill(self.etcd_pid(), number)

    def switch_off(self) -> None:
        """Kill the control process and its etcd. The containers and the proxy continue to run."""
        self.kill_server()
        self.end_etcd()

    def unplug(self) -> None:
        """Pull the machine's network cable."""
        _run(self.space, "ip link set lan0 down")

    def cluster_status(self) -> dict[str, Any]:
        """Return what `zlayer cluster status` reports; the command itself exits with 1 while a server is silent."""
        shown = self.zlayer("cluster", "status", "-o", "json", check=False).stdout
        found: dict[str, Any] = json.loads(shown) if shown else {"may_fail": -1, "servers": []}
        return found

    def node_states(self) -> dict[str, str]:
        """Return the state of each node by its name."""
        return {node["name"]: node["state"] for node in self.json("node", "ls")}

    def addresses(self, service: str) -> list[str]:
        """Return the addresses of the service's ready replicas."""
        return [one["address4"] for one in self.replicas(service) if one["is_ready"]]


class Cluster:
    """The machines of one cluster; the first one is a server."""

    def __init__(self, machines: list[Machine]) -> None:
        self.machines = machines
        self.server, *self.workers = machines

    def start(self) -> float:
        """Start the server and let the others join as workers; return the seconds until every node is ready."""
        begun = time.monotonic()
        self.server.start()
        for worker in self.workers:
            worker.join_with(self.token())
        for worker in self.workers:
            worker.wait(worker._is_ready, f"{worker.name} to be ready")
        return time.monotonic() - begun

    def start_servers(self, count: int) -> None:
        """Do the same with the first `count` machines as servers. The workers join through the last server."""
        self.server.start()
        self.server.stop_server()
        begun = self.server.run_on_machine("cluster", "init", "--advertise", self.server.address)
        assert begun.returncode == 0, begun.stderr
        self.server.start()
        servers, workers = self.machines[:count], self.machines[count:]
        for machine in servers[1:]:
            machine.join_with(self.token("--server"), "--server", "--advertise", machine.address)
            machine.wait(machine._is_ready, f"{machine.name} to be ready")
        if count >= 3:  # a new server gets its vote some seconds after it is ready; until then, none may be lost
            self.server.wait(lambda: self.server.cluster_status()["may_fail"] >= 1, "three servers to vote", 60)
        for machine in workers:
            machine.join_with(self.token(by=servers[-1]))
        for machine in workers:
            machine.wait(machine._is_ready, f"{machine.name} to be ready")

    def token(self, *more: str, by: Machine | None = None) -> str:
        """Create a join token on a server."""
        words = (by or self.server).zlayer("token", "create", *more).stdout.split()
        return next(word for word in words if word.startswith("zlj"))


@contextlib.contextmanager
def cluster_of(count: int, *, hidden: Collection[int] = ()) -> Iterator[Cluster]:
    """Create machines on one network without starting them; remove everything that they made afterwards. `hidden`:
    numbers of the machines behind their own NAT routers."""
    lan = Namespaces()
    try:
        _run(lan, f"ip link add {BRIDGE} type bridge && ip link set {BRIDGE} up")
        with contextlib.ExitStack() as running:
            machines: list[Machine] = []
            for number in range(1, count + 1):
                home = running.enter_context(contextlib.closing(Namespaces())) if number in hidden else None
                machines.append(running.enter_context(Machine(number, lan, home)))
            yield Cluster(machines)
    finally:
        lan.close()


def _run(place: Namespaces, script: str) -> None:
    subprocess.run(place.enter(["sh", "-c", script]), check=True)
