"""Reports the data plane's ring events as node events and names the requests of its flight recorder."""

import contextlib
import logging
import os
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from zlayer.base.clock import Clock
from zlayer.errors import ZlayerError
from zlayer.model.edge.routing import Backend
from zlayer.model.records import Level
from zlayer.node.dataplane import control
from zlayer.node.dataplane.recorder import Recorder, Request
from zlayer.node.dataplane.ring import Event, Ring, Span

log = logging.getLogger(__name__)

OBSERVE_TIMEOUT_S = 5.0
NO_RING_S = 1.0
REPEAT_AFTER_S = 60.0  # the same event about the same subject is reported at most once in this time
MAX_REPORTED = 1024
_LEVELS: dict[str, Level] = {"backend-returned": "info", "connection-limit": "warning"}
_CLIENT_TEXT = frozenset({"certificate-missing"})  # clients choose the text: limited over all subjects
EVENTS_LOST = Event("events-lost", 0, 0, 0, 0, 0, "", "", 0)  # for listeners: the ring has dropped some
ReportEvent = Callable[[str, str, Level], None]  # event kind, text, level


class NamedSpan(msgspec.Struct, frozen=True):
    """A sampled request with the names of its endpoint and backend; empty if they are no longer known."""

    span: Span
    endpoint: str  # deployment/service/endpoint
    backend: str  # the allocation


