"""Shared runs, the lock with shared and exclusive mode, and sysctls for forwarding."""

import asyncio

import pytest
from rig.waiting import DEADLINE_S

from zlayer.node.network.linux.forwarding import plan_sysctls
from zlayer.node.network.locks import CoalescedCall, SharedExclusiveLock
from zlayer.node.network.plan_core import SetSysctl


async def test_concurrent_callers_share_a_run_that_started_after_their_call() -> None:
    ran: list[int] = []
    release = asyncio.Event()

    async def turn() -> None:
        ran.append(len(ran))
        await release.wait()

    shared = CoalescedCall(turn)
    first = asyncio.create_task(shared())
    await asyncio.sleep(0)
    others = [asyncio.create_task(shared()) for _ in range(10)]
    await asyncio.sleep(0)
    assert not any(task.done() for task in others)  # the running turn may not have seen their change
    release.set()
    await asyncio.gather(first, *others)
    assert ran == [0, 1]


async def test_a_failed_run_is_repeated_for_the_next_caller() -> None:
    results = [OSError("full"), None]

    async def turn() -> None:
        found = results.pop(0)
        if found is not None:
            raise found

    shared = CoalescedCall(turn)
    done = await asyncio.gather(shared(), shared(), return_exceptions=True)
    assert [type(entry) for entry in done] == [OSError, type(None)]


async def test_exclusive_waits_for_current_holders_and_blocks_later_ones() -> None:
    gate = SharedExclusiveLock()
    order = []
    leave = asyncio.Event()

    async def shared(name: str) -> None:
        async with gate.shared():
            order.append(name)
            await leave.wait()

    async def alone() -> None:
        async with gate.exclusive():
            order.append("alone")

    tasks = [asyncio.create_task(shared("first"))]
    await asyncio.sleep(0)
    tasks.append(asyncio.create_task(alone()))
    await asyncio.sleep(0)
    tasks.append(asyncio.create_task(shared("second")))
    await asyncio.sleep(0)
    assert order == ["first"]
    leave.set()
    await asyncio.gather(*tasks)
    assert order == ["first", "alone", "second"]


async def test_a_cancelled_wait_for_exclusive_releases_the_lock() -> None:
    gate = SharedExclusiveLock()
    async with gate.shared():
        waiting = asyncio.create_task(gate.exclusive().__aenter__())
        await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
    async with asyncio.timeout(DEADLINE_S), gate.shared():
        pass


def test_forwarding_that_is_on_needs_no_change() -> None:
    assert plan_sysctls({"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1"}, {"eth0": "1"}) == ()


def test_disabled_ipv6_is_enabled_on_the_loopback_link() -> None:
    on = {"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1"}
    assert plan_sysctls(on | {"ipv6/conf/lo/disable_ipv6": "1"}, {}) == (SetSysctl("ipv6/conf/lo/disable_ipv6", "0"),)
    assert plan_sysctls(on | {"ipv6/conf/lo/disable_ipv6": "0"}, {}) == ()


def test_forwarding_is_enabled_again_on_a_link_that_lost_it() -> None:
    on = {"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1"}
    wanted = (SetSysctl("ipv4/conf/eth0/forwarding", "1"),)
    assert plan_sysctls(on, {}, {"eth0": "0", "zlv1": "1"}) == wanted
    assert plan_sysctls(on | {"ipv4/ip_forward": "0"}, {}, {"eth0": "0"}) == (SetSysctl("ipv4/ip_forward", "1"),)


def test_links_accept_routers_after_this_node_switched_forwarding_on() -> None:
    on = {"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1"}
    assert plan_sysctls(on, {"default": "1", "eth0": "0"}, is_switched=True) == (
        SetSysctl("ipv6/conf/default/accept_ra", "2"),
    )


def test_links_accept_routers_before_forwarding_is_switched_on() -> None:
    assert plan_sysctls({"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "0"}, {"eth0": "1", "eth1": "2"}) == (
        SetSysctl("ipv6/conf/eth0/accept_ra", "2"),
        SetSysctl("ipv6/conf/all/forwarding", "1"),
    )
