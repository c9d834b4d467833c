"""Images for the names in compose projects, because tests contact no public registry.

PostgreSQL, MariaDB, Redis and nginx are Debian's packages, started like the official images: the entry point runs as
root, changes the owner of the data folder and continues as that user. Any other image runs `fake_program.py`
with the ports, user and folders of the original program.
"""

import json
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from rig.data.postgres import BINARIES, DUMP_PROGRAMS, MODULES, NEEDED_MODULES, REPLAY_PROGRAMS, SHARE
from rig.node.image_rig import build, file

HERE = Path(__file__).parent


class Program(NamedTuple):
    """What `fake_program.py` must know about the image that it replaces."""

    ports: tuple[int, ...] = ()
    user: int = 0  # the entry point starts as root and changes to this user
    folders: tuple[str, ...] = ()
    image_user: str = ""  # USER of the Dockerfile


PROGRAMS = {
    "adguardhome": Program((53, 80, 853, 3000), folders=("/opt/adguardhome/work",)),
    "airflow": Program((8080,), image_user="50000"),
    "all-in-one": Program((16686, 4317, 4318)),
    "api": Program((8080,)),
    "app": Program((80,), 1000),
    "caddy": Program((80, 443), folders=("/data",)),
    "clickhouse-server": Program((8123, 9000), 101, ("/var/lib/clickhouse",)),
    "community-edition": Program((8000,), image_user="999"),
    "coturn": Program((3478,), image_user="65534"),
    "eclipse-mosquitto": Program((1883,), 1883),
    "elasticsearch": Program((9200, 9300), folders=("/usr/share/elasticsearch/data",), image_user="1000"),
    "example-hotrod": Program((8080,)),
    "flask-backend": Program((8000,)),
    "flask-proxy": Program((80,)),
    "frigate": Program((5000, 8554, 8555, 8971), folders=("/config", "/media/frigate", "/tmp/cache")),
    "gateway": Program((8080,)),
    "ghost": Program((2368,), 1000, ("/var/lib/ghost/content",)),
    "gitea": Program((22, 3000), folders=("/data",)),
    "gotenberg": Program((3000,), image_user="1001"),
    "grafana": Program((3000,), folders=("/var/lib/grafana",), image_user="472"),
    "home-assistant": Program((8123,), folders=("/config",)),
    "https-portal": Program((80, 443), folders=("/var/lib/https-portal",)),
    "immich-machine-learning": Program((3003,), folders=("/cache",)),
    "immich-server": Program((2283,), folders=("/data",)),
    "jellyfin": Program((8096,), folders=("/config", "/cache")),
    "kafka": Program((9092, 29092, 29093), image_user="1000"),
    "kafka-ui": Program((8080,), image_user="100"),
    "keycloak": Program((8080,), image_user="1000"),
    "kibana": Program((5601,), image_user="1000"),
    "kong": Program((8000, 8443)),
    "logflare": Program((4000,)),
    "mailpit": Program((1025, 8025)),
    "mastodon": Program((3000,), folders=("/mastodon/public/system",), image_user="991"),
    "mastodon-streaming": Program((4000,), image_user="991"),
    "minio": Program((9000, 9001), folders=("/data",)),
    "mongo": Program((27017,), 999, ("/data/db",)),
    "mongo-express": Program((8081,)),
    "n8n": Program((5678,), folders=("/home/node/.n8n",), image_user="1000"),
    "nextcloud": Program((80,), folders=("/var/www/html",)),
    "node-app-app": Program((3000,)),
    "node-exporter": Program((9100,), image_user="65534"),
    "ollama": Program((11434,), folders=("/root/.ollama",)),
    "open-webui": Program((8080,), folders=("/app/backend/data",)),
    "orders": Program((8081,)),
    "outline": Program((3000,), folders=("/var/lib/outline/data",), image_user="1001"),
    "paperless-ngx": Program((8000,), 1000, ("/usr/src/paperless/data", "/usr/src/paperless/media")),
    "pgadmin4": Program((80,), folders=("/var/lib/pgadmin",), image_user="5050"),
    "php": Program((9000,)),
    "pihole": Program((53, 80), folders=("/etc/pihole",)),
    "postgres-meta": Program((8080,)),
    "postgrest": Program((3000,), image_user="1000"),
    "prometheus": Program((9090,), folders=("/prometheus",), image_user="65534"),
    "qbittorrent": Program((8080, 6881), 1000, ("/config", "/downloads")),
    "rabbitmq": Program((5672, 15672), 999),
    "rails-web": Program((3000,), folders=("/rails/storage",)),
    "realtime": Program((4000,)),
    "server": Program((80, 9000, 9443), folders=("/data",)),  # vaultwarden and authentik
    "shop": Program((8000,)),
    "studio": Program((3000,)),
    "synapse": Program((8008, 8448), 991, ("/data",)),
    "umami": Program((3000,), image_user="1001"),
    "unbound": Program((5335,)),
    "uptime-kuma": Program((3001,), folders=("/app/data",)),
    "users": Program((8082,)),
    "web": Program((8080,)),
    "whoami": Program((2001,)),
    "wordpress": Program((80,), folders=("/var/www/html",)),
    "zabbix-server-pgsql": Program((10051,), image_user="1997"),
    "zabbix-web-nginx-pgsql": Program((8080, 8443), image_user="1997"),
    "zigbee2mqtt": Program((8080,), folders=("/app/data",)),
}

