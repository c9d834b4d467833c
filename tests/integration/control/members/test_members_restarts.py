"""etcd outlives an upgrade of zlayer, so members that lack a new option are restarted."""

import asyncio
import os
import signal
from pathlib import Path

import pytest
from rig.control import member_stores
from rig.waiting import until

from zlayer.config import StoreLimits
from zlayer.control.members import command_core, store
from zlayer.control.members.restarts import restart_in_turn

LIMITS = StoreLimits()


def has_option(server, option):
    try:
        return option in Path(f"/proc/{int(server.files.pid.read_text())}/cmdline").read_text().split("\0")
    except (OSError, ValueError):
        return False


@pytest.mark.parametrize("count", [1, 3])
async def test_members_get_a_new_limit_of_their_log_one_at_a_time(tmp_path, monkeypatch, count):
    monkeypatch.setattr(store, "CHECK_INTERVAL_S", 0.2)
    restart, steps = store.MemberStore.restart_member, []

    async def note_restart(self):
        steps.append("stop")
        await restart(self)
        steps.append("answer")

    async with member_stores.servers(tmp_path, count, LIMITS, LIMITS) as servers:
        assert all(has_option(server, "--snapshot-count=5000") for server in servers)
        await servers[0].store.put("k", b"1")
        monkeypatch.setattr(store.MemberStore, "restart_member", note_restart)
        monkeypatch.setattr(command_core, "SNAPSHOT_ENTRIES", 4000)
        for number in range(1, count + 1):
            await until(lambda number=number: steps.count("answer") >= number)
        assert steps == ["stop", "answer"] * count
        assert all(has_option(server, "--snapshot-count=4000") for server in servers)
        assert (await servers[-1].store.get("k")).value == b"1"


async def test_no_member_restarts_while_another_one_is_silent(tmp_path):
    restarted = asyncio.Event()

    async def restart():
        restarted.set()

    async with member_stores.servers(tmp_path, 2, LIMITS, LIMITS) as (first, second):
        await until(lambda: second.store.record.id)
        pid = int(second.files.pid.read_text())
        os.kill(pid, signal.SIGSTOP)
        try:
            await restart_in_turn(first.store, "n1", restart)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert not restarted.is_set()
        await restart_in_turn(first.store, "n1", restart)
        assert restarted.is_set()
