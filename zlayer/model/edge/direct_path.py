"""Decides which endpoints containers reach without the proxy. Pure.

The kernel connects a container to a `tcp` endpoint with one replica, which costs as much as a bridge. It never
balances, limits or holds: while a connection needs any of that, the same port leads to the proxy. The decision follows
from the file, not from the momentary number of replicas, so that the address which a server sees does not change.
"""

from zlayer.model.deployment import Endpoint, FixedScale, Service, Timeouts


def why_proxied(service: Service, endpoint: Endpoint) -> str:
    """Return the field of the file that needs the proxy; empty: containers connect directly."""
    if endpoint.protocol != "tcp":
        return "protocol"
    needs = {
        "scale": not isinstance(service.scale, FixedScale) or service.scale.replicas > 1,
        "network": not service.network.has_own,
        "update.canary": service.update.canary is not None,
        "limits": endpoint.limits.max_connections is not None or endpoint.limits.rate is not None,
        "proxy_protocol": endpoint.proxy_protocol not in ("none", "in"),
        "access_log": endpoint.access_log != "off",
        "timeouts.idle": endpoint.timeouts.has_idle_limit,
        "timeouts.connect": endpoint.timeouts.connect_s != Timeouts().connect_s,
    }
    return next((field for field, is_needed in needs.items() if is_needed), "")


def direct_ports(service: Service) -> tuple[int, ...]:
    """Return the sorted ports of the service's endpoints that containers reach directly."""
    return tuple(sorted({endpoint.port for endpoint in service.inner_endpoints if not why_proxied(service, endpoint)}))


def describe_path(service: Service, endpoint: Endpoint) -> str:
    """Return how containers reach a `tcp` endpoint, for users; empty for other protocols."""
    field = why_proxied(service, endpoint)
    return "" if endpoint.protocol != "tcp" else f"proxy ({field})" if field else "direct"
