"""A member of the store whose address changes, or whose port closes."""

import asyncio
import os
import signal
import sys
from functools import partial
from pathlib import Path

import pytest
from rig.control.member_stores import servers
from rig.waiting import DEADLINE_S, until

from zlayer.config import StoreLimits
from zlayer.control.members import address, read_member, with_host
from zlayer.control.members.address import MemberAddress

LIMITS = StoreLimits(try_timeout_s=1.0)


@pytest.mark.long
async def test_the_other_members_learn_a_servers_new_address(tmp_path: Path) -> None:
    async with servers(tmp_path, 3, LIMITS, LIMITS) as (first, _, third):
        await MemberAddress(third.store, partial(with_host, host="127.0.0.2")).move()
        found = {member.node: member for member in await first.store.members()}
        assert found["n3"].place.startswith("127.0.0.2:")
        assert found["n3"].answers
        record = read_member(third.paths)
        assert record is not None
        assert record.host == "127.0.0.2"
        await until(lambda: any(one.startswith("127.0.0.2:") for one in first.store.record.others))


async def test_an_etcd_that_hangs_after_closing_its_port_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd 3.4 sometimes does that after SIGTERM. A process with its data folder in the arguments takes its place."""
    monkeypatch.setattr(address, "CLOSED_S", 0.5, raising=False)
    async with servers(tmp_path, 1, LIMITS, LIMITS) as (first,):
        files, watch = first.store.files, MemberAddress(first.store, lambda record: record)
        etcd = int(files.pid.read_text())
        argv = [sys.executable, "-c", "import time; time.sleep(60)", f"--data-dir={files.data}"]
        hanging = await asyncio.create_subprocess_exec(*argv)
        try:
            files.pid.write_text(str(hanging.pid))
            os.kill(etcd, signal.SIGKILL)
            async with asyncio.timeout(DEADLINE_S):
                while hanging.returncode is None or watch.problem:
                    await watch.check()
                    await asyncio.sleep(0.1)
        finally:
            if hanging.returncode is None:
                hanging.kill()
            await hanging.wait()
        assert int(files.pid.read_text()) not in (etcd, hanging.pid)
