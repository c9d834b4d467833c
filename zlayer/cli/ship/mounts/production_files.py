"""Keeps production's settings, keys and data out of an environment: the mounted files and configs that git ignores."""

from collections.abc import Collection

import click

from zlayer.cli.output import printable
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.dialog import Dialog
from zlayer.errors import InvalidError
from zlayer.model.origins import Origins, short_hash
from zlayer.model.storage.volumes import list_some


class ProductionFiles:
    """The decisions for one deploy. Paths start at the project's folder. `own`: for `Origins.own_files`."""

    def __init__(self, environment: str, deployed: Deployed, dialog: Dialog) -> None:
        self._environment, self._dialog = environment, dialog
        self.own = set((deployed.view.origins or Origins()).own_files)

    def note_own(self, path: str) -> None:
        """Record that the environment gets its own version of a file, which production's must never replace."""
        self.own.add(short_hash(path))

    def withhold(self, paths: Collection[str], deployed: Collection[str], *, is_data: bool = False) -> set[str]:
        """Return those of production's files that are not sent. Raises InvalidError if the app would lack one.

        `deployed`: those that the environment has. `is_data`: they are in a writable folder, which can start empty.
        """
        name, dialog = self._environment, self._dialog
        kept = {path for path in deployed if short_hash(path) in self.own}
        new = sorted(set(paths).difference(deployed))
        if kept:
            dialog.say(f"kept      {name}'s own {list_some(sorted(kept))}: you have only production's")
        if new and is_data:
            dialog.say(f"warning: {name} does not get {list_some(new)}, which git ignores. Try: {self._advise(new[0])}")
            kept.update(new)
        elif new:
            self._confirm(new)
        if shared := sorted(set(paths) - kept):
            fix = f"If it has production's keys or data, {self._advise(shared[0])}"
            dialog.say(f"warning: {name} gets {list_some(shared)}, which git ignores. {fix}")
        return kept

    def _confirm(self, paths: list[str]) -> None:
        what = f"{self._environment} would get production's {list_some(paths)}"
        if self._dialog.yes and not self._dialog.is_quiet:  # a yes counts only with the names of the paths
            return
        if not (self._dialog.can_ask and click.confirm(printable(f"{what}. Share it from now on?"), err=True)):
            fix = f"{self._advise(paths[0])}. To share it, ship or deploy once with --yes"
            raise InvalidError(what, why="git ignores it, so it may contain keys or data", fix=fix)

    def _advise(self, path: str) -> str:
        return f"create {path}.{self._environment}, which is sent in its place"
