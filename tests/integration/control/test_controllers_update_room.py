"""Which stops the scheduler names for a rollout without room: all controllers, with a fake node that offers 24 GiB."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from rig.control.fake_nodes import Cluster, running, shop

from zlayer.model.deployment import Dependency, Deployment, FixedScale, Resources, Update
from zlayer.model.diagnosis.room_advice_core import OUTAGE

GIB = 2**30
UPDATE = Update(min_healthy_time_s=0.02, healthy_deadline_s=300.0)


def sized(image: str, gib: int, *, replicas: int = 2, name: str = "shop", **more: object) -> Deployment:
    settings = {"update": UPDATE, "endpoints": ()} | more
    return shop(
        image, FixedScale(replicas=replicas), name=name, resources=Resources(memory_bytes=gib * GIB), **settings
    )


def with_api(image: str, gib: int, *, is_dependent: bool = True) -> Deployment:
    """Return `web`, and `api`, with one replica each."""
    spec = sized(image, gib, replicas=1)
    api = replace(spec.services["web"], name="api", depends=(Dependency(service="web"),) if is_dependent else ())
    return replace(spec, services={**spec.services, "api": api})


def is_blocked(cluster: Cluster, name: str = "shop") -> bool:
    services = cluster.deployments.progress(name).services
    return any(one.kind == "rollout-blocked" for service in services for one in service.conditions)


async def deploy(cluster: Cluster, spec: Deployment) -> None:
    await cluster.admission.admit(spec)
    await cluster.settled(spec.name)


async def scale(cluster: Cluster, name: str, replicas: int) -> None:
    await cluster.admission.scale("shop", name, replicas)
    await cluster.until(
        lambda: cluster.deployments.service("shop", name).status == ("ready" if replicas else "stopped")
    )


async def test_services_stop_before_their_dependencies_and_start_after_them(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy(cluster, with_api("web:1", 10))
        await cluster.admission.admit(with_api("web:2", 10))
        commands = "zlayer stop shop/api; zlayer stop shop/web; zlayer start shop/web; zlayer start shop/api"
        await cluster.until(lambda: cluster.deployments.get("shop").fix == f"{OUTAGE}: {commands}")


async def test_no_stop_is_advised_if_the_new_replicas_would_not_all_fit(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy(cluster, sized("web:1", 10))
        await cluster.admission.admit(sized("web:2", 13, update=replace(UPDATE, healthy_deadline_s=1.0)))
        await cluster.settled("shop", "rolled-back")
        assert cluster.deployments.get("shop").fix.startswith("stop another service, add a node, or change `resources`")


async def test_no_stop_is_advised_if_another_deployment_would_take_the_room(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy(cluster, sized("web:1", 10))
        await cluster.admission.admit(sized("web:1", 10, replicas=1, name="blog"))
        await cluster.until(lambda: is_blocked(cluster, "blog"))
        await cluster.admission.admit(sized("web:2", 10))
        await cluster.until(lambda: is_blocked(cluster))
        assert "zlayer stop" not in cluster.deployments.get("shop").fix


async def test_replicas_that_take_turns_in_one_free_place_are_not_blocked(tmp_path: Path) -> None:
    def is_done(cluster: Cluster) -> bool:
        assert not is_blocked(cluster)
        return cluster.is_settled("shop", "ready")

    async with running(tmp_path) as cluster:
        await deploy(cluster, sized("web:1", 6, replicas=3))
        await cluster.admission.admit(sized("web:2", 6, replicas=3, update=replace(UPDATE, max_parallel=2)))
        await cluster.until(lambda: is_done(cluster))


@pytest.mark.parametrize("is_dependent", [True, False])
async def test_the_stops_finish_a_deploy_whose_waiting_replica_has_the_last_place(
    tmp_path: Path, is_dependent: bool
) -> None:
    async with running(tmp_path) as cluster:
        await deploy(cluster, with_api("web:1", 8, is_dependent=is_dependent))
        await cluster.admission.admit(with_api("web:2", 8, is_dependent=is_dependent))
        await cluster.until(lambda: is_blocked(cluster))
        for verb, name in re.findall(r"zlayer (stop|start) shop/(\w+)", cluster.deployments.get("shop").fix):
            await scale(cluster, name, 1 if verb == "start" else 0)
        await cluster.settled("shop")
        assert cluster.deployments.get("shop").revision == 2
