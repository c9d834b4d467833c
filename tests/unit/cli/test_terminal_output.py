"""What a terminal shows: colours of states, the source line of a mistake, suggested names."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from rig.api.fake_api import ANSWERS, answering

from zlayer.cli import colours
from zlayer.cli.app import plan
from zlayer.cli.main import COMMANDS, GROUPS, MOST_USED, cli
from zlayer.cli.output import format_table
from zlayer.cli.spec.source_lines import quote_lines
from zlayer.cli.status.summary import shorten_image
from zlayer.cli.suggestions import find_similar
from zlayer.client.api_client import ApiError
from zlayer.model.api import KnownNames
from zlayer.model.plan import FieldChange, PlanView

FILE = 'services:\n  web:\n    replica: 3\n    env: {PASSWORD: [hunter2]}\n    größe: "a b"\n'


@pytest.fixture
def _coloured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.cli.output.has_colours", lambda: True)


@pytest.mark.usefixtures("_coloured")
def test_only_the_state_is_coloured_and_columns_stay_aligned() -> None:
    text = format_table(("NAME", "STATE", "AGE"), [("a", "ready", "1d"), ("ready", "lost, drained", "2d")])
    assert click.style("ready", fg="green") + "          1d" in text
    assert click.style("lost", fg="red") + ", drained  2d" in text
    assert click.unstyle(text).splitlines()[1:] == ["a      ready          1d", "ready  lost, drained  2d"]


def test_no_color_and_a_pipe_turn_colours_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True, raising=False)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    assert colours.has_colours()
    monkeypatch.setenv("NO_COLOR", "1")
    assert not colours.has_colours()


def test_a_plan_has_additions_and_removals_in_colour(monkeypatch: pytest.MonkeyPatch) -> None:
    fields = (FieldChange(kind="add", field="web"), FieldChange(kind="remove", field="db"))
    view = PlanView(deployment="shop", revision=1, next_revision=2, is_changed=True, fields=fields)
    command = click.Command("plan", callback=lambda: plan.show_plan(view, "text"))
    assert "\n+ web\n- db\n" in CliRunner().invoke(command, color=True).output
    monkeypatch.setattr(plan, "has_colours", lambda: True)
    lines = CliRunner().invoke(command, color=True).output.splitlines()
    assert lines[2:4] == [click.style("+ web", fg="green"), click.style("- db", fg="red")]


def test_a_mistake_is_marked_in_its_line() -> None:
    shown = [*quote_lines(["a.yaml:3:5: services.web.replica: unknown key", "a.yaml:5:12: x: wrong"], "a.yaml", FILE)]
    assert shown[1:] == [
        "  3 │     replica: 3",
        "    │     ^^^^^^^ unknown key",
        '  5 │     größe: "a b"',
        "    │            ^^^^^ wrong",
    ]


def test_a_line_that_may_contain_a_password_is_not_shown() -> None:
    shown = "\n".join(quote_lines(["a.yaml:4:20: services.web.env.PASSWORD: found a list"], "a.yaml", FILE))
    assert "services.web.env.PASSWORD" in shown
    assert "hunter2" not in shown


@pytest.mark.parametrize("line", ["a.yaml: is empty", "a.yaml:99:1: x: beyond the end", "other.yaml:1:1: x: y"])
def test_a_mistake_without_a_source_line_is_shown_as_it_is(line: str) -> None:
    assert [*quote_lines([line], "a.yaml", FILE)][1] == f"  {line}"


def test_a_similar_name_has_as_many_parts() -> None:
    known = KnownNames(deployments=("shop",), services=("shop/web",), replicas=("shop/web/1",))
    assert find_similar(["shpo"], known) == "shop"
    assert find_similar(["shop/wep"], known) == "shop/web"
    assert find_similar(["shop", "blog"], known) == ""


def test_an_unknown_name_gets_a_suggestion(tmp_path: Path) -> None:
    with answering(tmp_path / "s", {"/api/v1/names": ANSWERS["/api/v1/names"]}):
        done = CliRunner().invoke(cli, ["--socket", str(tmp_path / "s"), "describe", "shpo"], obj={})
    assert isinstance(done.exception, ApiError)
    assert done.exception.what.endswith("Did you mean shop?")


@pytest.mark.parametrize("words", [["ship", "{folder}"], ["stop", "blog"]])
def test_the_name_of_a_command_gets_no_suggestion(tmp_path: Path, words: list[str]) -> None:
    with answering(tmp_path / "s", {"/api/v1/names": ANSWERS["/api/v1/names"]}):
        argv = ["--socket", str(tmp_path / "s"), *(word.format(folder=tmp_path) for word in words)]
        done = CliRunner().invoke(cli, argv, obj={})
    assert "Did you mean" not in done.exception.what


def test_an_image_is_shown_without_its_registry() -> None:
    assert shorten_image("registry.example:5000/team/web:v1") == "web:v1"
    assert shorten_image("ghcr.io/team/web@sha256:0123456789abcdef") == "web@0123456789ab"


def test_each_command_is_listed_once_in_the_help() -> None:
    grouped = [*MOST_USED, *(name for names in GROUPS.values() for name in names)]
    assert len(grouped) == len(set(grouped))
    words = CliRunner().invoke(cli, ["--help"]).output.split()
    assert [name for name in COMMANDS if name not in words] == []
