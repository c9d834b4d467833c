"""`make release` runs each suite once for the same inputs, and continues where it has stopped."""

import json
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
TOOL = ROOT / "tools" / "release_checks.py"
SUITES, SHORT = map(runpy.run_path(str(TOOL)).get, ("ALL_SUITES", "SUITES"))
TARGETS = [suite.target for suite in SUITES]
ONLY_FOR_C = {"fuzz", "soak", "test-newest", "test-sanitized"}
FILES = ("csrc/a.c", "csrc/a_test.c", "csrc/a_fuzz.corpus", "zlayer/data/b.py", "docs/c.txt", "tests/FAULTS.md")
# Each target logs its name, and runs the script build/NAME.sh if there is one.
MAKEFILE = f"""\
{" ".join(set(TARGETS))} release:
\t@echo $@$(APPS) >>build/log; [ ! -e build/$@.sh ] || sh build/$@.sh
"""


def git(folder, *words):
    argv = ["git", "-c", "user.name=t", "-c", "user.email=t@example.com", *words]
    return subprocess.run(argv, cwd=folder, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def clone(tmp_path):
    for name, text in {**dict.fromkeys(FILES, "1"), "Makefile": MAKEFILE, ".gitignore": "build"}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "build").mkdir()
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "first")
    return tmp_path


def release(clone, *options, is_short=False):
    """Return the exit code, the targets that ran, and the output."""
    (clone / "build/log").write_text("")
    done = subprocess.run(
        [sys.executable, TOOL, *options, *["--all"] * (not is_short)], cwd=clone, capture_output=True, text=True
    )
    return done.returncode, (clone / "build/log").read_text().split(), done.stdout + done.stderr


def test_archives_are_built_after_the_suites_that_do_not_need_them(clone):
    assert release(clone)[:2] == (0, [*TARGETS[:-2], "release", "test-server", "test-arm64"])


def test_the_short_release_checks_the_c_code_only_if_it_has_changed_and_records_its_minutes(clone):
    git(clone, "tag", next(suite.passed_at for suite in SHORT if suite.passed_at))
    apps = ["test-appsdjango", "wordpress", "shop"]
    expected = ["test", "test-more", "test-oldest", "test-histories", *apps, "test-long", "release", "test-server"]
    assert release(clone, is_short=True)[:2] == (0, expected)
    assert "test-long MARK=release" in json.loads((clone / "build/release-minutes.json").read_text())
    (clone / "csrc/a.c").write_text("2")
    assert release(clone, is_short=True)[1] == [*expected[:3], "test-sanitized", "fuzz", *expected[3:]]
    assert {"fuzz", "test-histories", "test-server"} <= set(release(clone)[1]), "a short run is no pass of a full one"


def test_a_second_run_repeats_no_suite(clone):
    release(clone)
    assert release(clone)[:2] == (0, ["release"])


def test_a_run_continues_after_failures_lists_them_and_repeats_only_those(clone):
    for name in ("faults", "soak"):
        (clone / f"build/{name}.sh").write_text("test -e build/fixed")
    code, targets, output = release(clone)
    assert (code, len(targets)) == (1, len(TARGETS) + 1)
    assert output.splitlines()[-4:-1] == ["These checks have failed:", "  make faults", "  make soak"]
    (clone / "build/fixed").touch()
    (clone / "csrc/a.c").write_text("2")
    code, targets, output = release(clone, "--failed")
    assert (code, targets, "fuzz: csrc/a.c changed" in output) == (0, ["faults", "soak", "release"], True)


def test_suites_that_never_ran_are_not_passed_by_repeating_failures(clone):
    assert release(clone, "--failed")[:2] == (1, ["release"])


def test_suites_without_their_archives_count_as_failed(clone):
    (clone / "build/release.sh").write_text("exit 1")
    code, targets, output = release(clone)
    assert (code, targets[-1], "make release UNTESTED=1\n  make test-server" in output) == (1, "release", True)
    (clone / "build/release.sh").unlink()
    assert release(clone, "--failed")[:2] == (0, ["release", "test-server", "test-arm64"])


