"""An image that runs Debian's PostgreSQL as its first process, made from files of this machine."""

from pathlib import Path

from rig.node.image_rig import build

PROGRAMS = Path("/usr/lib/postgresql")
VERSION = max(
    (int(folder.name) for folder in PROGRAMS.glob("[0-9]*")), default=0
)  # PostgreSQL 15 on Debian 12, 17 on Debian 13
BINARIES = PROGRAMS / f"{VERSION}/bin"
MODULES = PROGRAMS / f"{VERSION}/lib"
SHARE = Path(f"/usr/share/postgresql/{VERSION}")
NEEDED_MODULES = (
    "dict_snowball.so",
    "plpgsql.so",
    "amcheck.so",
    "libpqwalreceiver.so",
)  # the first two are needed by initdb
DUMP_PROGRAMS = ("pg_dump", "pg_dumpall", "pg_restore", "pg_amcheck", "pg_basebackup", "vacuumdb")
REPLAY_PROGRAMS = ("pg_controldata", "pg_verifybackup", "pg_waldump")
OWNER = 70
START = (
    "test -d /data/db || initdb -D /data/db -A trust -U postgres --no-sync --no-locale -E UTF8 >/dev/null && "
    "echo 'host all all all trust' >>/data/db/pg_hba.conf; "
    "exec postgres -D /data/db -k /tmp -c listen_addresses='*' -c jit=off -c fsync=off -c log_timezone=GMT"
)


def write_postgres_image(folder: Path, variants: int = 0) -> str:
    """Write the image's OCI layout to a folder; return the image's name. `variants`: further images NAME-1 and so on,
    which have that number in the variable VARIANT."""
    assert BINARIES.exists(), "PostgreSQL is not installed: apt-get install -y --no-install-recommends postgresql"
    programs = [
        BINARIES / name for name in ("postgres", "initdb", "psql", "pg_isready", *DUMP_PROGRAMS, *REPLAY_PROGRAMS)
    ]
    files = [*programs, *(MODULES / name for name in NEEDED_MODULES)]
    libraries = {found for file in files for found in build.libraries_of(file)}
    entries = [build.Entry(str(file)[1:], file.resolve().read_bytes(), 0o755) for file in {*files, *libraries}]
    entries += [build.Entry(str(file)[1:], file.read_bytes()) for file in SHARE.rglob("*") if file.is_file()]
    entries += [
        build.Entry("data", mode=0o700, kind=b"5", uid=OWNER, gid=OWNER),
        build.Entry("var/lib/postgresql", mode=0o700, kind=b"5", uid=OWNER, gid=OWNER),
        build.Entry("etc/passwd", f"root:x:0:0::/:/bin/sh\npostgres:x:{OWNER}:{OWNER}::/data:/bin/sh\n".encode()),
    ]
    process = {
        "Entrypoint": ["/bin/sh", "-c", START],
        "Env": [f"PATH={BINARIES}:/bin", "PGHOST=/tmp", "PGUSER=postgres"],
        "User": "postgres",
        "StopSignal": "SIGINT",
    }
    tar = build.write_tar(build.with_parents(entries))
    plain = build.Layer(tar, build.digest_of(tar), build.LAYER.removesuffix("+gzip"))  # compression takes seconds
    processes = {f"v15-{n}": process | {"Env": [*process["Env"], f"VARIANT={n}"]} for n in range(1, variants + 1)}
    layers = (build.base_layer(), plain)
    build.write_layout(folder, [build.Image(tag, layers, one) for tag, one in ({"v15": process} | processes).items()])
    return f"oci:{folder}:v15"
