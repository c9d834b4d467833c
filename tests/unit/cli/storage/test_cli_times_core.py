from datetime import datetime
from zoneinfo import ZoneInfo

import msgspec
import pytest

from zlayer.cli.storage.continuous import advise_moments, select_moment
from zlayer.cli.storage.times_core import read_time
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.storage.continuous import ContinuousRecord, Span, TargetChanges
from zlayer.model.storage.data import DataBackup

BERLIN = ZoneInfo("Europe/Berlin")


def at(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


NOW = at("2026-12-29T15:00+01:00")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("14:07", "2026-12-29T13:07Z"),
        (" 9:07:57.01 ", "2026-12-29T08:07:57.010Z"),
        ("2:07pm", "2026-12-29T13:07Z"),
        ("12 AM", "2026-12-28T23:00Z"),
        ("14:07 UTC", "2026-12-29T14:07Z"),
        ("14:07z", "2026-12-29T14:07Z"),
        ("14:07 CET", "2026-12-29T13:07Z"),
        ("14:07 UTC+2", "2026-12-29T12:07Z"),
        ("07:07-0530", "2026-12-29T12:37Z"),
        ("01:07 Pacific/Auckland", "2026-12-29T12:07Z"),  # it is the 30th there
        ("Yesterday at 14:07", "2026-12-28T13:07Z"),
        ("yesterday\u00a014:07", "2026-12-28T13:07Z"),
        ("yesterday", "2026-12-28T22:59:59Z"),
        ("2026-07-01", "2026-07-01T21:59:59Z"),
        ("20260701T1407", "2026-07-01T12:07Z"),
        ("2026-12-29 13:07:57.010072+00", "2026-12-29T13:07:57.010072Z"),  # psql
        ("2026-12-29 13:07:57.010 UTC", "2026-12-29T13:07:57.010Z"),  # PostgreSQL's log
        ("2026-12-29T13:07:57.010072999Z", "2026-12-29T13:07:57.010072Z"),
        ("2026-10-25 02:30 CET", "2026-10-25T01:30Z"),
        ("10m ago", "2026-12-29T13:50Z"),
        ("30 seconds ago", "2026-12-29T13:59:30Z"),
        ("1h30m", "2026-12-29T12:30Z"),
        ("1 hour and 5 minutes ago", "2026-12-29T12:55Z"),
        ("1.5h", "2026-12-29T12:30Z"),
        ("1 month ago", "2026-11-29T14:00Z"),
    ],
)
def test_a_time_is_read_as_people_type_it(text: str, expected: str) -> None:
    reading = read_time(text, NOW, BERLIN)
    assert (reading.at, reading.other) == (at(expected), None)


@pytest.mark.parametrize(
    "text",
    ["14", "25:00", "13pm", "14:07 CST", "14:07 ../x", "14:07 Europe/", "2026-02-30", "12/29", "ago", "1s" * 99 + "!"],
)
def test_other_texts_are_refused(text: str) -> None:
    with pytest.raises(InvalidError):
        read_time(text, NOW, BERLIN)


def record(*spans: tuple[float, float], is_active: bool = True) -> ContinuousRecord:
    made = tuple(Span(history="a", number=1, since=NOW - since, until=NOW - until, end=0) for since, until in spans)
    return ContinuousRecord(targets=(TargetChanges(target="offsite", spans=made, is_active=is_active),))


DUMP = DataBackup(id="tqh4g2", deployment="shop", service="db", method="postgres", made_at=NOW - 9 * 3600)
TWO = record((7200, 3600), (1800, 30))


@pytest.mark.parametrize(
    ("text", "expected"),
    [("", None), ("tqh4g2", None), ("now", "newest"), ("today", "newest"), ("90m", NOW - 5400), ("5s", NOW - 5)],
)
def test_with_a_continuous_backup_a_time_is_that_moment(text: str, expected: object) -> None:
    assert select_moment("shop/db", TWO, [DUMP], text, NOW) == expected


def test_without_one_a_time_names_a_backup_unless_a_former_history_has_it() -> None:
    assert select_moment("shop/db", ContinuousRecord(), [DUMP], "90m", NOW) is None
    former = record((7200, 3600), is_active=False)
    assert [select_moment("shop/db", former, [DUMP], text, NOW) for text in ("90m", "5h")] == [NOW - 5400, None]
    with pytest.raises(NotFoundError, match="the last moment that a target has"):
        select_moment("shop/db", former, [DUMP], "5m", NOW)
    assert select_moment("shop/db", former, [msgspec.structs.replace(DUMP, made_at=NOW - 600)], "5m", NOW) is None


@pytest.mark.parametrize(
    ("text", "error", "words"),
    [
        ("45m", NotFoundError, r"no target has the changes from \S+ to .*repeat this with --at"),
        ("5h", NotFoundError, r"or --at tqh4g2 \(the last backup before\)"),
        ("2026-12-29 20:00Z", InvalidError, "is in the future"),
        ("2026-10-25 02:30 Europe/Berlin", InvalidError, "is ambiguous"),
        ("2026-03-29 02:30 Europe/Berlin", InvalidError, "is ambiguous"),
    ],
)
def test_no_other_moment_is_taken_silently(text: str, error: type[Exception], words: str) -> None:
    with pytest.raises(error, match=words):
        select_moment("shop/db", TWO, [DUMP], text, NOW)


def test_a_restore_of_a_dump_names_the_later_moments() -> None:
    first, _, last = advise_moments("shop/db", TWO, DUMP)
    assert first.endswith("zlayer backup ls shop/db --changes")
    assert at(last.split()[1]) == NOW - 3600
