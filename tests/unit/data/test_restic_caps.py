"""Backblaze's daily caps are neither a full target nor wrong credentials."""

import pytest

from zlayer.errors import BackupTargetError
from zlayer.node.agent.data.restic import _FULL
from zlayer.node.agent.data.restic_core import describe_exit


@pytest.mark.parametrize(
    "message",
    [
        "Transaction cap exceeded, see the Caps & Alerts page to increase your cap",
        "403: Cannot download file, download bandwidth or transaction (Class B) cap exceeded.",
    ],
)
def test_a_daily_cap_gets_the_advice_to_raise_it(message: str) -> None:
    error = describe_exit("backup", f"Fatal: unable to open config file: Stat: {message}")
    assert isinstance(error, BackupTargetError)
    assert "daily caps" in error.fix
    assert not _FULL.search(message)


def test_the_storage_cap_is_a_full_target() -> None:
    assert _FULL.search("403: Cannot upload files, storage cap exceeded.")
