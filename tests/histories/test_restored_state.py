"""A restored state and the data that the nodes have kept, with the real control process and simulated nodes."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from histories.rules import WORKERS
from histories.simulated import SimulatedWorld
from histories.simulated_server import DATA
from histories.virtual_time import VirtualLoop
from zlayer.data.state.adapt_state import mark_survivors
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.model.storage.former_data import MAY_BE_NEWER, former_id
from zlayer.model.storage.lineage_core import Lineage, Writer
from zlayer.model.storage.missing_data_core import waiting_scale
from zlayer.model.storage.volumes import FormerView
from zlayer.store import CLUSTER

DEADLINE_S, POLL_S = 900.0, 1.0  # virtual time


class Recovery(SimulatedWorld):
    """A database with rows that its backup lacks."""

    async def begin(self, kind: str) -> None:
        await self.start()
        await self.do(f"deploy {kind}")
        await self.do("backup create shop/db")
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
            as_before = msgspec.structs.replace(scale, has_marks=False)  # the leader converts this wait of 0.5.0
            writes.append(tables.scale.op_put(("shop", "db"), as_before))
        await self._store.txn((), writes)
        await self._restart()

    async def note_restore(self) -> None:
        await self._tables.lineage.put(CLUSTER, Lineage(writers=(Writer(), Writer(id="b", since=self._clock.now()))))
        await self.sleep(POLL_S)

    async def remove_and_join(self, name: str) -> None:
        """Let a machine join again with its disk, and wait until its data of the database is a former copy."""
        record = (await self._tables.nodes.get(name)).value
        await self.cause("power off", name)
        await self.sleep(DEADLINE_S)
        assert (await self.type(f"node rm {name} --force"))[0]
        await self.sleep(DEADLINE_S)
        assert not self._cache.snapshot(self._tables.volume_formers)
        await self._tables.nodes.put(name, record)
        await self.cause("return", name)
        await self.until(self.list_kept, "the node's data as a former copy")

    def list_kept(self) -> list[FormerView]:
        formers = [one for view in self._server.volumes.list() for one in view.formers]
        return [one for one in formers if one.left_s is None and not one.is_pending]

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


@pytest.mark.parametrize("restored", ["never", "before the move", "after the move"])
def test_a_rejoined_nodes_former_copy_may_be_newer_only_if_the_state_was_restored_since(restored: str) -> None:
    async def story(world: Recovery) -> None:
        if restored == "before the move":
            await world.note_restore()
        await world.do(f"volume move shop/data {min({*WORKERS} - {world.places['home']})}")
        await world.sleep(DEADLINE_S)
        if restored == "after the move":
            await world.note_restore()
        await world.remove_and_join(world.places["home"])
        assert bool(world.list_strays()) == (restored == "after the move")

    play("plain", story)


def test_a_rejoined_nodes_volume_is_not_called_newer_after_a_failover() -> None:
    async def story(world: Recovery) -> None:
        await world.remove_and_join(world.places["home"])
        assert not world.list_strays()

    play("streaming", story)


def test_a_regular_copy_no_longer_counts_after_the_removal_of_its_node() -> None:
    async def story(world: Recovery) -> None:
        for name in sorted({*WORKERS} - {world.places["home"]}):  # no node can take the next copy
            await world.cause("power off", name)
        await world.sleep(60.0)
        assert (await world.type(f"node rm {world.places['standby']} --force"))[0]
        await world.until(lambda: not any(one.copied_at for one in world._server.volumes.copies()), "the copy's end")

    play("copied", story)


def test_a_restored_state_lists_no_failover_of_the_former_cluster() -> None:
    async def story(world: Recovery) -> None:
        standbys = world._tables.standbys
        (stored,) = await standbys.all()
        failover = {"failover": "its node was lost", "failover_at": world._clock.now()}
        await standbys.put(stored.key, msgspec.structs.replace(stored.value, **failover))
        await world.restore_state()
        assert not any(one.value.failover for one in await standbys.all())

    play("streaming", story)
