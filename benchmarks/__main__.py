"""`python -m benchmarks NAME [--case …] [--rounds N] [--quick]`: measure, print the table, write JSON and chart.

Exits with 0 when everything was measured, whatever the figures are, and with 1 otherwise.
"""

import argparse
import datetime
import importlib
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from types import FrameType

import msgspec

from benchmarks.chart import chart_of
from benchmarks.checkouts import Checkouts
from benchmarks.curve import curve_of
from benchmarks.goals import GOALS
from benchmarks.machine import commit_id, machine_facts
from benchmarks.page import PAGE, page, renew_cases
from benchmarks.plan import RESULTS, ROOT, SCRATCH, Bench, MeasureError, Notes, Plan
from benchmarks.results import CaseResult, Result, case_result, result_of, write_result
from benchmarks.rounds import run_case
from benchmarks.table import table_of

FULL_ROUNDS = 9  # quartiles of fewer rounds mean little
QUICK_ROUNDS = 3
DATA_PLANE_ONLY = ("proxy", "proxy-connections", "proxy-floods", "proxy-http3", "dns")
CHARTS = {
    "proxy-connections": curve_of,
    "scheduler-nodes": curve_of,
    "scheduler-agents": curve_of,
}  # all other benchmarks compare single figures


def main() -> int:
    """Run one benchmark."""
    options = _options()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _end)
    os.environ["OPENSSL_CONF"] = os.devnull  # the machine's OpenSSL configuration would affect the cost of handshakes
    sys.path.append(str(ROOT / "tests"))  # benchmarks use the tests' helpers to start nodes in namespaces
    begun, load_before = time.monotonic(), os.getloadavg()[0]
    folder = Path(tempfile.mkdtemp(prefix="zb-", dir="/var/tmp"))
    folder.chmod(0o755)
    try:
        cases, modes = tuple(options.case), (options.earlier, options.together, options.alone)
        plan = Plan(cases, options.rounds, options.quick, folder, _say, *modes)
        notes = Notes()
        result = measure(options.name, plan, notes, load_before)
    except MeasureError as exc:
        _say(f"could not measure: {exc}")
        return 1
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    out = options.out.resolve() if options.out else RESULTS if _is_whole(options) else SCRATCH
    if options.is_subset and out == RESULTS and (published := out / f"{options.name}.json").exists():
        result = renew_cases(msgspec.json.decode(published.read_bytes(), type=Result), result)
    path = write_result(out, result)
    if result.cases and not options.alone:
        path.with_suffix(".svg").write_text(CHARTS.get(options.name, chart_of)(result))
    if out == RESULTS:
        PAGE.write_text(page())
    print(table_of(result))
    _say(f"{path}, {time.monotonic() - begun:.0f} s")
    return 1 if result.not_measured else 0


def measure(name: str, plan: Plan, notes: Notes, load_before: float) -> Result:
    """Run all selected cases of a benchmark. Raises MeasureError when their common part cannot be set up."""
    bench = _bench_of(name, plan)
    measured: list[CaseResult] = []
    failed: dict[str, str] = {}
    with bench.opened(plan, notes):
        for case in bench.cases:
            if case.name not in plan.cases:
                continue
            try:
                measured.append(case_result(name, case.name, case.unit, run_case(case, plan)))
            except (MeasureError, ValueError) as exc:  # the other cases are still useful
                plan.say(f"{case.name}: {exc}")
                failed[case.name] = str(exc)
    at = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    return result_of(name, machine_facts(notes.versions, load_before), commit_id(), at, measured, failed, notes.beside)


def _bench_of(name: str, plan: Plan) -> Bench:
    if plan.earlier and name not in DATA_PLANE_ONLY:
        return Checkouts(name)
    bench: Bench = importlib.import_module(f"benchmarks.{name.replace('-', '.')}").BENCH
    return bench


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("name", choices=sorted(GOALS), help="which benchmark")
    parser.add_argument("--case", action="append", default=[], metavar="NAME", help="only this case; may be repeated")
    parser.add_argument("--rounds", type=int, metavar="N", help=f"default: {FULL_ROUNDS}, {QUICK_ROUNDS} with --quick")
    parser.add_argument("--quick", action="store_true", help="short rounds: to see that it works, not to compare")
    parser.add_argument(
        "--earlier",
        default="",
        metavar="PATH",
        help="compare with an earlier build, not the peers: its zlayer-dataplane (proxy, dns) or its checkout",
    )
    parser.add_argument("--together", action="store_true", help="with --earlier: load both builds at the same time")
    parser.add_argument("--alone", action="store_true", help="measure only zlayer")
    parser.add_argument(
        "--out",
        type=Path,
        help="folder of the results [benchmarks/results for a whole run]; there, --case renews only its case",
    )
    options = parser.parse_args()
    unknown = set(options.case) - set(GOALS[options.name])
    if unknown:
        parser.error(
            f"{options.name} has no case {', '.join(sorted(unknown))}; it has {', '.join(GOALS[options.name])}"
        )
    if options.together and not options.earlier:
        parser.error("--together needs --earlier PATH")
    if options.name in DATA_PLANE_ONLY and options.earlier and not Path(options.earlier).is_file():
        parser.error(f"{options.name}: --earlier needs a program, such as CHECKOUT/csrc/build/release/zlayer-dataplane")
    if options.name not in DATA_PLANE_ONLY and options.earlier and not Path(options.earlier).is_dir():
        parser.error(f"{options.name}: --earlier needs the folder of a checkout in which zlayer has been built")
    if options.name == "scheduler-agents" and options.earlier and not options.together:
        parser.error("scheduler-agents: add --together; the leases of simulated nodes expire between their rounds")
    options.is_subset = bool(options.case) or options.alone
    options.case = options.case or list(GOALS[options.name])
    options.rounds = options.rounds or (QUICK_ROUNDS if options.quick else FULL_ROUNDS)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    return options


def _is_whole(options: argparse.Namespace) -> bool:
    return not options.quick and not options.is_subset and not options.earlier and options.rounds >= FULL_ROUNDS


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _end(number: int, frame: FrameType | None) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
