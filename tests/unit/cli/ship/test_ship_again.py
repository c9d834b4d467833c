"""A checkout without zlayer.yaml is shipped to a deployment that runs."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace
from rig.cli.source_apps import HELLO, write_app

from zlayer.cli.ship.apps.kept_guesses import GUESSES
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.cli.ship.volumes.kept_volumes import keep_volumes
from zlayer.client.api_client import ApiError
from zlayer.errors import ConflictError, InvalidError
from zlayer.model.deployment import Volume
from zlayer.model.origins import Origins, OriginsView
from zlayer.model.storage.mounted_volumes import MountedVolume, MountedVolumes, ServiceMount, describe_mounts

Ship = Callable[..., Source]
HOST = "shop.example.com"
DOCKERFILE = {"Dockerfile": "FROM scratch\nEXPOSE 3000\n"}
COMPOSE = {"compose.yaml": "services: {api: {image: api, ports: ['5000:5000']}, cache: {image: cache}}"}
KINDS = {"dockerfile": DOCKERFILE, "compose": COMPOSE, "app": HELLO, "site": {"index.html": ""}}


class Server:
    """Answers the requests with which `ship` reads a deployment."""

    is_remote = False

    def __init__(self, running: Source | None, volumes: MountedVolumes) -> None:
        origins = Origins(guesses=GUESSES, stated_ports=running.stated_ports) if running else None
        origins = running.values.origins if running and running.values else origins
        view = OriginsView(
            spec=running.text if running else "", origins=origins, edition=GUESSES, may_store_secrets=True
        )
        self._answers = {OriginsView: view, MountedVolumes: volumes}

    def get(self, _path: str, kind: type, **_: object) -> object:
        return self._answers[kind] if kind in self._answers else self.raw()

    def raw(self, *_: object, **__: object) -> bytes:
        raise ApiError(403, {"message": "not for this key"})


@pytest.fixture
def ship(tmp_path: Path) -> Ship:
    """Return a function that reads a fresh checkout."""

    def read(
        files: Mapping[str, str],
        running: Source | None = None,
        hosts: Sequence[str] = (),
        port: int = 0,
        volumes: MountedVolumes | None = None,
        leave: Sequence[str] = (),
    ) -> Source:
        def find_port(exposed: list[int]) -> int:
            if not (port or exposed):
                raise InvalidError("the port of the program is unknown")
            return port or exposed[0]

        def find_hosts(is_new: bool) -> Sequence[str]:
            assert not (is_new and running and public(running)[0]), "a terminal would be asked for the host"
            return hosts

        checkout = write_app(tmp_path / str(len([*tmp_path.iterdir()])) / "shop", files)
        client = Server(running, volumes or MountedVolumes())
        return read_project(
            Reading(
                file=find_file(checkout), client=client, find_hosts=find_hosts, find_port=find_port, left_volumes=leave
            )
        )

    return read


def public(source: Source) -> tuple[list[str], set[tuple[str, int]]]:
    """Return the hosts, and the protocols and ports of the public endpoints."""
    endpoints = [one for service in source.parse().services.values() for one in service.endpoints]
    exposed = [one for one in endpoints if one.expose == "public"]
    return [host for one in exposed for host in one.hosts], {(one.protocol, one.port) for one in exposed}


@pytest.mark.parametrize("kind", KINDS)
def test_the_host_stays_unless_the_option_names_another(ship: Ship, kind: str) -> None:
    first = ship(KINDS[kind], hosts=[HOST])
    second = ship(KINDS[kind], first)
    assert (public(second), f"kept      the host {HOST}" in second.remarks) == (public(first), True)
    moved = ship(KINDS[kind], first, ["new.example.com"])
    assert public(moved)[0] == ["new.example.com"]
    assert f"warning: shop no longer answers at {HOST}" in "\n".join(moved.remarks)


def test_a_compose_service_keeps_its_hosts_at_a_new_port(ship: Ship) -> None:
    first = ship(COMPOSE, hosts=[HOST, "www.example.com", "cache:81=cache.example.com"])
    second = ship({"compose.yaml": COMPOSE["compose.yaml"].replace("5000", "8000")}, first)
    assert public(second) == (public(first)[0], {("https", 8000), ("https", 81)})


def test_the_labels_of_a_compose_service_decide_its_host(ship: Ship) -> None:
    labelled = "services: {api: {image: api, expose: [80], labels: {traefik.http.routers.a.rule: 'Host(`HOST`)'}}}"
    first = ship({"compose.yaml": labelled.replace("HOST", HOST)}, hosts=())
    second = ship({"compose.yaml": labelled.replace("HOST", "new.example.com")}, first)
    assert public(second)[0] == ["new.example.com"]


@pytest.mark.parametrize("files", [DOCKERFILE, {"Dockerfile": "FROM scratch\n"}, HELLO])
def test_a_chosen_port_stays_unless_the_option_names_another(ship: Ship, files: dict[str, str]) -> None:
    first = ship(files, hosts=[HOST], port=8080)
    assert public(ship(files, first))[1] == {("https", 8080)}
    assert public(ship(files, first, port=9090))[1] == {("https", 9090)}


def test_the_port_follows_a_changed_dockerfile(ship: Ship) -> None:
    second = ship({"Dockerfile": "FROM scratch\nEXPOSE 4000\n"}, ship(DOCKERFILE, hosts=[HOST]))
    assert public(second)[1] == {("https", 4000)}


def test_only_a_new_deployment_of_a_written_file_guards_its_databases(ship: Ship) -> None:
    source, new = ship(DOCKERFILE, hosts=[HOST]), Deployed(OriginsView(edition=GUESSES))
    earlier = Deployed(OriginsView(edition=GUESSES, spec=source.text, origins=Origins()))
    guarded = Deployed(OriginsView(edition=GUESSES, spec=source.text, origins=Origins(guards_databases=True)))
    own_file = Source(source.path, source.text.partition("\n")[2])
    assert [source.guards_databases(one) for one in (new, earlier, guarded)] == [True, False, True]
    assert [own_file.guards_databases(one) for one in (new, guarded)] == [False, True]


WITH_DRIVER = DOCKERFILE | {
    "requirements.txt": "flask\npsycopg2\nredis\n",
    "app.py": 'app = Flask(__name__)\nos.environ["DATABASE_URL"], os.environ["REDIS_URL"]',
}


def mount(service: str, *files: str) -> MountedVolume:
    entry = ServiceMount(service=service, is_built=service == "web", volume=Volume(name=service, target="/data"))
    return MountedVolume(name=service, mounts=(entry,), files=files)


def answer_at_terminal(monkeypatch: pytest.MonkeyPatch, *, answer: bool) -> list[str]:
    """Return the list that gets the questions."""
    questions: list[str] = []
    monkeypatch.setattr(Dialog, "has_terminal", True)
    monkeypatch.setattr("click.confirm", lambda question, **_: questions.append(question) or answer)
    return questions


@pytest.mark.parametrize(("files", "named"), [(("app.db",), "its present rows in app.db"), ((), "such as in SQLite")])
def test_the_offer_of_a_database_says_that_the_present_rows_stay_behind(
    ship: Ship, monkeypatch: pytest.MonkeyPatch, files: tuple[str, ...], named: str
) -> None:
    questions = answer_at_terminal(monkeypatch, answer=False)
    first = ship(WITH_DRIVER, hosts=[HOST])
    second = ship(WITH_DRIVER, first, volumes=MountedVolumes(volumes=(mount("web", *files),)))
    assert ["an empty PostgreSQL" in question and named in question for question in questions] == [False, True]
    assert [*second.parse().services] == ["web"]


def test_an_accepted_redis_does_not_let_a_script_replace_sqlite(ship: Ship) -> None:
    volumes = MountedVolumes(volumes=(mount("web", "app.db"), mount("redis")))
    second = ship(WITH_DRIVER, ship(DOCKERFILE, hosts=[HOST]), volumes=volumes)
    assert ("db" in second.parse().services, "rows in app.db" in " ".join(second.remarks)) == (False, True)


@pytest.mark.parametrize(
    ("files", "line"),
    [
        ({"alembic.ini": ""}, "release: [alembic, upgrade, head]"),
        ({"manage.py": ""}, "release: [python, manage.py, migrate]"),
        ({"prisma/migrations/0_init/migration.sql": ""}, "release: [npx, prisma, migrate, deploy]"),
        ({"alembic.ini": "", "boot.sh": "alembic upgrade head"}, ""),
        ({"alembic.ini": "", "Procfile": "release: make tables"}, ""),
        ({}, ""),
    ],
)
def test_migrations_that_nothing_runs_get_a_hint(
    ship: Ship, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], line: str
) -> None:
    answer_at_terminal(monkeypatch, answer=True)
    dockerfile = {"Dockerfile": f"{DOCKERFILE['Dockerfile']}CMD ./boot.sh\n"}
    hints = [one for one in ship(WITH_DRIVER | dockerfile | files, hosts=[HOST]).remarks if "nothing seems to" in one]
    assert [line in hint for hint in hints] == [True] * bool(line)


def test_a_refusal_names_only_the_files_that_such_a_project_has(ship: Ship) -> None:
    with pytest.raises(ConflictError) as refused:
        keep_volumes(ship(DOCKERFILE), MountedVolumes(services=("db",), volumes=(mount("db"),)), (), Dialog())
    assert refused.value.fix.startswith("commit the zlayer.yaml that")


PGDATA = "/var/lib/postgresql/data"
WITH_DATABASE = """
services:
  api: {image: api, volumes: ['files:/files']}
  db: {image: 'postgres:16', environment: {POSTGRES_HOST_AUTH_METHOD: trust}}
