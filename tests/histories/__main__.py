"""Runs histories by their seeds, and prints each violation with its shortest history."""

import argparse
import itertools
import logging
import sys
import time
import traceback

from histories.pools import make_forked_pool
from histories.simulated import method_of, simulate
from histories.steps import has_edits, make_history, shrink

REPORTED = 50  # histories between two lines with the count


def run_simulated(seed: int) -> bool:
    method = method_of(seed)
    violation, _ = simulate(make_history(seed), method)
    if violation:
        steps = shrink(make_history(seed), lambda steps: simulate(steps, method)[0][:2] == violation[:2])
        violation, log = simulate(steps, method)
        print(
            f"seed {seed}, {method}: {violation}\n  {[tuple(step) for step in steps]}", *log, sep="\n    ", flush=True
        )
    return not violation


def run_real(seed: int) -> bool:
    from histories.real import run_on_nodes

    began_at = time.monotonic()
    try:
        violation, log = run_on_nodes(make_history(seed), method_of(seed))
    except Exception:  # counts as a violation, and the other histories go on
        violation, log = "the run failed", [traceback.format_exc()]
    minutes = (time.monotonic() - began_at) / 60
    print(f"seed {seed}, {minutes:.1f} minutes: {violation or 'no violation'}", *log, sep="\n    ", flush=True)
    return not violation


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m histories", description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int)
    parser.add_argument("--real", action="store_true", help="on real nodes; needs root, and takes minutes for each")
    parser.add_argument("--edits", action="store_true", help="only seeds whose histories have edits of the file")
    parser.add_argument("--jobs", type=int, default=1, help="number of histories that run at once")
    asked = parser.parse_args()
    logging.getLogger("zlayer").addHandler(logging.NullHandler())
    run = run_real if asked.real else run_simulated
    seeds = (seed for seed in itertools.count(asked.first) if has_edits(seed) or not asked.edits)
    failed = 0
    with make_forked_pool(asked.jobs) as pool:
        for count, has_passed in enumerate(pool.map(run, itertools.islice(seeds, asked.count)), start=1):
            failed += not has_passed
            if count % REPORTED == 0 or count == asked.count:
                print(f"{count} histories, {failed} with a violation", flush=True)
    return 1 if failed else 0


sys.exit(main())
