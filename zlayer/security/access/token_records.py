"""Records the tokens that users create, so that they can be listed. Verifying a token needs no record."""

import logging

from zlayer.errors import StoreError
from zlayer.model.security.access import AccessTokenRecord
from zlayer.store import Tables

log = logging.getLogger(__name__)

_MAX_DELETIONS = 64  # bounds the size of a transaction


async def record_token(tables: Tables, record: AccessTokenRecord) -> None:
    """Store a new token's record, and delete expired ones. A failure is only logged: an operator also needs a token
    while the store accepts no writes."""
    table, view = tables.access_tokens, record.view
    try:
        first = (await table.list(limit=_MAX_DELETIONS)).items  # the keys sort by expiry
        expired = [table.op_delete(stored.key) for stored in first if stored.value.view.expires_at <= view.made_at]
        await tables.store.txn((), (table.op_put(f"{int(view.expires_at):012d}-{view.id}", record), *expired))
    except StoreError as exc:
        log.warning("token not recorded", extra={"token": view.id, "to": view.name, "why": str(exc)})
