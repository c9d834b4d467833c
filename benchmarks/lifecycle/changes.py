"""An everyday change of a large layer goes live over a slow link: by `zlayer ship`, or by `docker push` to a registry
on the server and `docker compose up` there. changes.sh makes the layers. Also a changed line of an app without a
Dockerfile, including its build."""

import contextlib
import gzip
import os
import re
import secrets
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec
from apps.images.bases import write_base
from rig.cli.app_server import ADDRESS, HUB, serving_hub
from rig.cli.docker_engine import PROGRAMS, DockerEngine
from rig.cli.package_proxy import package_proxy, use_proxy
from rig.cli.source_apps import DJANGO, HELLO, NEXT, VERSION, write_app
from rig.namespaces import Namespaces
from rig.node.image_rig import build

from benchmarks.children import output_of, tool
from benchmarks.goals import GOALS
from benchmarks.images.registry import running_registry
from benchmarks.lifecycle.ship import COMMAND_S, LINK_MBIT, PORT, Client, remote_node
from benchmarks.plan import ROOT, Case, Contestant, MeasureError, Notes, Plan, Sample
from benchmarks.rounds import run_case
from benchmarks.visitors.link_case import Measured
from benchmarks.visitors.links import slow_link
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project

LAYERS = ROOT / "build" / "changes"
CHANGES = ("npm-package", "pip-again", "pip-package", "next-line", "go-line")
PEER_ADDRESS, REGISTRY_PORT = "203.0.113.3", 5000  # the server's end of link 1
LAPTOP: dict[str, object] = {
    "insecure-registries": [f"{PEER_ADDRESS}:{REGISTRY_PORT}"],
    "proxies": {"https-proxy": "http://127.0.0.1:9", "no-proxy": PEER_ADDRESS},
    "registry-mirrors": [f"http://{HUB}"],
}
APPS = {  # files, base image
    "express-app": (HELLO, "node:22-slim"),
    "django-app": (DJANGO, "python:3.13-slim"),
    "next-app": (NEXT, "node:22-slim"),
}
STAGES = {  # in the output of `zlayer --verbose ship`
    "s for Docker's export": r"built .*, (\d+) s",
    "ms for the hashes": r"GET /api/v1/layers/chunks.* in (\d+) ms",
    "ms for the delta": r"PUT /api/v1/layers/.* in (\d+) ms",
    "ms to unpack": r"POST /api/v1/images/import.* in (\d+) ms",
}
# httpd ignores SIGTERM as process 1, which would cost Compose 10 s
DOCKERFILE = f"""\
FROM scratch
ADD base.tar /
ADD layer.tar /app
EXPOSE {PORT}
STOPSIGNAL SIGKILL
CMD ["/bin/busybox", "httpd", "-f", "-p", "{PORT}", "-h", "/app"]
"""
COMPOSE = f'services:\n  web: {{image: "127.0.0.1:{REGISTRY_PORT}/shop", ports: ["{PORT}:{PORT}"]}}\n'


