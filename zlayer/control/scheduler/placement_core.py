"""Decides which node gets a replica. Pure. Filters say why a node cannot run the replica, and `node_index_core.py`
sorts the nodes that can.

Filters, in order: the node is neither cordoned nor drained; it reports; its labels match `placement.node_selector`;
the image is for its processor; `placement.mode` of the replica and of those on the node allow both; cpu and memory
suffice for the limits of all replicas there, and an address is free. Limits are not reservations: SchedulerLimits says
by how much their sum may exceed the node. Each placement counts at once, so that a batch does not end up on one node.

Volumes come before all filters: a replica goes where the data of its named volumes is, and waits while that node cannot
take it, since an empty volume elsewhere would look like lost data. The same holds for data in volumes that only the
image declares.

Anti-affinity ignores replicas that are about to be replaced: those of another workload, and the one with the same
number. Otherwise no update could start before the old replicas have stopped.
"""

import math
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from zlayer.config import SchedulerLimits
from zlayer.control.scheduler.node_capacity_core import NodeCapacity, ReplicaIdentity, ResourceRequest
from zlayer.control.scheduler.node_index_core import NodeIndex, PlacementRequest, Reservation, why_excluded
from zlayer.model.allocation import WAITS_FOR_VOLUME, Allocation
from zlayer.model.deployment import Resources, Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord, describe_mismatch
from zlayer.model.storage.data import PROOF_LABEL, SEED_LABEL
from zlayer.model.storage.host_folders import folder_keys
from zlayer.model.storage.volumes import DATA_MISSING, VolumeKey, image_volume_key, is_image_volume, volume_keys


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """A node with its usage, for `place_replicas`."""

    node: NodeRecord
    is_alive: bool  # the node reports
    taken: tuple[tuple[str, str, ResourceRequest], ...] = ()  # deployment, service and resources of each replica
    # Deployment, service and resources of each prepared replica
    prepared: tuple[tuple[str, str, ResourceRequest], ...] = ()
    replicas: tuple[ReplicaIdentity, ...] = ()  # all replicas on the node, for anti-affinity


