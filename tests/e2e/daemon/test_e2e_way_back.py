"""An upgrade from a real earlier release, and the way back of docs/install.md, lose nothing."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from rig.connections import ask_line, ports, seen_from_container, server
from rig.earlier_release import earlier_release
from rig.instance import ROOT, Instance
from rig.load import Load
from rig.specs import deployment, endpoint, service
from rig.steady_load import steady_load

from zlayer import __version__
from zlayer.model.editions import KNOWN

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]


def switch(node: Instance, program: Path) -> None:
    node.stop_server()
    node.program = program
    node.start(ready=False)
    node.wait(lambda: node.zlayer("get", "node", check=False).returncode == 0, "the node's API", 60)


def go_back(node: Instance, old: Path, backup: str) -> None:
    node.stop_server()
    words = ["backup", "restore", backup, *node.folders(), "--config-dir", str(node.config)]
    words += ["--instance", node.tag, "--yes"]
    restored = subprocess.run(
        node.space.enter([sys.executable, "-P", "-m", "zlayer", *words]),
        env={**os.environ, "PYTHONPATH": str(old)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert restored.returncode == 0, restored.stderr
    node.program = old
    node.start(ready=False)
    node.wait(node._is_ready, "the earlier release to be ready again", 60)


def pids(node: Instance) -> list[int]:
    return [replica["pid"] for name in ("shop/web", "late/web") for replica in node.replicas(name)]


def test_the_release_without_backups_needs_no_restore(tmp_path: Path) -> None:
    old = earlier_release(tmp_path, "09f4b4b")
    with Instance() as node:
        switch(node, old)
        node.wait(node._is_ready, "the earlier release to be ready", 60)
        node.deploy(deployment("shop", web=service("web:v1")))
        [before] = node.replicas("shop/web")
        switch(node, ROOT)
        assert [backup["version"] for backup in node.json("backup", "ls")] == [__version__]
        node.wait(lambda: "supports a later edition" in node.log_end(100_000), "the next edition")
        switch(node, old)
        node.wait(node._is_ready, "the earlier release to be ready again", 60)
        assert ([replica["pid"] for replica in node.replicas("shop/web")], node.get("/")[0]) == ([before["pid"]], 200)
        node.deploy(deployment("shop", web=service("web:v2")))


@pytest.mark.parametrize(
    ("commit", "version"),
    [
        ("6c3f2ec7", "0.1.0"),
        ("d4f9d75b", "0.1.0"),
        ("4e13353f", "0.2.0"),
        ("53ff6525", "0.3.0"),
        ("811053a3", "0.4.0"),
        ("b7a8672b", "0.5.0"),
        pytest.param("a04b4e246", "0.6.0", marks=pytest.mark.release),
    ],
)
def test_work_since_the_last_daily_backup_survives(tmp_path: Path, commit: str, version: str) -> None:
    old = earlier_release(tmp_path, commit)
    with Instance() as node:
        node.program = old
        node.start(ready=False)
        node.wait(node._is_ready, "the earlier release to be ready", 60)
        node.deploy(deployment("shop", web=service("web:v1")))
        node.zlayer("backup", "create")
        node.zlayer("secret", "set", "password", "--grant", "late", piped="hidden")
        late = service("echo:v1", endpoints=endpoint(path="/late"), env={"PASSWORD": "$S:password"})
        node.deploy(deployment("late", web=late))
        before = pids(node)

        switch(node, ROOT)
        upgrade, daily = node.json("backup", "ls")
        assert (upgrade["version"], daily["version"]) == (__version__, version)
        node.wait(node._is_ready, "the new release to be ready", 60)
        node.wait(lambda: node.json("cluster", "status")["edition"] == KNOWN.newest, "the newest edition")
        switch(node, ROOT)
        assert len(node.json("backup", "ls")) == 2, "a restart is no upgrade"

        go_back(node, old, upgrade["path"])
        assert node.json("get", "node")["version"] == version
        node.wait(lambda: pids(node) == before, "the same containers")
        assert [node.get(path)[0] for path in ("/", "/late")] == [200, 200]
        assert node.zlayer("exec", "late/web", "--", "sh", "-c", "echo $PASSWORD").stdout == "hidden\n"

        switch(node, ROOT)
        again = node.json("backup", "ls")[0]
        assert (again["version"], again["made_at"] > upgrade["made_at"]) == (__version__, True)


def test_a_long_connection_blocks_no_port_after_the_way_back(tmp_path: Path) -> None:
    """The connection keeps the earlier release's worker running, whose proxy listened on the containers' own ports."""
    old = earlier_release(tmp_path, "d4f9d75b")
    with Instance() as node:
        node.program = old
        node.start(ready=False)
        node.wait(node._is_ready, "the earlier release to be ready", 60)
        node.deploy(deployment("shop", echo=server(endpoints=ports(expose="public", listen=7001)), web=service()))
        with node.space.connect("127.0.0.1", 7001) as connection:
            ask_line(connection)
            switch(node, ROOT)
            node.wait(lambda: node.json("cluster", "status")["edition"] == KNOWN.newest, "the newest edition")
            supervisor = f"pid={node.json('proxy', 'status')['keeper']['pid']},"
            node.wait(lambda: supervisor not in node.inside("ss", "-Hltnp", "sport = 7000"), "the private ports")
            ask_line(connection)
            go_back(node, old, node.json("backup", "ls")[0]["path"])
            node.wait(
                lambda: ask_line(connection) and node.zlayer("status", check=False).returncode == 0, "no problems"
            )
            for kind in ("tcp", "udp"):
                assert seen_from_container(node, "shop/web", "echo", 7000, kind)[0].isdigit()
            assert "listener not bound" not in node.log_end(100_000)


@pytest.mark.release
def test_an_upgrade_under_load_loses_no_request(tmp_path: Path) -> None:
    with Instance() as node:
        node.program = earlier_release(tmp_path, "4e13353f")
        node.start(ready=False)
        node.wait(node._is_ready, "the earlier release to be ready", 60)
        node.deploy(deployment("shop", web=service("web:v1", replicas=2)))
        replicas = {replica["pid"] for replica in node.replicas("shop/web")}
        former_worker = node.json("proxy", "status")["worker"]["pid"]

        def has_only_new_worker() -> bool:
            proxy = node.json("proxy", "status")
            return proxy["worker"]["pid"] != former_worker and proxy["draining"] == 0

        load = Load(node, seconds=600)
        try:
            with steady_load(node, 100) as on_new_connections:
                node.wait(lambda: on_new_connections.sent >= 100, "requests to the earlier release")
                switch(node, ROOT)
                node.wait(lambda: node.json("cluster", "status")["edition"] == KNOWN.newest, "the newest edition")
                node.wait(has_only_new_worker, "the new proxy worker")
        finally:
            kept_alive = load.end(after_s=20)
        print(f"{kept_alive.requests} requests on open connections, {on_new_connections.sent} on new ones")
        assert (kept_alive.failed, on_new_connections.failed) == (0, 0), kept_alive.text
        assert kept_alive.requests > 1000
        assert {replica["pid"] for replica in node.replicas("shop/web")} == replicas
