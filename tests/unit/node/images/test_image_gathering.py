"""When the layers of a pull may go on to their commit."""

import asyncio

import pytest
from rig.waiting import DEADLINE_S

from zlayer.node.images.storage import group_commit
from zlayer.node.images.storage.group_commit import Gathering


class Layer:
    """A member that works until `finish`."""

    def __init__(self, gathering: Gathering) -> None:
        self.began, self._may_end, self._ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.task = asyncio.create_task(self._run(gathering))

    async def _run(self, gathering: Gathering) -> None:
        async with gathering.member():
            self.began.set()
            await self._may_end.wait()
            self._ended.set()

    async def finish(self) -> None:
        self._may_end.set()
        await self._ended.wait()


async def two_layers() -> tuple[Layer, Layer]:
    gathering = Gathering()
    first, second = Layer(gathering), Layer(gathering)
    await second.began.wait()
    return first, second


async def test_a_layer_waits_until_the_last_one_has_finished(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_commit, "GATHER_S", 60.0)
    first, second = await two_layers()
    await first.finish()
    assert not first.task.done()
    await second.finish()
    await asyncio.wait_for(asyncio.gather(first.task, second.task), DEADLINE_S)


async def test_a_stalled_layer_does_not_keep_the_others_from_their_commit() -> None:
    first, second = await two_layers()
    await first.finish()
    await asyncio.wait_for(first.task, DEADLINE_S)
    assert not second.task.done()
    await second.finish()
    assert second.task.done()


async def test_a_cancelled_layer_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_commit, "GATHER_S", 60.0)
    first, second = await two_layers()
    first.task.cancel()
    await asyncio.wait([first.task], timeout=5)
    await second.finish()
    assert second.task.done()
