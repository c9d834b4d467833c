"""Tables for records of the API that several commands print."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from zlayer.base.units import format_size
from zlayer.cli.output import Rows, format_age, format_time_left, format_utc, slashed_name

if TYPE_CHECKING:  # importing records is slow, and the commands that print them import them anyway
    from zlayer.model.api import (
        CertificateView,
        DeploymentSummary,
        NodeView,
        ReplicaView,
        ServiceSummary,
    )
    from zlayer.model.cluster_api import NodeSummary
    from zlayer.model.decision import Decision


def deployment_table(data: "Sequence[DeploymentSummary]") -> Rows:
    """Return a table with one row per deployment."""
    return ("NAME", "STATUS", "SERVICES", "REVISION", "AGE"), [
        (d.name, d.status, str(d.service_count), str(d.revision), format_age(d.created_at)) for d in data
    ]


def service_table(data: "Sequence[ServiceSummary]") -> Rows:
    """Return a table with one row per service."""
    return ("NAME", "STATUS", "READY", "REVISION", "LABELS", "MESSAGE"), [
        (
            s.name,
            s.status,
            f"{s.replicas}/{s.desired_replicas}",
            str(s.revision),
            _labels(s.labels),
            s.message,
        )
        for s in data
    ]


def replica_table(data: "Sequence[ReplicaView]", *, with_node: bool = False) -> Rows:
    """Return a table with one row per replica. `with_node`: add the node's name."""
    headings = ("REPLICA", "REV", "STATE", "RESTARTS", "ADDRESS", "CPU", "MEMORY", "UP", "MESSAGE")
    rows = [
        (
            slashed_name(r.name),
            str(r.revision),
            _replica_state(r),
            str(r.restarts),
            r.address4 or "-",
            "-" if r.cpu_millicores is None else f"{r.cpu_millicores}m",
            _memory(r),
            format_age(r.started_at),
            r.message or _previous_exit(r),
        )
        for r in data
    ]
    if not with_node:
        return headings, rows
    return (headings[0], "NODE", *headings[1:]), [
        (row[0], r.node or "-", *row[1:]) for r, row in zip(data, rows, strict=True)
    ]


def _replica_state(replica: "ReplicaView") -> str:
    """Return the replica's state in one word: ready, or why it is not."""
    if replica.is_ready:
        return "asleep" if replica.is_asleep else "ready"
    if replica.phase != "running":
        return "completed" if replica.is_completed else replica.phase
    if replica.is_frozen:
        return "frozen"
    return "draining" if replica.is_draining else replica.health


def _previous_exit(replica: "ReplicaView") -> str:
    """Return how the previous attempt exited; the message column shows it when the current attempt has no message."""
    if not replica.exit_reason:
        return ""
    hint = "; kept for zlayer cp --isolated" if replica.isolated else ""
    return f"before: {replica.exit_reason}, {format_age(replica.exited_at)} ago{hint}"


def _memory(replica: "ReplicaView") -> str:
    """Return the replica's memory use and limit."""
    used = format_size(replica.memory_bytes)
    return used if replica.memory_limit_bytes is None else f"{used}/{format_size(replica.memory_limit_bytes)}"


def node_table(data: "NodeView") -> Rows:
    """Return a table with one row per property."""
    rows = [
        ("node", data.node),
        ("version", data.version),
        ("uptime", format_age(data.started_at)),
        ("runtime", data.runtime),
        ("store", f"{data.store}, revision {data.store_revision}"),
        ("ready", "yes" if data.is_ready else "no"),
    ]
    if data.role == "worker":
        rows[4] = ("follows", ", ".join(data.servers))
    if data.labels:
        rows.append(("labels", ", ".join(f"{name}={value}" for name, value in data.labels.items())))
    if data.role != "worker" and data.backup_at is not None:  # None from an older server
        rows.append(("last backup", format_last_backup(data)))
    rows += [(f"check {name}", text) for name, text in data.checks.items()]
    rows += [(f"data plane {name}", text) for name, text in data.dataplane.items()]
    return ("PROPERTY", "VALUE"), rows


def format_last_backup(node: "NodeView") -> str:
    """Return the age and place of the last backup, and whether its key is missing."""
    if not node.backup_at:
        return "none yet"
    where = f" ago, verified, in {node.backup_place}" if node.backup_place else ""
    missing_key = "" if node.is_backup_key_known else "; nobody has its key: zlayer backup key"
    return f"{format_age(node.backup_at)}{where}{missing_key}"


def nodes_table(data: "Sequence[NodeSummary]") -> Rows:
    """Return a table with one row per node."""
    return ("NAME", "STATE", "ROLE", "REPLICAS", "CPU", "MEMORY", "DISK", "VERSION", "LABELS", "MESSAGE"), [
        (
            node.name,
            _node_state(node),
            "leader" if node.is_leader else node.role,
            str(node.replicas),
            *usage_cells(node),
            node.version,
            _labels(node.labels),
            node.message,
        )
        for node in data
    ]


def usage_cells(node: "NodeSummary") -> tuple[str, str, str]:
    """Return the node's cores, memory and disk space as `used/total`; `-` is unknown."""
    usage = node.usage
    cores, memory, disk = "-", "-", "-"
    if usage is not None:
        cores = "-" if usage.cpu_millicores is None else f"{usage.cpu_millicores / 1000:.1f}"
        memory = format_size(usage.memory_bytes)
        disk = f"{format_size(usage.disk_bytes)}/{format_size(usage.disk_total_bytes)}"
    return f"{cores}/{node.cpu_millicores // 1000 or '-'}", f"{memory}/{format_size(node.memory_bytes or None)}", disk


def _node_state(node: "NodeSummary") -> str:
    """Return the node's state, whether it is drained or cordoned, and the service that it is reserved for."""
    scheduling = "drained" if node.is_drained else "cordoned" if node.is_cordoned else ""
    reserved_for = f"for {node.service}" if node.service else ""
    return ", ".join(part for part in (node.state, scheduling, reserved_for) if part)


def certificate_table(data: "Sequence[CertificateView]") -> Rows:
    """Return a table with one row per certificate."""
    return ("NAME", "STATE", "SOURCE", "EXPIRES", "ENDPOINTS", "MESSAGE"), [
        (
            certificate.name,
            certificate.state,
            certificate.source or "-",
            format_time_left(certificate.not_after),
            ", ".join(certificate.endpoints) or "-",
            certificate.message,
        )
        for certificate in data
    ]


def event_table(data: "Sequence[Decision]") -> Rows:
    """Return a table with one row per event."""
    return ("TIME", "LEVEL", "EVENT", "OBJECT", "MESSAGE"), [
        (format_utc(e.at), e.level, e.kind, slashed_name(event_object(e)), _event_message(e)) for e in data
    ]


def _event_message(event: "Decision") -> str:
    if event.first_at is None:
        return event.message
    return f"{event.message} ({event.count} times since {format_utc(event.first_at)})".lstrip()


def event_object(entry: "Decision") -> str:
    """Return the name of the deployment, service or replica that an event is about."""
    parts = (entry.deployment, entry.service, str(entry.replica or ""))
    return ".".join(part for part in parts if part)


def _labels(labels: Mapping[str, str]) -> str:
    return ",".join(f"{name}={value}" for name, value in sorted(labels.items())) or "-"
