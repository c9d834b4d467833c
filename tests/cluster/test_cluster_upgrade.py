"""Upgrading a cluster node by node as `zlayer upgrade` advises, under load: two releases run side by side."""

import contextlib
import itertools
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.data.postgres import write_postgres_image
from rig.data.row_client import CONNECT_S, TABLE, Ack, RowClient
from rig.earlier_release import earlier_release
from rig.namespaces import Namespaces
from rig.next_release import NEXT, next_release
from rig.specs import deployment, service
from rig.steady_load import steady_load

from zlayer import __version__
from zlayer.model.editions import KNOWN

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]

ROOT = Path(__file__).parents[2]
NEW = deployment("new", web=service(replicas=1, endpoints=[], health={}, labels={"colour": "red"}))


def start_nodes(cluster: Cluster) -> None:
    """Start two servers and a worker."""
    first, second, worker = cluster.machines
    first.start()
    first.stop_server()
    begun = first.run_on_machine("cluster", "init", "--advertise", first.address)
    assert begun.returncode == 0, begun.stderr
    first.start()
    second.join_with(cluster.token("--server"), "--server", "--advertise", second.address)
    worker.join_with(cluster.token())
    for machine in (second, worker):
        machine.wait(machine._is_ready, f"{machine.name} to be ready")


def restart(machine: Machine, program: Path) -> None:
    machine.stop_server()
    machine.program = program
    machine.start()


def edition(machine: Machine) -> int:
    return int(machine.json("cluster", "status")["edition"])


def test_two_releases_run_side_by_side_until_the_last_node_is_upgraded(tmp_path: Path) -> None:
    newer = next_release(tmp_path)
    with cluster_of(3) as cluster:
        first, second, worker = cluster.machines
        start_nodes(cluster)
        first.deploy(deployment("shop", web=service(replicas=3)))
        before = {replica["allocation"]: replica["pid"] for replica in first.replicas("shop/web")}
        with steady_load(first, 20) as one, steady_load(worker, 20, seed=2) as two:
            for machine, asked in ((second, first), (first, second), (worker, first)):
                advice = asked.json("upgrade", "--to", NEXT)
                assert (advice["next"], advice["obstacle"]) == (machine.name, "")
                restart(machine, newer)
                if machine is second:  # downgrade, and upgrade again
                    refused = second.deploy(NEW, check=False)
                    assert (refused.returncode, "labels cannot be used yet" in refused.stderr) == (1, True)
                    restart(second, ROOT)
                    restart(second, newer)
                asked.zlayer("upgrade", "--to", NEXT, "--check")
                assert edition(first) == KNOWN.newest or machine is worker
            first.wait(lambda: edition(second) == KNOWN.newest + 1, "the new edition")
            second.deploy(NEW)
            _check_late_downgrade(first, second, worker)
        assert (one.failed, two.failed) == (0, 0)
        assert min(one.sent, two.sent) > 100
        assert {replica["allocation"]: replica["pid"] for replica in first.replicas("shop/web")} == before


def _check_late_downgrade(first: Machine, second: Machine, worker: Machine) -> None:
    """Check that a node with a release that is too old names the release to install, and keeps its replicas running."""
    for machine in (second, worker):
        machine.stop_server()
        machine.program = ROOT
        machine.start(ready=False)
    assert second.server is not None
    assert second.server.wait(timeout=60) == 1
    second.server = None
    assert f"zlayer {__version__} is too old for this state" in second.log_end()
    told = worker.wait(lambda: worker.api_checks().get("server", ""), "the worker's word")
    worker.wait(lambda: NEXT in worker.api_checks().get("server", ""), f"the refusal, not {told}")
    message = next(node["message"] for node in first.json("node", "ls") if node["name"] == worker.name)
    assert f"install zlayer {NEXT} on it" in message


