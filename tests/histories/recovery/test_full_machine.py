"""A recovery on a machine with too little room brings the data back, and rolls no revision back."""

import asyncio
import math
import re

import pytest
from msgspec.structs import replace

from histories.recovery.apps import read_spec
from histories.recovery.site import CONFIG, Site
from histories.recovery.story import CATCH_UP_S, Story, read_rows, restore_all, until
from histories.recovery.test_missing_data import lose_server
from histories.recovery.test_recovery import play
from histories.routes import call_route
from histories.simulated_server import SERVER, CommandFailedError
from zlayer.cli.storage.restore_all import ROOM_S
from zlayer.config import SpecLimits
from zlayer.control.scheduler.first_replicas import RECOVERY_S
from zlayer.model.api import ServiceDetails
from zlayer.model.deployment import Deployment
from zlayer.model.security.secrets import SecretRequest
from zlayer.spec import parse

LARGE = "resources: {memory: 11Gi}"  # a node has room for two such replicas
TWO = "scale: {mode: fixed, replicas: 2}"
SPREAD = "placement: {strategy: spread}"
DEADLINE_S = 400.0


def web_app(name: str, *fields: str, script: str = "serve", min_healthy_s: int = 0) -> Deployment:
    text = f"""\
version: v1
deployment: {name}
services:
  db: {{image: {{name: "postgres:17"}}}}
  web:
    image: {{name: "web:1"}}
    command: {{args: ["{script}"]}}
    update: {{min_healthy_time: {min_healthy_s}s}}
"""
    spec = parse(text + "".join(f"    {one}\n" for one in fields), source="app.yaml", limits=SpecLimits()).require()
    return replace(spec, services={"web": spec.services["web"]})


async def add_web(site: Site, *fields: str, script: str = "serve", min_healthy_s: int = 0) -> int:
    """Deploy the shop with this service `web`, and return the revision."""
    for name in [key[0] for key in site.cache.snapshot(site.tables.stats)]:
        await site._report(name)  # `depends` waits for a report since the start of the control process
    spec, web = read_spec(site), web_app("shop", *fields, script=script, min_healthy_s=min_healthy_s).services
    return (await site.control.admission.admit(replace(spec, services={**spec.services, **web}))).record.revision


async def settle(site: Site, name: str = "shop") -> None:
    await until(lambda: site.control.deployments.get(name).is_settled, "the deploy")


async def set_key(site: Site, value: str) -> None:
    await site.control.secrets.put("key", SecretRequest(text=value, grant=("shop",)))


def list_placed(site: Site, deployment: str) -> list[str]:
    allocations = (one.value for one in site.cache.snapshot(site.tables.allocations).values())
    live = (one for one in allocations if one.node == SERVER and one.desired != "stopped")
    return sorted(one.service for one in live if one.deployment == deployment)


async def lose_during_rollout(story: Story) -> tuple[Site, int]:
    """Recover a state from the middle of a rollout that has replaced a key. Return the site and that revision."""
    site, fields = story.site, ("depends: [{service: db, condition: healthy}]", "env: {KEY: '$S:key'}")
    await set_key(site, "leaked")
    await add_web(site, *fields)
    await settle(site)
    await set_key(site, "new")
    revision = await add_web(site, *fields, LARGE, "scale: {mode: fixed, replicas: 3}")
    await story.backup()
    return await lose_server(story), revision


def test_a_rollout_from_the_restored_state_is_rolled_back_only_by_an_operator() -> None:
    async def steps(story: Story) -> None:
        site, revision = await lose_during_rollout(story)
        await site._report(SERVER)
        await story.pass_time(DEADLINE_S)
        await restore_all(site)
        await story.pass_time(DEADLINE_S)
        details = site.control.deployments.get("shop")
        assert (details.revision, read_spec(site).services["web"].secrets) == (revision, {"key": 2})
        assert f"with the earlier value of secret key: zlayer rollout undo shop --to {revision - 1}" in details.message
        await site.control.run("rollout undo shop")
        assert read_spec(site).services["web"].secrets == {"key": 1}

    play(steps)


def test_the_failure_of_a_later_deploy_does_not_undo_the_restored_revision() -> None:
    async def steps(story: Story) -> None:
        site, _ = await lose_during_rollout(story)
        revision = await add_web(site, "env: {KEY: '$S:key'}", script="exit 1")
        await asyncio.sleep(CATCH_UP_S)
        await story.pass_time(DEADLINE_S)
        details = site.control.deployments.get("shop")
        assert (details.revision, details.status) == (revision, "failed")

    play(steps)


