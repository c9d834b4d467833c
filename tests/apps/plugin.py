"""A plugin of pytest that gives each app its own process, and ends the run with a table of all steps."""

import fcntl
import time

import pytest
from xdist.scheduler import LoadScopeScheduling

pytest.register_assert_rewrite("apps.app", "apps.cached_site", "apps.clients")  # before their import

from apps.app import STEPS  # noqa: E402

SERVERS_LOCK = "servers.lock"  # in the temporary folder of the run; held while a process has a server
CLEAN_UP_LIMIT_S = 300
RESULTS = {"passed": "ok", "xfailed": "known", "failed": "FAILED"}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that selects apps."""
    parser.addoption("--apps", required=True, help="names of apps, separated by blanks")


class ByApp(LoadScopeScheduling):
    """Sends all steps of an app to one process. Tests are named `…[APP-STEP]`."""

    def _split_scope(self, nodeid: str) -> str:
        return nodeid.rpartition("-")[0]


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> ByApp:
    """Replace xdist's scheduler."""
    return ByApp(config, log)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """After Ctrl-C, wait until the servers are removed: xdist kills its processes after a few seconds."""
    if hasattr(session.config, "workerinput"):
        return
    deadline = time.monotonic() + CLEAN_UP_LIMIT_S
    with (session.config._tmp_path_factory.getbasetemp() / SERVERS_LOCK).open("w") as lock:
        while time.monotonic() < deadline:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                time.sleep(0.2)
            else:
                return


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter):
    """Print the table after pytest's own summary."""
    yield
    cells: dict[str, dict[str, str]] = {name: {} for name in terminalreporter.config.getoption("--apps").split()}
    reasons, figures = [], []
    for outcome, result in RESULTS.items():
        for report in terminalreporter.stats.get(outcome, ()):
            app, step, took_s = dict(report.user_properties)["step"]
            cells[app][step] = f"{result} {took_s:.0f}"
            figures += [f"{app} {step}: {figure}" for figure in dict(report.user_properties)["figures"]]
            reasons += [f"{app} {step}: {report.wasxfail.removeprefix('reason: ')}"] if outcome == "xfailed" else []
    rows = [("app", *STEPS, "other steps")]
    for app, steps in sorted(cells.items()):
        others = ", ".join(f"{step}: {cell}" for step, cell in steps.items() if step not in STEPS)
        rows.append((app, *(steps.get(step, "-") for step in STEPS), others))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    terminalreporter.section("known faults")
    terminalreporter.line("\n".join(sorted(reasons)) or "none")
    terminalreporter.section("figures")
    terminalreporter.line("\n".join(sorted(figures, key=lambda line: line.split()[0])) or "none")
    terminalreporter.section("results, with seconds")
    for row in rows:
        terminalreporter.line("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())
