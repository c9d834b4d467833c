"""What an operator in a hurry types while data is missing. Any command may be refused, and none confirms a loss.

After each one, whatever has run must have had the rows and files of its backup. The first advice of `status` and of
`why` must be a command that can be typed; during an outage it may fail. `restore --all` may exit with 0 only if all
data is back. A restore that names no backup, or the one that zlayer has advised, must bring back the newest data.
"""

import asyncio
import contextlib
import random
from collections.abc import Mapping, Sequence

import msgspec

from histories.commands import RESTORE_ALL
from histories.recovery.apps import find_database, read_files, read_spec
from histories.recovery.machine import FILES, WRITERS
from histories.recovery.site import Site
from histories.rules import ViolationError, read_commands
from histories.simulated_server import DATA
from zlayer.api.routes.losses import find_losses, require_confirmation
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import ZlayerError
from zlayer.model.deployment import Deployment

PAUSE_S = 20.0  # in which a replica would start
REMOVAL_S = 900.0
_NAMED = (DATA, FILES["app"])  # the named volumes of services that keep running
# SERVICE is drawn. The last six are no commands; see `Hurry._do`
STEPS = (
    *("scale SERVICE 1", "start SERVICE", "stop SERVICE", "restart SERVICE", "restart shop", "rollout undo shop"),
    *("job run SERVICE", "backup create SERVICE", "restore SERVICE --undo", "volume release shop/data", RESTORE_ALL),
    *("follow status", "follow why SERVICE", "deploy", "down and deploy", "rename the database", "add a writer"),
)
# These ask the targets and the nodes, so they are drawn more often during an outage
OUTAGE_STEPS = ("start each service", RESTORE_ALL)
# These follow when an outage has ended. Each one ends with a restore; SERVICE is drawn among those with backups
RESTORES = ("restore SERVICE", "release and restore SERVICE", "empty and restore SERVICE", "hide and restore SERVICE")


