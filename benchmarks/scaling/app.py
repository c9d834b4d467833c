"""The app of the scaling benchmark, which runs in a container: `python3 -c SOURCE THREADS START_S`.

`/work/MS` takes one of a few threads for that many milliseconds, also if its client has left, as in Django or Rails.
Each response names the address of its replica.
"""

import asyncio
import contextlib
import os
import signal
import sys
import time


async def serve(threads: int) -> None:
    """Answer requests on port 8080 for ever."""
    free = asyncio.Semaphore(threads)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        address = writer.get_extra_info("sockname")[0].encode()
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            while path := (await reader.readuntil(b"\r\n\r\n")).split()[1]:
                if path.startswith(b"/work/"):
                    async with free:
                        await asyncio.sleep(int(path.removeprefix(b"/work/")) / 1000)
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX-Replica: %s\r\n\r\n" % address)

    server = await asyncio.start_server(answer, port=8080, backlog=2048)
    await server.serve_forever()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    time.sleep(float(sys.argv[2]))  # the time that a real app needs to load
    asyncio.run(serve(int(sys.argv[1])))
