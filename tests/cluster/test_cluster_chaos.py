"""Three complete servers under faults in random order: `make faults`.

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
from rig.failover import measure_failover_s, raise_priority, wait_for_all
from rig.seeds import choose_seed
from rig.specs import deployment, service
from rig.steady_load import steady_load

from zlayer.base import system_calls

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

SECONDS = float(os.environ.get("CLUSTER_SECONDS") or 420)
FAILOVERS = int(os.environ.get("CLUSTER_FAILOVERS") or 20)
OPERATIONS_PER_FAULT = 100  # at least, on the store; a shorter history would prove little
NAME = "shop/web"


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
            machine.wait(machine._is_ready, f"{machine.name} to be ready")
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
            running = system_calls.pidfd_open(server.etcd())
            system_calls.pidfd_send_signal(running, signal.SIGTERM)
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


@pytest.mark.long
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
    assert sum(len(report.history) for report in reports) >= OPERATIONS_PER_FAULT * len(healed)


def measure_recovery_s(cluster: Cluster, replicas: int) -> float:
    """Return the seconds until every server reports `replicas` ready replicas, a number that no earlier step asked
    for."""
    begun = time.monotonic()
    first, *others = cluster.machines
    first.wait(lambda: first.zlayer("scale", NAME, str(replicas), "--no-wait", check=False).returncode == 0, "scale")
    for machine in (first, *others):
        machine.wait(lambda machine=machine: count_ready(machine) == replicas, f"{replicas} replicas")
    return time.monotonic() - begun


def count_ready(machine: Machine) -> int:
    """Return the number of ready replicas; 0 if the machine does not answer."""
    if machine.zlayer("get", "replicas", NAME, check=False).returncode != 0:
        return 0
    return len(machine.addresses(NAME))


# -- failover ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("failovers", [1, pytest.param(FAILOVERS, marks=pytest.mark.long)], ids=["once", "often"])
def test_a_new_leader_decides_and_no_request_fails(
    cluster: Cluster, failovers: int, record_property: Callable[[str, object], None]
) -> None:
    first = cluster.server
    first.zlayer("scale", NAME, "3")
    for machine in cluster.machines:
        wait_for_all(machine)
        raise_priority(machine)
    took = []
    with contextlib.ExitStack() as stack:
        loads = [stack.enter_context(steady_load(one, 10, seed=at)) for at, one in enumerate(cluster.machines)]
        for _ in range(failovers):
            took.append(measure_failover_s(cluster, NAME))
    failed, sent = sum(load.failed for load in loads), sum(load.sent for load in loads)
    row = f"| {len(took)} | {statistics.median(took):.1f} | {max(took):.1f} | {sent:,} | {failed} |"
    print(row, [round(seconds, 1) for seconds in took])
    record_property("failover", row)
    assert failed == 0
