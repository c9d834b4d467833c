"""Collects the facts for dependents_core.py from the watch cache and from DNS."""

import asyncio
import contextlib
import socket
from collections.abc import Collection, Iterator, Mapping, Set
from concurrent.futures import ThreadPoolExecutor

from zlayer.control.changes import StoredState
from zlayer.control.nodes.dependents_core import ClusterFacts, HostFacts, ServiceFacts
from zlayer.control.nodes.room_after_loss import RoomAfterLoss
from zlayer.model.allocation import AllocationView
from zlayer.model.cluster_api import ClusterView
from zlayer.model.deployment import Deployment
from zlayer.model.edge.dns_zones import TTL_S
from zlayer.model.fencing_core import has_streaming_standby
from zlayer.model.ids import NodeId
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.standbys import StandbyRecord
from zlayer.model.storage.volumes import bound_volumes, volume_name
from zlayer.store import find_operation, replica_views, service_key

LOOKUP_S = 2.0
LOOKUP_THREADS = 8


class HostLookups:
    """Resolves hosts in its own threads: getaddrinfo(3) cannot be cancelled, and must not delay other work."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(LOOKUP_THREADS, thread_name_prefix="lookup")

    async def resolve(self, hosts: Collection[str]) -> Mapping[str, Set[str]]:
        """Return the addresses of the hosts that the resolver finds within LOOKUP_S."""
        loop = asyncio.get_running_loop()
        lookups = {host: loop.run_in_executor(self._threads, _look_up, host) for host in hosts}
        if lookups:
            await asyncio.wait(lookups.values(), timeout=LOOKUP_S)
        return {host: lookup.result() for host, lookup in lookups.items() if not lookup.cancel()}


def _look_up(host: str) -> Set[str]:
    with contextlib.suppress(OSError, UnicodeError):
        return {str(entry[4][0]) for entry in socket.getaddrinfo(host.replace("*", "any"), None)}
    return frozenset()


def list_hosts(stored: StoredState) -> Mapping[str, bool]:
    """Return the hosts of all endpoints, and for each whether it has `dns: auto`."""
    endpoints = [one for spec in _list_deployments(stored) for own in spec.services.values() for one in own.endpoints]
    return dict(sorted((host, one.dns == "auto") for one in endpoints for host in one.hosts))


def read_facts(stored: StoredState, servers: ClusterView, resolved: Mapping[str, Set[str]]) -> ClusterFacts:
    """Return the present facts. `resolved`: the addresses of hosts and of the nodes' names."""
    cache, tables = stored.cache, stored.tables
    nodes = {
        one.value.id: one.value
        for key, one in cache.snapshot(tables.nodes).items()
        if key in cache.snapshot(tables.stats)
    }
    services = list(_read_services(stored))
    mounted = {
        (spec.key, one.name)
        for spec in _list_deployments(stored)
        for own in spec.services.values()
        for one in own.volumes
    }
    idle = mounted - {(one.deployment.lower(), volume.name) for one in services for volume in one.spec.volumes}
    room = RoomAfterLoss(stored)
    return ClusterFacts(
        nodes=nodes,
        servers=servers,
        limits=stored.config.nodes,
        is_single=len(cache.snapshot(tables.nodes)) == 1,
        services=services,
        hosts=list(_read_hosts(stored, resolved)),
        idle_volumes={
            volume_name(key): one.value.node
            for key, one in cache.snapshot(tables.volumes).items()
            if key[:2] in idle and one.value.node is not None
        },
        only_images=dict(_find_only_images(stored, nodes.keys())),
        find_unplaced=room.find_unplaced,
        has_standby_room=room.has_standby_room,
    )


def _list_deployments(stored: StoredState) -> Iterator[Deployment]:
    """Yield the users' deployments, without those that zlayer has made."""
    for _, record in sorted(stored.cache.snapshot(stored.tables.deployments).items()):
        spec = record.value.spec
        if treatment_of(spec).is_assessed and not record.value.deleting:
            yield spec


def _list_staying(stored: StoredState, deployment: str, service: str) -> list[AllocationView]:
    views = replica_views(stored.cache, stored.tables).get(service_key(deployment, service), ())
    return [
        view
        for view in views
        if view.allocation.desired != "stopped" and view.allocation.draining_since is None
        if not (view.is_lost or view.is_completed)
    ]


