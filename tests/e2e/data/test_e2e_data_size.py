"""Backup, proof and restore of a PostgreSQL database of 1 GB, with limits for memory and stored bytes."""

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest
from rig.data.large_database import ROWS_OF_1_GB, deploy_orders, sql
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(2400)]

MIB = 1 << 20


class Cost(msgspec.Struct, frozen=True):
    """What a command cost on the node."""

    wall_s: float
    memory_bytes: int  # of restic, at most


@pytest.fixture(scope="module")
def shop(module_node: Instance, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Instance]:
    """A node with the database and a target."""
    node = module_node
    deploy_orders(node, tmp_path_factory.mktemp("postgres"), ROWS_OF_1_GB)
    assert int(sql(node, "select pg_database_size('postgres')")) > 1e9
    with rest_server(node.base / "offsite", node.space.enter([])) as address:
        node.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
        yield node


def measure(node: Instance, *words: str) -> Cost:
    """Run a command, and measure restic meanwhile."""
    parent, started_at = str(node.server_pid()), time.monotonic()
    memory = 0
    client = node.spawn(*words)
    while client.poll() is None:
        for folder in Path("/proc").glob("[0-9]*"):
            try:
                name, _, rest = (folder / "stat").read_text().partition("(")[2].rpartition(")")
                fields = rest.split()
                if name == "restic" and fields[1] == parent:
                    peak = re.search(r"VmHWM:\s+(\d+) kB", (folder / "status").read_text())
                    memory = max(memory, int(peak[1]) * 1024 if peak else 0)
            except OSError:  # the process has exited
                continue
        with suppress(subprocess.TimeoutExpired):
            client.wait(0.1)
    assert client.returncode == 0
    cost = Cost(time.monotonic() - started_at, memory)
    print(f"{' '.join(words)}: {cost.wall_s:.1f} s, restic {cost.memory_bytes / MIB:.0f} MiB")
    return cost


def test_a_database_of_1_gb_is_backed_up_proven_and_restored_within_the_limits(shop: Instance) -> None:
    first = measure(shop, "backup", "create", "shop/db")
    sql(shop, f"update orders set c = 'changed' where n > {ROWS_OF_1_GB * 0.99}")  # noqa: S608
    later = measure(shop, "backup", "create", "shop/db")
    newest = shop.json("backup", "ls", "shop/db")[0]
    stored = sum(part["stored_bytes"] for part in newest["parts"])
    measure(shop, "backup", "verify", "shop/db")
    shop.zlayer("restore", "shop/db", "--yes", timeout_s=900)
    shop.wait(lambda: sql(shop, "select 1") == "1", "the restored database", 60)

    assert sql(shop, "select count(*) from orders where c = 'changed'") == str(ROWS_OF_1_GB // 100)
    assert stored < 30 * MIB
    assert max(first.memory_bytes, later.memory_bytes) < 100 * MIB


@pytest.mark.quiet
def test_ten_times_the_files_cost_at_most_ten_times_the_time(node: Instance) -> None:
    node.add_target("nas", str(node.base / "nas"))
    times = []
    for count in (2_000, 20_000):
        name = f"files{count}"
        fields = {"endpoints": [], "volumes": [{"name": "data", "target": "/data"}], "backup": {"schedule": "never"}}
        node.deploy(deployment(name, app=service(**fields)))
        for number in range(count):
            path = node.data / f"volumes/{name}/data/{number // 100}/{number}"
            path.parent.mkdir(exist_ok=True)
            path.write_text(f"{number:1000}")
        commands = (("backup", "create", f"{name}/app"), ("restore", f"{name}/app", "--yes"))
        times.append([measure(node, *words).wall_s for words in commands])
    for small_s, large_s in zip(*times, strict=True):
        assert large_s <= 10 * small_s
