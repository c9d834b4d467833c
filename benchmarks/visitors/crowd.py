"""`python crowd.py HOST PORT PATIENCE_S RATE:SECONDS…`: visitors arrive at random, each on a new loopback connection.

Prints a JSON list with a pair for each visitor: the second of its arrival, and its wait, or null without status 200.
"""

import asyncio
import json
import random
import sys
import time

import uvloop

LATE_S = 0.5  # on a busy machine, later visitors stay away: they would come in a burst, during the next phase


async def visit(host: str, port: int, patience_s: float) -> float | None:
    """Return the seconds until the whole response has arrived; None: the visitor was refused, or has left."""
    begun = time.monotonic()
    try:
        async with asyncio.timeout(patience_s):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                writer.write(f"GET /work HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
                response = await reader.read()
            finally:
                writer.close()
    except OSError:  # includes TimeoutError
        return None
    return time.monotonic() - begun if response.startswith(b"HTTP/1.1 200") else None


async def main(host: str, port: str, patience_s: str, *phases: str) -> None:
    """Run the phases, one after another."""
    drawn, begun, at_s, end_s = random.Random(1), time.monotonic(), 0.0, 0.0
    visits: list[tuple[float, float | None]] = []

    async def record_visit(arrival_s: float) -> None:
        visits.append((arrival_s, await visit(host, int(port), float(patience_s))))

    async with asyncio.TaskGroup() as group:
        for phase in phases:
            rate, seconds = map(float, phase.split(":"))
            end_s += seconds
            while at_s < end_s:
                ahead_s = begun + at_s - time.monotonic()
                if ahead_s > 0:
                    await asyncio.sleep(ahead_s)
                if ahead_s > -LATE_S:
                    group.create_task(record_visit(at_s))
                at_s += drawn.expovariate(rate)
    print(json.dumps(visits))


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
