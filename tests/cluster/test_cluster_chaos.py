"""Three complete servers under faults in random order: `make test-cluster`.

Clients use the store all the while; their observations are checked. CLUSTER_SECONDS and ZLAYER_TEST_SEED select a run.
"""

import contextlib
import os
import select
import signal
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from linearizability.client import Task
from linearizability.disk import Disk
from linearizability.faults import ALL_FAULTS, Server, cause_fault
from linearizability.schedule import schedule_faults
from linearizability.servers import Clients
from linearizability.verdict import find_faults, summary
from rig.cluster import Cluster, Machine, cluster_of
from rig.seeds import choose_seed
from rig.specs import deployment, service
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1500)]

SECONDS = float(os.environ.get("CLUSTER_SECONDS") or 420)
FAILOVERS = int(os.environ.get("CLUSTER_FAILOVERS") or 20)
ENOUGH_PER_S = 50_000 / 420  # store operations
HEALED_S = 30.0
WITHIN_S = 3.0
NAME = "shop/web"


def raise_priority(*pids: int) -> None:
    """Raise the priority of these processes above all other work of the machine."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            os.setpriority(os.PRIO_PROCESS, pid, -19)
            Path(f"/proc/{pid}/autogroup").write_text("-19")


def wait_for_all(machine: Machine) -> None:
    """Wait until three servers vote."""
    machine.wait(lambda: count_voters(machine) == 3, "three to vote", 30)


def count_voters(machine: Machine) -> int:
    status = machine.zlayer("cluster", "status", check=False).stdout
    return sum("votes" in line for line in status.splitlines())


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with cluster_of(3) as made:
        first = made.server
        first.start()
        first.deploy(deployment("shop", web=service(replicas=3)))
        first.stop_server()
        begun = first.run_on_machine("cluster", "init", "--advertise", first.address)
        assert begun.returncode == 0, begun.stderr
        first.start()
        for machine in made.workers:
            machine.join_with(made.token("--server"), "--server", "--advertise", machine.address)
            machine.wait(machine._is_ready, f"{machine.name} to be ready", 30)
        wait_for_all(first)
        yield made


@pytest.fixture(scope="module")
def servers(cluster: Cluster) -> Iterator[list[Server]]:
    """Give each server a separate disk for etcd."""
    with contextlib.ExitStack() as made:
        found = []
        for machine in cluster.machines:
            server = Server(machine.name, machine.space, machine.data / "member")
            server.others = lambda machine=machine: [machine.server_pid()]
            machine.stop_server()
            running = os.pidfd_open(server.etcd())
            signal.pidfd_send_signal(running, signal.SIGTERM)
            assert select.select([running], [], [], 30)[0], "etcd does not end"
            os.close(running)
            server.disk = made.enter_context(contextlib.closing(Disk(machine.space, machine.data / "member" / "etcd")))
            machine.start()
            wait_for_all(machine)
            found.append(server)
        yield found


def fault_kinds(cluster: Cluster) -> Mapping[str, Callable[[Server], AbstractContextManager[None]]]:
    """Return the faults of the store, and one of the control process."""

    @contextlib.contextmanager
    def control_process_killed(server: Server) -> Iterator[None]:
        machine = next(machine for machine in cluster.machines if machine.name == server.name)
        machine.kill_server()
        try:
            yield
        finally:
            machine.start(ready=False)

    return {**ALL_FAULTS, "loses its control process": control_process_killed}


def test_no_write_is_lost_and_every_service_reaches_its_size(
    cluster: Cluster, servers: list[Server], tmp_path: Path
) -> None:
    seed = choose_seed(default=1)
    tasks = [
        Task(
            number=number,
            data=str(machine.data),
            output=str(tmp_path / f"report{number}"),
            seed=seed,
            keeps_member=False,
            pause_s=0.02,
        )
        for number, machine in enumerate(cluster.machines, start=1)
    ]
    clients, kinds, healed = Clients(servers, tasks), fault_kinds(cluster), []
    with contextlib.ExitStack() as failing:
        failing.callback(clients.kill)
        clients.wait_until_ready()
        begun = time.monotonic()
        for turn, fault in enumerate(schedule_faults(seed, SECONDS, list(kinds))):
            cause_fault(servers, fault, kinds)
            healed.append(measure_recovery_s(cluster, 3 + turn % 3))
            if time.monotonic() - begun > SECONDS:
                break
        took_s = time.monotonic() - begun
        reports = clients.end()
    print(f"{len(healed)} faults in {took_s:.0f} s; {summary(reports)}; all replicas after {max(healed):.1f} s at most")
    assert not find_faults(reports)
    assert sum(len(report.history) for report in reports) >= ENOUGH_PER_S * min(SECONDS, took_s)
    assert max(healed) < HEALED_S


def measure_recovery_s(cluster: Cluster, replicas: int) -> float:
    """Return the seconds until every server reports `replicas` ready replicas, a number that no earlier step asked
    for."""
    begun = time.monotonic()
    first, *others = cluster.machines
    first.wait(
        lambda: first.zlayer("scale", NAME, str(replicas), "--no-wait", check=False).returncode == 0, "scale", 30
    )
    for machine in (first, *others):
        machine.wait(lambda machine=machine: count_ready(machine) == replicas, f"{replicas} replicas", 30)
    return time.monotonic() - begun


def count_ready(machine: Machine) -> int:
    """Return the number of ready replicas; 0 if the machine does not answer."""
    if machine.zlayer("get", "replicas", NAME, check=False).returncode != 0:
        return 0
    return len(machine.addresses(NAME))


# -- failover ----------------------------------------------------------------------------------------------------------


def test_a_new_leader_decides_and_no_request_fails(
    cluster: Cluster, record_property: Callable[[str, object], None]
) -> None:
    first = cluster.server
    first.zlayer("scale", NAME, "3")
    for machine in cluster.machines:
        wait_for_all(machine)
        raise_priority(machine.server_pid(), Server(machine.name, machine.space, machine.data / "member").etcd())
    took = []
    with contextlib.ExitStack() as stack:
        loads = [stack.enter_context(steady_load(one, 10, seed=at)) for at, one in enumerate(cluster.machines)]
        for _ in range(FAILOVERS):
            took.append(measure_failover_s(cluster))
    failed, sent = sum(load.failed for load in loads), sum(load.sent for load in loads)
    row = f"| {len(took)} | {statistics.median(took):.1f} | {max(took):.1f} | {sent:,} | {failed} |"
    print(row, [round(seconds, 1) for seconds in took])
    record_property("failover", row)
    assert failed == 0
    assert statistics.median(took) <= WITHIN_S


def measure_failover_s(cluster: Cluster) -> float:
    """Kill control process and etcd of the leading server, scale on another one, and return the seconds until a replica
    is created."""
    name = next(node["name"] for node in cluster.server.json("node", "ls") if node["is_leader"])
    leading = next(machine for machine in cluster.machines if machine.name == name)
    other = next(machine for machine in cluster.machines if machine.name != name)
    etcd = Server(name, leading.space, leading.data / "member").etcd()
    killed_at = time.time()
    leading.kill_server()
    os.kill(etcd, signal.SIGKILL)
    other.wait(lambda: other.zlayer("scale", NAME, "4", "--no-wait", check=False).returncode == 0, "an answer", 20)

    def made() -> list[float]:
        answer = other.zlayer("events", NAME, "-o", "json", check=False)
        found = other.json("events", NAME) if answer.returncode == 0 else []
        return [one["at"] for one in found if one["kind"] == "created" and one["at"] > killed_at]

    took_s = float(min(other.wait(made, "a replica more", 20))) - killed_at
    leading.start()
    wait_for_all(leading)
    raise_priority(leading.server_pid(), Server(name, leading.space, leading.data / "member").etcd())
    other.zlayer("scale", NAME, "3")
    return took_s