class Project:
    """A project on the laptop, and the command that makes `server` serve it."""

    def __init__(self, folder: Path, docker: DockerEngine, argv: list[str], server: Namespaces) -> None:
        self._folder, self.docker, self._argv, self._server = folder, docker, argv, server
        self._page = ""
        self.output = ""  # of the last command
        folder.mkdir(parents=True, exist_ok=True)

    def build(self, layer: Path) -> None:
        """Fill the build cache with the layer. A new page in the layer makes it differ from all earlier ones."""
        (self._folder / "Dockerfile").write_text(DOCKERFILE)
        (self._folder / "base.tar").write_bytes(gzip.decompress(build.base_layer().data))
        self._page = secrets.token_hex(8)
        (self._folder / "index.html").write_text(self._page)
        archive = shutil.copy(layer, self._folder / "layer.tar")
        output_of(["tar", "-rf", str(archive), "-C", str(self._folder), "index.html"], timeout_s=COMMAND_S)
        self.docker.run("buildx", "build", "--output", "type=cacheonly", str(self._folder))
        os.sync()

    def change_line(self, files: dict[str, str]) -> None:
        """Write an app whose page differs from all earlier ones."""
        self._page = secrets.token_hex(8)
        write_app(self._folder, {name: text.replace(VERSION, self._page) for name, text in files.items()})

    def deploy(self) -> tuple[float, float]:
        """Return the seconds until the new page is served, and the MB on the link in both directions."""
        client, before_bytes = Client(self._server, self._page.encode()), self._count_link_bytes()
        with client.running():
            started_at = time.monotonic()
            argv = [*_with_env(self.docker), "sh", "-c", 'exec "$@" 2>&1', "sh", *self._argv]
            self.output = output_of(self.docker.space.enter(argv), timeout_s=2 * COMMAND_S)
            if not client.is_live.wait(COMMAND_S):
                raise MeasureError(f"{self._folder} is deployed, but its page is not served")
        return client.live_at - started_at, (self._count_link_bytes() - before_bytes) / 1e6

    def keep_image(self) -> None:
        """Give the image a second name. Otherwise containerd may collect its base layer during the next build, which
        then fails (moby/buildkit issue 6521 has the error)."""
        self.docker.run("build", "--provenance=false", "--tag", "kept", str(self._folder))

    def _count_link_bytes(self) -> int:
        rows = (line.split() for line in Path(f"/proc/{self._server.pid}/net/dev").read_text().splitlines())
        return sum(int(row[1]) + int(row[9]) for row in rows if row[0].startswith("link"))


def _with_env(docker: DockerEngine) -> list[str]:
    return ["env", *(f"{name}={value}" for name, value in docker.env.items())]


@contextlib.contextmanager
def both_projects(folder: Path) -> Iterator[tuple[Project, Project]]:
    """Yield zlayer's project and the peer's. They share the laptop; each has its own link and server."""
    own, peer = folder / "shop", folder / "peer"
    with (
        DockerEngine(store="containerd", settings=LAPTOP) as laptop,
        remote_node(laptop.space, folder) as remote,
        DockerEngine(store="containerd") as server,
        slow_link(server.space, laptop.space, folder, LINK_MBIT, number=1),
        running_registry(folder / "registry", folder, REGISTRY_PORT, server.space.enter([]), host=""),
    ):
        (folder / "compose.yaml").write_text(COMPOSE)
        name = f"{PEER_ADDRESS}:{REGISTRY_PORT}/shop"
        steps = (
            ["docker", "build", "--provenance=false", "--tag", name, str(peer)],
            ["docker", "push", name],
            [*_with_env(server), "docker", "compose", "-f", f"{folder}/compose.yaml", "up", "-d", "--pull", "always"],
        )
        yield (
            Project(own, laptop, [*remote.zlayer, "ship", str(own)], remote.node.space),
            Project(peer, laptop, ["sh", "-c", " && ".join(map(shlex.join, steps))], server.space),
        )


