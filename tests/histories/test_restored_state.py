"""A restored state and the data that the nodes have kept, with the real control process and simulated nodes."""

import asyncio
from collections.abc import Awaitable, Callable

from histories.simulated import SimulatedWorld
from histories.simulated_server import DATA
from histories.virtual_time import VirtualLoop
from zlayer.data.state.adapt_state import mark_survivors
from zlayer.data.volumes.lost_data import is_waiting, waiting_scale
from zlayer.model.storage.former_data import MAY_BE_NEWER, former_id
from zlayer.model.storage.volumes import FormerView


class Recovery(SimulatedWorld):
    """A database with rows that its backup lacks."""

    async def begin(self, kind: str) -> None:
        await self.start()
        await self.do(f"deploy {kind}")
        await self.do("backup")
        self.saved = await self.read_service()
        await self.sleep(150.0)
        self.places = await self.find_nodes()

    async def do(self, line: str) -> None:
        answer = await self.type(line)
        assert answer[0], answer
        await self.sleep(60.0)

    async def restore_state(self, *, is_stopped: bool = True) -> None:
        """Lose the database's folder, and start a leader on a state that was adapted as after a restore."""
        home, tables = self._nodes[self.places["home"]], self._tables
        self._stop_processes(home)
        self.lost = home.folders.pop((DATA, ""))
        writes = await mark_survivors(tables)
        if is_stopped:
            scale = waiting_scale((await tables.scale.get("shop", "db")).value, self._clock.now())
            writes.append(tables.scale.op_put(("shop", "db"), scale))
        await self._store.txn((), writes)
        await self._restart()

    def waits(self) -> bool:
        return is_waiting(self._cache, self._tables, "shop", "db")

    def find_stray(self) -> FormerView:
        formers = [one for view in self._server.volumes.list() for one in view.formers]
        (stray,) = [one for one in formers if one.why in MAY_BE_NEWER]
        assert stray.left_s is None
        return stray


def play(kind: str, story: Callable[[Recovery], Awaitable[None]]) -> None:
    async def run() -> None:
        world = Recovery("auto")
        await world.begin(kind)
        try:
            await story(world)
        finally:
            await world.stop()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(run())


def test_a_volume_that_has_left_its_node_waits_and_its_former_copy_starts_it() -> None:
    async def story(world: Recovery) -> None:
        home = world._nodes[world.places["home"]]
        home.doubted.add(DATA)
        await world.restore_state(is_stopped=False)
        home.folders[DATA, f"former-{former_id(world._clock.now())}"], rows = world.lost, set(world.lost.rows)
        await world.sleep(30.0)
        assert world.waits()
        await world.do(world.find_stray().command.removeprefix("zlayer "))
        assert await world.read_service() >= rows > world.saved

    play("plain", story)


def test_a_standby_takes_over_a_lost_volume_when_its_node_is_back() -> None:
    async def story(world: Recovery) -> None:
        rows = await world.read_service()
        await world.sleep(10.0)
        await world.cause("cut", world.places["standby"])
        await world.restore_state()
        await world.sleep(40.0)
        assert world.waits()
        assert "zlayer node confirm" in await world.read_advice()
        await world.cause("return", world.places["standby"])
        await world.sleep(120.0)
        assert await world.read_service() >= rows > world.saved

    play("streaming", story)


async def restore_and_use_the_standby(world: Recovery) -> None:
    await world.cause("cut", world.places["standby"])
    await world.restore_state()
    await world.do("restore shop/db")
    await world.cause("return", world.places["standby"])
    await world.sleep(300.0)
    restored = await world.read_service()
    await world.do(world.find_stray().command.removeprefix("zlayer "))
    assert (await world.read_service() - restored) & world.lost.rows


def test_a_standby_whose_database_got_a_backup_stays_until_it_is_used() -> None:
    play("streaming", restore_and_use_the_standby)


def test_a_regular_copy_whose_volume_got_a_backup_stays_until_it_is_used() -> None:
    play("copied", restore_and_use_the_standby)
