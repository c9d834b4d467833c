"""Patroni on two of three machines, with etcd and haproxy on each: default timers, and `synchronous_mode`."""

import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from histories.failover.real import set_link
from rig.block_disk import BlockDisk
from rig.data.postgres import BINARIES
from rig.data.row_client import CONNECT_S, TABLE, Ack, GrowingPool, RowClient
from rig.namespaces import Namespaces, need

REQUIREMENT = "patroni[etcd3,psycopg2-binary]==4.1.*"
SETTLE_S = 300.0
REWIND_S = 30.0
SNAPSHOT_AGE_S = 20.0  # as in the histories
# The checks have haproxy's default timers
HAPROXY = """\
global
  maxconn 100
listen primary
  mode tcp
  bind 127.0.0.1:5000
  timeout connect 4s
  timeout check 5s
  timeout client 30m
  timeout server 30m
  option httpchk
  default-server check port 8008 on-marked-down shutdown-sessions
  server one 198.51.100.1:5432
  server two 198.51.100.2:5432
"""


class _Machine:
    def __init__(self, number: int, lan: Namespaces, space: Namespaces, folder: Path) -> None:
        self.name, self.address, self.space = f"node-{number}", f"198.51.100.{number}", space
        self.processes: list[subprocess.Popen[bytes]] = []
        self.data = folder / self.name
        self.data.mkdir()
        self.disk = BlockDisk(space, self.data.with_suffix(".disk"), self.data)
        link = f"ip link add lan0 type veth peer name port{number} netns {lan.pid}"
        _run(space, "sh", "-ec", f"{link}; ip addr add {self.address}/24 dev lan0; ip link set lan0 up")
        _run(lan, "ip", "link", "set", f"port{number}", "master", "lan", "up")

    def connect(self) -> tuple[socket.socket, Callable[[], bool]]:
        return self.space.connect("127.0.0.1", 5000, timeout_s=CONNECT_S), lambda: True

    def send_signal(self, number: signal.Signals) -> None:
        for pid in self.space.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def power_off(self) -> None:
        while self.space.processes():
            self.send_signal(signal.SIGKILL)
            while self.processes:
                self.processes.pop().wait()


