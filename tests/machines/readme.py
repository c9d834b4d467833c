"""The README's commands lead from a fresh clone and a bare server to Django with PostgreSQL, served by HTTPS.

The laptop has a real Docker Engine. A local registry answers for Docker Hub, and pebble for Let's Encrypt. Emulation is
too slow for compiling, so the client's install.sh compiles the source on the server's disk before the boot; `zlayer
machine add` then finds the result.
"""

import contextlib
import hashlib
import json
import os
import pty
import re
import shlex
import shutil
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from apps.images.publish import write_to_registry
from rig.cli.docker_engine import DockerEngine
from rig.control.pebble import Pebble
from rig.images import start_registry
from rig.namespaces import loopback_only, need

from machines.build_cache import cached_folder
from machines.disks import LONG_START_TIMEOUT
from machines.image import image
from machines.machine import LIMIT_S, Server
from machines.releases import ROOT
from machines.server_pair import ServerPair
from machines.steps import step, step_with_cpu

ADDRESS, HOST = "203.0.113.5", "shop.example.com"  # as in the README
LAPTOP = "10.0.2.2"  # the server's address for the laptop's loopback interface
REGISTRY_PORT = 5000
PUBLIC_PORTS = (22, 80, 443)
READY = 'ready. Context "prod" leads there, by ssh'
CURL = f"curl -fsS --cacert ~/root.pem https://{HOST}/"
# `zlayer ship` waits 30 s for the certificate, by the laptop's clock.
PATIENT_CURL = f"{CURL} --retry 30 --retry-delay 10 --retry-all-errors"
SSHD = "apt-get update -q\napt-get install -qy --no-install-recommends openssh-server"
COMPILE = "PIP_CERT=/mnt/ca.pem sh /mnt/install.sh\nrm /usr/local/bin/zlayer"
SURROUNDINGS = f"""install -D -m 644 /mnt/key.pub /root/.ssh/authorized_keys
cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub | sed 's/^/{ADDRESS} /' >/mnt/known
mkdir -p /etc/zlayer/certs.d/docker.io
echo 'server = "http://{LAPTOP}:{REGISTRY_PORT}"' >/etc/zlayer/certs.d/docker.io/hosts.toml
cp /mnt/acme.pem /etc/zlayer
printf 'acme_directory: %s\\nacme_ca_bundle: /etc/zlayer/acme.pem\\nacme_agree_terms: true\\n' "$ACME" \\
    >/etc/zlayer/config.yaml
{LONG_START_TIMEOUT}"""
PROJECT = {
    "Dockerfile": """\
FROM example/django:5.2
WORKDIR /app
COPY . .
RUN DATABASE_URL=postgres:///shop DJANGO_SECRET_KEY=build python manage.py makemigrations shop
EXPOSE 8000
CMD ["sh", "-c", "python manage.py migrate && exec gunicorn shop.wsgi --bind 0.0.0.0:8000"]
""",
    "compose.yaml": """\
services:
  web:
    build: .
    ports: ["8000:8000"]
    environment:
      DJANGO_SECRET_KEY: ${SECRET_KEY}
      DATABASE_URL: postgres://shop:${DB_PASSWORD}@db:5432/shop
    depends_on:
      db: {condition: service_healthy}
  db:
    image: postgres:17
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -h 127.0.0.1 -U shop"]
      interval: 10s
      start_period: 2m
    volumes: ["db:/var/lib/postgresql/data"]
volumes: {db: }
""",
    ".env": "SECRET_KEY=for-this-test\nDB_PASSWORD=also-for-this-test\n",
    ".dockerignore": ".env\n",
}


class Terminal:
    """A user's terminal on the laptop, in a fresh clone. The home folder has the configuration of ssh."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.transcript = ""
        self.variables = {"PATH": os.environ["PATH"]}
        subprocess.run(["git", "clone", "-q", ROOT, home / "zlayer"], check=True, timeout=300)
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / "key"], check=True, timeout=60)
        known = f"GlobalKnownHostsFile {home}/known\nUserKnownHostsFile /dev/null\n"
        (home / "ssh_config").write_text(f"IdentityFile {home}/key\n{known}")
        (home / "hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} {HOST}\n")

    def type(self, command: str, answers: Sequence[str] = ()) -> str:
        """Run a command that must succeed, and return its output. With `answers` to its questions, the output goes to
        a terminal, too."""
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("ZLAYER_", "XDG_", "PYTHON"))
        }
        own = {"HOME": str(self.home), "PATH": f"{self.home}/.local/bin:{self.variables['PATH']}"}
        typed = shlex.join(["script", "-qec", command, os.devnull]) if answers else command
        script = f"mount --bind ~ /etc/ssh && mount --bind ~/hosts /etc/hosts && {typed}"
        began = time.monotonic()
        ours, theirs = pty.openpty()  # without a terminal, a login may not take as long as on an emulated server
        try:
            os.write(ours, "".join(f"{answer}\n" for answer in answers).encode())
            done = subprocess.run(
                ["unshare", "--mount", "bash", "-c", script],
                cwd=self.home / "zlayer",
                env=inherited | self.variables | own,
                stdin=theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=LIMIT_S,
                check=False,
            )
        finally:
            os.close(ours)
            os.close(theirs)
        self.transcript += f"$ {command}  # {time.monotonic() - began:.0f} s\n{done.stdout.rstrip()}\n"
        assert done.returncode == 0, f"{command} exited with {done.returncode}"
        return done.stdout


def follow_readme(servers: ServerPair) -> None:
    """Type the README's commands, and use the app."""
    _, add, ship = read_commands()
    with installed_client(servers) as terminal:
        disk = compiled_disk(servers, terminal.home)
        with step("the project and its base images"):
            _write_project(terminal.home)
        with surroundings(terminal, servers.server, disk):
            with step("machine add"):
                assert READY in terminal.type(add)
            with step("ship"):
                assert f"https://{HOST}/" in terminal.type(ship)
            with step("Django stores an order in PostgreSQL, by HTTPS"):
                _use_shop(terminal)


