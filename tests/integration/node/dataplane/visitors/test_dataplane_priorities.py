"""The order of the streams on an HTTP/2 connection whose client reads slowly."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator

import pytest
from hyperframe.frame import DataFrame, SettingsFrame, WindowUpdateFrame
from rig.node.dataplane.h2_client import PREFACE, RawH2
from rig.node.dataplane.proxy import Plane, backend, route, until
from rig.node.dataplane.visitors import App, running_app, visitor

from zlayer.config import MIB
from zlayer.model.deployment import Timeouts

pytestmark = pytest.mark.root
WIDE = 2**30
SLOW_S = 0.01  # after each frame: the client is slower than the proxy, also with sanitizers


@contextlib.asynccontextmanager
async def browser(
    plane: Plane, timeouts: Timeouts | None = None, window: int = WIDE
) -> AsyncIterator[tuple[RawH2, App]]:
    """Connect with large windows for the streams, and this window for the connection."""
    async with running_app() as app:
        plane.serve(route(backend(app.port), timeouts=timeouts))
        async with visitor(plane.port) as streams:
            raw = RawH2(*streams)
            await raw.write(PREFACE, SettingsFrame(0, settings={SettingsFrame.INITIAL_WINDOW_SIZE: WIDE}))
            if window > 65535:
                await raw.write(WindowUpdateFrame(0, window_increment=window - 65535))
            yield raw, app


async def ask(raw: RawH2, app: App, stream: int, size: int, priority: str = "") -> None:
    """Send a request, and wait until the proxy has read its whole response."""
    fields = [(":method", "GET"), (":scheme", "http"), (":authority", "test"), (":path", f"/length/{size}")]
    await raw.write(raw.request(stream, fields + ([("priority", priority)] if priority else [])))
    await until(lambda: app.finished == (stream + 1) // 2, "the response is read")


async def count_until_end(raw: RawH2, stream: int, *, acknowledges: bool = False, pause_s: float = 0) -> Counter[int]:
    """Return the bytes of each stream that arrive between the first and the last bytes of this one."""
    counts: Counter[int] = Counter()
    while True:
        frame = await raw.read_until(DataFrame)
        assert isinstance(frame, DataFrame)
        if counts or frame.stream_id == stream:
            counts[frame.stream_id] += len(frame.data)
        if frame.stream_id == stream and "END_STREAM" in frame.flags:
            return counts
        if acknowledges:
            await raw.write(WindowUpdateFrame(0, window_increment=len(frame.data)))
        await asyncio.sleep(pause_s)


@pytest.mark.parametrize("window", [WIDE, 65535])
async def test_an_urgent_response_overtakes_a_download_which_keeps_a_small_share(plane: Plane, window: int) -> None:
    async with browser(plane, window=window) as (raw, app):
        await ask(raw, app, 1, 2 * MIB, "u=3, i")
        await ask(raw, app, 3, 1500_000, "u=0")
        counts = await count_until_end(raw, 3, acknowledges=True, pause_s=SLOW_S)
        assert 30_000 < counts[1] < 400_000  # a narrow window shortens the frames of the share


async def test_responses_without_a_priority_take_turns(plane: Plane) -> None:
    async with browser(plane) as (raw, app):
        await ask(raw, app, 1, 2 * MIB)
        await ask(raw, app, 3, 600_000)
        assert 400_000 < (await count_until_end(raw, 3, pause_s=SLOW_S))[1] < 1000_000


@pytest.mark.long
async def test_a_postponed_stream_is_no_slow_client(plane: Plane) -> None:
    """The connection's window limits all streams, and the last ones get their share later than the time limit."""
    async with browser(plane, Timeouts(idle_s=1.0), window=65535) as (raw, app):
        for stream in range(1, 16, 2):
            fields = [(":method", "GET"), (":scheme", "http"), (":authority", "test"), ("priority", f"u={stream // 2}")]
            await raw.write(raw.request(stream, [(":path", f"/length/{MIB if stream == 1 else 90_000}"), *fields]))
        await count_until_end(raw, 15, acknowledges=True, pause_s=0.02)
        assert plane.endpoint().failures == {}
        assert app.finished == 8
