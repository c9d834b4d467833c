"""Separates a restored state from production, for `zlayer backup restore --rehearsal`.

`Lineage.is_rehearsal` makes the targets read-only. `Config.is_rehearsal` stops the loops and the containers that would
reach the outside.
"""

from typing import Any

import msgspec

from zlayer.model.deployment import Deployment, Placement
from zlayer.model.ids import NodeId
from zlayer.model.storage.roles import role_of
from zlayer.store import Operation, Records, Tables


async def leave_production(tables: Tables, node: NodeId) -> list[Operation]:
    """Delete all that would let a rehearsal reach other nodes or operators. Its node gets their volumes."""
    deleted: tuple[Records[Any], ...] = (
        *(tables.notice_targets, tables.tokens, tables.outages, tables.image_uploads, tables.data_plans),
        *(tables.standbys, tables.volume_copies, tables.volume_moves, tables.volume_formers),
        *(tables.repos, tables.repo_logs),
    )
    writes: list[Operation] = [table.op_delete(one.key) for table in deleted for one in await table.all()]
    writes += [tables.nodes.op_delete(one.key) for one in await tables.nodes.all() if one.value.id != node]
    for allocation in await tables.allocations.all():
        if allocation.value.node not in (None, node):
            writes += [tables.allocations.op_delete(allocation.key), tables.status.op_delete(allocation.key)]
    for deployed in await tables.deployments.all():
        record = msgspec.structs.replace(deployed.value, spec=_without_placement(deployed.value.spec))
        if role_of(record.spec) == "standby":
            record = msgspec.structs.replace(record, deleting=True)
        writes.append(tables.deployments.op_put(deployed.key, record))
    for revision in await tables.revisions.all():
        if (spec := _without_placement(revision.value.spec)) != revision.value.spec:
            writes.append(tables.revisions.op_put(revision.key, msgspec.structs.replace(revision.value, spec=spec)))
    for volume in await tables.volumes.all():
        writes.append(tables.volumes.op_put(volume.key, msgspec.structs.replace(volume.value.unlocked(), node=node)))
    return writes


def _without_placement(spec: Deployment) -> Deployment:
    """Return the deployment without the rules that one machine cannot meet."""
    services = {
        name: msgspec.structs.replace(one, placement=Placement(singleton=one.placement.singleton))
        for name, one in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)
