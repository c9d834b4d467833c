"""Measures zlayer alone, with the benchmarks of the checkout on PYTHONPATH, when `checkouts.py` asks for it.

Arguments: the descriptor of a socket, the benchmark, and the plan as JSON. Requests and answers are lines of JSON.
This file also runs in older checkouts, so it may use only what `benchmarks.plan` has had since 6c3f2ec7.
"""

import contextlib
import importlib
import json
import signal
import socket
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from benchmarks.plan import Bench, Contestant, MeasureError, Notes, Plan


def main() -> None:
    """Answer requests until the socket is closed."""
    descriptor, name, encoded = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    cases, rounds, is_quick, folder = json.loads(encoded)
    plan = Plan(tuple(cases), rounds, is_quick, Path(folder), lambda text: print(text, file=sys.stderr, flush=True))
    bench: Bench = importlib.import_module(f"benchmarks.{name.replace('-', '.')}").BENCH
    with socket.socket(fileno=int(descriptor)) as channel, channel.makefile("rb") as requests:
        channel.set_inheritable(False)
        with bench.opened(plan, Notes()):
            _serve(bench, plan, requests, lambda answer: channel.sendall(json.dumps(answer).encode() + b"\n"))


def _serve(bench: Bench, plan: Plan, requests: Iterable[bytes], answer: Callable[[object], None]) -> None:
    """Requests: ["cases"], ["open", CASE], ["measure"], ["close"]. Answers: {"value": …} or {"error": TEXT}."""
    cases = {case.name: case for case in bench.cases}
    contestants: list[Contestant] = []
    with contextlib.ExitStack() as open_case:
        for line in requests:
            value: object = None
            try:
                match json.loads(line):
                    case ["cases"]:
                        value = [(case.name, case.unit, case.limit_s) for case in bench.cases]
                    case ["open", name]:
                        contestants = list(open_case.enter_context(cases[name].contestants(plan)))
                    case ["measure"]:
                        sample = contestants[0].measure()
                        value = sample.figure, dict(sample.beside)
                    case ["close"]:
                        open_case.close()
                answer({"value": value})
            except MeasureError as exc:
                answer({"error": str(exc)})


if __name__ == "__main__":
    main()
