"""Which problems are open, and when a target gets a message about them."""

import random
from typing import Any

import msgspec
import pytest

from zlayer.config import NoticeLimits
from zlayer.control.problems.kinds_core import Observation, Problem
from zlayer.model.notices import DeliveryRecord, OpenProblem, ProblemKind
from zlayer.observability.notifications.message import create_message
from zlayer.observability.notifications.notices_core import (
    Due,
    News,
    count_held_back,
    find_due,
    is_last,
    note_failed,
    note_sent,
    update_problems,
    without_finished,
)

LIMITS = NoticeLimits()
PHONE = "phone"
SUBJECTS: dict[str, ProblemKind] = {
    "shop/web": "service",
    "shop/db": "service",
    "db1": "node",
    "shop": "deploy",
    "shop/report": "job",
}


class World:
    """The leader's loop on a virtual clock, with one target."""

    def __init__(self, limits: NoticeLimits = LIMITS) -> None:
        self.limits = limits
        self.now = 1_000_000.0
        self.present: dict[str, Problem] = {}
        self.problems: dict[str, OpenProblem] = {}
        self.delivery = DeliveryRecord()
        self.messages: list[tuple[float, str, dict[str, str]]] = []  # time, title, state by problem
        self.gone: set[str] = set()  # IDs of subjects that were removed
        self.accepts = True
        self.kills = 0  # leaders to kill after a message, before its record is written

    def fail(self, subject: str, **fields: str) -> None:
        kind = SUBJECTS[subject]
        problem = Problem(kind=kind, subject=subject, summary=f"{subject} failed", since=self.now, **fields)
        self.present[problem.id] = problem

    def repair(self, subject: str) -> None:
        del self.present[f"{SUBJECTS[subject]}/{subject}"]

    def run(self, seconds_s: float) -> None:
        """Check every 5 seconds, as the loop does."""
        end = self.now + seconds_s
        while self.now < end:
            self.step()
            self.now += self.limits.check_s

    def step(self) -> None:
        good = {f"{kind}/{subject}" for subject, kind in SUBJECTS.items()} - self.gone
        problems = update_problems(self.problems, Observation(self.present, good), self.now, self.limits)
        self.problems = without_finished(problems, {PHONE: 0.0})
        due = find_due(PHONE, 0.0, self.delivery, self.problems, self.now, self.limits)
        self.delivery = count_held_back(due, self.delivery, self.now, self.limits)
        if due.news and due.at <= self.now:
            self.send(due)

    def send(self, due: Due) -> None:
        if not self.accepts:
            self.delivery = note_failed(self.delivery, "refused", self.now)
            return
        last = is_last(self.delivery, self.now, self.limits)
        held_back = self.delivery.held_back
        message = create_message("a", due.news, self.problems, self.now, held_back=held_back, is_last=last)
        self.messages.append((self.now, message.title, {note.id: note.state for note in message.problems}))
        self.text = message.text
        if self.kills:
            self.kills -= 1
            return
        self.delivery, self.problems = note_sent(
            PHONE, due.news, self.now, self.delivery, self.problems, self.now, self.limits
        )


@pytest.fixture
def world() -> World:
    return World()


def test_a_service_is_reported_within_two_minutes_and_when_it_is_ready_again(world: World) -> None:
    failed_at = world.now
    world.fail("shop/web")
    world.run(600)
    ((sent_at, title, _),) = world.messages
    assert (title, 115 <= sent_at - failed_at <= 120) == ("shop/web failed", True)
    repaired_at = world.now
    world.repair("shop/web")
    world.run(600)
    (_, (sent_at, title, _)) = world.messages
    assert (title, 90 <= sent_at - repaired_at <= 105) == ("shop/web is ready again", True)
    assert world.problems == {}


def test_a_short_failure_sends_nothing(world: World) -> None:
    world.fail("shop/web")
    world.run(80)
    world.repair("shop/web")
    world.run(600)
    assert (world.messages, world.problems) == ([], {})


def test_problems_within_half_a_minute_are_one_message(world: World) -> None:
    begun_at = world.now
    world.fail("shop")
    world.run(20)
    world.fail("shop/report")
    world.run(60)
    ((sent_at, title, states),) = world.messages
    assert (title, sent_at - begun_at) == ("2 problems: shop, shop/report", 30)
    assert states == {"deploy/shop": "new", "job/shop/report": "new"}


def test_a_lost_node_reports_its_services(world: World) -> None:
    world.fail("db1")
    world.fail("shop/web", part_of="node/db1")
    world.fail("shop/db", part_of="node/db1")
    world.run(600)
    ((_, title, _),) = world.messages
    assert title == "db1 failed"
    assert "Without a ready replica: shop/db, shop/web" in world.text
    for subject in ("db1", "shop/web"):
        world.repair(subject)
    world.run(600)
    assert [states for _, _, states in world.messages][1:] == [{"node/db1": "resolved"}, {"service/shop/db": "new"}]


