"""What the module of a kind of project gets and returns."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, Protocol

import msgspec

from zlayer.base.files import decode_text
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source, read_text
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.client.api_client import ApiClient


class Reading(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The file that a command reads, and what the project is read for."""

    file: Path
    content: bytes | None = None  # None: the file was not read yet
    client: ApiClient | None = None
    environment: str = ""
    branch: str = ""
    dialog: Dialog = ASKING
    # Returns the user's hosts, and is told whether the project is new. None: the command writes no files
    find_hosts: Callable[[bool], Sequence[str]] | None = None
    find_port: Callable[[list[int]], int] = min  # chooses the port of a new service from the exposed ones
    left_volumes: Collection[str] | None = None  # those of `--leave-volume`; None: the command lacks that option

    @cached_property
    def text(self) -> str:
        """The file's text. Raises InvalidError."""
        return read_text(self.file) if self.content is None else decode_text(self.content, errors="replace")


class NewProject(msgspec.Struct, frozen=True, kw_only=True):
    """A project whose deployment file is yet to be written."""

    folder: Path  # of that file
    services: dict[str, dict[str, Any]]  # as in that file; the first one has the public endpoint
    files: Mapping[Path, str] = {}  # further files to write
    remarks: tuple[str, ...] = ()
    deployed: Deployed = msgspec.field(default_factory=Deployed)
    stated_ports: tuple[int, ...] | None = None  # see `Origins`
    header: str = ""  # a comment for the first line of that file


class Kind(Protocol):
    """The module of a kind."""

    def find_file(self, folder: Path, names: Collection[str], /) -> str | None:
        """Return the one of a folder's files that marks it as this kind."""

    def read(self, reading: Reading, /) -> Source | NewProject | None:
        """Return the project; None: the file is of another kind. Raises ZlayerError."""
