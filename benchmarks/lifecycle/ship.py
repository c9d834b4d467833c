"""One changed line in an image of 200 MB goes live: with each image store, and from a laptop that reaches the node by
ssh over a slow link. Also `zlayer status` from that laptop."""

import contextlib
import gzip
import http.client
import os
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Literal

from rig.cli.docker_engine import PROGRAMS, DockerEngine
from rig.cli.sshd import NAME, Sshd
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.node.image_rig import build
from rig.specs import deployment, service

from benchmarks.children import load_tools, output_of
from benchmarks.plan import ROOT, Case, Contestant, MeasureError, Notes, Plan, Sample
from benchmarks.visitors.link_case import Measured
from benchmarks.visitors.links import slow_link

IMAGE_BYTES = 200 * 10**6
PORT = 8080
PAUSE_S = 0.05  # between two requests
COMMAND_S = 300.0
LINK_MBIT = 20
APP = """\
import http.server, os, signal

VERSION = b"{version}"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", str(len(VERSION)))
        self.end_headers()
        self.wfile.write(VERSION)


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
http.server.ThreadingHTTPServer(("", {port}), Handler).serve_forever()
"""
DOCKERFILE = f'FROM dependencies\nCOPY . /app\nEXPOSE {PORT}\nCMD ["/usr/bin/python3", "/app/app.py"]\n'
COMPOSE = f'services:\n  web: {{build: ., ports: ["{PORT}:{PORT}"]}}\n'


class ShipCase:
    """Wall seconds from the start of the command until a response comes from the changed line."""

    unit = "wall_s"
    limit_s = 400.0

    def __init__(self, store: Literal["classic", "containerd"], versions: dict[str, str]) -> None:
        """`versions` gets the versions of Docker's programs."""
        self.name = f"ship-{store}"
        self._store = store
        self._versions = versions

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield both commands, each with a running first version. They share one Docker Engine."""
        if not (PROGRAMS / "complete").exists():
            raise MeasureError("Docker is not unpacked: packaging/docker.sh")
        folder = plan.folder / self.name
        with DockerEngine(store=self._store) as docker, Instance() as node:
            self._versions["docker"] = docker.run("version", "--format", "{{.Server.Version}}")
            self._versions["compose"] = docker.run("compose", "version", "--short")
            _build_dependencies(docker, folder / "dependencies")
            node.start()
            ship = [sys.executable, "-m", "zlayer", "--socket", str(node.socket), "ship", str(folder / "zlayer")]
            compose = ["docker", "compose", "--project-directory", str(folder / "compose"), "up", "--build", "--detach"]
            contestants = [
                Command("zlayer", node.space, ship, docker, folder / "zlayer"),
                Command("compose", docker.space, compose, docker, folder / "compose"),
            ]
            (folder / "compose" / "compose.yaml").write_text(COMPOSE)
            for contestant in contestants:
                contestant.change()
            yield contestants


class RemoteShipCase:
    """Like ShipCase with the containerd image store, but Docker and the command are on a laptop."""

    unit = "wall_s"
    limit_s = 400.0

    def __init__(self, *, is_login_kept: bool) -> None:
        self.name = "ship-ssh-again" if is_login_kept else "ship-ssh"
        self._is_login_kept = is_login_kept

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield the command, with a running first version."""
        if not (PROGRAMS / "complete").exists():
            raise MeasureError("Docker is not unpacked: packaging/docker.sh")
        folder = plan.folder / self.name
        with DockerEngine(store="containerd") as docker, remote_node(docker.space, folder) as remote:
            _build_dependencies(docker, folder / "dependencies")
            argv = [*remote.zlayer, "ship", str(folder / "zlayer")]
            ship = Command("zlayer", remote.node.space, argv, docker, folder / "zlayer")
            ship.change()
            yield [Measured("zlayer", partial(remote.measure, ship.measure, is_login_kept=self._is_login_kept))]


