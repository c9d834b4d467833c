"""What `zlayer restore` takes of other services' backups, and what it prints about data that it leaves behind."""

import http

import click

from zlayer.cli.output import format_local_time, printable
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.storage.data import DataRestored
from zlayer.model.storage.recovery_plans import RestoreChoice


def read_choice(client: ApiClient, restore_path: str) -> RestoreChoice:
    """Return the server's choice by volume. A server before 0.6.0 has none."""
    try:
        return client.get(f"{restore_path}/choice", RestoreChoice)
    except ApiError as exc:
        if exc.status != http.HTTPStatus.NOT_FOUND:
            raise
        return RestoreChoice()


def print_newer(choice: RestoreChoice, restored_at: float) -> None:
    """Warn of each volume that has a newer source than data of the time `restored_at`, in Unix seconds."""
    for source in (one for one in choice.sources if one.at > restored_at):
        text = f"{source.name} has newer data, of {format_local_time(source.at)}, in {source.origin}"
        click.echo(f"warning: {printable(text)}\n  to restore it: {printable(source.command)}", err=True)


def print_emptied(restored: DataRestored) -> None:
    """Name the data that the restore has not brought back: an earlier generation, and tables that no moment has."""
    name = f"{restored.backup.deployment}/{restored.service}"
    if restored.earlier_commands or restored.earlier_data:  # a server before 0.6.0 sends only the second
        commands = ", and then: ".join(restored.earlier_commands)
        click.echo(
            f"this data of {name} began on an empty volume\n"
            f"  to get the data from before that: {commands or f'zlayer restore {name} --at {restored.earlier_data}'}",
            err=True,
        )
    if restored.emptied_tables:
        click.echo(
            f"warning: unlogged tables are empty: {printable(', '.join(restored.emptied_tables))}\n"
            f"  a dump has their rows: zlayer restore {name} --table NAME",
            err=True,
        )


def print_later_jobs(restored: DataRestored) -> None:
    """Warn if the application may expect newer files than the restored data has."""
    for job in sorted({*restored.later_jobs} - {*restored.later_releases}):
        text = f"{job} has run since this backup, so its files may be older than the app"
        click.echo(f"warning: {text}\n  write them again: zlayer job run {job} --wait", err=True)


def print_later_releases(restored: DataRestored) -> None:
    """Warn if the application may expect a newer schema or newer files than the restored data has."""
    print_later_jobs(restored)
    for job in restored.later_releases:
        click.echo(
            f"warning: {job} has run since this backup, so the data may lack a migration\n"
            f"  migrate it again: zlayer job run {job}\n"
            f"  or go back to an earlier version of the app: zlayer rollout undo {restored.deployment}",
            err=True,
        )
