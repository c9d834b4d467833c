"""Other programs interfere with our processes and networks on the machine: this is detected, reported and repaired."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.machine_state import pids_of, wait_for_containers
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def is_replaced(node: Instance, before: dict[str, object]) -> bool:
    """Return whether the replica runs in a new container and is ready."""
    (now,) = node.replicas("shop/web")
    return bool(now["is_ready"] and now["container"] != before["container"])


@pytest.fixture
def shop(shared: Instance) -> Instance:
    """`shop/web` with one replica."""
    shared.deploy(deployment("shop", web=service("web:v1")))
    return shared


def test_a_killed_container_is_reported_and_replaced(shop: Instance) -> None:
    (before,) = shop.replicas("shop/web")
    os.kill(before["pid"], signal.SIGKILL)
    shop.wait(lambda: is_replaced(shop, before), "another container")
    assert "ended by SIGKILL" in shop.zlayer("events", "shop").stdout
    wait_for_containers(shop, 1)
    assert shop.get("/")[0] == 200


def test_a_container_survives_its_conmon_and_can_be_stopped(shop: Instance) -> None:
    (before,) = shop.replicas("shop/web")
    (monitor,) = pids_of(shop, "conmon")
    os.kill(monitor, signal.SIGKILL)
    assert shop.get("/")[0] == 200
    os.kill(before["pid"], signal.SIGKILL)
    shop.wait(lambda: is_replaced(shop, before), "another container")
    assert "conmon ended before the container" in shop.zlayer("events", "shop").stdout
    wait_for_containers(shop, 1)


def oci_program(shop: Instance) -> str:
    """Return the OCI runtime that the node uses, or the wrapper around it."""
    binary = str(json.loads((shop.data / "agent/runtime.json").read_bytes())["oci_binary"])
    wrapper = shop.run / f"{binary}-hybrid"
    return str(wrapper) if wrapper.exists() else binary


def test_a_container_deleted_by_its_oci_runtime_is_replaced(shop: Instance) -> None:
    (before,) = shop.replicas("shop/web")
    # The exit code is ignored: the node may already be removing the container while the command runs.
    delete = f"{oci_program(shop)} --root {shop.run}/oci delete --force {before['container']} || true"
    shop.inside("sh", "-c", delete)
    shop.wait(lambda: is_replaced(shop, before), "another container")
    wait_for_containers(shop, 1)


def test_flushed_rules_and_deleted_links_are_restored(shop: Instance) -> None:
    (before,) = shop.replicas("shop/web")
    rules = shop.inside("nft", "-s", "list", "table", "inet", shop.tag)
    shop.inside("nft", "flush", "ruleset")
    link = next(word for word in shop.inside("ip", "-o", "link").split() if word.startswith("zlv")).split("@")[0]
    shop.inside("ip", "link", "del", link)
    shop.wait(lambda: shop.try_get("/") == 200, "the way to the container")
    assert sorted(shop.inside("nft", "-s", "list", "table", "inet", shop.tag).split()) == sorted(rules.split())
    (after,) = shop.replicas("shop/web")
    assert after["pid"] == before["pid"]
    assert "network-repaired" in shop.zlayer("events").stdout


def test_a_firewall_that_blocks_containers_is_opened_or_reported_with_a_fix(shop: Instance) -> None:
    def other(name: str, rules: str) -> None:
        shop.inside("nft", f"table {name} {{ chain FORWARD {{ type filter hook forward priority 0; {rules} }}; }}")

    def status() -> tuple[int, str]:
        done = shop.zlayer("status", check=False)
        return done.returncode, done.stdout

    other("ip filter", "policy drop;")  # the policy that Docker sets
    shop.wait(lambda: "zlv" in shop.inside("nft", "list", "table", "ip", "filter"), "the rules for containers")
    shop.wait(lambda: status()[0] == 0, "a good status")
    shop.inside("nft", "delete", "table", "ip", "filter")
    other("inet wall", "reject;")
    shop.inside("nft", "delete", "table", "inet", shop.tag)  # triggers a check immediately, instead of within 30 s
    command = "nft insert rule inet wall FORWARD iifname 'zlv*' accept"
    shop.wait(lambda: status()[0] == 1 and command in " ".join(status()[1].split()), "the cure in the status")
    doctor = shop.inside("sh", "-c", f"{Path(sys.executable).with_name('zlayer')} doctor || echo ended with $?")
    assert "nft insert rule inet wall FORWARD" in doctor
    assert "ended with 1" in doctor
    shop.inside("nft", "delete", "table", "inet", "wall")
    shop.inside("nft", "delete", "table", "inet", shop.tag)
    shop.wait(lambda: status()[0] == 0, "a good status")


def test_doctor_sees_at_once_that_its_command_has_opened_a_port(instance: Instance) -> None:
    def check_ports() -> dict[str, object]:
        doctor = f"{Path(sys.executable).with_name('zlayer')} doctor -o json --data-dir {instance.data} || true"
        return next(one for one in json.loads(instance.inside("sh", "-c", doctor)) if one["name"] == "public ports")

    instance.inside("nft", "table inet wall { chain in { type filter hook input priority 0; tcp dport 8080 drop; }; }")
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    closed = check_ports()
    assert not closed["is_good"]
    instance.inside("sh", "-c", closed["fix"])
    assert check_ports()["is_good"]


def test_a_container_without_its_namespace_is_replaced(shop: Instance) -> None:
    (before,) = shop.replicas("shop/web")
    shop.inside("umount", str(shop.run / "netns" / before["container"]))
    # the kernel reports this change; the missing namespace is found by a check every 30 s
    shop.inside("nft", "flush", "ruleset")
    shop.wait(lambda: is_replaced(shop, before), "another container")
    assert "another program removed its network" in shop.zlayer("events", "shop").stdout
    wait_for_containers(shop, 1)
    assert shop.get("/")[0] == 200


def test_killed_data_plane_processes_leave_an_event(shop: Instance) -> None:
    for role, name in (("worker", "worker"), ("keeper", "supervisor")):
        (pid,) = pids_of(shop, "zlayer-dataplane", role)
        os.kill(pid, signal.SIGKILL)
        shop.wait(lambda name=name: f"data plane's {name}" in shop.zlayer("events").stdout, f"the {name}'s event")
    # the next process starts after the event was written
    shop.wait(lambda: shop.try_get("/") == 200, "an answer of the next one")


def test_uninstall_also_ends_a_worker_without_supervisor(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    instance.kill_server()
    (keeper,) = pids_of(instance, "zlayer-dataplane", "keeper")
    os.kill(keeper, signal.SIGKILL)
    instance.wait(lambda: not pids_of(instance, "zlayer-dataplane", "keeper"), "the keeper's end")
    assert pids_of(instance, "zlayer-dataplane", "worker")
    instance.uninstall()
    assert not pids_of(instance, "zlayer-dataplane")
    assert not pids_of(instance, "conmon")


def test_a_second_instance_with_the_same_range_is_refused_and_does_not_disturb_the_first(shop: Instance) -> None:
    (before,) = shop.replicas("shop/web")
    rules = shop.inside("nft", "--stateless", "list", "ruleset")
    with Instance() as other:
        other.join(shop)
        done = other.run_serve("--address-range", "10.200.0.0/16")
        assert done.returncode == 1
        assert "overlap" in done.stderr
        other.uninstall()
    assert shop.inside("nft", "--stateless", "list", "ruleset") == rules
    assert shop.get("/")[0] == 200
    assert shop.replicas("shop/web")[0]["pid"] == before["pid"]
    assert isinstance(done, subprocess.CompletedProcess)
