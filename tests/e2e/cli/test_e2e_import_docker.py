"""`zlayer import docker --switch` with a real Docker Engine, and projects that Docker Compose started."""

import itertools
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.docker_host import SLEEP, DockerHost, each_store
from rig.cli.podman_host import PodmanHost
from rig.data.postgres import BINARIES, write_postgres_image
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

IMAGE = "localhost/pg:v15"
PORT = 15432
CHANGE = (
    "update big set text = md5(random()::text) where n = (select (random() * 1000000)::int); "
    "insert into seen select count(*) from seen returning n"
)


class Shop:
    """The compose project `shop` on a Docker host, and the commands that move it."""

    def __init__(self, node: Instance, docker: DockerHost) -> None:
        self.node, self.docker, self.out, self.container = node, docker, docker.out, "shop-db-1"
        database = {"image": IMAGE, "volumes": ["data:/data"], "ports": [f"{PORT}:5432"], "restart": "always"}
        environment = {"POSTGRES_PASSWORD": "pa$$word"}
        docker.compose_up("shop", {"db": {**database, "environment": environment}}, volumes={"data": {}})
        node.wait(lambda: self.try_sql("select 1"), "the database to start")

    def words(self, *more: str) -> list[str]:
        return ["import", "docker", "shop", "--host", self.docker.address, "--out", str(self.out), *more]

    def switch(self) -> subprocess.CompletedProcess[str]:
        return self.node.zlayer(*self.words("--switch", "--yes", "--timeout", "30s"), check=False, timeout_s=250)

    def try_sql(self, text: str) -> str | None:
        """Run SQL through the published port. Return the result; None when the database does not answer."""
        argv = [str(BINARIES / "psql"), "-h", "127.0.0.1", "-p", str(PORT), "-U", "postgres", "-qtAc", text]
        done = subprocess.run(
            self.node.space.enter(argv), capture_output=True, text=True, timeout=60, env={"PGCONNECT_TIMEOUT": "5"}
        )
        return done.stdout.strip() if done.returncode == 0 else None

    def is_in_docker(self) -> bool:
        return self.docker.run("inspect", "--format", "{{.State.Running}}", self.container) == "true"


@pytest.fixture
def shop(node: Instance, store: str, tmp_path: Path) -> Iterator[Shop]:
    with DockerHost(node, store) as docker:
        write_postgres_image(tmp_path / "image")
        docker.load(tmp_path / "image", IMAGE)
        yield Shop(node, docker)


@pytest.mark.long
@each_store
def test_a_project_moves_with_a_plain_volume_and_one_that_docker_mounts_from_a_folder(
    node: Instance, store: str
) -> None:
    disk = node.base / "disk"
    disk.mkdir()
    with DockerHost(node, store, has_bridge=False) as docker:
        # The service writes its last order when it is stopped
        script = "trap 'echo last | tee -a /plain/orders >>/disk/orders; exit' TERM; touch /tmp/up; sleep 1000 & wait"
        web = {"command": ["sh", "-c", script], "volumes": ["plain:/plain", "disk:/disk"], "network_mode": "none"}
        bound = {"driver_opts": {"type": "none", "o": "bind", "device": str(disk)}}
        docker.compose_up("shop", {"web": web}, volumes={"plain": {}, "disk": bound})
        first = "until [ -e /tmp/up ]; do sleep 0.1; done; echo first | tee /plain/orders >/disk/orders"
        docker.run("exec", "shop-web-1", "sh", "-c", first)
        moved = docker.switch("shop")
        assert moved.returncode == 0, moved.stderr
        assert docker.read("shop/web", "/plain/orders", "/disk/orders") == "first\nlast\n" * 2
        assert docker.running() == set()
        assert (disk / "orders").read_text() == "first\nlast\n"
        assert "was left out" not in moved.stderr
        assert "stay behind" not in moved.stderr


