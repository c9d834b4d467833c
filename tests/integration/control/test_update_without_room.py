"""Updates on a node without room for another replica: the advice of the real command line works as it is printed."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.git import commit_all
from rig.cli.team import IMAGE, Sender, Server

from zlayer.model.diagnosis.room_advice_core import OUTAGE

pytestmark = pytest.mark.root

STOP_AND_START = "zlayer stop shop/web; zlayer start shop/web"


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sender]:
    monkeypatch.setattr("zlayer.cli.secrets.env._read_text", lambda *_: "fresh-7")  # typed at the hidden prompt
    (tmp_path / "node").mkdir()
    with Server(tmp_path / "node") as server:
        yield Sender(server, tmp_path / "laptop", "shop")


def write_shop(laptop: Sender, *, image: str = IMAGE, update: str = "healthy_deadline: 3s") -> None:
    """Write a project whose two replicas take 20 GiB of the 24 GiB that the node offers."""
    web = "scale: {mode: fixed, replicas: 2}, resources: {memory: 10Gi}, stop: {grace: 0s, drain: 0s}"
    rolling = "strategy: rolling, min_healthy_time: 0s"
    laptop.write(
        {
            "compose.yaml": f"services:\n  web: {{image: '{image}', environment: {{SECRET_KEY: $SECRET_KEY}}}}\n",
            "zlayer.yaml": "version: v1\ndeployment: shop\ncompose: [compose.yaml]\n"
            f"services:\n  web: {{{web}, update: {{{rolling}, {update}}}}}\n",
            ".env": "SECRET_KEY=leaked-1182\n",
            ".gitignore": ".env\n",
        }
    )
    commit_all(laptop.path)


def fill_node(laptop: Sender, **options: str) -> None:
    write_shop(laptop, **options)
    laptop.ship("--yes")
    wait_for(laptop, "ready")


def wait_for(laptop: Sender, state: str) -> None:
    plane = laptop.server.plane
    laptop.server.call(plane.until(lambda: plane.deployments.get("shop").status == state))


def list_advice(output: str) -> list[str]:
    return re.findall(rf"{OUTAGE}: (.*?)(?:; for more: .*)?$", output, re.MULTILINE)


def follow(laptop: Sender, line: str) -> None:
    """Type the commands, and check that only replicas of the newest revision run afterwards."""
    for command in line.split("; "):
        result = laptop.type(*shlex.split(command)[1:])
        assert result.code == 0, result.said
    wait_for(laptop, "ready")
    web = laptop.server.read(lambda: laptop.server.plane.deployments.service("shop", "web"))
    assert [one.revision for one in web.instances if one.is_ready] == [web.revision] * 2
    assert "no node" not in laptop.type("status", "shop").said


@pytest.mark.parametrize("name", ["SECRET_KEY", "NEW_KEY"], ids=["a secret of the file", "a stored variable"])
def test_env_set_blames_the_room_and_its_advice_sets_the_value(laptop: Sender, name: str) -> None:
    fill_node(laptop)
    scope = ("--service", "web") if name == "NEW_KEY" else ()
    result = laptop.type("env", "set", "shop", name, *scope)
    command = " ".join(("zlayer env set shop", name, *scope))
    advice = f"zlayer stop shop/web; {command}; zlayer start shop/web"
    assert (result.code, list_advice(result.said)) == (1, [STOP_AND_START, advice]), result.said
    assert "working value" not in result.said
    wait_for(laptop, "rolled-back")
    assert list_advice(laptop.type("status", "shop").said) == [advice]
    follow(laptop, advice)
    assert laptop.server.env("shop")[name] == "fresh-7"


@pytest.mark.parametrize("command", ["restart shop/web", "ship --yes"])
def test_the_advice_after_a_roll_back_makes_the_change(laptop: Sender, command: str) -> None:
    fill_node(laptop)
    if command.startswith("ship"):
        write_shop(laptop, image="registry.test/web:2")
    result = laptop.type(*command.split())
    assert result.code == 1
    while_waiting, at_the_end = list_advice(result.said)
    assert while_waiting == STOP_AND_START
    assert re.fullmatch(r"zlayer stop shop/web; zlayer (restart|deploy) [^;]+; zlayer start shop/web", at_the_end)
    wait_for(laptop, "rolled-back")
    assert list_advice(laptop.type("status", "shop").said) == [at_the_end]
    follow(laptop, at_the_end)


def test_the_advice_of_status_finishes_a_restart_that_waits(laptop: Sender) -> None:
    fill_node(laptop, update="healthy_deadline: 5m")
    assert laptop.type("restart", "shop/web", "--no-wait").code == 0
    plane = laptop.server.plane
    laptop.server.call(plane.until(lambda: OUTAGE in plane.deployments.get("shop").fix))
    assert list_advice(laptop.type("status", "shop").said) == [STOP_AND_START]
    follow(laptop, STOP_AND_START)


def test_the_advice_finishes_a_change_that_has_failed_without_a_roll_back(laptop: Sender) -> None:
    fill_node(laptop, update="healthy_deadline: 3s, auto_rollback: false")
    result = laptop.type("env", "set", "shop", "SECRET_KEY")
    assert (result.code, list_advice(result.said)) == (1, [STOP_AND_START] * 2), result.said
    assert "mistake" not in laptop.type("why", "shop/web").said
    follow(laptop, STOP_AND_START)
    assert laptop.server.env("shop")["SECRET_KEY"] == "fresh-7"
