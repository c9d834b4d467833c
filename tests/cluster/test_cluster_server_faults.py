"""What faults of servers, their store and their network cost clients, and how long the cluster needs to recover.

`make faults` writes tests/FAULTS.md. Most faults happen to one cluster of three servers and two workers.
"""

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple, Self

import pytest
from linearizability.disk import Disk
from rig import node_programs
from rig.cluster import Cluster, Machine, cluster_of
from rig.node_programs import running_inside
from rig.specs import deployment, service
from rig.steady_load import SteadyLoad, steady_load

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

RPS = 10  # requests per second at each node
BEFORE_S, AFTER_S = 2, 5  # seconds of load before and after a fault
WEB = "shop/web"
DEBIAN13 = Path(__file__).parents[2] / "build" / "debian13" / "bin" / "etcd-server"
FIRST_IN_PATH = "/usr/local/sbin"
DNS = "10.200.240.0"  # the DNS service for containers

Record = Callable[[str, object], None]


class Trial:
    """Sends requests to some nodes while a fault happens, once or several times."""

    def __init__(self, asked: Sequence[Machine]) -> None:
        self._asked = asked
        self._loads: list[SteadyLoad] = []
        self._running = contextlib.ExitStack()
        self._began = 0.0
        self._took_s: list[float] = []

    def __enter__(self) -> Self:
        self._loads = [self._running.enter_context(steady_load(one, RPS, seed=one.number)) for one in self._asked]
        time.sleep(BEFORE_S)
        self.start_timer()
        return self

    def __exit__(self, *error: object) -> None:
        if error[0] is None:
            time.sleep(AFTER_S)
        self._running.close()

    def start_timer(self) -> None:
        """Start to measure the time to recover."""
        self._began = time.monotonic()

    def stop_timer(self) -> None:
        """Record the time to recover."""
        self._took_s.append(time.monotonic() - self._began)

    def record(self, record: Record, fault: str, nodes: str, recovered: str, *, most_failed: int = 0) -> None:
        """Add a row to the page. `may`: how many requests may fail."""
        sent, failed = sum(load.sent for load in self._loads), sum(load.failed for load in self._loads)
        add_row(record, fault, nodes, sent, failed, self._took_s, recovered)
        assert failed <= most_failed


def add_row(
    record: Record, fault: str, nodes: str, sent: int, failed: int, took_s: Sequence[float], recovered: str
) -> None:
    row = f"| {fault} | {nodes} | {len(took_s)} | {sent:,} | {failed} | {max(took_s):.1f} | {recovered} |"
    print(row, [round(seconds, 1) for seconds in took_s])
    record("server fault", row)


class Site(NamedTuple):
    """Three servers and two workers, each with a replica, and two machines outside the cluster."""

    cluster: Cluster
    servers: list[Machine]
    workers: list[Machine]
    spares: list[Machine]
    disk: Disk  # disk of the second server

    @property
    def nodes(self) -> list[Machine]:
        return [*self.servers, *self.workers]

    def wait_until_whole(self) -> None:
        """Wait until three servers vote and all nodes report."""
        for server in self.servers:
            server.wait(lambda server=server: votes(server) == 3, "three to vote", 60)
        first = self.servers[0]
        first.wait(lambda: set(first.node_states().values()) == {"ready"}, "all nodes to be ready", 60)
        first.wait(lambda: len(first.addresses(WEB)) == 5, "all replicas", 60)


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cluster_of(7) as cluster:
        spares = cluster.machines[5:]
        del cluster.machines[5:]
        servers, workers = cluster.machines[:3], cluster.machines[3:]
        servers[1].uninstall_words = ["--keep-data"]  # a mount point cannot be removed
        with contextlib.closing(Disk(servers[1].space, servers[1].data)) as disk:
            cluster.start_servers(3)
            servers[0].deploy(deployment("shop", web=service(replicas=5)))
            made = Site(cluster, servers, workers, spares, disk)
            made.wait_until_whole()
            yield made


