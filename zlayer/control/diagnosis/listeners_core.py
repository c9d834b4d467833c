"""Finds the endpoints that a node does not serve, although their replicas may be ready. Pure."""

from collections.abc import Sequence

from zlayer.config import Config
from zlayer.control.diagnosis.observed_core import Survey
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import make_condition
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.node import NodeStats
from zlayer.model.records import VirtualAddress


def find_unserved(survey: Survey, name: str) -> Condition | None:
    """Return why some node does not serve one of the service's endpoints; None: all are served."""
    observed, spec = survey.observed, survey.observed.record.spec
    troubled = observed.stats if observed.troubled is None else observed.troubled
    if not troubled:
        return None
    kind, text = "endpoint-refused", _find_left_out(spec.name, name, troubled)
    if not text:
        kind = "port-in-use"
        text = find_unbound(spec.services[name], observed.addresses.get(name), observed.stats, survey.config)[0]
    place = observed.place(name)
    return make_condition(kind, place, f"{place.service} is not served: {text}", text) if text else None


def _find_left_out(deployment: str, service: str, stats: Sequence[NodeStats]) -> str:
    """Return why a node's proxy does not serve one of the endpoints; empty: all are served."""
    for node in stats:
        for endpoint in node.left_out:
            if (endpoint.deployment, endpoint.service) == (deployment, service):
                return (
                    f"endpoint {endpoint.endpoint} is not served: the proxy of {node.shown} refuses it ({endpoint.why})"
                )
    return ""


def find_unbound(
    service: Service, virtual_address: VirtualAddress | None, stats: Sequence[NodeStats], config: Config
) -> tuple[str, str]:
    """Return why a node cannot listen for one of the endpoints, and on which ADDRESS:PORT; empty: all nodes can."""
    public = {
        endpoint.listen or (config.https_port if endpoint.protocol == "https" else config.http_port)
        for endpoint in service.endpoints
        if endpoint.is_public and not endpoint.listen_address
    }
    named = {
        (endpoint.listen_address, endpoint.listen)
        for endpoint in service.endpoints
        if endpoint.is_public and endpoint.listen_address
    }
    internal = {endpoint.port for endpoint in service.endpoints}
    addresses = {virtual_address.address4, virtual_address.address6} if virtual_address is not None else set()
    everyone = {config.public_address4, config.public_address6}
    for node in stats:
        for address, port, why in node.unbound:
            is_on_no_node = (address, port) in named and all(
                any((address, port) == unbound[:2] for unbound in other.unbound) for other in stats
            )  # an address belongs to one node: it is enough that this node listens there
            if is_on_no_node or (address in addresses and port in internal) or (address in everyone and port in public):
                text = f"{node.shown} cannot listen on {address} port {port}: {why} (see: ss -ltnp sport = :{port})"
                return text, f"{address}:{port}"
    return "", ""
