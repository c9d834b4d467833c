"""Detects what has changed in Docker since a deployment file was written, which the user may have edited, too. Pure.

A comment in the file has a checksum for each part of each service. It covers the names of secrets, not their values.
"""

import hashlib
import re

import msgspec

from zlayer.model.deployment import Deployment

COMMENT = "# imported from Docker:"
_LINE = re.compile(rf"^{COMMENT}(.*)$", re.MULTILINE)


def describe_import(deployment: Deployment) -> str:
    """Return the line that records what Docker has now."""
    return f"{COMMENT} {' '.join(f'{part}={checksum}' for part, checksum in _checksums(deployment).items())}\n"


def has_record(text: str) -> bool:
    """Return whether a file has the line of `describe_import`. Files of earlier releases do not."""
    return _LINE.search(text) is not None


def find_outdated(text: str, kept: Deployment, fresh: Deployment) -> list[str]:
    """Return the parts, such as `web.env`, in which the kept file differs from a fresh import because Docker changed.

    `text`: that of the kept file. If it has no record, the user's own edits are returned, too.
    """
    line = _LINE.search(text)
    recorded = dict(word.partition("=")[::2] for word in line[1].split()) if line else {}
    in_file = _checksums(kept)
    return [part for part, now in _checksums(fresh).items() if now not in (recorded.get(part), in_file.get(part))]


def _checksums(deployment: Deployment) -> dict[str, str]:
    checksums = {}
    for name, service in deployment.services.items():
        parts = {
            "env": service.env,
            "command": service.command,
            "files": sorted(service.files, key=lambda file: file.target),
            "volumes": sorted(volume.target for volume in service.volumes),
        }
        for part, value in parts.items():
            checksums[f"{name}.{part}"] = hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:8]
    return checksums
