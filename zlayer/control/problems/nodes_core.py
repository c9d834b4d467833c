"""Finds problems of nodes: silence, failed checks, full disks and full volumes. Pure."""

from collections.abc import Iterator, Mapping

from zlayer.base.units import format_size
from zlayer.control.nodes.cluster_nodes_core import WRONG_CLOCK_S, describe_unreached
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Good, Problem, Undecided
from zlayer.model.api import ServiceDetails
from zlayer.model.databases.recognition import find_place
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.diagnosis.problem_kinds import BROKEN
from zlayer.model.fencing_core import has_streaming_standby
from zlayer.model.machine import OTHER_FILES, MachineUsage
from zlayer.model.node import NodeCheck, NodeStats
from zlayer.model.problems import DOWNTIME, ERROR_CHECKS, REPLACED_COPY, VISITORS

DISK_FULL_PERCENT = 90
DISK_GOOD_PERCENT = 85  # a disk that was full has enough space below this
NO_INODES_PERCENT = 99  # deploys and new files fail
NEARLY_LARGEST = 0.25  # share of the largest user of a disk
_ANY_ADDRESS = ("0.0.0.0", "::")  # noqa: S104
# For the checks whose names are no part of a node
_CHECK_SUMMARIES = {
    "restored": "{node} has not applied the restored state yet",
    "arrival": "{node} does not reach the other nodes yet",
    "later backups": "there are later backups than the state that {node} was restored from",
    "own copy": "{node} has a problem with its copy of the cluster's state",
    REPLACED_COPY: "the cluster's state may lack changes that only {node} had",
    "servers' authority": "{node} has a problem with the servers' certificate authority",
    "store writes": "{node} cannot write to its store",
    VISITORS: "{node} answers /.zlayer/ready with 503, so load balancers avoid it",
}