class Patroni:
    """A contestant."""

    name = "patroni"

    def __init__(self, stack: contextlib.ExitStack, folder: Path) -> None:
        self.acks: list[Ack] = []
        self.pools: dict[str, GrowingPool] = {}
        self._folder = folder
        self._cuts: list[tuple[_Machine, _Machine]] = []
        self._may_have_diverged = False
        shutil.chown(folder, "postgres")
        subprocess.run([sys.executable, "-m", "venv", str(folder / "venv")], check=True, timeout=300)
        subprocess.run([folder / "venv/bin/pip", "install", "-q", REQUIREMENT], check=True, timeout=600)
        (folder / "haproxy.cfg").write_text(HAPROXY)
        lan, *spaces = (stack.enter_context(contextlib.closing(Namespaces())) for _ in range(4))
        _run(lan, "ip", "link", "add", "lan", "up", "type", "bridge")
        machines = [_Machine(number, lan, space, folder) for number, space in enumerate(spaces, 1)]
        self._machines = {machine.name: machine for machine in machines}
        for machine in machines:
            stack.enter_context(machine.disk)
            _run(machine.space, "chown", "postgres", str(machine.data))
        self.settle()
        self._sql(TABLE)
        rows = itertools.count(1)
        for name, machine in self._machines.items():
            stack.enter_context(RowClient(name, machine.connect, rows, self.acks))
            self.pools[name] = stack.enter_context(GrowingPool(name, machine.connect, rows, self.acks, 0))

    def settle(self) -> dict[str, str]:
        """End the faults, wait for a synchronous standby, and return the machines by their roles."""
        self._repair()
        deadline = time.monotonic() + SETTLE_S
        while time.monotonic() < deadline:
            with contextlib.suppress(subprocess.SubprocessError, KeyError):
                roles = {one["role"]: one["name"] for one in json.loads(self._call("cluster"))["members"]}
                if self._sql("select sync_state from pg_stat_replication") == "sync\n":
                    self._may_have_diverged = False
                    return {"primary": roles["leader"], "standby": roles["sync_standby"]}
                if self._may_have_diverged and time.monotonic() > deadline - SETTLE_S + REWIND_S:
                    # Patroni leaves a standby that is ahead of its primary to the operator
                    (other,) = {"node-1", "node-2"} - {roles["leader"]}
                    self._call("reinitialize", "-d", '{"force": true}', name=other)
                    self._may_have_diverged = False
            time.sleep(2)
        raise TimeoutError(f"Patroni has no synchronous standby: {(self._folder / 'log').read_text()[-3000:]}")

    def cause(self, action: str, name: str) -> None:
        """Do what the action of this name does to zlayer."""
        machine = self._machines[name]
        if action == "drain":
            self._call("switchover", "-d", json.dumps({"leader": name}))
        elif action == "hang_disk":
            machine.disk.hang()
        elif action == "boot_site_snapshot":
            self._boot_site_snapshot(machine)
        else:
            self._cuts = [(machine, other) for other in self._machines.values() if other is not machine]
            for pair in self._cuts:
                set_link(*pair, is_cut=True)
            if action == "power_off":
                machine.power_off()

    def read_rows(self) -> set[int]:
        """Return the primary's rows."""
        return set(map(int, self._sql("select n from written").split()))

    def _repair(self) -> None:
        while self._cuts:
            set_link(*self._cuts.pop(), is_cut=False)
        for machine in self._machines.values():
            machine.disk.thaw()
            if not machine.processes:
                self._start(machine)

    def _boot_site_snapshot(self, machine: _Machine) -> None:
        folders = (str(machine.data), str(self._folder / "snapshot"))
        machine.send_signal(signal.SIGSTOP)
        _run(machine.space, "sh", "-ec", 'rm -rf "$1"; cp -a "$0" "$1"', *folders)
        machine.send_signal(signal.SIGCONT)
        time.sleep(SNAPSHOT_AGE_S)
        for one in self._machines.values():
            one.send_signal(signal.SIGSTOP)
        for one in self._machines.values():
            one.power_off()
        _run(machine.space, "sh", "-ec", 'find "$0" -mindepth 1 -delete; cp -a "$1"/. "$0"', *folders)
        self._may_have_diverged = True
        self._repair()

    def _sql(self, text: str) -> str:
        login = "host=127.0.0.1 port=5000 user=postgres"
        return _run(self._machines["node-3"].space, str(BINARIES / "psql"), login, "-XqAtc", text)

    def _call(self, path: str, *more: str, name: str = "node-1") -> str:
        url = f"http://{self._machines[name].address}:8008/{path}"
        return _run(self._machines["node-3"].space, need("curl", "curl"), "-sf", "--noproxy", "*", url, *more)

    def _start(self, machine: _Machine) -> None:
        own, address, machines = machine.data, machine.address, self._machines.values()
        users = {"superuser": {"username": "postgres"}, "replication": {"username": "copy"}}
        settings = {
            "scope": "shop",
            "name": machine.name,
            "etcd3": {"hosts": [f"{one.address}:2379" for one in machines]},
            "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}},
            "postgresql": {
                "listen": f"{address}:5432",
                "connect_address": f"{address}:5432",
                "data_dir": str(own / "db"),
                "bin_dir": str(BINARIES),
                "pgpass": f"{own}.pass",
                "authentication": users,
                "parameters": {"unix_socket_directories": ""},
                "pg_hba": ["host all all all trust", "host replication all all trust"],
                "remove_data_directory_on_rewind_failure": True,
            },
        }
        own.with_suffix(".yml").write_text(json.dumps(settings))
        etcd = [need("etcd", "etcd-server"), f"--name={machine.name}", f"--data-dir={own}/etcd"]
        etcd += [f"--{option}-client-urls=http://{address}:2379" for option in ("listen", "advertise")]
        etcd += [f"--{option}-peer-urls=http://{address}:2380" for option in ("listen", "initial-advertise")]
        etcd += ["--initial-cluster=" + ",".join(f"{one.name}=http://{one.address}:2380" for one in machines)]
        programs = [etcd, [need("haproxy", "haproxy"), "-f", str(self._folder / "haproxy.cfg")]]
        programs += [[str(self._folder / "venv/bin/patroni"), f"{own}.yml"]] * (machine.name != "node-3")
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        with (self._folder / "log").open("ab") as log:
            env = {"PATH": os.defpath, "HOME": str(self._folder)}
            start = partial(subprocess.Popen, stdout=log, stderr=log, env=env, start_new_session=True)
            machine.processes = [start(machine.space.enter([*user, *argv])) for argv in programs]


def _run(space: Namespaces, *argv: str) -> str:
    return subprocess.run(space.enter(argv), capture_output=True, text=True, check=True, timeout=60).stdout