class Hurry:
    """The commands between a loss and `zlayer restore --all`. `rows`, `files`: what the backups have."""

    def __init__(
        self, site: Site, chance: random.Random, rows: set[int], files: Mapping[tuple[str, ...], set[int]]
    ) -> None:
        self._site, self._chance, self._rows, self._files = site, chance, rows, files
        self._first_spec = read_spec(site)
        self._log: list[str] = []

    def draw_steps(self) -> list[str]:
        steps = self._chance.choices(STEPS, k=self._chance.randint(1, 5))
        if self._site.has_outage:
            for step in self._chance.sample(OUTAGE_STEPS, self._chance.randint(1, len(OUTAGE_STEPS))):
                steps.insert(self._chance.randint(0, len(steps)), step)
        return steps

    async def play(self, steps: Sequence[str], chance: random.Random | None = None) -> None:
        """Raises ViolationError."""
        await asyncio.sleep(PAUSE_S)
        for step in steps:
            names = (find_database(self._site), *read_spec(self._site).services)
            self._log.append(line := step.replace("SERVICE", f"shop/{(chance or self._chance).choice(names)}"))
            try:
                await self._do(line)
            except ZlayerError as exc:
                self._log.append(f"refused: {exc.what}")
            await asyncio.sleep(PAUSE_S)
            await self._check()

    async def restore_services(self, chance: random.Random) -> None:
        """Play some of `RESTORES`. Raises ViolationError."""
        for step in chance.choices(RESTORES, k=chance.randint(0, 3)):
            names = [name for name in read_spec(self._site).services if name != "late"]
            name = chance.choice([*names, *(name for name in names if name in WRITERS)])
            await self.play([step.replace("SERVICE", f"shop/{name}")], chance)

    async def finish(self) -> None:
        """After `restore --all`: deploy the first file again, which also starts what was stopped."""
        self._check_restored()
        await self._check()
        present, services = read_spec(self._site).services[find_database(self._site)], dict(self._first_spec.services)
        for name in services.keys() - FILES.keys():  # after an undo to a newer PostgreSQL, the restore has used that
            services[name] = msgspec.structs.replace(services[name], image=present.image)
        await self._deploy(msgspec.structs.replace(self._first_spec, services=services))
        await asyncio.sleep(PAUSE_S)
        await self._check()

    async def _do(self, line: str) -> None:
        spec, database = read_spec(self._site), find_database(self._site)
        match line.split():
            case ["follow", "status"]:
                await self._follow_status()
            case ["follow", "why", service]:
                await self._follow_why(service)
            case ["deploy"]:  # as CI does, with a change
                changed = msgspec.structs.replace(spec.services[database], labels={"ci": str(len(self._log))})
                await self._deploy(msgspec.structs.replace(spec, services={**spec.services, database: changed}))
            case ["down", "and", "deploy"]:
                await self._site.control.run("down shop")
                await self._await_removal()
                await self._deploy(spec)
            case ["rename", *_]:
                services, name = dict(spec.services), "main" if database == "db" else "db"
                services[name] = msgspec.structs.replace(services.pop(database), name=name)
                await self._deploy(msgspec.structs.replace(spec, services=services))
            case ["add", *_]:
                if (writer := spec.services.get(WRITERS[0])) is not None:
                    late = msgspec.structs.replace(writer, name="late", backup=None)
                    await self._deploy(msgspec.structs.replace(spec, services={**spec.services, "late": late}))
            case ["start", "each", "service"]:
                for name in spec.services:
                    with contextlib.suppress(ZlayerError):
                        await self._type(f"start shop/{name}")
            case ["volume", "release", _] if not self._is_waiting(f"shop/{database}"):
                await self._release_lost(line, f"shop/{database}")
            case ["restore", service, "--undo"] if not self._is_waiting(service):
                pass  # it would return, as asked, to other data: that before an upgrade, or none before a recovery
            case ["restore", service] if service != "--all":
                if self._is_waiting(service) or service != f"shop/{database}":  # a dump lacks the rows since
                    await self._type(line)
            case [action, "and", "restore", service]:
                if self._is_waiting(service) and (key := FILES.get(service.partition("/")[2], DATA)) in _NAMED:
                    await self._give_up(action, service, "/".join(key))
            case _:
                await self._type(line)

    def _is_waiting(self, service: str) -> bool:
        return is_waiting(self._site.cache, self._site.tables, *service.split("/"))

    async def _release_lost(self, line: str, service: str) -> None:
        """The release of a silent node's volume gives its data up, so the restore that it advises must follow."""
        if not (self._site.has_outage or self._site.has_rows(self._rows)):
            advice = (await self._site.control.run(line)).warnings[0]
            await asyncio.sleep(2 * PAUSE_S)
            if refusal := await self._follow(advice, service):  # the service is stopped, or waits for its silent node
                await self._follow(refusal, service)
                await asyncio.sleep(2 * PAUSE_S)
                await self._follow(advice, service)

    async def _give_up(self, action: str, service: str, volume: str) -> None:
        """Start a service without its data, and get that data back as zlayer advises. `action`: "release" the volume
        first; "hide" the data by a backup of the empty volume; or only start it "empty"."""
        control, advice = self._site.control, f"zlayer restore {service}"
        if action == "release":
            advice = (await control.run(f"volume release {volume}")).warnings[0]
        await control.run(f"start {service} --yes")
        await asyncio.sleep(2 * PAUSE_S)
        if action == "hide":
            for _ in range(2):  # see `find_emptied_at`
                await control.run(f"backup create {service}")
                await asyncio.sleep(2.0)
            advice = (await control.run(f"restore {service}")).partition("from before that:")[2]
        await self._follow(advice, service)
        await asyncio.sleep(PAUSE_S)
        await self._check()
        await control.run(f"backup create {service}")  # a plain restore would take a backup of the empty volume

    async def _type(self, line: str) -> None:
        await self._site.control.run(line)
        if line == RESTORE_ALL:
            self._check_restored()

    async def _deploy(self, spec: Deployment) -> None:
        losses = await find_losses(self._site.control.deps, spec)
        require_confirmation(losses, accepts_losses=False, upgrades_data=False, is_undo=False)
        await self._site.control.admission.admit(spec)

    async def _await_removal(self) -> None:
        async with asyncio.timeout(REMOVAL_S):
            while self._site.control.admission.find_record("shop") is not None:  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(5.0)

    async def _follow_status(self) -> None:
        problems = self._site.control.problems.list().problems
        for problem in [one for one in problems if one.kind == "service"][:1]:
            if problem.advice.startswith("zlayer why"):
                await self._follow_why(problem.subject)
            else:
                await self._follow(problem.advice, problem.subject)

    async def _follow_why(self, service: str) -> None:
        await self._follow((await self._site.control.why.explain(service)).fix, service)

    async def _follow(self, advice: str, service: str) -> str:
        """Type the first command of an advice, and return its refusal, if any."""
        for line in read_commands(advice, service)[:1]:
            self._log.append(f"advice: {line}")
            try:
                await self._type(line)
            except ZlayerError as exc:
                if not (self._site.has_outage or read_commands(str(exc), service)):
                    raise ViolationError(f"8: the advice fails, and names no other: {exc}; {self._log}") from exc
                return str(exc)
        return ""

    def _check_restored(self) -> None:
        """Check the disks, because the operator may have stopped a service that has its data."""
        if not self._site.has_rows(self._rows) or read_files(self._site) != self._files:
            raise ViolationError(f"9: restore --all has exited with 0, and data is missing, after {self._log}")

    async def _check(self) -> None:
        rows = await self._site.read_service()
        if rows is not None and not self._rows <= rows:
            raise ViolationError(f"8: the database runs without the rows of its backup, after {self._log}")
        for key, files in read_files(self._site).items():
            if files != self._files.get(key):
                users = [name for name, own in FILES.items() if own == key]
                raise ViolationError(f"8: {users[0]} has other files than its backup, after {self._log}")