def votes(machine: Machine) -> int:
    return sum(server["state"] == "votes" for server in machine.cluster_status()["servers"])


def member_states(machine: Machine) -> dict[str, str]:
    return {server["name"]: server["state"] for server in machine.cluster_status()["servers"]}


def hosts(machine: Machine) -> set[str]:
    return {server["host"] for server in machine.cluster_status()["servers"]}


def follows(worker: Machine, server: Machine) -> bool:
    """Whether the worker follows this server, at its own address or through the mesh."""
    place: str = worker.json("get", "node")["servers"][0]
    return place.rpartition(":")[0] in (server.address, f"10.200.{server.number}.1")


def are_ready(server: Machine, workers: Sequence[Machine]) -> bool:
    """Whether this server knows all these workers as ready."""
    states = server.node_states()
    return all(states[worker.name] == "ready" for worker in workers)


def pids(server: Machine) -> dict[str, int]:
    return {replica["node"]: replica["pid"] for replica in server.replicas(WEB) if replica["is_ready"]}


def etcd_program(machine: Machine) -> str:
    """Return the command line of the server's etcd."""
    return Path(f"/proc/{machine.etcd_pid()}/cmdline").read_text().replace("\0", " ")


def restart_etcds(machines: Sequence[Machine], number: signal.Signals = signal.SIGKILL) -> None:
    """Stop etcd on these machines at once, and wait until others run and three servers vote."""
    ended = {machine.etcd_pid() for machine in machines}
    for machine in machines:
        machine.end_etcd(number)
    for machine in machines:
        machine.wait(lambda machine=machine: machine.etcd_pid() not in {0, *ended}, "another etcd")
        machine.wait(lambda machine=machine: votes(machine) == 3, "three to vote", 60)


def install_etcd(machine: Machine, script: str) -> None:
    """Install this program before every other etcd in the PATH."""
    folder = machine.base / "sbin"
    folder.mkdir(exist_ok=True)
    program = folder / "etcd"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    machine.inside("mount", "--bind", str(folder), FIRST_IN_PATH)


@contextlib.contextmanager
def first_etcd(machines: Sequence[Machine], script: str) -> Iterator[None]:
    """Install this program as the first etcd in the PATH for the duration of the block."""
    for machine in machines:
        install_etcd(machine, script)
    try:
        yield
    finally:
        for machine in machines:
            machine.inside("umount", "-l", FIRST_IN_PATH)


def only_reports(version: str) -> str:
    """Return the script of an etcd that reports a version and never serves."""
    return f'[ "$1" = --version ] && echo "etcd Version: {version}"'


def move(machine: Machine, address: str) -> None:
    """Give the machine another address, as DHCP does."""
    machine.inside("sh", "-c", f"ip addr flush dev lan0 scope global; ip addr add {address}/24 dev lan0")
    machine.address = address


def join(cluster: Cluster, machine: Machine) -> subprocess.CompletedProcess[str]:
    """Run `zlayer join --server` without starting `serve`."""
    words = ["join", "--server", "--advertise", machine.address, cluster.token("--server"), "--name", machine.name]
    return machine.run_on_machine(*words, timeout_s=120)


def remove_server(site: Site, machine: Machine) -> None:
    """Remove a further server, so that its machine can join again."""
    first = site.servers[0]
    first.zlayer("node", "rm", machine.name, "--yes", "--force")
    machine.stop_server()
    machine.uninstall()
    first.wait(lambda: len(member_states(first)) == 3, "its member to be removed", 90)


# -- etcd --------------------------------------------------------------------------------------------------------------


def test_an_etcd_version_that_loses_writes_is_skipped(site: Site, record_property: Record) -> None:
    with Trial(site.nodes) as trial, first_etcd(site.servers, only_reports("3.5.4")):
        for server in site.servers:
            trial.start_timer()
            restart_etcds([server])
            trial.stop_timer()
            assert FIRST_IN_PATH not in etcd_program(server)
    trial.record(
        record_property,
        "a server's etcd is killed, and an etcd that loses writes (3.5.4) is now the first in its PATH",
        "3 + 2",
        "three servers vote, with the next etcd in the PATH",
    )


