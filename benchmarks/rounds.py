"""Measures the contestants in turn (A B C, C A B, …), so that other load on the machine affects all of them alike."""

import random
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from benchmarks.figures import Round
from benchmarks.plan import Case, Contestant, MeasureError, PacedCase, Plan, Sample

CASE_QUICK_S = 60.0
ORDER_SEED = 1  # the same orders in every run; with this seed, successors are well mixed within nine rounds
LEAST_ROUNDS = 3  # fewer rounds give no quartiles; a quick run only shows that the benchmark works


def run_case(case: Case, plan: Plan) -> list[Round]:
    """Start the contestants of a case and measure them in rounds.

    On a slow machine, the time limit reduces the number of rounds, but not below LEAST_ROUNDS unless it is a quick run;
    the result contains the number. Raises MeasureError.
    """
    begun = time.monotonic()
    drawn = random.Random(ORDER_SEED)
    limit_s, least = (CASE_QUICK_S, 1) if plan.is_quick else (case.limit_s, LEAST_ROUNDS)
    rounds, is_together = plan.rounds, plan.is_together
    if isinstance(case, PacedCase):
        rounds, is_together = min(rounds, case.most_rounds), is_together or case.is_together
    with case.contestants(plan) as started:
        contestants = started[:1] if plan.is_alone else started
        measured: list[Round] = []
        while len(measured) < rounds:
            one_begun = time.monotonic()
            measured.append(_round(contestants, drawn, is_together=is_together))
            took_s = time.monotonic() - one_begun
            plan.say(_line(case, len(measured), rounds, measured[-1]))
            left_s = limit_s - (time.monotonic() - begun)
            if len(measured) >= min(least, rounds) and took_s > left_s:
                break
    return measured


def _round(contestants: Sequence[Contestant], drawn: random.Random, *, is_together: bool) -> dict[str, Sample]:
    """Measure each contestant once, in random order: the after-effects of one must not always hit the same
    successor."""
    order = drawn.sample(contestants, len(contestants))
    with ThreadPoolExecutor(len(order)) as threads:
        samples = threads.map(_measure, order) if is_together else map(_measure, order)
        found = {contestant.name: sample for contestant, sample in zip(order, samples, strict=True)}
    return {contestant.name: found[contestant.name] for contestant in contestants}


def _measure(contestant: Contestant) -> Sample:
    try:
        return contestant.measure()
    except (OSError, ValueError) as exc:  # the output of a contestant is invalid
        raise MeasureError(f"{contestant.name} could not be measured: {exc}") from exc


def _line(case: Case, number: int, rounds: int, found: Round) -> str:
    shown = "  ".join(f"{name} {sample.figure:.4g}" for name, sample in found.items())
    return f"{case.name} {number}/{rounds}: {shown} {case.unit}"