# Replacements for programs that health checks and projects call, but that are not installed.
SCRIPTS = {
    "curl": 'for url; do :; done; exec wget -q -O - "$url"',
    "mongosh": "exec wget -q -O /dev/null http://127.0.0.1:27017/",
    "mc": 'case "$*" in *http*) for word; do case "$word" in http*) exec wget -q -O - "$word";; esac; done;; esac',
    "entrypoint": 'exec /usr/bin/python3 /fake_program.py "$@"',
}
COMMAND_NAMES = (
    "bundle",
    "celery",
    "gunicorn",
    "npm",
    "node",
    "python",
)  # first words of commands in images without an entry point

POSTGRES = """\
#!/bin/sh
set -e
case "$1" in ''|-*) set -- postgres "$@";; esac
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
  mkdir -p "$PGDATA" /var/run/postgresql; chown -R postgres "$PGDATA" /var/run/postgresql; chmod 700 "$PGDATA"
  exec /usr/bin/setpriv --reuid=postgres --regid=postgres --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  method=${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}
  [ -n "$POSTGRES_PASSWORD" ] || [ "$method" = trust ] || { echo "no POSTGRES_PASSWORD" >&2; exit 1; }
  echo "${POSTGRES_PASSWORD:-none}" >/tmp/password
  initdb -D "$PGDATA" -U "${POSTGRES_USER:-postgres}" --pwfile=/tmp/password --no-sync --no-locale -E UTF8 >/dev/null
  echo "host all all all $method" >>"$PGDATA/pg_hba.conf"
  name=${POSTGRES_DB:-${POSTGRES_USER:-postgres}}
  [ "$name" = postgres ] || echo "create database \\"$name\\"" | postgres --single -D "$PGDATA" postgres >/dev/null
fi
exec "$@" -D "$PGDATA" -k /var/run/postgresql -c listen_addresses='*' -c fsync=off
"""

# The steps of docker-library/postgres, with its temporary server. $INIT_SQL stands for /docker-entrypoint-initdb.d
SCRIPTED_POSTGRES = """\
#!/bin/sh
set -e
case "$1" in -*) set -- postgres "$@";; esac
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
  mkdir -p "$PGDATA" /var/run/postgresql; chown -R postgres "$PGDATA" /var/run/postgresql; chmod 700 "$PGDATA"
  exec /usr/bin/setpriv --reuid=postgres --regid=postgres --clear-groups "$0" "$@"
fi
docker_temp_server_start() { shift; pg_ctl -w -o "$* -c listen_addresses= -p 5432" start; }
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  initdb -U "$POSTGRES_USER" --pwfile=/tmp/password --no-sync --no-locale -E UTF8 >/dev/null
  echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
  printf "listen_addresses = '*'\\nfsync = off\\n" >>"$PGDATA/postgresql.conf"
  docker_temp_server_start "$@"
  psql -U "$POSTGRES_USER" -d postgres -c "create database $POSTGRES_DB"
  echo "$INIT_SQL" | psql -v ON_ERROR_STOP=1 -U "$POSTGRES_USER" -d "$POSTGRES_DB"
  pg_ctl -w -m fast stop
fi
exec "$@"
"""

MARIADB = """\
#!/bin/sh
set -e
case "$1" in ''|-*) set -- mariadbd "$@";; esac
[ "$1" = mariadbd ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
  mkdir -p /var/lib/mysql /run/mysqld; chown -R mysql /var/lib/mysql /run/mysqld
  exec /usr/bin/setpriv --reuid=mysql --regid=mysql --clear-groups "$0" "$@"
fi
of() {
  eval "value=\\${MARIADB_$1:-\\$MYSQL_$1} file=\\${MARIADB_$1_FILE:-\\$MYSQL_$1_FILE}"
  [ -z "$file" ] || value=$(cat "$file")
}
if [ ! -d /var/lib/mysql/mysql ]; then
  of ROOT_PASSWORD; root=$value; of DATABASE; name=$value; of USER; user=$value; of PASSWORD; password=$value
  [ -n "$root$MYSQL_RANDOM_ROOT_PASSWORD" ] || { echo "no MARIADB_ROOT_PASSWORD" >&2; exit 1; }
  mariadb-install-db --datadir=/var/lib/mysql --skip-test-db --auth-root-authentication-method=normal >/dev/null
  { echo "flush privileges;"  # one statement per line: --bootstrap reads no more
    echo "alter user root@localhost identified by '$root';"
    [ -z "$name" ] || echo "create database \\`$name\\`;"
    [ -z "$user" ] || echo "create user \\`$user\\`@'%' identified by '$password';"
    [ -z "$user" ] || echo "grant all on *.* to \\`$user\\`@'%';"
  } | mariadbd --bootstrap --datadir=/var/lib/mysql
fi
exec "$@" --datadir=/var/lib/mysql --socket=/run/mysqld/mysqld.sock --bind-address=* --skip-name-resolve
"""

