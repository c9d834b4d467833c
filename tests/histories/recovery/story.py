"""The steps of an operator. A step raises SkippedError if zlayer rightly refuses it."""

import asyncio
import itertools
import random
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

from histories.commands import RESTORE_ALL
from histories.recovery.apps import find_database, read_files, shop
from histories.recovery.buckets import Buckets
from histories.recovery.disks import draw_folders
from histories.recovery.hurry import Hurry
from histories.recovery.machine import FILES, Machine
from histories.recovery.site import OUTAGES, Site
from histories.rules import ViolationError
from histories.simulated_nodes import Folder
from histories.simulated_server import DATA, SERVER
from histories.virtual_time import VirtualClock
from zlayer.api.routes.major_upgrades import upgrade_data
from zlayer.data import Author, read_key
from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.storage.data import DataRestoreRequest, TargetRequest
from zlayer.security.keys import SealingKey

DAY_S = 86400.0
CATCH_UP_S = 25.0  # an interval of the continuous backup, and an upload


class SkippedError(Exception):
    """The step is not possible now."""


async def until(condition: Callable[[], object], what: str) -> None:
    for _ in range(300):
        if condition():
            return
        await asyncio.sleep(1.0)
    raise ViolationError(f"waited in vain for {what}")


def require(condition: object, what: str) -> None:
    if not condition:
        raise ViolationError(what)


async def read_rows(site: Site) -> set[int]:
    await until(site._find_serving, "the database")
    return await site.read_service()


async def restore_all(site: Site) -> str:
    """Remove the lost machines, type `zlayer restore --all`, and return its output. Raises ZlayerError."""
    await asyncio.sleep(5.0)  # in which the workers that have joined count as ready
    for node in [node for node in site._nodes.values() if not node.is_on]:
        if site.cache.find(site.tables.nodes, node.name).value is not None:
            await site.control.run(f"node rm {node.name} --force")
    return await site.control.run(RESTORE_ALL)


