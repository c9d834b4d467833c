"""Reads a deployment file for `deploy` and `plan`, and prints its mistakes."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from zlayer.base.files import decode_text
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.spec.files import display_name, folder_of, is_stdin, read_bytes
from zlayer.cli.spec.source_lines import echo_mistakes
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.deploy import deploy_request
from zlayer.config import SpecLimits
from zlayer.model.api import DeployRequest
from zlayer.model.previews import ANY_BRANCH, PREVIEW
from zlayer.spec import parse

if TYPE_CHECKING:
    from zlayer.cli.ship.source import Source

_OWN_KEY = re.compile(rb"^deployment:", re.MULTILINE)
_SOURCE = re.compile(r"\bsource\b")


def read_project(
    file: Path, content: bytes, client: ApiClient | None, environment: str = "", *, yes: bool = False
) -> "Source | None":
    """Return the project of a compose file, or of a deployment file with `compose`, and print its remarks; None for
    other files. Raises InvalidError, NotFoundError, SpecError."""
    if _OWN_KEY.search(content) and b"compose" not in content and file.name != "zlayer.yaml":
        return None
    from zlayer.cli.ship.compose_source import read_compose_source, warn_if_stale  # slow to import
    from zlayer.cli.ship.source import is_compose

    text = decode_text(content, errors="replace")
    if is_stdin(file) and is_compose(text):
        return None  # the parser explains it
    branch = ANY_BRANCH if environment == PREVIEW and client is None else ""
    project = read_compose_source(file, text, client, (environment, branch), dialog=Dialog(yes))
    if project is None:
        warn_if_stale(file)
    for remark in project.remarks if project is not None else ():
        click.echo(remark, err=True)
    return project


def read_request(
    file: Path,
    client: ApiClient,
    environment: str = "",
    *,
    is_preview: bool = False,
    content: bytes | None = None,
    may_ask: bool = False,
) -> DeployRequest:
    """Return the file as the API takes it. Its static sites and mounted paths are sent to the node, unless
    `is_preview`. `content`: the file's, if it was read already. `may_ask`: before a large folder is sent.

    Raises DeployFailedError as `deploy_request` does, InvalidError, ApiError.
    """
    folder, content = folder_of(file), read_bytes(file) if content is None else content
    request = deploy_request(
        content, source=display_name(file), folder=folder, is_remote=client.is_remote, environment=environment
    )
    return with_local_files(request, file, Path(folder), None if is_preview else client, may_ask=may_ask)


def with_local_files(
    request: DeployRequest, file: Path, folder: Path, client: ApiClient | None, *, may_ask: bool = False
) -> DeployRequest:
    """Return the request with the images of static sites and mounted paths, and send these if there is a `client`."""
    if "static" not in request.spec and _SOURCE.search(request.spec) is None:
        return request
    from zlayer.cli.ship.sites import Sites  # imported here: few files need it
    from zlayer.cli.ship.source_files import SourceFiles

    parsed = parse(
        request.spec,
        source="",
        limits=SpecLimits(),
        folder=str(folder),
        error_pages=request.error_pages,
        environment=request.environment,
    )
    if parsed.deployment is None:
        return request  # the node reports the mistakes
    sites, files = Sites(parsed.deployment, folder, file), SourceFiles(parsed.deployment, folder, may_ask=may_ask)
    request = msgspec.structs.replace(request, built=sites.names, sent=files.names)
    if client is not None:
        sites.send(client)
        files.send(client, request)
    return request


@contextlib.contextmanager
def print_mistakes(request: DeployRequest) -> Iterator[None]:
    """When the `with` block raises an ApiError, print each mistake that it names, and re-raise it without them."""
    try:
        yield
    except ApiError as exc:
        if exc.details:
            echo_mistakes(exc.details, request.source, request.spec)
            exc.why = ""
        raise
