"""Prints the output of a run on the server, and passes its questions to the user."""

import contextlib
import sys
import time
from urllib.parse import quote

import click

from zlayer.base.redact import without_controls
from zlayer.cli.output import printable
from zlayer.client.api_client import ApiClient, ApiError, is_restarting
from zlayer.errors import ConflictError, UnreachableError, ZlayerError
from zlayer.model.repos.api import AnswerRequest, RunOutput, RunView
from zlayer.model.repos.records import Question

PATH = "/api/v1/repos"
POLL_S = 0.25
OUTAGE_S = 120.0  # in which a server restarts, or another one becomes the leader


def repo_path(name: str, rest: str = "") -> str:
    """Return the path of a repository in the API."""
    return f"{PATH}/{quote(name, safe='')}{rest}"


def follow_own_run(client: ApiClient, repo: str, number: int) -> int:
    """Return the exit code of the caller's run. Ctrl-C cancels it. Raises ZlayerError."""
    try:
        run = follow_run(client, repo, number, is_own=True)
    except (KeyboardInterrupt, click.Abort):
        with contextlib.suppress(ZlayerError):
            client.raw("POST", repo_path(repo, f"/runs/{number}/cancel"))
        click.echo("\ncancelled; a revision that the run has submitted stays", err=True)
        raise
    return run.exit_code or 0


def follow_run(client: ApiClient, repo: str, number: int, *, is_own: bool = False) -> RunView:
    """Print the output until the run has ended, and return the run. Raises ZlayerError."""
    offset, has_answered, last_text = 0, False, ""
    while True:
        output = _read_output(client, repo, offset)
        run, text, offset = output.run, output.text, output.next_offset
        if run.number != number:
            raise ConflictError("a later run has replaced this one's output", fix=f"zlayer repo logs {repo}")
        if has_answered and text:  # the log repeats the question, which the terminal has shown
            text, has_answered = text.partition("\n")[2], False
        print_output(text, output.skipped, err=is_own)
        last_text = text or last_text
        if run.ended_at is not None:
            if run.trouble is not None and run.trouble.what not in last_text:
                click.echo(f"zlayer: {printable(run.trouble.what)}", err=True)
            return run
        if is_own and run.question is not None:
            answer = AnswerRequest(question=run.question.number, text=_ask(run.question))
            client.raw("POST", repo_path(repo, f"/runs/{number}/answer"), body=answer)
            has_answered = True
        time.sleep(POLL_S)


def print_output(text: str, skipped: int, *, err: bool) -> None:
    """Print a part of a run's log."""
    if skipped:
        click.echo(f"… {skipped} characters are no longer stored", err=True)
    for line in text.split("\n")[:-1]:
        click.echo(without_controls(line), err=err and not _is_address(line))


def _is_address(line: str) -> bool:
    """As with `ship`, scripts read the URLs from standard output."""
    return line.startswith(("http://", "https://")) and " " not in line


def _read_output(client: ApiClient, repo: str, offset: int) -> RunOutput:
    deadline = time.monotonic() + OUTAGE_S
    while True:
        try:
            return client.get(repo_path(repo, "/output"), RunOutput, offset=offset)
        except (ApiError, UnreachableError) as exc:
            if not is_restarting(exc) or time.monotonic() > deadline:
                raise
        time.sleep(1.0)


def _ask(question: Question) -> str:
    click.echo(f"{printable(question.text)} ", nl=False, err=True)
    if not (line := sys.stdin.readline()):
        raise click.Abort
    return line.strip()
