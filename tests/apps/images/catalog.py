"""The images, under the names of their originals, with the originals' users, volumes, ports and stop signals.

The entrypoints in files/ accept the variables that the originals document, as far as the tests use them.
"""

from dataclasses import dataclass, field

from apps.images import programs
from apps.images.layers import PATH, Layer
from apps.images.programs import BASE


@dataclass(frozen=True)
class Image:
    """Layers, and the fields of a Dockerfile."""

    layers: tuple[Layer, ...]
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    env: dict[str, str] = field(default_factory=dict)
    ports: tuple[int, ...] = ()
    volumes: tuple[str, ...] = ()
    user: str = ""
    folder: str = ""
    stop_signal: str = ""
    health_check: str = ""  # a shell command


COMMON = Layer("common", (BASE,), files="common", script="mkdir /docker-entrypoint-initdb.d")
ENTRYPOINT = ("docker-entrypoint.sh",)


def _with_setup(name: str, *below: Layer, files: str = "", script: str = "") -> tuple[Layer, ...]:
    """Return the base, the layers, and a small layer with the entrypoint, users and folders."""
    return BASE, *below, Layer(f"{name}-setup", (BASE, *below), files=files, script=script)


def _user(name: str, number: int, home: str) -> str:
    return f"groupadd -g {number} {name}; useradd -u {number} -g {name} -d {home} -s /bin/bash {name}"


def _postgres(major: int, *, has_postgis: bool = False) -> Image:
    data = "/var/lib/postgresql/data" if major < 18 else f"/var/lib/postgresql/{major}/docker"
    volume = data if major < 18 else "/var/lib/postgresql"
    # conda-forge's clients look for the socket in /tmp, Debian's in /var/run/postgresql.
    script = f"""
        {_user("postgres", 999, "/var/lib/postgresql")}
        install -d -o postgres -g postgres -m 1777 /var/lib/postgresql {volume} /run/postgresql
        sample=$(find /usr/lib/postgresql -name postgresql.conf.sample)
        echo "listen_addresses = '*'" >>$sample
        sed -i "s|^#unix_socket_directories.*|&\\nunix_socket_directories = '/var/run/postgresql,/tmp'|" $sample
    """
    program = (programs.POSTGIS if has_postgis else programs.POSTGRES)[major]
    if has_postgis:  # as postgis/postgis: the application's database and a template get the extension
        script += r"""printf '%s\n' 'create extension postgis; create database template_postgis is_template true;' \
            '\connect template_postgis' 'create extension postgis;' >/docker-entrypoint-initdb.d/postgis.sql"""
    return Image(
        _with_setup(program.name, program, COMMON, files="postgres", script=script),
        ENTRYPOINT,
        ("postgres",),
        {"PATH": f"{PATH}:/usr/lib/postgresql/{major}/bin", "LANG": "C.UTF-8", "PG_MAJOR": str(major), "PGDATA": data},
        ports=(5432,),
        volumes=(volume,),
        stop_signal="SIGINT",
    )


def _mysql(program: Layer, server: str) -> Image:
    script = f"""
        id mysql || {{ {_user("mysql", 999, "/var/lib/mysql")}; }}
        mkdir -p /etc/mysql/conf.d
        install -d -o mysql -g mysql -m 1777 /var/lib/mysql /run/mysqld
    """
    layers = _with_setup(program.name, program, COMMON, files="mysql", script=script)
    return Image(layers, ENTRYPOINT, (server,), ports=(3306,), volumes=("/var/lib/mysql",))


_MONGO = f"""
    {_user("mongodb", 999, "/data/db")}
    install -d -o mongodb -g mongodb /data/db /data/configdb
    ln -s /opt/mongosh/node_modules/.bin/mongosh /usr/local/bin/
"""
_GITEA = f"""
    {_user("git", 1000, "/data/git")}
    usermod -p '*' git
    useradd -r sshd
    mkdir -p /data /var/empty /usr/local/var/empty
"""
_MOSQUITTO = "install -d -o mosquitto -g mosquitto /mosquitto/config /mosquitto/data /mosquitto/log"
_NODE_RED = f"{_user('node-red', 1000, '/usr/src/node-red')}; install -d -o node-red -g node-red /data"
_DJANGO = f"""
    {_user("django", 1000, "/app")}
    install -d -o django -g django /app/media
    cd /app
    DATABASE_URL=postgres:///shop DJANGO_SECRET_KEY=build python manage.py makemigrations shop
"""
_RAILS = """
    rails new /app --skip --api --minimal --database=postgresql --skip-bundle --skip-git --skip-test
    cd /app
    sed -i 's/# config.force_ssl/config.force_ssl/' config/environments/production.rb
    rm -f config/master.key config/credentials.yml.enc
    bundle install --local
"""
_DRIVERS = (programs.RAILS, programs.PHP_AND_JAVA, programs.GO_DRIVERS, programs.PYTHON, programs.FASTAPI)
_NEXT_SITE = Layer(
    "nextjs-site",
    (BASE, programs.NODE, programs.NEXT),
    files="nextjs",
    script=f"""
        {_user("node", 1000, "/app")}
        cd /usr/src/site
        NEXT_TELEMETRY_DISABLED=1 npx next build
        cp -r .next/standalone /app
        cp -r .next/static /app/.next/
        chown -R node:node /app
        rm -r .next
    """,
)

