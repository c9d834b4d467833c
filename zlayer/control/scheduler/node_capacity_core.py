"""Tracks how much of a node is in use and why a replica does not fit on it. Pure.

A replica takes cpu, memory and one address of its node. A prepared replica starts when the replica that it replaces has
stopped, so a service counts as the larger of two sums: that of its running or that of its prepared replicas.

Previews and temporary copies yield: they get only what is free, and other replicas are placed as if they were absent.
"""

from typing import TypeAlias

import msgspec

from zlayer.config import SchedulerLimits
from zlayer.model.deployment import Placement
from zlayer.model.node import NodeRecord

ServiceKey: TypeAlias = tuple[str, str]  # deployment and service


class ResourceRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Cpu and memory that a replica counts for on its node, besides one address."""

    cpu_millicores: int
    memory_bytes: int
    gpus: int = 0
    reserves_cpu: bool = False  # the amount is reserved: it includes the factor of overcommitment
    reserves_memory: bool = False
    is_yielding: bool = False


class ReplicaIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies a replica for anti-affinity (`placement.mode`)."""

    deployment: str
    service: str
    replica: int = 0
    workload: str = ""  # fingerprint; replicas with an earlier fingerprint are about to be replaced
    is_exclusive: bool = False  # `placement.mode: exclusive`: no other service may share its node
    is_alone: bool = False  # replicas that are about to be replaced count, too, except the one with this number


class _ServiceUsage:
    """What the replicas of one service take of one node. Each list holds the sums of [running, prepared] replicas."""

    __slots__ = ("addresses", "cpu_millicores", "gpus", "memory_bytes", "replicas")

    def __init__(self) -> None:
        self.cpu_millicores = [0, 0]
        self.memory_bytes = [0, 0]
        self.gpus = [0, 0]
        self.addresses = [0, 0]
        self.replicas: list[ReplicaIdentity] = []

    @property
    def is_empty(self) -> bool:
        return not (self.replicas or any(self.addresses))


