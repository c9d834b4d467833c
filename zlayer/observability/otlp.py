"""Encodes spans as OTLP (opentelemetry-proto 1.x, trace/v1): sampled proxy requests, and traces of deploys. Pure.

Attributes of requests follow OpenTelemetry's semantic conventions for HTTP.
"""

from collections.abc import Iterable, Iterator, Mapping

from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, InstrumentationScope, KeyValue
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import ResourceSpans, ScopeSpans, Span, SpanFlags, Status

from zlayer import __version__
from zlayer.base.redact import hide_passwords
from zlayer.node.dataplane import PHASES, NamedSpan, Request
from zlayer.observability.trace_core import Trace, TraceSpan

_IS_REMOTE_KNOWN = SpanFlags.SPAN_FLAGS_CONTEXT_HAS_IS_REMOTE_MASK
_IS_REMOTE = _IS_REMOTE_KNOWN | SpanFlags.SPAN_FLAGS_CONTEXT_IS_REMOTE_MASK
# HTTP version by protocol; missing for a WebSocket, which may use any version
_HTTP_VERSIONS = {"http/1.0": "1.0", "http/1.1": "1.1", "h2": "2", "h3": "3", "grpc": "2"}
_NO_ERROR_REASONS = ("", "client-gone")  # reasons for the end of a request that are not errors of the proxy or service


def encode_requests(spans: Iterable[NamedSpan], resource: Mapping[str, str], *, offset_ns: int) -> bytes:
    """Return an ExportTraceServiceRequest. `offset_ns`: Unix time minus CLOCK_MONOTONIC."""
    return _export_request("zlayer.dataplane", resource, [_request_span(span, offset_ns) for span in spans])


def encode_trace(trace: Trace, resource: Mapping[str, str]) -> bytes:
    """Return an ExportTraceServiceRequest."""
    trace_id, root = bytes.fromhex(trace.context.trace_id), trace.spans[0]
    spans = [_trace_span(span, trace_id, is_root=span is root) for span in trace.spans]
    return _export_request("zlayer.deploys", resource, spans)


def _export_request(scope: str, resource: Mapping[str, str], spans: list[Span]) -> bytes:
    scope_spans = ScopeSpans(scope=InstrumentationScope(name=scope, version=__version__), spans=spans)
    attributes = [_attribute(*item) for item in resource.items()]
    resource_spans = ResourceSpans(resource=Resource(attributes=attributes), scope_spans=[scope_spans])
    return ExportTraceServiceRequest(resource_spans=[resource_spans]).SerializeToString()


def rejected_spans(response: bytes) -> tuple[int, str]:
    """Return how many spans a receiver rejected from an accepted request, and why. Raises ValueError for another
    format."""
    try:
        result = ExportTraceServiceResponse.FromString(response)
    except DecodeError as exc:
        raise ValueError("the response is not an ExportTraceServiceResponse") from exc
    return result.partial_success.rejected_spans, result.partial_success.error_message


def _trace_span(span: TraceSpan, trace_id: bytes, *, is_root: bool) -> Span:
    links = []
    if span.link is not None:
        linked_trace, linked_span = bytes.fromhex(span.link.trace_id), bytes.fromhex(span.link.parent_id)
        links = [Span.Link(trace_id=linked_trace, span_id=linked_span, flags=_IS_REMOTE)]
    return Span(
        trace_id=trace_id,
        span_id=bytes.fromhex(span.span_id),
        parent_span_id=bytes.fromhex(span.parent_id),
        flags=_IS_REMOTE if is_root and span.parent_id else _IS_REMOTE_KNOWN,
        name=span.name,
        kind=Span.SpanKind.SPAN_KIND_INTERNAL,
        start_time_unix_nano=_to_ns(span.start),
        end_time_unix_nano=_to_ns(span.end),
        attributes=[_attribute(name, value) for name, value in span.attributes.items() if value != ""],
        events=[
            Span.Event(
                name=event.name,
                time_unix_nano=_to_ns(event.at),
                attributes=[_attribute("message", hide_passwords(event.message))] if event.message else [],
            )
            for event in span.events
        ],
        links=links,
        status=_status(hide_passwords(span.error)),
    )


