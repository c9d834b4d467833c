"""The visitors of one site, run in its node's namespaces: `python site_client.py PORT RPS SECONDS WORK_MS SEED`.

Sends an open-loop load to the local proxy, on connections that stay open. Prints a JSON list with the seconds of each
request and the address of the replica that answered; the address is empty if the client has left without an answer.
"""

import asyncio
import contextlib
import json
import random
import re
import sys
import time

PATIENCE_S = 5.0
_REPLICA = re.compile(rb"^HTTP/1.1 200 .*^x-replica: (\S+)", re.IGNORECASE | re.MULTILINE | re.DOTALL)


async def send_load(port: int, rps: float, length_s: float, work_ms: int, seed: int) -> list[tuple[float, str]]:
    """Return the result of each request."""
    idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def ask() -> tuple[float, str]:
        begun = time.monotonic()
        reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /work/%d HTTP/1.1\r\nHost: shop\r\n\r\n" % work_ms)
        with contextlib.suppress(OSError, EOFError):  # TimeoutError is an OSError
            if replica := _REPLICA.search(await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), PATIENCE_S)):
                idle.append((reader, writer))
                return time.monotonic() - begun, replica[1].decode()
        writer.close()
        return PATIENCE_S, ""

    drawn, zero, at, tasks = random.Random(seed), time.monotonic(), 0.0, []
    async with asyncio.TaskGroup() as group:
        while (at := at + drawn.expovariate(rps)) < length_s:
            await asyncio.sleep(zero + at - time.monotonic())
            tasks.append(group.create_task(ask(), name="request"))
    for _, writer in idle:
        writer.close()
    return [task.result() for task in tasks]


if __name__ == "__main__":
    words = sys.argv[1:]
    json.dump(
        asyncio.run(send_load(int(words[0]), float(words[1]), float(words[2]), int(words[3]), int(words[4]))),
        sys.stdout,
    )
