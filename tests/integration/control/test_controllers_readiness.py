"""A ready replica stays ready while its node reports changes that do not concern the routing."""

import msgspec
from rig.control.control_plane import serving, shop

from zlayer.control.replicas.readiness_core import is_ready
from zlayer.store import node_stats, views_of


async def test_only_a_new_healthy_period_waits_for_the_proxies(tmp_path):
    async with serving(tmp_path) as plane:
        await plane.deployed(shop(replicas=1))
        (view,) = views_of(plane.cache, plane.tables).values()
        stats = node_stats(plane.cache, plane.tables)  # the proxies confirm no later routing
        for change, expected in (({"message": "another"}, True), ({"healthy_since": 1.0}, False)):
            put = plane.tables.status.op_put(view.allocation.id, msgspec.structs.replace(view.status, **change))
            await plane.cache.write(plane.tables, (), (put,))
            assert is_ready(views_of(plane.cache, plane.tables)[view.allocation.id], stats) == expected
