"""A node and a Docker Engine whose builds get base images and packages, for apps without a Dockerfile."""

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from apps.images.bases import write_base

from rig.cli import package_proxy
from rig.cli.builder_node import set_memory, usual_weight
from rig.cli.docker_engine import DockerEngine
from rig.images import start_registry
from rig.instance import Instance
from rig.namespaces import need
from rig.warm import run_warm

ADDRESS = "192.0.2.2"  # of the node, in its namespace
HUB = "127.0.0.1:5000"  # answers for Docker Hub
_CHROMIUM = (
    "--headless --no-sandbox --disable-gpu --disable-quic --disable-background-networking --no-proxy-server "
    "--disable-dev-shm-usage --ignore-certificate-errors --virtual-time-budget=5000 --dump-dom"
)


class AppServer:
    """The node serves ports 80 and 443."""

    def __init__(self, node: Instance, docker: DockerEngine) -> None:
        self.node, self.docker = node, docker

    def add_images(self, *names: str, has_compilers: bool = False) -> None:
        """Make stand-ins for these official images available."""
        for name in names:
            write_base(self.node.base / "hub", name, has_compilers=has_compilers)

    def type(self, folder: Path, *words: str, code: int | None = 0, piped: str | None = None) -> str:
        """Run `zlayer` in the folder, and return all its output. `code` None: it may succeed or fail."""
        argv, pid = ["--socket", str(self.node.socket), *words], self.node.space.pid
        done = run_warm(argv, folder=folder, timeout_s=900, piped=piped, inside=pid, env=self.docker.env)
        print(output := done.stderr + done.stdout)
        assert done.returncode in ((0, 1) if code is None else (code,)), output
        return str(output)

    def type_at_terminal(self, folder: Path, *words: str, answers: str, code: int = 0) -> str:
        """Like `type`, with a terminal as standard input, at which the answers are typed in advance."""
        keyboard, terminal = os.openpty()
        try:
            os.write(keyboard, answers.encode())
            command = ["env", "-C", str(folder), sys.executable, "-m", "zlayer", "--socket", str(self.node.socket)]
            argv = self.node.space.enter([*command, *words])
            done = subprocess.run(
                argv, stdin=terminal, capture_output=True, text=True, timeout=900, env=self.docker.env
            )
        finally:
            os.close(keyboard)
            os.close(terminal)
        print(output := done.stderr + done.stdout)
        assert done.returncode == code, output
        return output

    def curl(self, url: str, *options: str) -> str:
        """Return the body of a successful response. Every host leads to the node."""
        return self.node.inside("curl", "-fsSk", "--connect-to", f"::{ADDRESS}:", *options, url)

    def render(self, url: str) -> str:
        """Return the page as Chromium shows it after its scripts have run. Every host leads to the node."""
        need("chromium", "chromium")
        with tempfile.TemporaryDirectory(prefix="zlayer-chromium-", dir="/var/tmp") as profile:
            options = [f"--user-data-dir={profile}", f"--host-resolver-rules=MAP * {ADDRESS}", *_CHROMIUM.split()]
            argv = self.node.space.enter(["chromium", *options, url])
            return subprocess.run(argv, capture_output=True, text=True, timeout=120, check=True).stdout


@contextlib.contextmanager
def serving_hub(storage: Path, enter: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Run a registry at HUB of a namespace."""
    storage.mkdir(exist_ok=True)
    with start_registry(storage, storage.with_suffix(".yml"), HUB, enter) as registry:
        try:
            yield registry
        finally:
            registry.kill()


@contextlib.contextmanager
def app_server(memory_mib: tuple[int, int] | None = None, preparation: str = "") -> Iterator[AppServer]:
    """Yield the running server. `memory_mib`: the total and the available memory that the node sees.
    `preparation`: see `Instance`."""
    with (
        Instance() as node,
        serving_hub(node.base / "hub", node.space.enter([])),
        package_proxy.package_proxy(node.space),
        DockerEngine(node.space, store="containerd", settings={"registry-mirrors": [f"http://{HUB}"]}) as docker,
        usual_weight(node.tag),
    ):
        package_proxy.use_proxy(docker, ADDRESS)
        hosts, registries = node.config / "certs.d/docker.io/hosts.toml", node.base / "registries.conf"
        hosts.parent.mkdir(parents=True)
        hosts.write_text(f'server = "http://{HUB}"\n')
        registries.write_text(f'[[registry]]\nprefix = "docker.io"\nlocation = "{HUB}"\ninsecure = true\n')
        node.inside("mount", "--bind", str(registries), "/etc/containers/registries.conf")
        proxy = f"http://127.0.0.1:{package_proxy.PORT}"
        node.preparation = (
            f"import os; os.environ.update(http_proxy={proxy!r}, https_proxy={proxy!r}, no_proxy='127.0.0.1')\n"
            + preparation
        )
        node.port_words, server = [], AppServer(node, docker)
        if memory_mib:
            set_memory(node, *memory_mib)
        node.start(warm=False)
        yield server
