"""A laptop and a CI job ship one project to a real node, also with the client or the node of release 0.3.0."""

import json
import os
import shlex
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig.cli.docker_engine import DockerEngine
from rig.cli.git import clone, commit_all
from rig.cli.sshd import NAME, Sshd
from rig.convert.project_folder import IDLE, ProjectFolder
from rig.earlier_release import earlier_release
from rig.instance import ROOT, Instance
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

COMPOSE = """\
services:
  web:
    build: .
    environment: {DATABASE_URL: "postgres://postgres:${DB_PASSWORD}@db/postgres", SECRET_KEY: $SECRET_KEY}
    volumes: ["./assets:/www/assets:ro"]
  db:
    image: registry.test/postgres:17
    environment: {POSTGRES_PASSWORD: $DB_PASSWORD}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 5m}
volumes: {data: }
"""
FILE = """\
compose: {files: [compose.yaml], requires: [.env]}
services:
  web:
    endpoints: [{name: web, protocol: http, port: 8080, expose: public}]
    update: {min_healthy_time: 0s}
"""
DOCKERFILE = """\
FROM busybox
COPY index.html /www/
CMD ["sh", "-c", "trap 'exit 0' TERM; httpd -f -p 8080 -h /www & wait"]
"""


def test_ci_ships_the_next_commit_without_the_laptops_passwords(instance: Instance, tmp_path: Path) -> None:
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start()
    write_layout(tmp_path / "image", ["postgres:17"])
    instance.zlayer("push", str(tmp_path / "image"), "registry.test/postgres:17", timeout_s=300)
    laptop, ci = (ProjectFolder(instance, tmp_path / name) for name in ("laptop", "ci"))
    laptop.write({"compose.yaml": COMPOSE, "zlayer.yaml": FILE, "Dockerfile": DOCKERFILE, ".gitignore": ".env\n*.js"})
    laptop.write({".env": "DB_PASSWORD=moss-7120\nSECRET_KEY=birch-5521", "index.html": "one"})
    laptop.write({"assets/a.js": "built", "assets/a.css": "one"})
    commit_all(laptop.path)
    (tmp_path / "ssh").mkdir()
    with DockerEngine(has_bridge=False) as docker, Sshd(tmp_path / "ssh", space=instance.space):
        docker.import_busybox()
        for sender in (laptop, ci):
            sender.env = docker.env | sender.env | {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(sender.path.parent)}
        laptop.env["ZLAYER_HOST"] = f"ssh://root@{NAME}{instance.socket}"
        assert f"shop on ssh://root@{NAME}" in laptop.type("ship").stderr
        started = laptop.inside("db", "psql -U postgres -Atc 'select pg_postmaster_start_time()'")
        laptop.write({"index.html": "two", "assets/a.css": "two"})
        commit_all(laptop.path)
        clone(laptop.path, ci.path, "--depth=1")
        invitation = instance.zlayer("ctx", "invite", "ci", "--role", "deployer", "--deployment", "shop").stdout
        ci.type(*shlex.split(invitation)[1:])
        with steady_load(instance, 20) as load:
            said = ci.type("ship").stderr
        print(f"{said}{load.sent} requests")
        assert (load.sent > 10, load.failed, "warning" in said) == (True, 0, False), said
        laptop.write({".env": "DB_PASSWORD=for-tests-1\nSECRET_KEY=for-tests-2"})
        assert "a password inside the database" in laptop.type("ship", code=1).stderr
    assert [instance.get(path)[1] for path in ("/", "/assets/a.css", "/assets/a.js")] == [b"two", b"two", b"built"]
    url, key = ci.inside("web", "echo $DATABASE_URL $SECRET_KEY").split()
    assert (key, ci.inside("db", f"psql {url} -Atc 'select pg_postmaster_start_time()'")) == ("birch-5521", started)
    assert [secret["version"] for secret in instance.json("secret", "ls")] == [1, 1]


