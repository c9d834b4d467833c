"""Which backup `zlayer restore --at` selects."""

import time

import click
import pytest

from zlayer.cli.storage.data_backup import select_backup
from zlayer.errors import NotFoundError
from zlayer.model.storage.data import DataBackup

NOW = time.mktime((2026, 12, 23, 15, 0, 0, 0, 0, -1))
HOUR = 3600.0
BACKUPS = [  # each night at 03:00, and one an hour ago
    DataBackup(id=name, deployment="shop", service="db", method="postgres", made_at=NOW - age * HOUR)
    for name, age in (("hour", 1), ("today", 12), ("tuesday", 36), ("monday", 60))
]


@pytest.mark.parametrize(
    ("at", "expected"),
    [
        ("", "hour"),
        ("monday", "monday"),
        ("yesterday", "tuesday"),
        ("2h", "today"),
        ("2 hours ago", "today"),
        ("2d", "monday"),
        ("2026-12-22", "tuesday"),
        ("2026-12-22 02:59", "monday"),
    ],
)
def test_the_last_backup_before_the_time_is_selected(at: str, expected: str) -> None:
    assert select_backup(BACKUPS, at, NOW, "shop/db").id == expected


def test_a_time_without_a_backup_and_an_unreadable_one_are_refused() -> None:
    with pytest.raises(NotFoundError, match="the oldest is of 2026-12-21 03:00"):
        select_backup(BACKUPS, "1w", NOW, "shop/db")
    with pytest.raises(click.UsageError, match="neither a backup's ID nor a time"):
        select_backup(BACKUPS, "last full moon", NOW, "shop/db")
