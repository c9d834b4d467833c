"""Logs of a replica on another node: whether they ended, or the node disconnected."""

import asyncio
from collections.abc import AsyncGenerator, Sequence

import pytest
from rig.waiting import until

from zlayer.errors import UnreachableError
from zlayer.link.reverse_calls import AnswerPart, LogRequest, ReverseCall, ReverseCalls
from zlayer.link.wire_core import decode, encode
from zlayer.model.ids import AllocationId, NodeId

NODE = NodeId("n2")


async def parts_of(parts: Sequence[AnswerPart]) -> AsyncGenerator[bytes, None]:
    for part in parts:
        yield encode(part)


async def read(*parts: AnswerPart) -> int:
    """Send parts as a node does, and return how many the reader receives. Raises the reader's error."""
    reverse_calls = ReverseCalls()
    stream = reverse_calls.calls_for(NODE)
    call = asyncio.ensure_future(anext(stream))
    await until(lambda: reverse_calls.has(NODE))

    async def answer() -> None:
        number = decode(await call, ReverseCall).id
        await reverse_calls.handle_answer(NODE, parts_of([AnswerPart(id=number, has_end=parts[0].has_end), *parts[1:]]))

    answering = asyncio.create_task(answer())
    try:
        return len(
            [line async for line in reverse_calls.logs(NODE, LogRequest(allocation=AllocationId("a"), attempt=1))]
        )
    finally:
        await answering
        await stream.aclose()


async def test_an_interrupted_answer_raises_an_error() -> None:
    with pytest.raises(UnreachableError, match="the node disconnected"):
        await read(AnswerPart(has_end=True), AnswerPart())
    assert await read(AnswerPart(has_end=True), AnswerPart(), AnswerPart(is_end=True)) == 0


async def test_answers_of_the_first_releases_have_no_end_mark() -> None:
    assert await read(AnswerPart(), AnswerPart()) == 0