def _connect(pid: int, address: str) -> tuple[socket.socket, Callable[[], bool]]:
    """Connect to PostgreSQL from the network of a container."""
    with contextlib.ExitStack() as stack:
        channel = stack.enter_context(Namespaces.socket(SimpleNamespace(pid=pid)))
        channel.settimeout(CONNECT_S)
        channel.connect((address, 5432))
        stack.pop_all()
    return channel, lambda: True


def _read_rows(machine: Machine, name: str) -> set[int]:
    return set(
        map(int, machine.zlayer("exec", name, "--", "psql", "-qtAc", "table written", check=False).stdout.split())
    )


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("nodes", "servers"), [(1, 1), (3, 2), (3, 3)])
@pytest.mark.release
def test_an_upgrade_from_the_last_release_loses_no_request_or_row(tmp_path: Path, nodes: int, servers: int) -> None:
    earlier, acks = earlier_release(tmp_path / "release", "e970a0269"), list[Ack]()
    db = {
        "image": {"name": write_postgres_image(tmp_path / "image")},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": "/data"}],
        "backup": {"schedule": "never"},
    } | ({"standby": {"synchronous": servers == 3}} if nodes > 1 else {})
    shop = partial(deployment, "shop", db=db, app=service(replicas=nodes, endpoints=[]))
    with cluster_of(nodes) as cluster:
        first, machines = cluster.server, {machine.name: machine for machine in cluster.machines}
        for machine in cluster.machines:
            machine.program = earlier
        cluster.start_servers(servers) if servers > 1 else cluster.start()
        first.deploy(shop(web=service(replicas=3)))
        first.zlayer("exec", "shop/db", "--", "psql", "-c", TABLE)
        ready = "s behind, synchronous" if servers == 3 else "s behind"
        first.wait(lambda: nodes == 1 or ready in first.zlayer("status", check=False).stdout, "the standby", 90)
        hosts = first.zlayer("exec", "shop/app", "--", "cat", "/etc/hosts").stdout.splitlines()
        address = next(line.split()[0] for line in hosts if "db" in line.split())
        before = {replica["pid"] for replica in first.replicas("shop/web")}
        with contextlib.ExitStack() as stack:
            loads = [stack.enter_context(steady_load(machine, 20)) for machine in cluster.machines]
            for number, app in enumerate(first.replicas("shop/app")):
                connect = partial(_connect, app["pid"], address)
                stack.enter_context(RowClient(str(number), connect, itertools.count(number, nodes), acks))
            first.wait(lambda: len({ack.client for ack in acks}) == nodes, "writes to the earlier release")
            for _ in machines:
                restart(machines[first.json("upgrade", "--to", __version__)["next"]], ROOT)
                first.zlayer("upgrade", "--to", __version__, "--check")
            assert {node["version"] for node in first.json("node", "ls")} == {__version__}
            first.wait(lambda: edition(first) == KNOWN.newest, "the newest edition")
            assert {replica["pid"] for replica in first.replicas("shop/web")} == before
            first.deploy(shop(web=service(replicas=3, env={"VERSION": "2"})))
            count = len(acks)
            first.wait(lambda: len({ack.client for ack in acks[count:]}) == nodes, "writes to the new release")
        print(f"{sum(load.sent for load in loads)} requests, {len(acks)} rows")
        assert [load.failed for load in loads] == [0] * nodes
        assert min(load.sent for load in loads) > 40
        rows = {ack.row for ack in acks}
        assert {row - nodes for row in rows if row >= nodes} <= rows, "an insert has failed"
        assert len({ack.server for ack in acks}) == 1, "the database was restarted"
        assert rows <= _read_rows(first, "shop/db")
        if nodes > 1:  # the standby that the earlier release has built can still take over
            assert "built again" not in first.zlayer("events", "shop").stdout
            first.zlayer("node", "drain", first.replicas("shop/db")[0]["node"], "--yes", timeout_s=330)
            assert rows <= _read_rows(first, "shop/db")
