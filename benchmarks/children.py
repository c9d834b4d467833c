"""Child processes of a benchmark: pinned to a CPU, ended by pid; their CPU time and memory are read from /proc."""

import contextlib
import os
import resource
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from benchmarks.plan import ROOT, SCRATCH, MeasureError

START_S = 15.0
END_S = 10.0
PROXY_CPU = 1  # the measured proxy has one CPU, all other programs of a proxy benchmark use the other
LOAD_CPU = 0


def tool(name: str, package: str) -> str:
    """Return the path of a program, given by name or as a path into build. Raises MeasureError with the install
    command."""
    path = shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if path is None and "/" in name:
        raise MeasureError(f"{name} is not there: packaging/debian13.sh nginx haproxy")
    if path is None:
        raise MeasureError(f"{name} is not installed: apt-get install -y --no-install-recommends {package}")
    return path


def load_tools(target: str = "all") -> None:
    """Build the load generators. Raises MeasureError with the compiler's output."""
    done = subprocess.run(
        ["make", "-s", "-C", str(ROOT / "benchmarks" / "load"), target],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    if done.returncode != 0:
        raise MeasureError(f"benchmarks/load cannot be built: {done.stderr.strip()[-1000:]}")


def load_tool(name: str) -> str:
    """Return the path of a load generator that `load_tools` built: origin, open_loop or tunnels."""
    return str(SCRATCH / name)


@contextlib.contextmanager
def child(
    argv: Sequence[str], log: Path, *, cpu: int | None = None, env: dict[str, str] | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process in its own process group, on one CPU if given; end the group with SIGTERM, then SIGKILL.

    It stays in our session: between sessions, the kernel divides a CPU equally, regardless of the processes' scheduling
    policy (sched(7), autogroup).
    """
    pinned = ["taskset", "-c", str(cpu), *argv] if cpu is not None else list(argv)
    with log.open("ab") as output:
        process = subprocess.Popen(
            pinned, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0, env=env
        )
    try:
        yield process
    finally:
        end(process)


def end(process: "subprocess.Popen[bytes] | subprocess.Popen[str]") -> None:
    """Send SIGTERM to the process, and SIGKILL to its group if it does not exit in time."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(END_S)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(END_S)


def output_of(argv: Sequence[str], *, timeout_s: float, env: dict[str, str] | None = None) -> str:
    """Return the output of a short command. Raises MeasureError when it fails or times out."""
    try:
        done = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s, check=False, env=env
        )
    except subprocess.TimeoutExpired as exc:
        raise MeasureError(f"{argv[0]} did not end in {timeout_s:g} s: {' '.join(argv)}") from exc
    if done.returncode != 0:
        words = (done.stderr or done.stdout).strip()[-1500:]
        raise MeasureError(f"{' '.join(argv)} ended with {done.returncode}: {words}")
    return done.stdout


def wait_until(condition: Callable[[], bool], what: str, log: Path | None = None, timeout_s: float = START_S) -> None:
    """Poll until the condition holds. Raises MeasureError with the end of the log."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            log_end = log.read_text(errors="replace")[-800:] if log is not None and log.exists() else ""
            raise MeasureError(f"waited {timeout_s:g} s for {what}: {log_end}")
        time.sleep(0.02)


def listens(port: int, host: str = "127.0.0.1") -> bool:
    """Return whether the port accepts connections."""
    try:
        socket.create_connection((host, port), timeout=1.0).close()
    except OSError:
        return False
    return True


_given_ports: set[int] = set()


def free_port() -> int:
    """Return an unused loopback port, and never the same one twice: a caller may not have bound the last one yet."""
    while True:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port: int = probe.getsockname()[1]
        if port not in _given_ports:
            _given_ports.add(port)
            return port


def raise_descriptors(connections: int) -> None:
    """Raise the descriptor limit for two descriptors per connection, for this process and its children. Raises
    MeasureError."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    if hard < 2 * connections + 100:
        raise MeasureError(
            f"{connections} connections need more descriptors than {hard}: raise the hard limit (ulimit -Hn)"
        )


# -- /proc -----------------------------------------------------------------------------------------------------------


def tree_of(pids: Iterable[int]) -> set[int]:
    """Return these processes and all their descendants that still run."""
    found: set[int] = set()
    todo = list(pids)
    while todo:
        pid = todo.pop()
        if pid in found:
            continue
        with contextlib.suppress(OSError):
            for path in Path(f"/proc/{pid}/task").glob("*/children"):
                todo += [int(word) for word in path.read_text().split()]
            found.add(pid)
    return found


def cpu_s(pids: Iterable[int]) -> float:
    """Return the CPU time of all living threads of these processes and their descendants (proc(5), schedstat)."""
    total_ns = 0
    for pid in tree_of(pids):
        for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
            with contextlib.suppress(OSError):
                total_ns += int(path.read_text().split()[0])
    return total_ns / 1e9


def own_cpu_s(pid: int) -> float:
    """Return the CPU time of one process, without its child processes."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def pss_bytes(pids: Iterable[int]) -> int:
    """Return the proportional set size of these processes and their descendants."""
    return sum(map(own_pss_bytes, tree_of(pids)))


def own_pss_bytes(pid: int) -> int:
    """Return the proportional set size of one process; 0 if it has exited."""
    with contextlib.suppress(OSError):
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
            if line.startswith("Pss:"):
                return int(line.split()[1]) * 1024
    return 0


def rss_bytes(pid: int, field: str = "VmRSS") -> int:
    """Return the resident size of one process: now, or (field VmHWM) the maximum since `reset_peak`."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) * 1024
    return 0


def reset_peak(pid: int) -> None:
    """Reset VmHWM to the present size (proc(5), clear_refs)."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")
