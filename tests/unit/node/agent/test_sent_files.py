"""How a deploy changes the files of a `source` in its volume."""

import errno
import hashlib
import itertools
import json
import os
import shutil
from pathlib import Path

import pytest

from zlayer.model.deployment import Volume
from zlayer.node.agent.volumes import sent_files
from zlayer.node.agent.volumes.sent_files import LIST, find_subpath, update_files
from zlayer.node.agent.volumes.sent_files_core import Changes
from zlayer.node.images import ImageEntry

_numbers = itertools.count()


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


def send(volume: Path, files: dict[str, str], tracked: dict[str, bool] | None = None) -> Changes:
    folder = volume.with_name(f"image-{next(_numbers)}")
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    changes = update_files(
        volume, Volume(source="./a", target="/a", image=folder.name), ImageEntry("/", (folder,)), None, tracked
    )
    assert changes is not None
    return changes


def content(volume: Path) -> dict[str, str]:
    return {
        str(one.relative_to(volume)): one.read_text() for one in volume.rglob("*") if one.is_file() and one.name != LIST
    }


def test_only_the_senders_changes_replace_files(volume: Path) -> None:
    send(volume, {"a": "1", "b/c": "1", "gone": "1"})
    (volume / "a").write_text("app")
    (volume / "gone").unlink()
    send(volume, {"a": "1", "b/c": "2", "gone": "1", "d/e": "1"})
    assert content(volume) == {"a": "app", "b/c": "2", "d/e": "1"}


def test_a_conflict_changes_nothing_until_both_versions_are_equal(volume: Path) -> None:
    send(volume, {"control": "1", "table": "1"})
    (volume / "control").write_text("app")
    assert send(volume, {"control": "2", "table": "2", "log": "2"}).conflicts == ["control"]
    assert content(volume) == {"control": "app", "table": "1"}
    send(volume, {"control": "app", "table": "2"})
    assert content(volume) == {"control": "app", "table": "2"}


def test_files_are_removed_only_from_a_folder_without_data_of_containers(volume: Path) -> None:
    send(volume, {"a": "1", "b/c": "1", "d": "1"}, {"a": True, "b/c": True, "d": True})
    send(volume, {"a": "1", "b": "a file now"}, {"a": True, "b": True})
    assert content(volume) == {"a": "1", "b": "a file now"}
    (volume / "upload").write_text("app")
    assert send(volume, {"b/c": "a folder again"}, {}).kept == ["a"]
    assert content(volume) == {"a": "1", "b/c": "a folder again", "upload": "app"}


@pytest.mark.parametrize("tracked", [None, {".gitkeep": True}])
def test_files_that_a_sender_lacks_stay_and_are_reported_once(volume: Path, tracked: dict[str, bool] | None) -> None:
    laptop = {".gitkeep": "", "2025/1.jpg": "1", "2025/2.jpg": "2", "2025/3.jpg": "3"}
    send(volume, laptop, tracked)
    assert send(volume, {".gitkeep": ""}, tracked).kept == ["2025/1.jpg", "2025/2.jpg", "2025/3.jpg"]
    assert content(volume) == laptop
    (volume / "2025/1.jpg").write_text("app")
    (volume / "2025/2.jpg").unlink()
    again = send(volume, laptop, tracked)
    assert (again.written, again.conflicts, again.missing) == ([], [], ["2025/2.jpg"])
    assert send(volume, {".gitkeep": ""}, tracked).kept == []
    assert send(volume, laptop, tracked).missing == []
    assert content(volume) == {".gitkeep": "", "2025/1.jpg": "app", "2025/3.jpg": "3"}


def test_a_deleted_file_of_git_is_removed_but_not_the_data_beside_it(volume: Path) -> None:
    send(volume, {"a": "1", "b/page": "1", "b/photo": "1", "c/d/page": "1"}, {"b/page": True, "c/d/page": True})
    assert send(volume, {"a": "1"}).removed == []  # this sender has no git
    assert send(volume, {"a": "1"}, {}).removed == ["b/page", "c", "c/d", "c/d/page"]
    assert send(volume, {"a": "1", "b": "a file now"}, {"b": True}).conflicts == ["b"]
    assert content(volume) == {"a": "1", "b/photo": "1"}