def read_commands() -> list[str]:
    """Return the README's first three commands. The later ones need a git host."""
    return re.findall(r"^\$ (.*?)(?: +#.*)?$", (ROOT / "README.md").read_text(), re.MULTILINE)[:3]


@contextlib.contextmanager
def installed_client(servers: ServerPair) -> Iterator[Terminal]:
    """Yield the terminal after the README's first command, and finally print all that was typed there."""
    servers.clear()
    need("pipx", "pipx")
    with tempfile.TemporaryDirectory(prefix="zt-laptop-", dir="/var/tmp") as name:
        Path(name).chmod(0o755)  # the registry runs as nobody
        terminal = Terminal(Path(name))
        try:
            with step("the client installs from a fresh clone"):
                terminal.type(read_commands()[0])
            yield terminal
        finally:
            print(terminal.transcript, end="", flush=True)


def _use_shop(terminal: Terminal) -> None:
    empty = terminal.type(PATIENT_CURL).splitlines()[-1]
    assert json.loads(empty) == {"orders": [], "url": f"https://{HOST}/"}
    terminal.type(f"{CURL} -F price=42 -F receipt=@LICENSE")
    assert terminal.type("zlayer exec shop/db -- psql -U shop -Atc 'select price from shop_order'").strip() == "42"


def compiled_disk(servers: ServerPair, home: Path) -> Path:
    """Return the folder of a disk with Debian, sshd, and what the client's install.sh makes of its source."""
    with step("a bare Debian with sshd"):
        base = image(servers.cache, servers.release)
        bare = cached_folder(
            servers.cache, f"sshd-{servers.release}", (base.name, SSHD), partial(change_disk, base, SSHD, home)
        )
    [script] = home.glob(".local/**/zlayer/cli/remote/install.sh")
    shutil.copy(ssl.get_default_verify_paths().cafile, script.with_name("ca.pem"))  # also that of a package mirror
    inputs = (bare.name, COMPILE, hashlib.sha256(script.read_bytes()).hexdigest())
    with step_with_cpu("the source compiles there, without emulation"):
        make = partial(change_disk, bare, COMPILE, script.parent)
        return cached_folder(servers.cache, f"compiled-{servers.release}", inputs, make)


def change_disk(disk: Path, script: str, shared: Path, folder: Path) -> None:
    """Write into `folder` what a script makes of a disk. `shared`: its /mnt."""
    server = Server(folder)
    server.copy(disk)
    server.run_off(script, shared, DEBIAN_FRONTEND="noninteractive")


def _write_project(home: Path) -> None:
    shutil.copytree(ROOT / "tests/apps/images/files/django/app", home / "shop")
    for name, text in PROJECT.items():
        (home / "shop" / name).write_text(text)
    for name in ("example/django:5.2", "postgres:17"):
        write_to_registry(home / "registry", name)


@contextlib.contextmanager
def surroundings(terminal: Terminal, server: Server, disk: Path) -> Iterator[None]:
    """Run Docker, the registry, the certificate authority and the server, in a network that leads nowhere else."""
    home = terminal.home
    mirror = {"registry-mirrors": [f"http://127.0.0.1:{REGISTRY_PORT}"]}
    with (
        loopback_only(),
        DockerEngine(settings=mirror) as docker,
        _registry(home, "docker", docker.space.enter([])),
        _registry(home, "server", ()),
        Pebble(http=80, tls=443, more_names=[LAPTOP]) as authority,
    ):
        terminal.variables |= docker.env
        (home / "root.pem").write_text(authority.root_pem())
        shutil.copy(authority.ca_bundle, home / "acme.pem")
        subprocess.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"], check=True, timeout=10)
        with step("the server boots"):
            server.copy(disk)
            server.run_off(SURROUNDINGS, home, ACME=authority.directory.replace("127.0.0.1", LAPTOP))
            server.start_in_own_network(PUBLIC_PORTS)
            server.wait_for_boot()
        yield


@contextlib.contextmanager
def _registry(home: Path, name: str, enter: Sequence[str]) -> Iterator[None]:
    with start_registry(home / "registry", home / f"{name}.yml", f"127.0.0.1:{REGISTRY_PORT}", enter) as registry:
        try:
            yield
        finally:
            registry.kill()
