"""Backup, proof and restore of a PostgreSQL database of 1 GB, with the limits for two idle cores."""

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest
from rig.data.postgres import write_postgres_image
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.quiet, pytest.mark.timeout(2400)]

MIB = 1 << 20
ROWS = 7_000_000
TABLE = f"""\
create table orders as select n, md5(n::text) as a, md5((n + 1)::text) as b, md5((n + 2)::text) as c
from generate_series(1, {ROWS}) n"""  # noqa: S608
TICKS = 100  # of /proc/PID/stat in a second


class Cost(msgspec.Struct, frozen=True):
    """What a command cost on the node."""

    wall_s: float
    cpu_s: float  # of restic
    memory_bytes: int  # of restic, at most


def sql(node: Instance, text: str) -> str:
    words = ("exec", "shop/db", "--", "psql", "-qtAc", text)
    return node.zlayer(*words, timeout_s=900, check=False).stdout.strip()


@pytest.fixture(scope="module")
def shop(module_node: Instance, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Instance]:
    """A node with the database and a target."""
    node, image = module_node, write_postgres_image(tmp_path_factory.mktemp("postgres"))
    volumes = [{"name": "data", "target": "/data"}]
    endpoints = [{"name": "sql", "protocol": "tcp", "port": 5432}]
    backup = {"schedule": "never"}
    node.deploy(
        deployment("shop", db={"image": {"name": image}, "volumes": volumes, "endpoints": endpoints, "backup": backup})
    )
    sql(node, TABLE)
    sql(node, "create index on orders (n)")
    assert int(sql(node, "select pg_database_size('postgres')")) > 1e9
    sql(node, "checkpoint")
    with rest_server(node.base / "offsite", node.space.enter([])) as address:
        node.zlayer("backup", "target", "add", "nas", address, piped=f"{USER}\n{PASSWORD}\n")
        yield node


def measure(node: Instance, *words: str) -> Cost:
    """Run a command, and measure restic meanwhile."""
    parent, started_at = str(node.server_pid()), time.monotonic()
    ticks: dict[str, int] = {}
    memory = 0
    client = node.spawn(*words)
    while client.poll() is None:
        for folder in Path("/proc").glob("[0-9]*"):
            try:
                name, _, rest = (folder / "stat").read_text().partition("(")[2].rpartition(")")
                fields = rest.split()
                if name == "restic" and fields[1] == parent:
                    ticks[folder.name] = int(fields[11]) + int(fields[12])
                    peak = re.search(r"VmHWM:\s+(\d+) kB", (folder / "status").read_text())
                    memory = max(memory, int(peak[1]) * 1024 if peak else 0)
            except OSError:  # the process has exited
                continue
        with suppress(subprocess.TimeoutExpired):
            client.wait(0.1)
    assert client.returncode == 0
    cost = Cost(time.monotonic() - started_at, sum(ticks.values()) / TICKS, memory)
    print(
        f"{' '.join(words)}: {cost.wall_s:.1f} s, restic {cost.cpu_s:.1f} s of CPU, {cost.memory_bytes / MIB:.0f} MiB"
    )
    return cost


def test_a_database_of_1_gb_is_backed_up_proven_and_restored_within_the_limits(shop: Instance) -> None:
    first = measure(shop, "backup", "create", "shop/db")
    sql(shop, f"update orders set c = 'changed' where n > {ROWS * 0.99}")  # noqa: S608
    later = measure(shop, "backup", "create", "shop/db")
    newest = shop.json("backup", "ls", "shop/db")[0]
    stored = sum(part["stored_bytes"] for part in newest["parts"])
    proof = measure(shop, "backup", "verify", "shop/db")
    restored = shop.zlayer("restore", "shop/db", "--yes", timeout_s=900).stdout
    restored_at = time.monotonic()
    shop.wait(lambda: sql(shop, "select 1") == "1", "the restored database", 60)
    starting_s = time.monotonic() - restored_at
    print(f"{stored / MIB:.1f} MiB new\n{restored}connected after another {starting_s:.1f} s")
    stopped = re.search(r"stopped for (\d+) s", restored)
    assert stopped is not None

    assert sql(shop, "select count(*) from orders where c = 'changed'") == str(ROWS // 100)
    assert stored < 30 * MIB
    for cost in (first, later):
        assert cost.cpu_s < 15
        assert cost.memory_bytes < 100 * MIB
    assert first.wall_s < 60
    assert later.wall_s < 45
    assert proof.wall_s < 150
    assert int(stopped[1]) + starting_s < 10


def test_ten_times_the_files_cost_at_most_ten_times_the_time(node: Instance) -> None:
    node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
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
