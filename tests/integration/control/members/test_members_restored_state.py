"""A backup replaces the state that several servers share: none of the others continues with the old state."""

from pathlib import Path

import pytest
from rig.control.member_stores import CLOCK, servers
from rig.waiting import until

from zlayer.config import StoreLimits
from zlayer.control.members import leave_replaced_store, select_store, stop_member
from zlayer.control.members.conversion import continue_alone
from zlayer.errors import ForbiddenError
from zlayer.store import Tables
from zlayer.store.etcd import check_not_replaced

pytestmark = pytest.mark.long

LIMITS = StoreLimits(try_timeout_s=1.0)


async def test_the_other_servers_report_why_they_stop_until_an_operator_revives_the_state(
    tmp_path: Path,
) -> None:
    async with servers(tmp_path, 3, LIMITS, LIMITS) as (first, second, third):
        await second.store.put("k", b"1")
        await until(lambda: len(first.store.record.others) == 2)
        await first.store.close()
        await leave_replaced_store(first.paths, LIMITS)
        for server in (second, third):
            await until(
                lambda server=server: "replaced by a backup, which was restored on 127.0.0.1" in server.store.problem
            )
        await second.store.close()
        with pytest.raises(ForbiddenError, match="is no longer valid"):
            await select_store(second.paths, CLOCK, second.config).open()

        await stop_member(third.paths, LIMITS)
        await continue_alone(second.paths, LIMITS)
        again = select_store(second.paths, CLOCK, second.config)
        await again.open()
        try:
            kv = await again.get("k")
            assert kv is not None
            assert kv.value == b"1"
        finally:
            await again.close()


async def test_a_removed_server_replaces_only_its_own_state(tmp_path: Path) -> None:
    async with servers(tmp_path, 2, LIMITS, LIMITS) as (first, second):
        await until(lambda: second.store.record.id != "")
        await Tables(first.store).nodes.delete("n2")  # like `zlayer node rm`
        await until(lambda: first.store.record.others == ())
        await second.store.close()
        await leave_replaced_store(second.paths, LIMITS)
        await check_not_replaced(first.store.client)
