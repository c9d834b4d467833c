"""Shows a deployment's progress while a command waits: a live table at a terminal, else one line per change."""

import contextlib
from collections.abc import Iterator
from http import HTTPStatus
from types import TracebackType
from typing import Protocol, Self

import click
import msgspec

from zlayer.base.redact import without_controls
from zlayer.cli.output import format_age, is_terminal, printable, slashed_name
from zlayer.client.api_client import ApiError
from zlayer.model.api import DeploymentProgress, ReplicaView

_MARKS = {"ready": "✔", "running": "●", "stopped": "✘"}
_PREVIOUS = "; the previous attempt: "  # before the reason of the last exit, in a replica's message
_MOMENTARY = ("waits for a node", "waits until node ", "is starting")


class Progress(Protocol):
    """Shows the latest state of a deployment. Use it as a context manager."""

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

    def show(self, progress: DeploymentProgress) -> None:
        """Show a state. Called for each change."""

    def print_line(self, text: str) -> None:
        """Print a line that stays. `click.echo` would print it where the next state is drawn."""


def show_progress(*, is_erased: bool = False) -> Progress:
    """Return a live table at a terminal, else plain lines. `is_erased`: remove the table at the end."""
    return LiveProgress(is_erased=is_erased) if is_terminal() else PlainProgress()


@contextlib.contextmanager
def continues_after_interrupt(name: str, command: str) -> Iterator[None]:
    """In a block that only waits: on Ctrl-C, or if the key expires, print that the operation continues, and the command
    to type next."""
    try:
        yield
    except KeyboardInterrupt:
        click.echo(f"\n{name} continues anyway: {command}", err=True)
        raise
    except ApiError as exc:
        if exc.status == HTTPStatus.UNAUTHORIZED:
            click.echo(f"only the wait has ended, and {name} continues anyway. With a valid key: {command}", err=True)
        raise


class PlainProgress:
    """One line for each new state of a replica, on stderr. A state that repeats with each restart is printed once."""

    def __init__(self) -> None:
        self._shown: dict[str, str] = {}
        self._states: dict[str, set[str]] = {}  # by allocation: what was printed since it was ready

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        return None

    def show(self, progress: DeploymentProgress) -> None:
        """Print each service and replica whose state changed."""
        for service in progress.services:
            is_new_message = service.message and self._shown.get(service.name) != service.message
            replicas = {f"{replica.name}: {replica.message}" for replica in service.instances}
            is_shown_by_replicas = service.status in ("pending", "deploying") or service.message in replicas
            if is_new_message and not is_shown_by_replicas:
                self._shown[service.name] = service.message
                self.print_line(f"{service.name}: {service.status}: {service.message}")
            stage = service.held.partition(":")[0]  # the text after the colon has counts, which change often
            if stage and self._shown.get(f"{service.name}/held") != stage:
                self._shown[f"{service.name}/held"] = stage
                self.print_line(f"{service.name}: {service.held}")
            for replica in service.instances:
                self._show_replica(replica)

    def print_line(self, text: str) -> None:
        """Print a line to stderr."""
        click.echo(without_controls(text), err=True)

    def _show_replica(self, replica: ReplicaView) -> None:
        message = replica.message.partition(_PREVIOUS)[0]
        text = describe_replica(msgspec.structs.replace(replica, restarts=0, message=message))
        states = self._states.setdefault(replica.allocation, set())
        if text in states or _is_restarting(replica) or _is_momentary(replica):
            return
        if replica.is_ready:
            states.clear()
        states.discard("ready")
        states.add(text)
        self.print_line(f"{slashed_name(replica.name)} r{replica.revision}: {text}")


class LiveProgress:
    """A table that is redrawn at each change."""

    def __init__(self, *, is_erased: bool = False) -> None:
        from rich.console import Console
        from rich.live import Live

        self._live = Live(console=Console(stderr=True), auto_refresh=False, transient=is_erased)

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._live.stop()

    def show(self, progress: DeploymentProgress) -> None:
        """Redraw the table."""
        from rich.console import Group
        from rich.table import Table
        from rich.text import Text

        table = Table(box=None, pad_edge=False)
        for heading in ("", "REPLICA", "REV", "STATE", "ADDRESS", "SINCE"):
            table.add_column(heading)
        for service in progress.services:
            for replica in service.instances:
                mark = _MARKS["ready"] if replica.is_ready or replica.is_completed else _MARKS.get(replica.phase, "…")
                cells = (
                    mark,
                    slashed_name(replica.name),
                    str(replica.revision),
                    describe_replica(replica),
                    replica.address4,
                    format_age(replica.started_at),
                )
                table.add_row(
                    *(Text(printable(cell)) for cell in cells)
                )  # as Text, so that rich finds no markup in messages
            if service.held:
                table.add_row("…", service.name, "", Text(printable(service.held)))
        deployment = progress.deployment
        table.title = f"{deployment.name} revision {deployment.revision}: {deployment.status}"
        table.title_justify = "left"
        # The empty line is for the cursor: `^C` would otherwise start a new line, and leave a copy of the title above.
        self._live.update(Group(table, ""), refresh=True)

    def print_line(self, text: str) -> None:
        """Print a line above the table."""
        from rich.text import Text

        self._live.console.print(Text(printable(text)), soft_wrap=True)


def _is_restarting(replica: ReplicaView) -> bool:
    """Return whether the replica restarts after a crash. That is not shown until it is healthy or crashes again."""
    has_crashed = replica.restarts > 0 and replica.exit_code is not None
    return has_crashed and replica.phase != "stopped" and replica.health in ("unknown", "starting")


def _is_momentary(replica: ReplicaView) -> bool:
    """Return whether the replica is in a state that every replica passes through within moments."""
    match replica.phase:
        case "waiting" | "creating":
            return not replica.message or replica.message.startswith((replica.phase, *_MOMENTARY))
        case _:
            return replica.phase == "running" and replica.health == "healthy" and not replica.is_ready


def describe_replica(replica: ReplicaView) -> str:
    """Return a replica's state in a few words."""
    if replica.is_ready:
        return "ready"
    if replica.is_completed:
        return "completed"
    if replica.is_draining and replica.phase == "running":
        return "draining"
    text = replica.phase
    if replica.phase == "running":
        text = f"running, {replica.health}"
    if replica.restarts:
        text += f" (restart {replica.restarts})"
    is_repeated = f"runs, but its health is {replica.health}"
    if replica.message.startswith(is_repeated):
        return f"{text}{replica.message.removeprefix(is_repeated)}"
    if replica.message.startswith(replica.health):  # such as `starting: …`
        return f"{text}{replica.message.removeprefix(replica.health)}"
    return f"{text}: {replica.message}" if replica.message and not replica.message.startswith(text) else text
