"""Makes the DNS service answer at Docker's address in a container.

A route sends packets for that loopback address out of the container, where the node's firewall translates it. Rules
inside the container would track each of its connections a second time.
"""

import errno
import io
import socket
from pathlib import Path

from zlayer.model.network import DOCKER_DNS, Attachment
from zlayer.node.network.layout import GATEWAY4, INSIDE_LINK
from zlayer.node.network.linux import route_requests
from zlayer.node.network.linux.namespace import run_inside
from zlayer.node.network.linux.netlink_socket import RouteSocket


def route_docker_dns(attachment: Attachment, timeout_s: float) -> None:
    """Add the route to an attached container. Blocks. Raises NetworkError, OSError."""

    def allow_loopback_addresses() -> int:
        Path(f"/proc/sys/net/ipv4/conf/{INSIDE_LINK}/route_localnet").write_text("1")
        return socket.if_nametoindex(INSIDE_LINK)

    index = run_inside(attachment.netns, allow_loopback_addresses)
    with io.FileIO(attachment.netns) as namespace_file:
        inside = RouteSocket(timeout_s, namespace_file.fileno())
    try:
        # The local table comes first, and has a route for all loopback addresses
        route = route_requests.add_gateway_route(index, GATEWAY4, f"{DOCKER_DNS}/32", table=route_requests.TABLE_LOCAL)
        inside.apply([route], fine=(errno.EEXIST,))
    finally:
        inside.close()