def find_lost_nodes(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the nodes that do not report. That is an error while a service lacks one of their replicas."""
    users = _services_by_node(status) if status.outages else {}
    for node in status.nodes:
        outage = status.outages.get(node.id)
        if outage is None or outage.state == "behind":
            yield Good("node", node.name)
        elif not node.is_drained:  # a drained node may be switched off
            services = users.get(node.name, {})
            is_missed = any(service.replicas < service.desired_replicas for service in services.values())
            yield Problem(
                kind="node",
                subject=node.name,
                severity="error" if is_missed else "warning",
                summary=f"node {node.name} does not report",
                cause="it is down or cut off; its replicas are replaced on other nodes where possible",
                command=f"zlayer node describe {node.name}",
                since=outage.since,
                services=tuple(sorted(services)),
            )


def find_full_disks(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the nodes whose disk fails, or runs out of bytes or inodes."""
    users: Mapping[str, Mapping[str, ServiceDetails]] | None = None
    for node in status.nodes:
        yield Good("disk", node.name)
        stats = status.stats.get(node.id)
        if stats is not None and stats.failed_disk:
            users = _services_by_node(status) if users is None else users
            yield Problem(
                kind="disk",
                subject=node.name,
                severity="error",
                summary=f"the disk of {node.name} does not work",
                cause=stats.failed_disk,
                command=f"on {node.name}, read the kernel's log: dmesg; repair the disk, or switch the machine off",
                occurrence=BROKEN,
                services=tuple(sorted(users.get(node.name, ()))),
            )
            continue
        machine = stats.machine if stats is not None else None
        percent = max(machine.disk_percent, machine.inode_percent) if machine is not None else 0
        full_disk = stats.full_disk if stats is not None else ""
        if not full_disk and percent < DISK_FULL_PERCENT:
            if percent >= DISK_GOOD_PERCENT or machine is None:
                yield Undecided("disk", node.name)
            continue
        is_full = bool(full_disk) or (machine is not None and machine.inode_percent >= NO_INODES_PERCENT)
        users = _services_by_node(status) if users is None else users
        largest = _describe_users(machine) if machine is not None else ""
        yield Problem(
            kind="disk",
            subject=node.name,
            severity="error" if is_full else "warning",
            summary=_describe_disk(node.name, machine, is_full=bool(full_disk)),
            cause="; ".join(filter(None, (full_disk, largest and f"the largest users: {largest}"))),
            command=_advise_on_disk(node.name, machine, status),
            occurrence="full" if is_full else "",
            services=tuple(sorted(users.get(node.name, ()))) if is_full else (),
        )


def _describe_users(machine: MachineUsage) -> str:
    if machine.disk_files:
        return ", ".join(f"{name} {files:,} files" for name, files in _list_users(machine))
    return ", ".join(f"{name} {format_size(size)}" for name, size in machine.disk_users)


def _list_users(machine: MachineUsage) -> list[tuple[str, int]]:
    """Return the disk's largest users with their bytes, or with their files if inodes are scarcer."""
    if machine.disk_files:
        return [(name, files) for (name, _), files in zip(machine.disk_users, machine.disk_files, strict=False)]
    return list(machine.disk_users)


def _advise_on_disk(node: str, machine: MachineUsage | None, status: ClusterStatus) -> str:
    """zlayer removes unused images itself, so a service that uses nearly as much is the better place to begin."""
    users = _list_users(machine) if machine is not None else []
    large = [name for name, amount in users if amount >= users[0][1] * NEARLY_LARGEST]
    services = [name for name in large if "/" in name]
    if app := next((name for name in services if not _is_database(status, name)), ""):
        return f"delete files of {app}; `zlayer restart {app}` deletes those outside its volumes"
    if machine is not None and _lacks_inodes(machine) and (not large or large[0] == OTHER_FILES):
        return f"on {node}, find the folders with the most files: du --inodes -x / | sort -n | tail"
    if services and services[0] == large[0]:
        return f"enlarge the disk, or remove data with the client of {services[0]}: zlayer db shell {services[0]}"
    return f"zlayer images prune --node {node}"


def _is_database(status: ClusterStatus, name: str) -> bool:
    """Return whether deleting files of DEPLOYMENT/SERVICE would destroy a database, also a standby or a copy."""
    deployment, _, service = name.partition("/")
    observed = status.records.get(deployment)
    spec = observed.record.spec.services.get(service) if observed is not None else None
    return spec is not None and (
        has_streaming_standby(spec) or bool(spec.follows) or find_place(spec).engine is not None
    )


def _lacks_inodes(machine: MachineUsage) -> bool:
    """A write can fail before the next measurement, so both shares may still be low."""
    return machine.inode_percent > machine.disk_percent and machine.inode_percent >= DISK_GOOD_PERCENT


def _describe_disk(node: str, machine: MachineUsage | None, *, is_full: bool) -> str:
    if machine is not None and _lacks_inodes(machine):
        return f"the disk of {node} has used {machine.inode_percent} % of its inodes"
    return f"the disk of {node} is " + ("full" if is_full or machine is None else f"{machine.disk_percent} % full")


def find_full_volumes(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the services that cannot write to a volume with a size of its own."""
    for stats in status.stats.values():
        for deployment, service, text in stats.machine.full_volumes if stats.machine is not None else ():
            name = f"{deployment}/{service}"
            advice = "delete files in the volume, or raise its `size`"
            if _is_database(status, name):
                advice = "raise its `size`, or enlarge its disk"
            yield Problem(
                kind="volume",
                subject=name,
                severity="error",
                summary=f"a volume of {name} is full",
                cause=text,
                command=advice,
                deployment=deployment,
                services=(name,),
            )


def find_failed_checks(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield what each node has found wrong with itself, and what the servers have found wrong with it."""
    for node in status.nodes:
        stats = status.stats.get(node.id)
        for check in (*stats.checks, *_checks_by_servers(status, stats)) if stats is not None else ():
            if check.name == DOWNTIME:
                continue
            cause, reason = read_message(check.text)
            yield Problem(
                kind="check",
                subject=f"{node.name}/{check.name}",
                severity="error" if check.name in ERROR_CHECKS else "warning",
                summary=_CHECK_SUMMARIES.get(check.name, "{node} has a problem with its {check}").format(
                    node=node.name, check=check.name
                ),
                cause=cause,
                command=reason.fix,
                services=check.services,
            )


def find_downtime(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield that all servers were off: none of them could report it then."""
    servers = [status.stats[node.id] for node in status.nodes if node.role == "server" and node.id in status.stats]
    times = [(stats.shown, check.text) for stats in servers for check in stats.checks if check.name == DOWNTIME]
    if times and len(times) == len(servers):
        name, text = min(times)
        yield Problem(kind=DOWNTIME, subject=name, summary=f"{name} was down {text}", command="journalctl -b -1 -e")


def _checks_by_servers(status: ClusterStatus, stats: NodeStats) -> Iterator[NodeCheck]:
    outage = status.outages.get(stats.node)
    if outage is not None and outage.state == "behind":
        yield NodeCheck("routing updates", "its proxy does not apply new routing; try: zlayer events")
    if abs(stats.clock_behind_s) >= WRONG_CLOCK_S:
        text = f"it is {abs(stats.clock_behind_s):.0f} s {'behind' if stats.clock_behind_s > 0 else 'ahead'}"
        yield NodeCheck("clock", f"{text}; try: timedatectl set-ntp true, then restart zlayer there")
    if unbound := [text for listener in stats.unbound if (text := _describe_unbound(status, *listener))]:
        yield NodeCheck("listeners", f"{'; '.join(unbound)}; try: ss -ltnp")
    # A node that does not report has a problem of its own
    if unreached := sorted(status.stats[node].shown for node in stats.unreached if node in status.stats):
        yield NodeCheck("mesh", f"it {describe_unreached(unreached)}; try: zlayer node describe {stats.shown}")


def _describe_unbound(status: ClusterStatus, address: str, port: int, why: str) -> str:
    """Return why a listener is not open. Empty if a service reports that as its own error, or if the address belongs to
    another node, which listens there."""
    place = f"{address} port {port}"
    is_missed = any(service.unbound == f"{address}:{port}" for _, service in status.services())
    is_elsewhere = address not in _ANY_ADDRESS and any(
        all(other[:2] != (address, port) for other in stats.unbound) for stats in status.stats.values()
    )
    return "" if is_missed or is_elsewhere else f"{place}: {why}"


def _services_by_node(status: ClusterStatus) -> Mapping[str, Mapping[str, ServiceDetails]]:
    """Return the services that have a replica on a node, by the node's name and their own."""
    users: dict[str, dict[str, ServiceDetails]] = {}
    for name, service in status.services():
        for replica in service.instances:
            users.setdefault(replica.node, {})[name] = service
    return users
