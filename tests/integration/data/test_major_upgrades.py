"""Upgrades of PostgreSQL through the API, with the real controllers and a node whose volumes are entries of a dict."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.api.remote import reached
from rig.control.control_plane import NODE, ControlPlane, serving

from zlayer.config import SpecLimits
from zlayer.data import Author
from zlayer.errors import ConflictError, HostError, UpgradeFailedError
from zlayer.link import work as w
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.image import ImageConfig
from zlayer.model.storage.major_upgrades import DataFolder, DataFolders, Transferred
from zlayer.model.storage.volumes import VolumeUse
from zlayer.node.runtime import ExecResult
from zlayer.spec import parse
from zlayer.store import CLUSTER, allocation_spec, views_of

DATA = ("shop", "data")
FOLDER = "/var/lib/postgresql/data"
UPDATE = "update: {min_healthy_time: 0s, healthy_deadline: 60s}"


def shop(major: int, web: str = "web") -> str:
    return f"""\
version: v1
deployment: shop
services:
  db: {{image: {{name: "registry.test/postgres:{major}"}}, volumes: [{{name: data, target: {FOLDER}}}], {UPDATE}}}
  web: {{image: {{name: "registry.test/{web}:1"}}, scale: {{mode: fixed, replicas: 1}}, {UPDATE}}}
"""


class Node:
    """Each volume has a major version and rows. Each call is a step at which the caller can fail or be killed."""

    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.volumes = {DATA: ("16", "rows")}
        self.steps_left = -1  # negative: no fault
        self.error: Exception | None = None  # None: the fault is a kill
        self.killed = asyncio.Event()
        self.misfits: set[str] = set()

    async def step(self) -> None:
        self.steps_left -= 1
        if self.steps_left == -1 and self.error is not None:
            raise self.error
        if self.steps_left == -1:
            self.killed.set()
            await asyncio.Event().wait()

    def running(self) -> list[tuple[str, str]]:
        """Return deployment and version of each server that may run on the service's volume."""
        plane, found = self.plane, []
        for view in views_of(plane.cache, plane.tables).values():
            allocation, spec = view.allocation, allocation_spec(plane.cache, plane.tables, view.allocation)
            is_stopped = view.status is not None and view.status.phase == "stopped"
            if spec and allocation.node and allocation.desired != "prepared" and not is_stopped and spec.name == "db":
                has_run = view.status is not None and not view.status.prepared
                if (allocation.deployment == "shop" or spec.borrowed) and (allocation.desired != "stopped" or has_run):
                    found.append((allocation.deployment, spec.image.name[-2:]))
        return found

    async def check_always(self) -> None:
        """At most one server has the data, and its image can read that."""
        changed = self.plane.cache.changed()
        while True:
            running = self.running()
            if len(running) > 1 or any(major != self.volumes[DATA][0] for _, major in running):
                self.misfits.add(f"{running} on {self.volumes[DATA]}")
            await changed.wait()

    async def answer(self, call: w.Work) -> object:
        match call:
            case w.FindDataFolders():
                return DataFolders(tuple(DataFolder(key, (), self.volumes[key][0]) for key in call.volumes), 1 << 40)
            case w.MeasureVolumes():
                return [VolumeUse(folder="", used_bytes=1 << 30)]
            case w.PullImage():
                env = {"PG_MAJOR": call.image.name[-2:], "PGDATA": FOLDER}
                return ImageConfig(cmd=("postgres",), env=env, architecture="amd64", os="linux")
            case w.RunCommand():
                return ExecResult(0, b"", b"")
            case w.FindDatabases():
                return call.volumes
            case w.TransferDatabases():
                return await self.transfer(call.target, is_trial=call.is_trial)
            case w.CarryFiles():
                return await self.step()
            case w.IdentifyVolume():
                return self.volumes[call.volume][0]
            case w.ExchangeVolumes():
                return await self.exchange(call.one, call.other)
        return NotImplemented

    async def transfer(self, target, *, is_trial):
        await self.step()
        loader = views_of(self.plane.cache, self.plane.tables)[target.allocation].allocation
        assert is_trial or [name for name, _ in self.running()] == [f"{loader.deployment}-old"]
        major = allocation_spec(self.plane.cache, self.plane.tables, loader).image.name[-2:]
        self.volumes[loader.deployment, "data"] = (major, "" if is_trial else self.volumes[DATA][1])
        return Transferred(tables=1, rows=2)

    async def exchange(self, one, other):
        await self.step()
        assert self.running() == []
        self.volumes[one], self.volumes[other] = self.volumes[other], self.volumes[one]
        await self.step()


