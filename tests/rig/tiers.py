"""Divides the tests that are not `long` between `make test` and `make test-more`, and leaves out those that need
privileges which this process lacks.

The first tier has the unit tests, the simulated histories, and the end-to-end tests with the mark `smoke`. The second
tier is defined as the rest, so that every test is in exactly one.
"""

import os
import zlib
from pathlib import Path

import pytest

from zlayer.base.privileges import find_missing_privileges

TESTS = Path(__file__).parents[1]
FIRST_FOLDERS = (TESTS / "unit", TESTS / "histories")
SLOW_FOLDERS = [TESTS / "cluster", TESTS / "e2e", TESTS / "histories"]  # a single test can take minutes
SLOWEST_FILE = TESTS / "histories/test_senders.py"  # takes half as long as the whole first tier
LEFT_OUT = "left out"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that select a tier."""
    parser.addoption("--tier", choices=("first", "more"), help="run the tests of `make test` or `make test-more`")
    parser.addoption("--area", default="", help="packages, such as 'data api', whose folders join the first tier")


def pytest_configure(config: pytest.Config) -> None:
    """Refuse an unknown area, and list left-out tests in the file that ZL_LEFT_OUT names, as the C tests do."""
    for area in config.getoption("--area").split():
        if not _find_area_folders(area):
            known = sorted(
                {path.parent.name for kind in ("integration", "e2e") for path in TESTS.glob(f"{kind}/*/*.py")}
            )
            raise pytest.UsageError(f"no tests belong to the area {area!r}; choose from: {' '.join(known)} cluster")
    # The variable is removed because some tests start pytest themselves.
    if (path := os.environ.pop("ZL_LEFT_OUT", "")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(LeftOutList(Path(path)))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip files without a test of the tier: each worker would spend seconds on importing them."""
    tier = config.getoption("--tier")
    if tier is None or not collection_path.match("test_*.py"):
        return None
    is_first = _is_in_folders(collection_path, _list_first_folders(config))
    if tier == "more":
        return is_first or None
    return None if is_first or "mark.smoke" in collection_path.read_text() else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the tier's tests, and skip those with the mark `root` if a node cannot run here."""
    if (tier := config.getoption("--tier")) is not None:
        folders = _list_first_folders(config)
        selected = [item for item in items if _choose_tier(item, folders) == tier]
        workers = getattr(config, "workerinput", {}).get("workercount", 1)
        items[:] = order_for_workers(selected, workers)
    if (missing := find_missing_privileges()) is not None:
        for item in items:
            if item.get_closest_marker("root"):
                # The test cannot create namespaces or control groups. `make test` counts these skips, and CI has
                # none, because `make test-more` refuses without the privileges.
                item.add_marker(pytest.mark.skip(reason=f"{LEFT_OUT}: {missing}"))


def order_for_workers(items: list[pytest.Item], workers: int) -> list[pytest.Item]:
    """Return the tests in an order in which each worker begins with slow ones, so that all end at about the same time.

    xdist gives each worker an equal, contiguous share. The tests of a slow file stay together, because they share
    fixtures. The files are mixed, so that tests which wait run beside tests which compute.
    """
    slow_files: dict[Path, list[pytest.Item]] = {}
    quick = []
    for item in items:
        if _is_in_folders(item.path, SLOW_FOLDERS):
            slow_files.setdefault(item.path, []).append(item)
        else:
            quick.append(item)
    shares: list[list[pytest.Item]] = [[] for _ in range(workers)]
    for path in sorted(slow_files, key=_rank_slow_file):
        min(shares, key=len).extend(slow_files[path])
    ordered: list[pytest.Item] = []
    for number, share in enumerate(shares):
        size = (len(items) - len(ordered)) // (workers - number)
        room = max(0, size - len(share))
        ordered += share + quick[:room]
        del quick[:room]
    return ordered


class LeftOutList:
    """Appends each left-out test with its reason to a file, whose lines `make test` counts."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Append the test if it was skipped for lack of privileges."""
        if isinstance(report.longrepr, tuple) and (reason := report.longrepr[2].partition(f"{LEFT_OUT}: ")[2]):
            with self._path.open("a") as file:
                file.write(f"{report.nodeid}\t{reason}\n")


def _rank_slow_file(path: Path) -> tuple[bool, int]:
    return path != SLOWEST_FILE, zlib.crc32(path.name.encode())


def _choose_tier(item: pytest.Item, first_folders: list[Path]) -> str:
    if item.get_closest_marker("long"):
        return "long"
    return "first" if item.get_closest_marker("smoke") or _is_in_folders(item.path, first_folders) else "more"


def _list_first_folders(config: pytest.Config) -> list[Path]:
    areas = config.getoption("--area").split()
    return [*FIRST_FOLDERS, *(folder for area in areas for folder in _find_area_folders(area))]


def _find_area_folders(area: str) -> list[Path]:
    return [folder for kind in ("integration", "e2e", "conformance", "") if (folder := TESTS / kind / area).is_dir()]


def _is_in_folders(path: Path, folders: list[Path]) -> bool:
    return any(str(path).startswith(f"{folder}/") for folder in folders)
