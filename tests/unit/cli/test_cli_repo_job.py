"""The parts of a repository's job that need no server."""

from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import click
import msgspec
import pytest

from zlayer.api.problems import to_problem
from zlayer.api.routes.builds import _find_builder
from zlayer.cli.repo import ship_hooks
from zlayer.cli.repo.job.advice_core import adapt_fix, rename_commands
from zlayer.cli.repo.job.errors import NeedsPersonError
from zlayer.cli.repo.job.project_files import GivenValues, KeptFiles
from zlayer.cli.repo.job.ship_run import _ShipRun
from zlayer.cli.repo.job.terminal import Terminal
from zlayer.cli.ship import node_builder
from zlayer.client.api_client import ApiError
from zlayer.convert import read_env_file
from zlayer.errors import InvalidError, NotFoundError, ZlayerError
from zlayer.model.origins import UNKNOWN, Origins
from zlayer.model.repos.job import Ask, Output
from zlayer.model.repos.records import ShipOptions

COMMITTED = 'PASSWORD=changeme\nKEY="a\nPASSWORD=b"\nURL=db://${PASSWORD} # a comment\n'


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/.env").write_text(COMMITTED)
    return tmp_path / "shop"


@pytest.mark.parametrize(
    "given", ["PASSWORD=s3cret-1", "\ufeffexport PASSWORD='s3cret-1'\r\n", "#\rPASSWORD=s3cret-1\r"]
)
def test_given_values_win_and_exist_only_while_the_project_is_read(folder: Path, given: str) -> None:
    values = GivenValues(folder, ".env", given, None, "shop")
    with values.present():
        found = read_env_file((folder / ".env").read_text())
    assert found == {"PASSWORD": "s3cret-1", "KEY": "a\nPASSWORD=b", "URL": "db://s3cret-1"}
    assert (folder / ".env").read_text() == COMMITTED
    assert values.hide("it is s3cret-1") == "it is ***"


def test_a_later_run_hides_the_committed_file_and_waits_if_that_has_changed(folder: Path) -> None:
    hidden = GivenValues(folder, ".env", "PASSWORD=x", None, "shop").hidden
    with GivenValues(folder, ".env", None, hidden, "shop").present():
        assert not (folder / ".env").exists()
    (folder / ".env").write_text("TAG=2")
    with pytest.raises(NeedsPersonError):
        GivenValues(folder, ".env", None, hidden, "shop")
    assert GivenValues(folder, ".env", "", hidden, "shop").hidden is None


def test_names_that_a_given_file_lacks_can_keep_the_values_of_the_server(tmp_path: Path) -> None:
    recorded = {"GREETING": 'a "$b"\n$${S:c}', "LEVEL": "1", "MODE": "x", "PASSWORD": "${S:shop-pw}", "PART": UNKNOWN}
    values = GivenValues(tmp_path, ".env", "\ufeffLEVEL=2\nMODE=\nNEW=${GREETING}", None, "shop")
    values.add(values.find_omitted(Origins(compose_file="compose.yaml", files={".env": dict(recorded)})))
    with values.present():
        found = read_env_file((tmp_path / ".env").read_text())
    greeting = 'a "$b"\n${S:c}'
    assert found == {"GREETING": greeting, "LEVEL": "2", "MODE": "", "NEW": greeting}


def test_an_earlier_value_is_kept_over_a_committed_one_until_that_file_changes(folder: Path) -> None:
    (folder / ".env").write_text("TAG=1\nMODE=dev")
    hidden = GivenValues(folder, ".env", "MODE=live", None, "shop").hidden
    origins = Origins(compose_file="compose.yaml", files={".env": {"TAG": "1", "MODE": "live"}})
    assert GivenValues(folder, ".env", "NEW=1", hidden, "shop").find_omitted(origins) == {"MODE": "live"}
    (folder / ".env").write_text("TAG=2\nMODE=dev")
    assert GivenValues(folder, ".env", "NEW=1", hidden, "shop").find_omitted(origins) == {}


