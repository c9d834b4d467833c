"""A year in minutes on a small server: deploys, previews, a cron, a crash loop and a loud log, with clock jumps."""

import os
import shutil
import sys
import time
from pathlib import Path

import pytest
from rig.clock_jumps import JumpingClock
from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.node.image_rig import build
from rig.small_machine import memory_limit, use_small_disk
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3600)]

DISK_MIB, IMAGE_MIB, STEPS = 700, 55, 128
STEP_S = 366 * 86400 // STEPS
GROWTH = 1.05
# pathlib interns the parts of paths. After some 40,000 new names, CPython doubles its table of interned strings, and
# then keeps that size. This moves the one step of several MB before the first sample.
GROW_INTERNED_TABLE = """\
import sys
kept = [sys.intern(f"kept-{number}") for number in range(90_000)]
del kept"""
ORDERS = """\
until psql -qc 'create table if not exists orders as select 0 n'; do sleep 1; done
while sleep 0.2; do psql -qc 'update orders set n = n + 1' || echo a write failed; done"""
COUNT_RECORDS = """\
import apsw, sys
print(apsw.Connection(sys.argv[1], flags=apsw.SQLITE_OPEN_READONLY).execute("SELECT count(*) FROM live").get)"""
APP = """\
version: v1
deployment: shop
services:
  web:
    image: {{name: "zlayer.local/shop/web:{step}"}}
    endpoints: [{{name: http, protocol: http, port: 8080, host: shop.example, expose: public}}]
    update: {{min_healthy_time: 0s}}
    stop: {{grace: 0s, drain: 0s}}
environments:
  preview: {{host: "*.preview.example", keep: 1d}}
"""


def busybox(script: str, **fields: object) -> dict[str, object]:
    image = {"name": "127.0.0.1:3675/zlayer/web:v1"}
    return {"image": image, "command": {"entrypoint": ["sh", "-c", script]}, **fields}


def push_version(node: Instance, step: int) -> None:
    """Push an image with a new layer of random bytes."""
    tar = build.write_tar([build.Entry("code", os.urandom(IMAGE_MIB << 20)), build.Entry("index.html", b"%d" % step)])
    layer = build.Layer(tar, build.digest_of(tar), build.LAYER.removesuffix("+gzip"))
    folder, process = node.base / "version", {"Cmd": ["/bin/httpd", "-f", "-p", "8080", "-h", "/"]}
    build.write_layout(folder, [build.Image("v1", (build.base_layer(), layer), process)])
    node.zlayer("push", str(folder), f"zlayer.local/shop/web:{step}", "--tag", "v1")
    shutil.rmtree(folder)


def measure(node: Instance) -> dict[str, int]:
    process = Path(f"/proc/{node.server_pid()}")
    used_bytes, inodes = node.inside("df", "-B1", "--output=used,iused", str(node.data)).split()[-2:]
    records = int(node.inside(sys.executable, "-c", COUNT_RECORDS, str(node.data / "store.sqlite")))
    return {
        "disk": int(used_bytes),
        "inodes": int(inodes),
        "records": records,
        "descriptors": len(list((process / "fd").iterdir())),
        "mounts": len((process / "mountinfo").read_text().splitlines()),
        "series": sum(not line.startswith(b"#") for line in node.api("GET", "/metrics").body.splitlines()),
        "memory": int((process / "statm").read_text().split()[1]),
    }


def test_a_year_of_deploys_harms_no_service_and_nothing_grows(instance: Instance) -> None:
    assert STEPS * IMAGE_MIB >= 10 * DISK_MIB
    clock, image = JumpingClock(instance.base), {"name": write_postgres_image(instance.base / "postgres")}
    use_small_disk(instance, DISK_MIB)
    instance.preparation = GROW_INTERNED_TABLE
    clock.start(instance)
    sql = [{"name": "sql", "protocol": "tcp", "port": 5432}]
    database = {"image": image, "endpoints": sql, "volumes": [{"name": "data", "target": "/data"}]}
    client = {"image": image, "env": {"PGHOST": "db"}, "command": {"entrypoint": ["sh", "-c", ORDERS]}}
    loud = busybox("while sleep 0.1; do seq 500; done", logs={"max_size": "1Mi"})
    cron = busybox("true", rtype="cron", schedule="30 2 * * *")
    instance.deploy(deployment("bank", db=database, client=client, loud=loud, cron=cron))
    instance.zlayer("deploy", "--detach", str(instance.spec_file(deployment("sick", app=busybox("echo no; exit 1")))))
    memory_limit(instance).write_text(str(700 << 20))

    def find_pids() -> list[int]:
        return [instance.replicas(f"bank/{name}")[0]["pid"] for name in ("db", "client", "loud")]

    def has_caught_up() -> bool:
        events = instance.json("events", "bank/cron")
        is_ready = instance.json("node", "describe", "node-1")["node"]["state"] == "ready"
        return is_ready and any(event["at"] > time.time() + clock.offset_s - STEP_S / 2 for event in events)

    pids, samples = find_pids(), []
    for step in range(STEPS):
        push_version(instance, step)
        file = str(instance.spec_file(APP.format(step=step)))
        instance.zlayer("deploy", file)
        if step % 4 == 0:
            instance.zlayer("ship", file, "--preview", f"branch-{step}")
        samples.append(measure(instance))
        print(step, samples[-1])
        clock.jump(STEP_S)
        instance.wait(has_caught_up, "the node to notice the jump", 60)

    assert find_pids() == pids
    assert "a write failed" not in instance.zlayer("logs", "bank/client").stdout
    assert int(instance.zlayer("exec", "bank/db", "--", "psql", "-qtAc", "select n from orders").stdout) > STEPS
    for name in samples[0]:
        values = [sample[name] for sample in samples]
        if name == "disk":  # the peak counts: a busy machine collects the oldest image before many samples in a row
            middle, end = max(values[: STEPS // 2]), max(values[STEPS // 2 :])
        else:  # a sample may include a preview or a running check, so the least of some steps counts
            middle, end = (min(values[at - 16 : at]) for at in (STEPS // 2, STEPS))
        assert end <= GROWTH * middle, name
