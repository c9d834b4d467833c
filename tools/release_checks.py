"""Runs the suites of a release and builds its archives: `make release`; with `ALL=1`, every suite at its full size.

build/release-checks.json has, for each suite, the git tree with which it last passed. A suite runs again only if its
inputs differ from that tree, so the same command continues after a fix or an interruption. A failed suite does
not stop the others; build/release-failures.json lists those that failed in their last run.
"""

import argparse
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

RECORD = Path("build/release-checks.json")
FAILURES = Path("build/release-failures.json")
MINUTES = Path("build/release-minutes.json")
LAST_RELEASE = "e970a0269"
GIT_TIMEOUT_S = 120
# These variables shorten a suite or select a part of it; such a run must not count as a pass.
NARROWING = (
    *("MAKEFLAGS", "PYTEST_ADDOPTS", "AREA", "APPS", "PARTS", "RELEASE", "LIBRARY", "FUZZ_SECONDS", "ZLAYER_SOAK_S"),
    *("SECONDS", "FAILOVERS", "SIMULATED", "RECOVERIES", "SENDERS", "REAL", "DATA_MB", "FAILED"),
    *("ALL", "MARK", "SANITIZERS", "FIRST", "PAIRS"),
)

# Inputs are pathspecs (gitglossary(7)).
RESULTS = (":!tests/FAULTS.md", ":!*.corpus")  # the suites themselves write these files
C_PRODUCT = ("csrc", ":!*_test.c", ":!*_bench.c")
DATA_PLANE = (*C_PRODUCT, "zlayer/node/dataplane", "tests/integration/node/dataplane")
PRODUCT = (*C_PRODUCT, "zlayer", "client", "packaging", "examples", "setup.py", "pyproject.toml", "requirements.lock")
ON_NODES = (*PRODUCT, "tests/rig", "tests/conftest.py")
HISTORIES = (*ON_NODES, "tests/histories")
SERVERS = (*ON_NODES, "tests/machines", "README.md", "docs/install.md")
CHANGED_C = (*C_PRODUCT, ":!csrc/proxy/formats/version.h")
# The long tests take hours, so each group of paths below tests/ is a suite. No test file may import a test file of
# another group.
LONG_GROUPS = (
    ("unit", "native", "histories", "conformance"),
    ("integration",),
    ("e2e/api", "e2e/convert", "e2e/daemon", "e2e/observability", "e2e/test_*.py"),
    ("e2e/control", "e2e/node"),
    ("e2e/cli",),
    ("e2e/data",),
    ("cluster",),
)
ONLY_FOR_FIRST_GROUP = ("tests/histories/[!f]*", "tools/release_checks.py")  # tests/cluster uses histories/failover


class Suite(NamedTuple):
    """A target of the Makefile, and the files that can change its result."""

    target: str
    inputs: tuple[str, ...]
    needs_archives: bool = False
    parts: str = ""
    variables: str = ""  # further ones for make
    passed_at: str | None = None  # a commit with which it counts as passed, also in a new clone

    @property
    def name(self) -> str:
        """The words after `make` that run the suite."""
        return " ".join(filter(None, (self.target, self.parts and f"PARTS='{self.parts}'", self.variables)))


def define_long_suite(group: tuple[str, ...]) -> Suite:
    """Return the suite of a group of long tests. The test files of the other groups are not among its inputs."""
    others = (path for other in LONG_GROUPS if other != group for path in other)
    patterns = (path if path.endswith(".py") else f"{path}/**/test_*.py" for path in others)
    unrelated = [f":(exclude,glob)tests/{pattern}" for pattern in patterns]
    if group != LONG_GROUPS[0]:
        unrelated += [f":!{path}" for path in ONLY_FOR_FIRST_GROUP]
    inputs = (*PRODUCT, "tests", "tools", "benchmarks/*.py", ":!tests/*.md", *unrelated)
    return Suite("test-long", inputs, parts=" ".join(group))


