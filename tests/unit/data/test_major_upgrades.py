"""Which data fits which image of PostgreSQL, and when an upgrade is refused."""

import msgspec
import pytest

from zlayer.data.databases.major_upgrades_core import (
    MIB,
    advise_earlier_deploy,
    check_upgrade,
    define_loader,
    define_reader,
    define_return,
    describe_upgrade,
    find_change,
    find_server,
    find_undo_losses,
    may_change_version,
    narrow_change,
)
from zlayer.errors import ConflictError
from zlayer.model.deployment import Command, Deployment, Endpoint, ImageSpec, Service, Volume
from zlayer.model.image import ImageConfig
from zlayer.model.storage.major_upgrades import DataFolder
from zlayer.model.storage.roles import role_of

TOP, OLD = "/var/lib/postgresql", "/var/lib/postgresql/data"
DATA = ("shop", "data")


def image(major, **env):
    folder = OLD if float(major) < 18 else f"{TOP}/{major}/docker"
    variables = {"PG_MAJOR": str(major), "PGDATA": folder, **env}
    return ImageConfig(entrypoint=("docker-entrypoint.sh",), cmd=("postgres",), env=variables, architecture="", os="")


def service(major, target=OLD, **fields):
    fields.setdefault("volumes", (Volume(name="data", target=target),))
    return Service(name="db", image=ImageSpec(name=f"postgres:{major}"), **fields)


def server(major, target=OLD, **fields):
    return find_server(service(major, target, **fields), image(major))


def change(before, after, *folders, free_mib=10000):
    found = find_change("shop", before, after, folders or (DataFolder(DATA, before.path, before.major),))
    return found and msgspec.structs.replace(found, used_bytes=1024 * MIB, free_bytes=free_mib * MIB)


@pytest.mark.parametrize(
    ("before", "after", "path"),
    [
        (server(16), server(17), ()),
        (server("9.6"), server(10), ()),
        (server(17), server(18, TOP), ("18", "docker")),
        (server(17, TOP), server(18, TOP), ("18", "docker")),
        (server(18, TOP), server(19, TOP), ("19", "docker")),
        (server(17, env={"PGDATA": f"{OLD}/own"}), server(18, env={"PGDATA": f"{OLD}/own"}), ("own",)),
    ],
)
def test_a_newer_image_needs_an_upgrade(before, after, path) -> None:
    found = change(before, after)
    check_upgrade(found)
    assert (found.data.major, found.after.path) == (before.major, path)


def test_data_that_fits_or_stays_behind_needs_no_upgrade() -> None:
    assert change(server(17), server(17)) is None
    by_hand = (DataFolder(DATA, ("17", "docker"), "17"), DataFolder(DATA, ("18", "docker"), "18"))
    assert change(server(17, TOP, env={"PGDATA": f"{TOP}/17/docker"}), server(18, TOP), *by_hand) is None
    beside = (Volume(name="new", target=OLD), Volume(name="data", target="/former"))
    assert change(server(16), server(17, volumes=beside)) is None


def test_the_data_in_use_counts_and_not_an_earlier_folder() -> None:
    folders = (DataFolder(DATA, ("16",), "16"), DataFolder(DATA, ("18", "docker"), "18"))
    assert change(server(18, TOP), server(19, TOP), *folders).data == folders[1]


@pytest.mark.parametrize(
    ("found", "text"),
    [
        (change(server(17), server(16)), "keep an image of version 17"),
        (change(server(18, TOP), server(17)), "there is no downgrade"),
        (change(server(17), server(18)), "write `target: /var/lib/postgresql` for this volume"),
        (change(None, server(17), DataFolder(DATA, (), "16")), "deploy it with version 16 first"),
        (change(server(17), server(18, TOP), DataFolder(DATA, (), "16")), "deploy it with version 16 first"),
        (change(server(16), server(17), free_mib=1200), "the disk has 1200 MiB, and the new data needs about 1288"),
        (change(server(16), server(17, env={"POSTGRES_INITDB_WALDIR": "/wal"})), "/wal is in no named volume"),
        (
            change(server(16), server(17, volumes=(Volume(name="data", target=OLD, per_replica=True),))),
            "each replica has its own volume",
        ),
    ],
)
def test_an_impossible_upgrade_is_refused_with_the_way_out(found, text) -> None:
    with pytest.raises(ConflictError) as refusal:
        check_upgrade(found)
    assert text in f"{refusal.value.why} {refusal.value.fix}"


@pytest.mark.parametrize(
    ("command", "args"),
    [
        (Command(), ()),
        (Command(args=("postgres", "-p", "1")), ("-p", "1")),
        (Command(args=("-c", "a=b")), ("-c", "a=b")),
        (Command(args=("sh", "-c", "prepare && exec docker-entrypoint.sh postgres")), None),
        (Command(args=("sh", "-c", "pg_dump -U postgres shop")), "no server"),
        (Command(entrypoint=("sh",), args=("-c", "sleep infinity")), "no server"),
    ],
)
def test_only_a_service_that_starts_the_server_is_one(command, args) -> None:
    found = server(17, command=command)
    assert (found.args if found else "no server") == args


