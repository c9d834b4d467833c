"""Scheduled times without a run are reported, on simulated nodes in virtual time."""

import asyncio
import json

import pytest

from histories.rules import WORKERS
from histories.simulated import SimulatedWorld
from histories.simulated_server import CONFIG
from histories.virtual_time import VirtualLoop
from zlayer.base.aio import cancel_and_wait, supervise
from zlayer.config import SpecLimits
from zlayer.control.jobs.cron import CronController
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.spec import parse


class Shop:
    """A deployment with one cron, whose controller the test starts and stops."""

    def __init__(self) -> None:
        self.world = SimulatedWorld("auto")

    async def deploy(self, script: str, **fields: str) -> None:
        command = {"entrypoint": ["sh", "-c"], "args": [script]}
        cron = {"rtype": "cron", "image": {"name": "app:1"}, "command": command, "placement": {"nodes": WORKERS}}
        text = json.dumps({"version": "v1", "deployment": "shop", "services": {"web-cron": cron | fields}})
        await self.world._server.admission.admit(parse(text, source="shop.yaml", limits=SpecLimits()).require())

    async def follow_schedule(self, duration_s: float) -> None:
        world, clock = self.world, self.world._clock
        cron = CronController(world._tables, world._cache, clock, clock, CONFIG)
        task = asyncio.create_task(supervise("cron", cron.turn, clock, CONFIG.loop))
        await world.sleep(duration_s)
        await cancel_and_wait(task)

    def list_problems(self) -> dict[str, str]:
        status = ClusterStatus(records={"shop": self.world._server.deployments.observed("shop")})
        problems = find_problems(status, self.world._clock.now()).problems.values()
        return {problem.kind: problem.severity for problem in problems}


def play(steps) -> None:
    async def run() -> None:
        shop = Shop()
        await shop.world.start()
        await shop.world.sleep(610.0 - shop.world._clock.now() % 600)
        try:
            await steps(shop)
        finally:
            await shop.world.stop()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(run())


@pytest.mark.parametrize(("catch_up", "problems"), [("none", {"missed-run": "warning"}), ("once", {})])
def test_a_missed_run_is_a_warning_until_the_next_success(catch_up: str, problems: dict[str, str]) -> None:
    async def steps(shop: Shop) -> None:
        await shop.deploy("exit 0", schedule="*/10 * * * *", catch_up=catch_up)
        await shop.follow_schedule(500)
        await shop.world.sleep(200)
        await shop.follow_schedule(300)
        assert shop.list_problems() == problems
        await shop.follow_schedule(300)
        assert shop.list_problems() == {}

    play(steps)


def test_repeated_skips_are_a_warning_that_its_advice_ends() -> None:
    async def steps(shop: Shop) -> None:
        await shop.deploy("sleep 12; exit 0", schedule="*/10 * * * * *")
        await shop.follow_schedule(35)
        assert shop.list_problems() == {}
        await shop.follow_schedule(40)
        assert shop.list_problems() == {"skipped-runs": "warning"}
        await shop.deploy("sleep 12; exit 0", schedule="*/10 * * * * *", concurrency="allow")
        await shop.follow_schedule(10)
        assert shop.list_problems() == {}

    play(steps)
