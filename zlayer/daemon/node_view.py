"""Collects a node's status from its parts, for `zlayer status` and the API."""

from collections.abc import Mapping

from zlayer.base.disk_space import describe_full_disk
from zlayer.daemon.node import Node
from zlayer.model.api import NodeView
from zlayer.model.platform import this_platform


def view_of(node: Node, *, first: Mapping[str, str], certificates: str) -> NodeView:
    """`first`: additional checks, listed first; the node is ready only if they are ok, too. `certificates`: why some
    certificates are not served; empty: all are."""
    agent = node.agent
    applied = agent.applied
    checks = {**first, "agent": "ok" if applied is not None else "no orders were applied yet"}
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
    if node.reloading.problem:
        checks["settings"] = node.reloading.problem
    if disk := describe_full_disk(node.paths.data):
        checks["disk"] = disk
    if firewalls := node.network.firewall_problem:
        checks["firewalls"] = firewalls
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
