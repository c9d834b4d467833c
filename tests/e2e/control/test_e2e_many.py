"""Twenty deployments at the same time, and their memory while idle."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.machine_state import pids_of, wait_for_containers
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

COUNT, REPLICAS = 20, 2
RSS_CAP_MIB = 160


@pytest.mark.long
def test_twenty_deployments_start_idle_and_stop(instance: Instance) -> None:
    node = instance
    node.start(warm=False)  # a forked process would share memory, which is measured here
    began = time.monotonic()
    for number in range(COUNT):
        text = deployment(
            f"d{number:02}",
            web=service("web:v1", REPLICAS, endpoints=endpoint(host=f"d{number:02}.test"), health={}),
        )
        node.zlayer("deploy", str(node.spec_file(text)), "--detach")
    node.wait(lambda: statuses(node) == ["ready"] * COUNT, "all to be ready", 90)
    print(f"{COUNT} deployments of {REPLICAS} ready after {time.monotonic() - began:.1f} s")
    assert all(node.ask("/version", host=f"d{number:02}.test").status == 200 for number in range(COUNT))

    pids = [node.server_pid(), *pids_of(node, "zlayer-dataplane")]
    time.sleep(3)  # waits for work that follows the last start
    rss = {pid: rss_mib(pid) for pid in pids}
    print(f"idle with {COUNT} services: {sum(rss.values()):.0f} MiB resident {rss}")

    began = time.monotonic()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda number: node.zlayer("down", f"d{number:02}"), range(COUNT)))
    print(f"all gone after {time.monotonic() - began:.1f} s")
    wait_for_containers(node, 0)
    assert sum(rss.values()) <= RSS_CAP_MIB


def statuses(node: Instance) -> list[str]:
    return [one["status"] for one in node.json("get", "deployments")]


def rss_mib(pid: int) -> float:
    """Return the proportional resident set size (Pss of proc(5) smaps_rollup)."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) / 1024
    return 0.0
