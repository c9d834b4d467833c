"""Lets connections wait during the update of a service with `like_docker`, at ports that its file does not name. Pure.

The kernel leads these ports to a replica while one listens. Only otherwise does a connection reach the listeners that
are made here. They exist before the update, so that no connection is refused while a node applies its new orders.
"""

from collections.abc import Iterator, Sequence

from zlayer.control.dispatch.unready_core import SUCCESSOR_WAIT_S, is_running
from zlayer.control.replicas.readiness_core import is_about_to_listen
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Endpoint, Service
from zlayer.model.edge.routing import Backend, Listener, Route

_TCP = Endpoint(name="", protocol="tcp", port=0)  # for its defaults


def list_waiting_listeners(
    deployment: str, service: Service, address4: str, views: Sequence[AllocationView], *, awaits_successor: bool
) -> Iterator[Listener]:
    """Yield a listener for each seen port. There is none while connections should be refused, as after a crash."""
    if not service.has_seen_ports:
        return
    open_ = [view for view in views if is_running(view) and not is_about_to_listen(view)]
    is_waiting = awaits_successor and not open_
    seen = {
        port for view in (views if is_waiting else open_) for port in (*view.ports, *view.allocation.expected_ports)
    }
    statuses = sorted((view.status for view in open_ if view.status is not None), key=lambda status: status.id)
    for port in sorted(seen - {endpoint.port for endpoint in service.inner_endpoints if endpoint.protocol != "udp"}):
        route = Route(
            deployment=deployment,
            service=service.name,
            endpoint=f":{port}",  # no endpoint of a file has this name
            hosts=(),
            path="/",
            strip_prefix=False,
            lb=_TCP.lb,
            retries=_TCP.retries,
            timeouts=_TCP.timeouts,
            max_body_bytes=_TCP.limits.max_body_bytes,
            backends=tuple(
                Backend(allocation=one.id, address4=one.address4, address6="", port=port) for one in statuses
            ),
            holds=is_waiting,
            awaits_successor=is_waiting,
            hold_s=SUCCESSOR_WAIT_S if is_waiting else None,
        )
        yield Listener(address=address4, port=port, internal=True, kind="tcp", routes=(route,))