class ChangeCase:
    """Wall seconds from a warm build until the new version answers."""

    unit = "wall_s"
    limit_s = 900.0
    is_together = False

    def __init__(self, change: str) -> None:
        self.name = f"change-{change}"
        self.most_rounds = 3 if GOALS["lifecycle-changes"][self.name] else 1
        self.link_mb: dict[str, float] = {}  # of the last round, by contestant
        self._change = change

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield both ways. A registry gains nothing from the former layer, so the peer starts with a small one."""
        if not (LAYERS / "complete").exists():
            tool("npm", "npm")
            tool("go", "golang-go")
            plan.say(f"installing and building the apps into {LAYERS}")
            script = Path(__file__).with_suffix(".sh")
            output_of(["env", f"PYTHON={sys.executable}", str(script), str(LAYERS)], timeout_s=1800)
        with both_projects(plan.folder / self.name) as (own, peer):
            peer.build(LAYERS / "go-line.1.tar")
            peer.deploy()
            peer.keep_image()
            yield [
                Measured("zlayer", partial(self._measure, "zlayer", own, (1, 2))),
                Measured("registry", partial(self._measure, "registry", peer, (2,))),
            ]

    def _measure(self, name: str, project: Project, versions: Sequence[int]) -> Sample:
        for version in versions:
            project.build(LAYERS / f"{self._change}.{version}.tar")
            took_s, self.link_mb[name] = project.deploy()
        stages = {stage: re.search(pattern, project.output) for stage, pattern in STAGES.items()}
        return Sample(took_s, {stage: float(match[1]) for stage, match in stages.items() if match})


class AppCase(ChangeCase):
    """Wall seconds from a changed line until it answers. The peer builds the Dockerfile that zlayer has written."""

    limit_s = 1800.0

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield both ways, each with a running first version."""
        (files, base), folder = APPS[self._change], plan.folder / self.name
        with both_projects(folder) as (own, peer), contextlib.ExitStack() as opened:
            laptop, hub = own.docker, Path(opened.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
            hub.chmod(0o755)
            write_base(hub / "hub", base, is_gzip=True)
            opened.enter_context(serving_hub(hub / "hub", laptop.space.enter([])))
            opened.enter_context(package_proxy(laptop.space))
            use_proxy(laptop, ADDRESS)
            own.change_line(files)
            self._write_files(folder)
            peer.change_line(files)
            with ThreadPoolExecutor() as threads:  # each has its own link
                list(threads.map(Project.deploy, (own, peer)))
            peer.keep_image()
            size_mb = int(laptop.run("image", "inspect", "--format", "{{.Size}}", "kept")) / 1e6
            ways = (("zlayer", own), ("registry", peer))
            yield [Measured(name, partial(self._change_line, name, project, size_mb)) for name, project in ways]

    def _write_files(self, folder: Path) -> None:
        """Write zlayer's files for plain HTTP at `localhost`, and the same for Compose."""
        reading = Reading(
            file=find_file(folder / "shop"), dialog=Dialog(is_quiet=True), find_hosts=lambda _: ["a.example.com"]
        )
        source = read_project(reading)
        for path, text in source.files.items():
            path.write_text(text.replace("https, host: a.example.com", "http, host: localhost"))
            (folder / "peer" / path.name.replace("zlayer.Docker", "Docker")).write_text(text)
        web = source.parse().services["web"]
        service: dict[str, object] = {
            "image": f"127.0.0.1:{REGISTRY_PORT}/shop",
            "init": True,
            "ports": [f"{PORT}:{web.endpoints[0].port}"],
        }
        if web.init.steps:  # Django
            start = "python manage.py migrate --noinput && gunicorn --threads 4 gallery.wsgi"
            service["environment"] = {"ZLAYER_URL": "http://localhost", "SECRET_KEY": "benchmark"}
            service |= {"command": ["bash", "-c", start], "volumes": ["/data"]}
        (folder / "compose.yaml").write_bytes(msgspec.json.encode({"services": {"web": service}}))

    def _change_line(self, name: str, project: Project, size_mb: float) -> Sample:
        project.change_line(APPS[self._change][0])
        took_s, self.link_mb[name] = project.deploy()
        built = (
            {"s for the build": float(match[1])} if (match := re.search(r"built .*, (\d+) s", project.output)) else {}
        )
        return Sample(took_s, {"MB of the compressed image": size_mb, **built})


class BytesCase:
    """The bytes on the link in the last round of a ChangeCase."""

    unit = "mb"
    limit_s = 900.0
    most_rounds = 1
    is_together = False

    def __init__(self, timed: ChangeCase) -> None:
        self.name = f"{timed.name}-bytes"
        self._timed = timed

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Run one round of the ChangeCase, unless it has run."""
        link_mb = self._timed.link_mb
        if len(link_mb) < (1 if plan.is_alone else 2):
            shutil.rmtree(plan.folder / self._timed.name, ignore_errors=True)  # of a failed run
            run_case(self._timed, msgspec.structs.replace(plan, rounds=1))
        yield [Measured(name, partial(Sample, link_mb[name])) for name in ("zlayer", "registry") if name in link_mb]


class ChangesBench:
    """Each change has its own laptop and servers."""

    cases: tuple[Case, ...] = tuple(
        case for timed in (*map(ChangeCase, CHANGES), *map(AppCase, APPS)) for case in (timed, BytesCase(timed))
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Note Docker's version."""
        del plan  # the cases share nothing
        if not (PROGRAMS / "complete").exists():
            raise MeasureError("Docker is not unpacked: packaging/docker.sh")
        notes.versions["docker"] = output_of([f"{PROGRAMS}/bin/docker", "-v"], timeout_s=30).split()[2].rstrip(",")
        yield


BENCH = ChangesBench()