def test_a_finished_rollout_reaches_the_target_without_a_backup_of_data() -> None:
    async def steps(story: Story) -> None:
        await asyncio.sleep(CATCH_UP_S)  # the uploads of the last backup have ended
        revision = await add_web(story.site)
        await asyncio.sleep(CATCH_UP_S)
        assert (await lose_server(story)).control.deployments.get("shop").revision == revision

    play(steps)


def test_a_deploy_after_a_recovery_is_rolled_back_and_names_the_earlier_secret() -> None:
    async def steps(story: Story) -> None:
        await set_key(story.site, "leaked")
        await add_web(story.site, "env: {KEY: '$S:key'}")
        await settle(story.site)
        await story.backup()
        await restore_all(site := await lose_server(story))
        await set_key(site, "new")
        await add_web(site, "env: {KEY: '$S:key'}", script="exit 1")
        await asyncio.sleep(CATCH_UP_S)
        await story.pass_time(DEADLINE_S)
        assert (
            "The earlier value of secret key is in use again"
            in site.control.deployments.get("shop").rolled_back_because
        )

    play(steps)


async def fill_worker(story: Story, name: str) -> None:
    """Deploy two large replicas that run on a new worker, and on the server after the worker's loss."""
    site = story.site
    await site.join(worker := story.new_machine("node-99"))
    for placement in (f"placement: {{nodes: [{worker.name}]}}", "placement: {strategy: spread}"):
        await site.control.admission.admit(web_app(name, LARGE, "scale: {mode: fixed, replicas: 2}", placement))
        await settle(site, name)


@pytest.mark.parametrize("is_on_worker", [False, True])
def test_the_replicas_of_lost_nodes_leave_room_for_the_database(is_on_worker: bool) -> None:
    async def steps(story: Story) -> None:
        await story.deploy("db", "postgres:17-format0", LARGE)
        if is_on_worker:
            await story.move_to_worker()
        await fill_worker(story, "blog")
        await story.backup()
        site = await lose_server(story)
        await asyncio.sleep(60.0)  # the workers count as lost, and their replicas are replaced
        await restore_all(site)
        assert (await read_rows(site), list_placed(site, "blog")) == (story.saved, ["web"])

    play(steps)


async def lose_database_node(story: Story) -> Site:
    await story.deploy("db", "postgres:17-format0", LARGE)
    await story.move_to_worker()
    await story.backup()
    site, worker = story.site, story.site.workers[-1]
    await site.cause("power off", worker.name)
    await until(lambda: (worker.name,) not in site.cache.snapshot(site.tables.stats), "the node's silence")
    return site


def test_replicas_that_wait_for_the_database_give_up_its_room() -> None:
    async def steps(story: Story) -> None:
        site = await lose_database_node(story)
        await add_web(site, LARGE, "scale: {mode: fixed, replicas: 2}", "depends: [{service: db, condition: healthy}]")
        await until(lambda: list_placed(site, "shop") == ["web", "web"], "the waiting replicas")
        await restore_all(site)
        assert await read_rows(site) == story.saved

    play(steps)


def test_the_advice_stops_the_services_that_run_in_the_room_of_the_database() -> None:
    async def steps(story: Story) -> None:
        site = await lose_database_node(story)
        await site.control.admission.admit(web_app("blog", LARGE, "scale: {mode: fixed, replicas: 2}"))
        await site.control.admission.admit(web_app("small"))
        await settle(site, "blog")
        with pytest.raises(CommandFailedError, match="too little memory") as failure:
            await restore_all(site)
        commands = re.findall(r"zlayer ([^;\n]+)", str(failure.value).partition("make room: ")[2])
        assert commands == ["stop blog/web", "restore --all", "start blog/web"]
        for command in commands:
            await site.control.run(command)
            await asyncio.sleep(CATCH_UP_S)
        assert (await read_rows(site), list_placed(site, "blog")) == (story.saved, ["web"])

    play(steps)


