"""The logs of ended attempts: kept by service, read by time, limited by bytes."""

import os
import random
import shutil
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from rig.seeds import choose_seed

from zlayer.model.ids import AllocationId
from zlayer.model.past_logs import LogRange
from zlayer.node.runtime import AttemptLog, PastLogs
from zlayer.node.runtime.logs import log_search
from zlayer.node.runtime.logs.log_budget_core import END_BYTES, KEEP_S, MAX_FILES, KeptFile, plan_trim
from zlayer.node.runtime.logs.log_files import link_current_log, log_files
from zlayer.node.runtime.logs.log_records import format_record

NOW = 1_800_000_000.0
MIB = 1 << 20
WEB = LogRange(deployment="Shop", created_at=5.0, service="web", lines=100)


def written(folder: Path, attempt: int, *texts: str, **more: object) -> AttemptLog:
    """Return a log of `shop/web` whose lines have the time NOW + 10 * attempt + their index."""
    path = folder / "abc" / f"{attempt}.log"
    path.parent.mkdir(exist_ok=True)
    at = NOW + 10 * attempt
    path.write_bytes(b"".join(format_record(at + min(index, 9), "stdout", text) for index, text in enumerate(texts)))
    os.utime(path, (at + 9, at + 9))
    link_current_log(path, 3)
    log = AttemptLog(
        path=path,
        deployment="shop",
        created_at=5.0,
        service="web",
        replica=1,
        run="",
        allocation=AllocationId("abc"),
        attempt=attempt,
    )
    return msgspec.structs.replace(log, **more)


def read(past: PastLogs, *attempts: AttemptLog, **more: object) -> list[str]:
    return [line.text for line in past.read(msgspec.structs.replace(WEB, **more), attempts)]


def test_a_range_has_the_last_lines_of_past_and_present_attempts(tmp_path: Path) -> None:
    past = PastLogs(tmp_path / "past")
    past.keep(written(tmp_path, 1, "a", "b"))
    past.keep(written(tmp_path, 2, "c", "d", replica=2))
    past.keep(written(tmp_path, 3, "of a run", run="7"))
    present = written(tmp_path, 4, "e", "f")
    assert sorted(os.listdir(tmp_path / "abc")) == ["4.log", "4.log.000001"]  # noqa: PTH208
    assert read(past, present) == list("abcdef")
    assert read(past, present, since=NOW + 10.5, until=NOW + 40.5) == list("bcde")
    assert read(past, present, until=NOW + 20.5, lines=2) == list("bc")
    assert read(past, present, replica=1, skipped=(("abc", 4),)) == list("ab")
    assert read(past, present, lines=0) == []
    assert [line.source for line in past.read(msgspec.structs.replace(WEB, of_runs=True), ())] == ["web.7"]


def test_a_later_deployment_with_the_same_name_gets_none_of_the_lines(tmp_path: Path) -> None:
    past = PastLogs(tmp_path / "past")
    past.keep(written(tmp_path, 1, "secret"))
    assert read(past, written(tmp_path, 2, "secret"), created_at=6.0) == []
    past.trim([written(tmp_path, 3, "new", created_at=6.0)], {"shop"}, NOW)
    assert list((tmp_path / "past").iterdir()) == []


def test_the_logs_of_a_deleted_deployment_are_removed(tmp_path: Path) -> None:
    past = PastLogs(tmp_path / "past")
    past.keep(written(tmp_path, 1, "a"))
    past.trim([], {"shop"}, NOW)
    assert read(past) == ["a"]
    past.trim([], {"blog"}, NOW)
    assert list((tmp_path / "past").iterdir()) == []


