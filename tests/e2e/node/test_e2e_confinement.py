"""Security settings of containers, from the deployment file to what the program sees, and settings that the node
refuses."""

from pathlib import Path

import pytest
from rig.images import NOBODY
from rig.instance import Instance

pytestmark = pytest.mark.root

SPEC = """\
version: v1
deployment: shop
services:
  web:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    scale: {mode: fixed, replicas: 1}
    endpoints: [{name: http, protocol: http, port: 8080, expose: public}]
    health: {interval: 1s, check: {type: tcp}}
    update: {min_healthy_time: 0s, healthy_deadline: 15s}
    stop: {grace: 0s, drain: 0s}
    hostname: front
    extra_hosts: ["printer:192.0.2.77"]
    read_only: true
    shm_size: 8Mi
    ulimits: {nofile: {soft: 100, hard: 200}}
    sysctls: {net.core.somaxconn: 99}
    capabilities: {drop: [ALL]}
    resources: {cpu_weight: 50, pids: 77}
    files: [{target: /etc/app.conf, content: "answer = 42\\n"}]
    volumes:
      - {name: data, target: /data}
      - {tmpfs: true, target: /tmp, size: 1Mi}
"""
LOOK = (
    "hostname; cat /etc/app.conf; grep printer /etc/hosts; ulimit -n; cat /proc/sys/net/core/somaxconn; "
    "grep CapEff /proc/self/status; touch /x 2>&1; df -k /dev/shm | tail -1; cat /data/note; echo kept > /data/note"
)


def test_a_container_has_the_declared_confinement_and_keeps_its_volume(node: Instance) -> None:
    node.deploy(SPEC)
    text = node.zlayer("exec", "shop/web", "--", "sh", "-c", LOOK).stdout
    for piece in ("front\n", "answer = 42", "192.0.2.77\tprinter", "\n100\n", "\n99\n", "CapEff:\t0000000000000000"):
        assert piece in text, text
    assert "Read-only file system" in text
    assert "8192" in text
    (pid,) = [replica["pid"] for replica in node.replicas("shop/web")]
    node.deploy(SPEC.replace("soft: 100", "soft: 101"))
    (other,) = [replica["pid"] for replica in node.replicas("shop/web")]
    assert other != pid
    assert "kept" in node.zlayer("exec", "shop/web", "--", "cat", "/data/note").stdout
    assert (node.data / "volumes/shop/data/note").read_text() == "kept\n"


def test_a_forbidden_setting_fails_with_the_line_that_allows_it(node: Instance) -> None:
    done = node.deploy(SPEC.replace("read_only: true", "privileged: true"), check=False)
    assert done.returncode == 1
    assert "`allow_privileged: true`" in done.stdout + done.stderr


def test_an_added_capability_allows_its_system_calls(instance: Instance) -> None:
    instance.extra = ["--allow-capability", "SYS_ADMIN"]
    instance.start()
    spec = SPEC.replace("capabilities: {drop: [ALL]}", "capabilities: {add: [SYS_ADMIN]}\n    user: '0'")
    instance.deploy(spec)
    done = instance.zlayer("exec", "shop/web", "--", "sh", "-c", "hostname inside && hostname", check=False)
    assert done.stdout == "inside\n", done.stderr


def test_a_service_works_in_a_user_namespace_with_an_unprivileged_root(instance: Instance) -> None:
    instance.extra = ["--userns", "auto"]
    instance.start()
    instance.deploy(SPEC)
    text = instance.zlayer("exec", "shop/web", "--", "sh", "-c", LOOK).stdout
    for piece in ("front\n", "answer = 42", "192.0.2.77\tprinter", "\n99\n", "Read-only file system", "8192"):
        assert piece in text, text
    (pid,) = [replica["pid"] for replica in instance.replicas("shop/web")]
    assert Path(f"/proc/{pid}").stat().st_uid == 0x70000000 + NOBODY
    assert instance.get()[0] == 200
    instance.kill_server()
    instance.start()
    (same,) = [replica["pid"] for replica in instance.replicas("shop/web")]
    assert same == pid
    assert (instance.data / "volumes/shop/data/note").stat().st_uid == NOBODY
    instance.zlayer("cp", "/etc/hostname", "shop/web:/data/")
    assert instance.zlayer("exec", "shop/web", "--", "stat", "-c", "%u", "/data/hostname").stdout == f"{NOBODY}\n"
