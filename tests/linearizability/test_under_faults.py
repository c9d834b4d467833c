"""The store of three servers stays linearizable under faults."""

import contextlib
from collections.abc import Sequence
from pathlib import Path

import pytest
from rig.seeds import choose_seed

from linearizability.client import ClientReport, Task
from linearizability.faults import ALL_FAULTS, LEADER, cause_fault
from linearizability.schedule import Fault, schedule_faults
from linearizability.servers import Clients, three_servers
from linearizability.verdict import find_faults, find_interrupted_terms, summary
from zlayer.config import StoreLimits

SOME = (Fault(LEADER, 0, 0.5, 1.5), Fault("is cut off", 1, 0.5, 2.0), Fault("stands still", 2, 0.3, 1.5))
SHORT_TIMEOUTS = StoreLimits(call_timeout_s=2.0, try_timeout_s=1.0)


def test_a_seed_determines_the_schedule_and_every_kind_occurs() -> None:
    kinds = list(ALL_FAULTS)
    first = schedule_faults(5, 120, kinds)
    assert first == schedule_faults(5, 120, kinds) != schedule_faults(6, 120, kinds)
    assert {one.kind for one in first[: len(kinds)]} == set(kinds)
    assert 110 < sum(one.after_s + one.lasts_s for one in first) < 135


def test_a_leader_term_that_others_interrupt_is_reported() -> None:
    assert find_interrupted_terms(["a/0", "a/1", "b/0", "c/0"]) == []
    assert find_interrupted_terms(["a/0", "b/0", "a/1"]) == ["a"]


def test_a_lost_acknowledged_write_is_reported() -> None:
    report = ClientReport(
        acknowledged=[("a", 1), ("b", 2), ("c", 9)],
        keys_at_end=["a"],
        read_started_ns=5,
        leader_writes=["1/0", "1/1"],
        leader_terms=["1/0"],
    )
    assert find_faults([report]) == [
        "b was acknowledged, and is lost",
        "1/1 of a leader was acknowledged, and is lost",
    ]


def run_clients(folder: Path, faults: Sequence[Fault], *, have_disks: bool, seed: int = 1) -> list[ClientReport]:
    """Cause the faults and return the reports of the three servers' clients."""
    with three_servers(folder, have_disks=have_disks) as servers:
        tasks = [
            Task(
                number=number,
                data=str(folder / server.name),
                output=str(folder / f"report{number}"),
                seed=seed,
                keeps_member=True,
                limits=SHORT_TIMEOUTS,
            )
            for number, server in enumerate(servers, start=1)
        ]
        clients = Clients(servers, tasks)
        with contextlib.ExitStack() as failing:
            failing.callback(clients.kill)
            clients.wait_until_ready()
            for fault in faults:
                cause_fault(servers, fault, ALL_FAULTS)
            reports = clients.end()
    print(summary(reports))
    return reports


@pytest.mark.root
@pytest.mark.timeout(200)
def test_the_store_is_linearizable_while_servers_fail(tmp_path: Path) -> None:
    reports = run_clients(tmp_path, SOME, have_disks=False)
    assert not find_faults(reports)
    assert sum(len(report.history) for report in reports) > 500


@pytest.mark.root
@pytest.mark.long
@pytest.mark.timeout(400)
def test_the_store_is_linearizable_under_every_kind_of_fault(tmp_path: Path) -> None:
    """Includes disk faults."""
    seed = choose_seed(default=1)
    faults = schedule_faults(seed, 1000, list(ALL_FAULTS))[: len(ALL_FAULTS)]
    reports = run_clients(tmp_path, faults, have_disks=True, seed=seed)
    assert not find_faults(reports)
