"""A deployment file that has its services itself."""

from collections.abc import Collection
from pathlib import Path

from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.spec.files import display_name


def find_file(_folder: Path, names: Collection[str]) -> str | None:
    """See `Kind`."""
    return FILE if FILE in names else None


def read(reading: Reading) -> Source:
    """See `Kind`. Any text is accepted here: the parser explains its mistakes."""
    return Source(
        Path(display_name(reading.file)), reading.text, environment=reading.environment, branch=reading.branch
    )
