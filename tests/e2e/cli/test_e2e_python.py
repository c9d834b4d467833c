"""The examples in docs/python.md, on a node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from rig.cli.pages import pasted
from rig.instance import Instance
from rig.specs import web

from zlayer.client import ApiError, connect
from zlayer.errors import DeployFailedError

pytestmark = pytest.mark.root


def run_example(node: Instance, folder: Path, number: int) -> list[str]:
    argv = [sys.executable, "-c", pasted("python.md", "python")[number]]
    env = {**os.environ, "ZLAYER_SOCKET": str(node.socket)}
    done = subprocess.run(argv, cwd=folder, env=env, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_the_examples_deploy_a_file_run_a_command_and_read_the_log(shared: Instance, tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text(web(replicas=1))
    assert run_example(shared, tmp_path, 0)[0] == "web ready 1"
    code, *_ = run_example(shared, tmp_path, 1)
    assert code.startswith("0 ")
    assert "UTC" in code


def test_errors_explain_what_failed(shared: Instance) -> None:
    with connect(socket=str(shared.socket)) as client:
        with pytest.raises(ApiError) as invalid:
            client.deploy(b"version: v1\ndeployment: shop\nservces: {}\n")
        assert "servces" in invalid.value.details[0]
        with pytest.raises(DeployFailedError):
            client.deploy(web(tag="missing", replicas=1).encode())
        with pytest.raises(ApiError) as missing:
            client.status("nosuch")
        assert missing.value.status == 404


def test_a_log_can_be_followed_until_the_service_is_removed(shared: Instance) -> None:
    with connect(socket=str(shared.socket)) as client:
        client.deploy(web(replicas=1).encode())
        output = client.logs("shop/web", follow=True)
        client.exec("shop/web", ["sh", "-c", "echo planted > /proc/1/fd/1"])
        assert any(line.endswith("planted") for line in output)