IMAGES = {
    "debian:bookworm": Image((BASE,), command=("bash",)),
    "python:3.13": Image((BASE, programs.PYTHON), command=("python3",), env={"LANG": "C.UTF-8"}),
    "example/django:5.2": Image((BASE, programs.PYTHON, programs.DJANGO), command=("python3",)),
    "postgres:17": _postgres(17),
    "postgres:16": _postgres(16),
    "postgres:18": _postgres(18),
    "postgis:16": _postgres(16, has_postgis=True),
    "postgis:18": _postgres(18, has_postgis=True),
    "redis:7": Image(
        _with_setup("redis", programs.REDIS, COMMON, files="redis", script="install -d -o redis -g redis /data"),
        ENTRYPOINT,
        ("redis-server",),
        ports=(6379,),
        volumes=("/data",),
        folder="/data",
    ),
    "valkey/valkey:9": Image(
        (BASE, programs.VALKEY), command=("valkey-server", "--protected-mode", "no"), ports=(6379,), folder="/data"
    ),
    "example/shop:1": Image(
        _with_setup("shop", programs.PYTHON, programs.DJANGO, files="django", script=_DJANGO),
        command=("gunicorn", "shop.wsgi", "--bind", "0.0.0.0:8000"),
        ports=(8000,),
        user="django",
        folder="/app",
    ),
    "influxdb:1.6": Image(
        (BASE, programs.INFLUXDB), command=("influxd",), ports=(8086,), volumes=("/var/lib/influxdb",)
    ),
    "mariadb:10.11": _mysql(programs.MARIADB, "mariadbd"),
    "wordpress:6": Image(
        _with_setup(
            "wordpress",
            programs.WORDPRESS,
            files="wordpress",
            script="a2enmod rewrite; chown www-data:www-data /var/www/html; chmod 1777 /var/www/html",
        ),
        ENTRYPOINT,
        ("apache2-foreground",),
        ports=(80,),
        volumes=("/var/www/html",),
        folder="/var/www/html",
        stop_signal="SIGWINCH",
    ),
    "docker.gitea.com/gitea:1.25": Image(
        _with_setup("gitea", programs.GIT, programs.GITEA, files="gitea", script=_GITEA),
        ("/usr/bin/entrypoint",),
        env={"USER": "git", "GITEA_CUSTOM": "/data/gitea"},
        ports=(22, 3000),
        volumes=("/data",),
    ),
    "quay.io/minio/minio:latest": Image(
        _with_setup("minio", programs.MINIO, files="minio"),
        ("/usr/bin/docker-entrypoint.sh",),
        ("minio",),
        {"MC_CONFIG_DIR": "/tmp/.mc"},
        ports=(9000,),
        volumes=("/data",),
    ),
    "nginx:1": Image(
        (BASE, programs.NGINX), command=("nginx", "-g", "daemon off;"), ports=(80,), stop_signal="SIGQUIT"
    ),
    "boky/postfix:latest": Image(
        _with_setup("postfix", programs.TINI, programs.POSTFIX, files="postfix"),
        ("tini", "--"),
        ("/bin/sh", "-c", "/scripts/run.sh"),
        ports=(587,),
        volumes=("/var/spool/postfix", "/etc/postfix", "/etc/opendkim/keys"),
        folder="/tmp",
        health_check="curl -sS -X NOOP smtp://127.0.0.1:587",
    ),
    "eclipse-mosquitto:2": Image(
        _with_setup("mosquitto", programs.MOSQUITTO, files="mosquitto", script=_MOSQUITTO),
        ("/docker-entrypoint.sh",),
        ("/usr/sbin/mosquitto", "-c", "/mosquitto/config/mosquitto.conf"),
        ports=(1883,),
        volumes=("/mosquitto/data", "/mosquitto/log"),
    ),
    "nodered/node-red:4": Image(
        _with_setup("node-red", programs.NODE, programs.NODE_RED, files="node-red", script=_NODE_RED),
        ("./entrypoint.sh",),
        ports=(1880,),
        user="node-red",
        folder="/usr/src/node-red",
        health_check="curl -fsS http://localhost:1880/",
    ),
    "example/site:1": Image(
        (BASE, programs.NODE, _NEXT_SITE),
        command=("node", "server.js"),
        env={"NODE_ENV": "production", "PORT": "3000", "HOSTNAME": "0.0.0.0"},
        ports=(3000,),
        user="node",
        folder="/app",
    ),
    "example/fastapi:1": Image(
        (BASE, programs.PYTHON, programs.FASTAPI, Layer("fastapi-app", files="fastapi")),
        command=("uvicorn", "main:app", "--host", "0.0.0.0", "--proxy-headers"),
        ports=(8000,),
        folder="/app",
    ),
    "example/rails:1": Image(
        _with_setup("rails", programs.RAILS, files="rails", script=_RAILS),
        command=("bin/rails", "server"),
        env={"RAILS_ENV": "production"},
        ports=(3000,),
        folder="/app",
    ),
    "example/express:1": Image(
        (BASE, programs.NODE, programs.EXPRESS, Layer("express-app", files="express")),
        command=("node", "server.js"),
        ports=(3000,),
        folder="/app",
    ),
    "example/drivers:1": Image(
        (BASE, *_DRIVERS, programs.NODE, programs.EXPRESS, Layer("drivers", files="drivers")),
        command=("sleep", "infinity"),
        env={"CLASSPATH": "/usr/share/java/postgresql.jar:/usr/share/java/mariadb-java-client.jar"},
        folder="/app",
        stop_signal="SIGKILL",
    ),
    "mysql:8.4": _mysql(programs.MYSQL, "mysqld"),
    "mysql:9": _mysql(programs.MYSQL_9, "mysqld"),
    "mongo:8": Image(
        _with_setup("mongo", programs.MONGODB, programs.NODE, programs.MONGOSH, COMMON, files="mongo", script=_MONGO),
        ENTRYPOINT,
        ("mongod",),
        {"HOME": "/data/db"},
        ports=(27017,),
        volumes=("/data/db", "/data/configdb"),
    ),
}
