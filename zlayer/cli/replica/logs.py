"""`zlayer logs DEPLOYMENT[/SERVICE]`: the output of one service's replicas, or of all services."""

import re
import sys
from collections.abc import Iterable, Iterator

import click
from click.core import ParameterSource

from zlayer.cli.colours import has_colours
from zlayer.cli.connection import connect
from zlayer.cli.parameters import DURATION, TextType, combine_target
from zlayer.client.logs import follow_logs, logs_path, without_timestamp
from zlayer.client.restarts import MAX_RESTART_S
from zlayer.errors import NotServedError
from zlayer.model.past_logs import MAX_SEARCH_CHARS, NOT_READ

RANGE_LINES = 10_000  # instead of the default of --lines, with --since, --until or --grep
_COLOURS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)  # ANSI colours without red, which means an error

# ECMA-48: SGR, any other control sequence, a control string, and single controls except tab and line feed
_CONTROL = re.compile(
    r"(?P<colour>\x1b\[[0-9;:]*m)|\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)?"
    r"|[\x00-\x08\x0b-\x1f\x7f-\x9f]"
)


@click.command()
@click.argument("service", type=TextType("DEPLOYMENT[/SERVICE[/REPLICA]]"))
@click.option("-d", "--deployment", help="The deployment, when SERVICE has only the service's name.")
@click.option("-i", "--instance", type=click.IntRange(1), help="The replica's number, when SERVICE does not have it.")
@click.option(
    "-n", "--lines", "--tail", type=click.IntRange(0), default=100, show_default=True, help="Lines from the end."
)
@click.option("-f", "--follow", is_flag=True, help="Continue with new lines, also after restarts.")
@click.option("--since", type=DURATION, default=None, help="Only lines younger than this, e.g. 5m.")
@click.option("--until", type=DURATION, default=None, help="Only lines older than this, e.g. 6h.")
@click.option("--grep", metavar="TEXT", help="Only lines that contain this text, in any letter case; not a pattern.")
@click.option("-p", "--previous", is_flag=True, help="Of the attempt before the current one.")
@click.option("-t", "--timestamps", is_flag=True, help="Put each line's time before it.")
def logs(
    service: str,
    deployment: str | None,
    instance: int | None,
    lines: int,
    follow: bool,
    since: float | None,
    until: float | None,
    grep: str | None,
    previous: bool,
    timestamps: bool,
) -> None:
    """Print the output of a service, or of all services of a deployment, merged by time. Where there are several
    replicas, each line begins with SERVICE.REPLICA.

    With --since or --until, it prints up to 10,000 lines, also of replicas that crashed or were replaced. --grep
    searches all these logs on the nodes, and those of jobs and crons.

    \b
    Examples:
      zlayer logs my-app -f
      zlayer logs my-app/web -f
      zlayer logs my-app/web/2 --previous
      zlayer logs my-app/web --since 5m --timestamps
      zlayer logs my-app/web --since 8h --until 7h
      zlayer logs my-app --grep PaymentError --since 24h
      zlayer logs web -d my-app -i 2
    """
    target = combine_target(service, deployment, instance)
    path, replica = logs_path(target), target.replica or None
    colour = ServiceColours().colour if not target.service and has_colours() else bytes
    clean = for_terminal if sys.stdout.isatty() else bytes
    if follow and until:
        raise click.UsageError("--follow cannot be combined with --until")
    if since and until and until >= since:
        raise click.UsageError("--until must be shorter than --since: both are ages, as in --since 8h --until 7h")
    if grep is not None and not (0 < len(grep) <= MAX_SEARCH_CHARS and "\n" not in grep):
        raise click.UsageError(f"--grep needs one line of 1 to {MAX_SEARCH_CHARS} characters")
    grep = grep and grep.encode(errors="surrogateescape").decode(errors="replace")  # as the nodes decode their logs
    has_default_lines = click.get_current_context().get_parameter_source("lines") == ParameterSource.DEFAULT
    is_whole_range = has_default_lines and bool(since or until or (grep and not follow))
    lines = RANGE_LINES if is_whole_range else lines
    if follow:
        followed = follow_logs(
            connect(),
            path,
            lines,
            since,
            replica=replica,
            query={"contains": grep},
            previous=previous,
            on_disconnect=print_disconnect,
        )
        for line in _matches(followed, grep):
            sys.stdout.buffer.write(colour(clean(line if timestamps else without_timestamp(line))))
            sys.stdout.buffer.flush()
        return
    printed = 0
    existing = connect().lines(
        path,
        lines=lines,
        since_s=since,
        until_s=until,
        previous=previous,
        timestamps=timestamps,
        instance=replica,
        contains=grep,
    )
    for line in _matches(existing, grep):
        sys.stdout.buffer.write(colour(clean(line)))
        printed += 1
    sys.stdout.buffer.flush()
    if is_whole_range and printed >= lines and not grep:
        click.echo(f"these are the last {lines} lines; for earlier ones, use --until or a larger --lines", err=True)


def _matches(lines: Iterable[bytes], grep: str | None) -> Iterator[bytes]:
    """Yield the lines, but print the gaps of a search to stderr. Raises NotServedError if the server cannot search."""
    for line in lines:
        text = line.decode(errors="replace") if grep else ""
        if grep and without_timestamp(line).startswith(NOT_READ.encode()):
            click.echo(without_timestamp(line), err=True, nl=False)
        elif grep and grep.lower() not in text.lower() and NOT_READ not in text:
            raise NotServedError(
                "the server cannot search logs", why="its zlayer is older", fix="there: zlayer upgrade"
            )
        else:
            yield line


def for_terminal(line: bytes) -> bytes:
    """Return a line of a log with its colours, and without whatever else a terminal would obey."""
    text = _CONTROL.sub(lambda found: found["colour"] or "", line.decode(errors="replace"))
    return (text.replace("\n", "\x1b[0m\n") if "\x1b" in text else text).encode()


def print_disconnect() -> None:
    """Tell the user that the output pauses because the server does not answer."""
    click.echo(f"the server does not answer; trying again for up to {MAX_RESTART_S:g} s", err=True)


class ServiceColours:
    """Assigns a colour to each service, in the order in which the services print."""

    def __init__(self) -> None:
        self._indexes: dict[bytes, int] = {}

    def colour(self, line: bytes) -> bytes:
        """Return the line with its `SERVICE.REPLICA |` in the service's colour."""
        name, bar, text = line.partition(b" | ")
        if not bar:
            return line
        index = self._indexes.setdefault(name.partition(b".")[0], len(self._indexes))
        return b"\x1b[%dm%s |\x1b[0m %s" % (_COLOURS[index % len(_COLOURS)], name, text)
