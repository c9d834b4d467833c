"""A complete zlayer node in its own namespaces: `zlayer serve`, data plane, containers and a registry, all real."""

import base64
import contextlib
import http.client
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any, NamedTuple

from rig import janitor
from rig.images import NOBODY, PORT, registry_storage, start_registry
from rig.namespaces import Namespaces
from rig.node.cgroups import cgroups_of
from rig.waiting import DEADLINE_S, choose_pause_s
from rig.warm import WarmProcess, can_be_warm, run_warm
from zlayer.client.api_client import ApiClient
from zlayer.errors import ZlayerError

ROOT = Path(__file__).parents[2]
PYTHON = sys.executable
POLL_S = 0.05


class Answer(NamedTuple):
    """An HTTP response."""

    status: int
    headers: dict[str, str]  # names in lower case
    body: bytes


class Instance:
    """One node. Use as a context manager, which removes everything the node created, also after a failure."""

    def __init__(self) -> None:
        self.tag = f"zt{secrets.token_hex(3)}"
        self._own_space = self.space = Namespaces()
        self.base = Path(tempfile.mkdtemp(prefix=f"{self.tag}-", dir="/var/tmp"))
        self._names = self.tag, str(self.base)
        janitor.register("instance", *self._names)
        self.base.chmod(0o755)
        self.run = Path("/run") / self.tag
        self.data = self.base / "data"
        self.config = self.base / "config"
        self.config.mkdir()
        self.socket = self.run / "zlayer.sock"
        self.log = self.base / "serve.log"
        self.server: subprocess.Popen[bytes] | WarmProcess | None = None
        self._registry: subprocess.Popen[bytes] | None = None
        self.extra: list[str] = []
        self.uninstall_words: list[str] = []
        self.port_words = ["--http-port", "8080"]
        self.name = "node-1"
        self.preparation = ""  # Python statements that `serve` runs first, for example to shorten times
        self.program = ROOT  # the folder of the `zlayer` package that `serve` runs

    def __enter__(self) -> "Instance":
        try:
            storage = registry_storage()
            os.chown(self.base, NOBODY, NOBODY)
            address = f"127.0.0.1:{PORT}"
            self._registry = start_registry(storage, self.base / "registry.yml", address, self.space.enter([]))
        except BaseException:
            self._remove_remains()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        if error[0] is not None:
            with contextlib.suppress(BrokenPipeError):
                print(f"--- {self.log}\n{self.log_end(8000)}")
        try:
            self.stop_server()
            self.uninstall()
        finally:
            self._remove_remains()

    def _remove_remains(self) -> None:
        """Remove what is left if `uninstall` has failed or was interrupted. Containers have their own namespaces, so
        closing the instance's namespaces does not end them. A further Ctrl-C takes effect afterwards."""
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            self._own_space.close()
            remove_instance_remains(self.tag, self.base)
            janitor.unregister("instance", *self._names)
            if self._registry is not None:
                self._registry.wait(timeout=10)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)

    # -- the node --------------------------------------------------------------------------------------------------

    def start(self, *, ready: bool = True, warm: bool = True) -> None:
        """Start `zlayer serve`; with `ready`, wait until it is ready. Without `warm`, a new interpreter imports
        everything."""
        argv = ["serve", *self.folders(), "--config-dir", str(self.config)]
        argv += [
            "--instance",
            self.tag,
            "--node",
            self.name,
            *self.port_words,
            "--log-format",
            "text",
            *self.extra,
        ]
        if self.preparation:
            argv = ["-c", f"{self.preparation}\nfrom zlayer.cli.start import main\nmain()", *argv]
        with self.log.open("ab") as log:
            self.server = self._in_space(argv, log, warm=warm)
        if ready:
            self.wait(self._is_ready, "the node to be ready")

    def _in_space(self, argv: list[str], output: IO[bytes], *, warm: bool) -> subprocess.Popen[bytes] | WarmProcess:
        if warm and self.program == ROOT and can_be_warm():
            return WarmProcess(argv, inside=self.space.pid, output=output)
        return subprocess.Popen(
            self.space.enter([PYTHON, *([] if argv[0] == "-c" else ["-m", "zlayer"]), *argv]),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(self.program)},
        )

    def run_serve(self, *more: str) -> subprocess.CompletedProcess[str]:
        """Run `zlayer serve` that is expected to exit, and return its output."""
        argv = ["serve", *self.folders(), "--instance", self.tag, "--node", "node-1"]
        argv += ["--config-dir", str(self.config), "--http-port", "8080", "--log-format", "text", *more]
        if can_be_warm():
            return run_warm(argv, folder=ROOT, timeout_s=60, inside=self.space.pid)
        cold = self.space.enter([PYTHON, "-m", "zlayer", *argv])
        return subprocess.run(cold, capture_output=True, text=True, timeout=60, cwd=ROOT)

    def run_on_machine(self, *argv: str, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a command that needs this node's folders, as an operator types it on the machine."""
        words = [*argv, *self.folders(), "--instance", self.tag]
        if can_be_warm():
            return run_warm(words, folder=ROOT, timeout_s=timeout_s, inside=self.space.pid)
        cold = self.space.enter([PYTHON, "-m", "zlayer", *words])
        return subprocess.run(cold, capture_output=True, text=True, timeout=timeout_s, cwd=ROOT)

    def server_pid(self) -> int:
        """Return the pid of the control process from its lock file."""
        return int((self.run / "serve.lock").read_text())

    def dataplane_pid(self, role: str) -> int:
        """Return the pid of the data plane's `worker` or `keeper`."""
        for pid in self.space.processes():
            with contextlib.suppress(OSError):  # the process has exited
                program, *words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                if program.endswith("zlayer-dataplane") and words[:1] == [role]:
                    return pid
        raise AssertionError(f"no {role} runs")

    def join(self, other: "Instance") -> None:
        """Use the network and mounts of another instance: two instances on one machine."""
        self.space = other.space

    def prioritize(self) -> None:
        """Give the control process the highest CPU priority."""
        assert self.server is not None
        os.setpriority(os.PRIO_PROCESS, self.server.pid, -19)
        group = Path(f"/proc/{self.server.pid}/autogroup")  # groups processes by session; not in every kernel
        if group.exists():
            group.write_text("-19")

    def kill_server(self) -> None:
        """Send SIGKILL to the control process alone."""
        assert self.server is not None
        self.server.kill()
        self.server.wait()
        self.server = None

    def stop_server(self) -> None:
        """Send SIGTERM to the control process and wait until it has exited."""
        if self.server is not None:
            self.server.terminate()
            try:
                self.server.wait(timeout=60)
            except subprocess.TimeoutExpired:
                self.server.send_signal(signal.SIGKILL)
                self.server.wait()
            self.server = None

    def uninstall(self) -> str:
        """Run `zlayer uninstall`, which removes everything that the instance created; return its output."""
        argv = ["uninstall", "--yes", *self.folders(), "--instance", self.tag, *self.uninstall_words]
        with tempfile.TemporaryFile() as output:
            status = self._in_space(argv, output, warm=True).wait(timeout=120)
            output.seek(0)
            text = output.read().decode()
            assert status == 0, f"uninstall failed: {text}"
            return text

    # -- command line and API --------------------------------------------------------------------------------------

    def command(self) -> list[str]:
        """Return the start of a command line for this node."""
        return [PYTHON, "-m", "zlayer", "--socket", str(self.socket)]

    def zlayer(
        self, *argv: str, timeout_s: float = 120, check: bool = True, piped: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run the command line against this node, with `piped` as its standard input."""
        words = ["--socket", str(self.socket), *argv]
        inside = self.space.pid if argv[:1] == ("ship",) else None  # ship requests the URL of the node
        if can_be_warm():
            done = run_warm(words, folder=ROOT, timeout_s=timeout_s, piped=piped, inside=inside)
        else:
            cold = [*(self.space.enter([]) if inside else []), PYTHON, "-m", "zlayer", *words]
            done = subprocess.run(cold, capture_output=True, text=True, timeout=timeout_s, cwd=ROOT, input=piped)
        if check:
            assert done.returncode == 0, f"zlayer {' '.join(argv)} → {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def add_target(self, *words: str, timeout_s: float = 120, piped: str | None = None) -> str:
        """Add a backup target, and fetch the recovery key, so that backups count as good. Return the output."""
        added = self.zlayer("backup", "target", "add", *words, timeout_s=timeout_s, piped=piped)
        self.zlayer("backup", "key")
        return added.stdout

    def spawn(self, *argv: str, stderr: int = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
        """Run the command line in the background and discard its output; `stderr=subprocess.PIPE` keeps the errors."""
        return subprocess.Popen(
            [*self.command(), *argv],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=stderr,
            cwd=ROOT,
        )

    def simulate_reboot(self, *, keeps: Path | None = None) -> None:
        """Leave what a power cut leaves: no processes, links, namespaces and mounts, and a different boot id. `keeps`:
        a mount that stays."""
        assert self.server is None
        _kill_all(self.tag, lambda: {*self.space.processes(), *self.container_pids()} - self._registry_pids())
        script = (
            f"grep -o '[^ ]*{self.tag}[^ ]*' /proc/self/mountinfo | grep ^/ | grep -vx '{keeps}' | sort -r |"
            " xargs -r -n1 umount -l 2>/dev/null;"
            "ip -o link | grep -o 'zlv[0-9a-f]*' | sort -u | xargs -r -n1 ip link del;"
            "nft flush ruleset; ip route flush table local proto 99; true"
        )
        self.inside("sh", "-c", script)
        for path in self.run.iterdir():
            if path.name != "boot_id":
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        (self.run / "boot_id").write_text("00000000-0000-0000-0000-000000000000\n")
        _remove_cgroups(self.tag)

    def container_pids(self) -> set[int]:
        """Return the processes in containers: these have other namespaces, but belong to the instance's control
        groups."""
        return _list_container_pids(self.tag)

    def _registry_pids(self) -> set[int]:
        assert self._registry is not None
        return {self._registry.pid}

    def deploy(self, text: str, *, check: bool = True, timeout: str = "2m") -> subprocess.CompletedProcess[str]:
        """Deploy the text of a deployment file."""
        return self.zlayer("deploy", str(self.spec_file(text)), "--timeout", timeout, timeout_s=150, check=check)

    def spec_file(self, text: str) -> Path:
        """Write the text to a file."""
        path = self.base / "spec.yaml"
        path.write_text(text)
        return path

    def json(self, *argv: str) -> Any:
        """Return the decoded output of a command with `-o json`."""
        return json.loads(self.zlayer(*argv, "-o", "json").stdout)

    def replicas(self, service: str) -> list[dict[str, Any]]:
        """Return the replicas of DEPLOYMENT/SERVICE."""
        found: list[dict[str, Any]] = self.json("get", "replicas", service)["instances"]
        return found

    # -- requests through the proxy --------------------------------------------------------------------------------

    def get(
        self, path: str = "/", *, port: int = 8080, host: str = "localhost", address: str = "127.0.0.1"
    ) -> tuple[int, bytes]:
        """Send a GET on a new connection; return status and body."""
        connection = http.client.HTTPConnection(host, port, timeout=5)
        connection.sock = self.space.connect(address, port)
        try:
            connection.request("GET", path, headers={"Host": host})
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()

    def ask(
        self,
        path: str = "/",
        *,
        method: str = "GET",
        host: str = "localhost",
        address: str = "127.0.0.1",
        port: int = 8080,
        timeout_s: float = 30,
        login: str = "",
        source: str = "",
    ) -> Answer:
        """Send one request on a new connection. `login`: user:password. `source`: the client's address."""
        connection = http.client.HTTPConnection(host, port)
        connection.sock = self.space.connect(address, port, timeout_s=timeout_s, source=source)
        fields = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
        return _answer(connection, method, path, {"Host": host, **fields})

    def api(self, method: str, path: str, body: str = "") -> Answer:
        """Send one request to the API on the unix socket."""
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.sock.settimeout(20)
        try:
            connection.sock.connect(str(self.socket))
        except OSError:
            connection.close()
            raise
        return _answer(connection, method, path, {"Content-Type": "application/json"}, body)

    def metric(self, name: str) -> float:
        """Return the sum of a metric's samples over all labels."""
        lines = self.api("GET", "/metrics").body.decode().splitlines()
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.split("{")[0].split(" ")[0] == name)

    def try_get(self, path: str) -> int | None:
        """Return the status of a GET; None when the connection ended without a response."""
        try:
            return self.get(path)[0]
        except (OSError, http.client.HTTPException):
            return None

    # -- inspecting ------------------------------------------------------------------------------------------------

    def inside(self, *argv: str) -> str:
        """Run a tool in the namespaces and return its output."""
        return subprocess.run(self.space.enter(argv), capture_output=True, text=True, check=True, timeout=60).stdout

    def wait(self, condition: Callable[[], Any], what: str, timeout_s: float = 0.0) -> Any:
        """Poll until the condition is true; return its value. `timeout_s`: how long a slow step may take on an idle
        machine. Three times as much replaces the usual deadline, if that is longer."""
        begun, limit_s = time.monotonic(), max(DEADLINE_S, 3 * timeout_s)
        while True:
            found = condition()
            if found:
                return found
            assert time.monotonic() < begun + limit_s, f"waited {limit_s:g} s for {what}\n{self.log_end()}"
            time.sleep(choose_pause_s(begun, POLL_S))

    def api_checks(self) -> dict[str, str]:
        """Return the checks that the node reports; nothing while it does not answer."""
        try:
            found: dict[str, str] = json.loads(ApiClient(str(self.socket)).raw("GET", "/api/v1/node"))["checks"]
        except ZlayerError:
            return {}
        return found

    def log_end(self, size: int = 3000) -> str:
        """Return the end of the node's log."""
        return self.log.read_text(errors="replace")[-size:] if self.log.exists() else ""

    def _is_ready(self) -> bool:
        assert self.server is None or self.server.poll() is None, f"serve exited\n{self.log_end()}"
        try:
            return bool(json.loads(ApiClient(str(self.socket)).raw("GET", "/api/v1/node"))["is_ready"])
        except ZlayerError:
            return False

    def folders(self) -> list[str]:
        """Return the options with this instance's folders."""
        return ["--data-dir", str(self.data), "--run-dir", str(self.run)]


def _answer(
    connection: http.client.HTTPConnection, method: str, path: str, headers: dict[str, str], body: str = ""
) -> Answer:
    try:
        connection.request(method, path, body=body or None, headers=headers)
        answer = connection.getresponse()
        named = {name.lower(): value for name, value in answer.getheaders()}
        return Answer(answer.status, named, answer.read())
    finally:
        connection.close()


def remove_instance_remains(tag: str, base: Path) -> None:
    """Kill an instance's containers, and remove its control groups and folders. Its node must have exited."""
    _kill_all(tag, lambda: _list_container_pids(tag))
    with contextlib.suppress(OSError):  # the error of `uninstall` is the one to report
        _remove_cgroups(tag)
    shutil.rmtree(base, ignore_errors=True)
    shutil.rmtree(Path("/run") / tag, ignore_errors=True)


def _kill_all(tag: str, list_pids: Callable[[], set[int]]) -> None:
    for folder in cgroups_of(tag):
        for state in folder.rglob("zl-*/freezer.state"):  # on cgroup v1, a signal does not kill a frozen process
            state.write_text("THAWED")
    for _ in range(50):
        left = list_pids()
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if not left:
            break
        time.sleep(0.05)


def _remove_cgroups(tag: str) -> None:
    for folder in cgroups_of(tag):
        for inner in sorted(folder.rglob("*"), reverse=True):
            if inner.is_dir():
                inner.rmdir()
        folder.rmdir()


def _list_container_pids(tag: str) -> set[int]:
    found: set[int] = set()
    for group in [group for folder in cgroups_of(tag) for group, _, _ in os.walk(folder)]:
        with contextlib.suppress(OSError):  # the group was removed meanwhile
            found.update(map(int, Path(group, "cgroup.procs").read_text().split()))
    return found
