"""Asks the user before a change that cannot be undone."""

import os
import sys

import click


def confirm(question: str, *, yes: bool) -> None:
    """Return when the user agrees, or has given `--yes`; else end the command with exit code 1.

    Raises click.UsageError without a terminal.
    """
    if yes:
        return
    if not sys.stdin.isatty():
        raise click.UsageError(f"{question} There is no terminal to ask: add --yes, or set ZLAYER_AUTO_CONFIRM=1.")
    if not click.confirm(question, err=True):
        click.echo("nothing was changed", err=True)
        raise click.exceptions.Exit(1)


def is_script() -> bool:
    """Return whether no person reads and answers questions."""
    is_terminal = sys.stdin is not None and sys.stdin.isatty() and sys.stdout.isatty()
    return not is_terminal or bool(os.environ.get("ZLAYER_AUTO_CONFIRM"))


def is_ci() -> bool:
    """Return whether this is a job of a CI system. Some of them give it a terminal, and publish its output."""
    return os.environ.get("CI", "").lower() not in ("", "0", "false")