def _read_backup_ages(stored: StoredState) -> Mapping[tuple[str, ...], float]:
    """Return for each service the age in seconds of the newest backup or moment at one of the present targets."""
    cache, tables = stored.cache, stored.tables
    backups, targets = cache.snapshot(tables.data_backups).items(), cache.snapshot(tables.data_targets)
    saved = [(one.value.made_at, key[:2], one.value.target) for key, one in backups if not one.value.is_expired]
    for key, record in cache.snapshot(tables.data_continuous).items():
        saved += [(span.until, key, one.target) for one in record.value.targets for span in one.spans]
    return {key: max(0.0, stored.now - at) for at, key, target in sorted(saved) if (target,) in targets}


def _read_services(stored: StoredState) -> Iterator[ServiceFacts]:
    cache, tables = stored.cache, stored.tables
    volumes = cache.snapshot(tables.volumes)
    ages_s = _read_backup_ages(stored)
    copies = (one.value for one in cache.snapshot(tables.volume_copies).values())
    copy_of = {key: copy for copy in copies if copy.copied_at for key in copy.volumes}
    for deployment in _list_deployments(stored):
        for name, spec in deployment.services.items():
            key, replicas = service_key(deployment.name, name), _list_staying(stored, deployment.name, name)
            scale, standby = stored.find(tables.scale, *key).value, None
            if has_streaming_standby(spec) and scale is not None and scale.wanted:
                standby = stored.find(tables.standbys, *key).value or StandbyRecord(since=0.0)
            elif not replicas:
                continue
            numbers = {view.allocation.replica for view in replicas} or {1}
            own = {one for number in numbers for one in bound_volumes(spec, key[0], number, volumes) if one in volumes}
            followers = _list_staying(stored, standby.copy, name) if standby is not None else []
            copy = next((copy_of[one] for one in sorted(own) if one in copy_of), None)
            yield ServiceFacts(
                deployment=deployment.name,
                spec=spec,
                replicas=replicas,
                homes={node for one in own if (node := volumes[one].value.node) is not None},
                backup_age_s=ages_s.get(key),
                copy=copy,
                copy_age_s=max(0.0, stored.now - copy.copied_at) if copy is not None else 0.0,
                standby=standby,
                is_standby_running=bool(followers)
                and all(one.status and one.status.phase == "running" for one in followers),
                is_busy=any(
                    operation.refuses_others or operation.kind in ("move", "lock")
                    for one in own
                    if (operation := find_operation(cache, tables, one, stored.now)) is not None
                ),
            )


def _read_hosts(stored: StoredState, resolved: Mapping[str, Set[str]]) -> Iterator[HostFacts]:
    nodes = (one.value for one in stored.cache.snapshot(stored.tables.nodes).values())
    owners = {
        address: node.id
        for node in nodes
        for host in (*node.mesh_hosts, *node.public_addresses)
        for address in (host, *resolved.get(host, ()))
    }
    for host, is_auto in list_hosts(stored).items():
        record = stored.find(stored.tables.dns_hosts, host).value if is_auto else None
        addresses = {*record.present, *record.others} if record is not None else resolved.get(host, frozenset())
        cached = sorted((at, address) for address, at in record.cached_until.items()) if record is not None else []
        yield HostFacts(
            name=host,
            nodes={owners[address] for address in addresses if address in owners},
            has_others=any(address not in owners for address in addresses),
            is_auto=is_auto,
            problem=record.problem if record is not None else "",
            ttl_s=record.ttl_s if record is not None else TTL_S,
            cached_s={owners[address]: at - stored.now for at, address in cached if address in owners},
        )


def _find_only_images(stored: StoredState, reporting: Set[NodeId]) -> Iterator[tuple[str, NodeId]]:
    holders: dict[tuple[str, str], set[NodeId]] = {}
    for key, record in stored.cache.snapshot(stored.tables.image_uploads).items():
        for upload in record.value.stored if key[0] in reporting else ():
            holders.setdefault((upload.image.name, upload.image.digest), set()).add(NodeId(key[0]))
    for deployment in _list_deployments(stored):
        for name, spec in deployment.services.items():
            for digest, image in ((spec.image.digest, spec.image.name), *spec.sent_images.items()):
                if len(nodes := holders.get((image, digest), set())) == 1:
                    yield f"{deployment.name}/{name}", min(nodes)
