"""A node's history over days: sums, paths, privacy, and faults of its file and clock."""

import random
import re
import sqlite3
import zlib
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.seeds import choose_seed

from zlayer.errors import HostError
from zlayer.model.history import HistoryView
from zlayer.model.orders import DeploymentVersion
from zlayer.node.history import add_answers, plan_query
from zlayer.node.history.breaks_core import MAX_TRIALS
from zlayer.node.history.file import FILE_NAME, open_history
from zlayer.node.history.ledger import Ledger
from zlayer.node.history.paths_core import MAX_PATHS, name_path
from zlayer.node.history.sampler import Cursor, Reading
from zlayer.node.history.sums_core import DAY_S, Sums
from zlayer.node.history.visitors_core import Visit

START = 1_800_000_000.0  # a whole hour


class Node:
    """A node that serves `shop/web`."""

    name, cpu_millicores = "node-1", 2000

    def __init__(self, folder: Path) -> None:
        self.folder, self.now = folder, START
        self.start()

    def start(self, created_at: float = 1.0, revision: int = 1) -> None:
        self.ledger = Ledger(self.folder)
        self.ledger.set_services({"shop/web": DeploymentVersion("shop", created_at, revision)})

    def serve(self, *visits: Visit, after_s: float = 5.0, memory: tuple[int, ...] = ()) -> None:
        self.now += after_s
        sums = Sums(counted_s=5, requests=len(visits), errors=sum(visit.status >= 500 for visit in visits))
        containers = [("shop/web", Sums(cpu_s=2.5, memory_bytes=size)) for size in memory]
        self.ledger.add(self.now - 1, 5, containers, Reading(Cursor(), [("shop/web", sums)], list(visits), []))

    def read(self, since_s: float = 3600, until_s: float = 0, created_at: float = 1.0) -> HistoryView:
        query = plan_query(self.now - since_s, self.now - until_s, self.now, has_paths=True)
        query = msgspec.structs.replace(query, deployment="shop", created_at=created_at)
        return add_answers(query, [(self, self.ledger.read(query))], self.now)

    def stored_bytes(self) -> bytes:
        self.ledger.store()
        with closing(sqlite3.connect(self.folder / FILE_NAME)) as file:
            rows = file.execute("select row from paths300 union select row from paths3600 union select row from state")
            return b"".join(zlib.decompress(row) for (row,) in rows)


def get(path: str, status: int = 200, took_us: int = 1000, revision: int = 1) -> Visit:
    return Visit("shop/web", f"GET {path}", status, took_us, 1, revision, is_evidence=True)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_every_range_has_exactly_its_requests(node: Node) -> None:
    chance, times = random.Random(choose_seed()), []
    for _ in range(150):
        count = chance.randrange(9)
        node.serve(*[get("/")] * count, after_s=chance.choice((5, 5, 55, 290, 3000, 2 * DAY_S)))
        times += [node.now - 1] * count
        if chance.random() < 0.1:
            node.ledger.store()
            node.start()
        since_s = chance.choice((600, 3600, DAY_S, 7 * DAY_S, 30 * DAY_S)) * chance.choice((1, chance.random()))
        view = node.read(since_s, since_s * chance.choice((0, chance.random())))
        assert view.total.requests == sum(view.since <= at < view.until for at in times)
        assert sum(path.requests for path in view.paths) == sum(
            view.paths_since <= at < view.paths_until for at in times
        )


def test_a_path_is_compared_with_the_day_before(node: Node) -> None:
    node.serve(*[get("/report", took_us=400_000)] * 20)
    node.serve(*[get("/report", 500, 3_100_000, revision=7)] * 20, after_s=DAY_S)
    (path,) = node.read().paths
    assert (path.p95_us, path.errors, path.failed_revisions) == (3_100_000, 20, (7,))
    assert (path.day_before.p95_us, path.day_before.errors) == (400_000, 0)


