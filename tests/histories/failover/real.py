"""A world of real nodes with PostgreSQL. Each client's socket is in the network of an app's container."""

import asyncio
import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import socket
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
from rig.block_disk import BlockDisk, new_boot_id
from rig.cluster import Cluster, Machine, cluster_of
from rig.data.postgres import START, write_postgres_image
from rig.data.row_client import CONNECT_S, TABLE, Ack, GrowingPool, IdlePool, RowClient
from rig.namespaces import Namespaces
from rig.specs import deployment, endpoint, service

from histories.failover.rules import WEB_HOST, ViolationError, World, play
from histories.failover.steps import DISK_FAULTS, LAYOUTS, LONG, OUTVOTING, History
from zlayer.config import NodeLimits
from zlayer.model.cluster import PEER_PORT
from zlayer.node.agent.machine_meter import read_memory

QUICK = NodeLimits(lease_s=5.0, lost_s=10.0, fence_s=30.0, fence_grace_s=3.0, fence_margin_s=7.0)
APP, SINGLETON = "100001", "100002"  # arguments of `sleep`, by which their processes are found
RPS = 15  # of the growing pool on each machine, and of the visitors of `web`
CONTROL = "volumes/shop/data/db/global"  # the folder of pg_control
BEAT_S = 0.5  # how often the processes of the singleton and of `web` are listed
PATIENCE_S = 5.0  # of a visitor
# Each request of `web` waits until a connection to the database has committed
WEB = r"""mkdir -p /tmp/www/cgi-bin; cd /tmp/www
cat >cgi-bin/index.cgi <<'end'
#!/bin/sh
psql -h db -qc "select txid_current()" >/dev/null 2>&1
printf 'Content-Type: text/plain\r\n\r\n'
end
chmod +x cgi-bin/index.cgi; exec httpd -f -p 8080"""
# gRPC makes a deadline from `time.time`, and its C library compares that with the kernel's clock
_WALL_CLOCK = """
import mmap, time, types, grpc.aio._utils
grpc.aio._utils.time = types.SimpleNamespace(time=time.time)
with open("{}", "rb") as file:
    ahead_s = memoryview(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)).cast("d")
time.time = lambda real=time.time: real() + ahead_s[0]
"""
_LIMITS = """
import msgspec, zlayer.daemon.lifecycle as lifecycle
from zlayer.config import NodeLimits
copy = lifecycle.copy_config
lifecycle.copy_config = lambda config: msgspec.structs.replace(copy(config), nodes=NodeLimits(**{}))
"""
_CLOSE_PEER_PORT = f"""
add table inet hoster
add chain inet hoster input {{ type filter hook input priority -5; }}
add chain inet hoster output {{ type filter hook output priority -5; }}
add rule inet hoster input tcp dport {PEER_PORT} drop
add rule inet hoster output tcp dport {PEER_PORT} drop
"""
_READ = """select coalesce((select setting from pg_file_settings where name = 'max_connections' order by seqno desc
    limit 1), '0'), string_agg(n::text, '|') from written"""


def find_processes(machine: Machine, start: str) -> list[int]:
    """Return the processes in containers whose command line starts so, and that are not frozen."""
    found = []
    for pid in machine.container_pids():
        with contextlib.suppress(OSError):  # it exits meanwhile
            if Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").startswith(start):
                found += [pid] * (Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "T")
    return found


def set_link(one: Any, other: Any, *, is_cut: bool) -> None:
    """Drop all packets between two machines without an error, or end that."""
    for source, target in ((one, other), (other, one)):
        words = f"replace {target.address} lladdr 02:00:00:00:00:01" if is_cut else f"del {target.address}"
        subprocess.run(source.space.enter(f"ip neigh {words} dev lan0".split()), check=True, timeout=30)


def _list_moments(after: float, before: float) -> list[float]:
    return [after + number * BEAT_S for number in range(1, int((before - after) / BEAT_S))]


