"""Which written files of a container are data, and what a new volume gets or hides."""

import os
import random
import shutil
import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest
from rig.seeds import choose_seed

from zlayer.model.storage.data_files import DataFiles, plan_remedies
from zlayer.model.storage.data_files_core import is_code
from zlayer.node.agent.volumes.data_files import ENOUGH_FILES, MAX_LINKS, find_data_files
from zlayer.node.agent.volumes.hidden_files import find_hidden_changes
from zlayer.node.agent.volumes.initial_content import fill_volume
from zlayer.node.agent.volumes.own_files import LeftFiles

SQLITE = "SQLite format 3\0"
IMAGE = {
    "app/server.js": "code",
    "app/seed.json": "[]",
    "app/lib/a.js": "code",
    "app/kept/.gitkeep": "",
    "app/avatars/default.png": "picture",
    "app/store/users.json": "[]",
    "etc/app.conf": "settings",
}


def write(root: Path, files: Mapping[str, str]) -> Path:
    """A text `-> PATH` makes a link."""
    root.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("-> "):
            (root / name).symlink_to(text[3:])
        else:
            (root / name).write_text(text)
    return root


def find(tmp_path: Path, written: Mapping[str, str], image: Mapping[str, str] = IMAGE, **options) -> DataFiles:
    return find_data_files(write(tmp_path / "upper", written), [write(tmp_path / "layer", image)], **options)


def kinds(found: DataFiles) -> dict[str, str]:
    assert found.is_complete
    return {one.path: one.kind for one in found.paths}


@pytest.mark.parametrize(
    ("name", "path", "kind"),
    [
        ("app/guests.json", "/app/guests.json", "file"),
        ("app/seed.json", "/app/seed.json", "file"),
        ("app/schema.json", "/app/schema.json", "file"),
        ("app/flask_session/a", "/app/flask_session", "folder"),
        ("app/lib/state", "/app/lib/state", "file"),
        ("app/server.js", "/app/server.js", "file"),
        ("app/uploads/2027/01/a.png", "/app/uploads", "folder"),
        ("app/public/uploads/a.html", "/app/public/uploads", "folder"),
        ("app/dist/uploads/a.png", "/app/dist/uploads", "folder"),
        ("app/.next/standalone/files/a.png", "/app/.next", "folder"),
        ("app/kept/a/b", "/app/kept", "folder"),
        ("app/store/users.json", "/app/store", "folder"),
        ("app/avatars/ann.png", "/app/avatars", "folder"),
        ("app/avatars/index.json", "/app/avatars/index.json", "file"),
        ("app/my-journal", "/app/my-journal", "file"),
        ("var/lib/shop/orders", "/var/lib/shop", "folder"),
        ("notes.txt", "/notes.txt", "file"),
        ("app/1798988821258.png", "/app/*.png", "pattern"),
        ("app/a\nRUN b.json", "/app/a*RUN b.json", "pattern"),
        ("app/\udcff.json", "/app/*.json", "pattern"),
    ],
)
def test_a_written_file_is_reported_at_the_path_that_keeps_it(tmp_path: Path, name: str, path: str, kind: str) -> None:
    assert kinds(find(tmp_path, {name: "written"})) == {path: kind}
    assert kinds(find(tmp_path / "again", {name: "written"}, disposable=[path])) == {}


def test_caches_logs_and_generated_files_are_no_data(tmp_path: Path) -> None:
    names = (
        "tmp/a.db var/tmp/a run/a app/.cache/a app/cache/a home/node/.npm/_logs/a app/__pycache__/a.pyc app/a.pyc "
        "app/out.log app/out.log.1 app/logs/today.txt var/log/a app/a.pid app/a.lock app/a.json.tmp etc/app.conf "
        "app/dist/main.js app/.next/server/app/page.html app/node_modules/a/b.json app/staticfiles/a.png "
        "app/src/schema.gql app/schema.graphql app/openapi.json app/swagger.json app/public/sitemap-0.xml "
        "app/flask_cache/2029240f var/django_cache/a.djcache"
    )
    write(tmp_path / "upper", {".dockerenv": "", "app/link": "-> /etc/passwd", "app/.ready": ""})
    os.mkfifo(tmp_path / "upper/app/pipe.db")
    with socket.socket(socket.AF_UNIX) as server, pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path / "upper/app")
        server.bind("control")
        assert kinds(find(tmp_path, dict.fromkeys(names.split(), "written"))) == {}


def test_a_copy_of_the_images_file_is_no_data_but_an_emptied_one_is(tmp_path: Path) -> None:
    assert kinds(find(tmp_path, {"app/server.js": "code", "app/seed.json": ""})) == {"/app/seed.json": "file"}


def test_a_database_counts_by_its_content_also_among_logs_and_with_changes_only_in_its_journal(tmp_path: Path) -> None:
    written = {"app/main": SQLITE, "app/logs/a.db": SQLITE, "app/b.db": SQLITE, "app/b.db-wal": "row", "app/c.db": "no"}
    found = find(tmp_path, written | {"app/b.db-shm": "index"}, IMAGE | {"app/b.db": SQLITE})
    assert found.databases == ("/app/b.db", "/app/logs/a.db", "/app/main")
    assert list(kinds(found)) == ["/app/b.db", "/app/logs", "/app/main", "/app/c.db"]