def test_a_loud_crash_loop_keeps_the_end_of_its_first_and_last_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=4 * MIB))
    past, noise = PastLogs(tmp_path / "past"), ["x" * 1000] * 300
    past.keep(written(tmp_path, 1, *noise, "the cause", is_first_failure=True))
    for attempt in range(2, 6):
        past.keep(written(tmp_path, attempt, *noise, "a lock file exists"))
    last = written(tmp_path, 6, *noise, "the last words")
    past.trim([last], {"shop"}, NOW)
    assert [text for text in read(past, last, lines=10_000) if text not in noise] == ["the cause", "the last words"]
    assert [file.stat().st_size <= END_BYTES for file in log_files(last.path)] == [True]


def test_the_loudest_service_loses_its_oldest_files_first() -> None:
    quiet = KeptFile("quiet", "blog/db", MIB, 0.0)
    loud = [KeptFile(f"loud{number}", "shop/web", MIB, number + 1.0) for number in range(10)]
    assert plan_trim([quiet, *loud], 5 * MIB, 20.0).removed == tuple(loud[:6])


def test_open_files_stay_and_take_at_most_half_of_the_budget() -> None:
    files = [KeptFile("open", "shop/web", 99 * MIB, 0.0, "open"), KeptFile("quiet", "blog/db", MIB, 0.0)]
    assert plan_trim(files, 2 * MIB, 1.0).removed == ()
    assert plan_trim(files, MIB, 1.0).removed == (files[1],)


def test_age_and_number_of_files_are_limited() -> None:
    first = KeptFile("first", "shop/web", 9, 0.0, "first-failure", is_past=True)
    files = [KeptFile(str(number), "shop/web", 9, number + 1.0, is_past=True) for number in range(MAX_FILES)]
    assert plan_trim([first, *files], 999 * MIB, 5000.0).removed == (files[0],)
    assert plan_trim([first, files[5]], 999 * MIB, KEEP_S + 1).removed == (first,)


def test_a_search_counts_matches_and_includes_runs(tmp_path: Path) -> None:
    past = PastLogs(tmp_path / "past")
    past.keep(written(tmp_path, 1, "PaymentError 1", *["fine"] * 6000))
    past.keep(written(tmp_path, 2, "paymenterror 2", run="7"))
    assert read(past, contains="PAYMENTerror") == ["PaymentError 1", "paymenterror 2"]
    assert read(past, contains="error", lines=1) == read(past, contains="error", since=NOW + 11) == ["paymenterror 2"]
    for limit in ({"until": NOW + 11}, {"replica": 1}, {"only": (("abc", 1),)}):
        assert read(past, contains="error", **limit) == ["PaymentError 1"]
    assert read(past, contains="error", created_at=6.0) == read(past, contains="error", deployment="bank") == []


def test_a_search_that_runs_out_of_time_says_what_it_left_out(tmp_path: Path) -> None:
    wanted = msgspec.structs.replace(WEB, contains="a")
    (line,) = PastLogs(tmp_path / "past").read(wanted, [written(tmp_path, 1, "a")], deadline=0.0)
    assert (line.source, "(not read: some lines before 2027-01-15 08:00:20 UTC" in line.text) == ("", True)


def test_a_search_finds_the_same_as_a_filter_of_all_lines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_search, "BLOCK_BYTES", 200)
    chance, log, past = random.Random(choose_seed()), written(tmp_path, 1), PastLogs(tmp_path / "past")
    words = ["a", "B", "Ä", "ä", "ß", "Ж", ".*", "(", "stdout P ", "00", " "]
    for _ in range(200):
        records = []
        for index in range(40):
            text = "".join(chance.choices(words, k=chance.randrange(5)))
            record = format_record(NOW + index, chance.choice(("stdout", "stderr")), text)
            records.append(chance.choices((record, record.replace(b" F ", b" P "), record[9:]), (8, 2, 1))[0])
        log.path.write_bytes(b"".join(records)[: chance.choice((None, -3))])
        text = "".join(chance.choices(words, k=chance.randint(1, 2)))
        assert read(past, log, contains=text) == [line for line in read(past, log) if text.lower() in line.lower()]