@pytest.mark.long
@each_store
def test_a_database_moves_and_returns_if_the_new_one_fails(shop: Shop) -> None:
    shop.try_sql("create table rows as select generate_series(1, 1000) n")
    shop.node.zlayer(*shop.words())
    file = shop.out / "shop.yaml"
    assert "pa$word" not in file.read_text()
    good = file.read_text()
    file.write_text(good.replace("    env:", "    command: {entrypoint: [sh, -c, exit 3]}\n    env:"))
    failed = shop.switch()
    assert failed.returncode == 1, failed.stderr
    assert "shop runs in Docker again" in failed.stderr
    assert shop.is_in_docker()
    shop.node.wait(lambda: shop.try_sql("insert into rows values (1001) returning n"), "the old database")

    file.write_text(good)
    running = subprocess.Popen(
        [*shop.node.command(), *shop.words("--switch", "--yes")], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    assert running.stderr is not None
    while b"stopping shop" not in (line := running.stderr.readline()):
        assert line
    running.send_signal(signal.SIGKILL)
    running.communicate()
    shop.node.wait(lambda: shop.try_sql("insert into rows values (1002) returning n"), "the old database")

    moved = shop.switch()
    assert moved.returncode == 0, moved.stderr
    assert not shop.is_in_docker()
    assert shop.docker.run("inspect", "--format", "{{.HostConfig.RestartPolicy.Name}}", shop.container) == "no"
    assert shop.try_sql("select count(*), max(n) from rows") == "1002|1002"
    assert shop.node.zlayer("exec", "shop/db", "--", "sh", "-c", "echo $POSTGRES_PASSWORD").stdout == "pa$word\n"
    again = shop.switch()
    assert "zlayer has a deployment shop already" in again.stderr
    assert "cannot be switched: zlayer has a deployment shop already" in shop.node.zlayer(*shop.words()).stderr
    assert shop.try_sql("select count(*) from rows") == "1002"
    shop.node.zlayer("down", "shop")
    shop.docker.run("start", shop.container)
    assert "volume shop/data has data in zlayer" in shop.switch().stderr
    assert (shop.node.data / "volumes/shop/data/db/PG_VERSION").exists()


@pytest.mark.long
@each_store
def test_a_site_moves_with_its_folder_and_the_port_of_its_proxy(node: Instance, store: str) -> None:
    with DockerHost(node, store) as docker:
        (docker.folder("site") / "www").mkdir()
        (docker.folder("site") / "www/index.html").write_text("moved")
        docker.run("tag", "busybox", "traefik:v3")  # the import only reads its name, command and ports
        entry = ["sh", "-c", "sleep 1000", "--entrypoints.web.address=:8080", "--providers.docker=true"]
        docker.compose_up("proxy", {"traefik": {"image": "traefik:v3", "command": entry, "ports": ["8080:8080"]}})
        labels = {
            "traefik.http.routers.site.rule": "PathPrefix(`/`)",
            "traefik.http.services.site.loadbalancer.server.port": "8080",
        }
        web = {"command": "httpd -f -p 8080 -h /www", "volumes": ["./www:/www"], "labels": labels}
        docker.compose_up("site", {"web": web})
        moved = docker.switch("site")
        assert "site runs on zlayer" in moved.stdout, moved.stderr
        assert node.get("/index.html") == (200, b"moved")
        assert docker.running() == set()
        assert [one["name"] for one in node.json("volume", "ls")] == ["site/www"]


@pytest.mark.long
def test_a_container_of_podman_moves(node: Instance) -> None:
    with PodmanHost(node) as podman:
        web = "127.0.0.1:3675/zlayer/web:v1"
        podman.run("pull", "--quiet", "--tls-verify=false", web)
        podman.run("run", "--detach", "--name", "notes", "--stop-timeout", "1", "--volume", "data:/data", web, *SLEEP)
        podman.run("exec", "--user", "0", "notes", "sh", "-c", "echo kept >/data/note")
        words = ["import", "docker", "--switch", "--yes", "--host", podman.address, "--out", str(node.base / "out")]
        moved = node.zlayer(*words)
        assert node.zlayer("exec", "notes/notes", "--", "cat", "/data/note").stdout == "kept\n"
        assert "left out" not in moved.stderr


@pytest.mark.long
@pytest.mark.timeout(900)
@each_store
def test_a_busy_database_of_one_gigabyte_stands_still_only_for_the_last_changes(shop: Shop) -> None:
    shop.try_sql("create table big as select n, repeat(md5(n::text), 30) text from generate_series(1, 1000000) n")
    shop.try_sql("create index on big (n); create table seen (n int)")
    shop.try_sql("vacuum freeze big")  # otherwise autovacuum rewrites the table during the copy
    shop.try_sql("checkpoint")
    assert int(shop.try_sql("select pg_database_size('postgres')") or 0) > 1_000_000_000
    committed: list[tuple[int, float]] = []  # number and time of each transaction
    is_over = threading.Event()

    def write() -> None:
        while not is_over.is_set():
            number = shop.try_sql(CHANGE)
            if number is not None:
                committed.append((int(number), time.monotonic()))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        moved = shop.switch()
        count = len(committed)
        shop.node.wait(lambda: len(committed) > count + 3, "new rows")
    finally:
        is_over.set()
        writer.join()
    assert moved.returncode == 0, moved.stderr
    found = {int(line) for line in (shop.try_sql("select n from seen") or "").split()}
    assert {number for number, _ in committed} <= found
    longest_s = max(later - earlier for (_, earlier), (_, later) in itertools.pairwise(committed))
    print(f"{len(committed)} transactions; the longest pause took {longest_s:.1f} s\n{moved.stderr}{moved.stdout}")
    rest = re.search(r"copied the rest in \d+ s: ([\d.]+)(B|Ki|Mi|Gi)", moved.stderr)
    assert rest is not None
    assert float(rest[1]) * 1024 ** ("B", "Ki", "Mi", "Gi").index(rest[2]) < 500_000_000
    assert shop.try_sql("select count(*) from big") == "1000000"
