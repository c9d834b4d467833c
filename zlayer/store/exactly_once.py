"""Repeats a transaction whose response was lost, without the risk that it runs twice.

A *receipt* is one of the transaction's puts that no other transaction makes, and that nothing changes soon afterwards:
for example an event, whose key contains its time. Every attempt requires that the receipt has not been written.
"""

import asyncio
import contextlib
from collections.abc import Sequence

from zlayer.errors import StoreError
from zlayer.store.protocol import (
    Compare,
    Operation,
    Put,
    Range,
    RangeResult,
    Revision,
    Store,
    TxnResult,
    UnconfirmedWriteError,
)

_PAUSE_S = 0.05


async def write_exactly_once(
    store: Store,
    guards: Sequence[Compare],
    writes: Sequence[Operation],
    *,
    receipt: Put,
    since: Revision,
    timeout_s: float,
) -> TxnResult:
    """Like `Store.txn`, but the result may lack the responses. `since` is a revision that the store has reached.

    Raises UnconfirmedWriteError only if no repetition has got a response within `timeout_s`.
    """
    deadline = asyncio.get_running_loop().time() + timeout_s
    guards = (*guards, Compare(receipt.key, "mod_revision", "<", since + 1))
    try:
        return await store.txn(guards, writes)
    except UnconfirmedWriteError:
        with contextlib.suppress(StoreError, TimeoutError):  # these errors would hide that the write may be done
            async with asyncio.timeout_at(deadline):
                return _read_outcome(await _repeat(store, guards, writes, receipt), receipt, since)
        raise


async def _repeat(store: Store, guards: Sequence[Compare], writes: Sequence[Operation], receipt: Put) -> TxnResult:
    while True:
        try:
            return await store.txn(guards, writes, (Range(receipt.key),))
        except UnconfirmedWriteError:
            await asyncio.sleep(_PAUSE_S)


def _read_outcome(result: TxnResult, receipt: Put, since: Revision) -> TxnResult:
    """Return a success if the repetition was refused because an earlier attempt had run."""
    match result:
        case TxnResult(succeeded=False, responses=(RangeResult(items=(stored,)),)):
            if stored.mod_revision > since and stored.value == receipt.value:
                return TxnResult(True, stored.mod_revision, ())
    return result
