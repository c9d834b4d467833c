"""A PostgreSQL on a worker gets a new major version, and its standby on another node follows."""

import json
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig.cluster import cluster_of
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

COPY = "shop-db-standby/db"


@pytest.mark.parametrize("is_synchronous", [False, True])
def test_a_standby_is_built_again_after_an_upgrade(tmp_path: Path, is_synchronous: bool) -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server

        def deploy(major: int, target: str) -> None:
            write_layout(tmp_path / str(major), [f"postgres:{major}"])
            service = {
                "image": {"name": f"oci:{tmp_path / str(major)}"},
                "env": {"POSTGRES_PASSWORD": "leaf"},
                "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
                "volumes": [{"name": "data", "target": target}],
                "standby": {"synchronous": is_synchronous},
            }
            server.zlayer("deploy", "--yes", str(server.spec_file(deployment("shop", db=service))), timeout_s=600)

        def sql(text: str, service: str = "shop/db") -> str:
            return server.zlayer("exec", service, "--", "psql", "-Upostgres", "-qtAc", text, check=False).stdout.strip()

        def is_streaming() -> bool:
            standbys = json.loads(server.api("GET", "/api/v1/standbys").body)
            return [(one["state"], one["is_synchronous"]) for one in standbys] == [("streaming", is_synchronous)]

        other = "node-2" if is_synchronous else "node-1"  # a standby on the only server is never synchronous
        server.zlayer("node", "cordon", other)
        deploy(17, "/var/lib/postgresql/data")
        server.zlayer("node", "undrain", other)
        sql("create table orders as select 17 as n")
        server.wait(is_streaming, "the standby", 60)
        deploy(18, "/var/lib/postgresql")
        sql("insert into orders values (18)")
        query = "select sum(n), current_setting('server_version_num')::int / 10000, pg_is_in_recovery() from orders"
        server.wait(lambda: sql(query, COPY) == "35|18|t" and is_streaming(), "the new standby", 90)
        server.zlayer("restore", "shop/db", "--undo", "--yes", timeout_s=300)
        server.wait(lambda: sql(query, COPY) == "17|17|t" and is_streaming(), "a standby of the former data", 90)
