"""Prepares msgspec for use by several threads."""

from collections.abc import Iterator

import msgspec


def prepare_decoders() -> None:
    """Build the JSON decoders of all imported record types. Call it before the first thread starts.

    msgspec analyses a record type when it first decodes one, and takes no lock for it. Two threads that do so at the
    same moment crash the process: SIGSEGV, observed with msgspec 0.22 in about one of a hundred starts of a busy node.
    """
    for record in _subclasses(msgspec.Struct):
        try:
            msgspec.json.Decoder(record)
        except (TypeError, NameError):  # JSON cannot represent its fields, so this type is never decoded
            continue


def _subclasses(record: type[msgspec.Struct]) -> Iterator[type[msgspec.Struct]]:
    for subclass in record.__subclasses__():
        yield subclass
        yield from _subclasses(subclass)
