"""Traces of sampled requests: from the real data plane to an OpenTelemetry receiver in the test."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
from aiohttp import web
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from rig.node.dataplane.proxy import Plane, ask, backend, get, http_backend, ok, raw_backend, route, routing, until

from zlayer.base.clock import SteadyClock
from zlayer.base.metrics import REGISTRY
from zlayer.config import TraceConfig
from zlayer.node.dataplane.snapshot import backends_by_key, endpoints_by_key
from zlayer.node.dataplane.watcher import NamedSpan, Watcher
from zlayer.observability import SpanExporter

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
QUICK = TraceConfig(interval_s=0.01, retry_first_s=0.02, retry_cap_s=0.05, retry_until_s=20.0, timeout_s=5.0)
Answer = Callable[[web.Request], web.StreamResponse]


def accepted(_: web.Request) -> web.Response:
    return web.Response(body=b"", content_type="application/x-protobuf")


class Receiver:
    """An OTLP/HTTP receiver that refuses requests outside of the specification."""

    def __init__(self) -> None:
        self.spans: list[Span] = []
        self.resources: list[dict[str, str]] = []
        self.headers: list[dict[str, str]] = []
        self.complaints: list[str] = []
        self.posts = 0
        self.answers: list[Answer] = []  # responses to the next requests; afterwards `accepted`
        self.url = ""

    async def post(self, request: web.Request) -> web.StreamResponse:
        self.posts += 1
        self.headers.append(dict(request.headers))
        body = await request.read()
        answer = self.answers.pop(0) if self.answers else accepted
        response = answer(request)
        if response.status == 200:
            try:
                self._take(ExportTraceServiceRequest.FromString(body))
            except AssertionError as exc:
                self.complaints.append(repr(exc))
        return response

    def _take(self, message: ExportTraceServiceRequest) -> None:
        for resource in message.resource_spans:
            self.resources.append(
                {attribute.key: attribute.value.string_value for attribute in resource.resource.attributes}
            )
            for scope in resource.scope_spans:
                assert scope.scope.name
                for span in scope.spans:
                    check(span)
                    self.spans.append(span)


def check(span: Span) -> None:
    """Check the rules in the comments of opentelemetry/proto/trace/v1/trace.proto."""
    assert len(span.trace_id) == 16
    assert any(span.trace_id)
    assert len(span.span_id) == 8
    assert any(span.span_id)
    assert len(span.parent_span_id) in (0, 8)
    assert span.name
    assert span.kind == Span.SPAN_KIND_SERVER
    assert span.start_time_unix_nano > 0
    assert span.end_time_unix_nano >= span.start_time_unix_nano
    assert span.flags & 0xFF == 1
    keys = [attribute.key for attribute in span.attributes]
    assert len(keys) == len(set(keys))
    assert all(keys)
    assert all(span.start_time_unix_nano <= event.time_unix_nano <= span.end_time_unix_nano for event in span.events)


@contextlib.asynccontextmanager
async def receiving() -> AsyncIterator[Receiver]:
    receiver = Receiver()
    app = web.Application(client_max_size=64 << 20)
    app.router.add_post("/v1/traces", receiver.post)
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        assert site._server is not None
        port = site._server.sockets[0].getsockname()[1]
        receiver.url = f"http://127.0.0.1:{port}"
        yield receiver
    finally:
        await runner.cleanup()


@contextlib.asynccontextmanager
async def exporting(config: TraceConfig) -> AsyncIterator[SpanExporter]:
    """Run an exporter's loop."""
    exporter = SpanExporter(config, {"service.name": "zlayer-proxy"}, SteadyClock())
    exporter.open()

    async def run() -> None:
        while True:
            await exporter.turn()

    task = asyncio.create_task(run())
    try:
        yield exporter
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await exporter.close()


@contextlib.asynccontextmanager
async def watching(plane: Plane, exporter: SpanExporter) -> AsyncIterator[Watcher]:
    """Read the data plane's ring for this exporter."""
    watcher = Watcher(SteadyClock(), lambda *_: None)
    watcher.subscribe_to_spans(exporter.offer)
    await asyncio.to_thread(watcher.attach, plane.folder)

    async def run() -> None:
        while True:
            await watcher.turn()

    task = asyncio.create_task(run())
    try:
        yield watcher
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        watcher.close()


def lost(reason: str) -> float:
    return REGISTRY.get_sample_value("zlayer_trace_spans_lost_total", {"reason": reason}) or 0.0


def exported() -> float:
    return REGISTRY.get_sample_value("zlayer_trace_spans_exported_total") or 0.0


def attributes(span: Span) -> dict[str, object]:
    return {
        attribute.key: getattr(attribute.value, attribute.value.WhichOneof("value")) for attribute in span.attributes
    }


async def some_spans(plane: Plane, count: int) -> list[NamedSpan]:
    """Return real spans from a data plane whose endpoint samples everything."""
    found: list[NamedSpan] = []
    watcher = Watcher(SteadyClock(), lambda *_: None)
    watcher.subscribe_to_spans(found.extend)
    await asyncio.to_thread(watcher.attach, plane.folder)
    async with http_backend() as up:
        plane.serve(msgspec.structs.replace(route(backend(up.port)), trace_sample=1))
        for _ in range(count):
            await get(plane.port)
        while len(found) < count:
            await watcher.turn()
    watcher.close()
    return found


