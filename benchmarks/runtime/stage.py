"""The common environment of all three: network and mount namespaces with a zlayer node, a registry and the other
programs."""

import contextlib
import http.client
import json
import os
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import msgspec
from rig.instance import Instance

from benchmarks.children import END_S, end, output_of, tool, wait_until
from benchmarks.containerd import containerd_config
from benchmarks.figures import quartiles
from benchmarks.plan import MeasureError, Notes, Plan
from zlayer.client.api_client import ApiClient

IMAGE = "127.0.0.1:3675/zlayer/web:v1"  # busybox httpd, served by the node's own registry
ANSWER_S = 60.0
CALL_S = 120.0
PORT = 8080


class Stage:
    """Use `opened`, which creates the environment and removes it. All names contain the instance's tag."""

    node: Instance
    client: ApiClient
    folder: Path

    def __init__(self) -> None:
        self.phases: list[dict[str, float]] = []  # phases of zlayer's starts, in seconds since the call
        self._notes = Notes()
        self._turn = 0

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Raises MeasureError if a tool is missing."""
        for program, package in (("podman", "podman"), ("ctr", "containerd"), ("containerd", "containerd")):
            tool(program, package)
        self._notes, self.folder = notes, plan.folder
        notes.versions |= {
            "podman": output_of(["podman", "--version"], timeout_s=CALL_S).split()[-1],
            "containerd": output_of(["containerd", "--version"], timeout_s=CALL_S).split()[2],
            "runc": output_of(["runc", "--version"], timeout_s=CALL_S).split()[2],
            "crun": output_of(["crun", "--version"], timeout_s=CALL_S).split()[2],
        }
        with Instance() as self.node:
            # crun, podman's default, refuses hybrid cgroups whose v2 hierarchy has controllers: hides that hierarchy
            self.inside("sh", "-c", "! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified")
            self.node.start()
            self.client = ApiClient(str(self.node.socket))
            try:
                with self._containerd():
                    self._prepare_podman()
                    yield
            finally:
                self._remove_cgroups()

    # -- used by all contestants -----------------------------------------------------------------------------------

    @property
    def tag(self) -> str:
        """The prefix of all names."""
        return self.node.tag

    def next_name(self) -> str:
        """Return a new name for a container."""
        self._turn += 1
        return f"w{self._turn}"

    def inside(self, *argv: str, env: Mapping[str, str] | None = None, check: bool = True) -> str:
        """Run a command in the namespaces. Its output goes to a file, because its child processes may keep it open."""
        log = self.folder / "inside.log"
        with log.open("wb") as output:
            child = subprocess.Popen(
                self.node.space.enter(argv), stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=_env(env)
            )
            try:
                code = child.wait(CALL_S)
            except subprocess.TimeoutExpired as exc:
                end(child)
                raise MeasureError(f"{' '.join(argv)} did not end in {CALL_S:g} s") from exc
        log_end = log.read_text(errors="replace")
        if check and code != 0:
            raise MeasureError(f"{' '.join(argv)} ended with {code}: {log_end[-800:]}")
        return log_end

    def started_together(self, commands: Sequence[Sequence[str]], env: Mapping[str, str], at_once: int) -> None:
        """Run the commands in the namespaces, `at_once` at a time. Raises MeasureError when one fails."""
        running: list[subprocess.Popen[bytes]] = []
        log = self.folder / "started.log"
        with log.open("wb") as output:
            for argv in commands:
                if len(running) == at_once:
                    _reap(running, log)
                running.append(
                    subprocess.Popen(
                        self.node.space.enter(argv),
                        stdin=subprocess.DEVNULL,
                        stdout=output,
                        stderr=output,
                        env=_env(env),
                    )
                )
            while running:
                _reap(running, log)

    def wait_for_200(self, address: str, port: int = PORT) -> None:
        """Poll until the container answers with 200. Raises MeasureError after ANSWER_S."""
        deadline = time.monotonic() + ANSWER_S
        while self.status(address, port) != http.HTTPStatus.OK:
            if time.monotonic() > deadline:
                raise MeasureError(f"{address} does not answer 200 in {ANSWER_S:g} s")
            time.sleep(0.001)  # polls: a server does not report that it listens

    def status(self, address: str, port: int = PORT) -> int | None:
        """Return the status of a GET on a new connection; None without a response."""
        try:
            with self.node.space.connect(address, port, timeout_s=1.0) as channel:
                channel.sendall(b"GET / HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")
                head = channel.recv(64)
        except OSError:
            return None
        return int(head.split()[1]) if head.startswith(b"HTTP/1.") else None

    def keep_phases(self, case: str) -> None:
        """Add the medians of the phases of zlayer's starts to the result."""
        names = list(dict.fromkeys(name for one in self.phases for name in one))
        spread = {name: quartiles([one[name] * 1e3 for one in self.phases if name in one]) for name in names}
        self._notes.beside[f"phases_ms {case}"] = msgspec.to_builtins(spread)

    # -- peers -----------------------------------------------------------------------------------------------------

    @property
    def podman_env(self) -> dict[str, str]:
        """Separate folders, network and limits."""
        folder = self.folder / "podman"
        return {
            "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
            "CONTAINERS_CONF": str(folder / "containers.conf"),
        }

    def _prepare_podman(self) -> None:
        folder = self.folder / "podman"
        (folder / "net").mkdir(parents=True)
        (folder / "storage.conf").write_text(
            f'[storage]\ndriver = "overlay"\nrunroot = "{folder}/run"\ngraphroot = "{folder}/root"\n'
        )
        (folder / "containers.conf").write_text(
            "[containers]\n"
            # podman's defaults may exceed our hard limits
            'default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]\n'
            'log_driver = "k8s-file"\n'
            '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\nruntime = "crun"\n'
            f'[network]\nnetwork_backend = "cni"\nnetwork_config_dir = "{folder}/net"\ndefault_network = "bench"\n'
            'cni_plugin_dirs = ["/usr/lib/cni"]\n'
        )
        _write_network(folder / "net" / "bench.conflist", f"{self.tag}p", folder / "ipam", "10.88")
        (folder / "policy.json").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
        policy = ["--tls-verify=false", "--signature-policy", str(folder / "policy.json")]
        self.inside("podman", "pull", *policy, IMAGE, env=self.podman_env)

    @property
    def ctr_env(self) -> dict[str, str]:
        """A separate daemon and namespace."""
        return {
            "CONTAINERD_ADDRESS": str(self.folder / "containerd" / "containerd.sock"),
            "CONTAINERD_NAMESPACE": self.tag,
        }

    @contextlib.contextmanager
    def _containerd(self) -> Iterator[None]:
        folder = self.folder / "containerd"
        (folder / "net").mkdir(parents=True)
        (folder / "config.toml").write_text(containerd_config(folder))
        _write_network(folder / "net" / "10-bench.conflist", f"{self.tag}c", folder / "ipam", "10.89")
        self.inside(  # `ctr run --cni` and the shims use fixed paths
            "sh",
            "-ec",
            "mount -t tmpfs none /opt; mkdir -p /opt/cni/bin; mount --bind /usr/lib/cni /opt/cni/bin;"
            f"mkdir -p /etc/cni/net.d; mount --bind {folder}/net /etc/cni/net.d;"
            "mkdir -p /run/containerd; mount -t tmpfs none /run/containerd",
        )
        log = folder / "log"
        with log.open("ab") as output:
            daemon = subprocess.Popen(
                self.node.space.enter(["containerd", "-c", str(folder / "config.toml")]),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            socket = folder / "containerd.sock"
            wait_until(socket.exists, "containerd's socket", log)
            self.inside("ctr", "images", "pull", "--plain-http", IMAGE, env=self.ctr_env)
            yield
        finally:
            end(daemon)

    def _remove_cgroups(self) -> None:
        """Remove the parent control groups that podman and containerd leave behind."""
        deadline = time.monotonic() + END_S
        for parent in sorted(Path("/sys/fs/cgroup").glob(f"*/{self.tag}b")):
            for path in [*sorted((p for p in parent.rglob("*") if p.is_dir()), reverse=True), parent]:
                while True:
                    try:
                        path.rmdir()
                    except OSError as exc:  # processes of this control group are still exiting
                        if time.monotonic() > deadline:
                            raise MeasureError(f"{path} cannot be removed: {exc}") from exc
                        time.sleep(0.05)
                    else:
                        break


def _write_network(path: Path, bridge: str, ipam: Path, prefix: str) -> None:
    """Write a network with a bridge and addresses only: masquerading, port mappings and firewall rules would slow it
    down."""
    plugin = {
        "type": "bridge",
        "bridge": bridge,
        "isGateway": True,
        "ipMasq": False,
        "ipam": {
            "type": "host-local",
            "dataDir": str(ipam),
            "routes": [{"dst": "0.0.0.0/0"}],
            "ranges": [[{"subnet": f"{prefix}.0.0/16", "gateway": f"{prefix}.0.1"}]],
        },
    }
    path.write_text(json.dumps({"cniVersion": "0.4.0", "name": "bench", "plugins": [plugin]}))


def _env(extra: Mapping[str, str] | None) -> dict[str, str]:
    return {**os.environ, **(extra or {})}


def _reap(running: list[subprocess.Popen[bytes]], log: Path) -> None:
    """Wait until one of our child processes exits. While containers start, this process has no others."""
    pid, status = os.wait()
    for child in running:
        if child.pid == pid:
            running.remove(child)
            child.returncode = os.waitstatus_to_exitcode(status)
            if child.returncode != 0:
                raise MeasureError(f"a start ended with {child.returncode}: {log.read_text(errors='replace')[-800:]}")
            return