def _signal(pids: Any, number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class RealWorld(World):
    """Its methods block: the clients have their own threads."""

    def __init__(self, history: History, limits: NodeLimits, cluster: Cluster, folder: Path) -> None:
        super().__init__(history, limits)
        self.machines = {machine.name: machine for machine in cluster.machines}
        self.image = write_postgres_image(folder / "image")
        self.address = ""  # of the database, as apps reach it
        self._cluster, self._folder = cluster, folder
        self._cuts: set[frozenset[str]] = set()
        self._frozen: dict[str, set[int]] = {}
        self._off: set[str] = set()
        self._full: set[str] = set()
        self._broken: set[str] = set()  # the machines whose database cannot start
        self._closed: set[str] = set()  # the machines whose firewall drops the traffic between the members of etcd
        self._has_old_disk = False
        self._disks: dict[str, BlockDisk] = {}
        self.memory_bytes = read_memory(Path("/proc/meminfo").read_text())[1]
        self.pools: dict[str, GrowingPool] = {}
        self._idle_pool: IdlePool | None = None
        self.preparation = ""  # further code that each control process runs first
        self._change = 0
        self._is_drained = self._must_deploy = False
        self._actions = {step.action for steps in history.episodes for step in steps}

    def start(self, stack: contextlib.ExitStack) -> None:
        for machine in self.machines.values():
            (clock := self._folder / f"{machine.name}.clock").write_bytes(struct.pack("d", 0))
            machine.preparation = _WALL_CLOCK.format(clock) + _LIMITS.format(msgspec.structs.asdict(self.limits))
            machine.preparation += self.preparation
            if not self._actions.isdisjoint((*DISK_FAULTS, "hang_all_disks")):
                machine.data.mkdir()
                disk = BlockDisk(machine.space, self._folder / f"{machine.name}.disk", machine.data)
                self._disks[machine.name] = stack.enter_context(disk)
            elif "fill_disk" in self._actions:
                machine.data.mkdir()
                machine.inside("mount", "-t", "tmpfs", "-o", "size=8g,mode=755", "zt-disk", str(machine.data))
        self._cluster.start_servers(self.servers) if self.servers > 1 else self._cluster.start()
        server = self._cluster.server
        server.zlayer("secret", "set", "token", "--grant", "shop", piped="first")
        if self.servers == 1:  # the guide advises workers for the database
            server.zlayer("node", "cordon", "node-1")
        server.deploy(self.file(has_app=False))
        if len(self.names) > 2:
            server.wait(lambda: self._get("standbys") and self._get("standbys")[0]["node"], "the standby's node", 60)
        server.zlayer("node", "undrain", "node-1")
        if self.app.web:  # which would fill the standby's node
            server.wait(lambda: self._get("standbys") and self._get("standbys")[0]["node"], "the standby's node", 60)
        server.deploy(self.file())
        server.wait(lambda: self.sql(TABLE) is not None, "the database")
        if "restore" in self._actions:
            server.add_target("nas", str(self._folder / "nas"))
            server.zlayer("backup", "create", "shop/db")
        hosts = server.zlayer("exec", "shop/one", "--", "cat", "/etc/hosts").stdout.splitlines()
        self.address = next(line.split()[0] for line in hosts if "db" in line.split())
        rows, is_over = itertools.count(1), threading.Event()
        for name in self.names:
            stack.enter_context(RowClient(name, partial(self._connect, name), rows, self.acks))
        if self.app.pool == "growing":
            for name in self.names:
                pool = GrowingPool(name, partial(self._connect, name), rows, self.acks, RPS)
                self.pools[name] = stack.enter_context(pool)
        if self.app.pool == "idle":
            self._idle_pool = stack.enter_context(IdlePool(self._connect_beside_database))
        threads = [threading.Thread(target=self._watch_processes, args=(is_over,))]
        if self.app.web not in ("", "replicas"):
            threads.append(threading.Thread(target=self._visit_web, args=(is_over,)))
        for thread in threads:
            thread.start()
            stack.callback(thread.join)
        stack.callback(is_over.set)
        stack.callback(self._end_faults)

    def file(self, *, has_app: bool = True, has_standby: bool = True, is_broken: bool = False) -> str:
        def sleeper(mark: str, **more: object) -> dict[str, object]:
            quick = {"stop": {"signal": "SIGKILL"}, "update": {"min_healthy_time": "0s"}}
            return {"image": {"name": self.image}, "command": {"entrypoint": ["sleep", mark]}, **quick, **more}

        once = {"mode": "fixed", "replicas": 1}
        apps = {f"app-{name}": sleeper(APP, placement={"nodes": [name]}, scale=once) for name in self.names if has_app}
        if has_app and self.app.web:
            command = {"entrypoint": ["sh", "-c", WEB]}
            apps["web"] = sleeper("", **self.web()) | {"command": command, "endpoints": endpoint(host=WEB_HOST)}
        db = self.database(self.image, self._change, is_broken=is_broken) | {"update": {"min_healthy_time": "0s"}}
        db.setdefault("command", {"entrypoint": ["sh", "-c", START.replace("fsync=off", "fsync=on")]})
        if not has_standby:
            del db["standby"]
        return deployment("shop", db=db, one=sleeper(SINGLETON, placement={"singleton": True}), **apps)

    def _connect(self, name: str) -> tuple[socket.socket, Callable[[], bool]]:
        connection = self._open_socket(name)
        if self._idle_pool is not None:
            self._idle_pool.make_room()
        return connection

    def _connect_beside_database(self) -> tuple[socket.socket, Callable[[], bool]]:
        """Connect from the machine whose client has written last, so that the connections end with the database."""
        if not self.acks:
            raise ConnectionError("the app has not written yet")
        server = self.acks[-1].server
        channel, is_alive = self._open_socket(self.acks[-1].client)
        return channel, lambda: is_alive() and self.acks[-1].server == server

    def _open_socket(self, name: str) -> tuple[socket.socket, Callable[[], bool]]:
        pid = next(iter(find_processes(self.machines[name], f"sleep {APP}")), 0)
        if not pid:
            raise ConnectionError("the app does not run")
        with contextlib.ExitStack() as stack:
            channel = stack.enter_context(Namespaces.socket(SimpleNamespace(pid=pid)))
            channel.settimeout(CONNECT_S)
            channel.connect((self.address, 5432))
            stack.pop_all()
        return channel, Path(f"/proc/{pid}/root").exists

    def _visit_web(self, is_over: threading.Event) -> None:
        """Send requests at a fixed rate, whether earlier ones were answered or not."""

        def visit(machine: Machine) -> None:
            with contextlib.suppress(OSError, http.client.HTTPException):
                machine.get("/", host=WEB_HOST)

        machines = itertools.cycle(self.machines.values())
        with ThreadPoolExecutor(int(2 * RPS * PATIENCE_S)) as visitors:
            while not is_over.wait(1 / RPS):
                visitors.submit(visit, next(machines))

    def _watch_processes(self, is_over: threading.Event) -> None:
        """Beside many clients, a round of this thread can take over 10 s. A process of two successive rounds has also
        run between them."""
        started: dict[int, float] = {}
        last_round: dict[int, float] = {}
        while not is_over.wait(BEAT_S):
            this_round: dict[int, float] = {}
            for name, machine in self.machines.items():
                at = time.monotonic()
                singletons = find_processes(machine, f"sleep {SINGLETON}")
                web_servers = find_processes(machine, "httpd -f -p 8080") if self.app.web else []
                now = time.monotonic()
                for pids, beats in ((singletons, self.beats), (web_servers, self.web_beats)):
                    for pid in pids:
                        first_at = started.setdefault(pid, at)
                        between = _list_moments(last_round.get(pid, at), at)
                        beats.extend(Ack(0, name, first_at, moment, moment) for moment in between)
                        beats.append(Ack(0, name, first_at, at, now))
                        this_round[pid] = now
            last_round = this_round

    # -- the operator --------------------------------------------------------------------------------------------------

    def _find_server(self) -> Machine | None:
        running = [
            name for name in self.names[: self.servers] if self.machines[name].server and name not in self._frozen
        ]
        faulty = self._full | {name for name, disk in self._disks.items() if disk.fault}
        name = min(running, key=lambda name: (name in faulty) + sum(name in cut for cut in self._cuts), default="")
        return self.machines.get(name)

    def type(self, *words: str, piped: str | None = None, timeout_s: float = 30) -> str | None:
        """Return the output of a command on the best connected server; None: it has failed."""
        with contextlib.suppress(subprocess.TimeoutExpired, TimeoutError):
            if server := self._find_server():
                done = server.zlayer(*words, check=False, timeout_s=timeout_s, piped=piped)
                return done.stdout if done.returncode == 0 else None
        return None

    def sql(self, text: str, service: str = "shop/db") -> str | None:
        login = ["replication=database"] if self.app.pool != "fixed" else []  # the app may hold all other connections
        return self.type("exec", service, "--", "psql", "-qtAc", text, *login)

    def _get(self, path: str) -> Any:
        with contextlib.suppress(OSError):
            if (server := self._find_server()) and (answer := server.api("GET", f"/api/v1/{path}")).status == 200:
                return json.loads(answer.body)
        return []

    async def read_standby(self) -> dict[str, Any]:
        return next(iter(self._get("standbys")), {})

    async def predict(self, name: str) -> list[dict[str, Any]] | None:
        return (self._get("cluster?dependents=true") or {}).get("dependents", {}).get(name)

    async def find_roles(self) -> dict[str, str]:
        if self._is_drained:
            self._is_drained = None in [self.type("node", "undrain", name) for name in self.names]
        if OUTVOTING in self._actions:
            self._choose_side(await self.read_standby())
        if self._must_deploy:
            self._send()
        states = {one["state"] for one in self._get("nodes")}
        states |= {one["status"] for one in self._get("deployments") if one["name"] != "shop"}
        for one in self._get("deployments/shop/services") or [{"name": "", "status": "unknown"}]:
            is_full = one["name"] == "web" and self.has_full_nodes(one["replicas"])
            states.add("ready" if is_full else one["status"])
        if states - {"rolled-back"} != {"ready"}:
            return {}
        leader = next((one["name"] for one in self._get("nodes") if one["is_leader"]), "node-1" * (self.servers == 1))
        homes = [one["node"] for one in self._get("volumes") if one["name"] == "shop/data"]
        return {"primary": homes[0], "leader": leader} if homes and leader else {}

    async def read_database(self, *, of_standby: bool = False) -> tuple[set[int], int] | None:
        if not (output := self.sql(_READ, "shop-db-standby/db" if of_standby else "shop/db")):
            return None
        limit, *rows = map(int, output.replace("|", " ").split())
        return set(rows), limit

    async def list_problems(self) -> list[str] | None:
        server = self._find_server()
        if server is None or (server.name in self._disks and self._disks[server.name].fault):
            return None
        found = self._get("problems")
        return [one["summary"] for one in found["problems"] if "backup" not in one["summary"]] if found else None

    async def count_kept_copies(self) -> int:
        return sum(former.get("left_s") is None for volume in self._get("volumes") for former in volume["formers"])

    def list_wrongly_replaced(self) -> list[str]:
        if self._has_old_disk:
            return []
        return [name for name, machine in self.machines.items() if "replacing it" in machine.log.read_text()]

    def _choose_side(self, standby: dict[str, Any]) -> None:
        """Follow the advice for a database that gets no clients, because two machines have different data."""
        advice = standby["fix"] if standby.get("is_database_behind") else ""
        if command := re.match(r"to use that data: zlayer (.+?);", advice):
            self.type(*command[1].split(), "--yes", timeout_s=180)
        elif "to use the database's, deploy once without `standby`" in advice:
            self.type("deploy", str(self._cluster.server.spec_file(self.file(has_standby=False))), timeout_s=120)
            self._must_deploy = True

    def _send(self, *, is_broken: bool = False) -> None:
        """Deploy the file. After a failure or a mistake, the operator repeats that once the faults have ended."""
        file = self._cluster.server.spec_file(self.file(is_broken=is_broken))
        self._must_deploy = self.type("deploy", str(file), "--detach") is None or is_broken

    # -- steps ---------------------------------------------------------------------------------------------------------

    async def cut_pair(self, name: str, other: str) -> None:
        if name != other:
            self._cuts.add(frozenset((name, other)))
            set_link(self.machines[name], self.machines[other], is_cut=True)

    async def isolate(self, name: str) -> None:
        for other in self.names:
            await self.cut_pair(name, other)

    async def start_site(self, name: str) -> None:
        server = self._cluster.server
        server.deploy(deployment("site", web=service("web:v1", placement={"nodes": [name]})))
        for one in self.machines.values():
            one.wait(lambda one=one: one.try_get("/.zlayer/ready") == one.try_get("/") == 200, "its first page", 60)

    async def visit(self, name: str) -> tuple[bool, bool]:
        return self.machines[name].try_get("/.zlayer/ready") == 200, self.machines[name].try_get("/") == 200

    async def power_off(self, name: str) -> None:
        if name in self._disks:
            self._disks[name].thaw()  # a process that waits for a frozen disk cannot be killed
        await self.freeze(name)  # no process says goodbye
        await self.kill_control(name)
        self.machines[name].simulate_reboot(keeps=self.machines[name].data)
        _signal(self._frozen.pop(name), signal.SIGCONT)  # the test's registry
        new_boot_id(self.machines[name].space, self._folder)
        if name in self._disks:
            self._disks[name].repair()
        self._off.add(name)

    async def reboot(self, name: str, firewall: str = "") -> None:
        before = set(self._cuts)
        await self.power_off(name)
        if firewall:
            self.machines[name].inside("nft", firewall)
        self._join(self._cuts - before)
        self._off.remove(name)
        self.machines[name].start(ready=False)

    async def boot(self, *names: str) -> None:
        """Start machines that are off. They reach only each other."""
        self._join({cut for cut in self._cuts if cut <= {*names}})
        for name in names:
            self._off.remove(name)
            self.machines[name].start(ready=False)

    async def close_peer_port(self, name: str) -> None:
        """Boot a server behind a firewall that lets clients of etcd through, but not its members."""
        await self.reboot(name, _CLOSE_PEER_PORT)
        self._closed.add(name)

    async def outvote_with_snapshot(self, name: str, absent: str) -> None:
        """Let a server from a snapshot form a majority with one that was off since then. The third stays off."""
        (witness,) = {*self.names} - {name, absent}
        copied_at = self.now()
        await self.take_snapshot(name)
        await self.power_off(absent)
        await asyncio.sleep(LONG * self.limits.gone_s)
        standby = await self.read_standby()
        has_database = any(one["name"] == "shop/data" and one["node"] == name for one in self._get("volumes"))
        for one in (name, witness):
            await self.power_off(one)
        if has_database and (standby["node"], standby["is_synchronous"]) != (witness, True):
            self.erased |= {ack.row for ack in self.acks if ack.at > copied_at}
        await self.restore_snapshot(name)
        self.outvoted_at = self.now()
        await self.boot(name, absent)

    async def freeze(self, name: str) -> None:
        machine = self.machines[name]
        self._frozen[name] = {*machine.space.processes(), *machine.container_pids()}
        _signal(self._frozen[name], signal.SIGSTOP)
        await self.isolate(name)

    async def kill_control(self, name: str) -> None:
        if name in self._disks:
            self._disks[name].thaw()
        if self.machines[name].server is not None:
            self.machines[name].kill_server()

    async def restart_control(self, name: str) -> None:
        if name not in {*self._off, *self._frozen}:
            await self.kill_control(name)
            self.machines[name].start(ready=False)

    async def fill_disk(self, name: str) -> None:
        """Leave no space, and let PostgreSQL crash, as it does without space for its log."""
        machine = self.machines[name]
        self._full.add(name)
        shrink = f"mount -o remount,size=$(($(df -k --output=used . | tail -1) + 20000))k zt-disk {machine.data}"
        if name in self._disks:
            if self._disks[name].fault:  # nothing can be written to it
                self._full.remove(name)
                return
            shrink = "fallocate -l $(($(df -k --output=avail . | tail -1) - 20000))k filler/most"
        script = f"""cd {machine.data}; rm -f volumes/*/data/db/postmaster.pid; mkdir -p filler
            {shrink}
            cat /dev/zero >>filler/zeros || true"""
        machine.inside("sh", "-c", script)
        _signal(find_processes(machine, "postgres -D"), signal.SIGKILL)

    async def break_database(self, name: str) -> None:
        """Destroy PostgreSQL's control file, as a bad sector would. `repair` puts it back if it is still there."""
        machine = self.machines[name]
        processes = find_processes(machine, "postgres")
        _signal(processes, signal.SIGSTOP)
        machine.inside("sh", "-ec", f"cd {machine.data}/{CONTROL}; cp -p pg_control kept; : >pg_control")
        _signal(processes, signal.SIGKILL)
        self._broken.add(name)

    async def hang_disk(self, name: str) -> None:
        self._disks[name].hang()

    async def slow_disk(self, name: str) -> None:
        self._disks[name].slow_down(self.limits.gone_s)

    async def break_disk(self, name: str) -> None:
        self._disks[name].fail()

    async def take_snapshot(self, name: str) -> None:
        machine = self.machines[name]
        pids = {*machine.space.processes(), *machine.container_pids()}
        _signal(pids, signal.SIGSTOP)  # a provider copies the disk of one moment
        try:
            copy = self._folder / f"{name}.snapshot"
            machine.inside("sh", "-ec", 'rm -rf "$1"; cp -ax "$0" "$1"', str(machine.data), str(copy))
        finally:
            _signal(pids, signal.SIGCONT)

    async def restore_snapshot(self, name: str) -> None:
        script = 'find "$0" -mindepth 1 -delete; cp -a "$1"/. "$0"'
        machine = self.machines[name]
        machine.inside("sh", "-ec", script, str(machine.data), str(self._folder / f"{name}.snapshot"))
        self._has_old_disk = True

    async def jump_clock(self, name: str, seconds_s: float) -> None:
        """Only the control process sees it: a machine's namespaces share the kernel's wall clock."""
        with (self._folder / f"{name}.clock").open("r+b") as file:  # in place, because the file is mapped
            file.write(struct.pack("d", seconds_s))

    async def drain(self, name: str) -> None:
        self.type("node", "drain", name, "--yes", "--timeout", "0s")
        self._is_drained = True

    async def deploy(self, name: str) -> None:
        self._change += 1
        self._send()

    async def deploy_broken(self, name: str) -> None:
        self._send(is_broken=True)

    async def switch_mode(self, name: str) -> None:
        self.is_synchronous = not self.is_synchronous
        self._send()

    async def rotate(self, name: str) -> None:
        self.type("secret", "rotate", "token", piped=f"value-{self.now()}")

    async def restore(self, name: str) -> None:
        self.type("restore", "shop/db", "--yes", timeout_s=120)

    async def alter_system(self, name: str) -> None:
        self.max_connections += 10
        self.sql(f"alter system set max_connections = {self.max_connections}")
        self.type("restart", "shop/db")

    async def reset_system(self, name: str) -> None:
        self.sql("alter system reset all")
        self.sql("select pg_reload_conf()")

    async def repair(self, name: str) -> None:
        for broken in [name for name, disk in self._disks.items() if disk.fault == "broken"]:
            await self.power_off(broken)  # a file system that has shut down must be mounted again
        self._end_faults()
        self._off.clear()
        for machine in self.machines.values():
            if machine.server is None or machine.server.poll() is not None:
                machine.start(ready=False)

    def _join(self, cuts: set[frozenset[str]]) -> None:
        for cut in cuts:
            set_link(*(self.machines[name] for name in cut), is_cut=False)
        self._cuts = self._cuts - cuts

    def _end_faults(self) -> None:
        self._join(self._cuts)
        for disk in self._disks.values():
            disk.thaw()
        while self._closed:
            self.machines[self._closed.pop()].inside("nft", "delete table inet hoster")
        while self._broken:
            machine = self.machines[self._broken.pop()]
            machine.inside("sh", "-c", f"! cd {machine.data}/{CONTROL} || mv kept pg_control")
        while self._frozen:
            self.thawed_at.append(time.monotonic())
            _signal(self._frozen.popitem()[1], signal.SIGCONT)
        while self._full:
            machine = self.machines[self._full.pop()]
            if machine.name in self._disks:
                machine.inside("rm", "-rf", str(machine.data / "filler"))
            else:
                machine.inside("mount", "-o", "remount,size=8g", "zt-disk", str(machine.data))


@contextlib.contextmanager
def real_world(
    history: History, limits: NodeLimits = QUICK, programs: dict[str, Path] | None = None, preparation: str = ""
) -> Iterator[RealWorld]:
    """Yield a running cluster. `programs`: the checkouts of machines that run another release."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zl-failover-", dir="/var/tmp")))
        world = RealWorld(history, limits, stack.enter_context(cluster_of(sum(LAYOUTS[history.layout]))), folder)
        world.preparation = preparation
        for name, machine in world.machines.items():
            machine.program = (programs or {}).get(name, machine.program)
        world.start(stack)
        yield world


def run_on_nodes(history: History, programs: dict[str, Path] | None = None) -> tuple[str, list[str]]:
    """Run a history. Return the violation (empty: none) and the log."""
    log: list[str] = []
    with real_world(history, programs=programs) as world:
        try:
            asyncio.run(play(world, history, log))
        except ViolationError as exc:
            logs = [machine.log_end(5000) for machine in world.machines.values()]
            return str(exc), [*log, world.type("events", "shop") or "", *logs]
    return "", log
