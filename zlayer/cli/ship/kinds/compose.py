"""A compose file, or a deployment file with `compose`. The converter is slow to import, and few files need it."""

import re
from collections.abc import Collection
from pathlib import Path

from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.spec.files import is_stdin

_OWN_KEY = re.compile(r"^deployment:", re.MULTILINE)


def find_file(_folder: Path, names: Collection[str]) -> str | None:
    """See `Kind`."""
    from zlayer.convert import usual_files

    return next(iter(usual_files(names)), None)


def read(reading: Reading) -> Source | None:
    """See `Kind`."""
    file, text = reading.file, reading.text
    if _OWN_KEY.search(text) and "compose" not in text and file.name != FILE:
        return None
    from zlayer.cli.ship.compose_source import is_compose, read_compose_source, warn_if_stale

    if (is_stdin(file) or not file.exists()) and is_compose(text):
        return None  # the parser explains it
    target = reading.environment, reading.branch
    project = read_compose_source(
        file, text, reading.client, target, reading.find_hosts, dialog=reading.dialog, left_volumes=reading.left_volumes
    )
    if project is None:
        warn_if_stale(file, reading.dialog)
    return project
