"""`zlayer push`: sends an image to a node without a registry, or from the node to a registry."""

import sys
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path

import click

from zlayer.base.units import format_mib
from zlayer.cli.connection import connect
from zlayer.cli.images.images import TRANSFER_TIMEOUT_S
from zlayer.cli.images.local_images import LocalImage, open_images
from zlayer.cli.images.piped_archive import piped_archive
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import send_image
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import InvalidError
from zlayer.model.api import NodeView
from zlayer.model.image_api import PushRequest, PushResponse
from zlayer.model.platform import parse_platform


@click.command()
@click.argument("image")
@click.argument("name", required=False)
@click.option("--tag", default="", help="The image to send, when the archive has several.")
@click.option(
    "--mount-from", multiple=True, help="A repository in the same registry that has blobs of the image already."
)
def push(image: str, name: str | None, tag: str, mount_from: tuple[str, ...]) -> None:
    """Send IMAGE to the node as NAME. Blobs that the node has already are not sent.

    IMAGE is a folder or archive with an OCI layout, or an archive of `docker save` or `podman save`; `-` is standard
    input. NAME is the name for deployment files; without it, all images of the archive keep their names. If IMAGE is
    the name of an image on the node, the node sends it to the registry of NAME.

    \b
    Examples:
      docker save my-app:v2 my-worker:v2 | zlayer push -
      podman save my-app:v2 | zlayer push - registry.local/my-app:v2
      zlayer push ./layout registry.local/my-app:v2
      zlayer push registry.local/my-app:v2 registry.example/team/my-app:v2
    """
    path, is_stdin = Path(image), image == "-"
    if is_stdin and sys.stdin.isatty():
        raise click.UsageError("nothing is piped into this: docker save IMAGE | zlayer push -")
    client = connect()
    if is_stdin or path.exists():
        platform = parse_platform(node_platforms(client)[0])
        with StatusLine() as line, ExitStack() as opened:
            file = None
            if is_stdin:
                path = Path("standard input")
                file = opened.enter_context(piped_archive(lambda size: line.show(f"read {format_mib(size)}")))
            images = opened.enter_context(open_images(path, platform, tag, file, is_one=name is not None))
            texts = [_send_named_image(client, image, name, line) for image in images]
        click.echo("\n".join(texts))
        return
    if name is None:
        raise click.UsageError(f"there is no file {image}; to send a stored image to a registry, add its new NAME")
    if image.startswith((".", "/")):  # no image has such a name
        raise click.UsageError(f"there is no file {image}")
    body = PushRequest(reference=image, target=name, mount_from=mount_from)
    response = client.send("POST", "/api/v1/images/push", body, PushResponse, timeout_s=TRANSFER_TIMEOUT_S)
    click.echo(
        f"{name}  {response.digest}  {response.blobs_sent} blobs sent, {response.blobs_there} were there already"
    )


def node_platforms(client: ApiClient) -> tuple[str, ...]:
    """Return the platform of the node's images. A caller who may not list the other nodes gets theirs after it.

    Raises ApiError.
    """
    try:
        return (client.get("/api/v1/node", NodeView).platform,)
    except ApiError as exc:
        if exc.status != HTTPStatus.FORBIDDEN:
            raise
    # The caller has access to some deployments only. Servers of earlier releases refuse this request, too.
    return tuple(client.get("/api/v1/images/platforms", list[str]))


def _send_named_image(client: ApiClient, image: LocalImage, name: str | None, line: StatusLine) -> str:
    """Upload one image, and return a line about it for the user. Raises InvalidError, ApiError."""
    reference = name or next((own_name for own_name in image.names if ":" in own_name or "/" in own_name), "")
    if not reference:
        raise InvalidError("the image has no name", why="the archive has none", fix="zlayer push FILE NAME:TAG")
    stored = send_image(client, image, reference, line)
    if stored.whole_bytes:
        line.clear()
        click.echo(f"sent only changes: {format_mib(stored.sent_bytes)} of {format_mib(stored.whole_bytes)}", err=True)
    counts = f"{stored.new_blobs} blobs sent ({format_mib(stored.sent_bytes)}), {stored.existing} were there already"
    return f"{stored.name}  {stored.digest}  {counts}"