def test_a_stopped_service_ends_its_problem(world: World) -> None:
    world.fail("shop/web")
    world.run(300)
    world.repair("shop/web")
    world.gone.add("service/shop/web")
    world.run(60)
    assert [title for _, title, _ in world.messages] == ["shop/web failed", "shop/web was stopped or removed"]
    assert world.problems == {}


def test_the_next_failed_deploy_is_a_new_message(world: World) -> None:
    for revision in ("1", "2"):
        world.fail("shop", occurrence=revision)
        world.run(300)
    assert [states for _, _, states in world.messages] == [{"deploy/shop": "new"}] * 2


def test_open_problems_are_repeated_once_a_day_in_one_message(world: World) -> None:
    world.fail("shop")
    world.run(3600)
    world.fail("db1")
    world.run(2 * 86400)
    repeated = [states for _, _, states in world.messages[2:]]
    assert repeated == [{"deploy/shop": "open", "node/db1": "open"}] * len(repeated)
    assert len(repeated) in (1, 2)


def test_a_target_gets_ten_messages_an_hour_and_then_a_summary(world: World) -> None:
    for revision in range(30):
        world.fail("shop", occurrence=str(revision))
        world.run(60)
    assert len(world.messages) == 10
    assert "all but new errors are collected" in world.text
    world.run(3600)
    assert "changes were held back" in world.text
    assert world.messages[-1][2] == {"deploy/shop": "new"}


def test_a_receiver_that_was_down_gets_everything_later(world: World) -> None:
    world.accepts = False
    world.fail("shop")
    world.run(600)
    world.repair("shop")
    world.run(600)
    assert world.delivery.problem == "refused"
    world.accepts = True
    world.run(1000)
    assert [states for _, _, states in world.messages] == [{"deploy/shop": "resolved"}]
    assert (world.problems, world.delivery.problem) == ({}, "")


def add(world: World, kind: str, subject: str, **fields: Any) -> None:
    problem = Problem(kind=kind, subject=subject, summary=f"{kind} of {subject}", **fields)
    world.present[problem.id] = problem


def test_the_limit_of_messages_does_not_hide_a_new_outage() -> None:
    world = World()
    for _ in range(8):
        add(world, "job", "shop/cron", severity="error")
        world.run(60)
        world.present.clear()
        world.run(60)
    assert len(world.messages) == LIMITS.max_messages + 1
    add(world, "requests", "shop/web", severity="error", is_due=True)
    world.run(60)
    assert world.messages[-1][2]["requests/shop/web"] == "new"


@pytest.mark.parametrize("pause_s", [20, 90])
def test_every_failover_is_sent_even_beyond_the_limit_of_messages(world: World, pause_s: float) -> None:
    for number in range(1, LIMITS.max_messages + 5):
        add(world, "failover", "shop/db", occurrence=str(number), cause=f"to box-{number}", is_due=True)
        world.run(pause_s)
        assert len(world.messages) == number
        assert f"Cause: to box-{number}\n" in world.text
    world.fail("shop")
    world.run(600)
    assert len(world.messages) == number


def test_the_end_of_a_report_about_a_downtime_is_no_message() -> None:
    world = World()
    add(world, "downtime", "box-1")
    world.run(600)
    world.present.clear()
    world.run(600)
    assert [title for _, title, _ in world.messages] == ["downtime of box-1"]


def test_notices_are_one_message_a_week_and_their_end_is_none() -> None:
    world = World(NoticeLimits(check_s=600.0))
    add(world, "image", "shop/web", severity="notice")
    world.run(86400)
    add(world, "image", "shop/db", severity="notice")
    add(world, "reboot", "db1", severity="notice")
    world.run(5 * 86400)
    assert [title for _, title, _ in world.messages] == ["image of shop/web"]
    world.run(20 * 86400)
    world.present.clear()
    world.run(20 * 86400)
    assert [title for _, title, _ in world.messages] == ["image of shop/web", "3 updates"]
    assert world.problems == {}


def test_missing_backups_are_not_repeated_and_silent_problems_not_sent() -> None:
    world = World(NoticeLimits(check_s=600.0))
    add(world, "no-backup", "shop/db")
    add(world, "service", "shop-preview-a/web", is_silent=True)
    world.run(3 * 86400)
    assert [states for _, _, states in world.messages] == [{"no-backup/shop/db": "new"}]


def test_a_new_kind_is_stored_so_that_an_older_server_reads_it(world: World) -> None:
    add(world, "sign", "laptop", cause="sh exited with code 1: s3cret")
    world.run(60)
    stored = msgspec.json.decode(msgspec.json.encode(world.problems["sign/laptop"]), type=OpenProblem)
    assert (stored.kind, stored.real_kind, stored.cause) == ("node", "sign", "sh exited with code 1")
    world.present.clear()
    world.run(60)
    assert [title for _, title, _ in world.messages] == ["sign of laptop", "the problem with laptop is solved"]