class RemoteStatusCase:
    """Wall seconds of `zlayer status` on a laptop."""

    unit = "wall_s"
    limit_s = 100.0

    def __init__(self, *, is_login_kept: bool, is_forwarded: bool = True) -> None:
        self.name = f"status-{'ssh' if is_forwarded else 'relay'}{'-again' if is_login_kept else ''}"
        self._is_login_kept = is_login_kept
        self._settings = "" if is_forwarded else "AllowTcpForwarding no"

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield the command for a node with one site."""
        with (
            contextlib.closing(Namespaces()) as laptop,
            remote_node(laptop, plan.folder / self.name, self._settings) as remote,
        ):
            remote.node.deploy(deployment("shop", web=service("web:v1")))
            status = partial(_measure_status, laptop.enter([*remote.zlayer, "status"]))
            status()
            yield [Measured("zlayer", partial(remote.measure, status, is_login_kept=self._is_login_kept))]


class RemoteNode:
    """A node behind an sshd. `zlayer`: the command with which the laptop reaches it."""

    def __init__(self, node: Instance, sshd: Sshd, laptop: Namespaces) -> None:
        self.node = node
        self._url = f"ssh://root@{NAME}{node.socket}"
        self.zlayer = [sys.executable, "-m", "zlayer", "--verbose", "--host", self._url]
        self._sshd = sshd
        self._laptop = laptop

    def measure(self, command: Callable[[], Sample], *, is_login_kept: bool) -> Sample:
        """Measure a command with the login of the last one, or without. Raises MeasureError if sshd's log disagrees."""
        if not is_login_kept:
            self.end_logins()
        before = self._sshd.sessions()
        sample = command()
        if (logins := self._sshd.sessions() - before) != (0 if is_login_kept else 1):
            raise MeasureError(f"zlayer logged in {logins} times")
        return sample

    def end_logins(self) -> None:
        """End the logins that the laptop's commands have kept."""
        code = f"from zlayer.client.ssh_transport import end_logins; end_logins({self._url!r})"
        output_of(self._laptop.enter([sys.executable, "-c", code]), timeout_s=30)


@contextlib.contextmanager
def remote_node(laptop: Namespaces, folder: Path, settings: str = "") -> Iterator[RemoteNode]:
    """Yield a running node behind a slow link and a real sshd with further `settings`."""
    load_tools()
    (folder / "ssh").mkdir(parents=True)
    with (
        Instance() as node,
        slow_link(node.space, laptop, folder, LINK_MBIT) as address,
        # HOME: without this machine's .bashrc
        Sshd(folder / "ssh", f"SetEnv HOME={folder}\n{settings}", node.space, address) as sshd,
    ):
        output_of(laptop.enter(["mount", "--bind", str(folder / "ssh"), "/etc/ssh"]), timeout_s=10)
        node.start()
        remote = RemoteNode(node, sshd, laptop)
        try:
            yield remote
        finally:
            remote.end_logins()


def _measure_status(argv: list[str]) -> Sample:
    started_at = time.monotonic()
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, cwd=ROOT, timeout=COMMAND_S, check=False)
    took_s = time.monotonic() - started_at
    if done.returncode != 0 or b"shop/web" not in done.stdout:
        raise MeasureError(
            f"zlayer status exited with {done.returncode}: {(done.stdout + done.stderr).decode()[-800:]}"
        )
    return Sample(took_s, {"requests to the API": _count_requests(done.stderr)})


def _count_requests(verbose_output: bytes) -> int:
    return sum(line.startswith(b"ssh://") for line in verbose_output.splitlines())


