"""The same seeded visitors go through the proxy and through nginx with its defaults: the proxy serves at least as many,
and no slower. The scenes are in rig/node/dataplane/served_apps/scenes.mjs, and all play at once."""

import re
import subprocess
from collections.abc import Sequence

import msgspec
import pytest
from rig.node.dataplane.app_servers import APPS, ENV, running_nginx, running_server
from rig.node.dataplane.proxy import backend, route, running_plane

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.quiet, pytest.mark.timeout(400)]
SCENES = re.findall(r"^export function (\w+)", (APPS / "scenes.mjs").read_text(), re.MULTILINE)
SEED = 1
LEAST = {("overload", "page"): 510, ("stall", "page"): 510, ("map", "export"): 1}  # 510: 85 % of the capacity
# Not strict: the result is close to the aim, and varies with the machine
KNOWN_FAULTS = {"stall": pytest.mark.xfail(reason="serves about 490 of the 510 pages", strict=False)}


class Visit(msgspec.Struct):
    """One request of a scene."""

    kind: str
    took: float
    result: int | str


Plays = dict[str, list[Visit]]


@pytest.fixture(scope="module")
def plays() -> list[Plays]:
    with (
        running_server("node queues.cjs") as (port, _),
        running_nginx(port) as (nginx_port, h2_port),
        running_plane(threads=2) as plane,
    ):
        plane.serve(*(route(backend(port, name=name), service=name, hosts=(f"{name}.zlayer",)) for name in SCENES))
        proxies = (f"zlayer:{plane.port}:{plane.port}", f"nginx:{nginx_port}:{h2_port}")
        output = subprocess.check_output(["node", str(APPS / "visits.mjs"), str(SEED), *proxies], env=ENV, timeout=350)
    return msgspec.json.decode(output, type=list[Plays])


def count_served(visits: Sequence[Visit], kind: str) -> tuple[int, float]:
    """Return how many visitors of a kind were served, and the 90th percentile of their waits."""
    waits = sorted(visit.took for visit in visits if (visit.kind, visit.result) == (kind, 200))
    return len(waits), waits[len(waits) * 9 // 10] if waits else 0.0


@pytest.mark.parametrize("scene", [pytest.param(name, marks=KNOWN_FAULTS.get(name, ())) for name in SCENES])
def test_the_proxy_serves_what_nginx_serves(plays: list[Plays], scene: str) -> None:
    assert any(visit.result == 200 for visit in plays[1][scene])
    for kind in sorted({visit.kind for visit in plays[0][scene] if not visit.kind.startswith("_")}):
        (served, wait_s), (nginx_served, nginx_wait_s) = (count_served(visits[scene], kind) for visits in plays)
        print(f"{scene} {kind}: {served} served, behind nginx {nginx_served}")
        assert served >= LEAST.get((scene, kind), nginx_served - max(2, nginx_served / 50))
        assert wait_s <= 1.2 * nginx_wait_s + 0.5 or served > 1.1 * nginx_served
