"""A restored state and the data that the nodes have kept, with the real control process and simulated nodes."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable

from histories.simulated import SimulatedWorld
from histories.simulated_server import DATA
from histories.virtual_time import VirtualLoop
from zlayer.control.admission.operator_actions import waiting_scale
from zlayer.data.state.adapt_state import mark_survivors
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.model.storage.former_data import MAY_BE_NEWER, former_id
from zlayer.model.storage.volumes import FormerView

DEADLINE_S, POLL_S = 900.0, 1.0  # virtual time


class Recovery(SimulatedWorld):
    """A database with rows that its backup lacks."""

    async def begin(self, kind: str) -> None:
        await self.start()
        await self.do(f"deploy {kind}")
        await self.do("backup")
        self.saved = await self.read_service()
        await self.until(lambda: self.has_new_rows("home"), "rows that the backup lacks")
        if kind != "plain":
            await self.until(lambda: self.has_new_rows("standby"), "these rows on the standby's node")
        if kind == "streaming":
            await self.until(lambda: self._server.standbys.list()[0].state == "streaming", "a current standby")
        self.places = await self.find_nodes()

    async def do(self, line: str) -> None:
        answer = await self.type(line)
        assert answer[0], answer
        await self.until(self.read_service, "a database with rows")

    async def until(self, condition: Callable[[], object], what: str) -> None:
        """Wait until `condition`, which may be asynchronous, returns a true value."""
        deadline = self._clock.now() + DEADLINE_S
        while not (await result if inspect.isawaitable(result := condition()) else result):
            assert self._clock.now() < deadline, f"waited {DEADLINE_S:g} s for {what}"
            await self.sleep(POLL_S)

    async def has_new_rows(self, role: str) -> bool:
        node = (await self.find_nodes()).get(role)
        folders = self._nodes[node].folders if node else {}
        complete = (folder for (_, purpose), folder in folders.items() if purpose != "moving")
        return any(folder.rows - self.saved for folder in complete)

    async def advises(self, command: str) -> bool:
        return command in await self.read_advice()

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

    def list_strays(self) -> list[FormerView]:
        formers = [one for view in self._server.volumes.list() for one in view.formers]
        return [one for one in formers if one.why in MAY_BE_NEWER and not one.is_pending]

    def find_stray(self) -> FormerView:
        (stray,) = self.list_strays()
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
        await world.until(world.waits, "the service to wait for its data")
        await world.do(world.find_stray().command.removeprefix("zlayer "))
        assert await world.read_service() >= rows > world.saved

    play("plain", story)


def test_a_standby_takes_over_a_lost_volume_when_its_node_is_back() -> None:
    async def story(world: Recovery) -> None:
        rows = await world.read_service()
        standby = world.places["standby"]

        async def has_caught_up() -> bool:
            return await world.read_disk(standby) >= rows

        await world.until(has_caught_up, "all rows on the standby")
        await world.cause("cut", standby)
        await world.restore_state()
        await world.until(lambda: world.advises("zlayer node confirm"), "the advice to confirm the node")
        assert world.waits()
        await world.cause("return", standby)
        await world.until(world.read_service, "the takeover")
        assert await world.read_service() >= rows > world.saved

    play("streaming", story)


async def restore_and_use_the_standby(world: Recovery) -> None:
    await world.cause("cut", world.places["standby"])
    await world.restore_state()
    await world.do("restore shop/db")
    await world.cause("return", world.places["standby"])
    await world.until(world.list_strays, "the standby's data as a former copy")
    restored = await world.read_service()
    await world.do(world.find_stray().command.removeprefix("zlayer "))
    assert (await world.read_service() - restored) & world.lost.rows


def test_a_standby_whose_database_got_a_backup_stays_until_it_is_used() -> None:
    play("streaming", restore_and_use_the_standby)


def test_a_regular_copy_whose_volume_got_a_backup_stays_until_it_is_used() -> None:
    play("copied", restore_and_use_the_standby)
