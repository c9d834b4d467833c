"""A deployment file that `ship` guesses again keeps each volume of the deployment, or the ship stops."""

import random
from collections.abc import Mapping
from pathlib import Path

import pytest
from msgspec.structs import replace
from rig.cli.source_apps import DJANGO, EXPRESS, HELLO, SITE, package, under, write_app
from rig.seeds import choose_seed

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.cli.ship.volumes.kept_volumes import keep_volumes
from zlayer.errors import ConflictError
from zlayer.model.origins import OriginsView
from zlayer.model.storage.data_files_core import is_inside
from zlayer.model.storage.mounted_volumes import MountedVolumes, describe_mounts

QUIET = Dialog(yes=True, is_quiet=True)
WORKER = {"Procfile": "worker: node jobs.js\n"}
DOCKERFILE = {"Dockerfile": "FROM scratch\nEXPOSE 3000\n"}


def server(*folders: str) -> dict[str, str]:
    code = (
        "".join(f'multer({{dest: "{folder}"}});\n' for folder in folders) + 'app.get("/api/trucks", list).listen(3000)'
    )
    return {"package.json": package("express", "multer", scripts={"start": "node server.js"}), "server.js": code}


def guess(folder: Path, files: Mapping[str, str]) -> Source:
    checkout = write_app(folder / str(len([*folder.iterdir()])) / "shop", files)
    return read_project(Reading(file=find_file(checkout), dialog=QUIET, find_hosts=lambda _: ["shop.example.com"]))


def mounted(source: Source, **content: object) -> MountedVolumes:
    found = describe_mounts(source.parse(), "zlayer.local/")
    return replace(found, volumes=tuple(replace(one, **content) for one in found.volumes))


def deployed(services: str, **content: object) -> MountedVolumes:
    text = "version: v1\ndeployment: shop\nservices:\n" + services.replace("BUILT", "image: {build: .}")
    return mounted(Source(Path("zlayer.yaml"), text), **content)


def mounts(source: Source) -> dict[str, dict[str, str]]:
    assert source.files[source.path] == source.text
    services = source.parse().services.items()
    return {name: {one.name: one.target for one in service.volumes} for name, service in services if service.volumes}


def test_the_volume_follows_its_server_when_a_front_end_comes_and_goes(tmp_path: Path) -> None:
    alone, with_site = guess(tmp_path, server("uploads")), guess(tmp_path, server("uploads") | under("client", SITE))
    assert mounts(keep_volumes(with_site, mounted(alone), (), QUIET)) == {"api": {"uploads": "/app/uploads"}}
    assert mounts(keep_volumes(alone, mounted(with_site), (), QUIET)) == {"web": {"api-uploads": "/app/uploads"}}


def test_the_service_for_media_gets_the_same_volume(tmp_path: Path) -> None:
    before = deployed("  web: {BUILT, volumes: [{name: pictures, target: /app/media, size: 1Gi}]}")
    kept = keep_volumes(guess(tmp_path, DJANGO), before, (), QUIET)
    assert mounts(kept)["media"] == {"pictures": "/app/media"}
    assert [(one.read_only, one.size_bytes) for one in kept.parse().services["media"].volumes] == [(True, 1 << 30)]


def test_each_service_keeps_its_own_linked_files(tmp_path: Path) -> None:
    before = deployed(
        "  web: {BUILT, volumes: [{name: zlayer-data, target: /app/zlayer-data}]}\n"
        "  worker: {BUILT, volumes: [{name: zlayer-data-2, target: /app/zlayer-data}]}",
        files=("my notes.db", "my notes.db-wal", "my notes.db-shm", "server.js"),
    )
    kept = keep_volumes(guess(tmp_path, HELLO | WORKER), before, (), QUIET)
    assert mounts(kept) == {"web": {"zlayer-data": "/app/zlayer-data"}, "worker": {"zlayer-data-2": "/app/zlayer-data"}}
    links = [line.partition("ln -s ")[2] for line in kept.files[kept.folder / "zlayer.Dockerfile"].splitlines()]
    assert [*filter(None, links)] == ["'/app/zlayer-data/my notes.db' '/app/my notes.db'"]