def test_a_committed_file_wins_and_written_ones_are_kept(folder: Path) -> None:
    (folder / "zlayer.yaml").write_text("committed")
    kept = KeptFiles(folder, {"zlayer.yaml": "old", "zlayer.Dockerfile": "kept", "removed/file": ""})
    (folder / "new").write_text("written")
    assert kept.list_written() == {"new": "written", "zlayer.Dockerfile": "kept"}


def test_a_kept_file_follows_no_link_out_of_the_checkout(folder: Path) -> None:
    (folder / "api").symlink_to(folder.parent)
    with pytest.raises(InvalidError):
        KeptFiles(folder, {"api/zlayer.Dockerfile": ""})


def test_each_prompt_of_click_becomes_a_question() -> None:
    sent, answers = [], ["maybe", "y", "api"]

    def send(message: object) -> str:
        sent.append(message)
        return answers.pop(0) if isinstance(message, Ask) else ""

    with Terminal(send, str, can_answer=True).attached():
        click.echo("a plan \x1b[2J")
        given = click.confirm("Deploy?", err=True), click.prompt("Folder", err=True)
    assert given == (True, "api")
    questions = [(one.text, one.is_yes_no) for one in sent if isinstance(one, Ask)]
    assert questions == [("Deploy? [y/N]:", True), ("Deploy? [y/N]:", True), ("Folder:", False)]
    assert "\x1b" not in "".join(one.text for one in sent if isinstance(one, Output))


def test_advice_names_the_commands_of_a_repository() -> None:
    line = "zlayer ship --allow-machine; zlayer ship --host NAME"
    assert (
        rename_commands(line, "shop", "h:a")
        == "zlayer repo deploy shop --allow-machine; zlayer repo add h:a --host NAME"
    )
    fix = adapt_fix("correct it", "build-failed", "shop", ("zlayer.Dockerfile",), is_push=True, is_local=True)
    assert fix.startswith("zlayer repo files shop")


def test_a_push_whose_builder_is_silent_ends_for_a_temporary_reason_that_names_the_node() -> None:
    def refuse(*_: object) -> None:
        nodes = [(SimpleNamespace(name="box-1", labels={"builder": "yes"}), None)]
        with pytest.raises(NotFoundError) as refusal:
            _find_builder(SimpleNamespace(deployments=SimpleNamespace(nodes=lambda: nodes)), "", is_deployer=True)
        raise ApiError(404, msgspec.to_builtins(to_problem(refusal.value, "id")))

    push = {"is_push": True, "is_admin": False, "is_first": False, "options": ShipOptions(), "access": None}
    order = SimpleNamespace(name="shop", folder="shop", branch="main", node="box-2", files={}, **push)
    run = _ShipRun(SimpleNamespace(order=order, send=str, api=SimpleNamespace(get=refuse)))
    with pytest.raises(NotFoundError) as failure:
        run._review.ensure_builder()
    run._note_error(failure.value)
    trouble = run.describe_end(1).trouble
    assert (trouble.is_temporary, trouble.lacks_builder, trouble.why) == (True, True, "no answer from box-1")
    assert trouble.fix.startswith("bring back box-1")
    assert trouble.fix.endswith("then: zlayer repo deploy shop")


@pytest.mark.parametrize("has_begun", [False, True])
@pytest.mark.parametrize(("code", "expected"), [("api-unreachable", ["box-1"]), ("build-failed", [])])
def test_a_builder_that_is_lost_before_its_lease_expires_is_reported(
    monkeypatch: pytest.MonkeyPatch, has_begun: bool, code: str, expected: list[str]
) -> None:
    def answer(*_: object, **__: object) -> list[bytes]:
        if not has_begun:
            raise ApiError(503, {"type": f"urn:zlayer:problem:{code}"})
        return [b'{"error": {"code": "%s"}}' % code.encode()]

    monkeypatch.setattr(node_builder, "write_archive", lambda *_: None)
    builder, lost = node_builder.NodeBuilder(SimpleNamespace(upload_and_follow=answer), "box-1"), []
    context = click.Context(
        click.Command("ship"), obj={ship_hooks.KEY: ship_hooks.ShipHooks(on_lost_builder=lost.append)}
    )
    with context, pytest.raises(ZlayerError):
        builder.build(SimpleNamespace(platforms=["linux/amd64"]), SimpleNamespace(show=str, clear=str), ExitStack())
    assert lost == expected
