"""`python crowd.py HOST PORT PATIENCE_S RATE:SECONDS…`: visitors arrive at random, each on a new loopback connection.

Prints a JSON list with a pair for each visitor: the second of its arrival, and its wait, or null without status 200.
"""

import asyncio
import json
import random
import sys
import time

LATE_S = 1.0  # later arrivals would come in a burst, and distort the phase that follows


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
    visits = []
    async with asyncio.TaskGroup() as group:
        for phase in phases:
            rate, seconds = map(float, phase.split(":"))
            end_s += seconds
            while at_s < end_s:
                ahead_s = begun + at_s - time.monotonic()
                if ahead_s < -LATE_S:
                    sys.exit("the visitors arrive too late, because the machine is busy: run nothing else")
                if ahead_s > 0:
                    await asyncio.sleep(ahead_s)
                visits.append((at_s, group.create_task(visit(host, int(port), float(patience_s)))))
                at_s += drawn.expovariate(rate)
    print(json.dumps([(at_s, task.result()) for at_s, task in visits]))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
