"""`zlayer ship` with a real Docker Engine, with each of its image stores."""

import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.docker_engine import PROGRAMS, STORES, DockerEngine
from rig.instance import ROOT, Instance
from rig.steady_load import steady_load
from rig.warm import run_warm

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

DOCKERFILE = """\
FROM busybox
COPY www /www
EXPOSE 8080
CMD ["sh", "-c", "trap 'exit 0' TERM; httpd -f -p 8080 -h /www & wait"]
"""
FILE = """\
version: v1
deployment: shop
services:
  web:
    image: {build: .}
    endpoints: [{name: web, protocol: http, port: 8080, expose: public}]
"""
COMPOSE = """\
services:
  web:
    image: 127.0.0.1:3675/zlayer/web:v1
    ports: ["80:8080"]
    environment:
      SECRET_KEY: ${SECRET_KEY}
      DATABASE_URL: postgres://shop:${DB_PASSWORD}@elsewhere.test/shop
    volumes: [./uploads:/uploads]
  worker:
    build: worker
"""


@pytest.fixture(scope="module", params=STORES)
def docker(request: pytest.FixtureRequest) -> Iterator[DockerEngine]:
    with DockerEngine(store=request.param, has_bridge=False) as engine:
        engine.import_busybox()
        yield engine


@pytest.fixture
def shop(tmp_path: Path, docker: DockerEngine) -> Path:
    shutil.rmtree(docker.base / "cache", ignore_errors=True)
    folder = tmp_path / "shop"
    (folder / "www").mkdir(parents=True)
    (folder / "www" / "index.html").write_text("one")
    (folder / "Dockerfile").write_text(DOCKERFILE)
    return folder


def run(node: Instance, env: dict[str, str], *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    """Run the command line in the node's network, by default against its socket."""
    env = {"ZLAYER_SOCKET": str(node.socket), **env}
    done = run_warm(words, folder=ROOT, timeout_s=200, inside=node.space.pid, env=env)
    assert done.returncode == code, done
    return done


def test_a_folder_with_a_dockerfile_is_served(shared: Instance, docker: DockerEngine, shop: Path) -> None:
    first = run(shared, docker.env, "ship", str(shop))
    assert "built     web  with docker, " in first.stderr
    assert "warning" not in first.stderr
    assert shared.get("/") == (200, b"one")


@pytest.mark.long
def test_only_a_changed_layer_is_sent_and_no_request_fails(shared: Instance, docker: DockerEngine, shop: Path) -> None:
    url = run(shared, docker.env, "ship", str(shop)).stdout.strip()
    again = run(shared, docker.env, "ship", str(shop))
    assert "no new layers; 2 were there\nunchanged shop revision 1\n" in again.stderr.replace(
        "shop/web/1 r1: ready\n", ""
    )
    assert "warning" not in run(shared, docker.env, "ship", str(shop), "--dry-run").stderr
    (shop / "www" / "index.html").write_text("two")
    with steady_load(shared, 20) as load:
        changed = run(shared, docker.env, "ship", str(shop))
    assert (load.failed, shared.get("/")) == (0, (200, b"two"))
    assert "sent      1 new layer, " in changed.stderr
    assert f"live      {url}  revision 2 gets requests\n" in changed.stderr


@pytest.mark.long
@pytest.mark.parametrize("docker", ["containerd"], indirect=True)
def test_only_layers_that_the_node_lacks_are_exported(shared: Instance, docker: DockerEngine, shop: Path) -> None:
    """A wrapper around docker notes how much it has written."""
    wrapper, written = shop.with_name("bin") / "docker", shop.with_name("written")
    wrapper.parent.mkdir()
    wrapper.write_text(f'#!/bin/sh\n{PROGRAMS}/bin/docker "$@" && {{ [ "$2" != build ] || du -sk . >{written}; }}\n')
    wrapper.chmod(0o755)

    def ship(page: str, *options: str) -> int:
        (shop / "www" / "index.html").write_text(page)
        run(shared, docker.env | {"PATH": f"{wrapper.parent}:{docker.env['PATH']}"}, "ship", str(shop), *options)
        assert shared.get("/") == (200, page.encode())
        return int(written.read_text().split()[0])

    (shop / "zlayer.yaml").write_text(f"{FILE}    update: {{min_healthy_time: 0s}}\n")
    assert ship("one") > 500 > ship("two")
    [cache] = (docker.base / "cache" / "zlayer" / "layers").iterdir()
    cache.write_text("damaged")
    assert ship("three") > 500
    with Instance() as other:  # the cache lists layers that this node lacks
        other.start()
        run(other, docker.env, "ship", str(shop))
        assert other.get("/") == (200, b"three")
    with (shop / "zlayer.yaml").open("a") as file:
        file.write("environments: {staging: {host: staging.example.com}}\n")
    assert ship("three", "--env", "staging") < 500
    run(shared, docker.env, "down", "shop-staging")


@pytest.mark.long
def test_the_syntax_of_buildkit_works_and_its_failure_is_shown(
    shared: Instance, docker: DockerEngine, shop: Path
) -> None:
    steps = """\
ARG WORD
COPY --link www /copy
SHELL ["/bin/sh", "-o", "pipefail", "-c"]
RUN --network=none --mount=type=secret,id=token <<EOF
echo $WORD | cat - /run/secrets/token /copy/index.html | cat >/www/index.html
EOF
"""
    (shop / "Dockerfile").write_text(DOCKERFILE + steps)
    (shop / "zlayer.yaml").write_text(FILE.replace(".}", "{args: {WORD: a b}, secrets: {token: $E:TOKEN}}}"))
    run(shared, docker.env | {"TOKEN": "c"}, "ship", str(shop))
    assert shared.get("/") == (200, b"a b\ncone")
    (shop / "Dockerfile").write_text(f"{DOCKERFILE}{steps}RUN --network=none cat /missing | sort\n")
    failed = run(shared, docker.env | {"TOKEN": "c"}, "ship", str(shop), code=1)
    assert "can't open '/missing'" in failed.stderr
    assert "nothing was deployed" in failed.stderr


@pytest.mark.long
def test_docker_without_buildx_ships(shared: Instance, docker: DockerEngine, shop: Path, tmp_path: Path) -> None:
    assert not (PROGRAMS / "bin" / "docker-buildx").exists()
    run(shared, docker.env | {"DOCKER_CONFIG": str(tmp_path / "no-plugins")}, "ship", str(shop))
    assert shared.get("/") == (200, b"one")


@pytest.mark.long
def test_a_first_deploy_reports_a_url_that_does_not_work(shared: Instance, docker: DockerEngine, shop: Path) -> None:
    (shop / "www" / "index.html").rename(shop / "www" / "other.html")
    done = run(shared, docker.env, "ship", str(shop))
    assert f"warning: {done.stdout.strip()} answers 404. Try: zlayer logs shop/web\n" in done.stderr


@pytest.mark.long
def test_a_compose_project_reaches_a_remote_node_without_passwords_in_its_file(
    instance: Instance, docker: DockerEngine, shop: Path, tmp_path: Path
) -> None:
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start()
    laptop = docker.env | {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / "config")}
    run(instance, laptop, *shlex.split(instance.zlayer("ctx", "invite", "lab").stdout)[1:])
    for name in ("uploads", "worker"):
        (shop / name).mkdir()
    (shop / "uploads" / "photo").write_text("a photo")
    (shop / "compose.yaml").write_text(COMPOSE)
    (shop / ".env").write_text("SECRET_KEY=hunter2hunter2\nDB_PASSWORD=swordfish\n")
    (shop / "worker" / "Dockerfile").write_text("FROM busybox\nCOPY missing /\n")

    dry = run(instance, laptop, "ship", str(shop), "--dry-run")
    assert "would store the secrets shop-secret-key, shop-database-url-password\n" in dry.stdout
    run(instance, laptop, "ship", str(shop), code=1)
    assert (instance.json("secret", "ls"), (shop / "zlayer.yaml").exists()) == ([], False)

    (shop / "worker" / "Dockerfile").write_text('FROM busybox\nSTOPSIGNAL SIGKILL\nCMD ["sleep", "1000"]\n')
    done = run(instance, laptop, "ship", str(shop))
    text = (shop / "zlayer.yaml").read_text()
    shown = f"{text}{dry.stdout}{dry.stderr}{done.stdout}{done.stderr}"
    assert not any(password in shown for password in ("hunter2", "swordfish"))
    values = instance.zlayer("exec", "shop/web", "--", "sh", "-c", "echo $SECRET_KEY $DATABASE_URL").stdout
    assert values == "hunter2hunter2 postgres://shop:swordfish@elsewhere.test/shop\n"
    sent_mib = float(done.stderr.partition("sent      1 new layer, ")[2].split()[0])
    assert sent_mib < 0.7 * Path("/usr/bin/busybox").stat().st_size / (1 << 20)
    assert instance.zlayer("exec", "shop/web", "--", "cat", "/uploads/photo").stdout == "a photo"


