"""How the steps of a deploy talk to their caller: a user at a terminal, a script, or a Python program."""

import sys
from typing import NamedTuple

import click

from zlayer.cli.confirm import confirm
from zlayer.cli.output import printable
from zlayer.errors import ConflictError


class Dialog(NamedTuple):
    """`yes`: the caller has agreed to every question. `is_quiet`: nothing is printed or asked."""

    yes: bool = False
    is_quiet: bool = False
    is_plan: bool = False  # nothing is deployed

    @property
    def has_terminal(self) -> bool:
        """Whether a user has typed the command."""
        return not self.is_quiet and sys.stdin.isatty()

    @property
    def can_ask(self) -> bool:
        """Whether there is a user to ask."""
        return self.has_terminal and not self.yes

    def say(self, line: str) -> None:
        """Print a line to standard error."""
        if not self.is_quiet:
            click.echo(printable(line), err=True)

    def agrees(self, question: str) -> bool:
        """Return the caller's answer to a question after which the command continues either way."""
        return self.yes or (self.can_ask and not self.is_plan and click.confirm(printable(question), err=True))

    def confirm(self, question: str) -> None:
        """Return if the caller agrees; else end the command. Raises ConflictError in a Python program."""
        if self.is_quiet and not self.yes:
            raise ConflictError(question, fix="pass accepts_losses=True")
        confirm(printable(question), yes=self.yes)


ASKING = Dialog()
