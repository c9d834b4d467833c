"""Replicas above `min` start only where the available memory holds them: all controllers, with fake nodes."""

from collections import Counter
from pathlib import Path

from rig.control.fake_nodes import NODE, Cluster, running, shop

from zlayer.model.deployment import AdaptiveScale, Targets
from zlayer.model.records import ScaleRecord

MIB = 2**20
SCALE = AdaptiveScale(min=2, max=20, targets=Targets(rps=1))


async def scale_on_two_nodes(cluster: Cluster, wanted: int) -> None:
    """Each replica uses 100 MiB. The first node holds two, and the second five."""
    await cluster.join("n2")
    for node, mib in zip(cluster.nodes.values(), (300, 600), strict=True):
        node.memory_bytes, node.replica_bytes = mib * MIB, 100 * MIB
    await cluster.admission.admit(shop("web:1", SCALE))
    await cluster.settled("shop")
    await cluster.until(lambda: all(one.value.usage for one in cluster.cache.snapshot(cluster.tables.stats).values()))
    await cluster.tables.scale.put(("shop", "web"), ScaleRecord(wanted=wanted, by="autoscale", reason="load", at=1.0))
    await cluster.until(
        lambda: (
            sum(bool(one.allocation.node or one.allocation.unplaced) for one in cluster.deployments.allocations("shop"))
            == wanted
        )
    )


async def test_added_replicas_avoid_the_node_whose_memory_is_used_up(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await scale_on_two_nodes(cluster, 8)
        assert Counter(cluster.places("shop").values()) == {NODE: 2, "n2": 5, None: 1}
        (why,) = filter(None, (one.allocation.unplaced for one in cluster.deployments.allocations("shop")))
        assert why.startswith("too little memory is available on n1, n2")


async def test_replacements_start_without_available_memory(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await scale_on_two_nodes(cluster, 7)
        await cluster.admission.admit(shop("web:2", SCALE))
        await cluster.settled("shop")
        assert (cluster.deployments.get("shop").status, len(cluster.places("shop"))) == ("ready", 7)
        await cluster.admission.drain_node(NODE, drained=True)
        await cluster.until(lambda: Counter(cluster.places("shop").values()) == {"n2": 7})
