"""The deployment file of a project, as `ship`, `deploy` and `plan` have read or made it."""

from collections.abc import Callable, Mapping
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from zlayer.base.files import decode_text
from zlayer.cli.ship.deployed import Deployed
from zlayer.client.error_pages import read_error_pages
from zlayer.config import SpecLimits
from zlayer.errors import InvalidError
from zlayer.model.api import CONVERTED, DeployRequest
from zlayer.model.deployment import Deployment
from zlayer.model.editions import INTRODUCED_IN
from zlayer.spec import Parsed, parse

if TYPE_CHECKING:  # slow to import, and only compose projects need them
    from zlayer.convert import Needs
    from zlayer.convert.value_origins import ValueOrigins

FILE = "zlayer.yaml"  # the deployment file that `zlayer ship` reads, and writes if there is none
KEEP_FILES = "keep_files"
# The first line of a file that is written for a Dockerfile. No earlier release wrote it, so no script relies on a
# deployment of such a file to delete a database
OWN_IMAGE_HEADER = "# `zlayer ship` wrote this file for your Dockerfile; you can edit it."


class CorrectedError(Exception):
    """`zlayer ship` has corrected the files of the project, and starts again."""


class Source(msgspec.Struct, frozen=True, dict=True):
    """A deployment file. `made_from`: the file from which its text was made; None: the deployment file exists."""

    path: Path
    text: str
    made_from: Path | None = None
    remarks: tuple[str, ...] = ()
    environment: str = ""  # the entry of the file's `environments` to ship
    branch: str = ""  # of a preview
    deployed: Deployed | None = None  # None: it was not read yet
    files: Mapping[Path, str] = {}  # the texts that `zlayer ship` writes into the project
    is_guessed: bool = False  # `files` stay after a failed build, so that the user can correct them
    guesses: int = 0  # see `Origins`; 0: the deployment keeps its value
    stated_ports: tuple[int, ...] | None = None  # see `Origins`; None: the deployment keeps its value
    may_be_worker: bool = False  # only its start command suggests that the new app is a web server
    # Of a compose project:
    own_text: str = ""  # the short file at `path`. `text` has the converted services, too
    compose_files: tuple[str, ...] = ()
    merged: Parsed | None = None  # `text`, with the lines of `own_text`
    needs: "Needs | None" = None
    values: "ValueOrigins | None" = None
    secrets: Mapping[str, str] = {}  # the passwords to which the text refers, by name
    doubtful: Mapping[str, str] = {}  # those that must not replace a stored value, each with a missing variable
    withheld: Mapping[str, InvalidError] = {}  # those that may only be compared, each with the error if it differs
    with_passwords: "Callable[[], Source] | None" = None  # returns the file without references to `secrets`

    @cached_property
    def parsed(self) -> Parsed:
        """The deployment, or the mistakes of the file."""
        return self.merged or self.parse_text(self.text)

    def parse(self) -> Deployment:
        """Return the parsed file. Raises SpecInvalidError."""
        return self.parsed.require()

    def parse_text(self, text: str, converted: str = "") -> Parsed:
        """Parse a text as this file. `converted`: the deployment file of the compose files that it names."""
        return parse(
            text,
            source=str(self.path),
            limits=SpecLimits(),
            folder=str(self.folder),
            error_pages=read_error_pages(text, str(self.folder)),
            environment=self.environment,
            branch=self.branch,
            converted=converted,
        )

    def request(self, *, is_remote: bool) -> DeployRequest:
        """Return the request with the file alone. Raises DeployFailedError if its error pages cannot be read."""
        return DeployRequest(
            spec=self.text,
            source=f"{self.path}{CONVERTED}" if self.compose_files else str(self.path),
            folder="" if is_remote else str(self.folder),
            error_pages=read_error_pages(self.text, str(self.folder)),
            environment=self.environment,
            branch=self.branch,
        )

    def name_own_file(self, name: str) -> str:
        """Return the name of the file that the environment reads in place of one with variables or a secret."""
        return f"{name}.{self.environment}" if self.environment else name

    def guards_databases(self, deployed: Deployed) -> bool:
        """Return `Origins.guards_databases`. A deployment keeps the value of its first revision."""
        if deployed.is_running:
            return deployed.view.origins is not None and deployed.view.origins.guards_databases
        is_known = deployed.view.edition >= INTRODUCED_IN["Origins.guards_databases"]
        return is_known and self.text.startswith(OWN_IMAGE_HEADER)

    @property
    def folder(self) -> Path:
        """The absolute path of the file's folder."""
        return self.path.absolute().parent


def read_text(file: Path) -> str:
    """Return the text of a deployment file or compose file. Raises InvalidError."""
    try:
        return decode_text(file.read_bytes())
    except UnicodeDecodeError as exc:
        raise InvalidError(f"{file} is not UTF-8 text", why=str(exc), fix="save it as UTF-8") from exc


def check_is_new(file: Path) -> None:
    """Check that a file made from `file` would replace no other. Raises InvalidError."""
    target = file.absolute().parent / FILE
    if target.exists():
        raise InvalidError(f"{target} exists already", fix=f"zlayer ship {target}, or remove it to make it again")
