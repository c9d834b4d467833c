"""Creates the secrets that a file names by `$R:`, in the transaction of its deploy. Pure."""

from collections.abc import Callable, Sequence
from typing import TypeAlias

from zlayer.control.changes import StoredState
from zlayer.control.secrets.secrets_core import plan_generated
from zlayer.model.deployment import Deployment
from zlayer.model.security.secrets import SecretRecord, SecretValue
from zlayer.store import Compare, Operation, version_key

Generate: TypeAlias = Callable[[SecretRecord], SecretValue]  # returns a sealed random value


def find_new_secrets(stored: StoredState, asked: Deployment) -> Sequence[SecretRecord]:
    """Return the secrets that a deploy of `asked` creates."""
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
