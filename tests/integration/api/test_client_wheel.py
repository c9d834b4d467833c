"""`zlayer-client` in an empty environment: it installs without a compiler and needs no Linux-only features."""

import asyncio
import json
import subprocess
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from rig.api.tls_front import tls_front
from rig.cli.client_install import install_client
from rig.cli.pages import pasted
from rig.control.control_plane import serving, shop
from rig.node.dataplane.tls import Authority
from rig.waiting import DEADLINE_S

EVERY_MODULE = """
import importlib, pkgutil, sys, zlayer
names = [one.name for one in pkgutil.walk_packages(zlayer.__path__, "zlayer.") if not one.name.endswith("__main__")]
for name in names:
    importlib.import_module(name)
print(len(names))
"""


@pytest.fixture(scope="module")
def command(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install_client(tmp_path_factory.mktemp("laptop"))


def run(command: Path, folder: Path, *argv: str, **env: str) -> CompletedProcess[str]:
    settings = {"PATH": str(command.parent), "HOME": str(folder), "LANG": "C.UTF-8", **env}
    return subprocess.run(
        [command, *argv],
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
        timeout=DEADLINE_S,
        env=settings,
        cwd=folder,
    )


def test_every_module_can_be_imported_without_the_nodes_dependencies(command: Path, tmp_path: Path) -> None:
    done = run(command.parent / "python", tmp_path, "-c", EVERY_MODULE)
    assert (done.returncode, int(done.stdout or 0) > 100) == (0, True), done.stderr


@pytest.mark.parametrize("argv", [("serve", "--http-port", "80"), ("doctor",), ("uninstall", "--yes")])
def test_commands_that_need_a_node_report_it(command: Path, tmp_path: Path, argv: tuple[str, ...]) -> None:
    done = run(command, tmp_path, *argv)
    assert (done.returncode, f"zlayer {argv[0]} works only on a node" in done.stderr) == (1, True), done


def test_completion_knows_all_commands(command: Path, tmp_path: Path) -> None:
    done = run(command, tmp_path, "completion", "bash")
    assert (done.returncode, "port-forward" in done.stdout) == (0, True), done


def test_the_files_for_prometheus_and_grafana_are_included(command: Path, tmp_path: Path) -> None:
    assert "alert:" in run(command, tmp_path, "generate", "alerts").stdout
    assert json.loads(run(command, tmp_path, "generate", "dashboard").stdout)["panels"]


async def test_the_client_deploys_to_a_remote_node(command: Path, tmp_path: Path) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_bytes(authority.pem)
    (tmp_path / "shop.yaml").write_text(shop())
    async with serving(tmp_path) as api, tls_front(api.socket, authority, tmp_path) as front:
        for argv in (
            ("ctx", "add", "lab", front.url, "--ca", str(tmp_path / "ca.pem")),
            ("deploy", str(tmp_path / "shop.yaml")),
        ):
            done = await asyncio.to_thread(run, command, tmp_path, *argv)
            assert done.returncode == 0, done
        example = await asyncio.to_thread(
            run, command.parent / "python", tmp_path, "-c", pasted("python.md", "python")[0]
        )
        assert (example.returncode, example.stdout.startswith("web ready")) == (0, True), example
        assert api.deployments.get("shop").status == "ready"
