"""Tests which versions of etcd may store a cluster's state."""

import pytest

from zlayer.errors import HostError
from zlayer.model.etcd_versions_core import (
    EtcdProgram,
    Version,
    check_data,
    find_required_version,
    find_version_problem,
    parse_version,
    read_version,
)


def test_a_version_is_read_from_what_etcd_prints() -> None:
    text = "etcd Version: 3.4.23\nGit SHA: Not provided (use ./build instead of go build)\nGo Version: go1.19.8\n"
    assert read_version(text) == (3, 4, 23)


@pytest.mark.parametrize("text", ["", "etcd: command failed", "Version: 3.4.23"])
def test_another_program_is_refused(text: str) -> None:
    with pytest.raises(HostError):
        read_version(text)


@pytest.mark.parametrize("version", [(2, 3, 8), (3, 3, 27), (3, 4, 21), (3, 5, 0), (3, 5, 2), (3, 5, 5)])
def test_versions_that_lose_writes_are_refused(version: tuple[int, int, int]) -> None:
    with pytest.raises(HostError, match="must not be used"):
        find_version_problem(version, "/usr/bin/etcd")


@pytest.mark.parametrize(
    ("version", "is_doubtful"),
    [((3, 4, 23), True), ((3, 4, 42), False), ((3, 5, 6), True), ((3, 5, 28), False), ((3, 6, 0), False)],
)
def test_versions_with_known_bugs_cause_a_warning(version: tuple[int, int, int], is_doubtful: bool) -> None:
    assert bool(find_version_problem(version, "etcd")) is is_doubtful


@pytest.mark.parametrize("text", ["", "3.5", "unknown"])
def test_a_text_without_a_version_has_none(text: str) -> None:
    assert parse_version(text) is None


@pytest.mark.parametrize(
    ("before", "after"),
    [("3.4.23", "3.4.45"), ("3.4.23", "3.5.16"), ("3.5.32", "3.6.0"), ("3.6.0", "3.7.1"), ("3.5.16", "3.4.23")],
)
def test_data_can_be_upgraded_by_one_minor_version(before: str, after: str) -> None:
    check_data(version(before), EtcdProgram("etcd", version(after)))  # etcd itself refuses downgrades


@pytest.mark.parametrize(
    ("before", "after", "step"),
    [
        ("3.4.23", "3.6.14", "3.5.32 or a later 3.5"),
        ("3.5.16", "3.6.14", "3.5.32 or a later 3.5"),
        ("3.5.32", "3.7.1", "3.6"),
    ],
)
def test_an_upgrade_cannot_skip_a_minor_version(before: str, after: str, step: str) -> None:
    with pytest.raises(HostError, match=f"install etcd {step} on every server"):
        check_data(version(before), EtcdProgram("etcd", version(after)))


@pytest.mark.parametrize(
    ("members", "joining", "needed"),
    [
        (("3.5.16", "3.5.33"), "3.4.23", "3.5"),
        (("3.4.23", "3.5.16"), "3.4.23", ""),
        (("3.4.23",), "3.5.16", ""),
        (("3.5.16",), "3.6.14", "3.5"),
        (("3.5.33",), "3.6.14", ""),
        ((), "3.6.14", ""),
    ],
)
def test_which_etcd_a_server_needs_to_join(members: tuple[str, ...], joining: str, needed: str) -> None:
    assert find_required_version([version(one) for one in members], version(joining)) == needed


def version(text: str) -> Version:
    found = parse_version(text)
    assert found is not None
    return found
