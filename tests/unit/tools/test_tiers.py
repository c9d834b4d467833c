"""Each test that is not long belongs to exactly one tier, and tests that cannot run are listed."""

import os
import random
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from rig.seeds import choose_seed
from rig.tiers import TESTS, order_for_workers

RIG = Path(__file__).parents[2] / "rig"
FILES = {
    "unit/test_a.py": {"unit": "", "unit_long": "long", "unit_root": "root"},
    "e2e/data/test_b.py": {"smoke": "smoke", "data": "", "data_long": "long"},
    "e2e/api/test_c.py": {"api": ""},
}
PROMISES = (  # a real test of each main promise of the README
    "e2e/api/test_e2e_dashboard_tour.py::test_an_operator_sees_services",
    "e2e/cli/test_e2e_machine_add.py::test_two_empty_servers_become_a_cluster",
    "e2e/data/test_e2e_lost_minute.py::test_a_restore_to_a_chosen_time",
    "e2e/data/test_e2e_lost_minute.py::test_a_new_machine_recovers",
    "cluster/test_cluster_chaos.py::test_a_new_leader_decides",
    "cluster/test_cluster_lost_node.py::test_replicas_of_a_lost_node_are_replaced",
    "e2e/convert/test_e2e_like_docker.py::test_a_project_behaves_as_under_docker",
    "cluster/test_cluster_failover.py::test_a_synchronous_standby_takes_over",
    "cluster/availability/test_cluster_lost.py::test_a_recovery_takes",
    "cluster/availability/test_cluster_maintenance.py::test_a_drain_keeps_the_database",
)
LACKING = "from rig import tiers\ntiers.find_missing_privileges = lambda: {!r}\npytest_plugins = ['rig.tiers']\n"


def run_pytest(folder, *options, missing=None):
    """Return the exit code, the tests that passed, and the output."""
    (folder / "rig").mkdir()
    shutil.copy(RIG / "tiers.py", folder / "rig")
    (folder / "conftest.py").write_text(LACKING.format(missing))
    for name, tests in FILES.items():
        (folder / name).parent.mkdir(parents=True)
        parts = (f"@pytest.mark.{mark or 'plain'}\ndef test_{test}(): pass\n" for test, mark in tests.items())
        (folder / name).write_text("import pytest\n" + "".join(parts))
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "ZL_LEFT_OUT": str(folder / "left-out")}
    argv = [sys.executable, "-m", "pytest", "-rp", "-Wignore", ".", *options]
    done = subprocess.run(argv, cwd=folder, env=env, capture_output=True, text=True)
    passed = [line.partition("::test_")[2] for line in done.stdout.splitlines() if line.startswith("PASSED")]
    return done.returncode, passed, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("options", "tests"),
    [
        (["--tier=first"], ["smoke", "unit", "unit_root"]),
        (["--tier=more"], ["api", "data"]),
        (["--tier=first", "--area=data"], ["smoke", "data", "unit", "unit_root"]),
    ],
)
def test_a_tier_has_its_tests(tmp_path, options, tests):
    assert run_pytest(tmp_path, *options)[:2] == (0, tests)
    assert not (tmp_path / "left-out").exists()


def test_an_unknown_area_is_refused_with_the_known_ones(tmp_path):
    code, _, output = run_pytest(tmp_path, "--tier=first", "--area=dta")
    assert (code, "choose from: api data" in output) == (pytest.ExitCode.USAGE_ERROR, True)


def test_tests_that_need_privileges_are_left_out_and_listed(tmp_path):
    assert run_pytest(tmp_path, "--tier=first", missing="uid 0 lacks CAP_NET_ADMIN")[:2] == (0, ["smoke", "unit"])
    assert (tmp_path / "left-out").read_text() == "unit/test_a.py::test_unit_root\tuid 0 lacks CAP_NET_ADMIN\n"


def make_items(folder, sizes):
    paths = (TESTS / folder / f"test_{folder}_{number}.py" for number in range(len(sizes)))
    return [SimpleNamespace(path=path) for path, size in zip(paths, sizes, strict=True) for _ in range(size)]


def test_each_worker_begins_with_slow_tests():
    items = make_items("cluster", [2, 2]) + make_items("e2e", [2, 2]) + make_items("unit", [33])
    ordered = order_for_workers(items, workers=4)
    slow_places = [place for place, item in enumerate(ordered) if item.path.parent.name != "unit"]
    assert slow_places == [0, 1, 10, 11, 20, 21, 30, 31]


def test_the_order_has_each_test_once():
    draw = random.Random(choose_seed())
    for _ in range(500):
        sizes = {folder: draw.choices((1, 2, 30), k=draw.randrange(5)) for folder in ("cluster", "e2e", "unit")}
        items = [item for folder in sizes for item in make_items(folder, sizes[folder])]
        workers = draw.randint(1, 8)
        assert sorted(map(id, order_for_workers(items, workers))) == sorted(map(id, items)), (sizes, workers)


def test_ci_selects_a_real_test_of_each_promise():
    files = [f"tests/{name.partition('::')[0]}" for name in PROMISES]
    argv = [sys.executable, "-m", "pytest", "-q", "--collect-only", "--tier=more", *files]
    selected = subprocess.run(argv, cwd=RIG.parents[1], capture_output=True, text=True, check=True).stdout
    assert [name for name in PROMISES if name not in selected] == []
