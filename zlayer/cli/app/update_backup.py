"""`--no-backup`, and the output about the backup before an update."""

import contextlib
import threading
from collections.abc import Callable, Iterator, Mapping

import click

from zlayer.base.units import format_duration, format_size
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.errors import ZlayerError
from zlayer.model.storage.updates import BackupProgress

_IS_SKIPPED = "zlayer.no-backup"  # key in `Context.meta`
_POLL_S = 1.0
_REPEAT_S = 15.0  # between two lines about one backup


def _store_choice(ctx: click.Context, _: click.Parameter, is_skipped: bool) -> None:
    ctx.meta[_IS_SKIPPED] = is_skipped


NO_BACKUP = click.option(
    "--no-backup",
    is_flag=True,
    expose_value=False,
    callback=_store_choice,
    help="Make no backup for `update: {backup: true}`. --yes does not imply it.",
)


def is_backup_skipped() -> bool:
    """Return whether the user of this command has typed the option; a Python program has not."""
    ctx = click.get_current_context(silent=True)
    return ctx is not None and bool(ctx.meta.get(_IS_SKIPPED))


@contextlib.contextmanager
def show_backups(client: ApiClient, deployment: str, say: Callable[[str], None]) -> Iterator[None]:
    """Print the progress of the backups for which the block's request waits."""
    is_over, has_begun = threading.Event(), threading.Event()
    # A daemon, so that Ctrl-C does not wait for its request
    arguments = (client, deployment, say, is_over, has_begun)
    threading.Thread(target=_watch, args=arguments, name="progress of backups", daemon=True).start()
    try:
        yield
    except KeyboardInterrupt:
        if has_begun.is_set():
            say(f"\nthe backup and the update continue anyway: zlayer status {deployment}")
        raise
    finally:
        is_over.set()


def describe_backups(ids: Mapping[str, str]) -> str:
    """Return the line about the backups that were made. `ids`: by service."""
    backups = ", ".join(f"{service} as {backup}" for service, backup in ids.items())
    return f"backed up {backups}; kept for at least 7 days"


def _watch(
    client: ApiClient, deployment: str, say: Callable[[str], None], is_over: threading.Event, has_begun: threading.Event
) -> None:
    shown: BackupProgress | None = None
    while not is_over.wait(_POLL_S):
        try:
            running = client.get(deployment_path(deployment, "/update-backup"), list[BackupProgress])
        except ZlayerError:  # the deployment is new, or the waiting request gets the same error
            return
        for progress in running:
            is_new = shown is None or shown.service != progress.service
            if not is_over.is_set() and (is_new or (shown and progress.running_s >= shown.running_s + _REPEAT_S)):
                has_begun.set()
                say(_describe_progress(progress))
                shown = progress


def _describe_progress(progress: BackupProgress) -> str:
    line = f"backing up {progress.service} ({progress.number} of {progress.count}), for {progress.running_s:.0f} s"
    if not progress.last_took_s:
        return line
    took = format_duration(max(1, round(progress.last_took_s)))
    return f"{line}; its last backup read {format_size(progress.last_read_bytes)} in {took}"
