"""Tasks that only the cluster's leader runs: everything that decides."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TypeAlias

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from zlayer.api import ApiMiddleware
from zlayer.base.aio import supervise
from zlayer.base.clock import Clock, WallClock, round_to_second
from zlayer.config import Config
from zlayer.control import Admission, run_controllers
from zlayer.control.dns_zones import HostRecords
from zlayer.control.rollout.site_checks import SiteChecks
from zlayer.control.scheduler import Scheduler
from zlayer.daemon.addresses import advertised
from zlayer.daemon.build import Server
from zlayer.daemon.cluster.editions import raise_edition
from zlayer.daemon.node import trace_resource
from zlayer.daemon.repos import repo_loop
from zlayer.model.election import LeaderRecord
from zlayer.node.agent.health.first_request import ask_site
from zlayer.observability import DeployTraces, PostDeployTraces, TraceSender
from zlayer.observability.notifications import NoticeLoop
from zlayer.security.access import IssuerKeyFetcher
from zlayer.store import Election, SqliteStore, Store, Tables, WatchCache

DISK_CHECK_S = 3.0

Turns: TypeAlias = Mapping[str, Callable[[], Awaitable[None]]]


async def lead(server: Server, api: ApiMiddleware | None = None) -> None:
    """One turn of a loop: wait until no other server leads, then run the deciding loops until another one does.
    Without `api`, repositories are not followed."""

    node = server.node

    async def work(store: Store) -> None:
        loops = run_deciding_loops(store, server.cache, node.clock, node.config, _other_loops(server, store, api))
        async with asyncio.TaskGroup() as group:
            deciding = group.create_task(loops, name="deciding loops")
            while not _should_yield(server):
                await node.clock.sleep(round_to_second(DISK_CHECK_S))
            deciding.cancel()

    if _should_yield(server):
        await node.clock.sleep(DISK_CHECK_S)
    else:
        await server.leader.hold(work)


def _should_yield(server: Server) -> bool:
    """Return whether this server's disk has failed, and another server that reports has a working one."""
    if not server.node.agent.disk.problem or server.cache.is_stale:
        return False
    cache, tables = server.cache, server.tables
    nodes, own = cache.snapshot(tables.nodes), server.node.record.id
    return any(
        key != (own,) and key in nodes and nodes[key].value.role == "server" and not stats.value.is_disk_suspect
        for key, stats in cache.snapshot(tables.stats).items()
    )


class LeaderOnlyCollector(Collector):
    """Metrics about the whole cluster, which only the leader reports. Otherwise a sum over all servers would count them
    several times."""

    def __init__(self, collector: Collector, leader: Election[LeaderRecord]) -> None:
        self._collector = collector
        self._leader = leader

    def collect(self) -> Iterable[Metric]:
        return () if self._leader.is_elsewhere else self._collector.collect()


async def run_deciding_loops(store: Store, cache: WatchCache, clock: Clock, config: Config, further: Turns) -> None:
    """Run every deciding loop until cancelled. `store`: the store with the leader's guarded writes."""
    state = (store, Tables(store), cache)
    turns = {
        "scheduler": Scheduler(*state, clock, config).turn,
        "sites": SiteChecks(state[1], cache, clock, ask_site).turn,
        **further,
    }
    async with asyncio.TaskGroup() as group:
        deciding = run_controllers(*state, Admission(*state, clock, config), clock, config)
        group.create_task(deciding, name="controllers")
        for name, turn in turns.items():
            group.create_task(supervise(name, turn, clock, config.loop), name=name)


def notice_loop(server: Server, tables: Tables) -> NoticeLoop:
    """Return the loop that sends messages. It runs on the leader; on a single server also without the lease."""
    node = server.node
    return NoticeLoop(
        tables, server.cache, server.notices, server.problems, node.record.name, node.clock, node.config.notices
    )


def _other_loops(server: Server, store: Store, api: ApiMiddleware | None) -> Turns:
    """Return the other loops that must run only once in a cluster."""
    node, tables = server.node, Tables(store)
    changed = server.cache.changed(tables.nodes, tables.edition)
    turns: dict[str, Callable[[], Awaitable[None]]] = {
        **server.data.loops(store),
        **({} if isinstance(server.store, SqliteStore) else {"notices": notice_loop(server, tables).turn}),
        "issuer keys": IssuerKeyFetcher(tables, server.cache, WallClock()).turn,
        "revoked keys": server.access.remove_revoked_keys,
        "introductions": partial(server.cluster_link.introduce, tables),
        "edition": partial(raise_edition, tables, server.cache, changed, node.clock),
    }
    if node.config.is_rehearsal:
        return turns
    if api is not None:
        turns["repositories"] = repo_loop(server, store, api)
    addresses = partial(advertised, node.config)
    records = HostRecords(tables, server.cache, server.certificates.zones, node.clock, node.record.id, addresses)
    turns |= {"served addresses": records.follow, "DNS records": records.write}
    turns |= node.log_export.leader_loops(tables, server.cache)
    if node.traces is not None:
        resource = trace_resource("zlayer", node.config, node.record)
        sender = TraceSender(node.traces.deliver, resource, node.config.traces)
        parts = (tables, server.cache, server.decisions, sender, node.clock)
        turns |= {"deploy traces": DeployTraces(*parts).turn, "later traces": PostDeployTraces(*parts).turn}
    return turns
