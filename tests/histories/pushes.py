"""Histories of pushes to a followed repository, beside what people and machines do meanwhile.

The leader's loop, the runs' sessions, admission and the rollouts are real. The host of the repository and the job
are models; tests/e2e/cli/test_e2e_repo*.py have the real ones. The rules:

1. When everything has settled, the head runs, or a person has deployed later, or a warning names the head.
2. No run overlaps another, and a finished commit is not run twice in a row without a person.
3. No push leaves a volume unused, has more than a deployer's rights for its own deployment, or deploys while a person
   has stopped a service. After `zlayer down` or a recovery, none deploys until a person has run the repository.
4. The store has neither the token nor a given value in plain text, and no run's record keeps the given file.
5. A run deploys no other name than that of the first plan.
6. An idle hour writes nothing about repositories.
"""

import argparse
import asyncio
import contextlib
import logging
import random
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from histories.recovery.buckets import Buckets
from histories.recovery.invariants import MEMORY, run
from histories.recovery.machine import Machine
from histories.recovery.site import CONFIG, Site, simulated_programs
from histories.routes import call_route
from histories.rules import ViolationError
from histories.simulated import Crashes
from histories.simulated_server import SERVER, _Sealer
from zlayer.base.aio import supervise
from zlayer.cli.repo.job.review import list_waiting_reasons
from zlayer.config import SpecLimits
from zlayer.control.admission.senders import Submission
from zlayer.control.repos.follow_core import after_recovery
from zlayer.control.repos.follower import RepoFollower
from zlayer.control.repos.requests import Repos
from zlayer.control.repos.run_session import RunSession
from zlayer.errors import ZlayerError
from zlayer.model.deployment import Deployment
from zlayer.model.repos import job
from zlayer.model.repos.api import AddRequest, RunRequest
from zlayer.model.repos.records import Caller, RepoRecord, Run, Trouble
from zlayer.spec import parse
from zlayer.store import Tables

TOKEN, GIVEN = "token-7f3a9c1e", "given-5b2d8e4f"
ADMIN = Caller(kind="socket", name="root", roles=("admin",))
SETTLE_S = 2400.0  # more than the longest pause before a repetition
STEPS = (
    *("push",) * 8,
    *("force_push", "deploy_as_person", "push_broken", "push_other_volume", "push_other_name", "force_push"),
    *("undo", "stop", "start", "start", "set_variable", "ship_from_laptop", "deploy_as_person"),
    *("lose_host", "repair_host", "repair_host", "kill", "kill", "down", "recover"),
)


class Commit(NamedTuple):
    id: str
    is_broken: bool = False
    volume: str = "media"
    name: str = "shop"

    @property
    def spec(self) -> Deployment:
        text = f"""\
version: v1
deployment: {self.name}
services:
  app:
    image: {{name: "app:1"}}
    env: {{COMMIT: "{self.id}"}}
    update: {{min_healthy_time: 0s}}
    volumes: [{{name: {self.volume}, target: /{self.volume}}}]
"""
        return parse(text, source="zlayer.yaml", limits=SpecLimits()).require()


def require(condition: object, what: str) -> None:
    if not condition:
        raise ViolationError(what)