@pytest.mark.parametrize(
    ("changed", "due"),
    [
        ("zlayer/data/b.py", set(TARGETS) - ONLY_FOR_C),
        ("zlayer/data/new.py", set(TARGETS) - ONLY_FOR_C),
        ("csrc/a.c", set(TARGETS)),
        ("csrc/a_test.c", {"test", "test-more", "test-arm64"}),
        ("docs/c.txt", {"test", "test-more"}),
        ("csrc/a_fuzz.corpus", set()),
        ("tests/FAULTS.md", set()),
    ],
)
@pytest.mark.long
def test_a_dry_run_lists_the_suites_that_a_change_concerns(clone, changed, due):
    release(clone)
    (clone / changed).write_text("2")
    expected = [f"{suite.name}: {changed} changed" for suite in SUITES if suite.target in due]
    for options in (["--dry-run"], ["--since", "HEAD"]):
        code, targets, output = release(clone, *options)
        assert (code, targets) == (0, [])
        assert output.splitlines() == (expected or ["all suites have passed with these files"])
    assert git(clone, "diff", "--cached") == ""


def test_a_changed_long_test_repeats_only_its_group(clone):
    release(clone)
    (clone / "tests/e2e/data").mkdir(parents=True)
    (clone / "tests/e2e/data/test_new.py").write_text("")
    (clone / "build/test-long.sh").write_text('echo "$PARTS" >>build/log')
    assert release(clone)[:2] == (0, ["test", "test-more", "test-long", "e2e/data", "release"])


@pytest.mark.parametrize("changed", ["tests/histories/real.py", "tools/release_checks.py"])
def test_a_file_that_only_the_first_group_uses_repeats_no_other_group(clone, changed):
    (clone / changed).parent.mkdir(parents=True)
    (clone / changed).write_text("")
    output = release(clone, "--since", "HEAD")[2]
    assert re.findall("PARTS='(.*)'", output) == ["unit native histories conformance"]


def test_only_the_histories_import_their_modules():
    imports = re.compile(r"^ *(?:from|import) histories\b(?!\.failover)", re.MULTILINE)
    folders = {file.parent for file in (ROOT / "tests").rglob("*.py") if imports.search(file.read_text())}
    assert folders == {ROOT / "tests/histories" / name for name in ("", "recovery", "failover")}


def test_each_test_file_is_in_one_group_and_imports_no_test_file_of_another():
    tests, groups = ROOT / "tests", {}
    for suite in SUITES:
        for path in (found for part in suite.parts.split() for found in tests.glob(part)):
            for file in path.rglob("test_*.py") if path.is_dir() else [path]:
                assert groups.setdefault(file, suite.name) == suite.name
    assert set(groups) == set(tests.rglob("test_*.py")) - set(tests.glob("linearizability/*"))  # of `faults`
    for file, group in groups.items():
        for module in re.findall(r"^ *(?:from|import) ([\w.]+\.test_\w+)", file.read_text(), re.MULTILINE):
            assert groups[tests / f"{module.replace('.', '/')}.py"] == group, (file, module)


def test_an_edit_during_the_run_does_not_count_as_tested(clone):
    (clone / "build/fuzz.sh").write_text("echo 2 >csrc/a.c")
    code, _, output = release(clone)
    assert (code, "fuzz: csrc/a.c changed" in output) == (1, True)


def test_a_variable_cannot_narrow_a_suite(clone, monkeypatch):
    monkeypatch.setenv("APPS", "gitea")
    assert "test-apps" in release(clone)[1]


def test_a_suite_whose_tree_was_collected_runs_again(clone):
    (clone / "docs/c.txt").write_text("2")
    release(clone)
    git(clone, "checkout", ".")
    git(clone, "prune")
    assert "test: git no longer has" in release(clone, "--dry-run")[2]


def test_an_unknown_commit_is_refused(clone):
    code, _, output = release(clone, "--since", "1234567")
    assert (code, "no commit 1234567" in output) == (2, True)


@pytest.mark.parametrize("suite", [*SUITES, *SHORT], ids=lambda suite: suite.name)
def test_each_suite_names_a_target_and_existing_files(suite):
    assert f"\n{suite.target}:" in (ROOT / "Makefile").read_text()
    assert [path for path in suite.inputs if path[0] not in ":." and not any(ROOT.glob(path))] == []


def test_make_release_runs_the_checks_unless_it_is_untested():
    def list_steps(*words):
        return subprocess.run(["make", "-n", "release", *words], cwd=ROOT, capture_output=True, text=True).stdout

    assert ("release_checks.py" in list_steps(), "release/build.sh" in list_steps()) == (True, False)
    untested = list_steps("UNTESTED=1")
    assert ("release_checks.py" in untested, "release/build.sh" in untested) == (False, True)