def test_a_replaced_link_and_many_similar_files_need_a_folder(tmp_path: Path) -> None:
    written = {f"app/bill-{number}.pdf": "bill" for number in range(MAX_LINKS + 1)} | {"app/a.json": "new"}
    found = find(tmp_path, written, IMAGE | {"app/a.json": "-> /data/a.json"})
    assert kinds(found) == {"/app/*.pdf": "pattern", "/app/a.json": "replaced-link"}


def test_no_link_is_followed(tmp_path: Path) -> None:
    outside = write(tmp_path / "outside", {"secret.db": SQLITE})
    found = find(tmp_path, {"app/folder": f"-> {outside}", "app/a.db": f"-> {outside}/secret.db"})
    assert found == DataFiles()


def test_a_search_that_reaches_its_deadline_says_so(tmp_path: Path) -> None:
    assert not find(tmp_path, {"app/a.json": "1"}, timeout_s=0).is_complete


def test_disposable_paths_match_whole_names(tmp_path: Path) -> None:
    written = dict.fromkeys(("app/a/1", "app/ab/1", "app/x[1].txt", "app/x1.txt", "app/up/small/1"), "1")
    found = find(tmp_path, written, disposable=["/app/a", "/app/x[1].txt", "/app/*/small"])
    assert list(kinds(found)) == ["/app/ab", "/app/x1.txt"]


def test_a_large_folder_hides_neither_its_neighbour_nor_a_volume_inside(tmp_path: Path) -> None:
    written = {f"app/up/{number}": "1" for number in range(ENOUGH_FILES + 1)} | {"app/up/in/a": "1", "app/z/a": "1"}
    assert set(kinds(find(tmp_path, written, volumes=["/app/up/in"], timeout_s=60))) == {
        "/app/up",
        "/app/up/in",
        "/app/z",
    }


def draw_files(draw: random.Random) -> dict[str, str]:
    folders = ("app", "app/lib", "app/kept", "app/avatars", "app/store", "app/new/er", "app/public/a b", "srv/x")
    names = ("seed.json", "users.json", "a.png", "it's $HOME;`id` #.txt", "-rf", "notes.db", "Zähler")
    files = {}
    for number in range(draw.randint(1, 6)):
        path = f"{draw.choice(folders)}/{draw.choice(names)}"
        files |= {path: f"{SQLITE}{number}", f"{path}-wal": "row"} if path.endswith(".db") else {path: f"new {number}"}
    return files


@pytest.mark.parametrize("number", range(40))
def test_the_remedies_carry_each_file_into_a_volume_and_hide_no_code(tmp_path: Path, number: int) -> None:
    written = draw_files(random.Random(f"{choose_seed()}-{number}"))
    remedies = plan_remedies(find(tmp_path, written).paths, (), (), per_replica=False)
    image = shutil.copytree(tmp_path / "layer", tmp_path / "next")
    for step in filter(None, (remedy.build_step for remedy in remedies)):  # as in a build, but below `image`
        command = step.removeprefix("RUN ").replace(" /", " ./").replace(" '/", " './")
        subprocess.run(
            ["sh", "-c", command.replace("ln -s .", "ln -s ").replace("ln -s '.", "ln -s '")], cwd=image, check=True
        )
    left, volumes = LeftFiles(tmp_path / "left"), {remedy.target: tmp_path / remedy.volume for remedy in remedies}
    left.leave(tmp_path / "upper", "digest", list(volumes.values()))
    for target, folder in volumes.items():
        fill_volume(write(folder, {}), left.find([image], tmp_path / "none", target), None)
        assert not any(is_code(path.name) for path in folder.rglob("*"))
    for name, text in written.items():
        main = image / name.removesuffix("-wal")
        path = f"{main.readlink()}{'-wal' * name.endswith('-wal')}" if main.is_symlink() else f"/{name}"
        target = max((one for one in volumes if path.startswith(f"{one}/")), key=len)
        assert (volumes[target] / path.removeprefix(f"{target}/")).read_text() == text


def test_a_link_to_a_volume_itself_carries_a_folder(tmp_path: Path) -> None:
    left, image = LeftFiles(tmp_path / "left"), write(tmp_path / "image", {"app/up": "-> /data"})
    left.leave(write(tmp_path / "upper", {"app/up/a/b": "1"}), "digest", [tmp_path / "data"])
    fill_volume(write(tmp_path / "data", {}), left.find([image], tmp_path / "none", "/data"), None)
    assert (tmp_path / "data/a/b").read_text() == "1"


@pytest.mark.parametrize(
    ("new", "in_volume", "hidden", "without_former"),
    [
        ({"a.js": "2"}, {}, ["a.js"], ["a.js"]),
        ({"a.js": "2"}, {"a.js": "2"}, [], []),
        ({"lib/b.js": "1"}, {}, ["lib/b.js"], []),
        ({"prices.csv": "2"}, {}, ["prices.csv"], []),
        ({}, {"prices.csv": "changed by the app", "upload.js": "1"}, [], []),
    ],
)
def test_only_changes_of_the_image_count_as_hidden(
    tmp_path: Path, new: dict[str, str], in_volume: dict[str, str], hidden: list[str], without_former: list[str]
) -> None:
    first = {"a.js": "1", "prices.csv": "1"}
    write(tmp_path / "old/app", first)
    write(tmp_path / "new/app", first | new)
    volume = write(tmp_path / "volume", first | in_volume)
    for former, names in (([tmp_path / "old"], hidden), (None, without_former)):
        assert find_hidden_changes(volume, "/app", [tmp_path / "new"], former) == [f"/app/{name}" for name in names]
