"""Decides whether a file from outside the repository is sent.

Under Docker, `~/.aws` in a compose file means the server's folder. Here it would be the sender's. So another machine
gets such a path only after a yes, which the user's cache remembers, and a preview never does.
"""

import contextlib
import os
from pathlib import Path

import click

from zlayer.cli.output import printable
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.environment_files import find_own_file
from zlayer.cli.ship.known_layers import cache_file
from zlayer.cli.ship.repository import find_root, is_ignored, is_untracked
from zlayer.cli.ship.source_files import describe_shared
from zlayer.errors import InvalidError
from zlayer.model.previews import PREVIEW


class OutsideFiles:
    """The decisions for one deploy. `server`: the address of the node; empty: the files stay on this machine."""

    def __init__(self, folder: Path, server: str, environment: str, dialog: Dialog) -> None:
        self._root = find_root(folder)
        self._server = server
        self._environment = environment
        self._dialog = dialog
        self._answers: dict[Path, bool] = {}

    def may_copy(self, path: str, is_deployed: bool) -> bool:
        """Return whether a mounted path is copied into the deployment file. Raises InvalidError if a script has not
        agreed, and the service would lack the files."""
        real = self._resolve(path)
        if self._environment == PREVIEW:
            is_given = real.is_relative_to(self._root)
            if is_given and (real.suffix == f".{PREVIEW}" or not is_untracked(self._root, str(real))):
                return True
            self._dialog.say(f"warning: {real} is not sent: previews get only files that git tracks")
        elif self._is_allowed(real, "Every key of the server can read its texts, except private keys. "):
            is_shared = self._environment and find_own_file(path, self._environment) == path
            if is_shared and real.is_file() and is_ignored(self._root, str(real)):
                self._dialog.say(describe_shared([os.path.relpath(path)], self._environment))
            return True
        elif is_deployed:
            self._dialog.say(f"kept      the server's copy of {real}, which is outside of the project; --yes sends it")
        elif not self._dialog.can_ask:
            raise self._refuse(real)
        return False

    def check_values(self, path: str) -> None:
        """Raise InvalidError unless a file with variables or a secret may be sent."""
        real = self._resolve(path)
        if self._environment == PREVIEW and not real.is_relative_to(self._root):
            why = f"it is outside of {self._root}, and a branch must not get your other files"
            raise InvalidError(f"{real} is not sent to a preview", why=why, fix="name a file of the project")
        if not self._is_allowed(real):
            raise self._refuse(real)

    def _resolve(self, path: str) -> Path:
        return Path(os.path.realpath(find_own_file(path, self._environment)))

    def _is_allowed(self, path: Path, risk: str = "") -> bool:
        if not self._server or path.is_relative_to(self._root) or any(map(self._answers.get, path.parents)):
            return True
        if path not in self._answers:
            self._answers[path] = self._ask(path, risk)
        return self._answers[path]

    def _ask(self, path: Path, risk: str) -> bool:
        key = ascii((self._server, self._environment, str(self._root), str(path)))
        with contextlib.suppress(OSError, RuntimeError):
            if cache_file(key).exists():
                return True
        text = f"{path} is outside of the project. {risk}"
        if self._dialog.yes and not self._dialog.is_quiet:  # a yes counts only with the name of the path
            self._dialog.say(f"warning: {text}It is sent")
        elif not (self._dialog.can_ask and click.confirm(printable(f"{text}Send it from now on?"), err=True)):
            return False
        with contextlib.suppress(OSError, RuntimeError):
            cache_file(key).parent.mkdir(parents=True, exist_ok=True)
            cache_file(key).touch()
        return True

    def _refuse(self, path: Path) -> InvalidError:
        return InvalidError(
            f"{path} is not sent without your consent",
            why=f"it is outside of {self._root}, so it may contain your own keys",
            fix="remove it from the compose file, or move it into the project. To send it, ship or deploy with --yes",
        )
