"""Creates the secrets that a file names by `$R:`, in the transaction of its deploy. Pure."""

from collections.abc import Callable, Sequence
from typing import TypeAlias

from zlayer.control.changes import StoredState
from zlayer.control.secrets.secrets_core import plan_generated
from zlayer.errors import ConflictError, InvalidError
from zlayer.model.deployment import Deployment, env_source
from zlayer.model.security.secrets import SecretRecord, SecretValue, generated_prefix
from zlayer.model.storage.stored_passwords import DATABASE_FOLDERS, PASSWORD_VARIABLES
from zlayer.store import Compare, Operation, version_key

Generate: TypeAlias = Callable[[SecretRecord], SecretValue]  # returns a sealed random value


def find_new_secrets(stored: StoredState, asked: Deployment, before: Deployment | None) -> Sequence[SecretRecord]:
    """Return the secrets that a deploy of `asked` creates. Raises ConflictError, InvalidError."""
    if before is not None and before.generated and not asked.generated:
        _check_still_expanded(asked, before)
    if not asked.generated:
        return ()
    existing = {key[0] for key in stored.cache.snapshot(stored.tables.secrets)}
    revisions = (record.value.spec for record in stored.cache.snapshot(stored.tables.revisions).values())
    records = plan_generated(asked, existing, revisions, stored.now)
    if records:
        _check_databases_are_new(stored, asked, {record.name for record in records})
    return records


def write_secrets(
    stored: StoredState, records: Sequence[SecretRecord], generate: Generate | None
) -> Sequence[Compare | Operation]:
    """Return the guards and writes that create the secrets. Without `generate`, they have no values: for a plan."""
    names, values = stored.tables.secrets, stored.tables.secret_values
    parts: list[Compare | Operation] = []
    for record in records:
        key = version_key(record.name, record.version)
        parts += [names.compare(stored.find(names, record.name)), names.op_put(record.name, record)]
        parts.append(values.op_put(key, generate(record)) if generate else values.op_delete(key))
    return parts


def _check_still_expanded(asked: Deployment, before: Deployment) -> None:
    """Raise InvalidError if the file has lost the key that made `$R:` a reference: its text would be the password."""
    names = {name.removeprefix(generated_prefix(before.name)) for name in before.generated}
    for service in asked.services.values():
        texts = (*service.env.values(), *(file.content or "" for file in service.files))
        for name in names:
            if any(text == f"$R:{name}" or f"${{R:{name}}}" in text for text in texts):
                raise InvalidError(
                    f"{service.name} would get the text $R:{name} in the place of its generated secret",
                    where=f"services.{service.name}",
                    why="$R: is replaced only in a file with `expand`, `environments`, `release` or a database",
                    fix="write `expand: true` at the top of the file",
                )


def _check_databases_are_new(stored: StoredState, asked: Deployment, new: set[str]) -> None:
    """Raise ConflictError for a new password of a database that has data: the image sets it only in an empty volume."""
    records = stored.cache.snapshot(stored.tables.volumes).items()
    volumes = {key[1] for key, record in records if key[0] == asked.key and not record.value.is_for_preview}
    for service in asked.services.values():
        used = (one.name for one in service.volumes if one.target.startswith(DATABASE_FOLDERS))
        volume = next((name for name in used if name in volumes), None)
        for variable in PASSWORD_VARIABLES if volume is not None else ():
            source, secret = env_source(service.env.get(variable, ""))
            if source == "secret" and secret in new:
                raise ConflictError(
                    f"{asked.name}/{service.name} cannot get a generated password",
                    where=f"services.{service.name}.env.{variable}",
                    why=f"its volume {volume} exists, and the database in it keeps the password that it has",
                    fix=f"write the present {variable} in env, or store it: zlayer secret set {secret} --grant "
                    f"{asked.name}. To start without the data, give the volume another name",
                )
