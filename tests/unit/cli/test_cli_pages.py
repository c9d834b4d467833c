"""The tables that commands print, for servers of this and a newer release.

`pages.txt` has the expected output.
"""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from rig.api.fake_api import ANSWERS, NOW, answering, later_release_answers

from zlayer.cli.main import cli
from zlayer.cli.status.overview import findings_of
from zlayer.cli.status.summary import _finding_lines
from zlayer.client.api_client import ApiError
from zlayer.errors import InvalidError
from zlayer.model.api import SettingView
from zlayer.model.problems import ProblemList, ProblemView
from zlayer.model.storage.updates import WayBack

TEXTS = Path(__file__).with_name("pages.txt").read_text().split("$ zlayer ")[1:]
PAGES = {words: text for words, _, text in (text.partition("\n") for text in TEXTS)}


@pytest.fixture(autouse=True)
def _fixed_time(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(time, "time", lambda: NOW)
    monkeypatch.setattr(time, "sleep", lambda _: None)
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder with the sockets of the two servers."""
    folder = tmp_path_factory.mktemp("api")
    with (
        answering(folder / "now", ANSWERS),
        answering(folder / "later", later_release_answers()),
    ):
        yield folder


def run(socket: Path, words: str) -> Result:
    return CliRunner().invoke(cli, ["--socket", str(socket), *words.split()], obj={})


@pytest.mark.parametrize("words", PAGES)
def test_the_output_is_as_expected(servers: Path, words: str) -> None:
    done = run(servers / "now", words)
    assert (done.exception, done.output) == (None, PAGES[words])


@pytest.mark.parametrize("words", PAGES)
def test_unknown_words_of_a_newer_server_are_shown(servers: Path, words: str) -> None:
    done = run(servers / "later", words)
    assert done.exception is None
    assert len(done.output.splitlines()) >= len(PAGES[words].splitlines())


def test_a_missing_route_is_reported_as_an_older_release() -> None:
    error = ApiError(404, {"type": "urn:zlayer:problem:http-404", "message": "there is no such route", "error": "x"})
    assert "its release may be an older one" in error.what
    assert "zlayer get node" in error.fix
    missing = ApiError(404, {"type": "urn:zlayer:problem:not-found", "message": "there is no shop"})
    assert (missing.what, missing.fix) == ("there is no shop", "")


def test_a_default_of_another_release_is_shown_with_the_node_s_value(tmp_path: Path) -> None:
    views = [SettingView(name="http_port", value=80), SettingView(name="https_port", value=9443)]
    with answering(tmp_path / "s", {"/api/v1/settings": views}):
        assert run(tmp_path / "s", "config show").output == "# http_port: 80\n# https_port: 9443\n"


@pytest.mark.parametrize("words", ["node describe", "node rm", "certificate show", "rollout history"])
def test_an_empty_name_is_refused(servers: Path, words: str) -> None:
    done = CliRunner().invoke(cli, ["--socket", str(servers / "now"), *words.split(), ""], obj={})
    assert isinstance(done.exception, InvalidError)


def test_json_has_all_fields_of_a_newer_server(servers: Path) -> None:
    for words in ("get node", "get deployments", "status", "describe shop", "events"):
        assert '"later"' in run(servers / "later", f"{words} -o json").output


@pytest.mark.parametrize("words", ["status", "status shop"])
def test_status_shows_the_way_back_after_a_failed_migration(tmp_path: Path, words: str) -> None:
    failed = ProblemView(kind="deploy", subject="shop", deployment="shop", severity="error", summary="it failed")
    answers = {
        "/api/v1/problems": ProblemList(problems=(failed,)),
        "/api/v1/deployments/shop/way-back": [WayBack(summary="the new code may have changed the database db")],
    }
    with answering(tmp_path / "api", {**ANSWERS, **answers}):
        assert "shop:\nThe new code may have changed the database db.\n" in run(tmp_path / "api", words).stderr


def test_status_explains_a_failed_migration_by_the_log_of_its_job() -> None:
    failed = ProblemView(kind="deploy", subject="shop", severity="error", summary="failed", command="zlayer why shop")
    job = ProblemView(kind="job", subject="shop/web-release", severity="warning", summary="failed", part_of=failed.id)
    (finding,) = findings_of(ProblemList(problems=(failed, job)))
    assert "last line: of shop/web-release\n" in _finding_lines(finding, lambda target: f"of {target}")
