"""What a sender reports about the files of git in a mounted folder."""

from pathlib import Path

import pytest
from rig.cli.git import clone, commit_all, git

from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.mounts.tracked_files import TrackedFiles
from zlayer.cli.ship.source_files import SourceFiles


def write(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)


def describe(project: Path, source: str, left_out: str = "") -> dict[str, bool] | None:
    top = project / source
    sent = {str(path.relative_to(top)) for path in top.rglob("*")} - {left_out}
    return TrackedFiles(project, top).describe(sent)


@pytest.mark.parametrize("source", [".", "w[w]/é w"])
def test_only_tracked_and_deleted_files_may_be_removed(tmp_path: Path, source: str) -> None:
    laptop = tmp_path / "laptop"
    top = laptop / "app" / source
    write(top, "page", "old/é *", "2025/committed.jpg", "local.db")
    write(laptop, "outside")
    assert describe(laptop / "app", source) is None
    commit_all(laptop)
    (laptop / ".gitignore").write_text("2025/\n")
    git(top, "rm", "-r", "old")
    git(top, "rm", "-r", "--cached", "2025")
    commit_all(laptop)
    write(top, "2025/ignored.jpg", "never-added")
    expected = {"page": True, "old/é *": True, "2025/committed.jpg": False, "local.db": False}
    assert describe(laptop / "app", source, left_out="local.db") == expected
    clone(laptop, tmp_path / "full")
    assert describe(tmp_path / "full/app", source, left_out="local.db") == expected
    clone(laptop, tmp_path / "shallow", "--depth=1")
    assert describe(tmp_path / "shallow/app", source) == {"page": True, "local.db": True}


def test_a_sparse_checkout_has_deleted_nothing(tmp_path: Path) -> None:
    write(tmp_path, "www/a/page", "www/b/page")
    commit_all(tmp_path)
    git(tmp_path, "sparse-checkout", "set", "www/a")
    assert describe(tmp_path, "www") == {"a/page": True, "b/page": False}


def test_the_repository_in_a_mounted_project_is_no_data(tmp_path: Path) -> None:
    write(tmp_path, "page")
    commit_all(tmp_path)
    assert (describe(tmp_path, ".") or {})[".git/HEAD"]


def test_a_commit_changes_the_image_of_a_writable_folder_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    volumes = "{source: ./a, target: /a}, {source: ./b, target: /b, read_only: true}"
    text = f"version: v1\ndeployment: shop\nservices: {{web: {{image: {{name: web}}, volumes: [{volumes}]}}}}"
    deployment = Source(tmp_path / "zlayer.yaml", text).parse()
    write(tmp_path, "a/page", "b/page")
    before = SourceFiles(deployment, tmp_path).names
    commit_all(tmp_path)
    after = SourceFiles(deployment, tmp_path).names
    assert [source for source in before if before[source] != after[source]] == ["./a"]