def test_a_restored_database_on_a_smaller_machine_names_the_services_to_stop() -> None:
    async def steps(story: Story) -> None:
        await story.deploy("db", "postgres:17-format0", LARGE)
        await story.site.control.admission.admit(web_app("blog", LARGE))
        await story.backup()
        site = await lose_server(story)
        node = (await site.tables.nodes.get(SERVER)).value
        await site.tables.nodes.put(SERVER, replace(node, memory_bytes=node.memory_bytes // 2))
        with pytest.raises(CommandFailedError, match="Try: zlayer stop blog/web; ") as failure:
            await restore_all(site)
        for command in re.findall(r"zlayer ([^;\n]+)", str(failure.value).rpartition("Try: ")[2].splitlines()[0]):
            await site.control.run(command)
            await asyncio.sleep(CATCH_UP_S)
        assert await read_rows(site) == story.saved

    play(steps)


async def resize_server(site: Site, room_gib: int) -> None:
    """Let the limits of the server's replicas add up to at most this size."""
    node = (await site.tables.nodes.get(SERVER)).value
    memory_bytes = math.ceil(room_gib * 2**30 / CONFIG.scheduler.memory_overcommit)
    await site.tables.nodes.put(SERVER, replace(node, memory_bytes=memory_bytes))
    await site._report(SERVER)  # `depends` waits for a report since the start of the control process


async def describe_web(site: Site, deployment: str) -> ServiceDetails:
    state = await call_route(site.control.deps, "GET", f"/api/v1/deployments/{deployment}/status")
    return next(one for one in getattr(state, "content", state).services if one.name == "web")


async def lose_two_apps(story: Story, places: int = 3) -> Site:
    """Recover a database, two replicas that need it and are in a rollout, and two replicas of another app. Only the
    database ran on the server, and the new server has room for `places` replicas."""
    site, fields = story.site, (LARGE, TWO, SPREAD, "depends: [{service: db, condition: healthy}]")
    await story.deploy("db", "postgres:17-format0", LARGE)
    for number in range(95, 100):
        await site.join(story.new_machine(f"node-{number}"))
    await site.control.admission.admit(web_app("blog", LARGE, TWO, SPREAD))
    await add_web(site, *fields)
    await settle(site)
    await add_web(site, *fields, script="serve again", min_healthy_s=200)
    await story.backup()
    site = await lose_server(story)
    await resize_server(site, 11 * places)
    return site


async def restore_late(story: Story, site: Site) -> str:
    """Type `restore --all` when the lost replicas were replaced, and the deadline of the rollout has passed."""
    await asyncio.sleep(60.0)
    await story.pass_time(DEADLINE_S)
    output = await restore_all(site)
    await asyncio.sleep(CATCH_UP_S)
    return output


def test_a_service_that_has_waited_for_its_database_gets_the_room_of_a_second_replica() -> None:
    async def steps(story: Story) -> None:
        await restore_late(story, site := await lose_two_apps(story))
        assert (list_placed(site, "shop"), list_placed(site, "blog")) == (["db", "web"], ["web"])
        assert (await describe_web(site, "shop")).replicas == 1

    play(steps)


def test_no_replica_stops_for_another_service_a_week_after_the_recovery() -> None:
    async def steps(story: Story) -> None:
        await restore_late(story, site := await lose_two_apps(story))
        await site.control.run("stop shop/web")
        await story.pass_time(RECOVERY_S)
        await site.control.run("start shop/web")
        await asyncio.sleep(CATCH_UP_S)
        assert (list_placed(site, "shop"), list_placed(site, "blog")) == (["db"], ["web", "web"])

    play(steps)


def test_the_messages_after_a_restore_name_the_memory() -> None:
    async def steps(story: Story) -> None:
        texts = [await restore_late(story, site := await lose_two_apps(story))]
        await story.pass_time(DEADLINE_S)
        texts += [(await describe_web(site, name)).message for name in ("shop", "blog")]
        assert all("too little memory" in text for text in texts), texts
        assert not any("has its data" in text or "was removed" in text for text in texts), texts

    play(steps)


def test_a_failed_rollout_starts_with_the_present_cause() -> None:
    async def steps(story: Story) -> None:
        await restore_late(story, site := await lose_two_apps(story))
        await story.pass_time(DEADLINE_S)
        await resize_server(site, 40)
        await asyncio.sleep(CATCH_UP_S)
        present, _, earlier = (await describe_web(site, "shop")).message.partition("The rollout had failed before")
        assert ("of 40960Mi" in present, "of 33792Mi" in earlier) == (True, True)

    play(steps)


@pytest.mark.parametrize(("places", "advice"), [(3, ["scale shop/web 1"]), (2, ["stop blog/web", "start blog/web"])])
def test_the_restore_does_not_wait_for_replicas_without_room(places: int, advice: list[str]) -> None:
    async def steps(story: Story) -> None:
        site, started_at = await lose_two_apps(story, places), story.clock.now()
        output = await restore_all(site)
        assert story.clock.now() - started_at < 3 * ROOM_S
        commands = re.findall(r"zlayer ([^;\n]+)", output.partition("warning: shop/web is not ready")[2])
        assert commands == ["token create", *advice]
        for command in advice:
            await site.control.run(command)
            await asyncio.sleep(CATCH_UP_S)
        assert (await describe_web(site, "shop")).replicas == 1

    play(steps)


def test_no_advice_stops_a_database_for_a_service_without_data() -> None:
    async def steps(story: Story) -> None:
        output = await restore_all(await lose_two_apps(story, places=1))
        assert ("too little memory" in output, "zlayer stop" in output) == (True, False)

    play(steps)
