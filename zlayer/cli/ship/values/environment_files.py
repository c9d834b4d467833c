"""The files with a compose project's variables and secrets, of which an environment has its own: `.env.staging`.

Production's values must not reach an environment, whose keys and branches are trusted less.
"""

import os
import shlex
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.mounts.local_files import find_sent_text, has_own_file
from zlayer.cli.ship.repository import is_tracked
from zlayer.cli.spec.files import read_if_exists
from zlayer.convert.dotenv import read_env_file
from zlayer.convert.needs import Needs
from zlayer.convert.script_passwords import is_distinctive
from zlayer.convert.tokens import has_token
from zlayer.convert.variables import Variables
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.previews import PREVIEW


def find_own_file(path: str, environment: str) -> str:
    """Return the environment's file in the place of `path`; `path` itself if it has none."""
    return f"{path}.{environment}" if environment and has_own_file(path, f".{environment}") else path


def without_exported(variables: Mapping[str, str], dotenv: Path) -> dict[str, str]:
    """Return the caller's variables without those that have production's value, as after `source .env`. They would
    take precedence over the environment's file. Raises SpecError."""
    production = read_env_file(read_values_text(str(dotenv)), Variables(variables), dotenv.name)
    return {name: value for name, value in variables.items() if production.get(name) != value}


def require_own_files(needs: Needs, folder: Path, environment: str) -> list[str]:
    """Return the texts of production's files. Raises NotFoundError if the environment lacks its own for one."""
    paths = (*needs.env_files, *needs.optional_env_files, *needs.secret_files.values())
    texts = {os.path.relpath(path, folder): text for path in paths if (text := read_values_text(path).strip())}
    if shared := [name for name in texts if not has_own_file(folder / name, f".{environment}")]:
        copies = "; ".join(shlex.join(("cp", name, f"{name}.{environment}")) for name in shared)
        raise NotFoundError(
            f"there is no file {folder / shared[0]}.{environment}",
            why=f"{shared[0]} has production's values, which {environment} does not get",
            fix=f"{copies}; then replace production's passwords there",
        )
    return list(texts.values())


def describe_copied_passwords(source: Source, needs: Needs) -> Iterator[str]:
    """Yield a warning for each of an environment's own files that shares a password with production's."""
    values = {name: value.strip() for name, value in source.secrets.items() if _is_unique(value.strip())}
    for path in dict.fromkeys((*needs.env_files, *needs.optional_env_files, *needs.secret_files.values())):
        own = find_own_file(path, source.environment)
        texts = read_values_text(path), read_values_text(own)
        names = ", ".join(name for name, value in values.items() if all(value in text for text in texts))
        if names and not is_tracked(source.folder, path):
            yield f"warning: {os.path.relpath(own, source.folder)} has production's value of {names}. Replace it there"


def refuse_production_passwords(preview: Source, secrets: Mapping[str, str], texts: Collection[str]) -> None:
    """Raise InvalidError if a preview would get one of production's `secrets`. Only those in `texts` count: every
    branch can read the passwords that the compose file itself has."""
    values = {name: value.strip() for name, value in secrets.items()}
    names = {one: name for name, one in values.items() if _is_unique(one) and any(one in text for text in texts)}
    why = "each key for previews could read it"
    for value, name in names.items():
        if any(value in text for text in (preview.text, *preview.secrets.values())):
            fix = f"write another value in .env.{PREVIEW}, or in the other file for previews that has it"
            raise InvalidError(f"the preview would get production's password {name}", why=why, fix=fix)
    if found := find_sent_text(preview.parse(), preview.folder, names):
        path, value = found
        fix = f"write {path}.{PREVIEW} without it, which previews get in its place"
        raise InvalidError(f"the mounted file {path} has production's password {names[value]}", why=why, fix=fix)


def _is_unique(secret: str) -> bool:
    return is_distinctive(secret) or has_token(secret)


def read_values_text(path: str) -> str:
    """Return the text of a file with variables or a secret; empty if it is missing."""
    return decode_text(read_if_exists(path) or b"", errors="replace")