def test_an_etcd_that_cannot_read_the_data_is_skipped(site: Site, record_property: Record) -> None:
    with Trial(site.nodes) as trial, first_etcd(site.servers, only_reports("3.6.14")):
        for _ in range(3):
            trial.start_timer()
            restart_etcds(site.servers)
            trial.stop_timer()
            assert not any(FIRST_IN_PATH in etcd_program(server) for server in site.servers)
    trial.record(
        record_property,
        "every server's etcd is killed, and one that cannot read their data (3.6) is now the first in each PATH",
        "3 + 2",
        "three servers vote, with the next etcd in the PATH",
    )


# -- addresses and links -----------------------------------------------------------------------------------------------


def test_workers_leave_a_server_that_lost_the_other_servers(site: Site, record_property: Record) -> None:
    before = pids(site.servers[0])
    with Trial(site.nodes) as trial:
        for _ in range(3):
            [cut] = (server for server in site.servers if follows(site.workers[0], server))
            others = [server for server in site.servers if server is not cut]
            trial.start_timer()
            for server in others:
                cut.inside("ip", "route", "add", "blackhole", f"{server.address}/32")
            for worker in site.workers:
                worker.wait(lambda: not follows(worker, cut), "it to follow another server", 60)  # noqa: B023
            others[0].wait(lambda: are_ready(others[0], site.workers), "the workers", 60)  # noqa: B023
            trial.stop_timer()
            for server in others:
                cut.inside("ip", "route", "del", "blackhole", f"{server.address}/32")
            site.wait_until_whole()
    after = pids(site.servers[0])
    assert {worker.name: after[worker.name] for worker in site.workers} == {
        worker.name: before[worker.name] for worker in site.workers
    }
    trial.record(
        record_property,
        "the server that a worker follows cannot reach the other two; then the link is back",
        "3 + 2",
        "all workers report to another server",
    )


def test_a_server_recovers_after_its_address_changed(site: Site, record_property: Record) -> None:
    with Trial(site.nodes) as trial:
        for server in site.servers:
            server.stop_server()
            server.extra = []  # otherwise the address is set by an operator
            server.start()
            site.wait_until_whole()
            other = next(one for one in site.servers if one is not server)
            trial.start_timer()
            move(server, f"198.51.100.3{server.number}")
            other.wait(lambda: server.address in hosts(other) and votes(other) == 3, "three to vote", 60)  # noqa: B023
            trial.stop_timer()
            server.stop_server()
            server.extra = ["--advertise", server.address]
            server.start()
            site.wait_until_whole()
    trial.record(record_property, "a server gets another address", "3 + 2", "three servers vote, at the new address")


def test_a_refused_server_joins_once_the_place_is_free(site: Site, record_property: Record) -> None:
    first, (dead, refused) = site.servers[0], site.spares
    with Trial(site.nodes) as trial:
        assert join(site.cluster, dead).returncode == 0
        answer = join(site.cluster, refused)
        assert (answer.returncode, "no other server can join now" in answer.stderr) == (1, True)
        assert refused.name not in first.node_states()
        first.zlayer("node", "rm", dead.name, "--yes", "--force")
        trial.start_timer()
        answer = join(site.cluster, refused)
        assert answer.returncode == 0, answer.stderr
        refused.start(ready=False)
        first.wait(lambda: member_states(first).get(refused.name) == "follows", "the refused server", 60)
        trial.stop_timer()
    dead.uninstall()
    remove_server(site, refused)
    trial.record(
        record_property,
        "a server that joined never starts, and the next one is refused",
        "3 + 2",
        "from `zlayer node rm` of the first until the second has joined",
    )