@contextlib.asynccontextmanager
async def with_database(tmp_path: Path) -> AsyncIterator[tuple[ControlPlane, Node]]:
    async with serving(tmp_path) as plane:
        node = Node(plane)
        plane.answer = node.answer
        edition = plane.tables.edition.op_put(CLUSTER, EditionRecord(edition=KNOWN.newest))
        await plane.until(lambda: (NODE,) in plane.cache.snapshot(plane.tables.nodes))
        current = msgspec.structs.replace(plane.cache.snapshot(plane.tables.nodes)[NODE,].value, editions=KNOWN)
        await plane.cache.write(plane.tables, (), (edition, plane.tables.nodes.op_put(NODE, current)))
        await plane.deployed(shop(16))
        checking = asyncio.create_task(node.check_always())
        try:
            yield plane, node
        finally:
            checking.cancel()
            await asyncio.gather(checking, return_exceptions=True)
        assert node.misfits == set()


async def deploy(plane: ControlPlane, text: str):
    return await plane.request("POST", "/api/v1/deployments", {"spec": text, "upgrades_data": True})


def image_of(plane: ControlPlane, service: str = "db") -> str:
    return plane.deployments.record("shop").spec.services[service].image.name.removeprefix("registry.test/")


async def wait_until_served(plane: ControlPlane, node: Node) -> None:
    await plane.until(lambda: node.running() == [("shop", node.volumes[DATA][0])])
    await plane.until(lambda: plane.deployments.get("shop").is_settled)


