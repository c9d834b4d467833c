"""Finds out where the programs of a replica listen, for the first ship of an app."""

import asyncio
import contextlib

import httptools

from zlayer.model.why import PortSurvey
from zlayer.node.probes import request_response
from zlayer.node.runtime import read_listening_ports

ANSWER_S = 1.0
MAX_ASKED = 8  # ports
_REQUEST = b"GET / HTTP/1.1\r\nHost: localhost\r\nUser-Agent: zlayer-health\r\nConnection: close\r\n\r\n"


async def survey_ports(pid: int, address: str, *, asks_http: bool) -> PortSurvey:
    """Return the open ports of the process' network namespace. `asks_http`: send a request to each at `address`."""
    listening = await asyncio.to_thread(read_listening_ports, pid)
    asked = listening.ports[:MAX_ASKED] if asks_http and address else ()
    answers = await asyncio.gather(*(_answers_http(address, port) for port in asked))
    http = tuple(port for port, has_answered in zip(asked, answers, strict=True) if has_answered)
    return PortSurvey(ports=listening.ports, loopback=listening.loopback, http=http)


async def _answers_http(address: str, port: int) -> bool:
    with contextlib.suppress(OSError, TimeoutError, httptools.HttpParserError):
        async with asyncio.timeout(ANSWER_S):
            return await request_response(await asyncio.open_connection(address, port), _REQUEST) is not None
    return False
