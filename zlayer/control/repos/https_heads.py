"""Reads the head of a branch by one HTTPS request (gitprotocol-v2(5), `ls-refs`).

git needs 50 ms of CPU time for this, mostly to load the machine's CAs. Only a plain answer counts here: git handles
redirects, proxies and older servers, and explains each failure.
"""

import asyncio
import base64
import contextlib
import re
from urllib.parse import unquote

from zlayer.base.ca_bundles import shared_tls_context
from zlayer.model.repos.address_core import Address, parse_address
from zlayer.model.repos.git_core import TOKEN_USER, GitAccess

ANSWER_S = 10.0
_MAX_ANSWER_BYTES = 64 << 10
_COMMIT_CHARS = 40


async def read_https_head(access: GitAccess, branch: str) -> str:
    """Return the commit; empty: ask git."""
    address, ref = parse_address(access.url), f"refs/heads/{branch}".encode()
    if address.scheme != "https" or any(name.upper() == "HTTPS_PROXY" for name in access.proxies):
        return ""
    line = re.compile(b"%04x([0-9a-f]{%d}) %s\n" % (len(ref) + _COMMIT_CHARS + 6, _COMMIT_CHARS, re.escape(ref)))
    with contextlib.suppress(OSError, UnicodeError):  # includes a timeout and each error of TLS
        async with asyncio.timeout(ANSWER_S):
            answer = await _exchange(address, _write_request(address, access.token, ref))
        if answer.startswith(b"HTTP/1.1 200 ") and (found := line.search(answer)):
            return found[1].decode()
    return ""


async def _exchange(address: Address, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(address.host, address.port or 443, ssl=shared_tls_context())
    try:
        writer.write(request)
        answer = b""
        while len(answer) < _MAX_ANSWER_BYTES and (piece := await reader.read(_MAX_ANSWER_BYTES)):
            answer += piece
        return answer
    finally:
        writer.transport.abort()


def _write_request(address: Address, token: str, ref: bytes) -> bytes:
    body = _packet(b"command=ls-refs\n") + b"0001" + _packet(b"ref-prefix %s\n" % ref) + b"0000"
    lines = [
        f"POST {address.path.rstrip('/')}/git-upload-pack HTTP/1.1",
        f"Host: {address.authority}",
        "User-Agent: git/zlayer",  # some hosts serve only clients whose name starts so
        "Git-Protocol: version=2",
        "Content-Type: application/x-git-upload-pack-request",
        f"Content-Length: {len(body)}",
        "Connection: close",
    ]
    if token:
        login = base64.b64encode(f"{unquote(address.user) or TOKEN_USER}:{token}".encode()).decode()
        lines.append(f"Authorization: Basic {login}")
    return "".join(f"{line}\r\n" for line in (*lines, "")).encode("ascii") + body


def _packet(text: bytes) -> bytes:
    return b"%04x%s" % (len(text) + 4, text)
