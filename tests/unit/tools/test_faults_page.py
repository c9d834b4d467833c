"""FAULTS.md shows the tests that failed."""

import pytest
from rig.faults_page import FaultsPage


def write_page(path, outcome, rows):
    page, error = FaultsPage(path), "the deploy | timed out" if outcome == "failed" else None
    properties = [("fault", row) for row in rows]
    report = pytest.TestReport("t.py::test_disk", ("", 0, ""), {}, outcome, error, "call", user_properties=properties)
    page.pytest_runtest_logreport(report)
    page.pytest_sessionfinish()
    return path.read_text()


def test_a_failed_test_is_listed_until_it_passes(tmp_path):
    path = tmp_path / "FAULTS.md"
    assert "| t.py::test_disk | call | the deploy &#124; timed out |" in write_page(path, "failed", [])
    assert "| **failed:** full disk | 3 |" in write_page(path, "failed", ["| full disk | 3 |"])
    page = write_page(path, "passed", ["| full disk | 0 |"])
    assert ("| full disk | 0 |" in page, "test_disk" in page) == (True, False)
