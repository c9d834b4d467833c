"""Collects a node's status from its parts, for `zlayer status` and the API."""

from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime

from zlayer.base.aio import failing_loops
from zlayer.base.disk_space import describe_full_disk
from zlayer.base.firewall_ports import describe_closed_ports
from zlayer.daemon.node import Node
from zlayer.model.api import NodeView
from zlayer.model.node import ARRIVING, NodeCheck
from zlayer.model.platform import this_platform
from zlayer.model.problems import DOWNTIME, VISITORS

UNSTORED_S = 30.0  # how long a server fails to store its own reports before that is a problem
LEAST_DOWNTIME_S = 120.0  # a planned reboot takes less
DOWNTIME_SHOWN_S = 900.0
# Servers find these themselves, in more detail: by the reports' other fields, or once for the whole cluster
_NOT_REPORTED = ("disk", "listeners", "backups", "notifications", "server", "arrival")


def view_of(node: Node, *, first: Mapping[str, str], certificates: str) -> NodeView:
    """`first`: additional checks, listed first; the node is ready only if they are ok, too. `certificates`: why some
    certificates are not served; empty: all are."""
    agent = node.agent
    applied = agent.applied
    checks = {**first, "agent": "ok" if applied is not None else "no orders were applied yet"}
    if node.mesh.is_arriving:
        checks["arrival"] = ARRIVING
    is_ready = all(check == "ok" for check in checks.values()) and not agent.routing_problem
    if agent.routing_problem:
        checks["routing"] = agent.routing_problem
    elif applied is not None and applied.left_out:
        left_out = (
            f"{endpoint.deployment}.{endpoint.service}.{endpoint.endpoint}: {endpoint.why}"
            for endpoint in applied.left_out
        )
        checks["routing"] = f"not served: {'; '.join(left_out)}"
    if applied is not None and applied.failed:
        checks["listeners"] = "; ".join(f"{address} port {port}: {why}" for address, port, why in applied.failed)
    if http3 := node.dataplane.http3_problem():
        checks["HTTP/3"] = http3
    if node.reloading.problem:
        checks["settings"] = node.reloading.problem
    if disk := agent.disk.problem or describe_full_disk(node.paths.data):
        checks["disk"] = disk
    if avoided := agent.why_avoided:
        checks[VISITORS] = f"{avoided}; try: zlayer node ls"
    if firewalls := node.network.firewall_problem:
        checks["firewalls"] = firewalls
    if closed := node.network.find_closed_ports(node.dataplane.public_ports):
        checks["public ports"] = describe_closed_ports(closed, node.network.firewall_saving)
    if node.record.role == "server" and (unstored := failing_loops(UNSTORED_S).get("stats reports")):
        checks["store writes"] = unstored
    elif loops := failing_loops(node.config.notices.degraded_after_s):
        checks["background tasks"] = "; ".join(f"{name} keeps failing: {why}" for name, why in sorted(loops.items()))
    if routes := node.network.route_problem:
        checks["addresses"] = routes
    if logs := node.log_export.problem:
        checks["log export"] = logs
    if certificates:
        checks["certificates"] = certificates
    configured = node.config.public_address4
    return NodeView(
        node=node.record.name,
        id=node.record.id,
        version=node.record.version,
        started_at=node.record.started_at,
        runtime=f"{node.config.runtime} ({node.config.oci_binary})",
        store="",
        store_revision=0,
        platform=str(this_platform()),
        is_ready=is_ready,
        checks=checks,
        dataplane=node.dataplane.describe(),
        containers=agent.containers,
        public_host=configured if configured not in ("", "0.0.0.0") else node.public_host.host(),  # noqa: S104
        has_acme=node.config.acme.agree_terms,
    )


def report_checks(node: Node, view: Callable[[], NodeView]) -> None:
    """Let the node's reports carry its failed checks, and the endpoints whose requests fail."""

    def read_checks() -> tuple[NodeCheck, ...]:
        failed = ((name, text) for name, text in view().checks.items() if text != "ok" and name not in _NOT_REPORTED)
        return (
            *(NodeCheck(name, text, _affected_services(node, name)) for name, text in failed),
            *_report_downtime(node),
        )

    node.agent.stats.read_checks = read_checks
    node.agent.stats.read_failing = node.results.failing
    node.agent.isolation.read_failing = node.results.list_failing_now
    node.agent.stats.read_failing_paths = lambda: node.history.failing_paths
    node.agent.stats.read_turned_away = lambda: node.history.turned_away
    node.agent.stats.read_hung = lambda: node.hung.found


def _report_downtime(node: Node) -> Iterator[NodeCheck]:
    """Yield for a while after the start that nothing was served before it, as after a power cut."""
    since, until = node.history.earlier_at, node.record.started_at
    is_long = since is not None and until - since > LEAST_DOWNTIME_S
    if since is not None and is_long and node.dataplane.was_down and node.clock.now() < until + DOWNTIME_SHOWN_S:
        start, end = (f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M}" for at in (since, until))
        yield NodeCheck(DOWNTIME, f"from {start} to {end} UTC")


def _affected_services(node: Node, check: str) -> tuple[str, ...]:
    if check != "public ports":
        return ()
    ports = node.dataplane.public_ports
    closed = (port for chain in node.network.find_closed_ports(ports) for port in chain.ports)
    return tuple(sorted({service for port in closed for service in ports[port]}))
