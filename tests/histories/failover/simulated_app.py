"""The visitors of an app that reacts, as the proxies count them, and the connections that its pools hold."""

from collections.abc import Sequence

from histories.failover.simulated_machine import Postgres
from histories.failover.steps import App
from zlayer.model.edge.traffic import AllocationTraffic, Traffic

RPS = 15
PATIENCE_S = 5  # after which a visitor gives up; the request's commit keeps its connection
RATE_WINDOW_S = 3.0


def hold_connections(app: App, own: Postgres) -> None:
    """Advance the app's connections to a database by one second."""
    if app.pool == "idle":
        own.connections = own.limit
    elif app.pool == "growing" and own.waiting:
        own.connections = min(own.limit, own.connections + RPS)
    else:
        own.connections = 0


def count_traffic(replicas: Sequence[str], share: float, paused_s: float, now: float) -> Traffic:
    """Return what a proxy reports that gets `share` of the visitors. `paused_s`: the time since the last commit."""
    rps = RPS * share / max(1, len(replicas))
    waiting = round(rps * min(paused_s, PATIENCE_S))
    allocations = tuple(AllocationTraffic(replica, open=waiting, rps=rps) for replica in replicas)
    return Traffic(generation=1, at=now, over_s=RATE_WINDOW_S, allocations=allocations)
