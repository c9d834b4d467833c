"""`--log-driver journald`: the journal gets the output of containers, and `zlayer logs` still works."""

import contextlib
import json
import subprocess
from collections.abc import Iterator

import pytest
from rig.instance import Instance
from rig.node.containerd import Containerd

pytestmark = pytest.mark.root

JOURNAL = "/run/log/journal"
OWN = f"""
mkdir -p /run/systemd /run/log && mount -t tmpfs journal /run/systemd && mount -t tmpfs journal /run/log
mkdir -p /run/systemd/journal {JOURNAL} && exec /lib/systemd/systemd-journald
"""
TALK = """\
version: v1
deployment: lab
services:
  talk:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    command: {entrypoint: [sh, -c, "echo fine; echo bad >&2; exec sleep 1000"]}
    scale: {mode: fixed, replicas: 1}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
"""


@pytest.fixture
def journal(instance: Instance) -> Iterator[None]:
    """A journald that only the instance's mount namespace can see."""
    daemon = subprocess.Popen(instance.space.enter(["sh", "-c", OWN]), stdin=subprocess.DEVNULL)
    instance.wait(lambda: "socket" in instance.inside("sh", "-c", "ls /run/systemd/journal || true"), "journald")
    yield
    daemon.terminate()
    daemon.wait(timeout=20)


@contextlib.contextmanager
def runtime(instance: Instance, kind: str) -> Iterator[None]:
    """Let the node use this container runtime."""
    if kind == "oci":
        yield
        return
    daemon = Containerd(instance.space.enter([]))
    daemon.start()
    words = ["--containerd-socket", str(daemon.socket)]
    instance.extra += ["--runtime", "containerd", *words]
    try:
        yield
        instance.stop_server()
        instance.uninstall_words = words
        instance.uninstall()
    finally:
        daemon.close()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["oci", "containerd"])
def test_the_journal_gets_a_copy(instance: Instance, journal: None, kind: str) -> None:
    with runtime(instance, kind):
        instance.extra += ["--log-driver", "journald"]
        instance.start()
        instance.deploy(TALK)

        def told() -> dict[str, str]:
            words = ("journalctl", "-D", JOURNAL, "-o", "json", "CONTAINER_NAME=lab.talk.1")
            lines = map(json.loads, instance.inside(*words).splitlines())
            return {line["MESSAGE"].rstrip(): line["PRIORITY"] for line in lines}  # conmon includes the newline

        instance.wait(lambda: len(told()) == 2, "both lines in the journal")
        assert told() == {"fine": "6", "bad": "3"}
        assert set(instance.zlayer("logs", "lab/talk").stdout.splitlines()) == {"fine", "bad"}
