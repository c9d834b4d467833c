"""Routes for the data plane: its processes, counters, and recent requests with timings."""

from typing import Annotated, Any

from litestar import Request, get, post
from litestar.params import FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import may_read_queries
from zlayer.api.auth.callers import log_write
from zlayer.api.deps import MACHINE, OwnNode
from zlayer.api.problems import problems
from zlayer.base.series_file import HOUR_S, MINUTE_S, WEEK_S
from zlayer.model.edge.proxy import ProxyRequest, ProxyStatus, ProxyTop, ProxyUpgradeRequest, TrafficSeries
from zlayer.node.dataplane import WorkerLimits, proxy_requests, proxy_status, proxy_top


@get(
    "/api/v1/proxy/top",
    tags=["Proxy"],
    responses=problems(503),
    sync_to_thread=True,
    opt={"role": "reader", MACHINE: True},
)
def get_top(own_node: OwnNode) -> ProxyTop:
    """Read the counters of all endpoints and backends. Compare two responses to get rates."""
    return proxy_top(own_node.proxy, own_node.clock)


@get(
    "/api/v1/proxy/history",
    tags=["Proxy"],
    responses=problems(400),
    sync_to_thread=True,
    opt={"role": "reader", MACHINE: True},
)
def get_history(
    own_node: OwnNode,
    service: FromQuery[str] = "",
    since_s: Annotated[float, QueryParameter(gt=0, le=WEEK_S)] = HOUR_S,
) -> TrafficSeries:
    """Read traffic and memory of the last `since_s` seconds: of all services, or of `service` (DEPLOYMENT/SERVICE).

    Up to an hour, there is a value for each minute; up to a week, for each 5 minutes.
    """
    if own_node.traffic_history is not None:
        return own_node.traffic_history(service, since_s)
    history = own_node.proxy.history
    return history.read(service, since_s) if history is not None else TrafficSeries(at=0.0, every_s=MINUTE_S)


@get("/api/v1/proxy/status", tags=["Proxy"], responses=problems(503), opt={"role": "reader", MACHINE: True})
async def get_proxy_status(own_node: OwnNode) -> ProxyStatus:
    """Read the processes of the data plane and the routing that they use."""
    return await proxy_status(own_node.proxy)


@post(
    "/api/v1/proxy/upgrade",
    tags=["Proxy"],
    status_code=200,
    responses=problems(400, 413, 415, 503),
    opt={"role": "admin", MACHINE: True},
)
async def upgrade_proxy(
    data: JSONBody[ProxyUpgradeRequest], own_node: OwnNode, request: Request[Any, Any, Any]
) -> ProxyStatus:
    """Start a new proxy worker with the installed executable and these limits. No request is lost.

    The response comes when the new worker serves and the old one accepts no more connections. If the new one does not
    start, the old one continues and the status is 503. The limits apply until the control process restarts.
    """
    limits = WorkerLimits(data.threads or 0, data.max_connections or 0, data.max_memory_mib or 0)
    await own_node.proxy.upgrade(limits, why="asked for")
    log_write(request, "upgrade proxy", "", threads=limits.threads)
    return await proxy_status(own_node.proxy)


@get(
    "/api/v1/proxy/requests",
    tags=["Proxy"],
    responses=problems(400, 503),
    sync_to_thread=True,
    opt={"role": "reader", MACHINE: True},
)
def list_requests(
    own_node: OwnNode,
    request: Request[Any, Any, Any],
    trace: FromQuery[str] = "",
    endpoint: FromQuery[str] = "",
    host: FromQuery[str] = "",
    path: FromQuery[str] = "",
    slowest: FromQuery[bool] = False,
    limit: Annotated[int, QueryParameter(ge=1, le=1000)] = 20,
) -> list[ProxyRequest]:
    """List recent requests, the newest or the `slowest` first.

    `trace` is a trace id, span id or request id. `endpoint`, `host` and `path` select by prefix. Targets have
    their query only for the roles operator and admin.
    """
    return proxy_requests(
        own_node.proxy,
        own_node.clock,
        limit=limit,
        trace=trace,
        endpoint=endpoint,
        host=host,
        path=path,
        slowest=slowest,
        has_queries=may_read_queries(request),
    )


PROXY_ROUTES: tuple[Any, ...] = (get_top, get_history, get_proxy_status, upgrade_proxy, list_requests)
