"""Encodes a tar file as literal bytes and references to chunks that a node has (docs/deltas.md).

The chunks are those of csrc/blob/chunks.c. Any input is encoded without loss: what is no plain file becomes a literal.
"""

import hashlib
import re
import struct
import sys
from collections.abc import Callable, Iterator, Mapping

from pyfastcdc import FastCDC

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_MAGIC = b"ZLD1"
_INSTRUCTION = struct.Struct("<i")
_HASH_BYTES = 8
_BLOCK_BYTES = 512
_HEAD_BYTES = 16  # belong to no chunk: a .pyc file has the time of its source there
_TINY_FILE_BYTES = 64
_SMALL_FILE_BYTES = 32 << 10
_CUTTER = FastCDC(16 << 10, min_size=4 << 10, max_size=64 << 10, normalized_chunking=1)
_READ_BYTES = 1 << 20
_FLUSH_BYTES = 16 << 20  # of the tar file; the node rebuilds one part while the next one is encoded
_LEVEL = 6
_LOCAL_LEVEL = -1000  # nearly a copy: a unix socket is faster than any compression
_SIZE = re.compile(rb" *([0-7]+)[ \0]*")

_Read = Callable[[int], bytes]
_Pieces = Iterator[tuple[bytes | memoryview, bool]]  # parts of a tar file; True: a chunk, False: literal bytes


def number_chunks(hashes: bytes) -> dict[bytes, int]:
    """Return the number of each hash in a node's list."""
    return {hashes[at : at + _HASH_BYTES]: at // _HASH_BYTES for at in range(0, len(hashes), _HASH_BYTES)}


def encode_delta(read: _Read, numbers: Mapping[bytes, int], *, is_remote: bool = True) -> Iterator[bytes]:
    """Yield the compressed delta in pieces. `read` returns fewer bytes than requested only at the tar file's end."""
    compressor = zstd.ZstdCompressor(_LEVEL if is_remote else _LOCAL_LEVEL)
    output, literal = bytearray(_MAGIC), bytearray()
    next_number = unflushed_bytes = 0

    def end_literal() -> None:
        if literal:
            output.extend(_INSTRUCTION.pack(2 * len(literal)))
            output.extend(literal)
            literal.clear()

    for piece, is_chunk in _cut_tar(read) if numbers else _read_literals(read, sys.maxsize):
        number = numbers.get(hashlib.sha256(piece).digest()[:_HASH_BYTES]) if is_chunk else None
        if number is None:
            literal += piece
        else:
            end_literal()
            output += _INSTRUCTION.pack(2 * (number - next_number) + 1)
            next_number = number + 1
        unflushed_bytes += len(piece)
        if len(output) + len(literal) >= _READ_BYTES or unflushed_bytes >= _FLUSH_BYTES:
            end_literal()
            yield compressor.compress(output, compressor.FLUSH_BLOCK)
            output.clear()
            unflushed_bytes = 0
    end_literal()
    yield compressor.compress(output + _INSTRUCTION.pack(0), compressor.FLUSH_FRAME)


def _cut_tar(read: _Read) -> _Pieces:
    while header := read(_BLOCK_BYTES):
        yield header, False
        size = _SIZE.fullmatch(header, 124, 136)
        size_bytes = int(size[1], 8) if size else 0
        literal_bytes = -size_bytes % _BLOCK_BYTES
        if size_bytes <= _TINY_FILE_BYTES or header[156:157] not in b"0\x007":
            literal_bytes += size_bytes
        else:
            yield read(_HEAD_BYTES), False
            if size_bytes <= _SMALL_FILE_BYTES:
                yield read(size_bytes - _HEAD_BYTES), True
            else:
                yield from _cut_file(read, size_bytes - _HEAD_BYTES)
        yield from _read_literals(read, literal_bytes)


def _cut_file(read: _Read, left_bytes: int) -> _Pieces:
    rest = b""
    while left_bytes and (piece := read(min(left_bytes, _READ_BYTES))):
        left_bytes -= len(piece)
        content, rest = rest + piece, b""
        for chunk in _CUTTER.cut_buf(content):
            if left_bytes and chunk.offset + chunk.length == len(content):  # the chunk continues in the next piece
                rest = content[chunk.offset :]
            else:
                yield chunk.data, True
    yield rest, False


def _read_literals(read: _Read, left_bytes: int) -> _Pieces:
    while left_bytes and (piece := read(min(left_bytes, _READ_BYTES))):
        left_bytes -= len(piece)
        yield piece, False
