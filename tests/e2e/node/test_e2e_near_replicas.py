"""Two sites: the nodes measure the distance, and their proxies keep requests at their own site."""

import pytest

from benchmarks.scaling.real import PORT
from benchmarks.scaling.site_cluster import running_sites, visit

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def test_requests_stay_at_their_site_until_its_replica_has_no_room() -> None:
    with running_sites(2, rtt_ms=250) as sites:
        node = sites[0].machine
        node.wait(lambda: "far nodes changed count=1" in node.log.read_text(), "the distance to be measured")
        # Repeated, because on a busy machine the near replica may really have no room for a moment
        node.wait(lambda: visit(sites[:1], PORT, 80, 2.0, seed=1).far_share <= 0.03, "requests to stay at their site")
        assert visit(sites[:1], PORT, 300, 2.0, seed=2).far_share > 0.1
