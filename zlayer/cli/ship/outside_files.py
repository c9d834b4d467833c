"""Decides whether a file from outside the repository is sent.

Under Docker, `~/.aws` in a compose file means the server's folder. Here it would be the sender's. So another machine
gets such a path only after a yes, and a preview never does. The server remembers the yes of a key or CI rule, and the
user's cache that of this machine. A script needs no yes for what the server already has.
"""

import contextlib
import os
from pathlib import Path

import click

from zlayer.cli.output import printable
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.known_layers import cache_file
from zlayer.cli.ship.mounts.build_output import find_built
from zlayer.cli.ship.mounts.production_files import ProductionFiles
from zlayer.cli.ship.repository import find_root, is_ignored, is_untracked
from zlayer.cli.ship.values.environment_files import find_own_file, read_values_text
from zlayer.cli.ship.values.known_values import find_uncompared
from zlayer.client.api_client import ApiClient
from zlayer.errors import InvalidError
from zlayer.model.origins import short_hash
from zlayer.model.previews import PREVIEW
from zlayer.spec.reference import BUILT_REGISTRY


class OutsideFiles:
    """The decisions for one deploy. `client` None: nothing is sent."""

    def __init__(
        self, folder: Path, client: ApiClient | None, environment: str, deployed: Deployed, dialog: Dialog
    ) -> None:
        self._root = find_root(folder)
        self._server = client.transport.where if client is not None and client.is_remote else ""
        self._is_sent = client is not None
        self._deployed = deployed
        self._unconfirmed: set[str] = set()  # files with values
        self.production = ProductionFiles(environment, deployed, dialog)
        self._environment = environment
        self._dialog = dialog
        self._answers: dict[Path, bool] = {}

    @property
    def consents(self) -> tuple[str, ...]:
        """See `Origins.consents`."""
        return tuple(self._name(path) for path, is_allowed in self._answers.items() if is_allowed)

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
            return not self._is_kept_for_production(path, is_deployed=is_deployed)
        elif is_deployed:
            self._dialog.say(f"kept      the server's copy of {real}, which is outside of the project; --yes sends it")
        elif not self._dialog.can_ask:
            raise self._refuse(real)
        return False

    def check_values(self, path: str) -> None:
        """Raise InvalidError unless a file with variables or a secret may be sent, or is left to `find_withheld`."""
        real = self._resolve(path)
        if self._environment == PREVIEW and not real.is_relative_to(self._root):
            why = f"it is outside of {self._root}, and a branch must not get your other files"
            raise InvalidError(f"{real} is not sent to a preview", why=why, fix="name a file of the project")
        if not self._is_allowed(real):
            if self._dialog.can_ask or not self._deployed.view.spec:
                raise self._refuse(real)
            self._unconfirmed.add(path)

    def find_withheld(self, source: Source) -> dict[str, InvalidError]:
        """Return `Source.withheld`. Raises InvalidError if a file without a yes has a value that the server lacks."""
        withheld: dict[str, InvalidError] = {}
        for path in sorted(self._unconfirmed):
            real = self._resolve(path)
            if (names := find_uncompared(source, path, read_values_text(str(real)))) is None:
                raise self._refuse(real)
            self._dialog.say(f"warning: {real} is outside of the project, so a change of it is sent only with --yes")
            withheld |= dict.fromkeys(names, self._refuse(real))
        return withheld

    def check_context(self, service: str, context: Path, dockerfile: str) -> None:
        """Raise InvalidError unless an image may be built of a folder outside of the repository. A script goes on if
        the server has such an image, or if the folder's own Dockerfile chooses the files."""
        if self._is_allowed(context, f"The image of {service} is built of it. "):
            return
        file = (context / dockerfile).resolve()
        is_project = file.is_relative_to(context) and not file.is_relative_to(self._root)
        origins = self._deployed.view.origins
        if origins is not None:
            is_known = self._name(context) in origins.contexts
        else:
            is_known = BUILT_REGISTRY in str(self._deployed.services.get(service, {}).get("image"))
        if self._dialog.can_ask or not (is_project or is_known):
            raise self._refuse(context)
        self._dialog.say(f"warning: the image of {service} is built of {context}, which is outside of the project")

    def _is_kept_for_production(self, path: str, *, is_deployed: bool) -> bool:
        if not (self._environment and self._is_sent):
            return False
        name = os.path.relpath(Path(path).parent.resolve() / Path(path).name, self._root)
        if find_own_file(path, self._environment) != path:
            self.production.note_own(name)
            return False
        is_private = Path(path).is_file() and is_ignored(self._root, os.path.realpath(path))
        return (
            is_private and not find_built(".", [name]) and bool(self.production.withhold([name], [name] * is_deployed))
        )

    def _resolve(self, path: str) -> Path:
        return Path(os.path.realpath(find_own_file(path, self._environment)))

    def _is_allowed(self, path: Path, risk: str = "") -> bool:
        if not self._server or path.is_relative_to(self._root) or any(map(self._answers.get, path.parents)):
            return True
        if path not in self._answers:
            self._answers[path] = self._ask(path, risk)
        return self._answers[path]

    def _name(self, path: Path) -> str:
        return short_hash(os.path.relpath(path, self._root))

    def _ask(self, path: Path, risk: str) -> bool:
        view = self._deployed.view
        if view.caller and short_hash(view.caller, self._name(path)) in view.consents:
            return True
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
