"""Fetches the recovery key from the node. Backups count as good once it has been shown."""

import click

from zlayer.cli.connection import read_response
from zlayer.client.api_client import ApiClient
from zlayer.model.storage.backups import BackupKey, BackupKeyRequest

PATH = "/api/v1/backups/key"


def print_key(client: ApiClient, *, is_new: bool = False) -> None:
    """Print the key to standard output, and the advice to standard error. `is_new`: replace the key first."""
    key = client.send("POST", PATH, BackupKeyRequest(is_new=is_new), BackupKey)
    click.echo("This key and a backup together reveal every secret. Write the key down, and keep it apart:", err=True)
    click.echo(key.word)
    if key.keeps_former:
        click.echo(
            "warning: the former key still opens the targets for 7 days after a restore of the state, and during a "
            "fork, because another server may need it. To lock somebody out now, change the target's own keys",
            err=True,
        )


def borrow_key(client: ApiClient) -> str:
    """Return the key for a command that does not print it."""
    return read_response(client.raw("POST", PATH, body=BackupKeyRequest(), query={"is_shown": False}), BackupKey).word
