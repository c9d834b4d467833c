"""`zlayer cache purge` and `status`: the responses that the proxies have stored."""

import click
import msgspec

from zlayer.base.units import format_size
from zlayer.cli.connection import connect
from zlayer.cli.output import format_table, json_option
from zlayer.cli.parameters import DEPLOYMENT_OR_SERVICE, SERVICE
from zlayer.client.api_client import deployment_path, service_path
from zlayer.client.target import Target
from zlayer.errors import InvalidError, UnreachableError
from zlayer.model.api import DeploymentDetails, ServiceDetails
from zlayer.model.edge.cache import MISSES, CacheView, PurgeRequest, PurgeView

_SHOWN_REASONS = 3


@click.group()
def cache() -> None:
    """Inspect and purge the responses that the proxies store for endpoints with `cache`.

    \b
    Examples:
      zlayer cache status my-app
      zlayer cache purge my-app/web --tag product-7
    """


@cache.command()
@click.argument("service", type=SERVICE)
@click.option("--tag", "tags", metavar="TAG", multiple=True, help="Responses with this tag. Repeatable.")
@click.option("--path", "paths", metavar="PATH", multiple=True, help="With /* also all paths below it. Repeatable.")
def purge(service: Target, tags: tuple[str, ...], paths: tuple[str, ...]) -> None:
    """Remove stored responses of SERVICE on all nodes; without an option, all of them.

    Tags are those of the response headers Cache-Groups, Surrogate-Key and xkey, and of those whose names end with
    Cache-Tag or Cache-Tags. Returns when every node has
    applied the purge.

    \b
    Examples:
      zlayer cache purge my-app/web
      zlayer cache purge my-app/web --tag product-7 --path '/blog/*'

    The case of tags does not matter, and `--tag a,b` purges both. The command needs the role deployer.
    """
    path = service_path(service.deployment, service.service, "/cache/purge")
    view = connect().send("POST", path, PurgeRequest(tags=tags, paths=paths), PurgeView)
    count = len(view.purged) + len(view.pending)
    summary = f"purged on {len(view.purged)} of {count} node{'' if count == 1 else 's'}"
    if view.pending:
        raise UnreachableError(
            summary,
            where=", ".join(view.pending),
            why="these nodes have not confirmed the purge; they apply it as soon as they reach a server",
            fix="zlayer node ls",
        )
    click.echo(summary)


@cache.command()
@click.argument("target", type=DEPLOYMENT_OR_SERVICE)
@json_option
def status(target: Target, as_json: bool) -> None:
    """Show the share of hits for each endpoint, and the most frequent reasons for not storing a response.

    The figures are those of all nodes, each since its proxy started. `zlayer why URL` explains one page.

    \b
    Example:
      zlayer cache status my-app

    \b
    Results of requests:
    hit          a stored response answered
    stale        an expired one answered while it was refreshed
    outage       an expired one answered because the app did not
    stored       the app's response was stored
    revalidated  the app confirmed an expired one with status 304
    too-large    not stored: the body is too long, or memory is short
    revision     not stored: a canary or a draining replica answered
    failed       no complete response arrived

    The other results name the rule in docs/cache.md by which a response was not stored: no-lifetime, set-cookie,
    private, credentials, vary, status, method and bypass.
    """
    views = _read_views(target)
    if as_json:
        click.echo(msgspec.json.format(msgspec.json.encode(views)))
        return
    rows = [
        (name, _format_share(view), str(view.requests), format_size(view.stored_bytes), _format_reasons(view))
        for name, view in views.items()
    ]
    click.echo(format_table(("ENDPOINT", "HITS", "REQUESTS", "STORED", "NOT STORED"), rows), nl=False)


def _read_views(target: Target) -> dict[str, CacheView]:
    """Return the endpoints that have a cache, by DEPLOYMENT/SERVICE/ENDPOINT. Raises InvalidError without one."""
    client = connect()
    names: tuple[str, ...] = (target.service,)
    if not target.service:
        names = client.get(deployment_path(target.deployment), DeploymentDetails).services
    services = [client.get(service_path(target.deployment, name), ServiceDetails) for name in names]
    views = {
        f"{service.deployment}/{service.name}/{endpoint.name}": endpoint.cache
        for service in services
        for endpoint in service.endpoints
        if endpoint.cache is not None
    }
    if not views:
        raise InvalidError(f"{target} has no endpoint with a cache", fix="write `cache: true` at a public endpoint")
    return views


def _format_share(view: CacheView) -> str:
    return f"{100 * view.hits // view.requests} %" if view.requests else "-"


def _format_reasons(view: CacheView) -> str:
    reasons = [f"{count} {name}" for name, count in view.results.items() if name in MISSES and name != "method"]
    return ", ".join(reasons[:_SHOWN_REASONS]) or "-"