class World:
    """A server, a repository, and what the rules need to remember."""

    def __init__(self, site: Site, chance: random.Random) -> None:
        self.site, self.chance = site, chance
        self.commits = [Commit(self._draw_id())]
        self.head = self.commits[0]
        self.is_host_up, self.is_stopped, self.needs_person = True, False, False
        self.has_person_deployed = False  # since the last run of the head has begun
        self.open_runs, self.last_finished, self.pushes_deployed = 0, "", 0
        self.violations: list[str] = []

    async def start_server(self) -> None:
        await self.site.start()
        control, cache, clock = self.site.control, self.site.cache, self.site.machine.clock
        control.deps.ask_sites = None
        self.tables = Tables(control._store)
        self.repos = Repos(self.tables, cache, _Sealer(), clock)
        follower = RepoFollower(self.tables, cache, clock, control.admission, self._read_head, self._execute)
        control._tasks.add(asyncio.create_task(supervise("repositories", follower.turn, clock, CONFIG.loop)))

    def _draw_id(self) -> str:
        return f"{self.chance.getrandbits(160):040x}"

    # -- the models ----------------------------------------------------------------------------------------------------

    async def _read_head(self, _repo: RepoRecord) -> str | Trouble:
        head = self.head.id if self.is_host_up else Trouble(what="the host does not answer", is_temporary=True)
        await asyncio.sleep(self.chance.choice((0.1, 0.1, 20.0)))  # the answer may be outdated when it arrives
        return head

    async def _execute(self, repo: RepoRecord, run: Run) -> job.End:
        site = self.site
        session = RunSession(repo, run, self.tables, site.cache, site.machine.clock, self.repos.sealed, SERVER)
        self.open_runs += 1
        try:
            self._check(self.open_runs == 1, "2: two runs overlap")
            try:
                end = await self._ship(session, run)
            except ZlayerError as exc:
                end = job.End(state="failed", exit_code=1, trouble=Trouble(what=exc.what))
            await session.handle(end)
        finally:
            self.open_runs -= 1
        return session.end

    async def _ship(self, session: RunSession, run: Run) -> job.End:
        order, is_push = session.start(session.code), run.caller is None
        await asyncio.sleep(self.chance.uniform(1, 4))
        if not self.is_host_up:
            return job.End(state="failed", trouble=Trouble(what="the host does not answer", is_temporary=True))
        commit, admission = self.head, self.site.control.admission
        await session.handle(job.Fetched(branch="main", commit=commit.id, subject=""))
        self._check(not is_push or commit.id != self.last_finished, "2: a finished commit runs again")
        self.has_person_deployed, began_at = False, self.site.machine.clock.now()
        try:
            await session.handle(job.Planned(deployment=commit.name, has_own_file=True))
            reasons = list_waiting_reasons(commit.spec, await admission.preview(commit.spec))
            if is_push and reasons:
                return self._finish(commit, job.End(state="waiting", trouble=Trouble(what=reasons[0])))
            await asyncio.sleep(self.chance.choice((1.0, 30.0)))  # the build
            if commit.is_broken:
                return self._finish(commit, job.End(state="failed", trouble=Trouble(what="the build has failed")))
            session.check_may_deploy()
            self._check_submission(session, order, commit, is_push=is_push)
            await admission.admit(commit.spec, note=commit.id[:7], submission=Submission(began_at=began_at))
        finally:
            await session.store_log()
        self.pushes_deployed += is_push
        self.is_stopped = self.is_stopped and self._is_stopped_now()
        await asyncio.sleep(5.0)  # the rollout
        if not is_push:
            self.needs_person = False
        return self._finish(commit, job.End(state="succeeded"))

    def _finish(self, commit: Commit, end: job.End) -> job.End:
        self.last_finished = commit.id
        return end

    def _check(self, condition: object, what: str) -> None:
        """The loop would log an exception of a run, and go on."""
        if not condition:
            self.violations.append(what)

    def _check_submission(self, session: RunSession, order: job.Order, commit: Commit, *, is_push: bool) -> None:
        self._check(commit.name == "shop", "5: a run deploys another name")
        if is_push:
            rights = session.authenticate(order.token)
            self._check((rights.roles, rights.deployments) == (("deployer",), ("shop",)), f"3: a push has {rights}")
            self._check(not self.is_stopped, "3: a push deploys while a service is stopped")
            self._check(not self.needs_person, "3: a push deploys before a person has run the repository")
            self._check(order.env_file is None, "4: a push gets the given values")

    def _is_stopped_now(self) -> bool:
        scale = self.site.cache.find(self.tables.scale, "shop", "app").value
        return scale is not None and scale.wanted == 0

    def _read_spec(self) -> Deployment | None:
        record = self.site.control.admission.find_record("shop")
        return None if record is None or record.deleting else record.spec

    # -- the steps -----------------------------------------------------------------------------------------------------

    async def push(self, **fields: object) -> None:
        self.head = Commit(self._draw_id(), volume=self.head.volume)._replace(**fields)
        self.commits.append(self.head)

    async def push_broken(self) -> None:
        await self.push(is_broken=True)

    async def push_other_volume(self) -> None:
        await self.push(volume=f"media{len(self.commits)}")

    async def push_other_name(self) -> None:
        await self.push(name="other")

    async def force_push(self) -> None:
        self.head = self.chance.choice(self.commits)

    async def undo(self) -> None:
        await self.site.control.run("rollout undo shop")
        self.has_person_deployed, self.is_stopped = True, self._is_stopped_now()

    async def stop(self) -> None:
        await self.site.control.run("stop shop/app")
        self.is_stopped = True

    async def start(self) -> None:
        await self.site.control.run("start shop/app")
        self.is_stopped = False

    async def set_variable(self) -> None:
        body = {"values": {"KEY": self._draw_id()}, "services": ["app"]}
        await call_route(self.site.control.deps, "POST", "/api/v1/deployments/shop/variables", body)

    async def ship_from_laptop(self) -> None:
        if (spec := self._read_spec()) is not None:
            own = Commit(self._draw_id(), volume=spec.services["app"].volumes[0].name)
            submission = Submission(began_at=self.site.machine.clock.now())
            await self.site.control.admission.admit(own.spec, note=own.id[:7], submission=submission)
            self.has_person_deployed, self.is_stopped = True, self._is_stopped_now()

    async def deploy_as_person(self) -> None:
        await self.repos.deploy(self.repos.find("shop").id, RunRequest(env_file=f"KEY={GIVEN}"), ADMIN)

    async def lose_host(self) -> None:
        self.is_host_up = False

    async def repair_host(self) -> None:
        self.is_host_up = True

    async def kill(self) -> None:
        await self.site.stop(survivors=(self.site.machine,))
        await self.start_server()

    async def down(self) -> None:
        await self.site.control.run("down shop")
        self.needs_person, self.is_stopped = True, False

    async def recover(self) -> None:
        """Change the record as the restore of a state does, while no leader runs."""
        await self.site.control.kill()
        for stored in await self.site.tables.repos.all():
            await self.site.tables.repos.put(stored.key, after_recovery(stored.value, self.site.machine.clock.now()))
        self.needs_person = True
        await self.kill()

    # -- the rules -----------------------------------------------------------------------------------------------------

    def check_store(self) -> None:
        stored = b"".join(item.value for item in self.site._records.items.values())
        require(TOKEN.encode() not in stored and GIVEN.encode() not in stored, "4: the store has a secret")
        repo = self.repos.find("shop")
        require(repo.is_running or repo.env_file is None, "4: the given file has outlasted its run")
        require(not self.violations, "; ".join(self.violations))

    async def check_settled(self) -> None:
        self.is_host_up = True
        await asyncio.sleep(SETTLE_S)
        self.check_store()
        spec, warnings = self._read_spec(), [one for one in self.repos.find_problems() if hasattr(one, "summary")]
        if spec is not None:
            is_live = spec.services["app"].env["COMMIT"] == self.head.id
            is_named = any(self.head.id[:7] in one.summary or self.needs_person for one in warnings)
            require(is_live or self.has_person_deployed or is_named, f"1: {self.repos.find('shop')}")
        before = [(await table.list()).items for table in (self.tables.repos, self.tables.repo_logs)]
        await asyncio.sleep(3600.0)
        after = [(await table.list()).items for table in (self.tables.repos, self.tables.repo_logs)]
        require(before == after, "6: an idle hour has written to the store")


