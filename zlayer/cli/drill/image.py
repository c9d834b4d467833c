"""The test service of `zlayer drill` and `zlayer machine add`: its image, which needs no registry, and its settings."""

import io
import tarfile
from collections.abc import Mapping

from zlayer.base.paths import PROGRAMS_FOLDER
from zlayer.cli.images.folder_image import join_layers, make_blob
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import send_image
from zlayer.client.api_client import ApiClient
from zlayer.errors import MissingToolError

PORT = 8080
PROGRAM = PROGRAMS_FOLDER / "zlayer-answerer"  # static, and the image's only file
ANSWER = b"ok\n"


def read_program() -> bytes:
    """Return this machine's test program. Raises MissingToolError."""
    try:
        return PROGRAM.read_bytes()
    except FileNotFoundError as exc:
        raise MissingToolError(
            "a part of zlayer is missing", where=str(PROGRAM), fix="install zlayer-orchestrator again"
        ) from exc


def send_test_image(client: ApiClient, name: str, program: bytes) -> None:
    """Store the image on the node. Raises ApiError."""
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        entry = tarfile.TarInfo("answerer")
        entry.size, entry.mode = len(program), 0o755
        archive.addfile(entry, io.BytesIO(program))
    with StatusLine() as line:
        send_image(client, join_layers([make_blob(lambda: iter([file.getvalue()]))]), name, line)


def remove_image(client: ApiClient, name: str) -> None:
    """Remove the image from the node; other nodes remove it when they prune unused images. Raises ApiError."""
    client.raw("DELETE", "/api/v1/images", query={"reference": name, "force": True})


def describe_service(image: str) -> Mapping[str, object]:
    """Return the fields of a deployment file that run the image."""
    return {
        "image": {"name": image},
        "command": {"entrypoint": ["/answerer", str(PORT)]},
        "health": {"interval": "1s", "check": {"type": "tcp", "port": PORT}},
        "update": {"min_healthy_time": "0s"},
        "stop": {"grace": "2s", "drain": "10s"},
    }
