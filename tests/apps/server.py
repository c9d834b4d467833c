"""A machine that looks like a server, and the network of its clients.

The server has only a private address, as in most clouds, and an sshd on port 22. The clients have a public address, and
a name server that leads all names below example.com and example.net to the server. Nothing else is reachable.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from rig.cli.docker_engine import DockerEngine
from rig.images import NOBODY, PORT, start_registry
from rig.instance import PYTHON, Instance
from rig.namespaces import Namespaces, need, unshare
from rig.warm import run_warm

from apps.images.layers import build, unpack
from apps.images.programs import RESTIC

ADDRESS, ROUTER, CLIENT_ADDRESS = "10.0.0.2", "10.0.0.1", "203.0.113.7"
COMMAND_LIMIT_S = 600
CLONE_FS = 0x200
SSHD_CONFIG = "HostKey {folder}/host-key\nPidFile none\nListenAddress {address}\nDenyUsers *\n"


class Server(Instance):
    """A node on ports 80 and 443, which pulls every image from a registry on its loopback address."""

    def __init__(self, restic: str) -> None:
        super().__init__()
        self.port_words = []
        self.storage = self.base / "registry"
        self.backups = self.base / "backups"
        self.project = self.base / "home"  # the operator's home folder, and the current folder of commands
        self.outside = Namespaces()
        self.last_errors = ""  # standard error of the last command of `type`
        self._restic = restic
        self._docker = contextlib.ExitStack()
        self._variables = {"HOME": str(self.project)}  # of commands
        self._name_server: subprocess.Popen[bytes] | None = None
        self._sshd: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> "Server":
        try:
            self._prepare()
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, *error: object) -> None:
        try:
            try:
                self._docker.close()
            finally:
                self.outside.close()
                super().__exit__(*error)
        finally:
            for process in filter(None, (self._name_server, self._sshd)):
                process.wait(timeout=10)

    def _prepare(self) -> None:
        for folder in (self.storage, self.backups, self.project):
            folder.mkdir()
        os.chown(self.base, NOBODY, NOBODY)
        self._registry = start_registry(
            self.storage, self.base / "registry.yml", f"127.0.0.1:{PORT}", self.space.enter([])
        )
        hosts = self.config / "certs.d/_default/hosts.toml"
        hosts.parent.mkdir(parents=True)
        hosts.write_text(f'server = "http://127.0.0.1:{PORT}"\n')
        (self.config / "config.yaml").write_text(f"allow_host_path: [{self.project}]\n")
        self._connect_networks()
        self.inside("mount", "--bind", str(self.restic(self._restic)), need("restic", "restic"))
        keygen = need("ssh-keygen", "openssh-client")
        subprocess.run([keygen, "-q", "-t", "ed25519", "-N", "", "-f", self.base / "host-key"], check=True, timeout=60)
        self.start_sshd("0.0.0.0")
        self.start(warm=False)  # Ctrl-C ends the parent of warm processes, and the node must still be removed

    def start_docker(
        self, store: Literal["classic", "containerd"] = "containerd", *, has_bridge: bool = False
    ) -> DockerEngine:
        """Start the Docker Engine that builds images for `zlayer ship`. Its images outlast `replace_machine`, like
        those of a laptop. Replaces an engine that runs."""
        self._docker.close()
        mirror = {"registry-mirrors": [f"http://127.0.0.1:{PORT}"]}
        # The store of containerd keeps layers compressed; the classic one compresses them again.
        engine = DockerEngine(self.space, store=store, has_bridge=has_bridge, settings=mirror)
        self._variables |= self._docker.enter_context(engine).env
        return engine

    def uninstall(self) -> str:
        """Remove the node. The files of several real images can take minutes."""
        argv = [PYTHON, "-m", "zlayer", "uninstall", "--yes", *self.folders(), "--instance", self.tag]
        done = subprocess.run(self.space.enter(argv), capture_output=True, text=True, timeout=COMMAND_LIMIT_S)
        assert done.returncode == 0, f"uninstall failed: {done.stdout}{done.stderr}"
        return done.stdout

    def replace_machine(self) -> None:
        """Remove the node with its state, settings, keys, images and volumes. The registry and the target stay."""
        self.stop_server()
        self.uninstall()
        assert not self.data.exists()
        (self.config / "config.yaml").unlink(missing_ok=True)

    def _connect_networks(self) -> None:
        (self.base / "resolv.conf").write_text(f"nameserver {ROUTER}\n")
        both = f"mount --bind {self.base}/resolv.conf /etc/resolv.conf"
        server = f"""{both}
            ip address flush dev eth0; ip address add {ADDRESS}/24 dev eth0; ip route add default via {ROUTER}
            ip link set uplink down; ip link set uplink name server; ip link set server netns {self.outside.pid}"""
        clients = f"""{both}
            ip link delete eth0; ip link set server up
            ip address add {ROUTER}/32 dev server; ip address add {CLIENT_ADDRESS}/32 dev server
            ip route add {ADDRESS} dev server src {CLIENT_ADDRESS}"""
        self.inside("sh", "-ec", server)
        subprocess.run(self.outside.enter(["sh", "-ec", clients]), check=True, timeout=60)
        names = [need("dnsmasq", "dnsmasq-base"), "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file="]
        names += ["--no-resolv", "--no-hosts", f"--address=/example.com/example.net/{ADDRESS}", "--local=/#/"]
        self._name_server = subprocess.Popen(self.outside.enter(names), stdin=subprocess.DEVNULL)

    def start_sshd(self, address: str) -> None:
        """Start the machine's sshd on port 22 of the address, in place of one that runs. It admits no user."""
        if self._sshd is not None:
            self._sshd.terminate()
            self._sshd.wait(timeout=30)
        config = self.base / "sshd_config"
        config.write_text(SSHD_CONFIG.format(folder=self.base, address=address))
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
        argv = [need("sshd", "openssh-server"), "-D", "-f", str(config), "-E", str(self.base / "sshd.log")]
        self._sshd = subprocess.Popen(self.space.enter(argv), stdin=subprocess.DEVNULL)
        self.wait(lambda: self.inside("ss", "-Hltn", f"src {address}:22"), "sshd to listen")

    def restic(self, version: str) -> Path:
        """Return the program of one of the versions in RESTIC."""
        folder = self.base / f"restic-{version}"
        if not folder.exists():
            unpack(build(RESTIC[version]), folder)
        return next(folder.glob("usr/**/bin/restic"))

    def type(self, *argv: str, piped: str | None = None) -> str:
        """Run `zlayer` on the server, in the project's folder; return its standard output. It must exit with 0."""
        words = ["--socket", str(self.socket), *argv]
        done = run_warm(
            words,
            folder=self.project,
            timeout_s=COMMAND_LIMIT_S,
            piped=piped,
            inside=self.space.pid,
            env=self._variables,
        )
        self.last_errors = done.stderr
        text = f"zlayer {' '.join(argv)} exited with {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        if done.returncode != 0:
            raise AssertionError(text)
        if argv[0] not in ("exec", "certificate") and argv[:2] != ("backup", "key"):
            print(text)
        return done.stdout

    def type_on_laptop(
        self, *argv: str, folder: Path, env: dict[str, str] | None = None, code: int = 0, is_beside_docker: bool = False
    ) -> str:
        """Run `zlayer` on another machine, and return all its output without line breaks. Docker is in another network,
        as with Docker Desktop. `is_beside_docker`: run in Docker's network instead, as on Linux."""
        variables, space = env or self.laptop_variables("laptop"), self.space if is_beside_docker else self.outside
        done = run_warm(argv, folder=folder, timeout_s=COMMAND_LIMIT_S, inside=space.pid, env=variables)
        text = f"laptop: zlayer {' '.join(argv)} exited with {done.returncode}\n{done.stderr}{done.stdout}"
        assert done.returncode == code, text
        print(text)
        return " ".join((done.stderr + done.stdout).split())

    def open_api(self) -> None:
        """Let other machines reach the API."""
        with (self.config / "config.yaml").open("a") as config:
            config.write(f"api_listen: {ADDRESS}\n")
        os.kill(self.server_pid(), signal.SIGHUP)  # as `systemctl reload` does

    def laptop_variables(self, user: str) -> dict[str, str]:
        """Return the variables of a user on another machine, who builds with the same Docker Engine."""
        home = self.base / user
        home.mkdir(exist_ok=True)
        return {**self._variables, "HOME": str(home), "XDG_CONFIG_HOME": str(home / ".config")}

    @contextlib.contextmanager
    def as_client(self) -> Iterator[None]:
        """Move the calling thread, and the threads and processes that it starts, into the clients' namespaces."""
        libc, folder = ctypes.CDLL(None, use_errno=True), Path.cwd()

        def enter(descriptors: list[int]) -> None:
            unshare(CLONE_FS)  # setns(2) changes the mounts only of a thread that shares no root folder
            for descriptor in descriptors:
                if libc.setns(descriptor, 0) != 0:
                    raise OSError(ctypes.get_errno(), "setns")
                os.close(descriptor)
            os.chdir(folder)

        own, theirs = (
            [os.open(f"/proc/{process}/ns/{kind}", os.O_RDONLY) for kind in ("net", "mnt")]
            for process in ("thread-self", self.outside.pid)
        )
        enter(theirs)
        try:
            yield
        finally:
            enter(own)