class Story:
    """The steps of one history, and the rows that a recovery must return after these steps."""

    def __init__(
        self, buckets: Buckets, folder: Path, *, is_continuous: bool, app: tuple[str, ...] = (), seed: int = 0
    ) -> None:
        """`app`: the services besides the database, from `FILES`."""
        self.app, self.chance = app, random.Random(seed)
        self._restore_chance = random.Random(f"restores {seed}")  # separate, so that it changes no other draw
        self._disk_chance = random.Random(f"disks {seed}")  # the same
        self.saved_files: dict[tuple[str, ...], set[int]] = {}  # by volume or bind mount of these services
        self.buckets, self.is_continuous, self._folder = buckets, is_continuous, folder
        self._numbers, self.clock = itertools.count(2), VirtualClock()
        self.sites: list[Site] = []
        self.rehearsals: set[str] = set()
        self.spare: Site | None = None  # the machine of the last drill or rehearsal
        self.replaced: Site | None = None  # the server before the last recovery
        self.is_forked = False
        self.former_keys: list[SealingKey] = []  # that production has replaced
        self.saved: set[int] = set()  # rows that each good target must have
        self.emptied: list[set[int]] = []  # the same of data that was lost by accident
        self.moment: tuple[float, set[int]] | None = None
        self.state_file: tuple[Path, SealingKey, object] | None = None

    def new_machine(self, name: str = SERVER, *, is_prepared: bool = True) -> Machine:
        machine = Machine(name, self._folder / str(next(self._numbers)))
        if is_prepared and self.sites and name == SERVER:
            draw_folders(machine, {DATA, *(FILES[one] for one in self.app)}, self._disk_chance, may_copy=False)
        return machine

    async def begin(self) -> None:
        self.site = Site(self.buckets, self.new_machine())
        self.sites.append(self.site)
        await self.site.start()
        await self.deploy("db", "postgres:17-format0")
        await self._note_replaced()
        if "report" in self.app:
            await self.site.control.run("job run shop/report")
            await asyncio.sleep(5.0)
        self.site.write()
        await self.add_target()
        await asyncio.sleep(CATCH_UP_S)
        self.key = read_key((await self.site.control.data.state_backups.show_key()).word)
        if self.app:
            await self.upload()
        await self.backup()

    @property
    def service(self) -> str:
        return find_database(self.site)

    @property
    def targets(self) -> dict[str, str]:
        return {view.name: view.address for view in self.site.control.backups.targets.list()}

    @property
    def branch(self) -> str:
        """What the operator names at a fork; empty: there is none."""
        return self.site.control.backups.targets.lineage.writer if self.is_forked else ""

    @property
    def _image(self) -> str:
        return self.site.control.restores.find_service("shop", self.service).image.name

    def list_possible(self) -> list[str]:
        """Return the steps for which the earlier ones have left something to do."""
        site = self.site
        conditions = {
            "upload": self.app,
            "restore_moment": self.is_continuous and self.moment,
            "undo": any(key[1] not in FILES for key in site.cache.snapshot(site.tables.data_restores)),
            "add_target": len(self.targets) == 1,
            "remove_target": len(self.targets) > 1,
            "old_server_returns": self.replaced and self._replaced_access == (self.key, self.targets),
            "settle": site.control.backups.targets.lineage.is_forked,
            "move_to_used_machine": self.spare or self.replaced,
            "older_state": self.state_file and self.state_file[2] == self._describe_setup(),
        }
        return [name for name in STEPS if conditions.get(name, True)]

    async def pass_time(self, seconds_s: float) -> None:
        """Let time pass at once, as for machines that were suspended, and let the loops catch up."""
        asyncio.get_running_loop()._now += seconds_s
        await asyncio.sleep(CATCH_UP_S)

    async def deploy(self, service: str, image: str, more: str = "") -> None:
        control, spec = (
            self.site.control,
            shop(service, image, more, is_continuous=self.is_continuous, app=self.app),
        )
        await upgrade_data(control.deps, spec, Author())
        await control.admission.admit(spec)
        await until(lambda: control.deployments.get("shop").is_settled, "the deploy")

    async def _note_replaced(self) -> None:
        self.saved = await read_rows(self.site)

    def _describe_setup(self) -> object:
        site = self.site
        return self.service, self._image, self.targets, site.workers, site.machine

    # -- the data ------------------------------------------------------------------------------------------------------

    async def backup(self) -> None:
        self.site.write()
        self.saved = await read_rows(self.site)
        await asyncio.sleep(1.0)
        self.moment = self.clock.now(), self.saved
        await asyncio.sleep(1.0)
        self.site.write()
        self.saved = await read_rows(self.site)
        await asyncio.sleep(CATCH_UP_S if self.is_continuous else 0.0)
        for target in self.targets:
            await self.site.control.run(f"backup create shop/{self.service} --target {target}")
        file = shutil.copy((await self.site.control.data.state_backups.create()).path, self._folder)
        self.state_file = Path(file), self.key, self._describe_setup()

    async def upload(self) -> None:
        """Add a file to each volume of the app, and back it up by the writer that has the older backup."""
        control = self.site.control

        def last_backup_at(name: str) -> float:
            return max((one.made_at for one in control.backups.list("shop", name)), default=0.0)

        for key in sorted({FILES[name] for name in self.app}):
            self.site.machine.folders[key, ""].rows.add(next(self._numbers))
            writer = min((name for name in self.app if FILES[name] == key), key=last_backup_at)
            for target in self.targets:
                await control.run(f"backup create shop/{writer} --target {target}")
        self.saved_files = read_files(self.site)

    async def _restore(self, **request: object) -> None:
        asked = DataRestoreRequest(is_beside=False, **request)
        await self.site.control.call("restore_data", "shop", self.service, asked)
        await self._note_replaced()

    async def restore(self) -> None:
        try:
            await self._restore()
        except NotFoundError as exc:  # the last regular backup is at a removed target
            require("was removed" in exc.what and "--at " in exc.fix, str(exc))
            await self._restore(backup=exc.fix.split()[-1])
        self.emptied.clear()

    async def restore_moment(self) -> None:
        try:
            await self._restore(at=self.moment[0])
        except ConflictError as exc:
            require("cannot read its data of that moment" in exc.what, str(exc))  # an upgrade was undone
            raise SkippedError from exc
        require(self.saved == self.moment[1], "the moment has other rows")
        self.emptied.clear()

    async def undo(self) -> None:
        try:
            await self.site.control.run(f"restore shop/{self.service} --undo")
        except (NotFoundError, ConflictError) as exc:
            raise SkippedError from exc
        await self._note_replaced()
        self.emptied.clear()

    async def load(self) -> None:
        async def dump() -> AsyncIterator[bytes]:
            yield str(next(self._numbers)).encode()

        await self.site.control.restores.load("shop", self.service, dump())
        await self._note_replaced()

    async def upgrade(self) -> None:
        self.saved = await read_rows(self.site)
        await self.deploy(self.service, f"postgres:17-format{next(self._numbers)}")
        require(await read_rows(self.site) == self.saved, "the upgrade has lost rows")

    async def rename(self) -> None:
        """Rename the service at any moment of the loops' turns, while they still follow another edit."""
        await asyncio.sleep(random.Random(asyncio.get_running_loop().time()).uniform(0.0, 5.0))
        edited = shop(self.service, self._image, "stop: {drain: 9s}", is_continuous=self.is_continuous, app=self.app)
        await self.site.control.admission.admit(edited)
        await asyncio.sleep(0.01)  # virtual time: the gap between the two deploys
        await self.deploy("main" if self.service == "db" else "db", self._image)

    async def recreate(self) -> None:
        site, service, image = self.site, self.service, self._image
        await site.control.run("down shop")
        await until(lambda: site.control.admission.find_record("shop") is None, "the removal")
        await site.control.run("volume rm shop/data")
        await self.deploy(service, image)
        self.emptied.append(self.saved)
        await self._note_replaced()

    async def wipe(self) -> None:
        """Delete the volume's files by hand."""
        node = self.site._nodes[self.site.control.data.volumes.node_of(DATA)]
        self.site._stop_processes(node)
        node.folders[DATA, ""] = Folder()
        self.site._wakeups[node.name].notify()
        self.emptied.append(self.saved)
        await self._note_replaced()

    async def move_to_worker(self) -> None:
        await self.site.join(worker := self.new_machine(f"node-{next(self._numbers)}"))
        await asyncio.sleep(1.0)
        await self.site.control.run(f"volume move shop/data {worker.name}")

    async def takeover(self) -> None:
        await self.move_to_worker()
        site, data, worker = self.site, self.site.control.data, self.site.workers[-1]
        await self.deploy(self.service, self._image, "standby: {synchronous: false}")
        await until(lambda: any(one.state == "streaming" for one in data.standbys.list()), "a standby")
        await site.cause("power off", worker.name)
        await until(lambda: (worker.name,) not in site.cache.snapshot(site.tables.stats), "the node's silence")
        await site.control.run(f"node lost {worker.name}")
        await self._note_replaced()
        await self.deploy(self.service, self._image)
        await site.control.run(f"node rm {worker.name} --force")

    async def lose_worker(self, steps: Sequence[str] = ()) -> None:
        """Lose the database's node, and type commands in a hurry."""
        if self.is_forked:  # `restore --all` refuses until then, because the other branch may have newer data
            await self.settle()
        await self.move_to_worker()
        await self.backup()
        site, rows, worker = self.site, await read_rows(self.site), self.site.workers[-1]
        worker.end_uploads(of_running=True)
        await site.cause("power off", worker.name)
        await until(lambda: (worker.name,) not in site.cache.snapshot(site.tables.stats), "the node's silence")
        if steps or self.chance.random() < 0.5:
            await site.control.run(f"node rm {worker.name} --force")
        await self._recover_in_hurry(site, steps)
        require(await read_rows(site) == rows, "the recovery has returned other rows")

    async def days_pass(self) -> None:
        self.moment, self.saved = None, await read_rows(self.site)
        for days in (2, 6):
            await self.pass_time(days * DAY_S)

    # -- the targets ---------------------------------------------------------------------------------------------------

    async def put_target(self, name: str, address: str = "") -> None:
        request = TargetRequest(address=address or f"/bucket-{next(self._numbers)}", has_all=True)
        await self.site.control.call("put_target", name, request)

    def _lose(self, start: str) -> None:
        self.buckets.delete(start)
        self.moment, self.emptied = None, []

    async def add_target(self) -> None:
        await self.put_target(f"nas-{next(self._numbers)}")

    async def remove_target(self) -> None:
        name, address = next(iter(self.targets.items()))
        await self.site.control.run(f"backup target rm {name}")
        self._lose(f"{address}/")

    async def move_target(self) -> None:
        name, address = next(iter(self.targets.items()))
        await self.put_target(name)
        self._lose(f"{address}/")

    async def empty_target(self) -> None:
        name, address = next(iter(self.targets.items()))
        self._lose(f"{address}/")
        await self.put_target(name, address)

    async def lose_repository(self) -> None:
        """Delete the deployment's backups at a target, and tell zlayer nothing."""
        self._lose(f"{next(iter(self.targets.values()))}/shop")
        await self.pass_time(DAY_S)
        await self.pass_time(600.0)

    async def new_key(self) -> None:
        self.former_keys.append(self.key)
        self.key = read_key((await self.site.control.data.state_backups.show_key(is_new=True)).word)

    # -- the servers ---------------------------------------------------------------------------------------------------

    async def restore_state(self, machine: Machine, source: Path | None = None, **options: bool) -> Site:
        site = Site(self.buckets, machine, (*self.site.ancestors, self.site.name))
        self.sites.append(site)
        if source is None:
            await site.restore_state(next(iter(self.targets.values())), self.key, self.branch, **options)
        else:
            await site.restore_state(source, self.state_file[1])
        await site.start()
        return site

    async def _practise(self, **options: bool) -> None:
        self.spare = site = await self.restore_state(self.new_machine(), **options)
        await restore_all(site)
        require(self.saved <= await read_rows(site) <= await read_rows(self.site), "the drill has other rows")
        site.write()
        await asyncio.sleep(CATCH_UP_S)

    async def drill(self) -> None:
        """Rehearse without the option, also a change of the recovery key, and clean up."""
        await self._practise()
        await self.spare.control.data.state_backups.show_key(is_new=True)
        self.is_forked = True
        await self.spare.control.backups.create("shop", self.service)
        await self.spare.control.restores.copies.stop("shop")
        await self.spare.control.data.state_backups.create()
        await asyncio.sleep(5.0)
        await self.spare.stop()

    async def forgotten_drill(self) -> None:
        await self._practise()
        await self.spare.control.data.state_backups.show_key(is_new=True)
        self.is_forked = True
        await self.days_pass()
        await self._end_fork(self.spare)

    async def rehearsal(self) -> None:
        await self._practise(is_rehearsal=True)
        self.rehearsals.add(self.spare.name)
        await self.days_pass()
        await self.spare.stop()

    async def _end_fork(self, other: Site) -> None:
        await self.pass_time(2 * 3600.0)
        await self.pass_time(2 * 3600.0)
        for site in (self.site, other):
            require(site.control.backups.targets.lineage.is_forked, "a server does not report the fork")
            await site.control.backups.create("shop", find_database(site))
        await other.stop()

    async def old_server_returns(self) -> None:
        await self.replaced.start()
        await read_rows(self.replaced)
        self.replaced.write()
        self.is_forked, self.moment = True, None
        await self.pass_time(DAY_S)
        await self._end_fork(self.replaced)

    async def settle(self) -> None:
        await self.site.control.run(f"node confirm --branch {self.branch}")
        self.is_forked = False

    async def _recover_in_hurry(self, site: Site, steps: Sequence[str], *, is_renamed: bool = False) -> None:
        """`is_renamed`: CI deploys the file from before the database's last rename."""
        hurry = Hurry(site, self.chance, self.saved, self.saved_files)
        with site.suffer("" if steps else self.chance.choice(("", *OUTAGES))):
            await hurry.play(steps or hurry.draw_steps())
        if is_renamed:
            await hurry.play(["rename the database"], self._restore_chance)
            await hurry.play([f"restore shop/{find_database(site)}"], self._restore_chance)
        if not steps:
            await hurry.restore_services(self._restore_chance)
        await restore_all(site)
        await hurry.finish()

    async def hurried_recovery(self, steps: Sequence[str] = ()) -> None:
        """Lose the server, and type other commands before `restore --all`. Without `steps`, they are drawn."""
        if is_renamed := not steps and self._restore_chance.random() < 0.25:
            await self.rename()
            await self.backup()
            self.moment = None  # it may lie before the first base under the new name, and is then refused
        await self.recovery(recover=lambda site: self._recover_in_hurry(site, steps, is_renamed=is_renamed))

    async def recovery(
        self, machine: Machine | None = None, recover: Callable[[Site], Awaitable[object]] = restore_all
    ) -> None:
        """Lose the server. Its workers survive, and write until they are confirmed."""
        lost, rows, workers = self.site, await read_rows(self.site), self.site.workers
        is_on_worker = lost.control.data.volumes.node_of(DATA) != SERVER
        await lost.stop(survivors=workers)
        site = await self.restore_state(machine or self.new_machine())
        if is_on_worker:
            lost.write()
            self.saved = rows = await read_rows(lost)
            await self.pass_time(600.0)
        for worker in workers:
            await site.join(worker)
        self.replaced, self._replaced_access = None if is_on_worker else lost, (self.key, self.targets)
        self.site, self.is_forked, self.state_file = site, False, None
        await recover(site)
        require(self.saved <= await read_rows(site) <= rows, "the recovery has returned other rows")
        require(read_files(site) == self.saved_files, "the recovery has returned other files")
        self.saved = set() if is_on_worker else await read_rows(site)

    async def move_to_used_machine(self) -> None:
        used = self.spare or self.replaced
        await self.backup()
        self.spare, present = None, used.machine.folders.get((DATA, ""))
        await self.recovery(used.machine)
        await self.days_pass()
        require(present is None or present in used.machine.folders.values(), "another branch's folder was deleted")

    async def older_state(self) -> None:
        former, rows, workers = self.site, await read_rows(self.site), self.site.workers
        await former.stop(survivors=(former.machine, *workers))
        self.site = await self.restore_state(former.machine, self.state_file[0])
        for worker in workers:
            await self.site.join(worker)
        await asyncio.sleep(CATCH_UP_S)
        require(await read_rows(self.site) == rows, "the branch's own folder has left the service")


STEPS: dict[str, Callable[[Story], Awaitable[None]]] = {
    step.__name__: step
    for step in (
        *(Story.backup, Story.restore, Story.restore_moment, Story.undo, Story.load, Story.upgrade, Story.rename),
        *(Story.recreate, Story.wipe, Story.move_to_worker, Story.takeover, Story.days_pass),
        *(Story.add_target, Story.remove_target, Story.move_target, Story.empty_target, Story.lose_repository),
        *(Story.new_key, Story.drill, Story.forgotten_drill, Story.rehearsal, Story.old_server_returns, Story.settle),
        *(Story.recovery, Story.move_to_used_machine, Story.older_state, Story.upload),
        *(Story.hurried_recovery, Story.lose_worker),
    )
}