# Quick suites come first: a fix for one of their failures would repeat the slow ones.
SUITES = (
    Suite("test", (".",)),
    Suite("test-more", (".",)),
    Suite("test-oldest", (*ON_NODES, "tests/unit")),
    Suite("test-sanitized", CHANGED_C, variables="SANITIZERS=address,undefined", passed_at=LAST_RELEASE),
    Suite("fuzz", CHANGED_C, variables="FUZZ_SECONDS=30", passed_at=LAST_RELEASE),
    Suite("test-histories", HISTORIES, variables="FIRST=new PAIRS=no SIMULATED=250 RECOVERIES=60 SENDERS=24 REAL=2"),
    Suite("test-apps", (*ON_NODES, "tests/apps"), variables="APPS='django wordpress shop'"),
    Suite("test-long", (*ON_NODES, "tests/e2e", "tests/cluster", "tests/integration"), variables="MARK=release"),
    Suite("test-server", SERVERS, needs_archives=True, parts="upgrade readme"),
)
ALL_SUITES = (
    Suite("test", (".",)),
    Suite("test-oldest", (*ON_NODES, "tests/unit")),
    Suite("test-newest", (*C_PRODUCT, "packaging/newest_tools.sh")),
    Suite("test-more", (".",)),
    Suite("test-sanitized", DATA_PLANE),
    *map(define_long_suite, LONG_GROUPS),
    Suite("faults", (*ON_NODES, *DATA_PLANE, "tests/cluster", "tests/linearizability")),
    Suite("test-apps", (*ON_NODES, "tests/apps")),
    Suite("test-histories", HISTORIES),
    Suite("soak", DATA_PLANE),
    Suite("fuzz", C_PRODUCT),
    Suite("test-server", SERVERS, needs_archives=True),
    Suite("test-arm64", ("csrc", "zlayer", "packaging", "setup.py", "tests/machines"), needs_archives=True),
)


def main() -> int:
    """Run or list the suites that are due; return 0 if all have passed with the present files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dry-run", action="store_true", help="only list the suites that would run, with the reason")
    parser.add_argument("--since", metavar="COMMIT", help="a dry run as if all suites had passed at this commit")
    parser.add_argument("--failed", action="store_true", help="run only the suites that failed in their last run")
    parser.add_argument("--all", action="store_true", help="every suite at its full size; --since implies this")
    options = parser.parse_args()
    suites = ALL_SUITES if options.all or options.since else SUITES
    if options.since and run_git("rev-parse", "--verify", f"{options.since}^{{tree}}", check=False) is None:
        parser.error(f"this clone has no commit {options.since}")
    passed = dict.fromkeys((suite.name for suite in suites), options.since) if options.since else read_record(RECORD)
    passed = {suite.name: suite.passed_at for suite in suites if suite.passed_at} | passed
    if options.dry_run or options.since:
        print("\n".join(list_due(suites, passed)) or "all suites have passed with these files")
        return 0
    if failures := run_due(suites, passed, only_failed=options.failed):
        advice = "After the fix, the same command with FAILED=1 repeats only these."
        print("These checks have failed:", *(f"  make {name}" for name in failures), advice, sep="\n", file=sys.stderr)
        return 1
    due = list_due(suites, passed)
    if due and options.failed and all(suite.name in passed for suite in suites):
        print("All suites have passed, and the archives are built. These passed with earlier files:", *due, sep="\n")
        return 0
    if due:
        print(
            "These suites have not passed with the present files; repeat the command:", *due, sep="\n", file=sys.stderr
        )
        return 1
    print("All suites have passed, and the archives are built.")
    return 0


def run_due(suites: Sequence[Suite], passed: dict[str, str], *, only_failed: bool) -> list[str]:
    """Run the suites that are due, build the archives, and update both records. Return what has failed."""
    failed, has_archives = read_record(FAILURES), None
    for suite in suites:
        if suite.needs_archives and has_archives is None:
            has_archives = run_make("release", "UNTESTED=1")
        if only_failed and suite.name not in failed:
            continue
        tree = write_working_tree()  # before the suite starts: an edit during its run does not count as tested
        reason = explain_due(suite, passed.get(suite.name), tree)
        print(f"==> {suite.name}: {reason or 'skipped, because it has passed with the same inputs'}", flush=True)
        failed.pop(suite.name, None)
        if reason:
            has_passed = (has_archives or not suite.needs_archives) and run_suite(suite)
            (passed if has_passed else failed)[suite.name] = tree
        write_record(RECORD, passed)
        write_record(FAILURES, failed)
    return ["release UNTESTED=1"] * (not has_archives) + [suite.name for suite in suites if suite.name in failed]


def list_due(suites: Sequence[Suite], passed: dict[str, str]) -> list[str]:
    """Return a line for each suite that has not passed with the present files."""
    tree = write_working_tree()
    reasons = ((suite, explain_due(suite, passed.get(suite.name), tree)) for suite in suites)
    return [f"{suite.name}: {reason}" for suite, reason in reasons if reason]


def explain_due(suite: Suite, passed_tree: str | None, tree: str) -> str:
    """Return why the suite must run; empty if it has passed with the same inputs."""
    if passed_tree is None:
        return "has not passed in this clone"
    changes = run_git("diff-tree", "-r", "--name-only", passed_tree, tree, "--", *suite.inputs, *RESULTS, check=False)
    if changes is None:
        return "git no longer has the files with which it passed"  # `git gc` removes trees that no commit has
    first, *others = changes.splitlines() or [""]
    return first and f"{first}{f' and {len(others)} more' if others else ''} changed"


def write_working_tree() -> str:
    """Return the ID of a git tree with the present files, committed or not. Leaves the clone's index as it is."""
    with tempfile.TemporaryDirectory() as folder:
        index = shutil.copy2(str(run_git("rev-parse", "--git-path", "index")), folder)
        run_git("add", "--all", index=index)
        return str(run_git("write-tree", index=index))