@pytest.mark.parametrize("files", [HELLO, DOCKERFILE], ids=["app", "dockerfile"])
def test_a_variable_that_leads_into_the_volume_stays(tmp_path: Path, files: dict[str, str]) -> None:
    spec = "services: {web: {env: {DB: 'file:/data/db.db', OTHER: /database}}}"
    source = replace(guess(tmp_path, files), deployed=Deployed(OriginsView(spec=spec)))
    kept = keep_volumes(source, deployed("  web: {BUILT, volumes: [{name: data, target: /data}]}"), (), QUIET)
    env = kept.parse().services["web"].env
    assert (mounts(kept), env.get("DB"), env.get("OTHER")) == ({"web": {"data": "/data"}}, "file:/data/db.db", None)


@pytest.mark.parametrize(
    ("services", "files"),
    [
        ("  web: {BUILT}\n  db: {postgres: 17}", HELLO),
        ("  web: {BUILT, volumes: [{name: db, target: /app/uploads}]}", SITE),
        ("  web: {BUILT, volumes: [{name: db, target: /app/uploads}]}", {"index.html": "open"}),
        ("  web: {BUILT}\n  worker: {BUILT, volumes: [{name: db, target: /app/uploads}]}", server("uploads")),
        ("  web: {image: {name: wiki}, volumes: [{name: db, target: /app/uploads}]}", server("uploads")),
        ("  web: {BUILT, volumes: [{name: db, target: /app/zlayer-data}]}", DOCKERFILE),
    ],
    ids=["database", "built-site", "pages", "worker", "other-program", "links"],
)
def test_a_volume_with_files_that_no_service_can_take_stops_the_ship(
    tmp_path: Path, services: str, files: dict[str, str]
) -> None:
    source, name = guess(tmp_path, files), deployed(services).volumes[0].name
    with pytest.raises(ConflictError, match=f"--leave-volume {name}$"):
        keep_volumes(source, deployed(services), (), QUIET)
    for word in (name, f"shop/{name}"):
        assert keep_volumes(source, deployed(services), [word], QUIET).text == source.text
    assert keep_volumes(source, deployed(services, has_files=False), (), QUIET).parse().name == "shop"


def test_an_unchanged_project_gets_the_same_files(tmp_path: Path) -> None:
    source = guess(tmp_path, EXPRESS)
    assert keep_volumes(source, mounted(source), (), QUIET).files == source.files


def draw_project(chance: random.Random) -> dict[str, str]:
    folders = chance.sample(["uploads", "uploads/pictures", "files"], chance.randint(0, 2))
    app = server(*folders) | chance.choice([{}, WORKER])
    with_volume = {"Dockerfile": DOCKERFILE["Dockerfile"] + "".join(f"VOLUME /app/{one}\n" for one in folders[:1])}
    layouts = [app, app | under("client", SITE), under("backend", app) | under("frontend", SITE), with_volume]
    return chance.choice(layouts)


@pytest.mark.parametrize("number", range(15))
def test_the_server_sees_all_its_files_after_each_commit(tmp_path: Path, number: int) -> None:
    chance, before = random.Random(f"{choose_seed()}-{number}"), MountedVolumes()
    places: dict[str, str] = {}  # the volume of each folder into which the server has written
    for _ in range(5):
        source = keep_volumes(guess(tmp_path, draw_project(chance)), before, (), QUIET)
        seen = mounts(source).get("api") or mounts(source).get("web", {})
        for folder, volume in places.items():
            above = [name for name, target in seen.items() if is_inside(folder, target)]
            assert max(above, key=lambda name: len(seen[name])) == volume, source.text
            assert not [
                name for name, target in seen.items() if is_inside(target, folder) and name not in places.values()
            ]
        places |= {target: name for name, target in seen.items()}
        before = mounted(source)
