"""Previews: one short-lived deployment of an app for each branch."""

import hashlib
import re
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from zlayer.model.deployment import Service

PREVIEW = "preview"  # as an environment's name
ANY_BRANCH = "branch"  # with it, files are checked and printed for their previews
NONE = "none"  # as `data` or `prepare`
SEED_MARK = "zlayer-seed"  # a file in PostgreSQL's data folder: the server does not have the preview's password yet
MAX_NAME_CHARS = 30
NAME_PATTERN = rf"[a-z0-9](?:[a-z0-9-]{{0,{MAX_NAME_CHARS - 2}}}[a-z0-9])?"
_HASH_CHARS = 4
_MAX_LABEL_CHARS = 63  # RFC 1035 section 2.3.4


class PreviewLogin(msgspec.Struct, frozen=True, kw_only=True):
    """The login of all previews."""

    basic: str  # the secret with the users


class PreviewPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """What production's revision decides for all its previews. The file of a branch cannot change it."""

    host: str = ""  # a wildcard; empty: no endpoint may be public
    keep_s: float = 7 * 86_400.0
    max: int = 10
    auth: PreviewLogin | None = None
    allow: tuple[str, ...] = ()
    data: str = NONE  # the environment whose backups new previews start with
    prepare: str = ""  # its job that masks them; NONE: the file says that there is none

    def is_prepared_by(self, environment: str, job: str) -> bool:
        """Return whether this job of an environment is the one that masks its data for previews."""
        return self.prepare != NONE and (self.data, self.prepare) == (environment, job)


def preview_name(branch: str) -> str:
    """Return the branch as a part of names and hosts. A hash distinguishes branches that had to be changed."""
    if re.fullmatch(NAME_PATTERN, branch):
        return branch
    start = re.sub(r"[^a-z0-9]+", "-", branch.lower()).strip("-")[: MAX_NAME_CHARS - _HASH_CHARS - 1].rstrip("-")
    digest = hashlib.sha256(branch.encode(errors="backslashreplace")).hexdigest()[:_HASH_CHARS]
    return f"{start}-{digest}" if start else digest


def side_host(name: str, host: str) -> str:
    """Return the further host of an environment for `name`, which is SERVICE or SERVICE-ENDPOINT. It differs from the
    environment's `host` in its first label only. A name that does not fit there is cut, and gets a hash."""
    room = _MAX_LABEL_CHARS - len(host.partition(".")[0]) - 1
    if len(name) > room > _HASH_CHARS + 1:
        name = f"{name[: room - _HASH_CHARS - 1].rstrip('-')}-{hashlib.sha256(name.encode()).hexdigest()[:_HASH_CHARS]}"
    return f"{name}-{host}"


def preview_deployment(base: str, branch: str) -> str:
    """Return the name of the deployment that previews a branch. `base`: that of production."""
    return f"{base}-{PREVIEW}-{preview_name(branch)}"


def is_postgres(service: "Service") -> bool:
    """Return whether the service is a PostgreSQL server that previews can get data for."""
    from zlayer.model.storage.written_data import find_database_mount, runs_postgres  # it imports this module

    has_password = not {"POSTGRES_PASSWORD", "POSTGRES_PASSWORD_FILE"}.isdisjoint(service.env)
    has_pgdata = service.data_place is None or service.data_place.by != "volume"  # the scripts of seeds need it
    mount = find_database_mount(service)
    return has_password and has_pgdata and runs_postgres(service) and mount is not None and bool(mount.name)
