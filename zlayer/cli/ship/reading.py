"""Reads the file that a caller names: a deployment file or a compose project."""

import re
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.spec.files import display_name, is_stdin, read_bytes
from zlayer.client.api_client import ApiClient
from zlayer.errors import DeployFailedError
from zlayer.model.previews import ANY_BRANCH, PREVIEW

_OWN_KEY = re.compile(rb"^deployment:", re.MULTILINE)


def read_file(
    file: Path, client: ApiClient, environment: str = "", dialog: Dialog = ASKING, content: bytes | None = None
) -> Source:
    """Return the deployment file. `content`: in place of the file's. Raises DeployFailedError if it is no text, and
    what `read_project` raises."""
    content = read_bytes(file) if content is None else content
    if (project := read_project(file, content, client, environment, dialog)) is not None:
        return project
    try:
        return Source(Path(display_name(file)), decode_text(content), environment=environment)
    except UnicodeDecodeError as exc:
        raise DeployFailedError(
            f"{display_name(file)} is not UTF-8 text", why=str(exc), fix="save it as UTF-8"
        ) from exc


def read_project(
    file: Path, content: bytes, client: ApiClient | None, environment: str = "", dialog: Dialog = ASKING
) -> Source | None:
    """Return the project of a compose file, or of a deployment file with `compose`, and print its remarks; None for
    other files. Raises InvalidError, NotFoundError, SpecError, ApiError."""
    if _OWN_KEY.search(content) and b"compose" not in content and file.name != FILE:
        return None
    from zlayer.cli.ship.compose_source import read_compose_source, warn_if_stale  # slow to import
    from zlayer.cli.ship.source import is_compose

    text = decode_text(content, errors="replace")
    if (is_stdin(file) or not file.exists()) and is_compose(text):
        return None  # the parser explains it
    branch = ANY_BRANCH if environment == PREVIEW and client is None else ""
    project = read_compose_source(file, text, client, (environment, branch), dialog=dialog)
    if project is None:
        warn_if_stale(file, dialog)
    for remark in project.remarks if project is not None else ():
        dialog.say(remark)
    return project
