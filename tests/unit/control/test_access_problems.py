"""Credentials that will soon stop working are in the list of problems."""

from types import SimpleNamespace

import pytest

from zlayer.control.problems.access_core import DAY_S, find_ending_authority, find_ending_keys
from zlayer.model.security.access import ApiKeyRecord


def key(made_day: int, end_day: int, name: str = "ctx prod") -> ApiKeyRecord:
    times = {"made_at": made_day * DAY_S, "expires_at": end_day * DAY_S}
    return ApiKeyRecord(id=f"k{made_day}", name=name, sha256="", roles=("admin",), **times)


@pytest.mark.parametrize(
    ("keys", "subjects"),
    [
        ([key(20, 110)], ["k20"]),
        ([key(30, 120)], []),
        ([key(1, 91)], []),
        ([key(1, 0)], []),
        ([key(99, 106)], []),
        ([key(20, 110), key(99, 189)], []),
        ([key(20, 110), key(99, 189, "ci")], ["k20"]),
    ],
)
def test_a_key_is_reported_two_weeks_before_its_end(keys, subjects):
    assert [problem.subject for problem in find_ending_keys(keys, 100 * DAY_S)] == subjects


@pytest.mark.parametrize(("end_day", "count"), [(190, 0), (150, 1), (99, 0)])
def test_a_former_ca_is_reported_two_months_before_its_end(end_day, count):
    authority = SimpleNamespace(earlier=[SimpleNamespace(until=end_day * DAY_S)])
    assert len(list(find_ending_authority(authority, 100 * DAY_S))) == count
