"""`zlayer why OBJECT|URL`: explains a problem: the cause, how to fix it, and the facts behind it."""

import click

from zlayer.cli.app.way_back import list_lines
from zlayer.cli.connection import connect, read_response
from zlayer.cli.output import format_table, output_option, print_for_programs, printable, slashed_name
from zlayer.cli.parameters import DURATION
from zlayer.cli.status.why_history import render_history
from zlayer.cli.tables import event_table
from zlayer.client.api_client import deployment_path
from zlayer.client.target import parse_target
from zlayer.model.history import MONTH_S, HistoryView
from zlayer.model.why import WhyView


@click.command()
@click.argument("target", metavar="DEPLOYMENT[/SERVICE[/REPLICA]]|URL")
@click.option("--since", type=DURATION, help="Show the history from this long ago, e.g. 10h; at most 30d.")
@click.option("--until", type=DURATION, help="End the history this long ago; without --since, it covers an hour.")
@output_option
def why(target: str, since: float | None, until: float | None, output: str) -> None:
    """Explain why something does not run, is not served, was restarted, runs on its node, or started slowly.

    Shows the cause and how to fix it, then the state of each part from the deployment file to the endpoint, the latest
    events, and the last lines of output. Passwords are left out, so the page can be shown to others.

    With --since or --until, shows a range of time instead: the paths that failed or were slow, with which revision, and
    what used the CPU meanwhile.

    \b
    Examples:
      zlayer why my-app
      zlayer why my-app/web/2
      zlayer why https://www.example.com/shop
      zlayer why my-app/web --since 10h --until 8h
    """
    if since is not None or until is not None:
        _print_history(target, min(MONTH_S, (until or 0.0) + 3600) if since is None else since, until or 0.0, output)
        return
    raw = connect().raw("GET", "/api/v1/why", query={"target": target})
    if not print_for_programs(raw, output, lambda: [read_response(raw, WhyView).target]):
        _print_page(read_response(raw, WhyView))


def _print_history(text: str, since_s: float, until_s: float, output: str) -> None:
    if "://" in text or (target := parse_target(text)).replica:
        raise click.UsageError("--since and --until need DEPLOYMENT or DEPLOYMENT/SERVICE")
    if max(since_s, until_s) > MONTH_S:
        raise click.UsageError("the history covers 30 days: --since and --until can be 30d at most")
    if until_s >= since_s:
        raise click.UsageError("--since must be longer than --until: both are ages, as in --since 8h --until 7h")
    query = {"service": target.service, "since_s": since_s, "until_s": until_s}
    raw = connect().raw("GET", deployment_path(target.deployment, "/history"), query=query)
    if not print_for_programs(raw, output, lambda: [str(target)]):
        click.echo(render_history(str(target), read_response(raw, HistoryView)))


def _print_page(page: WhyView) -> None:
    click.echo(printable(page.cause))
    if page.fix:
        click.echo(printable(f"  try: {page.fix}"))
    if page.error_line and page.state != "ok":
        click.echo(printable(f"  last error of {slashed_name(page.log_of)}: {page.error_line}"))
    rows = [(fact.name, fact.state, fact.text) for fact in page.facts]
    if rows:
        click.echo("\n" + format_table(("FACT", "STATE", "DETAILS"), rows), nl=False)
    if page.decisions:
        click.echo("\n" + format_table(*event_table(page.decisions)), nl=False)
    if page.log:
        click.echo(
            f"\nlast lines of {slashed_name(page.log_of)}{' before the roll-back' if page.log_allocation else ''}"
        )
        for line in page.log:
            click.echo(printable(f"  {line}"))
    if page.way_back is not None:
        click.echo("\n".join(map(printable, ("", *list_lines(page.way_back)))), err=True)
