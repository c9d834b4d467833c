"""urgent-cubic and urgent-bbr: a small request with a high priority, while images load on its HTTP/2 connection."""

import contextlib
import socket
import ssl
import time

from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived, StreamEnded
from h2.settings import SettingCodes

from benchmarks.plan import MeasureError, Sample
from benchmarks.visitors.links import Visitor
from benchmarks.visitors.sites import HOST, Site

IMAGES = 12
HEAD_START_S = 2.0  # of the images
ANSWER_S = 30.0
STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES = 6 << 20, 15 << 20  # as in Chromium


def ask_beside_images(site: Site, visitor: Visitor) -> Sample:
    """Return the seconds for 20 KB. Raises MeasureError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    with context.wrap_socket(visitor.space.connect(visitor.address, 443), server_hostname=HOST) as channel:
        channel.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client = _Client(site.name, channel)
        client.fetch_urgently()
        for number in range(IMAGES):
            client.ask(f"/600000?{number}", is_urgent=False)
        with contextlib.suppress(TimeoutError):
            client.read(until_stream=None, limit_s=HEAD_START_S)
        return Sample(client.fetch_urgently())


class _Client:
    def __init__(self, name: str, channel: ssl.SSLSocket) -> None:
        self._name, self._channel = name, channel
        self._h2 = H2Connection()
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES})
        self._h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)

    def fetch_urgently(self) -> float:
        begun = time.monotonic()
        self.read(self.ask("/20000", is_urgent=True), ANSWER_S)
        return time.monotonic() - begun

    def ask(self, path: str, *, is_urgent: bool) -> int:
        """Send the priority in both forms, of RFC 9218 and of RFC 7540. Returns the stream."""
        stream = self._h2.get_next_available_stream_id()
        fields = {":method": "GET", ":scheme": "https", ":authority": HOST, ":path": path}
        fields["priority"] = "u=0" if is_urgent else "u=3, i"
        weight = 256 if is_urgent else 16
        self._h2.send_headers(stream, list(fields.items()), True, priority_weight=weight, priority_exclusive=is_urgent)
        self._channel.sendall(self._h2.data_to_send())
        return stream

    def read(self, until_stream: int | None, limit_s: float) -> None:
        """Read until the stream has ended. Raises TimeoutError and MeasureError."""
        deadline = time.monotonic() + limit_s
        while (left_s := deadline - time.monotonic()) > 0:
            self._channel.settimeout(left_s)
            if not (data := self._channel.recv(1 << 16)):
                raise MeasureError(f"{self._name} closed the connection")
            for event in self._h2.receive_data(data):
                if isinstance(event, ResponseReceived) and (b":status", b"200") not in event.headers:
                    raise MeasureError(f"{self._name} answered {event.headers}")
                if isinstance(event, DataReceived):
                    self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                if isinstance(event, StreamEnded) and event.stream_id == until_stream:
                    return
            self._channel.sendall(self._h2.data_to_send())
        raise TimeoutError(f"no answer in {limit_s:g} s")
