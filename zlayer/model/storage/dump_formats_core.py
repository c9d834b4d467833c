"""Recognizes the dumps that `zlayer db load` takes by their first and last bytes. Pure."""

import re
import zlib
from collections.abc import Iterator, Mapping
from typing import Literal

from zlayer.errors import InvalidError
from zlayer.model.storage.written_data import PRODUCTS, Engine

DumpFormat = Literal["sql", "pg_restore", "mongorestore", "rdb"]

HEAD_BYTES = 64 * 1024  # enough to recognize a dump, also behind a long header of gzip
TAIL_BYTES = 4096
GZIP = b"\x1f\x8b"
_PIECE_BYTES = 256 * 1024
_GZIP_BITS = 16 + zlib.MAX_WBITS  # with the header and the checksum of gzip
_OTHER_PACKERS = {b"\xfd7zXZ\0": "xzcat", b"\x28\xb5\x2f\xfd": "zstdcat", b"BZh": "bzcat", b"PK\3\4": "unzip -p"}
_SIGNATURES: Mapping[bytes, tuple[Engine, DumpFormat]] = {
    b"PGDMP": ("postgres", "pg_restore"),
    b"toc.dat\0": ("postgres", "pg_restore"),  # the first entry of `pg_dump --format=tar`
    b"\x6d\xe2\x99\x81": ("mongodb", "mongorestore"),
    b"REDIS": ("redis", "rdb"),
    b"VALKEY": ("redis", "rdb"),  # since Valkey 9
}
# The text with which a program starts its dump → the engine, and the text with which it ends
_FRAMES: Mapping[bytes, tuple[Engine, bytes]] = {
    b"-- PostgreSQL database cluster dump": ("postgres", b"-- PostgreSQL database cluster dump complete"),
    b"-- PostgreSQL database dump": ("postgres", b"-- PostgreSQL database dump complete"),
    b"-- MySQL dump": ("mysql", b"-- Dump completed"),
    b"-- MariaDB dump": ("mysql", b"-- Dump completed"),
    # with --skip-comments
    b"/*!40101 SET @OLD_CHARACTER_SET_CLIENT": ("mysql", b"SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT"),
}
_FRAME_START = re.compile(b"^(?:" + b"|".join(map(re.escape, _FRAMES)) + b")", re.MULTILINE)
_MAKERS: Mapping[Engine, str] = {
    "postgres": "pg_dump --format=custom --file FILE",
    "mysql": "mysqldump --result-file FILE DATABASE",
    "mongodb": "mongodump --archive=FILE",
    "redis": "redis-cli --rdb FILE",
}


class Gunzip:
    """Decompresses a stream of gzip members in pieces of bounded size. Methods raise InvalidError."""

    def __init__(self) -> None:
        self._member = zlib.decompressobj(_GZIP_BITS)

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the content of the next compressed bytes."""
        while True:
            if self._member.eof:
                if not (data := data.lstrip(b"\0")):  # gzip ignores the padding of tapes and archives
                    return
                self._member = zlib.decompressobj(_GZIP_BITS)
            try:
                piece = self._member.decompress(data, _PIECE_BYTES)
            except zlib.error as exc:
                raise InvalidError("the dump is damaged", why=f"gzip: {exc}", fix="export it again") from exc
            if piece:
                yield piece
            data = self._member.unused_data if self._member.eof else self._member.unconsumed_tail
            if not (data or piece):
                return

    def finish(self) -> None:
        """Check that the stream is complete."""
        if not self._member.eof:
            raise _cut_off("its compressed data ends early")


def find_format(engine: Engine, head: bytes) -> DumpFormat:
    """Return the format of a dump that starts with `head`. Raises InvalidError if the engine cannot load it."""
    if head.startswith(GZIP):
        head = next(Gunzip().feed(head), b"")
    make = f"export it by `{_MAKERS[engine]}`"
    if not head.strip():
        raise InvalidError("the dump is empty", fix=make)
    for start, program in _OTHER_PACKERS.items():
        if head.startswith(start):
            raise InvalidError(
                "the dump is not compressed by gzip", fix=f"unpack it: {program} FILE | zlayer db load …"
            )
    if head.startswith((b"\xff\xfe", b"\xfe\xff")):
        raise InvalidError("the dump is UTF-16 text", why="the `>` of Windows PowerShell converts it", fix=make)
    signed = next((found for start, found in _SIGNATURES.items() if head.startswith(start)), None)
    frame = _find_frame(head)
    maker = signed[0] if signed else frame[0] if frame else engine
    if maker != engine:
        raise InvalidError(f"this is a dump of {PRODUCTS[maker]}, which {PRODUCTS[engine]} cannot load")
    if signed is None and (engine not in ("postgres", "mysql") or b"\0" in head[:512]):
        raise InvalidError(f"this is no dump of {PRODUCTS[engine]}", fix=make)
    # The statements in an archive's table of contents end with a plain line feed, also on Windows
    if signed == ("postgres", "pg_restore") and head.count(b"\n") == head.count(b"\r\n") > 0:
        why = "a terminal has converted its line ends, as that of `docker exec -t` does"
        raise InvalidError(
            "the archive is damaged", why=why, fix="export it without -t, or by `docker compose exec -T`"
        )
    return signed[1] if signed else "sql"


def check_complete(head: bytes, tail: bytes) -> None:
    """Raise InvalidError if SQL starts as the dump of a known program, and does not end as such. A server would load
    the first part without an error."""
    if (frame := _find_frame(head)) and frame[1] not in tail:
        raise _cut_off(f"it does not end with `{frame[1].decode()}`")


def _find_frame(head: bytes) -> tuple[Engine, bytes] | None:
    found = _FRAME_START.search(head[:512].removeprefix(b"\xef\xbb\xbf"))
    return _FRAMES[found[0]] if found else None


def _cut_off(why: str) -> InvalidError:
    return InvalidError("the dump is incomplete", why=why, fix="export or copy it again")