async def test_an_upgrade_needs_a_confirmation_and_is_undone_with_its_data(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        plan = await plane.request("POST", "/api/v1/plan", {"spec": shop(17)})
        assert "PostgreSQL 16 → 17 needs a dump and a restore" in plan.json["notes"][0]
        refused = await plane.deploy(shop(17))
        assert (refused.status, refused.json["type"]) == (409, "urn:zlayer:problem:upgrade-not-confirmed")
        assert plane.deployments.get("shop").revision == 1

        upgraded = await deploy(plane, shop(17, web="new"))
        assert (upgraded.status, upgraded.json["revision"], node.volumes[DATA]) == (201, 3, ("17", "rows"))
        await wait_until_served(plane, node)
        assert "zlayer restore shop/db --undo" in (await deploy(plane, shop(16))).json["fix"]

        undo = "/api/v1/deployments/shop/undo"
        assert (await plane.request("POST", undo, {})).json["upgrades"] == []
        assert (image_of(plane), image_of(plane, "web")) == ("postgres:17", "web:1")
        assert (await plane.request("POST", undo, {"to": 1})).status == 409
        undo += "?restores_data=true"
        assert "runs PostgreSQL 16 again" in (await plane.request("POST", undo, {"to": 1})).json["upgrades"][0]
        assert (image_of(plane), node.volumes[DATA][0]) == ("postgres:16", "16")
        assert "deploy its file" in (await plane.request("POST", undo, {"to": 2})).json["fix"]
        assert (await plane.request("POST", "/api/v1/deployments/shop/services/db/restore/undo", {})).status == 200
        assert (image_of(plane), node.volumes[DATA][0]) == ("postgres:17", "17")


async def test_a_script_undoes_an_upgrade_of_postgresql_without_yes(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        assert (await deploy(plane, shop(17))).json["revision"] == 2
        done = await plane.zlayer("rollout", "undo", "shop")
        assert (done.code, node.volumes[DATA][0]) == (0, "16")
        assert "to its data from before the upgrade" in done.err


async def test_a_script_that_undoes_a_failed_deploy_does_not_get_earlier_data(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        assert (await deploy(plane, shop(17, web="stuck").replace("60s", "1s"))).status == 201
        await plane.until(lambda: plane.deployments.get("shop").status == "rolled-back")
        refused = await plane.zlayer("rollout", "undo", "shop", "--to", "1")
        assert (refused.code, "--yes" in refused.err, node.volumes[DATA][0]) == (2, True, "17")
        done = await plane.zlayer("rollout", "undo", "shop", "--to", "1", "--yes")
        assert (done.code, node.volumes[DATA][0]) == (0, "16")


async def test_a_limited_key_upgrades_its_own_deployment(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node), reached(plane) as remote:
        for allowed, status, major in (("blog", 403, "16"), ("shop", 201, "17")):
            key = {"name": allowed, "role": "deployer", "deployments": [allowed]}
            made = await plane.request("POST", "/api/v1/access/keys", key)
            request = {"spec": shop(17), "upgrades_data": True}
            answer = await remote.request("POST", "/api/v1/deployments", request, token=made.json["key"])
            assert (answer.status, node.volumes[DATA]) == (status, (major, "rows"))


async def test_an_automatic_roll_back_keeps_the_new_version(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        assert (await deploy(plane, shop(17, web="new"))).status == 201
        first = min(plane.cache.snapshot(plane.tables.revisions).values(), key=lambda one: one.value.revision).value
        assert await plane.admission.roll_back(plane.cache.snapshot(plane.tables.deployments)["shop",], first, "web")
        assert image_of(plane, "web") == "web:1"
        await wait_until_served(plane, node)
        assert (image_of(plane), node.volumes[DATA]) == ("postgres:17", ("17", "rows"))


async def test_a_new_password_comes_after_the_upgrade_and_goes_with_a_roll_back(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):

        def env() -> dict[str, str]:
            return plane.deployments.record("shop").spec.services["db"].env

        generated = shop(17, web="new").replace("volumes:", "env: {POSTGRES_PASSWORD: $R:db}, volumes:")
        assert (await deploy(plane, generated)).status == 201
        revisions = {one.value.revision: one.value for one in plane.cache.snapshot(plane.tables.revisions).values()}
        assert (revisions[2].spec.services["db"].env, list(env())) == ({}, ["POSTGRES_PASSWORD"])
        await plane.until(lambda: plane.cache.snapshot(plane.tables.rollouts)["shop", "db"].value.data_revision == 3)
        record = plane.cache.snapshot(plane.tables.deployments)["shop",]
        assert await plane.admission.roll_back(record, revisions[1], "web")
        assert (image_of(plane), env(), node.volumes[DATA]) == ("postgres:17", {}, ("17", "rows"))


async def test_a_failed_upgrade_stores_no_secret_of_its_deploy(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        spec = shop(17).replace("volumes:", "env: {API_KEY: $S:shop-key}, volumes:")
        body = {"spec": spec, "upgrades_data": True, "secrets": {"shop-key": "birch-5521"}}
        node.steps_left, node.error = 0, HostError("the disk is full")
        assert b"the disk is full" in (await plane.request("POST", "/api/v1/deployments", body)).body
        assert await plane.secrets.list() == []
        assert (await plane.request("POST", "/api/v1/deployments", body)).status == 201
        assert plane.deployments.record("shop").spec.services["db"].secrets == {"shop-key": 1}


async def test_a_fault_at_any_step_leaves_one_version_with_all_rows(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        asked, killed = parse(shop(17), source="shop.yaml", limits=SpecLimits()).deployment, []
        for step, error in itertools.product(range(5), (None, HostError("the disk is full"))):
            upgrades = plane.deps().data.upgrades
            (change,) = await upgrades.plan(asked)
            node.steps_left, node.error = step, error
            upgrading = asyncio.create_task(upgrades.upgrade(change, Author()))
            if error is not None:
                with pytest.raises(UpgradeFailedError, match="the disk is full"):
                    await upgrading
            else:
                killed.append(upgrading)
                await node.killed.wait()
                node.killed.clear()
                restarted = plane.deps().data
                await restarted.restores.turn()  # ends the claims of the killed process
                with pytest.raises(ConflictError, match="is being upgraded"):
                    await plane.admission.delete("shop")
                await asyncio.gather(*restarted.upgrades.resume())
            await wait_until_served(plane, node)
            assert (image_of(plane), node.volumes[DATA]) == ("postgres:16", ("16", "rows"))
            assert [one.name for one in plane.deployments.list()] == ["shop"]
            assert [*plane.cache.snapshot(plane.tables.volumes)] == [DATA]
        assert (await deploy(plane, shop(17))).status == 201
        abandoned = [task for task in asyncio.all_tasks() if task.get_name().startswith("upgrade of")]
        for task in (*killed, *abandoned):
            task.cancel()
        await asyncio.gather(*killed, *abandoned, return_exceptions=True)


async def test_an_image_that_converts_its_files_gets_a_copy_and_the_original_is_kept(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):

        async def answer(call: w.Work) -> object:
            if not isinstance(call, w.CopyVolume):
                return await node.answer(call)
            assert node.running() == []
            node.volumes[call.volume] = ("17", node.volumes[call.source][1])
            return None

        plane.answer = answer
        after = parse(shop(17), source="shop.yaml", limits=SpecLimits()).deployment.services["db"]
        report = await plane.deps().data.upgrades.upgrade_on_copy("shop", after, "MySQL", ("16", "17"), Author())
        assert "shop/db runs MySQL 17" in report
        assert (image_of(plane), node.volumes[DATA]) == ("postgres:17", ("17", "rows"))
        undone = await plane.request("POST", "/api/v1/deployments/shop/services/db/restore/undo", {})
        assert undone.json["version"]["engine"] == "MySQL"
        assert (image_of(plane), node.volumes[DATA]) == ("postgres:16", ("16", "rows"))


async def test_the_former_version_returns_under_the_new_name_of_its_service(tmp_path: Path) -> None:
    async with with_database(tmp_path) as (plane, node):
        assert (await deploy(plane, shop(17))).status == 201
        await plane.deployed(shop(17).replace("  db:", "  pg:"))
        await plane.deps().data.restores.turn()
        undone = await plane.request("POST", "/api/v1/deployments/shop/services/pg/restore/undo", {})
        assert (undone.status, image_of(plane, "pg"), node.volumes[DATA][0]) == (200, "postgres:16", "16")