volumes: {files: {}, renamed: {}}
"""
OWN_FILE = f"""version: v1
deployment: shop
compose: [compose.yaml]
services:
  db: {{volumes: [{{name: db-data, target: {PGDATA}}}]}}
  api: {{volumes: [{{name: uploads, target: /uploads/}}]}}
"""


def ship_without_own_file(ship: Ship, running: Source, compose: str, leave: Sequence[str] = ()) -> Source:
    return ship({"compose.yaml": compose}, running, volumes=describe_mounts(running.parse(), "built/"), leave=leave)


def list_volumes(source: Source) -> set[str | None]:
    return {one.name for service in source.parse().services.values() for one in service.volumes}


def test_a_compose_project_keeps_the_volumes_of_its_lost_file_in_each_checkout(ship: Ship) -> None:
    first = ship({"compose.yaml": WITH_DATABASE, "zlayer.yaml": OWN_FILE})
    second = ship_without_own_file(ship, first, WITH_DATABASE)
    third = ship_without_own_file(ship, second, WITH_DATABASE)
    written = ship({"compose.yaml": WITH_DATABASE, "zlayer.yaml": third.files[third.path]})
    assert [one.parse().services for one in (second, third, written)] == [first.parse().services] * 3
    assert f"kept      the volume db-data of shop, at {PGDATA} in db" in second.remarks


@pytest.mark.parametrize(("mounts", "names"), [("[]", set()), ("['renamed:/files']", {"renamed"})])
def test_the_volumes_of_a_compose_file_follow_that_file(ship: Ship, mounts: str, names: set[str]) -> None:
    first = ship({"compose.yaml": WITH_DATABASE, "zlayer.yaml": OWN_FILE})
    second = ship_without_own_file(ship, first, WITH_DATABASE.replace("['files:/files']", mounts))
    assert list_volumes(second) == {"db-data", "uploads", *names}


def test_a_volume_of_the_lost_file_without_its_service_stops_the_ship_until_it_is_left(ship: Ship) -> None:
    first, renamed = ship({"compose.yaml": WITH_DATABASE, "zlayer.yaml": OWN_FILE}), WITH_DATABASE.replace("db:", "pg:")
    with pytest.raises(ConflictError, match=r"--leave-volume db-data$"):
        ship_without_own_file(ship, first, renamed)
    assert list_volumes(ship_without_own_file(ship, first, renamed, ["db-data"])) == {"files", "uploads"}


def test_without_a_record_only_a_database_keeps_its_volume(ship: Ship) -> None:
    first = ship({"compose.yaml": WITH_DATABASE, "zlayer.yaml": OWN_FILE})
    earlier = replace(first, values=replace(first.values, origins=replace(first.values.origins, own_mounts=None)))
    assert list_volumes(ship_without_own_file(ship, earlier, WITH_DATABASE)) == {"files", "db-data"}
