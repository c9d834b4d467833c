"""Fails if modules of `zlayer.cli` import each other in a circle. Imports inside functions count, too."""

import graphlib
import sys
from collections.abc import Collection, Mapping

import grimp

PACKAGE = "zlayer.cli"


def find_circle(imports: Mapping[str, Collection[str]]) -> list[str]:
    """Return modules of which each imports the next, with the first one again at the end; empty: there are none."""
    try:
        graphlib.TopologicalSorter(imports).prepare()
    except graphlib.CycleError as exc:
        return list(reversed(exc.args[1]))
    return []


def main() -> int:
    """Print one circle, and return the exit code."""
    graph = grimp.build_graph("zlayer")
    modules = graph.find_descendants(PACKAGE)
    circle = find_circle(
        {name: sorted(graph.find_modules_directly_imported_by(name) & modules) for name in sorted(modules)}
    )
    if circle:
        print(f"a circle of imports: {' -> '.join(circle)}")
        print("Move the shared functions out of the commands' modules.")
    return int(bool(circle))


if __name__ == "__main__":
    sys.exit(main())