class Watcher:
    """Reads ring and flight recorder of the running supervisor, and keeps the names of backends and endpoints in
    them.
    """

    def __init__(self, clock: Clock, tell: ReportEvent) -> None:
        self._clock = clock
        self._report = tell
        self._ring: Ring | None = None
        self._recorder: Recorder | None = None
        self._detached: list[Ring] = []  # closed by `turn`, which may still wait for one
        self._reported_at: dict[tuple[str, str], float] = {}
        self._endpoints: dict[int, tuple[str, str, str]] = {}
        self._backends: dict[int, Backend] = {}
        self._listeners: list[Callable[[Event], None]] = []
        self._span_takers: list[Callable[[list[NamedSpan]], None]] = []
        self._lost = 0  # events that the ring had dropped at the last turn
        self.set_aside_revision = 0  # of the last quarantined snapshot that the ring reported

    def attach(self, folder: Path) -> None:
        """Open ring and recorder of the supervisor in this folder. A supervisor without them is accepted."""
        self.detach()
        try:
            ring_fd, event_fd, recorder_fd = control.observe(folder, timeout_s=OBSERVE_TIMEOUT_S)
        except ZlayerError as exc:
            log.warning("the data plane reports no events", extra={"why": str(exc)})
            return
        with contextlib.ExitStack() as stack:
            stack.callback(os.close, ring_fd)
            self._ring = Ring(ring_fd, event_fd)
        self._recorder = Recorder(recorder_fd)

    def detach(self) -> None:
        """Close the recorder; leave the ring to `turn`, which may be waiting for it."""
        if self._ring is not None:
            self._detached.append(self._ring)
            self._ring = None
        if self._recorder is not None:
            self._recorder.close()
            self._recorder = None

    def close(self) -> None:
        """Close everything. Call this after the loop that runs `turn` has stopped."""
        self.detach()
        self._close_detached()

    def set_names(self, endpoints: Mapping[int, tuple[str, str, str]], backends: Mapping[int, Backend]) -> None:
        """Set the names of the served snapshot's keys. Names of older keys are kept for late events until they
        outnumber the current ones.
        """
        if len(self._endpoints) + len(self._backends) > 4 * (len(endpoints) + len(backends)) + 1024:
            self._endpoints.clear()
            self._backends.clear()
        self._endpoints.update(endpoints)
        self._backends.update(backends)

    def subscribe(self, listener: Callable[[Event], None]) -> None:
        """Call `listener` with every event when it is read."""
        self._listeners.append(listener)

    def subscribe_to_spans(self, taker: Callable[[list[NamedSpan]], None]) -> None:
        """Call `taker` with sampled requests when they finish. Without any taker they are dropped. It must not
        block.
        """
        self._span_takers.append(taker)

    async def turn(self) -> None:
        """Run one turn of the loop: wait for events and spans, and pass them on."""
        self._close_detached()
        ring = self._ring
        if ring is None:
            await self._clock.sleep(NO_RING_S)
            return
        await ring.wait()
        if ring is self._ring:
            for event in ring.take_events():
                self._handle(event)
            lost, self._lost = self._lost, ring.lost + ring.torn
            if self._lost > lost:
                self._handle(EVENTS_LOST)
            spans = [self._named(span) for span in ring.take_spans()]
            for taker in self._span_takers if spans else ():
                taker(spans)

    def requests(self, backends: frozenset[int] | None = None) -> list[Request]:
        """Return the flight recorder's requests, unordered. `backends`: only those sent to backends with these keys."""
        return self._recorder.requests(backends) if self._recorder is not None else []

    def endpoint_name(self, key: int) -> str:
        """Return `deployment/service/endpoint`; empty for an unknown key."""
        return "/".join(self._endpoints.get(key, ()))

    def backend_name(self, key: int) -> str:
        """Return the allocation; empty for an unknown key."""
        backend = self._backends.get(key)
        return backend.allocation if backend is not None else ""

    def backend_revision(self, key: int) -> int:
        """Return the revision from which the replica was created; 0 for an unknown key."""
        backend = self._backends.get(key)
        return backend.revision if backend is not None else 0

    @property
    def has_recorder(self) -> bool:
        """Whether the supervisor has a flight recorder."""
        return self._recorder is not None

    @property
    def recorder(self) -> Recorder | None:
        """The flight recorder, until the next `attach` or `detach` closes it."""
        return self._recorder

    def _close_detached(self) -> None:
        while self._detached:
            self._detached.pop().close()

    def _named(self, span: Span) -> NamedSpan:
        request = span.request
        endpoint, backend = self.endpoint_name(request.endpoint_key), self.backend_name(request.backend_key)
        return NamedSpan(span=span, endpoint=endpoint, backend=backend)

    def _handle(self, event: Event) -> None:
        for listener in self._listeners:
            listener(event)
        if event.code == "snapshot-aside":
            self.set_aside_revision = event.a
        text = self._text(event)
        if text is None:
            return
        subject = "" if event.code in _CLIENT_TEXT else event.text
        subject = subject or self.backend_name(event.backend_key) or self.endpoint_name(event.endpoint_key)
        now = self._clock.now()
        if now < self._reported_at.get((event.code, subject), 0.0) + REPEAT_AFTER_S:
            return
        if len(self._reported_at) >= MAX_REPORTED:
            self._reported_at.clear()
        self._reported_at[event.code, subject] = now
        self._report(event.code, text, _LEVELS.get(event.code, "warning"))

    def _text(self, event: Event) -> str | None:
        """Return the event's text for operators; None for events that other components report."""
        endpoint, backend = self.endpoint_name(event.endpoint_key), self.backend_name(event.backend_key)
        match event.code:
            case "backend-ejected":
                return f"{endpoint}: {backend} gets no requests for {event.a / 1000:g} s: {event.reason}"
            case "backend-returned":
                return f"{endpoint}: {backend} answers again"
            case "certificate-missing":
                return f"a client asked for {event.text!r}, which has no certificate"
            case "memory-shed":
                return f"the proxy refuses requests: {event.a} bytes in use, {event.b} allowed"
            case "descriptors":
                return "the proxy has no free file descriptors"
            case "connection-limit":
                return "the proxy refuses clients: too many connections"
            case "hold-full":
                return f"{endpoint}: refuses requests, because too many already wait for a backend"
            case "rush":
                return f"{endpoint}: more requests come than its replicas answer, so the proxy queues and refuses some"
            case "flood":
                return f"{event.text} flooded the proxy with useless HTTP/2 frames and was disconnected"
            case "log-failed":
                return f"the access log cannot be written: {os.strerror(event.a)}"
            case "syscall-refused":
                return f"the proxy's worker made system call {event.a}, which its seccomp filter forbids"
            case "snapshot-aside":
                cause = f"it crashed {event.b} workers" if event.b else "the worker refused it"
                return f"the proxy's routing {event.a} is quarantined: {cause}; the previous one stays in use"
            case "tls-self-test":
                return "the proxy's own TLS record layer failed its self-test on this machine; libssl is used instead"
            case _:
                return None