class Command:
    """A project, and the command that makes it serve at PORT in the namespaces `space`."""

    def __init__(self, name: str, space: Namespaces, argv: list[str], docker: DockerEngine, project: Path) -> None:
        self.name = name
        self._space = space
        self._docker_space = docker.space  # the command runs beside Docker, as on a laptop
        self._argv = argv
        self._env = {**os.environ, **docker.env}
        self._project = project
        self._changes = 0
        # As much source as a middle-sized app has: the changed layer contains all of it
        shutil.copytree(ROOT / "zlayer", project / "source", ignore=shutil.ignore_patterns("__pycache__", "*.so"))
        (project / "Dockerfile").write_text(DOCKERFILE)

    def measure(self) -> Sample:
        """Change the line, and run the command. Raises MeasureError, also if a request to zlayer fails."""
        sample = self.change()
        if self.name == "zlayer" and (failed := sample.beside["failed requests"]):
            raise MeasureError(f"zlayer: {failed:.0f} requests failed")
        return sample

    def change(self) -> Sample:
        """Change the line, and run the command while a client sends requests. Raises MeasureError."""
        self._changes += 1
        version = f"{self.name} {self._changes}"
        (self._project / "app.py").write_text(APP.format(version=version, port=PORT))
        client = Client(self._space, version.encode())
        with client.running():
            started_at = time.monotonic()
            argv = self._docker_space.enter(self._argv)
            done = subprocess.run(
                argv,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                env=self._env,
                cwd=ROOT,
                timeout=COMMAND_S,
                check=False,
            )
            exit_s = time.monotonic() - started_at
            if done.returncode != 0 or not client.is_live.wait(COMMAND_S):
                raise MeasureError(f"{self.name} exited with {done.returncode}: {done.stderr.decode()[-800:]}")
        beside = {"s until the exit": exit_s, "failed requests": client.failed}
        if count := _count_requests(done.stderr):
            beside["requests to the API"] = count
        return Sample(client.live_at - started_at, beside)


class Client:
    """Sends requests one after another, each on a new connection, and notes the first answer with `version`."""

    def __init__(self, space: Namespaces, version: bytes) -> None:
        self._space = space
        self._version = version
        self._is_over = threading.Event()
        self.is_live = threading.Event()
        self.live_at = 0.0  # monotonic
        self.failed = 0

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Send requests until the end of the context."""
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            thread.join()

    def _run(self) -> None:
        while not self._is_over.wait(PAUSE_S):
            body = self._get()
            self.failed += body is None
            if body is not None and self._version in body and not self.is_live.is_set():
                self.live_at = time.monotonic()
                self.is_live.set()

    def _get(self) -> bytes | None:
        with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
            try:
                connection.sock = self._space.connect("127.0.0.1", PORT)
                connection.request("GET", "/")
                response = connection.getresponse()
                return response.read() if response.status == http.HTTPStatus.OK else None
            except (OSError, http.client.HTTPException):
                return None


def _build_dependencies(docker: DockerEngine, folder: Path) -> None:
    """Build the image `dependencies` of IMAGE_BYTES: busybox, Python, and this checkout's Python packages."""
    folder.mkdir(parents=True)
    for name, layer in (("base", build.base_layer()), ("python", build.python_layer())):
        (folder / f"{name}.tar").write_bytes(gzip.decompress(layer.data))
    left_bytes = IMAGE_BYTES - sum(file.stat().st_size for file in folder.iterdir())
    packages = Path(sysconfig.get_path("purelib"))
    with tarfile.open(folder / "packages.tar", "w") as archive:
        for file in sorted(path for path in packages.rglob("*") if path.is_file() and not path.is_symlink()):
            if file.stat().st_size <= left_bytes:
                archive.add(file, f"opt/packages/{file.relative_to(packages)}")
                left_bytes -= file.stat().st_size
    if left_bytes > IMAGE_BYTES // 100:
        raise MeasureError(f"{packages} is too small for an image of {IMAGE_BYTES // 10**6} MB: make setup-test")
    (folder / "Dockerfile").write_text("FROM scratch\nADD base.tar /\nADD python.tar /\nADD packages.tar /\n")
    docker.run("build", "--provenance=false", "--tag", "dependencies", str(folder), timeout_s=COMMAND_S)
    shutil.rmtree(folder)


class ShipBench:
    """Each case has its own node and Docker Engine."""

    def __init__(self) -> None:
        self._versions: dict[str, str] = {}
        self.cases: tuple[Case, ...] = (
            ShipCase("classic", self._versions),
            ShipCase("containerd", self._versions),
            RemoteShipCase(is_login_kept=False),
            RemoteShipCase(is_login_kept=True),
            RemoteStatusCase(is_login_kept=False),
            RemoteStatusCase(is_login_kept=True),
            RemoteStatusCase(is_login_kept=False, is_forwarded=False),
            RemoteStatusCase(is_login_kept=True, is_forwarded=False),
        )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Add the versions of Docker's programs to the result."""
        del plan  # the cases share nothing
        yield
        notes.versions |= self._versions


BENCH = ShipBench()
