"""Which commands dump and load a service's data."""

import pytest

from zlayer.node.agent.data.dumps_core import (
    GLOBALS,
    describe_size,
    dump_commands,
    find_method,
    has_database,
    load_commands,
    save_command,
)


@pytest.mark.parametrize(
    ("files", "image", "method"),
    [
        ({"PG_VERSION"}, "registry.example.com/our-db:3", "postgres"),
        (set(), "docker.io/postgis/postgis:17-3.5@sha256:00", "postgres"),
        ({"ibdata1"}, "mysql:9", "mysql"),
        (set(), "redis", "redis"),
        ({"app.sqlite"}, "our-app", "files"),
    ],
)
def test_the_method_is_found_by_files_or_image(files: set[str], image: str, method: str) -> None:
    assert find_method(files, image) == method


def test_volumes_of_a_database_are_found_by_their_files() -> None:
    databases = [{"archive_status"}, {"PG_15_202209061"}, {"ib_logfile0"}, {"mysql-bin.index"}, {"WiredTigerLog.01"}]
    assert all(map(has_database, databases))
    assert not has_database({"lost+found", "nightly.dump", "postgresql.conf", "server.log"})


def test_a_name_with_an_equals_sign_or_quote_stays_a_name() -> None:
    _, dump = dump_commands("postgres", ["host=evil it's \\"])
    assert dump.argv[-1] == "dbname='host=evil it\\'s \\\\'"
    assert dump.part.file == "1-host-evil-it-s--.dump"


def test_a_database_is_not_replaced_from_a_connection_to_itself() -> None:
    parts = [dump.part for dump in dump_commands("postgres", ["shop", "postgres"])]
    _, shop, postgres = (load.argv[-1] for load in load_commands("postgres", parts))
    assert (shop, postgres) == ("postgres", "template1")


def test_only_roles_may_exist_already() -> None:
    parts = [dump.part for dump in dump_commands("postgres", ["shop"])]
    assert [load.part.file for load in load_commands("postgres", parts) if load.may_fail] == [GLOBALS]


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (("redis-server", "--requirepass", "a b"), ("a b", "")),
        (("sh", "-c", "redis-server --requirepass 'a b' --save 60 1"), ("a b", "")),
        (("sh", "-c", 'redis-server --requirepass "${KEY}"'), ("", "KEY")),
        (("redis-server",), ("", "")),
    ],
)
def test_the_password_of_redis_is_found_in_its_command(command: tuple[str, ...], words: tuple[str, str]) -> None:
    assert save_command("redis", command)[-2:] == words


def test_tables_and_rows_are_counted_in_words():
    assert describe_size(1, 0) == "1 table, 0 rows"
    assert describe_size(2, 1) == "2 tables, 1 row"
