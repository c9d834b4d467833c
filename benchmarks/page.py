"""Prints benchmarks/FIGURES.md from the results: `python -m benchmarks.page > benchmarks/FIGURES.md`

A complete run also writes the page, so it always contains the figures in benchmarks/results.
"""

import sys

import msgspec

from benchmarks.glance import glance_of
from benchmarks.plan import RESULTS, ROOT
from benchmarks.results import Result
from benchmarks.table import markdown_of

PAGE = ROOT / "benchmarks" / "FIGURES.md"
HEAD = """\
# Benchmarks: the figures

Generated from `benchmarks/results/*.json` by each complete run of `make bench-NAME`, and by `make docs`; do not edit.
[README.md](README.md) explains the columns and the method.
"""
GLANCE = """\
## At a glance

Medians; less is better. In the `stack` cases, Compose has Traefik in front, and both sides have
[shorter waits than by default](README.md#beside-compose-and-swarm). The verdict is the median of the rounds' ratios, so
it can differ from the ratio of the two figures. zlayer wins or loses only if both quartiles of the ratios agree.
"""


def page() -> str:
    """Return the page, with the main figures first, and then one section for each benchmark."""
    results = [msgspec.json.decode(path.read_bytes(), type=Result) for path in sorted(RESULTS.glob("*.json"))]
    parts = [HEAD, GLANCE, glance_of(results)]
    for result in results:
        parts += [f"\n## {result.benchmark}\n", _measured_on(result), f"\n![]({_link(result)})\n", markdown_of(result)]
        parts += [f"\n{name}: {_flat(value)}.\n" for name, value in result.beside.items()]
        for case in result.cases:
            for name in (name for name in case.beside if name.startswith("completed")):
                medians = {who: figure.median for who, figure in case.beside[name].items()}
                parts.append(f"\n{case.case}, {name}: {_flat(medians)}.\n")
    return "\n".join(parts)


def renew_cases(published: Result, new: Result) -> Result:
    """Return the published result with the cases of `new`, each with a line about its run."""
    cases = {case.case: case for case in (*published.cases, *new.cases)}
    runs = {f"{case.case}, from a later run": _measured_on(new).partition(", load")[0] for case in new.cases}
    return msgspec.structs.replace(published, cases=[*cases.values()], beside=published.beside | new.beside | runs)


def _measured_on(result: Result) -> str:
    machine = result.machine
    versions = ", ".join(f"{name} {version.removeprefix(f'{name} ')}" for name, version in machine.versions.items())
    return (
        f"{result.at[:10]}, commit {result.commit[:12]}; {machine.cpus} CPUs ({machine.cpu}), Linux {machine.kernel}, "
        f"load before the run {machine.load_before:.1f}{'; ' if versions else ''}{versions}."
    )


def _link(result: Result) -> str:
    return f"../benchmarks/results/{result.benchmark}.svg"


def _flat(value: object) -> str:
    if isinstance(value, dict) and "median" in value:
        return _flat(value["median"])
    if isinstance(value, dict):
        return ", ".join(f"{name} {_flat(one)}" for name, one in value.items())
    return f"{value:.4g}" if isinstance(value, float) else str(value)


if __name__ == "__main__":
    sys.stdout.write(page())
