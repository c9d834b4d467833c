"""Sends the images of a Docker host to a node, so that zlayer runs exactly what Docker ran, without a registry."""

import tempfile
from collections.abc import Mapping
from pathlib import Path

from zlayer.base.units import format_size
from zlayer.cli.docker.engine import Engine
from zlayer.cli.images.local_images import open_images
from zlayer.cli.images.piped_archive import folder_for_large_files
from zlayer.cli.images.push import node_platforms
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import send_image
from zlayer.client.api_client import ApiClient
from zlayer.errors import ConflictError, HostError
from zlayer.model.platform import parse_platform


def send_images(client: ApiClient, engine: Engine, images: Mapping[str, str]) -> list[str]:
    """Send images, given by their names in deployment files with their IDs. Return a line about each. Raises
    ZlayerError."""
    platform = parse_platform(node_platforms(client)[0])
    lines = []
    names_by_image: dict[str, list[str]] = {}
    for name, image in images.items():
        names_by_image.setdefault(image, []).append(name)
    for image, names in names_by_image.items():
        name = names[0]
        architecture = engine.inspect_image(image).architecture
        if architecture and architecture != platform.architecture:
            raise ConflictError(
                f"{name} cannot run on the node", why=f"it is for {architecture}, the node is {platform.architecture}"
            )
        with tempfile.TemporaryFile(dir=folder_for_large_files()) as file, StatusLine() as line:
            size_bytes = 0
            try:
                with engine.save(image) as pieces:
                    for piece in pieces:
                        size_bytes += file.write(piece)
                        line.show(f"{name}: read {format_size(size_bytes)}")
                file.seek(0)
            except OSError as exc:
                where = folder_for_large_files() or tempfile.gettempdir()
                raise HostError(f"{name} cannot be stored", where=where, why=exc.strerror or str(exc)) from exc
            with open_images(Path(name), platform, file=file, is_one=True) as found:
                for name in names:
                    lines.append(f"{name}: {format_size(send_image(client, found[0], name, line).sent_bytes)} sent")
    return lines
