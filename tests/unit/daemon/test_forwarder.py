"""Forwarding requests while another node does not answer."""

import asyncio

from rig.waiting import DEADLINE_S

from zlayer.daemon.cluster.forwarder import Forwarder
from zlayer.errors import ConflictError


async def test_a_call_without_an_answer_delays_no_other_request() -> None:
    sent: asyncio.Queue[str] = asyncio.Queue()

    async def send(name: str) -> None:
        if name == "silent":
            await asyncio.Event().wait()
        if name == "refused":
            raise ConflictError("it cannot be")
        await sent.put(name)

    forwarder = Forwarder(send)
    turn = asyncio.create_task(forwarder.turn())
    try:
        async with asyncio.timeout(DEADLINE_S):
            for name in ("silent", "refused", "first"):
                forwarder.note(name)
            assert await sent.get() == "first"
            forwarder.note("second")
            assert await sent.get() == "second"
    finally:
        turn.cancel()
        await asyncio.gather(turn, return_exceptions=True)
