"""Encodes lines and events as OTLP (opentelemetry-proto 1.x, logs/v1), compressed with gzip. Pure."""

import gzip
import struct
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache

from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest, ExportLogsServiceResponse
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, InstrumentationScope, KeyValue
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord, ResourceLogs, ScopeLogs, SeverityNumber
from opentelemetry.proto.resource.v1.resource_pb2 import Resource

from zlayer import __version__
from zlayer.base.redact import hide_passwords
from zlayer.model.records import Decision
from zlayer.observability.log_export.lines_core import Line

_SEVERITIES = {"warning": SeverityNumber.SEVERITY_NUMBER_WARN, "error": SeverityNumber.SEVERITY_NUMBER_ERROR}


def encode_lines(groups: Iterable[tuple[Mapping[str, str], Iterable[Line]]], *, is_local: bool = False) -> bytes:
    """Return an ExportLogsServiceRequest with the lines of each resource. `is_local`: it stays on this machine, so
    gzip only stores it; compression takes a quarter of the export's CPU time.

    Encoded messages merge when they are concatenated, so the lines never become objects of the protobuf library.
    """
    request = []
    for resource, lines in groups:
        scope = ScopeLogs(scope=InstrumentationScope(name="zlayer.containers", version=__version__))
        group = ResourceLogs(resource=Resource(attributes=_attributes(resource))).SerializeToString()
        group += _nest(ResourceLogs.SCOPE_LOGS_FIELD_NUMBER, scope.SerializeToString() + _encode_records(lines))
        request.append(_nest(ExportLogsServiceRequest.RESOURCE_LOGS_FIELD_NUMBER, group))
    return _compress(b"".join(request), level=0 if is_local else 1)


def _encode_records(lines: Iterable[Line]) -> bytes:
    """Return the field `log_records`."""
    records = []
    for at_ns, stream, raw in lines:
        text = raw if raw.isascii() else raw.decode(errors="replace").encode()
        pack, before_time, before_text, after_text = _frame(stream, len(text))
        records.append(pack(before_time, at_ns, before_text, text, after_text))
    return b"".join(records)


def _nest(field: int, message: bytes) -> bytes:
    """Return an encoded message as a field of another one: tag, length as a varint, content."""
    head, length = bytearray([field << 3 | 2]), len(message)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes(head) + bytes([length]) + message


@lru_cache(maxsize=2048)
def _frame(stream: str, text_bytes: int) -> tuple[Callable[..., bytes], bytes, bytes, bytes]:
    """Return an encoded line of this length without its time and its text, after a function that fills these in. That
    is much faster than a LogRecord. Fields are encoded in the order of their numbers: time, body, attributes."""
    text, attributes = "\0" * text_bytes, _attributes({"log.iostream": stream})
    record = LogRecord(time_unix_nano=2**64 - 1, body=AnyValue(string_value=text), attributes=attributes)
    encoded, after_text = ScopeLogs(log_records=[record]).SerializeToString(), LogRecord(attributes=attributes)
    time_end, text_end = encoded.index(b"\x09" + b"\xff" * 8) + 9, len(encoded) - after_text.ByteSize()
    head, middle, tail = encoded[: time_end - 8], encoded[time_end : text_end - text_bytes], encoded[text_end:]
    return struct.Struct(f"<{len(head)}sQ{len(middle)}s{text_bytes}s{len(tail)}s").pack, head, middle, tail


def encode_events(events: Iterable[tuple[Mapping[str, str], Decision]]) -> bytes:
    """Return an ExportLogsServiceRequest with each event under its resource."""
    request = ExportLogsServiceRequest()
    for resource, event in events:
        fields = {
            "zlayer.event": event.kind,  # Loki does not store `event_name`
            "zlayer.replica": str(event.replica or ""),
            "zlayer.revision": str(event.revision or ""),
            "zlayer.allocation": event.allocation,
            "zlayer.count": str(event.count) if event.count > 1 else "",
        }
        _add_scope(request, resource, "zlayer.events").log_records.add(
            time_unix_nano=round(event.at * 1e6) * 1000,
            event_name=f"zlayer.{event.kind}",
            severity_number=_SEVERITIES.get(event.level, SeverityNumber.SEVERITY_NUMBER_INFO),
            severity_text=event.level,
            body=AnyValue(string_value=hide_passwords(f"{event.kind}: {event.message}".removesuffix(": "))),
            attributes=_attributes(fields),
        )
    return _compress(request.SerializeToString())


def rejected_lines(response: bytes) -> tuple[int, str]:
    """Return how many lines a receiver rejected from an accepted request, and why."""
    try:
        result = ExportLogsServiceResponse.FromString(response).partial_success
    except DecodeError:
        return 0, ""
    return result.rejected_log_records, result.error_message


def _add_scope(request: ExportLogsServiceRequest, resource: Mapping[str, str], name: str) -> ScopeLogs:
    group = request.resource_logs.add()
    group.resource.attributes.extend(_attributes(resource))
    scope: ScopeLogs = group.scope_logs.add()
    scope.scope.name, scope.scope.version = name, __version__
    return scope


def _attributes(values: Mapping[str, str]) -> list[KeyValue]:
    return [KeyValue(key=name, value=AnyValue(string_value=value)) for name, value in values.items() if value]


def _compress(request: bytes, level: int = 1) -> bytes:
    return gzip.compress(request, compresslevel=level, mtime=0)
