"""Runs histories by their seeds, and prints each violation with its shortest history."""

import argparse
import logging
import sys

from histories.simulated import method_of, simulate
from histories.steps import make_history, shrink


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

    violation, log = run_on_nodes(make_history(seed), method_of(seed))
    print(f"seed {seed}: {violation or 'no violation'}", *log, sep="\n    ", flush=True)
    return not violation


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m histories", description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int)
    parser.add_argument("--real", action="store_true", help="on real nodes; needs root, and takes minutes for each")
    asked = parser.parse_args()
    logging.getLogger("zlayer").addHandler(logging.NullHandler())
    run = run_real if asked.real else run_simulated
    failed = [seed for seed in range(asked.first, asked.first + asked.count) if not run(seed)]
    print(f"{asked.count} histories, {len(failed)} with a violation")
    return 1 if failed else 0


sys.exit(main())
