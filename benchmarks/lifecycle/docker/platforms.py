"""zlayer, Compose and Swarm, each in its own namespaces, and the commands that their users type."""

import abc
import contextlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from rig.cli.docker_engine import PROGRAMS, DockerEngine
from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.node.image_rig import build

from benchmarks.children import load_tool, load_tools, output_of, tool, wait_until
from benchmarks.lifecycle.docker.client import ADDRESS, Connection
from benchmarks.lifecycle.docker.meter import Meter
from benchmarks.lifecycle.docker.projects import (
    APP_IMAGE,
    DATABASE_IMAGE,
    NAME,
    NETWORK,
    PORT,
    REPLICAS,
    Project,
    compose_file,
    docker_file,
    traefik_arguments,
    zlayer_file,
)
from benchmarks.plan import ROOT, MeasureError

COMMAND_S = 300.0
TRAEFIK = ROOT / "build" / "traefik" / "bin" / "traefik"


class Platform(abc.ABC):
    """A running platform whose proxy listens at ADDRESS and PORT in `space`. Its methods raise MeasureError."""

    name: str

    def __init__(self, space: Namespaces, meter: Meter, file: Path) -> None:
        self.space, self.meter, self._file = space, meter, file
        self.project: Project | None = None  # what is deployed

    @abc.abstractmethod
    def deploy(self, project: Project) -> None:
        """Run the command that deploys a project. It may exit before the replicas answer."""

    def update(self, project: Project) -> None:
        """Run the commands that replace all replicas without an interruption."""
        self.deploy(project)

    def remove(self) -> None:
        """Remove the project, if there is one, and wait until its containers are removed."""
        if self.project is not None:
            self.project = None
            self._remove()

    @abc.abstractmethod
    def _remove(self) -> None: ...

    def app_pids(self) -> list[int]:
        """Return the processes of the app's replicas."""
        return [pid for pid, program in self.meter.processes().items() if program == "app"]


class Zlayer(Platform):
    """One node."""

    name = "zlayer"

    def __init__(self, node: Instance, meter: Meter, images: dict[str, str]) -> None:
        super().__init__(node.space, meter, node.base / "zlayer.yaml")
        self._node, self._images = node, images

    def deploy(self, project: Project) -> None:
        """Run `zlayer deploy`."""
        self.project = project
        file = self._file.with_name("compose.yaml") if project.is_compose_file else self._file
        document = compose_file(project) if project.is_compose_file else zlayer_file(project, self._images)
        file.write_text(json.dumps(document))
        self._run("deploy", str(file))

    def _remove(self) -> None:
        self._run("down", NAME)
        folders = [self._node.run / name for name in ("containers", "netns")]
        wait_until(lambda: not any(any(f.iterdir()) for f in folders), "the removal", self._node.log, COMMAND_S)

    def _run(self, *argv: str) -> None:
        output_of([sys.executable, "-m", "zlayer", "--socket", str(self._node.socket), *argv], timeout_s=COMMAND_S)


class Docker(Platform):
    """A Docker Engine with Traefik in a container."""

    def __init__(self, engine: DockerEngine, meter: Meter) -> None:
        super().__init__(engine.space, meter, engine.base / "compose.yaml")
        self._engine = engine
        self._images: dict[str, str] = {}  # IDs by name: Swarm would ask a registry for a name before each start
        mounts = {TRAEFIK.resolve(): "/traefik", engine.base / "docker.sock": "/var/run/docker.sock"}
        self._traefik_options = [
            *(f"--mount=type=bind,source={source},target={target},readonly" for source, target in mounts.items()),
            *("--detach", "--name=traefik", f"--network={NETWORK}", "--entrypoint=/traefik"),
        ]

    def load(self, name: str, archive: Path) -> None:
        """Load an image."""
        self.run("load", "--input", str(archive))
        self._images[name] = self.run("image", "inspect", "--format={{.Id}}", name).strip()

    @abc.abstractmethod
    def start_proxy(self) -> None:
        """Create the network, and start Traefik."""

    def run(self, *argv: str) -> str:
        """Run `docker`, and return its output."""
        return output_of([str(PROGRAMS / "bin" / "docker"), *argv], timeout_s=COMMAND_S, env=self._env)

    @property
    def _env(self) -> dict[str, str]:
        return {**os.environ, **self._engine.env}


class Compose(Docker):
    """Compose, on a bridge."""

    name = "compose"

    def start_proxy(self) -> None:
        """Publish Traefik's port. Requests to ADDRESS take the kernel's NAT, not docker-proxy."""
        self.run("network", "create", NETWORK)
        self.run(
            "run", *self._traefik_options, f"--publish={PORT}:{PORT}", APP_IMAGE, *traefik_arguments(is_swarm=False)
        )

    def deploy(self, project: Project) -> None:
        """Run `docker compose up`."""
        self._write(project)
        self._compose("up", "--detach")

    def update(self, project: Project) -> None:
        """Add new containers, wait until they are healthy, and remove the old ones: `up` alone stops them first."""
        old = self._compose("ps", "--quiet").split()
        self._write(project)
        scales = [f"--scale={name}={2 * REPLICAS}" for name in project.names]
        self._compose("up", "--detach", "--no-recreate", "--wait", *scales)
        self.run("stop", *old)
        self.run("rm", *old)

    def _remove(self) -> None:
        self._compose("down")

    def _write(self, project: Project) -> None:
        self.project = project
        self._file.write_text(json.dumps(compose_file(project)))

    def _compose(self, *argv: str) -> str:
        return self.run("compose", "--file", str(self._file), *argv)


