"""list-auth-limits-metrics: the list of 20 deployments over TLS with a token, compared with two web frameworks."""

import contextlib
import secrets
import sys
import time
from collections.abc import Iterator, Sequence

import jwt

from benchmarks.api.stage import PORT, Stage, pin
from benchmarks.children import LOAD_CPU, PROXY_CPU, child, output_of, own_cpu_s, tool, wait_until
from benchmarks.plan import ROOT, Contestant, MeasureError, Plan, Sample
from benchmarks.proxy import certificate
from benchmarks.proxy.wrk import read_wrk

PEERS = {"fastapi": PORT + 1, "litestar": PORT + 2}
# packaging/bootstrap.sh installs FastAPI here, which only this benchmark needs
PACKAGES = ROOT / "build" / "bench-packages"
CONNECTIONS = 16
SECONDS = 3  # on a busy machine, a shorter run would end before all connections are open
PATH = "/api/v1/deployments"
TOKEN_LIFE_S = 3600


class Listing:
    """CPU µs of the whole process for each request, with persistent connections."""

    unit = "cpu_us/request"
    limit_s = 150.0

    def __init__(self, name: str, stage: Stage) -> None:
        self.name = name
        self._stage = stage

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Run zlayer and its peers on one CPU, the load generator on the other."""
        space = self._stage.node.space
        folder = plan.folder / "peers"
        folder.mkdir(exist_ok=True)
        certificate.written(folder)
        secret = secrets.token_urlsafe(48)
        (folder / "secret").write_text(secret)
        (folder / "list.json").write_bytes(self._stage.client.raw("GET", PATH))
        peers_token = jwt.encode(
            {"sub": "bench", "exp": int(time.time()) + TOKEN_LIFE_S}, jwt.Key.load(secret, "HS256")
        )
        with contextlib.ExitStack() as stack:
            serve = self._stage.serve
            pin(serve, PROXY_CPU)
            stack.callback(pin, serve, None)
            found = [Asked("zlayer", serve, self._url(PORT), self._stage.token(), self._stage)]
            for name, port in PEERS.items():
                argv = [sys.executable, "-m", "benchmarks.api_peers", name, str(port), str(folder)]
                log = folder / f"{name}.log"
                env = {"PATH": "/usr/bin:/bin", "PYTHONPATH": f"{PACKAGES}:{ROOT}"}
                process = stack.enter_context(child(space.enter(argv), log, cpu=PROXY_CPU, env=env))
                wait_until(lambda port=port: self._listens(port), f"{name} to listen", log)  # type: ignore[misc]
                found.append(Asked(name, process.pid, self._url(port), peers_token, self._stage))
            answers = {one.answer() for one in found}
            if len(answers) != 1:
                raise MeasureError(f"they do not answer the same: {answers}")
            for one in found:
                one.measure()
            yield found

    def _listens(self, port: int) -> bool:
        try:
            self._stage.node.space.connect("127.0.0.1", port, timeout_s=1.0).close()
        except OSError:
            return False
        return True

    def _url(self, port: int) -> str:
        return f"https://127.0.0.1:{port}{PATH}"


class Asked:
    """One server under load."""

    def __init__(self, name: str, pid: int, url: str, token: str, stage: Stage) -> None:
        self.name = name
        self._pid = pid
        self._header = f"Authorization: Bearer {token}"
        self._url = url
        self._stage = stage

    def answer(self) -> str:
        """Return the body of one response. Raises MeasureError."""
        argv = ["curl", "-sSkf", "-H", self._header, self._url]
        return output_of(self._stage.node.space.enter(argv), timeout_s=10)

    def measure(self) -> Sample:
        """Run wrk once. Raises MeasureError for responses other than 200."""
        argv = ["taskset", "-c", str(LOAD_CPU), tool("wrk", "wrk"), "-t1", f"-c{CONNECTIONS}", f"-d{SECONDS}s"]
        argv += ["--latency", "-H", self._header, self._url]
        before_s = own_cpu_s(self._pid)
        try:
            run = read_wrk(output_of(self._stage.node.space.enter(argv), timeout_s=SECONDS + 40))
        except MeasureError as exc:
            raise MeasureError(f"{self.name}: {exc}") from exc
        used_s = own_cpu_s(self._pid) - before_s
        return Sample(
            used_s * 1e6 / run.requests,
            {"wall requests/s": run.requests / run.took_s, run.latency[0]: run.latency[1]},
        )