@pytest.mark.parametrize("seed", range(8))
def test_no_message_is_lost_and_none_is_needless(seed: int) -> None:
    """Problems come and go, leaders are killed and the receiver fails at random."""
    chance, world = random.Random(seed), World()
    since: dict[str, float] = {}
    must_know: list[tuple[str, float]] = []  # problems that lasted long enough, and when they began
    killed = 0
    for _ in range(400):
        subject = chance.choice(list(SUBJECTS))
        key = f"{SUBJECTS[subject]}/{subject}"
        if key not in world.present:
            world.fail(subject)
            since.setdefault(key, world.now)
        elif chance.random() < 0.5:
            world.repair(subject)
            if world.now - since[key] > 200:
                must_know.append((key, since[key]))
            del since[key]
        world.accepts = chance.random() < 0.8
        if chance.random() < 0.02:
            world.kills, killed = 1, killed + 1
        world.run(chance.choice([5, 30, 100, 400]))
        assert sum(at > world.now - 3600 for at, _, _ in world.messages) <= 10 + killed
    world.accepts, world.kills = True, 0
    for key in [*world.present]:
        world.repair(key.partition("/")[2])
    world.run(3 * 3600)
    assert world.problems == {}
    for key, begun_at in must_know:
        assert any(at >= begun_at and key in states for at, _, states in world.messages), (key, begun_at)
    last = {key: state for _, _, states in world.messages for key, state in states.items()}
    assert set(last.values()) <= {"resolved"}


def test_records_survive_the_store() -> None:
    world = World()
    world.fail("shop")
    world.run(60)
    data = msgspec.json.encode(world.problems)
    assert msgspec.json.decode(data, type=dict[str, OpenProblem]) == world.problems


def test_the_output_of_a_program_calls_nobody_and_controls_no_terminal(world: World) -> None:
    world.fail("shop/web", cause="\x1b[2J @channel x@everyone <!here> <@U01> ada@example.com")
    world.run(600)
    assert "ada@example.com" in world.text
    assert [text for text in ("\x1b", "@channel", "@everyone", "<!here", "<@U01") if text in world.text] == []


def fail_with_database(world: World) -> None:
    """Let the requests to shop/web fail because of shop/db. They are listed after a minute."""
    since = world.now
    world.fail("shop/db")
    world.run(60)
    world.present["requests/shop/web"] = Problem(
        kind="requests",
        subject="shop/web",
        summary="most requests to shop/web fail",
        since=since,
        concurrent="shop/db/1 crashed",
        part_of="service/shop/db",
        keeps_entry=True,
    )


def test_a_cause_and_its_effect_are_one_message_that_is_not_delayed() -> None:
    world = World()
    begun_at = world.now
    fail_with_database(world)
    world.run(3600)
    ((at, title, states),) = world.messages
    assert (title, states) == ("shop/db failed", {"service/shop/db": "new", "requests/shop/web": "new"})
    assert at - begun_at == LIMITS.requests_after_s + LIMITS.group_s


def test_an_effect_that_outlasts_its_cause_is_sent_without_that_cause() -> None:
    world = World()
    fail_with_database(world)
    world.run(300)
    world.repair("shop/db")
    world.present["requests/shop/web"] = msgspec.structs.replace(
        world.present["requests/shop/web"], concurrent="", part_of=""
    )
    world.run(600)
    assert [title for _, title, _ in world.messages][1:] == ["shop/db is ready again", "most requests to shop/web fail"]


@pytest.mark.parametrize("seed", range(40))
def test_each_entry_of_an_effect_that_was_sent_is_resolved_in_the_end(seed: int) -> None:
    chance, world = random.Random(seed), World()
    for _ in range(12):
        if not world.present:
            fail_with_database(world)
        else:
            del world.present[chance.choice(sorted(world.present))]
        world.run(chance.choice((5, 40, 70, 130, 400)))
    world.present.clear()
    world.run(2 * LIMITS.window_s)
    last = {key: state for _, _, states in world.messages for key, state in states.items()}
    assert (set(last.values()), world.problems) == ({"resolved"}, {})


def test_a_recovery_says_from_when_to_when_the_service_was_down() -> None:
    problem = OpenProblem(
        kind="service",
        later_kind="requests",
        subject="shop/web",
        summary="most requests to shop/web fail",
        concurrent="run 4 of shop/nightly is in progress",
        opened_at=10.0,
        due_at=70.0,
        absent_since=85.0,
        resolved_at=145.0,
    )
    text = create_message("one", [News("a", "resolved", 145.0)], {"a": problem}, 175.0).text
    assert text.splitlines()[1:3] == [
        "shop/web was down for most requests from 1970-01-01 00:00:10 to 00:01:25 UTC",
        "At the same time: run 4 of shop/nightly is in progress",
    ]


def test_the_seconds_after_a_kill_neither_delay_the_message_about_repeated_kills_nor_add_one() -> None:
    world = World()
    begun_at, kills = world.now, Problem(kind="restarts", subject="shop/web", summary="killed 3 times")
    world.fail("shop/web")
    world.present[kills.id] = msgspec.structs.replace(kills, part_of="service/shop/web", keeps_entry=True)
    world.run(5)
    world.present = {kills.id: kills}
    world.run(600)
    assert [(at - begun_at, title) for at, title, _ in world.messages] == [(LIMITS.group_s, "killed 3 times")]