def _to_ns(at: float) -> int:
    """Convert Unix seconds. A float has microseconds at best."""
    return round(at * 1_000_000) * 1000


def _request_span(span: NamedSpan, offset_ns: int) -> Span:
    request = span.span.request
    start_ns = request.start_ns + offset_ns
    end_ns = start_ns + 1000 * (request.end_us or 0)
    parent = bytes.fromhex(request.parent_id)
    return Span(
        trace_id=bytes.fromhex(request.trace_id),
        span_id=bytes.fromhex(request.span_id),
        parent_span_id=parent,
        flags=1 | (_IS_REMOTE if parent else 0),  # 1: sampled (W3C Trace Context §3.2.2.5)
        name=f"{_span_method(request)} {span.endpoint}" if span.endpoint else _span_method(request),
        kind=Span.SpanKind.SPAN_KIND_SERVER,
        start_time_unix_nano=start_ns,
        end_time_unix_nano=end_ns,
        attributes=[_attribute(*item) for item in _attributes(span)],
        events=[
            Span.Event(name=phase, time_unix_nano=start_ns + 1000 * at_us)
            for phase in PHASES[:-1]
            if (at_us := getattr(request, f"{phase}_us")) is not None
        ],
        status=_status(_error_type(request)),
    )


def _span_method(request: Request) -> str:
    """Return the first word of the span's name (semantic conventions for HTTP)."""
    return "HTTP" if request.method == "?" else request.method


def _method(request: Request) -> str:
    return "_OTHER" if request.method == "?" else request.method


def _attributes(span: NamedSpan) -> Iterator[tuple[str, str | int | bool]]:
    request = span.span.request
    path, _, query = span.span.target.partition("?")
    yield "http.request.method", _method(request)
    yield "url.scheme", "http" if request.tls == "none" else "https"
    yield "url.path", path
    if query:
        yield "url.query", query
    yield "server.address", request.host
    yield "client.address", request.client
    yield "network.protocol.name", "http"
    if request.protocol in _HTTP_VERSIONS:
        yield "network.protocol.version", _HTTP_VERSIONS[request.protocol]
    if request.tls != "none":
        yield "tls.protocol.version", request.tls
    if request.status:
        yield "http.response.status_code", request.status
    yield "http.request.body.size", request.bytes_in
    yield "http.response.body.size", request.bytes_out
    if request.attempts > 1:
        yield "http.request.resend_count", request.attempts - 1
    error = _error_type(request)
    if error:
        yield "error.type", error
    for name, value in zip(("deployment", "service", "endpoint"), span.endpoint.split("/"), strict=False):
        yield f"zlayer.{name}", value
    if span.backend:
        yield "zlayer.allocation", span.backend
        yield "zlayer.connection.reused", request.is_pooled
    if request.is_cut:
        yield "zlayer.response.cut", True


def _error_type(request: Request) -> str:
    """Return the error type, or an empty string. 4xx are the client's errors, not the server's."""
    if request.reason not in _NO_ERROR_REASONS and (request.status == 0 or request.status >= 500 or request.is_cut):
        return request.reason
    return str(request.status) if request.status >= 500 else ""


def _status(error: str) -> Status:
    return Status(code=Status.StatusCode.STATUS_CODE_ERROR, message=error) if error else Status()


def _attribute(name: str, value: str | int | bool) -> KeyValue:
    match value:
        case bool():
            return KeyValue(key=name, value=AnyValue(bool_value=value))
        case int():
            return KeyValue(key=name, value=AnyValue(int_value=value))
        case str():
            return KeyValue(key=name, value=AnyValue(string_value=value))
