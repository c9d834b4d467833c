"""`devctl run FILE`: runs a registry, a node and a deployment until Ctrl-C, and then removes everything.

The registry and the node are children of this process. SIGINT, SIGTERM and SIGHUP (a closed terminal) end the
deployment, the node, the node's files and containers, and the registry, in that order. When this process is killed, the
kernel ends both children; containers and data plane keep running, and the next run removes them first.
"""

import contextlib
import errno
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FrameType

import click

from zlayer.base.privileges import check_privileges
from zlayer.cli.app.deploy import follow_deploy
from zlayer.cli.app.deploy_request import print_mistakes
from zlayer.cli.app.progress import show_progress
from zlayer.cli.devctl.needs import REGISTRY_PORT, needs_of
from zlayer.cli.doctor.listeners import find_listener
from zlayer.cli.exit import print_error
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.reading import read_file
from zlayer.client.api_client import ApiClient
from zlayer.client.deploy import submit
from zlayer.client.watch import NO_TIMEOUT_S, watch_deployment
from zlayer.errors import (
    AlreadyRunningError,
    HostError,
    MissingToolError,
    UnreachableError,
    ZlayerError,
)

NOBODY = 65534
READY_TIMEOUT_S = 60.0
COMMAND_TIMEOUT_S = 120.0
OLD_NODE_EXIT_S = 25  # a node whose parent was killed first finishes requests and closes its store
LOGS = "run-logs"
# Files of a run; other files in the data folder are kept
OWN_FILES = ("node", "registry", "registry.yml", "images", LOGS)
RANGE4, RANGE6 = "10.201.0.0/16", "fd7a:6c61:7968::/48"  # not the defaults, which the machine's own node may use
END_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class _SignalError(BaseException):
    """A signal asked this process to end. A BaseException, so that no `except Exception` catches it."""


@click.command("run")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--data-dir", type=click.Path(path_type=Path, readable=False), default="/var/lib/zlayer-run", show_default=True
)
@click.option(
    "--run-dir", type=click.Path(path_type=Path, readable=False), default="/run/zlayer-run", show_default=True
)
@click.option("--instance", default="zlayer-run", show_default=True, help="Prefix of every name on the machine.")
@click.option("--http-port", type=click.IntRange(1, 65535), default=8080, show_default=True)
@click.option("--https-port", type=click.IntRange(1, 65535), default=8443, show_default=True)
@click.option(
    "--address-range", default=RANGE4, show_default=True, help="IPv4 addresses of its containers and services."
)
@click.option("--ula-prefix", default=RANGE6, show_default=True, help="IPv6 addresses of its containers and services.")
def run_example(
    file: Path,
    data_dir: Path,
    run_dir: Path,
    instance: str,
    http_port: int,
    https_port: int = 8443,
    address_range: str = RANGE4,
    ula_prefix: str = RANGE6,
) -> int:
    """Run a node with FILE deployed, show its status, and remove everything on Ctrl-C.

    Images from examples/images that FILE uses are built from this machine's programs, and served by a registry on
    loopback. Secrets that FILE uses get random values.

    \b
    Examples:
      devctl run examples/simple.yaml
      devctl run examples/full-service.yaml
    """
    check_privileges("devctl run")
    for number in END_SIGNALS:
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup(1) ignores SIGHUP on purpose
            signal.signal(number, _end)  # also SIGINT, which a shell's `&` ignores although Ctrl-C should work
    session = _Session(data_dir, run_dir, instance, (http_port, https_port), (address_range, ula_prefix))
    code = 0
    try:
        try:
            code = _run_until_end(session, file)
        finally:
            _ignore_signals()  # a signal before this call raises _SignalError, which is caught below
    except _SignalError:
        _print_message("ending …")
    finally:
        is_clean = session.end(keep_logs=code != 0)
    return code if is_clean else 1


def _run_until_end(session: "_Session", file: Path) -> int:
    """Run the deployment until it is deleted, and return the exit code. Raises _SignalError at any point."""
    try:
        session.start(file)
        session.show_status()
    except ZlayerError as exc:
        _print_message(exc)
        return 1
    except OSError as exc:
        if exc.errno != errno.EIO:
            raise
        _discard_output()  # the terminal was closed, and writing failed before SIGHUP arrived
    return 0