def test_other_images_are_left_alone() -> None:
    assert find_server(service(17), image(17, PG_MAJOR="")) is None
    assert find_server(service(17), image(17, PGTARGET="17")) is None


def test_only_a_new_image_or_place_is_checked() -> None:
    assert not may_change_version(service(17, env={"TZ": "UTC"}), service(17))
    assert may_change_version(service(18), service(17))
    assert may_change_version(service(17, TOP), service(17))


def test_the_question_names_versions_size_and_time() -> None:
    assert describe_upgrade(change(server(17), server(18, TOP))) == (
        "shop/db: PostgreSQL 17 → 18 needs a dump and a restore. Its 1.0Gi are unavailable for about 1 minute"
    )


def test_no_client_reaches_the_temporary_servers() -> None:
    fields = {
        "volumes": (Volume(name="data", target=OLD), Volume(name="socket", target="/run/postgresql")),
        "endpoints": (Endpoint(name="sql", protocol="tcp", port=5432),),
        "command": Command(args=("postgres", "-c", "listen_addresses=*")),
    }
    found = change(server(16, **fields), server(17, **fields))
    reader = define_reader(found, "copy", "x", ()).services["db"]
    loader = define_loader(found, "copy", "x", (), "pg_cron").services["db"]
    assert {role_of(Deployment(name="copy", services={"db": one})) for one in (reader, loader)} == {"temporary"}
    for copy in (reader, loader):
        assert (copy.is_offline, copy.endpoints) == (True, ())
        assert [word for word in copy.command.args if "listen" in word][-1] == "listen_addresses=127.0.0.1"
    assert (reader.borrowed, loader.borrowed) == (("data",), ())
    assert "shared_preload_libraries=pg_cron" in loader.command.args


@pytest.mark.parametrize(
    ("target", "place"), [(TOP, {}), (OLD, {"PGDATA": f"{OLD}/own"}), ("/new", {"PGDATA": "/new/18"})]
)
def test_an_upgrade_takes_only_the_image_and_the_place_of_the_data(target, place) -> None:
    login, scripts = {"POSTGRES_PASSWORD": "$S:pw"}, Volume(host="/scripts", target="/scripts")
    command, data = Command(args=("-c", "a=b")), Volume(name="data", target=target)
    before = server(17, env=login, command=command, volumes=(Volume(name="data", target=OLD), scripts))
    found = change(before, server(18, target, env={"POSTGRES_PASSWORD": "$S:other", **place}, hostname="new"))
    needed = narrow_change(found)
    assert needed.after == server(18, env=login | place, command=command, volumes=(data, scripts))
    assert "the change of `command`, `env`, `volumes`, deploy that with 17 first" in advise_earlier_deploy(found)
    assert (narrow_change(needed), advise_earlier_deploy(needed)) == (needed, "")


def test_no_former_mount_hides_the_new_data() -> None:
    before = server(17, volumes=(Volume(name="home", target=TOP), Volume(name="data", target=OLD)))
    assert narrow_change(change(before, server(18, TOP))).after == server(18, TOP)


def test_a_server_that_converts_its_files_keeps_its_login() -> None:
    converts = {"MARIADB_AUTO_UPGRADE": "1"}
    folder = "/var/lib/mysql"
    before = server(10, folder, env={"MARIADB_PASSWORD": "old"})
    after = server(11, folder, env={"MARIADB_PASSWORD": "new", **converts})
    found = msgspec.structs.replace(change(server(10), server(11)), product="MariaDB", before=before, after=after)
    assert narrow_change(found).after.spec == service(11, folder, env={"MARIADB_PASSWORD": "old", **converts})


def test_the_undo_of_an_upgrade_is_a_loss_for_every_product_but_postgresql() -> None:
    undo = change(server(17), server(16))
    assert [loss.confirmed_by for loss in find_undo_losses(undo)] == ["upgrades_data"]
    undo = msgspec.structs.replace(undo, product="MySQL")
    assert [loss.confirmed_by for loss in find_undo_losses(undo)] == ["upgrades_data", "accepts_losses"]


def test_an_upgrade_with_the_same_login_takes_the_options_of_the_new_version() -> None:
    login, removed = {"POSTGRES_PASSWORD": "$S:pw"}, Command(args=("-c", "old_snapshot_threshold=1min"))
    found = change(server(16, env=login, command=removed), server(17, env=login))
    assert (narrow_change(found), advise_earlier_deploy(found)) == (found, "")


def test_former_data_returns_with_its_image_and_the_login_that_the_clients_have_now() -> None:
    kept, present = service(17, env={"POSTGRES_PASSWORD": "$S:a"}), service(18, TOP, env={"POSTGRES_PASSWORD": "$S:b"})
    assert define_return("shop/db", kept, present) == service(17, env={"POSTGRES_PASSWORD": "$S:b"})
    with pytest.raises(ConflictError, match="could not log in"):
        define_return("shop/db", kept, service(18, TOP, env={"POSTGRES_USER": "other"}))


def test_the_version_of_timescaledb_ha_is_read_from_its_path() -> None:
    env = {"PG_MAJOR": "", "PGROOT": "/home/postgres", "PATH": "/usr/lib/postgresql/17/bin:/usr/bin"}
    assert find_server(service(17), image(17, **env)).major == "17"