@pytest.mark.long
@pytest.mark.release
def test_client_and_node_of_the_last_release_work_with_this_one(instance: Instance, tmp_path: Path) -> None:
    instance.program = release = earlier_release(tmp_path / "release", "53ff6525")
    instance.start()
    laptop, ci = (ProjectFolder(instance, tmp_path / name) for name in ("laptop", "ci"))
    laptop.compose(web="env_file: .env, volumes: ['./dist:/www:ro']")
    laptop.write({".env": "TOKEN=token-0", ".gitignore": ".env\ndist/", "dist/a": "0"})
    commit_all(laptop.path)
    laptop.type("plan", "compose.yaml", code=3)

    def ship(number: int, program: Path) -> None:
        laptop.program, laptop.env["PATH"] = program, os.environ["PATH"]
        laptop.write({".env": f"TOKEN=token-{number}", "dist/a": str(number)})
        assert "stored    secrets shop-token" in laptop.type("ship").stderr
        assert laptop.inside("web", "echo $TOKEN $(cat /www/a)") == f"token-{number} {number}"

    ship(1, ROOT)
    ship(2, ROOT)
    commit_all(laptop.path)
    clone(laptop.path, ci.path)
    ci.write({".env": "TOKEN=token-2"})
    assert "unchanged" in ci.type("ship").stderr
    ci.write({".env": ""})
    assert "would lose the value of TOKEN" in ci.type("ship", code=1).stderr
    instance.stop_server()
    instance.program = ROOT
    instance.start()
    ship(3, release)
    assert "would lose the value of TOKEN" in ci.type("ship", code=1).stderr
    laptop.program = ROOT
    assert "unchanged" in laptop.type("ship").stderr
    assert "unchanged" in ci.type("ship").stderr


def test_a_folder_of_a_mac_gets_a_command_that_lets_the_app_write(shared: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(shared, tmp_path, "mac")
    shop.compose(web="user: root, volumes: ['./uploads:/uploads']")
    shop.write({"zlayer.yaml": "compose: compose.yaml\nservices: {web: {update: {min_healthy_time: 0s}}}"})

    def ship(name: str) -> str:
        shop.write({f"uploads/{name}": ""})
        for path in shop.path.rglob("*"):
            os.chown(path, 501, 20)
        return shop.type("ship").stderr

    command = ship("a").partition("www-data: zlayer ")[2].splitlines()[0]
    shop.type(*shlex.split(command.replace("www-data:", "33:33")))
    assert "your Mac" not in ship("b")
    assert shop.inside("web", "stat -c %u /uploads/*").split() == ["33", "33"]


def test_a_service_stays_stopped_after_its_limit_of_restarts(shared: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(shared, tmp_path, "limited")
    keys = "restart: 'on-failure:1', entrypoint: [sh, -c, 'exit 3']"
    shop.write({"compose.yaml": f"services: {{web: {{image: '127.0.0.1:3675/zlayer/web:v1', {keys}}}}}"})
    shop.type("deploy", "compose.yaml", "--timeout", "60s", code=1)
    status = json.loads(shared.api("GET", "/api/v1/deployments/limited/status").body)
    assert [replica["restarts"] for replica in status["services"][0]["instances"]] == [1]


def test_the_output_of_a_failed_job_is_printed_once(shared: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(shared, tmp_path, "migrated")
    shop.write({"zlayer.yaml": "compose: compose.yaml\nservices: {web: {update: {min_healthy_time: 0s}}}"})
    for code in (0, 1):
        web = f"{IDLE}, hostname: a{code}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}"
        job = f"image: '127.0.0.1:3675/zlayer/web:v1', entrypoint: [sh, -c, 'echo no such table; exit {code}']"
        shop.write({"compose.yaml": f"services: {{web: {{{web}}}, migrate: {{{job}}}}}"})
        said = shop.type("ship", code=code).stderr
        assert (said.count("migrated/migrate/2 failed\n"), said.count("| no such table")) == (code, code), said
