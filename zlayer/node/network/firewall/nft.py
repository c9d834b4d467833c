"""Loads nftables rules through libnftables (libnftables(3)), the library behind nft(8).

Starting nft for each change takes ten times as long. nft is used where the library is missing, and on nodes with
several hundred containers: the library waits with select(2), which crashes the process for a descriptor of 1,024 or
more.
"""

import asyncio
import contextlib
import ctypes
import functools
import os
import struct

from zlayer.base import process
from zlayer.errors import NetworkError, ProcessFailedError
from zlayer.node.network.linux.netlink_socket import NetlinkSocket, attribute, attributes_of, list_attributes, request

LIBRARY = "libnftables.so.1"
MAX_DESCRIPTOR = 896  # below FD_SETSIZE (1,024), because other threads open files meanwhile
FIX = "check that `nft list ruleset` works: a kernel without nf_tables cannot isolate containers"
_NETLINK_NETFILTER = 12
_GET_GENERATION = (10 << 8) | 16  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETGEN
_NFGENMSG = bytes(4)  # struct nfgenmsg
_GENERATION_ID = 1  # NFTA_GEN_ID, in network order
_GENERATION_TIMEOUT_S = 1.0
_GET_ELEMENTS = (10 << 8) | 13  # NFT_MSG_GETSETELEM
_DUMP = 0x300  # NLM_F_DUMP
_NFGENMSG_INET = bytes((1, 0, 0, 0))  # NFPROTO_INET
_LIST_TABLE, _LIST_SET, _LIST_ELEMENTS = 1, 2, 3  # NFTA_SET_ELEM_LIST_…
_ELEMENT_KEY = _DATA_VALUE = 1  # NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE


async def load(text: str, *, timeout_s: float) -> None:
    """Apply the rules in one transaction. Calls must not overlap. Raises ProcessFailedError, MissingToolError."""
    if _library() is None or _next_descriptor() >= MAX_DESCRIPTOR:
        await process.run(["nft", "-f", "-"], stdin=text.encode(), timeout_s=timeout_s, fix=FIX, is_vital=True)
        return
    try:
        async with asyncio.timeout(timeout_s):
            error = await asyncio.to_thread(_run, text.encode())
    except TimeoutError as exc:
        raise ProcessFailedError(f"nftables did not answer within {timeout_s:g} s", fix=FIX) from exc
    if error is not None:
        raise ProcessFailedError("nftables refused a change", why=error[-2000:], fix=FIX)


def read_generation() -> int | None:
    """Return the number of the last nftables change by any program; None if the kernel does not report it.

    Unchanged rules need no new listing: reading this counter takes microseconds, a listing a process and milliseconds.
    """
    try:
        channel = NetlinkSocket(_NETLINK_NETFILTER, _GENERATION_TIMEOUT_S)
    except NetworkError:
        return None
    try:
        answers = channel.dump(request(_GET_GENERATION, 0, _NFGENMSG, "ask for the generation of nftables"))
    except NetworkError:
        return None
    finally:
        channel.close()
    values = [attributes_of(answer, len(_NFGENMSG)).get(_GENERATION_ID, b"") for answer in answers]
    return struct.unpack("!I", values[0])[0] if values and len(values[0]) == 4 else None


def list_links(table: str, name: str) -> frozenset[str]:
    """Return the elements of a set of links, without a process; none if the set cannot be read."""
    names = attribute(_LIST_TABLE, f"{table}\0".encode()) + attribute(_LIST_SET, f"{name}\0".encode())
    try:
        with contextlib.closing(NetlinkSocket(_NETLINK_NETFILTER, _GENERATION_TIMEOUT_S)) as channel:
            answers = channel.dump(request(_GET_ELEMENTS, _DUMP, _NFGENMSG_INET + names, "list the set", name))
    except NetworkError:
        return frozenset()
    lists = (attributes_of(answer, len(_NFGENMSG)).get(_LIST_ELEMENTS, b"") for answer in answers)
    keys = (attributes_of(element, 0)[_ELEMENT_KEY] for body in lists for _, element in list_attributes(body, 0))
    return frozenset(attributes_of(key, 0)[_DATA_VALUE].partition(b"\0")[0].decode() for key in keys)


def _next_descriptor() -> int:
    descriptor = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    os.close(descriptor)
    return descriptor


@functools.cache
def _library() -> ctypes.CDLL | None:
    try:
        library = ctypes.CDLL(LIBRARY)
    except OSError:
        return None
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
    return library


def _run(text: bytes) -> str | None:
    """Apply the rules; return the error text, or None on success.

    Uses a new context each time, because a context caches the kernel's state, which may be outdated.
    """
    lib = _library()
    assert lib is not None  # noqa: S101  (checked by the caller)
    context = ctypes.c_void_p(lib.nft_ctx_new(0))
    if context.value is None:
        return "no memory, or no netlink socket"
    try:
        lib.nft_ctx_buffer_error(context)
        lib.nft_ctx_buffer_output(context)
        if lib.nft_run_cmd_from_buffer(context, text) == 0:
            return None
        message: bytes | None = lib.nft_ctx_get_error_buffer(context)
        return (message or b"").decode(errors="replace").strip() or "nftables gave no reason"
    finally:
        lib.nft_ctx_free(context)
