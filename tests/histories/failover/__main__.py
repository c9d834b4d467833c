"""Runs histories by their seeds, and prints each violation with its log."""

import argparse
import sys
import traceback
from functools import partial

from histories.failover.real import run_on_nodes
from histories.failover.simulated import simulate
from histories.failover.steps import make_etcd_history, make_history
from histories.pools import make_forked_pool


def run(seed: int, *, is_real: bool, is_of_etcd: bool) -> bool:
    history = make_etcd_history(seed) if is_of_etcd else make_history(seed)
    try:
        violation, log = (run_on_nodes if is_real else simulate)(history)
    except Exception:  # counts as a violation, and the other histories go on
        violation, log = "the run failed", [traceback.format_exc()]
    if violation or is_real:
        print(f"seed {seed}, {history[:2]}: {violation or 'no violation'}", *log, sep="\n    ", flush=True)
    return not violation


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m histories.failover", description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int)
    parser.add_argument("--real", action="store_true", help="on real nodes; needs root, and takes minutes for each")
    parser.add_argument("--etcd", action="store_true", help="faults of the servers' etcd; implies --real")
    parser.add_argument("--jobs", type=int, default=1, help="number of histories that run at once")
    asked = parser.parse_args()
    run_seed = partial(run, is_real=asked.real or asked.etcd, is_of_etcd=asked.etcd)
    with make_forked_pool(asked.jobs) as pool:
        passed = sum(pool.map(run_seed, range(asked.first, asked.first + asked.count)))
    print(f"{asked.count} histories, {asked.count - passed} with a violation")
    return int(passed < asked.count)


sys.exit(main())
