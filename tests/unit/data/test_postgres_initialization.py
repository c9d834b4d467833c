"""Which data folders of PostgreSQL count as a failed first initialization."""

import os
from pathlib import Path

import pytest

from zlayer.errors import UninitializedError
from zlayer.model.allocation import Allocation, Assignment
from zlayer.model.deployment import ImageSpec, Service, Volume
from zlayer.node.agent.volumes.postgres_files import check_initialization
from zlayer.node.runtime import ContainerSpec, Mount

DATA = "/var/lib/postgresql/data"
START = '\t\t\tdocker_temp_server_start "$@"\n'
SERVER = "/usr/lib/postgresql/17/bin/postgres"
INITDB = {"PG_VERSION": "17\n", "base/1/1259": "", "base/5/1259": "", "pg_wal/000000010000000000000001": ""}
TEMPORARY = {"postmaster.opts": f'{SERVER} "-c" "listen_addresses=" "-p" "5432"\n'}
INTERRUPTED = INITDB | TEMPORARY | {"postmaster.pid": "40\n"}
NAMED = Volume(name="rows", target=DATA)


def check(
    folder: Path, files, *, args=("postgres",), script=START, name="shop", later_s=2, volume=NAMED, **fields
) -> str:
    """Return the advice; empty: the server may start. `later_s`: between initdb and the last start of a server."""
    content = {f"data/{path}": text for path, text in files.items()} | {"layer/bin/docker-entrypoint.sh": script}
    for path, text in content.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
        os.utime(folder / path, (0, 1000 + later_s * path.endswith(".opts")))
    spec = ContainerSpec(
        id="one",
        layers=(folder / "layer",),
        argv=("docker-entrypoint.sh", *args),
        env=(("PATH", "/usr/bin:/bin"), ("PGDATA", DATA)),
        mounts=(Mount(DATA, folder / "data"),),
        log_path=folder,
    )
    image, env = ImageSpec(name="postgres:17"), {"POSTGRES_DB": name}
    service = Service(name="db", image=image, env=env, volumes=(volume,), **fields)
    allocation = Allocation(id="a", deployment="shop", service="db", replica=1, revision=1, workload="w")
    try:
        check_initialization(spec, Assignment(allocation=allocation, service=service))
    except UninitializedError as error:
        return error.fix
    return ""


@pytest.mark.parametrize("files", [INITDB, INTERRUPTED, INTERRUPTED | {"base/16384/16385": ""}])
def test_an_initialization_that_has_stopped_early_is_refused(tmp_path: Path, files) -> None:
    assert "`zlayer volume rm --force shop/rows`" in check(tmp_path, files)


def test_the_advice_for_a_bind_mount_names_only_the_folder_of_the_database(tmp_path: Path) -> None:
    volume = Volume(host="/srv/shop", target="/var/lib/postgresql")
    assert "empty /srv/shop/data on its node" in check(tmp_path, INTERRUPTED, volume=volume)


HEALTHY = {
    "an empty volume": ({}, {}),
    "a killed server without the database": (INTERRUPTED | {"postmaster.opts": f"{SERVER}\n"}, {}),
    "an initialization that has finished": (INITDB | TEMPORARY, {}),
    "a backup with a database": (INITDB | {"base/16384/1259": ""}, {}),
    "a backup with tables in postgres": (INITDB | {"base/5/16390": ""}, {}),
    "a backup without tables": (INITDB | {"backup_label": ""}, {}),
    "a replayed backup without tables": (INITDB | {"pg_wal/000000020000000000000003": ""}, {}),
    "a standby that a script has made": (INTERRUPTED | {"standby.signal": ""}, {}),
    "an operator's own initdb": (INITDB, {"name": "postgres"}),
    "a server without TCP": (INTERRUPTED, {"args": ("-c", "listen_addresses=", "-p", "5432")}),
    "a later temporary server": (INTERRUPTED, {"later_s": 86400}),
    "an image that upgrades the data": (INTERRUPTED, {"script": START * 2}),
    "another entrypoint": (INITDB, {"script": "exec postgres\n"}),
    "the copy in which a backup is restored": (INTERRUPTED, {"copy_of": "shop"}),
}


@pytest.mark.parametrize("case", HEALTHY)
def test_data_that_only_resembles_a_failed_initialization_starts(tmp_path: Path, case: str) -> None:
    files, options = HEALTHY[case]
    assert check(tmp_path, files, **options) == ""
