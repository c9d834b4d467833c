"""Replaces files of PostgreSQL's image for the owner role of a database line (`zlayer.model.databases.owner_role`).

initdb copies postgresql.conf.sample into the data that it creates. So a mark in that file distinguishes new data from
all that existed or was restored, whenever the container or the machine stops.
"""

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from zlayer.model.databases import owner_role
from zlayer.model.databases.extensions import TRUSTED_EXTENSIONS
from zlayer.model.deployment import Service
from zlayer.model.storage.database_logins import NEW_DATA_MARK
from zlayer.node.images import look_up, read_text
from zlayer.node.runtime import InlineFile

_SAMPLE = "postgresql.conf.sample"
_DEBIAN_PROGRAMS = re.compile(r"/usr/lib/postgresql/(\d+)/bin")
_MAX_BYTES = 1 << 20


def list_share_files(
    service: Service, env: Mapping[str, str], layers: Sequence[Path], edition: int
) -> tuple[InlineFile, ...]:
    """Return the files that mark new data, and that let its owner create the usual extensions. `env`: with the image's
    variables. `edition`: the cluster's. Raises OSError."""
    share = _find_share(env.get("PATH", ""), layers) if owner_role.is_postgres_line(service) else ""
    if not share or "trusted" not in read_text(layers, f"{share}/extension/plpgsql.control", _MAX_BYTES):
        return ()  # before version 13, only superusers create extensions
    lines = {f"{share}/extension/{name}.control": "trusted = true" for name in TRUSTED_EXTENSIONS}
    # A copy gets the roles of its source. pgautoupgrade, which sets PGTARGET, runs initdb for existing data.
    if edition >= owner_role.EDITION and not (service.copy_of or service.follows or "PGTARGET" in env):
        lines[f"{share}/{_SAMPLE}"] = NEW_DATA_MARK
    mounted = [volume.target for volume in service.volumes] + [file.target for file in service.files]
    files = []
    for path, line in lines.items():
        target, text = look_up(layers, path)[0], read_text(layers, path, _MAX_BYTES)
        if text and not any(Path(target).is_relative_to(one) for one in mounted):
            files.append(InlineFile(target, f"{text}\n{line}\n".encode(), 0o444))
    return tuple(files)


def _find_share(path: str, layers: Sequence[Path]) -> str:
    """Return the folder with the sample, for the first initdb in `path`; empty: there is none."""
    return next((one for one in _list_shares(path, layers) if look_up(layers, f"{one}/{_SAMPLE}")[1] is not None), "")


def _list_shares(path: str, layers: Sequence[Path]) -> Iterator[str]:
    for folder in path.split(":"):
        program, entry = look_up(layers, f"{folder}/initdb")
        if entry is not None:
            programs = posixpath.dirname(program)
            yield from (f"{programs}/../share/postgresql", f"{programs}/../share")
            if found := _DEBIAN_PROGRAMS.fullmatch(programs):
                yield f"/usr/share/postgresql/{found[1]}"
