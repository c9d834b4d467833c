"""Concurrent removals of links, without a kernel."""

import asyncio
import threading
from collections.abc import Collection
from pathlib import Path

import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.clock import ManualClock
from zlayer.base.paths import Paths
from zlayer.config import NetworkConfig
from zlayer.model.network import Attachment
from zlayer.node.network import NodeNetwork, attachments
from zlayer.node.network.addressing.reservations_core import AddressBook, HeldAddresses
from zlayer.node.network.linux.kernel import Kernel


async def test_a_cancelled_removal_does_not_cancel_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    network = NodeNetwork(NetworkConfig(), "zt", Paths(tmp_path, tmp_path, tmp_path), ManualClock())
    addresses = network._addresses
    addresses._book = AddressBook(
        held={name: HeldAddresses(f"10.200.0.{n}", f"fd00::{n}") for n, name in enumerate("abc", 9)}
    )
    turns: list[list[str]] = []
    may_end = threading.Semaphore(0)

    def remove(kernel: Kernel, leaving: Collection[Attachment], timeout_s: float) -> dict[str, None]:
        turns.append([entry.id for entry in leaving])
        may_end.acquire()
        return {entry.id: None for entry in leaving}

    async def isolate() -> None:
        return

    monkeypatch.setattr(attachments, "_remove_now", remove)
    monkeypatch.setattr(network._isolation, "apply", isolate)
    first, second, third = (asyncio.create_task(network.detach(name)) for name in "abc")
    async with asyncio.timeout(DEADLINE_S):
        for wanted in (1, 2):
            while len(turns) < wanted:  # noqa: ASYNC110  (set by the kernel thread)
                await asyncio.sleep(0.001)
            if wanted == 1:
                may_end.release()
        assert turns == [["a"], ["b", "c"]]
        second.cancel()
        may_end.release(2)
        await asyncio.gather(first, third)
    assert addresses._book is not None
    assert list(addresses._book.held) == ["b"]
    assert turns[2:] == [["c"]]
    network.close()