class Swarm(Docker):
    """A swarm of one node, on an overlay network."""

    name = "swarm"

    def start_proxy(self) -> None:
        """Publish Traefik's port on the node: the routing mesh would be a further hop, and needs IPVS."""
        self.run("swarm", "init", "--advertise-addr", ADDRESS, "--listen-addr", ADDRESS)
        self.run("network", "create", "--driver=overlay", NETWORK)
        options = ["--no-resolve-image", "--endpoint-mode=dnsrr", f"--publish=mode=host,published={PORT},target={PORT}"]
        image = self._images[APP_IMAGE]
        self.run("service", "create", *self._traefik_options, *options, image, *traefik_arguments(is_swarm=True))

    def deploy(self, project: Project) -> None:
        """Run `docker stack deploy`."""
        self.project = project
        self._file.write_text(json.dumps(docker_file(project, self._images, is_swarm=True)))
        self.run("stack", "deploy", "--detach", "--resolve-image=never", "--compose-file", str(self._file), NAME)

    def _remove(self) -> None:
        self.run("stack", "rm", NAME)
        listing = ("ps", "--all", "--quiet", f"--filter=label=com.docker.stack.namespace={NAME}")
        wait_until(lambda: not self.app_pids() and not self.run(*listing), "the removal", timeout_s=COMMAND_S)


@contextlib.contextmanager
def running_platforms(folder: Path, versions: dict[str, str], *, has_swarm: bool = True) -> Iterator[list[Platform]]:
    """Yield all platforms, zlayer first. `versions` gets those of the other programs. Raises MeasureError."""
    if not (PROGRAMS / "complete").exists() or not TRAEFIK.exists():
        raise MeasureError("Docker or Traefik is missing: make bench-lifecycle-docker installs them, with micromamba")
    images = {APP_IMAGE: _write_app_image(folder / "app"), DATABASE_IMAGE: write_postgres_image(folder / "postgres")}
    archives = {name: folder / f"{number}.tar" for number, name in enumerate(images)}
    for name, archive in archives.items():
        copy = [tool("skopeo", "skopeo"), "--insecure-policy", "copy", images[name], f"docker-archive:{archive}:{name}"]
        output_of(copy, timeout_s=COMMAND_S)
    with (
        _running_zlayer(images, archives[APP_IMAGE]) as zlayer,
        _running_docker(Compose, archives) as compose,
        _running_docker(Swarm, archives) if has_swarm else contextlib.nullcontext() as swarm,
    ):
        versions["docker"] = compose.run("version", "--format", "{{.Server.Version}}").strip()
        versions["compose"] = compose.run("compose", "version", "--short").strip()
        versions["traefik"] = output_of([str(TRAEFIK), "version"], timeout_s=COMMAND_S).split()[1]
        yield [zlayer, compose] if swarm is None else [zlayer, compose, swarm]


@contextlib.contextmanager
def _running_zlayer(images: dict[str, str], app_archive: Path) -> Iterator[Platform]:
    node = Instance()
    meter = Meter(node.tag)
    with meter.opened(), node:
        registry = frozenset(node.space.processes())
        # crun refuses hybrid cgroups whose v2 hierarchy has controllers: hides that hierarchy
        node.inside("sh", "-c", "! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified")
        node.start(warm=False)
        node.zlayer("push", str(app_archive))  # under the name that the compose file has
        meter.add_daemons(node.space, registry)
        yield Zlayer(node, meter, images)


@contextlib.contextmanager
def _running_docker(kind: type[Compose | Swarm], archives: dict[str, Path]) -> Iterator[Docker]:
    engine = DockerEngine()
    meter = Meter(engine.tag)
    with meter.opened(), engine:
        meter.add_daemons(engine.space)
        platform = kind(engine, meter)
        for name, archive in archives.items():
            platform.load(name, archive)
        try:
            platform.start_proxy()
            with contextlib.closing(Connection(engine.space)) as connection:
                wait_until(lambda: connection.get("/")[0] is not None, f"Traefik of {kind.name}", timeout_s=60)
            yield platform
        finally:
            engine.run("swarm", "leave", "--force", check=False)  # a swarm would replace the removed containers


def _write_app_image(folder: Path) -> str:
    """Write the image of benchmarks/load/app.c, with busybox for Docker's health check; return its name."""
    load_tools()
    app = Path(load_tool("app"))
    files = {"app": app, **{str(library)[1:]: library for library in build.libraries_of(app)}}
    layer = build.make_layer([build.Entry(name, file.read_bytes(), 0o755) for name, file in files.items()], 1)
    process = {"Entrypoint": ["/app"], "Env": ["PATH=/bin"]}
    build.write_layout(folder, [build.Image("v1", (build.base_layer(), layer), process)])
    return f"oci:{folder}:v1"
