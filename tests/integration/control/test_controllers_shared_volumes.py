"""Which version of each service runs after an automatic rollback, if services have volumes."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from rig.control.fake_nodes import Cluster, running, shop

from zlayer.client.deploy import describe_restored
from zlayer.model.deployment import Deployment, FixedScale, ImageSpec, Volume
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.store import CLUSTER

UPLOADS = Volume(name="uploads", target="/app/uploads", shared=True)
OWN = Volume(name="own", target="/data")


def app(web_image: str, worker_image: str, *volumes: Volume, strategy: str = "rolling") -> Deployment:
    web = shop(web_image, FixedScale(replicas=1), volumes=volumes).services["web"]
    shared = tuple(volume for volume in volumes if volume.shared)
    worker = replace(web, name="worker", image=ImageSpec(name=worker_image), endpoints=(), volumes=shared)
    web = replace(web, update=replace(web.update, strategy=strategy))
    return Deployment(name="shop", services={"web": web, "worker": worker})


async def fail_update(cluster: Cluster, good: Deployment, broken: Deployment) -> Deployment:
    await cluster.tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
    await cluster.cache.reached(await cluster.store.revision())
    await cluster.admission.admit(good)
    await cluster.settled("shop")
    await cluster.admission.admit(broken)
    await cluster.settled("shop", "rolled-back")
    return cluster.deployments.record("shop").spec


@pytest.mark.parametrize("images", [("web:2", "sick:2"), ("sick:2", "web:2"), ("sick:2", "sick:2")])
async def test_services_with_shared_volumes_return_together(tmp_path: Path, images: tuple[str, str]) -> None:
    async with running(tmp_path) as cluster:
        good = app("web:1", "web:1", UPLOADS)
        assert await fail_update(cluster, good, app(*images, UPLOADS)) == good
        assert describe_restored(cluster.deployments.progress("shop")) == "serves again"


async def test_the_earlier_image_keeps_a_shared_volume_that_the_failed_revision_added(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        web = (await fail_update(cluster, app("web:1", "web:1"), app("web:2", "sick:2", UPLOADS))).services["web"]
        assert (web.image.name, web.volumes) == ("web:1", (UPLOADS,))
        assert "web keeps its new volume" in cluster.deployments.get("shop").rolled_back_because


@pytest.mark.parametrize(
    ("image", "volumes", "strategy"),
    [("web", (UPLOADS, OWN), "recreate"), ("web", (UPLOADS,), "recreate"), ("keep", (UPLOADS,), "rolling")],
    ids=["a volume of its own", "versions never overlap", "a volume of the image"],
)
async def test_another_service_keeps_its_image_and_the_headline_says_so(tmp_path: Path, image, volumes, strategy):
    async with running(tmp_path) as cluster:
        good = app(f"{image}:1", "web:1", *volumes, strategy=strategy)
        spec = await fail_update(cluster, good, app(f"{image}:2", "sick:2", *volumes, strategy=strategy))
        assert [service.image.name for service in spec.services.values()] == [f"{image}:2", "web:1"]
        headline = describe_restored(cluster.deployments.progress("shop"))
        assert headline == "is restored only in part: visitors get the newer version of web"
        events = {(event.service, event.message) for event in await cluster.decisions.list("shop")}
        assert ("web", "the earlier spec is running again") not in events