def test_errors_begin_with_a_revision_only_if_its_code_is_the_first_that_fails(tmp_path: Path) -> None:
    chance = random.Random(choose_seed())
    for number in range(25):
        node, guilty, is_broken, is_down = Node(tmp_path / str(number)), set(), False, False
        for revision in range(1, 6):
            was_failing, is_broken = is_broken or is_down, chance.random() < 0.4
            if is_broken and not was_failing:
                guilty.add(revision)
            node.start(revision=revision)
            for phase in range(3):  # something outside of the cluster fails and recovers, long after the deploy
                is_down = is_down if phase == 0 else chance.random() < 0.3
                visits = [get("/cart", 500 if is_broken or is_down else 200, revision=revision)]
                node.serve(*visits * chance.choice((2, 3, 20)), after_s=chance.choice((700, 4000)))
            node.ledger.store()
        (path,) = node.read(DAY_S).paths
        assert path.first_errors.keys() == guilty


def test_a_path_with_many_refusals_is_named_beside_busier_ones(node: Node) -> None:
    busy = [get(f"/{letter}") for letter in "abcdefghijklmnopqrst" for _ in range(30)]
    node.serve(*busy, *[get("/login", status) for status in (401, 403, 429, 429, 429)])
    node.serve(after_s=600)
    (login,) = (path for path in node.read().paths if path.path == "GET /login")
    assert (login.errors, login.denied, login.limited) == (0, 2, 3)


def test_memory_is_the_peak_of_the_containers_that_ran_together(node: Node) -> None:
    for memory in ((100,), (110,), (60, 60), (90,)):
        node.serve(memory=memory)
    assert [(point.memory_bytes, point.cpu_millicores) for point in node.read().points] == [(120, 625)]


