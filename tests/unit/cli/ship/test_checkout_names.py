"""Which copies of a project count as the same checkout."""

import socket
from pathlib import Path

import pytest

from zlayer.cli.ship.repository import JOB_VARIABLES, name_checkout
from zlayer.model.origins import short_hash


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A project on a laptop."""
    for variable in ("CI", *JOB_VARIABLES):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(socket, "gethostname", lambda: "Annas-MacBook.local")
    (tmp_path / "shop").mkdir()
    return tmp_path / "shop"


def test_a_checkout_keeps_the_name_of_earlier_releases_in_another_network(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    former = short_hash(ascii(("Annas-MacBook.local", folder.resolve(), folder.stat().st_ino)))
    assert name_checkout(folder) == former
    monkeypatch.setattr(socket, "gethostname", lambda: "dhcp-17.hotel.example")
    assert name_checkout(folder) == former


def test_another_folder_at_the_same_path_is_another_checkout(folder: Path) -> None:
    first = name_checkout(folder)
    folder.rename(folder.with_name("old"))
    folder.mkdir()
    assert name_checkout(folder) != first


@pytest.mark.parametrize("variable", ["GITHUB_RUN_ID", "GITHUB_RUN_ATTEMPT", "CI_JOB_ID", "BUILD_TAG"])
def test_two_jobs_on_the_same_runner_share_no_checkout(
    folder: Path, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    names = [name_checkout(folder)]
    for job in ("1", "1", "2"):
        monkeypatch.setenv(variable, job)
        names.append(name_checkout(folder))
    assert (len(set(names)), names[1] == names[2]) == (3, True)


def test_jobs_of_another_ci_share_no_checkout_by_their_home_folder(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", "true")
    first = name_checkout(folder)
    monkeypatch.setattr(socket, "gethostname", lambda: "runner-2")
    assert name_checkout(folder) != first


def test_a_damaged_or_unwritable_store_changes_nothing(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    name = name_checkout(folder)
    [file] = folder.parent.glob("state/zlayer/checkouts/*")
    for content in (b"", b"\xff\x00", b"a:b"):
        file.write_bytes(content)
        assert name_checkout(folder) == name
    monkeypatch.setenv("XDG_STATE_HOME", str(file))
    assert name_checkout(folder) == name
