"""Decides which replicas above `min` yield to a database, whatever their deployment. Pure: room.py writes the result.

A replica with data can run on one node only, and a standby on few. If it does not fit there, the replicas that are in
its way leave at once, because the database may be down meanwhile. Those that wait for a node are given up, since they
would take the room.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from zlayer.control.scaling.room_core import ServiceRoom, count_surplus, is_leaving, is_shrinking, lower_scale
from zlayer.model.allocation import Allocation
from zlayer.model.ids import NodeId
from zlayer.model.records import ScaleRecord

ServiceKey = tuple[str, str]  # a deployment's name in lower case, and a service


class DataClaim(NamedTuple):
    """A replica with data, or a standby, that does not fit."""

    name: str  # for users
    fits: Callable[[Sequence[Allocation]], bool]  # whether it would fit without these replicas


def plan_database_room(
    claims: Sequence[DataClaim], services: Mapping[ServiceKey, ServiceRoom], now: float
) -> Mapping[ServiceKey, ScaleRecord] | None:
    """Return the new scale records; none while replicas are still leaving. None: no claim can be helped.

    `services`: all autoscaled ones.
    """
    if claims and any(one.scale and one.scale.yields_on and is_shrinking(one) for one in services.values()):
        return {}
    leaving = [view.allocation for service in services.values() for view in service.views if is_leaving(view)]
    for claim in claims:
        if (donors := _find_donors(claim, services, leaving)) is None:
            continue
        node, counts = donors
        reason = f"makes room for {claim.name}"
        scales = {}
        for key, service in services.items():
            if service.scale is not None and (fewer := counts[key] + count_surplus(service)) > 0:
                yields_on = node if counts[key] else None
                scales[key] = lower_scale(service.scale, service.scale.wanted - fewer, reason, yields_on, now)
        return scales
    return None


def _find_donors(
    claim: DataClaim, services: Mapping[ServiceKey, ServiceRoom], leaving: Sequence[Allocation]
) -> tuple[NodeId | None, Counter[ServiceKey]] | None:
    """Return the node on which the fewest replicas have to leave, and their number by service; None: there is none."""
    if leaving and claim.fits(leaving):
        return None, Counter()
    spare: dict[NodeId, list[tuple[ServiceKey, Allocation]]] = {}
    for key, service in services.items():
        placed, count = service.placed, service.count_spare(must_be_healthy=True)
        if count <= 0:
            continue
        for node in {one.node for one in placed if one.node is not None}:
            spare.setdefault(node, []).extend([(key, one) for one in placed if one.node == node][:count])
    choices = []
    for node, donors in sorted(spare.items()):
        allocations = [allocation for _, allocation in donors]
        if claim.fits([*leaving, *allocations]):
            needed = next(n for n in range(1, len(donors) + 1) if claim.fits([*leaving, *allocations[:n]]))
            choices.append((node, Counter(key for key, _ in donors[:needed])))
    return min(choices, key=lambda choice: choice[1].total(), default=None)