REDIS = """\
#!/bin/sh
case "$1" in ''|-*) set -- redis-server "$@";; esac
if [ "$1" = redis-server ] && [ "$(id -u)" = 0 ]; then
  chown -R redis /data
  exec /usr/bin/setpriv --reuid=redis --regid=redis --clear-groups "$0" "$@"
fi
[ "$1" != redis-server ] || set -- "$@" --protected-mode no
exec "$@"
"""

NGINX = """\
user www-data;
worker_processes 1;
events {}
http { include /etc/nginx/mime.types; access_log off; include /etc/nginx/conf.d/*.conf; }
"""
WELCOME = "server { listen 80; location / { return 200 'nginx here\\n'; } }\n"


def write_fake_images(folder: Path, images: Iterable[str]) -> dict[str, str]:
    """Write an OCI layout with one image for each name; return the images' tags."""
    tags = {name: re.sub(r"[^a-z0-9]+", "-", name) for name in images}
    build.write_layout(folder, [_image(name, tag) for name, tag in tags.items()])
    return tags


def _image(name: str, tag: str) -> Any:
    stem = re.split("[:@]", name.rpartition("/")[2])[0]
    if stem == "postgres":
        return _real(tag, "postgres", {"PGDATA": "/var/lib/postgresql/data"})
    if stem == "own-postgres":
        return _real(tag, "postgres", {"PGDATA": "/srv/pg"})
    if stem == "scripted-postgres":
        return _real(tag, stem, {"PGDATA": "/var/lib/postgresql/data"}, Cmd=["postgres"], StopSignal="SIGINT")
    if stem in ("mysql", "mariadb", "mysql-server"):
        return _real(tag, "mariadb", {})
    if stem in ("redis", "valkey"):
        return _real(tag, "redis", {}, WorkingDir="/data")
    if stem == "nginx":
        return _real(tag, "nginx", {})
    return _fake_program_image(tag, PROGRAMS.get(stem, Program()), php="php" in stem)


def _fake_program_image(tag: str, program: Program, *, php: bool) -> Any:
    facts = {"ports": program.ports, "user": program.user, "folders": program.folders}
    owner = int(program.image_user or 0)
    own = [build.Entry(path[1:], mode=0o755, kind=b"5", uid=owner, gid=owner) for path in program.folders]
    process = {
        "Entrypoint": ["/usr/bin/python3", "/fake_program.py"],
        "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", f"FAKE_PROGRAM={json.dumps(facts)}", "PYTHONDONTWRITEBYTECODE=1"],
        "User": program.image_user,
    }
    users = [file("etc/passwd", "root:x:0:0::/:/bin/sh\nwww-data:x:33:33::/:/bin/sh\n")] if php else []
    return build.Image(tag, (build.base_layer(), _python(), _scripts(), _plain([*own, *users])), process)


def _real(tag: str, kind: str, env: Mapping[str, str], **process: object) -> Any:
    env = {"PATH": f"{BINARIES}:/usr/sbin:/usr/bin:/bin", **env}
    entry = {"Entrypoint": ["/entry.sh"], "Env": [f"{key}={value}" for key, value in env.items()], **process}
    return build.Image(tag, (build.base_layer(), _LAYERS[kind]()), entry)


def _plain(entries: Iterable[Any]) -> Any:
    """Return an uncompressed layer: compression takes seconds."""
    tar = build.write_tar(build.with_parents(entries))
    return build.Layer(tar, build.digest_of(tar), build.LAYER.removesuffix("+gzip"))


_made: dict[str, Any] = {}


def _once(make: Any) -> Any:
    def made() -> Any:
        if make.__name__ not in _made:
            _made[make.__name__] = make()
        return _made[make.__name__]

    return made


@_once
def _python() -> Any:
    return build.python_layer()


