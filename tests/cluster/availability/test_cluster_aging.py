"""Memory and disk level off during a week of an idle cluster's writes, and during 1,000 deploys. `-s` shows figures."""

import contextlib
import json
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import grpc
import pytest
from rig.cluster import cluster_of
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

from zlayer.config import StoreLimits
from zlayer.model.cluster import STORE_PORT
from zlayer.store.etcd import calls
from zlayer.store.etcd import messages_pb2 as pb

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(5400)]

RECORDED_S = 30
COMPACTION_S = 300  # etcd's interval
WAL_FILE_MB = 64
SHORT_RETENTION = """
import msgspec, zlayer.daemon.lifecycle as lifecycle
from zlayer.config import RolloutLimits
copy, short = lifecycle.copy_config, RolloutLimits(keep_stopped_s=10.0, trim_every_s=10.0)
lifecycle.copy_config = lambda config: msgspec.structs.replace(copy(config), rollout=short)
"""


def measure_memory_mb(node: Instance) -> dict[str, int]:
    """Return the resident memory of each of the node's programs. The processes of a program share its mapped files."""
    own, shared = Counter(), Counter()
    for pid in {*node.space.processes()} - node._registry_pids() - {node.space.pid}:
        with contextlib.suppress(OSError, KeyError):  # it exits meanwhile
            name = Path(f"/proc/{pid}/exe").readlink().name
            kib = {key: int(n) for key, n in re.findall(r"Rss(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text())}
            own[name] += kib["Anon"]
            shared[name] = max(shared[name], kib["File"] + kib["Shmem"])
    return {name: round(kib * 1024 / 1e6) for name, kib in sorted((own + shared).items())}


def measure_disk_mb(folder: Path) -> float:
    done = subprocess.run(["du", "-sxB1", folder], capture_output=True, text=True, timeout=60, check=False)
    return round(int(done.stdout.split()[0]) / 1e6, 1)


def replay_week(folder: Path) -> None:
    """Record the cluster's writes, and repeat them under a key that no server watches. Print a line after each day."""
    keys = grpc.ssl_channel_credentials(
        *((folder / name).read_bytes() for name in ("authority.pem", "member.key", "member.pem"))
    )
    channel = grpc.secure_channel(
        f"127.0.0.1:{STORE_PORT}", keys, [("grpc.ssl_target_name_override", "store.zlayer.internal")]
    )
    read, write, compact = (
        channel.unary_unary(one.path, one.request.SerializeToString, one.answer.FromString)
        for one in (calls.RANGE, calls.TXN, calls.COMPACT)
    )

    def read_all(revision: int = 0) -> pb.RangeResponse:
        return read(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision), timeout=60)

    first = read_all().header.revision
    time.sleep(RECORDED_S)
    revisions = range(first + 1, read_all().header.revision + 1)
    values = [b"".join(one.value for one in read_all(at).kvs if one.mod_revision == at) for at in revisions]
    requests = [pb.TxnRequest(success=[pb.Operation(put=pb.PutRequest(key=b"\xff", value=one))]) for one in values]
    for day in range(1, 8):
        for _ in range(86400 // COMPACTION_S):
            for _ in range(COMPACTION_S // RECORDED_S // 2):
                futures = [write.future(request, timeout=60) for request in requests * 2]
                revision = max(future.result().header.revision for future in futures)
            with contextlib.suppress(grpc.RpcError):  # etcd's own compaction was first
                compact(pb.CompactRequest(revision=max(1, revision - StoreLimits().keep_revisions)), timeout=60)
        print(f"day {day}: {revision - first} writes of {sum(map(len, values)) // len(values)} bytes", flush=True)


def test_a_week_of_idle_writes_fills_no_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rig.instance.can_be_warm", lambda: False)  # forked servers would have all modules loaded
    with cluster_of(3) as cluster:
        cluster.start_servers(3)
        usual = {"check": {"type": "tcp", "port": 8080}}
        services = {f"web{n}": service("web:v1", endpoints=endpoint(host=f"{n}.test"), health=usual) for n in range(20)}
        cluster.server.deploy(deployment("shop", **services))
        program = f"import runpy, sys; sys.path = {sys.path!r}; runpy.run_path({__file__!r}, run_name='__main__')"
        argv, memory, disk = [sys.executable, "-c", program, str(cluster.server.data / "member")], [], []
        with subprocess.Popen(cluster.server.space.enter(argv), stdout=subprocess.PIPE, text=True) as replay:
            for line in replay.stdout:
                programs = [measure_memory_mb(machine) for machine in cluster.workers]  # without the replay's process
                memory.append(max(sum(one.values()) for one in programs))
                disk.append(max(measure_disk_mb(machine.data / "member") for machine in cluster.machines))
                print(line.strip(), f"{memory[-1]} MB of memory, {disk[-1]} MB of disk", programs, flush=True)
        assert (replay.returncode, len(memory)) == (0, 7)
        print("at the end:", *(measure_memory_mb(machine) for machine in cluster.machines))
        assert max(memory[4:]) < 1.1 * max(memory[:4])
        assert disk[-1] < max(disk[:4]) + 2 * WAL_FILE_MB  # etcd deletes old files every 30 s
        assert cluster.server.cluster_status()["may_fail"] == 1


def test_a_thousand_deploys_fill_no_node() -> None:
    with Instance() as node:
        node.preparation = SHORT_RETENTION
        node.start(warm=False)
        image, memory, disk = service("web:v1")["image"], [], []
        cron = {"rtype": "cron", "schedule": "* * * * *", "image": image, "command": {"entrypoint": ["true"]}}
        node.deploy(deployment("clock", tick=cron))

        def is_ready(revision: int) -> bool:
            state = json.loads(node.api("GET", "/api/v1/deployments/shop/status").body)["deployment"]
            return (state["revision"], state["status"]) == (revision, "ready")

        for number in range(1, 1001):
            web = service("web:v1", env={"CHANGE": str(number)}, stop={"signal": "SIGKILL", "drain": "0s"})
            sent = node.api("POST", "/api/v1/deployments", json.dumps({"spec": deployment("shop", web=web)}))
            assert sent.status == 201, sent.body
            node.wait(lambda revision=number: is_ready(revision), "the rollout")
            if number % 100 == 0:
                programs = measure_memory_mb(node)
                memory.append(sum(size for name, size in programs.items() if name.startswith(("python", "zlayer"))))
                disk.append(measure_disk_mb(node.data))
                print(f"{number} deploys: {memory[-1]} MB of memory, {disk[-1]} MB of disk", programs, flush=True)
        assert min(memory[-2:]) < 1.03 * max(memory[:5])
        assert min(disk[-2:]) < 1.1 * max(disk[:5])


if __name__ == "__main__":
    replay_week(Path(sys.argv[1]))
