"""Reads a secret's value from the terminal, a pipe or a file. It is never an argument, which others could read."""

import secrets
import sys
from pathlib import Path

import click

from zlayer.cli.secrets.secret_value import Value, parse_value

PATH = "/api/v1/secrets"
RANDOM_BYTES = 32  # 43 characters
MAX_BYTES = 1 << 20  # maximum that is read; more than the node accepts


def read_value(name: str, path: Path | None, *, is_random: bool, is_raw: bool) -> Value:
    """Return a new random value, or read one from a file, standard input or the terminal. Raises UsageError."""
    if is_random:
        if path is not None:
            raise click.UsageError("--random and --from-file exclude each other")
        return Value(secrets.token_urlsafe(RANDOM_BYTES))
    if path is None and sys.stdin is not None and sys.stdin.isatty():  # None: standard input is closed
        return Value(click.prompt(f"Value of {name}", hide_input=True, confirmation_prompt=True, err=True))
    value = parse_value(read_bytes(path), is_raw=is_raw)
    if not (value.text or value.data):
        raise click.UsageError(f"{_source_name(path)} has no value")
    if value.warning:
        click.echo(f"note: {value.warning}", err=True)
    return value


def read_bytes(path: Path | None) -> bytes:
    """Return the content of a file; for None and `-`, of standard input. Raises UsageError."""
    if path is None or str(path) == "-":
        data = sys.stdin.buffer.read(MAX_BYTES + 1) if sys.stdin is not None else b""
    else:
        try:
            with path.open("rb") as file:
                data = file.read(MAX_BYTES + 1)
        except OSError as exc:
            raise click.UsageError(f"{path} cannot be read: {exc.strerror}") from exc
    if len(data) > MAX_BYTES:
        raise click.UsageError(f"{_source_name(path)} has more than {MAX_BYTES >> 20} MiB; nothing was stored")
    return data


def _source_name(path: Path | None) -> str:
    return "standard input" if path is None or str(path) == "-" else str(path)
