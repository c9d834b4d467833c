"""Backblaze's daily caps are neither a full target nor wrong credentials."""

import pytest

from zlayer.errors import BackupTargetError
from zlayer.node.agent.data.restic import _FULL
from zlayer.node.agent.data.restic_core import describe_exit, find_reason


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


def test_a_stack_trace_does_not_hide_that_the_target_is_full() -> None:
    cause = "write /mnt/backup/locks/6582fae9-tmp-2753139923: no space left on device"
    trace = "runtime.main\n\truntime/proc.go:250\nruntime.goexit\n\truntime/asm_amd64.s:1594"
    reason = find_reason(f"{cause}\n{trace}\nunable to create lock in backend\n")
    assert reason == f"{cause} unable to create lock in backend"
    assert _FULL.search(reason)
