"""The commands that join a machine to the cluster: first on the server, then on the other machine."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.instance import PYTHON, ROOT, Instance

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def server() -> Iterator[Instance]:
    with Instance() as made:
        made.extra = ["--advertise", "127.0.0.1"]
        made.start()
        yield made


def join(server: Instance, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Run `zlayer join` with other folders in the server's network, like another machine."""
    folders = ["--data-dir", str(folder / "data"), "--run-dir", str(folder / "run"), "--instance", f"{server.tag}-b"]
    argv = server.space.enter([PYTHON, "-m", "zlayer", "join", *words, *folders])
    return subprocess.run(argv, capture_output=True, text=True, timeout=60, cwd=ROOT)


def listens(server: Instance) -> bool:
    return ":3669" in server.inside("ss", "-ltn")


def test_a_machine_joins_with_a_token_of_the_server(server: Instance, tmp_path: Path) -> None:
    assert not listens(server)  # the port is closed until a token exists
    made = server.zlayer("token", "create", "--ttl", "10m")
    assert made.stdout.count("\n") == 1
    assert "zlayer join TOKEN" in made.stderr
    assert listens(server)
    words = (made.stdout.strip(), "--name", "web-2", "--label", "disk=ssd")
    server.inside("ip", "route", "add", "10.200.77.0/24", "dev", "lo")
    refused = join(server, tmp_path, *words)
    assert "10.200.77.0/24 dev lo" in refused.stderr
    server.inside("ip", "route", "del", "10.200.77.0/24")
    done = join(server, tmp_path, *words)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == "web-2 is a node of the cluster\nnext: zlayer serve\n"
    assert [one["used_by"] for one in server.json("token", "ls")] == ["web-2"]
    events = server.zlayer("events").stdout
    assert "web-2: joined" in events