@pytest.mark.long
@pytest.mark.parametrize("docker", ["classic"], indirect=True)
def test_a_changed_password_is_reported_as_a_deploy(shared: Instance, docker: DockerEngine, shop: Path) -> None:
    (shop / "compose.yaml").write_text("services:\n  web: {build: ., env_file: .env, ports: ['8080:8080']}\n")
    for revision, password in enumerate(("hunter2hunter2", "swordfish2"), 1):
        (shop / "zlayer.yaml").unlink(missing_ok=True)
        (shop / ".env").write_text(f"API_TOKEN={password}\n")
        assert f"deployed  shop revision {revision}, " in run(shared, docker.env, "ship", str(shop), "--yes").stderr


@pytest.mark.long
@pytest.mark.parametrize("docker", ["classic"], indirect=True)
def test_dockers_own_store_pushes_only_new_layers(shared: Instance, docker: DockerEngine, shop: Path) -> None:
    """`ship` runs in Docker's network here; the other tests use `docker save`. A wrapper logs Docker's output."""
    wrapper, log = shop.with_name("bin") / "docker", shop.with_name("log")
    wrapper.parent.mkdir()
    real = f'{PROGRAMS}/bin/docker "$@"'
    wrapper.write_text(f"#!/bin/sh\ncase $1 in save) exit 1;; push) {real} | tee {log};; *) {real};; esac\n")
    wrapper.chmod(0o755)
    env = docker.env | {"PATH": f"{wrapper.parent}:{docker.env['PATH']}", "ZLAYER_SOCKET": str(shared.socket)}

    def ship(page: str) -> str:
        (shop / "www" / "index.html").write_text(page)
        done = run_warm(("ship", str(shop)), folder=ROOT, timeout_s=200, inside=docker.space.pid, env=env)
        assert (done.returncode, shared.get("/")) == (0, (200, page.encode())), done
        return done.stderr

    (shop / "zlayer.yaml").write_text(f"{FILE}    update: {{min_healthy_time: 0s}}\n")
    ship("first push")  # the node still has the layers of the other tests
    assert "sent      1 new layer, " in ship("second push")
    assert ("Layer already exists" in log.read_text(), log.read_text().count(": Pushed")) == (True, 1)
    shutil.rmtree(docker.base / "cache")
    assert "unchanged shop revision 2" in ship("second push")
    assert "127.0.0.1" not in docker.run("images", "--digests")
