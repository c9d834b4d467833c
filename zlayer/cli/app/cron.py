"""`zlayer cron`: lists scheduled jobs, and enables, disables or starts them."""

from urllib.parse import quote

import click

from zlayer.cli.app.job import print_data_wait
from zlayer.cli.connection import connect
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import (
    Rows,
    format_age,
    format_time_left,
    format_utc,
    names_of,
    output_option,
    print_response,
    slashed_name,
)
from zlayer.cli.parameters import SERVICE
from zlayer.client.target import Target
from zlayer.model.job_api import CronDetails, RunDetails

PATH = "/api/v1/cron"


@click.group(cls=AliasGroup)
def cron() -> None:
    """Crons: runs on a schedule. Their runs and output are those of jobs: see `zlayer job`.

    \b
    Examples:
      zlayer cron ls
      zlayer cron disable my-app/cleanup
      zlayer job logs my-app/cleanup
    """


@cron.command("ls")
@output_option
def list_crons(output: str) -> None:
    """List crons with their next run.

    \b
    Example:
      zlayer cron ls
    """
    print_response(connect().raw("GET", PATH), output, list[CronDetails], cron_table, names_of)


@cron.command()
@click.argument("service", type=SERVICE)
def enable(service: Target) -> None:
    """Let the schedule start runs again. Runs that were missed meanwhile are not started.

    \b
    Example:
      zlayer cron enable my-app/cleanup
    """
    cron = connect().send("PUT", _path(service, "/enable"), {}, CronDetails)
    click.echo(f"{slashed_name(cron.name)}: {cron.problem or f'next run {format_utc(cron.next_run)}'}")


@cron.command()
@click.argument("service", type=SERVICE)
def disable(service: Target) -> None:
    """Let the schedule start no runs until `zlayer cron enable`, also after a deploy. A current run continues.

    \b
    Example:
      zlayer cron disable my-app/cleanup
    """
    click.echo(f"{connect().send('PUT', _path(service, '/disable'), {}, CronDetails).name}: disabled")


@cron.command()
@click.argument("service", type=SERVICE)
def trigger(service: Target) -> None:
    """Start a run now, independent of the schedule, and print its name. `zlayer job run --wait` also waits for its end.

    \b
    Example:
      zlayer cron trigger my-app/cleanup
    """
    run = connect().send("POST", _path(service, "/trigger"), {}, RunDetails)
    click.echo(run.id)
    print_data_wait(run)


def cron_table(data: list[CronDetails]) -> Rows:
    """Return a table with one row per cron."""
    return ("CRON", "SCHEDULE", "TIME ZONE", "NEXT RUN", "IN", "LAST RUN", "STATE"), [
        (
            slashed_name(cron.name),
            cron.schedule,
            cron.timezone,
            format_utc(cron.next_run) if cron.enabled else "disabled",
            format_time_left(cron.next_run),
            format_age(cron.last_run),
            cron.problem or cron.last_status or "-",
        )
        for cron in data
    ]


def _path(service: Target, rest: str) -> str:
    return f"{PATH}/{quote(f'{service.deployment}.{service.service}', safe='')}{rest}"
