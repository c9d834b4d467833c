"""Runs all pairs of steps, or longer histories by their seeds, and prints each violation."""

import argparse
import collections
import gc
import sys

from histories.pools import make_forked_pool
from histories.recovery.invariants import list_pairs, make_history, simulate
from histories.recovery.story import STEPS

REPORTED = 100  # histories between two lines with the count


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m histories.recovery", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs=2, metavar=("FIRST", "COUNT"), help="in place of the pairs")
    parser.add_argument("--jobs", type=int, default=1, help="number of histories that run at once")
    asked = parser.parse_args()
    histories = list(map(make_history, range(asked.seeds[0], sum(asked.seeds)))) if asked.seeds else list_pairs()
    failed, succeeded = 0, collections.Counter()
    gc.freeze()  # with the next line, this saves a quarter of the time
    gc.set_threshold(50_000)
    with make_forked_pool(asked.jobs) as pool:
        for count, (violation, done) in enumerate(pool.map(simulate, histories), start=1):
            succeeded.update(done)
            failed += bool(violation)
            if violation:
                print(f"{histories[count - 1]}, after {done}: {violation}", flush=True)
            if count % REPORTED == 0 or count == len(histories):
                print(f"{count} histories, {failed} with a violation", flush=True)
    print("steps that have succeeded:", ", ".join(f"{name} {succeeded[name]}" for name in STEPS))
    return 1 if failed or (not asked.seeds and STEPS.keys() - succeeded.keys()) else 0


sys.exit(main())
