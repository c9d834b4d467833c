"""Compares this checkout with an earlier one. Each runs its own benchmark code in a worker; the rounds alternate."""

import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from benchmarks.children import end
from benchmarks.plan import ROOT, Case, Contestant, MeasureError, Notes, Plan, Sample

ANSWER_S = 900.0  # the first run in a checkout builds the images to pull
CLEAN_UP_S = 180.0
_WORKER = Path(__file__).with_name("checkout_worker.py")


class Checkouts:
    """The cases of a benchmark that both checkouts have; `opened` finds them."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.cases: Sequence[Case] = ()

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Start both workers. Raises MeasureError."""
        earlier = Path(plan.earlier).resolve()
        if not (earlier / "benchmarks" / "plan.py").is_file():
            raise MeasureError(f"{earlier} is not a checkout of zlayer: see benchmarks/README.md, 'Run them'")
        with _start("zlayer", ROOT, self._name, plan) as own, _start("earlier", earlier, self._name, plan) as other:
            earlier_names = {name for name, _, _ in other.ask("cases")}
            self.cases = [_Case(*case, (own, other)) for case in own.ask("cases") if case[0] in earlier_names]
            for name in sorted(set(plan.cases) - earlier_names):
                plan.say(f"{name}: not compared, because the earlier checkout does not have this case")
            yield


class _Worker:
    def __init__(self, name: str, channel: socket.socket) -> None:
        self.name = name
        self._channel = channel

    def measure(self) -> Sample:
        return Sample(*self.ask("measure"))

    def ask(self, *request: str) -> Any:
        """Return the worker's answer. Raises MeasureError."""
        try:
            self._channel.sendall(json.dumps(request).encode() + b"\n")
            with self._channel.makefile("rb") as answers:
                answer = json.loads(answers.readline())
        except (OSError, ValueError) as exc:
            raise MeasureError(f"{self.name}: the worker does not answer; its output is above") from exc
        if "error" in answer:
            raise MeasureError(f"{self.name}: {answer['error']}")
        return answer["value"]


class _Case:
    def __init__(self, name: str, unit: str, limit_s: float, workers: Sequence[_Worker]) -> None:
        self.name = name
        self.unit = unit
        self.limit_s = limit_s * len(workers)
        self._workers = workers

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        with contextlib.ExitStack() as opened:
            for worker in self._workers:
                worker.ask("open", self.name)
                opened.callback(worker.ask, "close")
            yield self._workers


@contextlib.contextmanager
def _start(name: str, checkout: Path, benchmark: str, plan: Plan) -> Iterator[_Worker]:
    """Run a worker in the checkout. At the end, the worker gets time to remove its nodes and containers."""
    folder = plan.folder / name
    folder.mkdir()
    options = json.dumps([plan.cases, plan.rounds, plan.is_quick, str(folder)])
    environment = os.environ | {"PYTHONPATH": f"{checkout}:{checkout / 'tests'}"}
    channel, worker_end = socket.socketpair()
    with channel:
        with worker_end:
            descriptor = worker_end.fileno()
            argv = [sys.executable, "-P", str(_WORKER), str(descriptor), benchmark, options]
            process = subprocess.Popen(
                argv, cwd=checkout, env=environment, stdin=subprocess.DEVNULL, pass_fds=[descriptor], process_group=0
            )
        channel.settimeout(ANSWER_S)
        try:
            yield _Worker(name, channel)
        finally:
            channel.close()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(CLEAN_UP_S)
            end(process)
