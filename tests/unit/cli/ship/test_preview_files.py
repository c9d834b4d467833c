"""Which files of mounted paths a preview gets."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from rig.cli.git import commit_all, git

from zlayer.cli.ship import source_files
from zlayer.cli.ship.source_files import SourceFiles
from zlayer.config import SpecLimits
from zlayer.errors import InvalidError
from zlayer.spec import parse


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    write(tmp_path / "shop", "www/page", "www/meier/passport.jpg", "conf/app.ini", "conf/local.ini")
    (tmp_path / "shop/.gitignore").write_text("meier/\nlocal.ini*\n")
    return tmp_path / "shop"


def write(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)


def read(project: Path, *sources: str, branch: str = "fix") -> SourceFiles:
    volumes = (
        f"{{source: {one.removesuffix(':ro')}, target: /{number}, read_only: {str(one.endswith(':ro')).lower()}}}"
        for number, one in enumerate(sources)
    )
    services = f"{{web: {{image: {{name: web}}, volumes: [{', '.join(volumes)}]}}}}"
    text = f"version: v1\ndeployment: shop\nservices: {services}\nenvironments: {{preview: {{}}}}"
    parsed = parse(text, source="", limits=SpecLimits(), environment="preview" if branch else "", branch=branch)
    return SourceFiles(parsed.require(), project)


def list_sent(files: SourceFiles) -> dict[str, list[str]]:
    return {source: sorted(filter(None, entries)) for source, (_, entries) in files._paths.items()}


def test_a_preview_gets_the_files_of_git_and_its_own(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    commit_all(project)
    write(project, "www/never-added")
    assert "meier/passport.jpg" in list_sent(read(project, "./www", branch=""))["./www"]
    assert list_sent(read(project, "./www", "./conf:ro")) == {"./www": ["page"], "./conf": ["app.ini"]}
    assert "./www is sent without meier/passport.jpg (and 1 more)" in capsys.readouterr().err
    assert list_sent(read(project, "./"))["."] == [".gitignore", "conf", "conf/app.ini", "www", "www/page"]
    assert read(project, "./www/meier").names == {"./www/meier": ""}
    write(project, "conf/local.ini.preview")
    assert list_sent(read(project, "./conf")) == {"./conf": ["app.ini", "local.ini", "local.ini.preview"]}


def test_an_ignored_file_that_is_mounted_by_itself_needs_its_own_version(project: Path) -> None:
    commit_all(project)
    with pytest.raises(InvalidError, match=r"cp \./conf/local\.ini \./conf/local\.ini\.preview"):
        read(project, "./conf/local.ini:ro")
    write(project, "conf/local.ini.preview")
    assert all(read(project, "./conf/local.ini:ro", "./conf/app.ini").names.values())


def test_without_git_only_paths_that_no_service_writes_are_sent(project: Path) -> None:
    sent = list_sent(read(project, "./:ro", "./www"))
    assert sent == {".": [".gitignore", "conf", "conf/app.ini", "www"]}


def test_a_preview_gets_the_files_of_a_submodule(project: Path) -> None:
    write(project.with_name("theme"), "css/style")
    commit_all(project.with_name("theme"))
    commit_all(project)
    git(project, "-c", "protocol.file.allow=always", "submodule", "add", str(project.with_name("theme")), "www/theme")
    sent = list_sent(read(project, "./www", "./www/theme/css:ro"))
    assert sent == {"./www": ["page", "theme", "theme/css", "theme/css/style"], "./www/theme/css": ["style"]}


def test_a_previews_image_has_no_layer_of_production(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    commit_all(project)
    layers, join_layers = list[set[str]](), source_files.join_layers
    monkeypatch.setattr(source_files, "send_image", lambda *_: Mock(sent_bytes=0))
    monkeypatch.setattr(
        source_files, "join_layers", lambda blobs: layers.append({one.digest for one in blobs}) or join_layers(blobs)
    )
    for files in (read(project, "./www", branch=""), read(project, "./www")):
        files.send(Mock(), files.names.values())
    assert len(layers[0] & layers[1]) == 1  # only the list of git's files is equal