def test_a_server_with_two_addresses_joins(site: Site, record_property: Record) -> None:
    first, new = site.servers[0], site.spares[0]
    new.inside("ip", "address", "add", "198.51.100.102/24", "dev", "lan0")
    new.inside("ip", "route", "replace", "198.51.100.0/24", "dev", "lan0", "src", "198.51.100.102")
    with Trial(site.nodes) as trial:
        new.join_with(site.cluster.token("--server"), "--server", "--advertise", new.address)
        first.wait(lambda: member_states(first).get(new.name) == "follows", "the new server", 60)
        trial.stop_timer()
    remove_server(site, new)
    trial.record(
        record_property,
        "a server joins whose packets leave from another address than it is known by",
        "3 + 2",
        "from `zlayer join` until it follows the others",
    )


# -- disks and names ---------------------------------------------------------------------------------------------------


def test_a_service_is_updated_while_a_server_disk_is_full(site: Site, record_property: Record) -> None:
    with Trial(site.nodes) as trial:
        with site.disk.full():
            site.servers[0].deploy(deployment("shop", web=service(replicas=5, env={"A": "b"})))
            trial.stop_timer()
        site.wait_until_whole()
    trial.record(
        record_property,
        "a server's disk is full when a service is updated",
        "3 + 2",
        "`zlayer deploy` ends: the new replicas are on other nodes",
    )


def test_a_server_recovers_after_its_disk_was_full(site: Site, record_property: Record) -> None:
    second = site.servers[1]
    with Trial(site.nodes) as trial:
        with site.disk.full():
            second.wait(lambda: {"disk", "own copy"} <= second.api_checks().keys(), "the end of its etcd", 60)
        trial.start_timer()
        second.wait(lambda: not {"disk", "own copy"} & second.api_checks().keys(), "all to recover", 60)
        site.wait_until_whole()
        trial.stop_timer()
    trial.record(
        record_property,
        "a server's disk is full until its etcd has ended",
        "3 + 2",
        "from free space until three servers vote",
    )


def test_a_slow_name_does_not_delay_names_of_the_first_resolver(site: Site, record_property: Record) -> None:
    """The second resolver would answer that git.corp does not exist."""
    node = site.workers[0]
    pid = pids(site.servers[0])[node.name]
    file = node.base / "resolv.conf"
    file.write_text(f"nameserver {node_programs.CORP}\nnameserver {node_programs.PUBLIC}\n")
    took_s, failed = [], 0

    def ask(name: str) -> list[str]:
        dig = ["nsenter", "-t", str(pid), "-n", "dig", f"@{DNS}", "+short", "+tries=1", "+time=5", name]
        return subprocess.run(dig, capture_output=True, text=True, timeout=20, check=False).stdout.split()

    with running_inside(node, node_programs.answer_names), ThreadPoolExecutor(4) as pool:
        node.inside("mount", "--bind", str(file), "/etc/resolv.conf")
        node.wait(lambda: ask("git.corp") == ["192.0.2.7"], "the machine's resolvers to be asked")
        slow = [pool.submit(ask, f"{number}.slow.example") for number in range(40)]
        while not all(client.done() for client in slow):
            asked = time.monotonic()
            failed += ask("git.corp") != ["192.0.2.7"]
            took_s.append(time.monotonic() - asked)
        node.inside("umount", "/etc/resolv.conf")
    add_row(
        record_property,
        "a container asks for names that nobody answers; requests are its DNS questions for another name meanwhile",
        "3 + 2",
        len(took_s),
        failed,
        [max(took_s)],
        "the first resolver has answered the other question",
    )
    assert failed == 0


# -- other versions, and lost servers ----------------------------------------------------------------------------------


