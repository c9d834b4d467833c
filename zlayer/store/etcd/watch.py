"""A watch on etcd. It reads from its stream only when the caller asks for changes, so a slow caller delays only itself.

A broken stream is reopened at the same revision, on the next member, without the caller noticing. So is a stream from a
member that calls have left: one whose disk hangs keeps the stream open, but reports no changes.

After a member was removed, the caller must list again: that member may have reported changes that the others lack.
"""

import asyncio
from collections import deque
from types import TracebackType
from typing import Self

from zlayer.errors import CompactedError, InvalidError, StoreUnavailableError
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import WATCH
from zlayer.store.etcd.client import PAUSE_FIRST_S, EtcdClient
from zlayer.store.etcd.stream import BrokenStreamError, EtcdStream
from zlayer.store.etcd.wire_core import Wire, bounds
from zlayer.store.protocol import Revision, WatchBatch


class EtcdWatch:
    """Implements `protocol.Watch`."""

    def __init__(self, client: EtcdClient, wire: Wire, prefix: str, from_revision: Revision) -> None:
        if from_revision < 1:
            raise InvalidError(
                f"cannot watch from revision {from_revision}", fix="watch from 1, or from a list's revision + 1"
            )
        self._client = client
        self._wire = wire
        self._prefix = prefix
        self._removals = client.removals
        self._next = from_revision  # all events before this revision were delivered or queued
        self._queue: deque[WatchBatch] = deque()
        self._pieces: list[pb.Event] = []  # events of an incomplete response
        self._talk: EtcdStream[pb.WatchRequest, pb.WatchResponse] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        loop = asyncio.get_running_loop()
        broken_at: float | None = None
        while not self._queue:
            try:
                if self._talk is None:
                    async with asyncio.timeout(self._client.limits.try_timeout_s):
                        await self._open()
                else:
                    async with self._client.while_in_use(self._talk.endpoint):
                        self._take(await self._talk.receive())
                broken_at = None
            except (BrokenStreamError, TimeoutError) as exc:
                self._end()
                broken_at = broken_at or loop.time()
                if loop.time() - broken_at >= self._client.limits.try_timeout_s:
                    raise _lost(str(exc)) from exc
                await asyncio.sleep(PAUSE_FIRST_S)
            except BaseException:
                self._end()  # a cancelled caller may call this again
                raise
        return self._queue.popleft()

    async def _open(self) -> None:
        """Open the stream one revision earlier than needed.

        A watch that starts at the revision to which history was compacted silently misses deletes of that revision.
        """
        start, end = bounds(self._prefix)
        first = max(1, self._next - self._wire.offset - 1)
        self._talk = EtcdStream(self._client, WATCH, self._client.endpoint)
        request = pb.WatchCreate(key=start, range_end=end, start_revision=first, fragment=True)
        await self._talk.send(pb.WatchRequest(create=request))
        self._take(await self._talk.receive())

    def _take(self, answer: pb.WatchResponse) -> None:
        if answer.compact_revision:
            raise CompactedError(
                f"the history from revision {self._next} is gone",
                why=f"it is compacted up to {answer.compact_revision + self._wire.offset}",
                fix="list again, and watch from the list's revision + 1",
            )
        if self._removals != self._client.removals:
            raise CompactedError(
                f"the history before revision {self._next} may have changed",
                why="a member of the store was removed",
                fix="list again, and watch from the list's revision + 1",
            )
        if answer.canceled:
            raise BrokenStreamError(answer.cancel_reason)
        self._pieces += answer.events
        if self._pieces and not answer.fragment:
            self._queue += self._wire.batches(self._pieces, self._next)
            self._pieces = []
            if self._queue:
                self._next = self._queue[-1].revision + 1

    def _end(self) -> None:
        talk, self._talk, self._pieces = self._talk, None, []
        if talk is not None:
            talk.end()


def _lost(why: str) -> StoreUnavailableError:
    return StoreUnavailableError(
        "changes of the store cannot be received",
        why=why or "no member answers",
        fix="check on each server that zlayer runs and reaches the others: zlayer doctor",
    )
