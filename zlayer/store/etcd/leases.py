"""Renews leases over a single stream. etcd answers renewals in order, and writes nothing to the disk for them."""

import asyncio

from zlayer.errors import LeaseExpiredError
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import KEEP
from zlayer.store.etcd.client import PAUSE_FIRST_S, EtcdClient, unreachable
from zlayer.store.etcd.stream import BrokenStreamError, EtcdStream


class LeaseKeeper:
    """Opens the stream for the first lease, and again after it breaks or calls have left its member."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._turn = asyncio.Lock()
        self._talk: EtcdStream[pb.KeepRequest, pb.KeepResponse] | None = None

    async def keep(self, lease: int) -> None:
        """Renew a lease. Raises LeaseExpiredError, StoreUnavailableError."""
        loop, limits = asyncio.get_running_loop(), self._client.limits
        deadline = loop.time() + limits.call_timeout_s
        while True:
            try:
                async with self._turn, asyncio.timeout(limits.try_timeout_s):
                    left_s = await self._ask(lease)
                break
            except (BrokenStreamError, TimeoutError) as exc:
                if loop.time() >= deadline:
                    raise unreachable(self._client.endpoint, str(exc)) from exc
            await asyncio.sleep(PAUSE_FIRST_S)
        if left_s <= 0:
            raise LeaseExpiredError(f"there is no lease {lease}", why="it ended or was revoked", fix="grant a new one")

    async def _ask(self, lease: int) -> int:
        if self._talk is not None and self._talk.endpoint != self._client.endpoint:
            # A former leader whose disk hangs still answers, and calls each lease that it does not know expired
            self._talk.end()
            self._talk = None
        talk = self._talk or EtcdStream(self._client, KEEP, self._client.endpoint)
        # kept only after a response: a stream that failed, or whose caller was cancelled, is not reused
        self._talk = None
        try:
            await talk.send(pb.KeepRequest(id=lease))
            answer = await talk.receive()
        except BaseException:
            talk.end()
            raise
        self._talk = talk
        return answer.ttl