@_once
def _scripts() -> Any:
    found = [_script(f"usr/local/bin/{name}", text) for name, text in SCRIPTS.items()]
    found += [
        _script(f"usr/local/bin/{name}", f'exec /usr/bin/python3 /fake_program.py {name} "$@"')
        for name in COMMAND_NAMES
    ]
    links = [
        build.symlink(name, "usr/local/bin/entrypoint")
        for name in ("entrypoint", "entrypoint.sh", "docker-entrypoint.sh")
    ]
    return _plain(
        [
            *found,
            *links,
            _script("bin/bash", 'exec /bin/sh "$@"'),
            file("fake_program.py", _text(HERE / "fake_program.py")),
        ]
    )


@_once
def _postgres() -> Any:
    return _postgres_with(POSTGRES)


@_once
def _scripted_postgres() -> Any:
    return _postgres_with(SCRIPTED_POSTGRES, "pg_ctl", *REPLAY_PROGRAMS)


def _postgres_with(entry: str, *tools: str) -> Any:
    modules = [MODULES / name for name in NEEDED_MODULES]
    programs = [BINARIES / name for name in ("postgres", "initdb", "psql", "pg_isready", *DUMP_PROGRAMS, *tools)]
    data = [build.Entry(str(one)[1:], one.read_bytes()) for one in SHARE.rglob("*") if one.is_file()]
    return _program(entry, "postgres:x:999:999::/:/bin/sh", [*programs, *modules], data)


@_once
def _mariadb() -> Any:
    programs = ["/usr/sbin/mariadbd", "/usr/bin/mariadb-install-db", "/usr/bin/mariadb"]
    programs += ["/usr/bin/my_print_defaults", "/usr/bin/resolveip", "/usr/bin/mariadb-dump", "/usr/bin/mariadb-admin"]
    share = Path("/usr/share/mysql")
    texts = [
        one for one in [*share.glob("*.sql"), *share.glob("english/*"), *share.glob("charsets/*")] if one.is_file()
    ]
    data = [build.Entry(str(one)[1:], one.read_bytes()) for one in texts]
    data += [build.folder("usr/lib/mysql/plugin")]
    ping = "nc -w 2 127.0.0.1 3306 </dev/null | grep -q MariaDB"
    data += [_script(f"usr/bin/{name}", ping) for name in ("mysqladmin", "healthcheck.sh")]
    return _program(MARIADB, "mysql:x:999:999::/:/bin/sh", [Path(one) for one in programs], data)


@_once
def _redis() -> Any:
    programs = [Path("/usr/bin/redis-server"), Path("/usr/bin/redis-cli")]
    return _program(REDIS, "redis:x:999:999::/:/bin/sh", programs, [build.folder("data")])


@_once
def _nginx() -> Any:
    shared = [Path("/etc/nginx", name) for name in ("mime.types", "fastcgi_params")]
    data = [build.Entry(str(one)[1:], one.read_bytes()) for one in shared]
    data += [build.folder(name) for name in ("var/log/nginx", "var/lib/nginx")]
    data += [file("etc/nginx/nginx.conf", NGINX), file("etc/nginx/conf.d/default.conf", WELCOME)]
    start = "#!/bin/sh\nexec nginx -g 'daemon off; error_log stderr;'\n"
    return _program(start, "www-data:x:33:33::/:/bin/sh", [Path("/usr/sbin/nginx")], data)


_LAYERS = {
    "postgres": _postgres,
    "scripted-postgres": _scripted_postgres,
    "mariadb": _mariadb,
    "redis": _redis,
    "nginx": _nginx,
}


def _program(entry: str, user: str, programs: list[Path], data: list[Any]) -> Any:
    """Return a layer with programs of this machine, their libraries, the user that they run as, and their entry
    point."""
    missing = [str(one) for one in programs if not one.exists()]
    assert not missing, f"{missing} are not there: see packaging/apt.txt"
    files = [*programs, Path("/usr/bin/setpriv")]
    libraries = {found for one in files if _is_binary(one) for found in build.libraries_of(one)}
    name, _, uid, *_ = user.split(":")
    entries = [build.Entry(str(one)[1:], one.resolve().read_bytes(), 0o755) for one in {*files, *libraries}]
    passwd = file("etc/passwd", f"root:x:0:0::/:/bin/sh\n{user}\n")
    return _plain([*entries, *data, passwd, file("etc/group", f"root:x:0:\n{name}:x:{uid}:\n"), _entry(entry)])


def _entry(text: str) -> Any:
    return build.Entry("entry.sh", text.encode(), 0o755)


def _script(path: str, text: str) -> Any:
    return build.Entry(path, f"#!/bin/sh\n{text}\n".encode(), 0o755)


def _is_binary(path: Path) -> bool:
    return path.read_bytes()[:4] == b"\x7fELF"


def _text(path: Path) -> str:
    return path.read_text()