def test_the_history_of_git_decides_for_files_that_it_has_gained_or_let_go(volume: Path) -> None:
    send(volume, {"a": "1", "new": "1", "ignored": "1", "untracked": "1"}, {"ignored": True, "untracked": False})
    send(volume, {"a": "1"}, {"new": True, "ignored": False, "untracked": True})
    send(volume, {"a": "1"}, {})  # a shallow clone
    assert content(volume) == {"a": "1", "ignored": "1", "untracked": "1"}


def test_a_file_of_git_returns_after_it_was_kept_and_removed_by_hand(volume: Path) -> None:
    send(volume, {"a": "1", "b": "1"}, {"b": True})
    send(volume, {"a": "1"})
    (volume / "b").unlink()
    assert send(volume, {"a": "1", "b": "1"}, {"b": True}).written == ["b"]


@pytest.mark.parametrize("planted", ["b", "b/c", LIST, f"{LIST}.new"])
def test_a_link_of_a_container_reaches_nothing(volume: Path, planted: str) -> None:
    (outside := volume.with_name("outside")).mkdir()
    (outside / "c").write_text("1")
    send(volume, {"b/c": "1"})
    shutil.rmtree(volume / planted) if planted == "b" else (volume / planted).unlink(missing_ok=True)
    (volume / planted).symlink_to(outside if planted == "b" else outside / "c")
    send(volume, {"b/c": "2", "b/d": "2"})
    send(volume, {"other": "1"}, {"b/c": True, "b/d": True})
    assert content(outside) == {"c": "1"}


def test_a_forged_list_removes_nothing_outside(volume: Path) -> None:
    (outside := volume.with_name("outside")).write_text("1")
    forged = {"../outside": ["blocked", 0], str(outside): ["blocked", 0], "..": ["folder", 0]}
    (volume / LIST).write_text(json.dumps({"files": forged}))
    send(volume, {"a": "1"}, dict.fromkeys(forged, True))
    assert (outside.read_text(), content(volume)) == ("1", {"a": "1"})


def test_a_file_stays_a_file_when_the_next_sender_lacks_it(volume: Path) -> None:
    (file := volume.with_name("files")).write_text("{}")
    mount = Volume(source="./settings.json", target="/s", image="one")
    update_files(volume, mount, ImageEntry("/", (file,)), None)
    assert (content(volume), find_subpath(volume, mount, None)) == ({"settings.json": "{}"}, "settings.json")


def test_a_folder_gets_its_mode_also_if_a_path_inside_it_was_sent_first(volume: Path) -> None:
    (folder := volume.with_name("files")).mkdir(mode=0o750)
    (folder / "a").write_text("1")
    update_files(
        volume, Volume(source="./d/a", subpath="a", target="/a", image="a"), ImageEntry("/", (folder / "a",)), None
    )
    update_files(volume, Volume(source="./d", target="/d", image="d"), ImageEntry("/", (folder,)), None)
    assert volume.stat().st_mode & 0o777 == 0o750


def test_a_reader_of_the_list_learns_no_name_and_no_hash(volume: Path) -> None:
    send(volume, {"passport.jpg": "1"})
    served = (volume / LIST).read_bytes()
    assert b"passport" not in served
    assert hashlib.sha256(b"1").hexdigest()[:32].encode() not in served
    assert (volume / LIST).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("key", [None, b"short", bytes(32)], ids=["none", "short", "other"])
