"""Reads the body of an HTTP response up to a limit. A single read returns only the bytes that have arrived."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:  # slow to import, and the client does not install it
    import aiohttp


async def read_start(response: "aiohttp.ClientResponse", size_bytes: int) -> bytes:
    """Return the first `size_bytes` of the body, or all of a shorter body. The session's timeout applies."""
    body = bytearray()
    while len(body) < size_bytes and (piece := await response.content.read(size_bytes - len(body))):
        body += piece
    return bytes(body)


async def read_whole(response: "aiohttp.ClientResponse", max_bytes: int) -> bytes:
    """Return the whole body. Raises ValueError if it has more than `max_bytes`."""
    body = await read_start(response, max_bytes + 1)
    if len(body) > max_bytes:
        raise ValueError(f"{response.url} has more than {max_bytes} bytes")
    return body
