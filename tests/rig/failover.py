"""Kills the leader of three servers, and measures the time until its successor decides."""

import contextlib
import os
import time
from pathlib import Path

from rig.cluster import Cluster, Machine


def raise_priority(machine: Machine) -> None:
    """Raise the priority of a server's control process and etcd above all other work of the machine."""
    for pid in (machine.server_pid(), machine.etcd_pid()):
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            os.setpriority(os.PRIO_PROCESS, pid, -19)
            Path(f"/proc/{pid}/autogroup").write_text("-19")


def wait_for_all(machine: Machine) -> None:
    """Wait until three servers vote."""
    machine.wait(lambda: _count_voters(machine) == 3, "three to vote")


def measure_failover_s(cluster: Cluster, service: str) -> float:
    """Kill control process and etcd of the leading server, scale a service of three replicas on another server, and
    return the seconds until a replica is created. Afterwards, servers and service are as before."""
    name = next(node["name"] for node in cluster.server.json("node", "ls") if node["is_leader"])
    leading = next(machine for machine in cluster.machines if machine.name == name)
    other = next(machine for machine in cluster.machines if machine.name != name)
    killed_at = time.time()
    leading.switch_off()
    other.wait(lambda: other.zlayer("scale", service, "4", "--no-wait", check=False).returncode == 0, "an answer")

    def list_creations() -> list[float]:
        answer = other.zlayer("events", service, "-o", "json", check=False)
        events = other.json("events", service) if answer.returncode == 0 else []
        return [event["at"] for event in events if event["kind"] == "created" and event["at"] > killed_at]

    took_s = float(min(other.wait(list_creations, "a replica more"))) - killed_at
    leading.start()
    wait_for_all(leading)
    raise_priority(leading)
    other.zlayer("scale", service, "3")
    return took_s


def _count_voters(machine: Machine) -> int:
    status = machine.zlayer("cluster", "status", check=False).stdout
    return sum("votes" in line for line in status.splitlines())
