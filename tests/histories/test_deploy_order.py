"""What starts while a `release` runs, on simulated nodes in virtual time."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from histories.rules import WORKERS
from histories.simulated import SimulatedWorld
from histories.simulated_server import CONFIG
from histories.updates import write_file
from histories.virtual_time import VirtualLoop
from zlayer.base.aio import supervise
from zlayer.config import SpecLimits
from zlayer.control.jobs.cron import CronController
from zlayer.model.deployment import Deployment
from zlayer.spec import parse


def shop(version: int, release: str) -> Deployment:
    def service(script: str, **more: object) -> dict[str, object]:
        command = {"entrypoint": ["sh", "-c"], "args": [script]}
        return {"image": {"name": f"app:{version}"}, "command": command, "placement": {"nodes": WORKERS}, **more}

    services = {
        "web": service("sleep 9999", release=[release]),
        "web-worker": service("sleep 9999"),
        "web-cron": service("exit 0", rtype="cron", schedule="* * * * *"),
    }
    text = json.dumps({"version": "v1", "deployment": "shop", "services": services})
    return parse(text, source="shop.yaml", limits=SpecLimits()).require()


async def deploy_during_schedule(release: str) -> list[str]:
    """Return the services of revision 2 in the order of their first starts."""
    world, started = SimulatedWorld("auto"), dict[str, None]()
    await world.start()
    clock, admission = world._clock, world._server.admission
    cron = CronController(world._tables, world._cache, clock, clock, CONFIG)
    world._tasks.append(asyncio.create_task(supervise("cron", cron.turn, clock, CONFIG.loop)))
    await admission.admit(shop(1, "exit 0"))
    await world.sleep(115.0 - clock.now() % 60)  # the cron is due 5 s after the deploy
    await admission.admit(shop(2, release))
    for _ in range(200):
        await world.sleep(0.25)
        replicas = (replica for node in world._nodes.values() for replica in node.replicas.values())
        started |= {
            one.allocation.service: None for one in replicas if one.allocation.revision == 2 and one.status.started_at
        }
    await world.stop()
    return [*started]


@pytest.mark.parametrize(("code", "later"), [(0, {"web", "web-worker", "web-cron"}), (1, set())])
def test_workers_and_crons_run_new_code_only_after_the_release_has_succeeded(code: int, later: set[str]) -> None:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        first, *others = runner.run(deploy_during_schedule(f"sleep 12; exit {code}"))
    assert (first, set(others)) == ("web-release", later)


class SlowDatabaseWorld(SimulatedWorld):
    """The database runs for 20 s before it accepts connections."""

    ready_at = released_at = 0.0

    async def _obey(self, node, wanted) -> None:
        await super()._obey(node, wanted)
        replica, now = node.replicas[wanted.id], self._clock.now()
        if wanted.service == "db" and replica.status.phase == "running":
            if not self.ready_at:
                self.ready_at = now + 20.0
                asyncio.get_running_loop().call_later(20.0, self._wakeups[node.name].notify)
            replica.status = replace(replica.status, health="starting" if now < self.ready_at else "healthy")
        elif wanted.service == "web-release" and replica.status.started_at:
            self.released_at = replica.status.started_at


@pytest.mark.parametrize("depends", [[], [{"service": "db", "condition": "started"}]])
def test_the_first_release_starts_when_its_database_is_ready(depends: list[dict[str, str]]) -> None:
    file = json.loads(write_file(1, "", 0, None, has_field=False))
    file["services"]["web"]["depends"] = depends

    async def play() -> float:
        world = SlowDatabaseWorld("auto")
        await world.start()
        await world._server.admission.admit(parse(json.dumps(file), source="", limits=SpecLimits()).require())
        await world.sleep(40.0)
        await world.stop()
        return world.released_at - world.ready_at

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert 0 <= runner.run(play()) < 5
