"""A real PostgreSQL uploads its changes. restic, pg_verifybackup and pg_waldump check what the target has."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.data.continuous import PASSWORD, PORT, Shop
from rig.data.postgres_writer import Writer
from rig.data.s3_target import S3Server
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("images")


@pytest.fixture
def shop(images: Path) -> Iterator[Shop]:
    with Instance() as node:
        node.start()
        yield Shop(node, images)


@pytest.fixture
def s3(shop: Shop) -> Iterator[S3Server]:
    with S3Server(shop.node.base / "s3", shop.node.space) as server:
        shop.add_target(address=server.address)
        yield server


def start_writer(shop: Shop) -> Writer:
    shop.sql("create table if not exists written (client text, n int)")
    return Writer("a", lambda: shop.node.space.connect("127.0.0.1", PORT), "shop", PASSWORD)


def has_lost_no_write(writer: Writer) -> bool:
    return [number for number, _ in writer.acknowledged] == list(range(1, len(writer.acknowledged) + 1))


@pytest.mark.usefixtures("s3")
@pytest.mark.parametrize("major", [16, 17, 18])
def test_it_is_switched_on_under_writes_without_a_restart(shop: Shop, major: int) -> None:
    node = shop.node
    node.deploy(shop.file(major, backup={}))
    shop.sql('create unlogged table "Carts" (n int)', 'create database "it\'s=ö"')
    started_at = shop.sql("select pg_postmaster_start_time()")
    with start_writer(shop) as writer:
        node.deploy(shop.file(major))
        shop.wait_until_uploaded()
        before = len(writer.acknowledged)
        node.wait(lambda: len(writer.acknowledged) > before + 50, "more rows")
    shop.wait_until_uploaded(number=1)
    assert has_lost_no_write(writer)
    assert shop.sql("select pg_postmaster_start_time()") == started_at
    (run,) = shop.runs()
    assert shop.verify(run) >= len(writer.acknowledged) - before
    content = shop.content(run.bases[0])
    assert (content.server_version // 10000, content.image_digest[:7]) == (major, "sha256:")
    tables = {table.name: table for table in content.tables}
    assert (tables['public."Carts"'].is_unlogged, tables["public.written"].is_unlogged) == (True, False)
    assert str(tables["public.written"].file) == shop.sql("select pg_relation_filenode('written')")
