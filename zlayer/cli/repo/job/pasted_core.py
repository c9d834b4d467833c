"""Refuses a pasted compose file that mounts files of its project, which would be empty folders. Pure."""

from pathlib import PurePosixPath

from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment, Volume

_PRESENT = ("compose.yaml", ".env")


def check_needs_no_files(deployment: Deployment) -> None:
    """Raises InvalidError."""
    volumes = (volume for service in deployment.services.values() for volume in service.volumes)
    if paths := dict.fromkeys(str(volume.source) for volume in volumes if _needs_files(volume)):
        raise InvalidError(
            f"the pasted file needs other files: {', '.join(paths)}",
            fix="deploy it from a repository, or write a file's text in `configs` with `content`; "
            "for data, use a named volume",
        )


def _needs_files(volume: Volume) -> bool:
    """A writable folder such as ./data may start empty."""
    if volume.source is None or str(source := PurePosixPath(volume.source)) in _PRESENT:
        return False
    return volume.read_only or source.suffix not in ("", ".d")
