"""Files from outside the repository reach another machine only after a yes, and no preview."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from rig.cli.git import commit_all

from zlayer.cli.ship.compose_source import read_compose_source
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.errors import InvalidError
from zlayer.model.origins import OriginsView

KEY = "made-up-5521"
USES = [
    "volumes: ['~/.aws:/root/.aws:ro']",
    "volumes: ['$HOME/.aws/credentials:/c.ini:ro']",
    "configs: [aws]",
    "configs: [link]",
    "secrets: [aws]",
    "env_file: ../home/.aws/credentials",
]


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("home/.aws", "shop"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path / "shop")
    Path("../home/.aws/credentials").write_text(f"ID={KEY}\n")
    Path("link").symlink_to("../home/.aws/credentials")


def read(use: str, *, yes: bool = False, branch: str = "", deployed: str = "") -> Source:
    declared = "{aws: {file: ~/.aws/credentials}, link: {file: link}, own: {file: own}}"
    Path("compose.yaml").write_text(f"services: {{web: {{image: a, {use}}}}}\nconfigs: {declared}\nsecrets: {declared}")
    client = Mock(
        is_remote=True, transport=Mock(where="server"), get=Mock(return_value=OriginsView(edition=4, spec=deployed))
    )
    text, target = "compose: compose.yaml\nenvironments: {preview: {}}\n", (branch and "preview", branch)
    source = read_compose_source(Path("zlayer.yaml"), text, client, target, dialog=Dialog(yes))
    assert source is not None
    return source


def sent(source: Source) -> str:
    return f"{source.text} {source.secrets}"


@pytest.mark.parametrize("use", USES)
def test_a_script_sends_it_only_after_a_yes_that_names_the_path(use: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(InvalidError, match=r"\.aws\S* is not sent without your consent"):
        read(use)
    assert KEY in sent(read(use, yes=True))
    assert capsys.readouterr().err.count("home/.aws") == 1
    assert KEY in sent(read(use))


@pytest.mark.parametrize("use", [*USES, "configs: [own]"])
def test_a_preview_gets_neither_it_nor_an_untracked_file(use: str, capsys: pytest.CaptureFixture[str]) -> None:
    commit_all(Path.cwd())
    Path("own").write_text(KEY)
    try:
        assert KEY not in sent(read(use, yes=True, branch="try"))
        said = capsys.readouterr().err
    except InvalidError as exc:
        said = str(exc)
    assert "is not sent" in said


def test_deployed_files_stay_without_a_yes() -> None:
    deployed = "services: {web: {files: [{target: /root/.aws/credentials, content: of-production, mode: '0444'}]}}"
    [file] = read(USES[0], deployed=deployed).parse().services["web"].files
    assert (file.content, file.mode) == ("of-production", 0o444)