async def _play(seed: int, buckets: Buckets, folder: Path, done: list[str]) -> int:
    chance = random.Random(seed)
    world = World(Site(buckets, Machine(SERVER, folder)), chance)
    await world.start_server()
    request = AddRequest(url="https://git.example/acme/shop.git", token=TOKEN, env_file=f"KEY={GIVEN}")
    await world.repos.add(request, ADMIN)
    await asyncio.sleep(60.0)
    for _ in range(chance.randint(6, 20)):
        done.append(step := chance.choice(STEPS))
        with contextlib.suppress(ZlayerError):  # zlayer may refuse a person's command
            await getattr(world, step)()
        await asyncio.sleep(chance.choice((0.5, 3.0, 8.0, 15.0, 60.0)))
        world.check_store()
    await world.check_settled()
    await world.site.stop()
    return world.pushes_deployed


def simulate(seed: int) -> tuple[str, int]:
    """Return the violation (empty: none), and how many pushes were deployed."""
    buckets, crashes, logger, done = Buckets(), Crashes(), logging.getLogger("zlayer"), []
    logger.addHandler(crashes)
    try:
        with simulated_programs(buckets), tempfile.TemporaryDirectory(prefix="zlayer-pushes-", dir=MEMORY) as folder:
            deployed = run(_play(seed, buckets, Path(folder), done))
    except ViolationError as exc:
        return f"{exc}, after {done}", 0
    finally:
        logger.removeHandler(crashes)
    return f"a loop has crashed: {crashes.found[0]}" if crashes.found else "", deployed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m histories.pushes", description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("count", type=int)
    asked, failed, deployed = parser.parse_args(), 0, 0
    for seed in range(asked.first, asked.first + asked.count):
        violation, pushes = simulate(seed)
        failed, deployed = failed + bool(violation), deployed + pushes
        if violation:
            print(f"seed {seed}: {violation}", flush=True)
    print(f"{asked.count} histories, {deployed} deployed pushes, {failed} with a violation")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