@pytest.mark.parametrize("count", [10_000, pytest.param(1_000_000, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
def test_many_different_paths_hide_neither_a_slow_nor_a_failing_one(node: Node, count: int) -> None:
    for batch in range(count // 1000):
        rare = (get("/checkout", 500), get("/report", took_us=3_000_000))
        node.serve(*(get(f"/once{batch}-{number}/page") for number in range(998)), *rare)
        assert len(node.ledger._paths["shop/web"]) <= MAX_PATHS
        assert len(node.ledger._state.trials["shop/web"]) <= MAX_TRIALS
    named = {path.path: path.requests for path in node.read(DAY_S).paths}
    assert named == {"GET /checkout": count // 1000, "GET /report": count // 1000, "(other)": count * 998 // 1000}
    assert b"once" not in node.stored_bytes()


@pytest.mark.parametrize(
    ("target", "is_cut", "name"),
    [
        (b"/api/v1/users/17/mail?token=a", False, "/api/v1/users/*"),
        (b"/reset/9f3a/ada@example.com", False, "/reset/*/*"),
        (b"/files/secr", True, "/files/*"),
        (b"/files/all?q=lo", True, "/files/all"),
        (b"http://shop.example/cart", False, "/cart"),
    ],
)
def test_a_name_has_only_short_words(target: bytes, is_cut: bool, name: str) -> None:
    assert name_path("GET", target, is_cut=is_cut) == f"GET {name}"


def test_no_visitor_gets_markup_or_control_characters_into_a_name() -> None:
    chance = random.Random(choose_seed())
    for _ in range(2000):
        target = bytes(chance.choices(b"///aav1<>\x1b\n\xff`@[%", k=12))
        assert re.fullmatch(r"GET /[a-z0-9/*]*", name_path("GET", target, is_cut=False))


def test_a_later_deployment_with_the_same_name_gets_nothing(node: Node) -> None:
    node.serve(*[get("/alice")] * 2, memory=(1,))
    assert b"alice" in node.stored_bytes()
    before_the_orders = node.read(created_at=2.0)
    node.start(created_at=2.0)
    for view in (before_the_orders, node.read(created_at=2.0)):
        assert (view.points, view.paths, view.usage) == ((), (), ())
    node.serve()
    assert b"alice" not in node.stored_bytes()


def test_a_clock_that_jumps_away_and_back_loses_only_the_oldest_rows(node: Node) -> None:
    for _ in range(24):
        node.serve(get("/"), after_s=3600)
    for jump_s in (400 * DAY_S, -400 * DAY_S - START, START):
        node.serve(after_s=jump_s)
    assert node.read(30 * DAY_S).total.requests == 21


def test_any_damage_ends_with_a_working_history(node: Node) -> None:
    chance, path = random.Random(choose_seed()), node.folder / FILE_NAME
    node.serve(*[get("/")] * 2)
    node.ledger.store()
    sound = path.read_bytes()
    used = [index for index, byte in enumerate(sound[: 1 << 16]) if byte]
    for _ in range(30):
        damaged = bytearray(sound)
        for index in chance.sample(used, chance.choice((1, 3, 100))):
            damaged[index] = chance.randrange(256)
        path.write_bytes(damaged[: chance.choice((None, None, 5000))])
        node.start()
        with suppress(HostError):
            node.read(DAY_S)
        for count in (0, 7, 0):
            node.serve(*[get("/")] * count, after_s=60)
        assert 7 in [point.requests for point in node.read(120).points]


@pytest.mark.parametrize(
    ("answers", "reported"),  # revision, status, number; then revision, where it worked, errors
    [
        ([(1, 200, 1), (2, 500, 10)], [(2, 1, 10)]),
        ([(1, 200, 5), (2, 500, 6), (1, 200, 50), (2, 500, 6)], [(2, 1, 12)]),  # old replicas serve, too
        ([(1, 200, 5), (2, 500, 10), (3, 500, 10)], [(3, 1, 10)]),  # a fix that does not help
        ([(1, 200, 5), (2, 200, 10), (2, 500, 99)], []),  # the database fails later
        ([(1, 200, 5), (2, 500, 99), (2, 200, 10)], []),
        ([(1, 500, 5), (2, 500, 10)], [(2, 0, 10)]),
        ([(1, 403, 5), (2, 500, 10)], [(2, 0, 10)]),
    ],
)
def test_a_revision_is_blamed_only_for_what_it_changed(node: Node, answers: Any, reported: Any) -> None:
    for revision, status, count in answers:
        node.serve(*[get("/checkout", status, revision=revision)] * count)
    assert [(path.revision, path.worked_in, path.errors) for path in node.ledger.failing_paths()] == reported


def test_the_rollback_leads_to_the_last_deploy_with_which_the_path_worked(node: Node) -> None:
    node.start(revision=6)  # 2 to 5 have changed other services, and 6 is being rolled out
    node.serve(get("/checkout"))
    node.serve(get("/checkout", 500, revision=6))
    assert [path.worked_in for path in node.ledger.failing_paths()] == [5]


def test_the_95th_percentile_of_many_stored_periods_is_near_the_true_one(node: Node) -> None:
    chance, times_us = random.Random(choose_seed()), []
    for _ in range(48):
        median_us = chance.uniform(10_000, 50_000)
        times_us += [int(median_us * chance.lognormvariate(0, 0.7)) for _ in range(200)]
        node.serve(*(get("/", took_us=took_us) for took_us in times_us[-200:]), after_s=300)
    assert node.read(DAY_S).paths[0].p95_us == pytest.approx(sorted(times_us)[len(times_us) * 95 // 100], rel=0.2)


def test_a_header_that_forbids_writes_counts_as_damage(node: Node) -> None:
    with (node.folder / FILE_NAME).open("r+b") as file:
        file.seek(18)  # the "file format write version"
        file.write(b"\x09")
    for count in (0, 7, 0):
        node.serve(*[get("/")] * count, after_s=60)
    assert node.read().total.requests == 7


def test_removing_a_service_needs_no_larger_journal(node: Node) -> None:
    row, journal = Sums(note=random.Random(1).randbytes(1000).hex()), node.folder / f"{FILE_NAME}-journal"
    with open_history(node.folder) as file:
        for at in range(600):
            for series in ("shop/web", "a/a", "b/b", "c/c"):
                file.sums.write(series, 300, {at: row})
    before = journal.stat().st_size
    node.ledger.set_services({})
    assert (node.ledger.read_stored("shop/web", 300, 0, 600), journal.stat().st_size) == ({}, before)
