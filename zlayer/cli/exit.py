"""Runs the command line, and turns errors into messages on stderr and exit codes. Tracebacks only appear with --debug.

0 success · 1 failure · 2 wrong usage · 3 `plan` found changes · 124 time-out, as timeout(1) · 130 interrupted, as
bash(1)
"""

import errno
import os
import sys
from typing import Any, TextIO

import click

from zlayer.base.redact import without_controls
from zlayer.errors import TimedOutError, ZlayerError

FAILED = 1
USAGE = 2
CHANGES = 3
TIMED_OUT = 124
INTERRUPTED = 130


def run(command: click.Command) -> int:
    """Run the command line and return its exit code. The context's `obj` has its global options."""
    settings: dict[str, Any] = {"debug": False}
    try:
        result: Any = command.main(standalone_mode=False, obj=settings)
        sys.stdout.flush()  # now, because a closed pipe would cause a traceback when the interpreter exits
    except click.exceptions.Exit as exc:
        return exc.exit_code
    except click.UsageError as exc:
        exc.show()
        return USAGE
    except click.ClickException as exc:
        exc.show()
        return FAILED
    except (click.Abort, KeyboardInterrupt):
        return INTERRUPTED
    except BrokenPipeError:
        return _silence_output()
    except SystemExit as exc:  # click raises it when the output's pipe is closed
        return _silence_output() if exc.code == FAILED else _exit_code(exc.code)
    except ZlayerError as exc:
        if settings["debug"]:
            raise
        print_error(exc)
        return TIMED_OUT if isinstance(exc, TimedOutError) else FAILED
    except Exception as exc:
        if settings["debug"]:
            raise
        _flush_or_silence_stdout()
        if (plain := _explain(exc)) is not None:
            print_error(plain)
            return FAILED
        if isinstance(exc, ImportError):
            from zlayer.cli.client_only import explain_import_error

            if (missing := explain_import_error(exc)) is not None:
                print_error(missing)
                return FAILED
        click.echo(f"zlayer: internal error: {type(exc).__name__}: {exc}", err=True)
        click.echo("  try: repeat it with --debug before the command, and report the output", err=True)
        return FAILED
    return _exit_code(result)


def print_error(error: ZlayerError) -> None:
    """Print to stderr what failed, where, why, and what to do: one line each."""
    click.echo(f"zlayer: {without_controls(error.what)}", err=True)
    for name, text in (("where", error.where), ("why", error.why), ("try", error.fix)):
        if text:
            click.echo(f"  {name}: {without_controls(text)}", err=True)
    for line in error.epilogue:
        click.echo(without_controls(line), err=True)


def _explain(error: Exception) -> ZlayerError | None:
    """Return the error for a condition that any command can meet; None: it is not one of these."""
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        where = str(error.filename or "the output")
        return ZlayerError("the disk is full, so what was written is incomplete", where=where, fix="free space there")
    if isinstance(error, UnicodeEncodeError) and error.reason == "surrogates not allowed":
        return ZlayerError("an argument or a file name is not UTF-8 text", fix="convert it: iconv -f latin1 -t utf8")
    return None


def _exit_code(result: object) -> int:
    return result if isinstance(result, int) else 0


def _silence_output() -> int:
    """Discard further output when its reader has exited (`| head`), also what the interpreter flushes at exit."""
    _redirect_to_devnull(sys.stdout)
    _redirect_to_devnull(sys.stderr)
    return FAILED


def _flush_or_silence_stdout() -> None:
    """Discard output that a full disk does not take: otherwise the interpreter fails at exit with its own exit code."""
    try:
        sys.stdout.flush()
    except OSError:
        _redirect_to_devnull(sys.stdout)


def _redirect_to_devnull(stream: TextIO) -> None:
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, stream.fileno())
    os.close(devnull)
