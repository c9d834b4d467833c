"""Random updates of an app with a `release`, on simulated nodes, with a server that is killed at any step.

Invariants:
1. With `update: {backup: true}`, no new code runs without a backup, unless the caller has declined it.
2. Only a changed image makes a backup.
3. After code has run and was taken back, there is a way back. For 7 days, its commands return each row from before the
   first such attempt's backup, and none of the attempts' changes.

Run many: `python -m histories.updates FIRST COUNT`.
"""

import asyncio
import contextlib
import json
import logging
import random
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from unittest import mock

from histories.routes import call_route
from histories.rules import WORKERS, ViolationError
from histories.simulated import SimulatedWorld
from histories.virtual_time import VirtualLoop
from zlayer.api.routes import deployments
from zlayer.api.routes.deploy_checks import CheckedDeploy
from zlayer.config import SpecLimits
from zlayer.control import CallerLimits, Promotion
from zlayer.control.admission.senders import Submission
from zlayer.data.backups.data_core import expired_backups
from zlayer.errors import ZlayerError
from zlayer.model.api import DeployRequest
from zlayer.model.deployment import BackupKeep
from zlayer.spec import parse

SHOP = "/api/v1/deployments/shop"
DAY_S = 86400.0
KILL_WITHIN_S = 25.0  # the backup, the admission, the job and the rollout
SETTLE_S = 900.0
FAULTS = ("", "", "release", "crash")


def write_file(version: int, fault: str, word: int, backup: dict | None, *, has_field: bool) -> str:
    """Return the shop. `fault`: what fails after the migration has changed the database."""
    placement = {"nodes": WORKERS}
    db = {
        "image": {"name": "postgres:17"},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "env": {"POSTGRES_PASSWORD": "word"},
        "volumes": [{"name": "data", "target": "/var/lib/postgresql/data"}],
        "placement": placement,
        **({"backup": backup} if backup else {}),
    }
    web = {
        "image": {"name": f"app:{version}"},
        "command": {"entrypoint": ["sh", "-c"], "args": ["exit 1" if fault == "crash" else "sleep 9999"]},
        "release": [f"exit {int(fault == 'release')}"],
        "env": {"WORD": str(word)},
        "placement": placement,
        "update": {"backup": has_field, "healthy_deadline": "1m"},
    }
    return json.dumps({"version": "v1", "deployment": "shop", "services": {"db": db, "web": web}})


async def parse_request(_request, data, *_, **__) -> CheckedDeploy:
    """Take the place of `check_deploy`, which needs registries and certificates."""
    return CheckedDeploy(
        spec=parse(data.spec, source="shop.yaml", limits=SpecLimits()).require(),
        submission=Submission(),
        caller=CallerLimits(()),
        promotion=Promotion(request=data),
        secrets={},
        taken_back=set(),
        losses=(),
        warnings=(),
        unsent=(),
    )


class UpdatedWorld(SimulatedWorld):
    """The first `release` of each version adds the row -VERSION."""

    def __init__(self, *, is_continuous: bool) -> None:
        super().__init__("auto", is_continuous=is_continuous)
        self.migrated: list[int] = []

    async def _obey(self, node, wanted) -> None:
        await super()._obey(node, wanted)
        replica, db = node.replicas[wanted.id], self._find_serving()
        version = int(replica.service.image.name.rpartition(":")[2])
        if wanted.service == "web-release" and replica.status.started_at and version not in self.migrated and db:
            self.migrated.append(version)
            db.folder.rows.add(-version)
            self._target.changes.committed_at[-version] = self._clock.now()

    async def call(self, method: str, path: str, body: object = None, **query: object):
        """Send a request that a kill of the server ends. Return None if it has failed."""
        deps = self._server.deps
        deps.certificates = SimpleNamespace(repeat_failed_orders=lambda _: asyncio.sleep(0))
        task = asyncio.create_task(call_route(deps, method, path, body, query))
        self._server._tasks.add(task)
        await asyncio.wait([task])
        with contextlib.suppress(ZlayerError):
            return None if task.cancelled() else task.result()
        return None


