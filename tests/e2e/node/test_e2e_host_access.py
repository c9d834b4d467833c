"""What programs that watch a machine need: its disk, read-only, and folders of devices. Also an init process, which
many of them expect."""

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def test_a_container_reads_the_whole_disk_except_zlayers_own_folders() -> None:
    with Instance() as node:
        (node.config / "config.yaml").write_text("allow_host_path: [/]\nallow_device: [/dev/net]\n")
        (node.base / "other").write_text("of the machine")
        node.start()
        disk = {"host": "/", "target": "/host", "read_only": True}
        watcher = service("web:v1", volumes=[disk], devices=["/dev/net"], user="7:7", endpoints=[], health={})
        watcher["hostname"] = "watch.example.com"
        node.deploy(deployment("watch", watcher=watcher))

        def run(command: str) -> str:
            return node.zlayer("exec", "watch/watcher", "--", "sh", "-c", f"{command} || true").stdout.strip()

        assert run(f"cat /host{node.base}/other") == "of the machine"
        assert run(f"find /host{node.data} /host{node.config} -mindepth 1 2>/dev/null") == ""
        assert "Read-only file system" in run("touch /host/dev/shm/zt-new 2>&1")  # a file system below /
        assert run("ls /dev/net") == "tun"
        assert run("hostname; cat /etc/hostname").split() == ["watch.example.com", "watch.example.com"]


@pytest.mark.long
def test_an_init_process_reaps_zombies_and_passes_signals_on() -> None:
    with Instance() as node:
        node.start()
        command = {"entrypoint": ["sh", "-c", "(sleep 0.2 &); exec sleep 1000"]}  # sleep reaps no children
        plain = service("web:v1", command=command, endpoints=[], health={})
        patient = plain | {"init_process": True, "stop": {"grace": "5m"}}
        node.deploy(deployment("init", plain=plain, patient=patient))

        def has_zombie(name: str) -> bool:
            read = "grep State: /proc/[0-9]*/status"
            return "zombie" in node.zlayer("exec", f"init/{name}", "--", "sh", "-c", read).stdout

        node.wait(lambda: has_zombie("plain"), "a zombie")
        assert not has_zombie("patient")
        node.zlayer("stop", "init/patient", timeout_s=60)  # process 1 would ignore SIGTERM
