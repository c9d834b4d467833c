"""The check for newer images, against docker-registry."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from rig.control.control_plane import ControlPlane, serving
from rig.node.image_rig import build, file, image, layer, open_folder, real_registry
from rig.specs import deployment, service

from zlayer.base.clock import ManualClock
from zlayer.config import ImageLimits
from zlayer.data import find_image_problems
from zlayer.data.images.image_updates import FIRST_CHECK_S, ImageUpdates
from zlayer.model.platform import this_platform
from zlayer.node.images.documents import OCI_INDEX

pytestmark = pytest.mark.root


class JumpingClock(ManualClock):
    """A clock on which every sleep ends at once."""

    async def sleep(self, seconds_s: float) -> None:
        self.advance(seconds_s)


class Cluster:
    """A server, and a registry with the repository `app`."""

    def __init__(self, api: ControlPlane, folder: Path, address: str, registry: Any) -> None:
        self.api, self.folder, self.repository, self.registry = api, folder, f"{address}/app", registry
        self.data = api.deps().data

    async def publish(self, tag: str, own: str, other: str = "") -> None:
        """Push an index with an image for this platform, and one for another, with these contents."""
        layout = self.folder / f"{tag}-{own}-{other}"
        build.write_layout(layout, [image(layer(file("own", own)), tag="a"), image(layer(file("other", other)))])
        entries = json.loads((layout / "index.json").read_bytes())["manifests"]
        for entry, processor in zip(entries, (this_platform().architecture, "s390x"), strict=True):
            entry.update(platform={"os": "linux", "architecture": processor}, annotations={build.REF_NAME: "v1"})
        index = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}
        (layout / "index.json").write_text(json.dumps(index))
        await self.api.images.push(f"oci:{layout}:v1", f"{self.repository}:{tag}")

    async def deploy(self, tag: str) -> None:
        await self.api.deployed(deployment("shop", db=service() | {"image": {"name": f"{self.repository}:{tag}"}}))

    def updates(self, clock: ManualClock, hours: int = 24) -> ImageUpdates:
        api, find_login = self.api, self.data.parts.images.credential_of
        return ImageUpdates(api.tables, api.cache, api.images, find_login, clock, ImageLimits(check_every_hours=hours))

    def notices(self) -> list[str]:
        assert self.data.uploads is not None
        found = find_image_problems(self.api.tables, self.api.cache, self.data.uploads, self.api.clock)
        return [f"{one.severity}: {one.summary}".replace(self.repository, "app") for one in found]

    async def check(self, hours: int = 24) -> list[str]:
        await self.updates(ManualClock(), hours).check()
        return self.notices()


@asynccontextmanager
async def running(folder: Path) -> AsyncIterator[Cluster]:
    with open_folder() as storage, real_registry(storage) as (address, registry):
        async with serving(folder) as api:
            yield Cluster(api, folder, address, registry)


async def test_a_moved_tag_gives_one_notice_until_the_restart(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.publish("17", "first")
        await cluster.deploy("17")
        assert await cluster.check() == []
        await cluster.publish("17", "first", "fixed-for-s390x")
        assert await cluster.check() == []
        await cluster.publish("17", "second")
        assert await cluster.check() == await cluster.check() == ["notice: shop/db has a newer app:17"]
        assert (await cluster.api.zlayer("restart", "shop/db")).code == 0
        assert cluster.notices() == await cluster.check() == []


async def test_a_registry_that_is_down_gives_no_notice(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.publish("17", "first")
        await cluster.deploy("17")
        await cluster.publish("17", "second")
        cluster.registry.kill()
        await asyncio.to_thread(cluster.registry.wait)
        assert await cluster.check() == []


async def test_newer_versions_are_listed_unless_the_check_is_off(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        for tag in ("2.15.1", "2.20.2", "3.0.3", "latest"):
            await cluster.publish(tag, tag)
        await cluster.deploy("2.15.1")
        assert await cluster.check() == ["notice: shop/db runs 2.15.1; 2.20.2 and 3.0.3 exist"]
        assert await cluster.check(hours=0) == []


async def test_a_pushed_image_is_not_compared_with_the_registry_of_its_name(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.publish("17", "first")
        build.write_layout(tmp_path / "own", [image(layer(file("own", "pushed")))])
        assert (await cluster.api.zlayer("push", str(tmp_path / "own"), f"{cluster.repository}:17")).code == 0
        await cluster.deploy("17")
        assert await cluster.check() == []


async def test_a_new_leader_waits_before_its_first_check_and_then_checks_daily(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        clock = JumpingClock()
        updates, started_at = Cluster(api, tmp_path, "", None).updates(clock), clock.now()
        checks: set[float] = set()
        while len(checks) < 2:
            await updates.turn()
            checks |= {record.value.checked_at - started_at for record in await api.tables.image_updates.all()}
        assert checks == {FIRST_CHECK_S, FIRST_CHECK_S + 86400}