class PendingReplica(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation without a node."""

    id: AllocationId
    deployment: str
    service: Service
    is_prepared: bool = False
    replica: int = 0
    workload: str = ""
    inherits_data: bool = False  # see `Allocation.inherits_data`
    is_preview: bool = False
    is_heir: bool = False  # it takes the place of its standby, also on a node whose limits add up to too much
    expected_bytes: int = 0  # memory that its node must have available; 0: it is placed in any case

    @property
    def identity(self) -> ReplicaIdentity:
        """Return what anti-affinity compares."""
        return ReplicaIdentity(
            deployment=self.deployment,
            service=self.service.name,
            replica=self.replica,
            workload=self.workload,
            is_exclusive=self.service.placement.mode == "exclusive",
            is_alone=self.service.needs_node_alone,
        )

    @property
    def volumes(self) -> tuple[VolumeKey, ...]:
        """Return the volumes that hold the replica's data."""
        named = volume_keys(self.service, self.deployment, self.replica)
        return (
            (*named, image_volume_key(self.deployment, self.service.name, self.replica))
            if self.inherits_data
            else named
        )


class PlacementResult(msgspec.Struct, frozen=True, kw_only=True):
    """The node of a replica, or why it has none (`node` None)."""

    id: AllocationId
    node: NodeId | None
    why: str
    name: str = ""  # name of the node
    is_too_large: bool = False  # the replica would not fit even on an empty node
    rejection: str = ""  # why the node with its volumes does not take it
    reason: Reason = Reason()  # of `why`, if the replica has no node


def requested_resources(service: Service, limits: SchedulerLimits, *, is_preview: bool = False) -> ResourceRequest:
    """Return what a replica counts for: its limits, or the defaults where it has none. Reserved amounts count as many
    times as the node's capacity does, so that reservations never add up to more than the node has."""
    resources = service.resources
    is_proof = bool(service.copy_of) and PROOF_LABEL in service.labels
    if is_proof:  # its limits are generous on every machine; its node checks the memory that is really free
        resources = Resources()
    cpu, memory = resources.reserve.cpu_millicores, resources.reserve.memory_bytes
    return ResourceRequest(
        cpu_millicores=math.ceil(cpu * limits.cpu_overcommit)
        if cpu
        else resources.cpu_millicores or limits.default_cpu_millicores,
        memory_bytes=math.ceil(memory * limits.memory_overcommit)
        if memory
        else resources.memory_bytes or limits.default_memory_bytes,
        gpus=resources.gpus,
        reserves_cpu=bool(cpu),
        reserves_memory=bool(memory),
        is_yielding=is_preview or is_proof or (bool(service.copy_of) and SEED_LABEL in service.labels),
    )


def takes_place(allocation: Allocation, service: Service) -> bool:
    """Return whether the prepared allocation starts only after the replica that it replaces has stopped, so that it
    needs no capacity of its own. Allocations can also be prepared because they wait for dependencies."""
    return allocation.desired == "prepared" and (service.takes_places or allocation.inherits_data)


def place_replicas(
    pending: Sequence[PendingReplica],
    candidates: Sequence[Candidate],
    limits: SchedulerLimits,
    volumes: Mapping[VolumeKey, NodeId] | None = None,
    busy: Mapping[VolumeKey, str] | None = None,
) -> list[PlacementResult]:
    """Place the replicas in the given order; equal input gives equal output.

    `volumes`: the node of each volume. `busy`: volumes that no replica may use now, each with the reason.
    """
    index = NodeIndex(limits)
    for candidate in candidates:
        index.put_node(candidate.node, is_alive=candidate.is_alive)
        node = index.nodes[candidate.node.id]
        for is_prepared, usage in ((False, candidate.taken), (True, candidate.prepared)):
            for deployment, service, resources in usage:
                node.add_usage((deployment, service), resources, is_prepared=is_prepared)
        for replica in candidate.replicas:
            node.add_replica(replica)
    return place_on(index, pending, volumes or {}, busy or {})


def place_on(
    index: NodeIndex,
    pending: Sequence[PendingReplica],
    volumes: Mapping[VolumeKey, NodeId],
    busy: Mapping[VolumeKey, str],
    available_bytes: Mapping[NodeId, int] | None = None,
) -> list[PlacementResult]:
    """Place the replicas on the nodes of an index, and leave the index as it was. `available_bytes`: of the nodes whose
    memory is measured, for `PendingReplica.expected_bytes`."""
    left_bytes = dict(available_bytes or {})
    bound: dict[VolumeKey, NodeId] = {}  # volumes of replicas that this batch has placed
    results = []
    try:
        for replica in pending:
            folders = folder_keys(replica.service, replica.deployment, replica.replica)  # known after a restore
            keys = (*replica.volumes, *(key for key in folders if key in volumes or key in busy))
            if (closed := next((key for key in keys if key in busy), None)) is not None:
                why = f"{WAITS_FOR_VOLUME} {'/'.join(closed[1:])} {busy[closed]}"
                reason = Reason(kind="volume-missing" if busy[closed] == DATA_MISSING else "volume-locked")
                results.append(PlacementResult(id=replica.id, node=None, why=why, reason=reason))
                continue
            homes = {key: home for key in keys if (home := bound.get(key) or volumes.get(key)) is not None}
            result = _place_in_memory(replica, index, homes, left_bytes)
            if result.node is not None:
                bound.update(dict.fromkeys(keys, result.node))
            results.append(result)
    finally:
        index.end_batch()
    return results


def _place_in_memory(
    pending: PendingReplica, index: NodeIndex, homes: Mapping[VolumeKey, NodeId], left_bytes: dict[NodeId, int]
) -> PlacementResult:
    """Place the replica on a node whose available memory holds it, and subtract it from `left_bytes`."""
    if not pending.expected_bytes:
        return _place_one(pending, index, homes)
    need_bytes, placement = pending.expected_bytes, pending.service.placement
    allowed = [node.record for node in index.nodes.values() if not describe_mismatch(node.record, placement)]
    scarce = sorted(node.name for node in allowed if left_bytes.get(node.id, need_bytes) < need_bytes)
    others = tuple(sorted(node.name for node in allowed if node.name not in scarce))
    result = None
    if not scarce:
        result = _place_one(pending, index, homes)
    elif others:
        service = msgspec.structs.replace(pending.service, placement=msgspec.structs.replace(placement, nodes=others))
        result = _place_one(msgspec.structs.replace(pending, service=service), index, homes)
    if result is None or (result.node is None and scarce):
        why = f"too little memory is available on {', '.join(scarce)} for a further replica like the present ones"
        return PlacementResult(id=pending.id, node=None, why=f"{why}, and no other node can take it")
    if result.node is not None and result.node in left_bytes:
        left_bytes[result.node] -= need_bytes
    return result


def _place_one(pending: PendingReplica, index: NodeIndex, homes: Mapping[VolumeKey, NodeId]) -> PlacementResult:
    if not index.nodes:
        return PlacementResult(id=pending.id, node=None, why="no node has registered yet")
    placement = pending.service.placement
    resources = requested_resources(pending.service, index.limits, is_preview=pending.is_preview)
    reservation = Reservation(pending.identity, resources, pending.is_prepared)
    # An image for no processor of the cluster is placed nevertheless: its pull fails at once, and says why.
    architectures = pending.service.image.architectures
    if architectures and not index.has_architecture(architectures):
        architectures = ()
    request = PlacementRequest(reservation, placement, architectures, pending.service.network.share or "")
    if homes:
        return _place_at_data(pending, index, request, homes)
    best = index.find_node(request)
    if best is None and not resources.is_yielding and (full := index.find_full_node(request)):
        index.reserve(full, request)
        why = "it replaces a replica there, although the disk is full"
        return PlacementResult(id=pending.id, node=full.record.id, why=why, name=full.record.name)
    if best is None:
        why, is_too_large = index.describe_rejections(request), index.is_too_large(request)
        reason = Reason() if is_too_large else _find_drained(index.nodes.values(), request)
        return PlacementResult(id=pending.id, node=None, why=why, is_too_large=is_too_large, reason=reason)
    index.reserve(best, request)
    count = len(index.sorted_nodes(placement).entries)
    which = "fullest" if placement.strategy == "pack" else "best"
    why = f"the {which} of {count} suitable nodes" if count > 1 else "the only suitable node"
    return PlacementResult(id=pending.id, node=best.record.id, why=why, name=best.record.name)


def _place_at_data(
    pending: PendingReplica, index: NodeIndex, request: PlacementRequest, homes: Mapping[VolumeKey, NodeId]
) -> PlacementResult:
    """Place the replica on the node that has its volumes (`homes`), or nowhere."""
    known = {node: index.nodes[node] for node in homes.values() if node in index.nodes}
    names = {node: known[node].record.name if node in known else "a node that was removed" for node in homes.values()}
    volumes = ", ".join(f"{_volume_name(key)} on {names[node]}" for key, node in homes.items())
    volumes = f"volume{'s' if len(homes) > 1 else ''} {volumes}"
    volume = "/".join(min(homes, key=lambda key: homes[key] in known)[1:])  # one that is lost, if there is any
    if len(names) > 1 or not known:
        why = ", but no node has them all; to give one up: zlayer volume release" if len(names) > 1 else ""
        reason = Reason(kind="volume-node-removed", volume=volume)
        if len(known) == len(names):  # none is lost, so `volume` is the first one
            first = next(iter(homes.values()))
            other = next(key for key, node in homes.items() if node != first)
            reason = Reason(
                kind="volumes-apart", volume=volume, node=names[homes[other]], other_volume="/".join(other[1:])
            )
        return PlacementResult(id=pending.id, node=None, why=f"waits for {volumes}{why}", reason=reason)
    (home,) = known.values()
    index.hand_over_kept(home, pending.identity)
    if pending.is_heir:  # a deploy raises limits in place, without asking for room
        why = why_excluded(home, request.placement, is_only_choice=True)
    else:
        why = index.why_rejected(home, request, is_only_choice=not request.reservation.resources.is_yielding)
    if why:
        reason, text = _explain_home(home, volume), f"waits for {volumes}, which {why}"
        return PlacementResult(id=pending.id, node=None, why=text, rejection=why, reason=reason)
    index.reserve(home, request)
    return PlacementResult(id=pending.id, node=home.record.id, why=f"its data is in {volumes}", name=home.record.name)


def _find_drained(nodes: Iterable[NodeCapacity], request: PlacementRequest) -> Reason:
    """Return the reason for a drained or cordoned node that could take the replica; no kind: there is none."""
    for node in nodes:
        is_closed = node.record.is_drained or node.record.is_cordoned
        if is_closed and not (describe_mismatch(node.record, request.placement) or request.why_rejected(node)):
            return _undrain(node.record.name)
    return Reason()


def _explain_home(home: NodeCapacity, volume: str) -> Reason:
    """Return why the node with a replica's volume does not take it."""
    if home.record.is_drained or home.record.is_cordoned:
        return _undrain(home.record.name, volume)
    kind = "volume-node-unfit" if home.is_alive and not home.blocked_reason else "volume-node-away"
    return Reason(kind=kind, node=home.record.name, volume=volume)


def _undrain(node: str, volume: str = "") -> Reason:
    return Reason(kind="node-drained", fix=f"zlayer node undrain {node}", node=node, volume=volume)


def _volume_name(key: VolumeKey) -> str:
    """Return the volume's name, with its origin where no file names the volume."""
    return f"{'/'.join(key[1:])}{' (declared by its image)' if is_image_volume(key) else ''}"