def test_a_list_without_its_key_replaces_and_removes_nothing(volume: Path, key: bytes | None) -> None:
    send(volume, {"a": "1", "b": "1"}, {"a": True, "b": True})
    [attribute] = [name for name in os.listxattr(volume / LIST) if name.startswith("user.")]
    os.removexattr(volume / LIST, attribute) if key is None else os.setxattr(volume / LIST, attribute, key)
    (volume / "a").write_text("app")
    assert send(volume, {"a": "2"}, {"a": True, "b": True}).conflicts == ["a"]
    send(volume, {"a": "app"}, {"a": True, "b": True})
    send(volume, {"a": "3"}, {"a": True, "b": True})
    assert content(volume) == {"a": "3", "b": "1"}


def test_deploys_work_without_extended_attributes(volume: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))

    monkeypatch.setattr(os, "setxattr", refuse)
    monkeypatch.setattr(os, "getxattr", refuse)
    send(volume, {"a": "1"})
    assert send(volume, {"a": "2"}).written == ["a"]


SQLITE = "SQLite format 3\0"


@pytest.mark.parametrize(
    ("first", "of_app", "of_laptop"),
    [
        ({"a": SQLITE}, {"a": SQLITE + "rows"}, {"a-wal": "test"}),
        ({"a": SQLITE}, {"a-wal": "rows"}, {"a": SQLITE + "test"}),
        ({"page": ""}, {"a": SQLITE + "rows"}, {"a-journal": "test"}),
        ({"pg/PG_VERSION": "17", "pg/1": "", "pg/2": ""}, {"pg/1": "rows"}, {"pg/2": "test"}),
    ],
)
def test_no_file_of_a_database_that_the_app_has_changed_is_replaced(volume: Path, first, of_app, of_laptop) -> None:
    send(volume, first)
    for name, text in of_app.items():
        (volume / name).write_text(text)
    assert send(volume, first | of_laptop).conflicts == [*of_app]
    assert content(volume) == first | of_app
    send(volume, first | {"page": "new"})
    assert content(volume) == first | of_app | {"page": "new"}


def test_a_database_that_the_app_only_reads_is_replaced_without_its_old_journal(volume: Path) -> None:
    send(volume, {"a": SQLITE, "a-wal": "old"})
    (volume / "a-shm").write_text("of a reader")
    send(volume, {"a": SQLITE + "new"})
    assert content(volume) == {"a": SQLITE + "new"}


@pytest.mark.parametrize("tracked", [None, {}, {"a": True}])
@pytest.mark.parametrize("kind", [SQLITE, "text"])
@pytest.mark.parametrize("is_seeded", [True, False])
def test_what_the_app_wrote_stays_after_a_copy_of_it_was_sent(volume: Path, tracked, kind, is_seeded) -> None:
    first = {"page": "1"} | ({"a": kind} if is_seeded else {})
    send(volume, first, tracked)
    (volume / "a").write_text(kind + "rows")
    assert not send(volume, {"page": "2", "a": kind + "rows"}, tracked).conflicts
    send(volume, first, tracked)  # a rollback
    assert content(volume) == {"page": "2" if tracked and is_seeded else "1", "a": kind + "rows"}
    send(volume, {"page": "2", "a": kind + "rows"}, tracked)
    send(volume, {"page": "2", "a": kind + "new"}, tracked)
    assert content(volume)["a"] == kind + ("new" if tracked and kind != SQLITE else "rows")


def test_a_database_that_the_app_created_is_replaced_only_after_its_removal(volume: Path) -> None:
    (volume / "a").write_text(SQLITE + "rows")
    send(volume, {"a": SQLITE + "rows"})
    assert send(volume, {"a": SQLITE}).conflicts == ["a"]
    (volume / "a").unlink()
    for text in "12":
        assert send(volume, {"a": SQLITE + text}).written == ["a"]


def test_the_files_of_a_killed_update_do_not_count_as_the_apps(volume: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for text in "123":
        with monkeypatch.context() as patch:
            patch.setattr(sent_files, "sync_file_system", lambda _: os.close(-1))
            with pytest.raises(OSError, match="Bad file"):
                send(volume, {"a": SQLITE + text})
        send(volume, {"a": SQLITE + text})
        assert content(volume) == {"a": SQLITE + text}
