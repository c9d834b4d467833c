"""Creates the secrets that a file names by `$R:`, in the transaction of its deploy. Pure."""

from collections.abc import Callable, Sequence
from typing import TypeAlias

from zlayer.control.changes import StoredState
from zlayer.control.secrets.secrets_core import plan_generated
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment
from zlayer.model.security.secrets import SecretRecord, SecretValue, generated_prefix
from zlayer.store import Compare, Operation, version_key

Generate: TypeAlias = Callable[[SecretRecord], SecretValue]  # returns a sealed random value


def find_new_secrets(stored: StoredState, asked: Deployment, before: Deployment | None) -> Sequence[SecretRecord]:
    """Return the secrets that a deploy of `asked` creates. Raises InvalidError."""
    if before is not None and before.generated and not asked.generated:
        _check_still_expanded(asked, before)
    if not asked.generated:
        return ()
    existing = {key[0] for key in stored.cache.snapshot(stored.tables.secrets)}
    revisions = (record.value.spec for record in stored.cache.snapshot(stored.tables.revisions).values())
    return plan_generated(asked, existing, revisions, stored.now)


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