async def test_a_receiver_gets_the_spans_of_sampled_requests(plane: Plane, tmp_path: Path) -> None:
    headers = tmp_path / "headers"
    headers.write_text("Authorization: Bearer abc\n")
    async with receiving() as receiver, http_backend(ok(b"12345")) as up:
        settings = msgspec.structs.replace(QUICK, url=receiver.url, headers_file=str(headers))
        async with exporting(settings) as exporter, watching(plane, exporter) as watcher:
            wanted = routing(plane.port, msgspec.structs.replace(route(backend(up.port, name="web-1")), trace_sample=1))
            watcher.set_names(endpoints_by_key(wanted), backends_by_key(wanted))
            plane.apply(wanted)
            before_ns = time.time_ns()
            raw = f"GET /a?b=c HTTP/1.1\r\nHost: shop.example\r\ntraceparent: 00-{TRACE}-{PARENT}-01\r\n\r\n"
            await ask(plane.port, raw.encode())
            await get(plane.port, "/own")
            await ask(
                plane.port, f"GET /un HTTP/1.1\r\nHost: t\r\ntraceparent: 00-{TRACE}-{PARENT}-00\r\n\r\n".encode()
            )
            await until(lambda: len(receiver.spans) >= 2)
            after_ns = time.time_ns()
            seen = dict(up.requests[0].headers)["traceparent"].split("-")
    assert receiver.complaints == []
    first, second = receiver.spans  # the caller did not sample the third
    assert (first.trace_id.hex(), first.parent_span_id.hex()) == (TRACE, PARENT)
    assert first.span_id.hex() == seen[2]
    assert (first.name, second.name) == ("GET test/web/http", "GET test/web/http")
    assert not second.parent_span_id
    assert second.trace_id.hex() != TRACE
    assert before_ns - 10**9 <= first.start_time_unix_nano <= first.end_time_unix_nano <= after_ns + 10**9
    assert [event.name for event in first.events] == ["routed", "chosen", "connected", "sent", "first_byte"]
    said = attributes(first)
    assert (said["url.path"], said["url.query"]) == ("/a", "b=c")
    assert (said["zlayer.allocation"], said["http.response.status_code"]) == ("web-1", 200)
    assert {one["service.name"] for one in receiver.resources} == {"zlayer-proxy"}
    assert all(headers["Content-Type"] == "application/x-protobuf" for headers in receiver.headers)
    assert all(headers["Authorization"] == "Bearer abc" for headers in receiver.headers)


async def test_a_busy_receiver_is_retried_and_a_refusal_is_final(plane: Plane) -> None:
    spans = await some_spans(plane, 3)
    refused, sent = lost("refused"), exported()
    async with receiving() as receiver:
        receiver.answers = [
            lambda _: web.Response(status=503),
            lambda _: web.Response(status=429, headers={"Retry-After": "0"}),
            accepted,
            lambda _: web.Response(status=400, text="no"),
            partly,
        ]
        async with exporting(msgspec.structs.replace(QUICK, url=receiver.url, batch_spans=3)) as exporter:
            exporter.offer(spans)
            await until(lambda: exported() - sent == 3)
            assert receiver.posts == 3
            exporter.offer(spans)
            await until(lambda: lost("refused") - refused == 3)
            exporter.offer(spans)
            await until(lambda: lost("refused") - refused == 5)
    assert receiver.posts == 5
    assert exported() - sent == 4
    assert receiver.complaints == []


def partly(_: web.Request) -> web.Response:
    """Accept one of three spans."""
    answer = ExportTraceServiceResponse()
    answer.partial_success.rejected_spans = 2
    answer.partial_success.error_message = "too many attributes"
    return web.Response(body=answer.SerializeToString(), content_type="application/x-protobuf")


async def test_an_unreachable_receiver_loses_spans_but_no_request(plane: Plane) -> None:
    queue, unreachable = lost("queue"), lost("unreachable")
    nobody = TraceConfig(
        url="http://127.0.0.1:1", interval_s=0.0, queue_spans=8, batch_spans=4, retry_first_s=0.01, retry_until_s=0.05
    )
    async with exporting(nobody) as exporter, watching(plane, exporter), http_backend() as up:
        plane.serve(msgspec.structs.replace(route(backend(up.port)), trace_sample=1))
        for _ in range(40):
            assert (await get(plane.port)).status == 200
        await until(lambda: lost("queue") - queue + lost("unreachable") - unreachable >= 28)
    assert lost("unreachable") > unreachable


async def test_a_receiver_that_never_answers_does_not_fill_the_memory(plane: Plane) -> None:
    spans = await some_spans(plane, 2)
    queue, ended = lost("queue"), lost("end")
    held = asyncio.Event()

    async def say_nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await reader.read(65536):
            held.set()

    async with raw_backend(say_nothing) as port:
        settings = msgspec.structs.replace(
            QUICK, url=f"http://127.0.0.1:{port}", queue_spans=100, batch_spans=10, close_s=0.2
        )
        async with exporting(settings) as exporter:
            exporter.offer(spans * 5)
            await asyncio.wait_for(held.wait(), 10)  # the first batch is being sent and stays unanswered
            for _ in range(1000):
                exporter.offer(spans)
            assert lost("queue") - queue == 2000 - 100
    assert lost("end") - ended == 110  # the unanswered batch and the queued spans