def test_a_server_with_an_older_etcd_joins_after_an_upgrade_of_etcd(site: Site, record_property: Record) -> None:
    if not DEBIAN13.exists():
        pytest.fail("etcd of Debian 13 is missing: packaging/debian13.sh openssl etcd-server")
    first, new = site.servers[0], site.spares[0]
    for server in site.servers:
        install_etcd(server, f'exec {DEBIAN13} "$@"')
        restart_etcds([server], signal.SIGTERM)
        assert str(DEBIAN13.parent.parent.resolve()) in etcd_program(server)
    with Trial(site.nodes) as trial:
        answer = join(site.cluster, new)
        assert (answer.returncode, "run etcd 3.5" in answer.stderr) == (1, True)
        trial.start_timer()
        install_etcd(new, f'exec {DEBIAN13} "$@"')
        assert join(site.cluster, new).returncode == 0
        new.start(ready=False)
        first.wait(lambda: member_states(first).get(new.name) == "follows", "the new server", 60)
        trial.stop_timer()
    remove_server(site, new)
    trial.record(
        record_property,
        "a server with etcd 3.4 joins three with etcd 3.5, and is refused",
        "3 + 2",
        "from the installation of etcd 3.5 there until it follows the others",
    )


def test_a_new_machine_replaces_all_lost_servers_from_a_backup(
    site: Site, tmp_path: Path, record_property: Record
) -> None:
    first, new = site.servers[0], site.spares[1]
    key, file = tmp_path / "key", tmp_path / "prod.zlbackup"
    key.write_text(first.zlayer("backup", "key").stdout)
    first.zlayer("backup", "create", "-o", str(file))
    with Trial(site.workers) as trial:
        for server in site.servers:
            server.inside("ip", "link", "set", "lan0", "down")
            server.switch_off()
        new.name = first.name
        words = ["backup", "restore", str(file), "--config-dir", str(new.config), "--yes", "--key-file", str(key)]
        restored = new.run_on_machine(*words)
        assert restored.returncode == 0, restored.stderr
        new.start()
        site.cluster.server = new
        for worker in site.workers:
            worker.stop_server()
            worker.join_with(site.cluster.token())
            worker.wait(lambda worker=worker: worker.zlayer("node", "confirm", check=False).returncode == 0, "it")
        new.wait(lambda: are_ready(new, site.workers), "the workers", 60)
        trial.stop_timer()
    trial.record(
        record_property,
        "all servers are destroyed, and a backup is restored on a new machine; clients ask the workers",
        "3 + 2",
        "all commands of docs/recovery.md are typed, and both workers report to the new server",
    )


# -- two servers, of which one votes -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def pair() -> Iterator[Cluster]:
    """Two servers and two workers, with a replica on each."""
    with cluster_of(4) as cluster:
        cluster.start_servers(2)
        cluster.server.deploy(deployment("shop", web=service(replicas=4)))
        yield cluster


def test_a_full_store_of_two_servers_accepts_writes_again(pair: Cluster, record_property: Record) -> None:
    first = pair.server
    with Trial(pair.machines) as trial:
        with running_inside(first, node_programs.fill_store, str(first.data)) as filling:
            assert filling.wait(timeout=300) == 0, (first.base / "fill_store.log").read_text()
        trial.start_timer()

        def scale(replicas: int) -> bool:
            done = first.zlayer("scale", WEB, str(replicas), "--no-wait", check=False)
            return done.returncode == 0 and len(first.addresses(WEB)) == replicas

        first.wait(lambda: scale(5), "another replica", 120)
        trial.stop_timer()
        first.wait(lambda: scale(4), "one replica less")
    trial.record(
        record_property,
        "the store is full: 2 GiB",
        "2 + 2",
        "`zlayer scale` is accepted, and the new replica is ready",
    )


def test_the_second_of_two_servers_continues_alone(pair: Cluster, record_property: Record) -> None:
    first, second, *workers = pair.machines
    with Trial([second, *workers]) as trial:
        first.inside("ip", "link", "set", "lan0", "down")
        first.switch_off()
        second.stop_server()
        alone = second.run_on_machine("cluster", "force-leader", "--yes")
        assert alone.returncode == 0, alone.stderr
        second.start()
        second.wait(lambda: are_ready(second, workers), "the workers", 60)
        trial.stop_timer()
    trial.record(
        record_property,
        "the first of two servers is destroyed; clients ask the other nodes",
        "2 + 2",
        "`zlayer cluster force-leader` is typed on the second, and both workers report to it",
    )