def read_record(path: Path) -> dict[str, str]:
    """Return, by suite, the tree with which it last passed or failed, or the minutes of its last run."""
    return json.loads(path.read_text()) if path.exists() else {}


def write_record(path: Path, trees: dict[str, str]) -> None:
    """Replace the record in one step, so that an interruption cannot damage it."""
    path.parent.mkdir(exist_ok=True)
    draft = path.with_suffix(".new")
    draft.write_text(json.dumps(trees, indent=2) + "\n")
    draft.replace(path)


def run_suite(suite: Suite) -> bool:
    """Run a suite, and return whether it passed."""
    archives = [f"DIST={os.environ.get('DIST', 'dist')}"] * suite.needs_archives
    return run_make(*shlex.split(suite.name), *archives)


def run_make(target: str, *variables: str) -> bool:
    """Run a target, record its minutes, and return whether it succeeded. Each suite has its own deadlines."""
    name, started_at = shlex.join((target, *variables)), time.monotonic()
    environment = {key: value for key, value in os.environ.items() if key not in NARROWING}
    code = subprocess.run(["make", target, *variables], env=environment, check=False).returncode
    minutes = f"{(time.monotonic() - started_at) / 60:.0f}"
    print(f"==> {name}: {'failed' if code else 'passed'} after {minutes} minutes", flush=True)
    write_record(MINUTES, read_record(MINUTES) | {name: minutes})
    return code == 0


def run_git(*words: str, check: bool = True, index: str = "") -> str | None:
    """Return git's output. If git fails, exit with its message; without `check`, return None."""
    environment = {**os.environ, **({"GIT_INDEX_FILE": index} if index else {})}
    argv = ["git", *words]
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=GIT_TIMEOUT_S, check=False)
    if done.returncode != 0 and check:
        sys.exit(f"The checks of a release need a git clone: {done.stderr.strip()}")
    return done.stdout.strip() if done.returncode == 0 else None


if __name__ == "__main__":
    sys.exit(main())
