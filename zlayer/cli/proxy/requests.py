"""`zlayer proxy slow` and `zlayer proxy trace`: show single requests from the proxy's flight recorder."""

import time
from collections.abc import Mapping

import click

from zlayer.cli.connection import connect, node_option, read_response
from zlayer.cli.output import json_option, printable
from zlayer.cli.proxy.replica_names import ReplicaNames
from zlayer.errors import NotFoundError
from zlayer.model.edge.proxy import ProxyRequest

PATH = "/api/v1/proxy/requests"
BAR_WIDTH = 40  # characters


@click.command()
@click.option("--endpoint", default="", help="Only requests to DEPLOYMENT[/SERVICE[/ENDPOINT]].")
@click.option("-n", "--limit", type=click.IntRange(1, 1000), default=10, show_default=True, help="How many.")
@json_option
@node_option
def slow(endpoint: str, limit: int, as_json: bool) -> None:
    """Show the slowest of the latest requests, step by step. The proxy keeps 4096 requests for each of its threads.

    \b
    Example:
      zlayer proxy slow --endpoint my-app/web -n 3
    """
    _show({"endpoint": endpoint, "slowest": "true", "limit": limit}, as_json)


@click.command()
@click.argument("id", required=False, default="")
@click.option(
    "--endpoint", default="", help="Only requests, TCP connections and UDP sessions of DEPLOYMENT[/SERVICE[/ENDPOINT]]."
)
@click.option("--host", default="", help="Only requests whose host starts with this.")
@click.option("--path", default="", help="Only requests whose target starts with this.")
@click.option("-n", "--limit", type=click.IntRange(1, 1000), default=10, show_default=True, help="How many.")
@json_option
@node_option
def trace(
    id: str,  # noqa: A002  (the argument's name)
    endpoint: str,
    host: str,
    path: str,
    limit: int,
    as_json: bool,
) -> None:
    """Find requests by ID (a trace, span or request id), or by endpoint, host and path; the latest first.

    \b
    Examples:
      zlayer proxy trace 4bf92f3577b34da6a3ce929d0e0e4736
      zlayer proxy trace --host shop.example.com --path /cart
      zlayer proxy trace --endpoint my-app/database
    """
    if not (id or endpoint or host or path):
        raise click.UsageError("name the request: give an ID, --endpoint, --host or --path")
    _show({"trace": id, "endpoint": endpoint, "host": host, "path": path, "limit": limit}, as_json)


def _show(query: dict[str, object], as_json: bool) -> None:
    client = connect()
    raw = client.raw("GET", PATH, query={name: value for name, value in query.items() if value != ""})
    if as_json:
        click.echo(raw.decode())
        return
    requests = read_response(raw, list[ProxyRequest])
    if not requests:
        raise NotFoundError(
            "the proxy has no such request",
            why="it keeps the latest 4096 requests of each of its threads",
            fix="search sooner after the request, or turn on `access_log` for its endpoint",
        )
    names = ReplicaNames(client).learn({request.backend for request in requests})
    click.echo("\n".join(render_request(request, names) for request in requests))


def render_request(request: ProxyRequest, names: Mapping[str, str]) -> str:
    """Return the lines about one request: a summary, its endpoint, backend and client, and a bar for each step.

    `names`: replicas' names by allocation ID."""
    time_text = time.strftime("%H:%M:%S", time.localtime(request.at)) + f".{int(request.at * 1000) % 1000:03d}"
    status = str(request.status) if request.status else "none"
    summary = f"{request.method} {request.host}{request.target}{'…' if request.is_cut else ''}  {status}"
    if request.protocol in ("tcp", "udp"):
        summary = f"{request.protocol.upper()}  {request.bytes_in} bytes in, {request.bytes_out} out"
    backend = names.get(request.backend, request.backend) or ("a removed replica" if request.attempts else "no backend")
    lines = [
        f"{time_text}  {summary}  {request.duration_us / 1000:.3f} ms  {request.reason}".rstrip(),
        f"  {request.endpoint or 'no endpoint'} -> {backend}, attempt {request.attempts}; "
        f"client {request.client}, {request.protocol}{'' if request.tls == 'none' else ', TLS ' + request.tls}"
        f"{'; trace ' + request.trace_id if request.trace_id else ''}",
    ]
    if request.head_us:
        lines.append(
            f"  {'head':<10} {request.head_us / 1000:>10.3f} ms  before the first step: "
            "the client took this long to send the request's head"
        )
    started_us, whole_us = 0, max(1, request.duration_us)
    for step in request.steps:
        took_us = max(0, step.at_us - started_us)
        indent = round(min(started_us, whole_us) * BAR_WIDTH / whole_us)
        bar = " " * indent + "#" * max(1 if took_us else 0, round(took_us * BAR_WIDTH / whole_us))
        lines.append(f"  {step.name:<10} {took_us / 1000:>10.3f} ms  {bar}".rstrip())
        started_us = max(started_us, step.at_us)
    return "\n".join(printable(line) for line in lines) + "\n"