class NodeCapacity:
    """Capacity and usage of one node."""

    __slots__ = (
        "addresses",
        "blocked_reason",
        "cpu_millicores",
        "exclusive_services",
        "full_disk",
        "is_alive",
        "load",
        "memory_bytes",
        "record",
        "services",
        "used_addresses",
        "used_cpu_millicores",
        "used_gpus",
        "used_memory_bytes",
        "yielding_addresses",
        "yielding_cpu_millicores",
        "yielding_memory_bytes",
    )

    def __init__(
        self, record: NodeRecord, limits: SchedulerLimits, *, is_alive: bool, blocked_reason: str = ""
    ) -> None:
        self.used_cpu_millicores = 0
        self.used_memory_bytes = 0
        self.used_gpus = 0
        self.used_addresses = 0
        self.yielding_cpu_millicores = self.yielding_memory_bytes = self.yielding_addresses = 0  # parts of the above
        self.full_disk = ""  # why the node gets only replicas that it has a predecessor or the data of
        self.services: dict[ServiceKey, _ServiceUsage] = {}
        self.exclusive_services: list[ServiceKey] = []  # one entry per exclusive replica
        self.update(record, limits, is_alive=is_alive, blocked_reason=blocked_reason)

    def update(self, record: NodeRecord, limits: SchedulerLimits, *, is_alive: bool, blocked_reason: str = "") -> None:
        """Replace the node's record and state, and keep its usage. `blocked_reason`: why it accepts no replicas."""
        self.record = record
        self.is_alive = is_alive
        self.blocked_reason = blocked_reason
        self.cpu_millicores = int(record.cpu_millicores * limits.cpu_overcommit)
        self.memory_bytes = int(record.memory_bytes * limits.memory_overcommit)
        self.addresses = limits.addresses_of_node
        self._update_load()

    def add_usage(self, service: ServiceKey, resources: ResourceRequest, *, is_prepared: bool, count: int = 1) -> None:
        """Count `count` more replicas of the service; -1: one less."""
        usage = self.services.get(service)
        if usage is None:
            usage = self.services[service] = _ServiceUsage()
        cpu_millicores = _add_usage(usage.cpu_millicores, is_prepared, count * resources.cpu_millicores)
        memory_bytes = _add_usage(usage.memory_bytes, is_prepared, count * resources.memory_bytes)
        addresses = _add_usage(usage.addresses, is_prepared, count)
        self.used_cpu_millicores += cpu_millicores
        self.used_memory_bytes += memory_bytes
        self.used_addresses += addresses
        if resources.gpus:
            self.used_gpus += _add_usage(usage.gpus, is_prepared, count * resources.gpus)
        if resources.is_yielding:
            self.yielding_cpu_millicores += cpu_millicores
            self.yielding_memory_bytes += memory_bytes
            self.yielding_addresses += addresses
        if count < 0 and usage.is_empty:
            del self.services[service]
        self._update_load()

    def is_too_small_for(self, resources: ResourceRequest) -> bool:
        """Return whether the replica would not fit even on the empty node. A node that has not started since it joined
        has not reported its capacity: it counts as large enough."""
        if self.record.memory_bytes == 0:
            return False
        if self.record.gpus < resources.gpus:
            return True
        return self.cpu_millicores < resources.cpu_millicores or self.memory_bytes < resources.memory_bytes

    def add_replica(self, replica: ReplicaIdentity) -> None:
        """Register a replica for anti-affinity."""
        service = (replica.deployment, replica.service)
        if service not in self.services:
            self.services[service] = _ServiceUsage()
        self.services[service].replicas.append(replica)
        if replica.is_exclusive:
            self.exclusive_services.append(service)

    def remove_replica(self, replica: ReplicaIdentity) -> None:
        """Remove a replica that `add_replica` registered."""
        service = (replica.deployment, replica.service)
        usage = self.services[service]
        usage.replicas.remove(replica)
        if replica.is_exclusive:
            self.exclusive_services.remove(service)
        if usage.is_empty:
            del self.services[service]

    def count_siblings(self, replica: ReplicaIdentity) -> tuple[int, int]:
        """Return how many replicas of the same service the node keeps beside `replica`, and how many it has that are
        about to be replaced. The predecessor of `replica` (same number) does not count."""
        usage = self.services.get((replica.deployment, replica.service))
        if usage is None:
            return 0, 0
        staying, has_predecessor = 0, False
        for other in usage.replicas:
            if other.workload == replica.workload:
                staying += 1
            elif other.replica == replica.replica:
                has_predecessor = True
        return staying, sum(usage.addresses) - staying - has_predecessor

    def why_rejected(
        self, replica: ReplicaIdentity, placement: Placement, resources: ResourceRequest, *, is_prepared: bool
    ) -> str:
        """Return why the replica does not fit beside what is on the node; empty: it fits."""
        service = (replica.deployment, replica.service)
        if self.record.service and self.record.service != f"{replica.deployment.lower()}/{replica.service}":
            return f"is reserved for {self.record.service}"
        is_apart = placement.replicas_per_node is not None or bool(self.exclusive_services)
        if is_apart and (conflict := self._anti_affinity_conflict(replica, placement)):
            return conflict
        usage = self.services.get(service)
        cpu_millicores, memory_bytes, addresses = resources.cpu_millicores, resources.memory_bytes, 1
        if usage is not None and usage.addresses[not is_prepared]:
            cpu_millicores = _usage_increase(usage.cpu_millicores, is_prepared, cpu_millicores)
            memory_bytes = _usage_increase(usage.memory_bytes, is_prepared, memory_bytes)
            addresses = _usage_increase(usage.addresses, is_prepared, addresses)
        free_cpu_millicores = self.cpu_millicores - self.used_cpu_millicores
        free_bytes = self.memory_bytes - self.used_memory_bytes
        if not resources.is_yielding:
            free_cpu_millicores += self.yielding_cpu_millicores
            free_bytes += self.yielding_memory_bytes
        elif self.yielding_addresses + addresses > self.addresses // 2:  # an address cannot be used twice
            return "has no address for another preview: these get at most half of them"
        if cpu_millicores > max(0, free_cpu_millicores):  # a successor that needs no more fits on an overfull node, too
            factor = self.record.cpu_millicores / self.cpu_millicores if resources.reserves_cpu else 1
            sizes = (cpu_millicores, max(0, free_cpu_millicores), self.cpu_millicores)
            needed, left, total = (int(value * factor) for value in sizes)
            return f"has too little cpu: {needed}m needed, {left}m of {total}m free"
        if memory_bytes > max(0, free_bytes):
            factor = self.record.memory_bytes / self.memory_bytes if resources.reserves_memory else 1
            sizes = (memory_bytes, max(0, free_bytes), self.memory_bytes)
            needed, left, total = (int(value * factor) >> 20 for value in sizes)
            return f"has too little memory: {needed}Mi needed, {left}Mi of {total}Mi free"
        if resources.gpus:
            gpus = _usage_increase(usage.gpus, is_prepared, resources.gpus) if usage is not None else resources.gpus
            free_gpus = self.record.gpus - self.used_gpus
            if not self.record.gpus:
                return "has no graphics card that services may use: it needs allow_device: [nvidia.com/gpu]"
            if gpus > free_gpus:
                return f"has too few graphics cards: {gpus} needed, {max(0, free_gpus)} of {self.record.gpus} free"
        if addresses > self.addresses - self.used_addresses:
            return f"has no free address: all {self.addresses} are in use; to add a node: zlayer token create"
        return ""

    def has_room(self, replica: ReplicaIdentity, resources: ResourceRequest) -> bool:
        """Return whether the replica fits beside what is on the node, whatever its own `placement` says."""
        return not self.why_rejected(replica, Placement(), resources, is_prepared=False)

    def has_service(self, service: ServiceKey, number: int | None = None) -> bool:
        """Return whether the node has a replica of the service; `number`: this one."""
        usage = self.services.get(service)
        return usage is not None and any(number in (None, other.replica) for other in usage.replicas)

    def _anti_affinity_conflict(self, replica: ReplicaIdentity, placement: Placement) -> str:
        """Return which replica on the node the placement of either side keeps apart; empty: none."""
        own = (replica.deployment, replica.service)
        for deployment, service in sorted(set(self.exclusive_services) - {own}):
            return f"runs {deployment}/{service}, whose placement.mode is exclusive"
        most, mode = placement.replicas_per_node, placement.mode
        if most is None:
            return ""
        usage = self.services.get(own)
        replicas = usage.replicas if usage is not None else ()
        counted = (other for other in replicas if replica.is_alone or other.workload == replica.workload)
        others = {other.replica for other in counted} - {replica.replica}
        if len(others) >= most:
            if mode == "shared":
                return f"already runs {len(others)} of the {most} replicas that placement.max_per_node allows"
            return f"already runs replica {min(others)}, and placement.mode is {mode}: each replica needs its own node"
        if mode == "exclusive":
            for (deployment, service), other in sorted(self.services.items(), key=lambda entry: entry[0]):
                if (deployment, service) != own and other.replicas:
                    return f"runs {deployment}/{service}, and placement.mode is exclusive"
        return ""

    def _update_load(self) -> None:
        cpu = self.used_cpu_millicores / max(1, self.cpu_millicores)
        memory = self.used_memory_bytes / max(1, self.memory_bytes)
        self.load = cpu if cpu > memory else memory  # 0: empty, 1: full


def _usage_increase(usage: list[int], is_prepared: bool, amount: int) -> int:
    """Return how much more the service takes of the node when its running, or its prepared, replicas take `amount`
    more."""
    mine, others = usage[is_prepared], usage[not is_prepared]
    return max(mine + amount, others) - max(mine, others)


def _add_usage(usage: list[int], is_prepared: bool, amount: int) -> int:
    """Add `amount` to the sum of running or prepared replicas; return how much more the service takes of the node."""
    # A service rarely has both running and prepared replicas; skipping the call speeds up each placement
    increase = _usage_increase(usage, is_prepared, amount) if usage[not is_prepared] else amount
    usage[is_prepared] += amount
    return increase