class History:
    """One seed."""

    def __init__(self, seed: int, *, has_field: bool = False) -> None:
        self._random = random.Random(seed)
        self._is_continuous = self._random.random() < 0.25
        self._has_field = self._random.random() < 0.75 or has_field
        self.world = UpdatedWorld(is_continuous=self._is_continuous)
        self._live, self._newest, self._word = 1, 1, 0
        self._failed: list[int] = []  # versions that have migrated since the live one, and were taken back
        self._safe: set[int] | None = None  # the rows that the way back must return; None: no backup was promised
        self.log: list[str] = []
        self.ways_back = 0

    async def play(self) -> None:
        world = self.world
        await world.start()
        try:
            await self.deploy(1, "")
            await self._settle()
            for _ in range(self._random.randint(3, 8)):
                steps = (
                    self._update,
                    self._update,
                    self._update,
                    self._change_variable,
                    self._fail_often,
                    self._go_back,
                )
                await self._random.choices(steps, (9, 9, 9, 6, 1, 9))[0]()
            await self._go_back()
        finally:
            await world.stop()

    async def deploy(self, version: int, fault: str, *, has_schedule: bool = True, **query: object):
        """Send the file with this version of the app."""
        backup = {"proof": {"every": "never"}, **({"continuous": {}} if self._is_continuous else {})}
        file = write_file(version, fault, self._word, backup if has_schedule else None, has_field=self._has_field)
        return await self.world.call("POST", "/api/v1/deployments", DeployRequest(spec=file), **query)

    async def _settle(self) -> None:
        world, deadline = self.world, self.world._clock.now() + SETTLE_S
        await world.sleep(30.0)
        while not world._server.deployments.get("shop").is_settled and world._clock.now() < deadline:
            await world.sleep(10.0)
        await world.sleep(self._random.choice((5.0, 70.0)))

    def list_backups(self):
        """Return those of the database, the newest first."""
        return self.world._server.backups.list("shop", "db")

    async def _update(self, fault: str | None = None) -> None:
        world, chance = self.world, self._random
        self._newest += 1
        version, fault = self._newest, chance.choice(FAULTS) if fault is None else fault
        is_declined, target = chance.random() < 0.1, chance.choice(("well",) * 6 + ("full",))
        kill_s = chance.uniform(0, KILL_WITHIN_S) if chance.random() < 0.5 else None
        self.log.append(f"update to {version}: {fault=} {is_declined=} {target=} {kill_s=}")
        rows, known = await world.read_service(), {backup.id for backup in self.list_backups()}
        await world.cause("target", target)
        request = asyncio.create_task(self.deploy(version, fault, no_backup=is_declined))
        if kill_s is not None:
            await world.sleep(kill_s)
            await world.cause("kill leader")
        await request
        await world.cause("target", "well")
        await self._settle()
        is_promised, has_migrated = self._has_field and not is_declined, version in world.migrated
        made = [backup for backup in self.list_backups() if backup.id not in known]
        if has_migrated and is_promised and not made:
            raise ViolationError(f"version {version} has run without a backup")
        if made and not is_promised:
            raise ViolationError("a backup was made without being asked for")
        is_live = self._find_version() == version
        if is_live and chance.random() < 0.3:
            self.log.append("undo")
            await world.call("POST", f"{SHOP}/undo", {}, accepts_losses=True)
            await self._settle()
            is_live, self._failed = False, []  # a version that has worked ends the failures before it
        if is_live:
            self._live, self._failed, self._safe = version, [], None
        elif has_migrated:
            if not self._failed:
                self._safe = rows if is_promised or self._is_continuous else None
            self._failed.append(version)

    def _find_version(self) -> int:
        image = self.world._server.deployments.record("shop").spec.services["web"].image
        return int(image.name.rpartition(":")[2])

    async def _fail_often(self) -> None:
        """Make more revisions than the server keeps."""
        for _ in range(13 if self._has_field else 2):
            await self._update("release")

    async def _change_variable(self) -> None:
        self.log.append("change a variable")
        self._word, count = self._word + 1, len(self.list_backups())
        await self.deploy(self._live, "")
        await self._settle()
        if len(self.list_backups()) != count:
            raise ViolationError("a changed variable has made a backup")

    async def _go_back(self) -> None:
        world = self.world
        ways = await world.call("GET", f"{SHOP}/way-back")
        self.log.append(f"way back: {ways}")
        if not self._failed or self._safe is None:
            return
        if not ways or not ways[0].commands:
            raise ViolationError(f"there is no way back from versions {self._failed}")
        await world.type("backup create shop/db")  # a later backup of the same day supersedes earlier ones
        nothing = BackupKeep(daily=0, weekly=0, monthly=0)
        expired = {one.id for one in expired_backups(self.list_backups(), nothing, world._clock.now() + 7 * DAY_S)}
        if expired & {data.backup for data in ways[0].data}:
            raise ViolationError("the backup of the way back expires within 7 days")
        for command in ways[0].commands:
            await self._type(command)
        await self._settle()
        rows = await world.read_service() or set()
        if lost := self._safe - rows:
            raise ViolationError(f"the way back has lost the rows {sorted(lost)}")
        if changed := rows & {-version for version in self._failed}:
            raise ViolationError(f"the data still has the migrations {changed}")
        if self._find_version() != self._live or await world.call("GET", f"{SHOP}/way-back"):
            raise ViolationError("the way back has not ended at the earlier version")
        self._failed, self._safe, self.ways_back = [], None, self.ways_back + 1

    async def _type(self, command: str) -> None:
        match command.split()[1:]:
            case ["restore", "shop/db", "--at", backup] if backup.isalnum():
                body = {"is_beside": False, "backup": backup}
                is_done = await self.world.call("POST", f"{SHOP}/services/db/restore", body)
            case ["rollout", "undo", "shop", "--to", revision, "--yes"]:
                is_done = await self.world.call("POST", f"{SHOP}/undo", {"to": int(revision)}, accepts_losses=True)
            case words:
                is_done = (await self.world.type(" ".join(words))).is_done
        if not is_done:
            raise ViolationError(f"this has failed: {command}")


def without_checks():
    """Return a context in which the route of deploys only parses its file."""
    return mock.patch.object(deployments, "check_deploy", parse_request)


def run(seed: int) -> History:
    """Play a history. Raises ViolationError, with its log."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner, without_checks():
        return runner.run(_play(seed))


async def _play(seed: int) -> History:
    history = History(seed)
    try:
        await history.play()
    except ViolationError as exc:
        raise ViolationError("\n".join([f"seed {seed}: {exc}", *history.log])) from None
    return history


def list_violations(seeds: range) -> Iterator[str]:
    """Yield the log of each seed that breaks an invariant."""
    for seed in seeds:
        try:
            run(seed)
        except ViolationError as exc:
            yield str(exc)


if __name__ == "__main__":
    logging.disable()
    first, count = map(int, sys.argv[1:])
    violations = [print(text, flush=True) for text in list_violations(range(first, first + count))]
    sys.exit(f"{len(violations)} of {count} histories have failed" if violations else 0)
