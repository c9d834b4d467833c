"""The table of benchmark goals, and the verdict for a measured ratio."""

import pytest

from benchmarks.goals import GOALS, LIMITS, NOT_SERVED, Goal, verdict

GOAL = Goal(1.35, 1.7)


@pytest.mark.parametrize(
    ("median", "q3", "word"),
    [
        (1.8, 1.9, "stretch"),
        (1.7, 1.9, "stretch"),
        (1.4, 1.9, "must"),
        (1.35, 1.36, "must"),
        (1.3, 1.4, "within noise"),
        (1.3, 1.35, "within noise"),
        (1.3, 1.34, "MISSED"),
    ],
)
def test_a_goal_is_missed_only_when_the_upper_quartile_is_below_it(median: float, q3: float, word: str) -> None:
    assert verdict(GOAL, median, q3) == word


def test_without_a_stretch_goal_the_best_verdict_is_must() -> None:
    assert verdict(Goal(1.0), 9.0, 9.0) == "must"


def test_a_goal_without_a_must_is_never_missed() -> None:
    assert [verdict(Goal(0.0, 0.95), ratio, ratio) for ratio in (0.1, 0.95)] == ["below stretch", "stretch"]


def test_no_stretch_is_easier_than_its_must() -> None:
    for cases in GOALS.values():
        for goals in cases.values():
            assert all(goal.stretch is None or goal.stretch > goal.must >= 0 for goal in goals.values())


def test_all_planned_cases_have_goals() -> None:
    assert [*GOALS["proxy"], *NOT_SERVED.get("proxy", {})] == [
        "h1-128-c64", "h1-128-c64-syscalls", "h1-128-c512", "h1-16k", "h1-1m", "tunnel", "p99-half-load", "idle-plain",
        "tls13-128", "tls13-handshake", "h2-tls-128", "idle-tls",
        "rules-none", "rules-headers", "auth-basic", "auth-session", "auth-forward", "gzip-2k", "gzip-20k", "gzip-200k",
        "hit-128", "hit-16k", "hit-1m", "hit-h2-tls-128", "hit-h2-tls-16k", "hit-h2-tls-1m", "cache-miss",
        "site-128", "site-h2-tls-16k", "h1-post",
    ]  # fmt: skip
    assert list(GOALS["images"]) == ["pull-8x64m", "pull-40-small", "repull-one-changed"]
    assert list(GOALS["runtime"]) == ["start-to-200", "start-50"]
    assert {*GOALS["lifecycle"], *NOT_SERVED.get("lifecycle", {})} == {
        "deploy-20x2",
        "wake-frozen",
        "wake-stopped",
        "beside-computing-build",
        "beside-writing-build",
    }
    assert list(GOALS["dns"]) == ["a-1000", "srv-1000", "busy-control"]
    assert "place-5000-nodes" in GOALS["scheduler"]
    assert list(GOALS["api"]) == ["idle-20-services", "idle-20-services-cpu", "list-auth-limits-metrics"]


def test_every_limit_that_a_goal_names_has_its_value() -> None:
    named = {peer for cases in GOALS.values() for goals in cases.values() for peer in goals}
    assert {peer for peer in named if peer.startswith(("limit-", "c1m-"))} == LIMITS.keys()


def test_the_required_ratios_are_unchanged() -> None:
    proxy, images, runtime = GOALS["proxy"], GOALS["images"], GOALS["runtime"]
    assert {peer: goal.must for peer, goal in proxy["h1-128-c64"].items()} == {"haproxy": 1.35, "nginx": 1.15}
    assert {peer: goal.must for peer, goal in proxy["h1-128-c512"].items()} == {"haproxy": 1.5, "nginx": 1.4}
    assert proxy["p99-half-load"]["nginx"].must == pytest.approx(1 / 1.2)
    assert {goal.must for goals in images.values() for goal in goals.values()} == {2.0}
    assert {peer: goal.must for peer, goal in GOALS["dns"]["a-1000"].items()} == {
        "unbound": 1.0,
        "knot": 0.95,
        "udp-floor": 0.9,
    }
    assert (runtime["start-to-200"]["podman"].must, runtime["start-50"]["podman"].must) == (1.0, 2.0)
