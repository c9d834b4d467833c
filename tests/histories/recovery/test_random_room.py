"""Recoveries of drawn apps, from a drawn moment of a rollout, on a machine with a drawn amount of room.

1. The recovery never returns to an earlier revision automatically.
2. The database gets its room. Only the replicas that ran on the restored server may need the printed commands.
3. No service has a second replica while another one that would fit in its place has none.
4. The placement comes to rest: no replicas stop and start in turns.
"""

import asyncio
import contextlib
import random
import re
from typing import NamedTuple

import pytest
from rig.seeds import choose_seed

from histories.recovery.apps import read_spec
from histories.recovery.site import Site
from histories.recovery.story import CATCH_UP_S, Story, read_rows, restore_all
from histories.recovery.test_full_machine import DEADLINE_S, add_web, resize_server, set_key, settle, web_app
from histories.recovery.test_recovery import play
from histories.simulated_server import SERVER, CommandFailedError
from zlayer.model.allocation import Allocation

CASES = 12
SIZES_GIB = (3, 5, 7)
WORKERS = ("node-96", "node-97", "node-98", "node-99")
EVENTS = ("the nodes count as lost", "the deadline passes", "the nodes are removed", "a restore fails")


class Web(NamedTuple):
    """The service `web` of one deployment."""

    size_gib: int
    replicas: int
    strategy: str  # of the placement; `pack` puts its replicas beside the database

    @property
    def fields(self) -> tuple[str, ...]:
        return (
            f"resources: {{memory: {self.size_gib}Gi}}",
            f"scale: {{mode: fixed, replicas: {self.replicas}}}",
            f"placement: {{strategy: {self.strategy}}}",
        )


class Case(NamedTuple):
    database_gib: int
    is_database_on_worker: bool
    webs: dict[str, Web]  # by deployment
    needs_database: bool  # shop/web
    rollout_s: float  # from the replacement of the key to the backup
    room_gib: int
    events: list[str]  # between the restore of the state and that of the data

    def size_gib(self, allocation: Allocation) -> int:
        return self.database_gib if allocation.service == "db" else self.webs[allocation.deployment].size_gib


def draw_case(chance: random.Random) -> Case:
    webs = {
        name: Web(chance.choice(SIZES_GIB), chance.choice((1, 2, 3, 3)), chance.choice(("spread", "spread", "pack")))
        for name in ("shop", "blog", "wiki")[: chance.randint(2, 3)]
    }
    database_gib = chance.choice(SIZES_GIB)
    return Case(
        database_gib=database_gib,
        is_database_on_worker=chance.random() < 0.3,
        webs=webs,
        needs_database=chance.random() < 0.7,
        rollout_s=chance.uniform(0.0, 30.0),
        # Around the room for one replica of each service, where the order matters
        room_gib=database_gib + max(0, sum(web.size_gib for web in webs.values()) + chance.randint(-7, 4)),
        events=chance.sample(EVENTS, chance.randint(0, len(EVENTS))),
    )


async def run_until_loss(story: Story, case: Case) -> int:
    """Deploy the apps, start to replace a key, back up, and switch all machines off. Return the last revision."""
    site, shop = story.site, case.webs["shop"]
    await story.deploy("db", "postgres:17-format0", f"resources: {{memory: {case.database_gib}Gi}}")
    if case.is_database_on_worker:
        await story.move_to_worker()
    for name in WORKERS:
        await site.join(story.new_machine(name))
    fields = (*shop.fields, "env: {KEY: '$S:key'}")
    if case.needs_database:
        fields += ("depends: [{service: db, condition: healthy}]",)
    await set_key(site, "leaked")
    for name, web in case.webs.items():
        if name == "shop":
            await add_web(site, *fields)
        else:
            await site.control.admission.admit(web_app(name, *web.fields))
        await settle(site, name)
    await set_key(site, "new")
    revision = await add_web(site, *fields, min_healthy_s=15)
    await asyncio.sleep(case.rollout_s)
    await story.backup()
    await site.stop()
    return revision


async def cause(story: Story, site: Site, event: str) -> None:
    match event:
        case "the nodes count as lost":
            await asyncio.sleep(60.0)
        case "the deadline passes":
            await story.pass_time(DEADLINE_S)
        case "the nodes are removed":
            for (name,) in site.cache.snapshot(site.tables.nodes).keys() - {(SERVER,)}:
                await site.control.run(f"node rm {name} --force")
        case "a restore fails":
            with site.suffer("targets"), contextlib.suppress(CommandFailedError):
                await restore_all(site)


async def restore_database(site: Site, *, may_need_commands: bool) -> None:
    try:
        await restore_all(site)
    except CommandFailedError as failure:
        advice = re.search(r"zlayer stop [^\n]+", str(failure))
        if advice is None or not may_need_commands:
            raise
        for command in advice[0].split("; "):
            await site.control.run(command.removeprefix("zlayer "))
            await asyncio.sleep(CATCH_UP_S)


def list_on_server(site: Site) -> list[Allocation]:
    allocations = (one.value for one in site.cache.snapshot(site.tables.allocations).values())
    return [one for one in allocations if one.node == SERVER and one.desired != "stopped"]


def check_first_replicas(case: Case, placed: list[Allocation]) -> None:
    counts = {name: sum((one.deployment, one.service) == (name, "web") for one in placed) for name in case.webs}
    firsts_gib = case.database_gib + sum(web.size_gib for name, web in case.webs.items() if counts[name])
    fitting = [
        name for name, web in case.webs.items() if not counts[name] and firsts_gib + web.size_gib <= case.room_gib
    ]
    assert not fitting, f"3: {counts}"


@pytest.mark.parametrize("number", range(CASES))
def test_a_recovery_shares_the_room_and_keeps_the_revision(number: int) -> None:
    case = draw_case(random.Random(f"{choose_seed()} {number}"))
    print(case)

    async def steps(story: Story) -> None:
        revision = await run_until_loss(story, case)
        site = await story.restore_state(story.new_machine(is_prepared=False))
        await resize_server(site, case.room_gib)
        inherited_gib = sum(case.size_gib(one) for one in list_on_server(site) if one.service == "web")
        for event in case.events:
            await cause(story, site, event)
        await restore_database(site, may_need_commands=inherited_gib + case.database_gib > case.room_gib)
        assert await read_rows(site) == story.saved, "2"
        await asyncio.sleep(60.0)
        await story.pass_time(DEADLINE_S)
        placed = list_on_server(site)
        await story.pass_time(DEADLINE_S)
        assert site.control.deployments.get("shop").revision == revision, "1"
        assert read_spec(site).services["web"].secrets == {"key": 2}, "1"
        check_first_replicas(case, placed)
        assert list_on_server(site) == placed, "4"

    play(steps)