def _end(number: int, frame: FrameType | None) -> None:
    _ignore_signals()
    if number == signal.SIGHUP:
        _discard_output()
    raise _SignalError


def _ignore_signals() -> None:
    """Ignore further signals: the clean-up has time limits, and a second Ctrl-C would leave it incomplete."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, _discard_output)


def _discard_output(*signal_and_frame: object) -> None:
    """Redirect output to /dev/null: writing to a closed terminal would fail during the clean-up."""
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, 1)
    os.dup2(devnull, 2)


def _print_message(message: str | ZlayerError) -> None:
    """Print a text or an error. If the terminal is closed, discard all further output."""
    try:
        if isinstance(message, ZlayerError):
            print_error(message)
        else:
            click.echo(message, err=True)
    except OSError:
        _discard_output()


class _Session:
    """The processes and files of one run."""

    def __init__(
        self, data_dir: Path, run_dir: Path, instance: str, ports: tuple[int, int], ranges: tuple[str, str]
    ) -> None:
        self._data, self._run, self._instance = data_dir, run_dir, instance
        self._http_port, self._https_port = ports
        self._ranges = ranges
        self._client = ApiClient(str(run_dir / "zlayer.sock"))
        self._registry: subprocess.Popen[bytes] | None = None
        self._node: subprocess.Popen[bytes] | None = None
        self._deployment = ""
        self._logs = data_dir / LOGS
        self._lock: int | None = None

    def start(self, file: Path) -> None:
        """Start the registry, build images, start the node, and deploy the file. Raises ZlayerError."""
        lock = self._lock_data_folder()
        self._remove_earlier_run()
        self._lock = lock
        _require_free_port(REGISTRY_PORT, "end that program: the example files use this port")
        _require_free_port(self._http_port, "end that program, or use another port: devctl run FILE --http-port 8081")
        self._logs.mkdir(parents=True, exist_ok=True)
        self._print_step("starting the registry")
        self._registry = self._start_registry()
        needs = needs_of(file)
        if needs.images:
            self._print_step("building the example images")
            self._build_images(needs.images)
        self._print_step("starting zlayer serve")
        self._node = self._spawn("serve", [*self._zlayer(), "serve", *self._folder_options(), *self._serve_options()])
        self._wait_for_api()
        for name in needs.secrets:
            arguments = ["secret", "set", name, "--random", "--grant", needs.deployment]
            self._run_command("secrets", [*self._zlayer(), *self._socket_option(), *arguments])
        request = Delivery(self._client, read_file(file, self._client)).send()
        with print_mistakes(request):
            accepted = submit(self._client, request)
        self._deployment = accepted.name
        for warning in accepted.warnings:
            click.echo(f"warning: {warning}", err=True)
        follow_deploy(self._client, accepted, timeout_s=READY_TIMEOUT_S)

    def show_status(self) -> None:
        """Show the deployment's state until it is deleted. Raises HostError when the node exits."""
        program = shutil.which("zlayer") or str(Path(sys.executable).with_name("zlayer"))
        click.echo("Ctrl-C ends the run and removes everything.", err=True)
        click.echo(f"The node's log: {self._logs / 'serve.log'}", err=True)
        click.echo("In another terminal:", err=True)
        click.echo(f"  export ZLAYER_SOCKET={self._run / 'zlayer.sock'}\n  {program} status\n", err=True)
        with show_progress() as progress, contextlib.suppress(UnreachableError):
            for state in watch_deployment(
                self._client, self._deployment, timeout_s=NO_TIMEOUT_S, timeout_message="the run did not end"
            ):
                progress.show(state)
                if self._node is None or self._node.poll() is not None:
                    break
        if self._node is None or self._node.poll() is not None:
            raise HostError("zlayer serve exited", where=str(self._logs / "serve.log"))
        click.echo(f"{self._deployment} was deleted", err=True)
        self._deployment = ""

    def end(self, *, keep_logs: bool) -> bool:
        """End and remove everything that `start` created, and return whether that worked. A failed step is reported,
        and the next ones are still tried."""
        if self._lock is None:
            return True  # `start` did not get the lock: all files belong to another run
        if self._node is not None and self._node.poll() is None:
            if self._deployment:
                argv = [*self._zlayer(), *self._socket_option(), "down", self._deployment, "--timeout", "60s"]
                try:
                    self._run_command("down", argv)
                except HostError as exc:  # `uninstall` below removes the deployment without a drain
                    _print_message(f"{self._deployment} could not be deleted: {exc}")
            self._terminate(self._node)
        problem = None
        try:
            if self._node is not None:
                self._uninstall()
        except HostError as exc:
            problem = exc
        if self._registry is not None:
            self._terminate(self._registry)
        try:
            if problem is None:
                self._remove_files(keep=LOGS if keep_logs else "")
        except HostError as exc:
            problem = exc
        if problem is not None:
            _print_message(problem)
            _print_message("not everything was removed: the next run will do that first")
            return False
        with contextlib.suppress(OSError):  # the folder is not empty: it has files of other programs
            self._data.rmdir()
        _print_message(f"everything is removed{f' except the logs in {self._logs}' if keep_logs else ''}")
        return True

    # -- parts -----------------------------------------------------------------------------------------------------

    def _lock_data_folder(self) -> int:
        """Lock the data folder until this process exits. Raises AlreadyRunningError."""
        self._data.mkdir(parents=True, exist_ok=True)
        lock = os.open(self._data, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as exc:
            raise AlreadyRunningError(
                "another run uses this folder",
                where=str(self._data),
                fix="end it by Ctrl-C in its terminal, or give this one its own --data-dir, --run-dir, --instance and "
                "--http-port",
            ) from exc
        return lock

    def _remove_earlier_run(self) -> None:
        """Remove the containers and files of a run that was killed. Raises HostError."""
        if self._run.exists():
            self._print_step("removing what an earlier run left")
            lock = self._run / "serve.lock"
            if lock.exists():
                flock = subprocess.run(["flock", "--wait", str(OLD_NODE_EXIT_S), str(lock), "true"], check=False)
                if flock.returncode != 0:
                    pid = lock.read_text().strip()
                    raise HostError("an earlier run's node does not exit", where=f"pid {pid}", fix=f"kill -9 {pid}")
            self._uninstall()
        self._remove_files()

    def _uninstall(self) -> None:
        arguments = ["uninstall", "--yes", *self._folder_options(), "--instance", self._instance]
        self._run_command("uninstall", [*self._zlayer(), *arguments])

    def _remove_files(self, keep: str = "") -> None:
        """Remove this run's files from the data folder, except `keep`. Raises HostError."""
        try:
            for path in (self._data / name for name in OWN_FILES if name != keep):
                if path.is_dir():
                    shutil.rmtree(path)
                else:
                    path.unlink(missing_ok=True)
        except OSError as exc:
            raise HostError(
                "cannot remove a run's files", where=str(exc.filename or self._data), why=exc.strerror or str(exc)
            ) from exc

    def _start_registry(self) -> subprocess.Popen[bytes]:
        program = shutil.which("docker-registry")
        if program is None:
            raise MissingToolError("docker-registry is not installed", fix="apt-get install docker-registry")
        storage = self._data / "registry"
        storage.mkdir(parents=True, exist_ok=True)
        os.chown(storage, NOBODY, NOBODY)
        for folder in (self._data, *storage.parents[:1]):
            folder.chmod(0o711)
        config = self._data / "registry.yml"
        config.write_text(
            "version: 0.1\n"
            "storage: {cache: {blobdescriptor: inmemory}, filesystem: {rootdirectory: " + str(storage) + "}}\n"
            f"http: {{addr: '127.0.0.1:{REGISTRY_PORT}', secret: loopback}}\n"
        )
        config.chmod(0o644)
        drop = (f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
        return self._spawn("registry", [program, "serve", str(config)], *drop)

    def _build_images(self, names: Sequence[str]) -> None:
        builder = Path(__file__).parents[3] / "examples" / "images" / "build.py"
        if not builder.is_file():
            raise MissingToolError("examples/images/build.py is not there", fix="run this from a checkout: make run")
        out = self._data / "images"
        argv = [sys.executable, str(builder), "--out", str(out), "--push", f"127.0.0.1:{REGISTRY_PORT}"]
        try:
            self._run_command("images", [*argv, *names])
        except HostError as exc:
            if self._registry is None or self._registry.poll() is None:
                raise
            log = self._logs / "registry.log"
            raise HostError(
                "docker-registry exited",
                where=str(log),
                why=_last_lines(log),
                fix=f"let user {NOBODY} enter every folder above {self._data}, or use another --data-dir",
            ) from exc

    def _wait_for_api(self) -> None:
        deadline = time.monotonic() + READY_TIMEOUT_S
        while True:
            try:
                self._client.raw("GET", "/readyz", timeout_s=5.0)
            except ZlayerError as exc:
                has_exited = self._node is None or self._node.poll() is not None
                if has_exited or time.monotonic() > deadline:
                    log = self._logs / "serve.log"
                    raise HostError("zlayer serve does not start", where=str(log), why=_last_lines(log)) from exc
                time.sleep(0.05)  # polled: the node's socket does not exist yet
            else:
                return

    def _zlayer(self) -> list[str]:
        return [sys.executable, "-m", "zlayer"]

    def _socket_option(self) -> list[str]:
        return ["--socket", str(self._run / "zlayer.sock")]

    def _folder_options(self) -> list[str]:
        return ["--data-dir", str(self._data / "node"), "--run-dir", str(self._run)]

    def _serve_options(self) -> list[str]:
        ports = ["--http-port", str(self._http_port), "--https-port", str(self._https_port)]
        ranges = ["--address-range", self._ranges[0], "--service-range", "", "--ula-prefix", self._ranges[1]]
        # This node reads /etc/zlayer, too, where the machine's own node may have set these ports.
        no_ports = ["--api-listen", "", "--metrics-listen", "", "--peer-listen", ""]
        return ["--instance", self._instance, *ports, *ranges, *no_ports, "--log-format", "json"]

    def _print_step(self, text: str) -> None:
        click.echo(f"==> {text}", err=True)

    @contextlib.contextmanager
    def _open_log(self, name: str) -> Iterator[int]:
        self._logs.mkdir(parents=True, exist_ok=True)
        with (self._logs / f"{name}.log").open("ab") as file:
            yield file.fileno()

    def _spawn(self, name: str, argv: list[str], *privileges: str) -> subprocess.Popen[bytes]:
        """Start a child in its own session, so that Ctrl-C reaches only this process. The kernel ends it with this
        process."""
        command = ["setpriv", "--pdeathsig", "TERM", *privileges, "--", *argv]
        with self._open_log(name) as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)

    def _run_command(self, name: str, argv: list[str]) -> None:
        """Run a command. Raises HostError with its last output when it fails."""
        path = self._logs / f"{name}.log"
        try:
            with self._open_log(name) as log:
                child = subprocess.run(
                    argv,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    check=False,
                    timeout=COMMAND_TIMEOUT_S,
                    start_new_session=True,  # so that Ctrl-C reaches only this process
                )
        except subprocess.TimeoutExpired as exc:
            raise HostError(
                f"{name} did not finish within {COMMAND_TIMEOUT_S:g} s", where=str(path), why=_last_lines(path)
            ) from exc
        if child.returncode != 0:
            raise HostError(f"{name} failed with code {child.returncode}", where=str(path), why=_last_lines(path))

    def _terminate(self, child: subprocess.Popen[bytes]) -> None:
        child.terminate()
        try:
            child.wait(timeout=15)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


def _require_free_port(port: int, fix: str) -> None:
    holder = find_listener(port)
    if holder is not None:
        raise HostError(f"port {port} is in use", where=holder, fix=fix)


def _last_lines(path: Path) -> str:
    return path.read_text(errors="replace")[-1500:].strip() if path.exists() else ""
