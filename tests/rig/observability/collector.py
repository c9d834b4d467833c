"""A real OpenTelemetry collector (Rotel), which passes what it has accepted on to the test."""

import contextlib
import gzip
import subprocess
from collections.abc import Iterator
from pathlib import Path

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord

from rig.instance import Instance
from rig.observability.otlp_receiver import OtlpReceiver

ROTEL = Path(__file__).parents[3] / "build" / "rotel-packages" / "rotel" / "rotel-agent"  # packaging/rotel.lock


class Collector:
    def __init__(self, instance: Instance, sink: OtlpReceiver) -> None:
        self._instance, self.sink, self._child = instance, sink, None

    def start(self) -> None:
        assert ROTEL.exists(), "Rotel is missing: make setup-long"
        argv = [str(ROTEL), "start", "--otlp-http-endpoint", "127.0.0.1:4318", "--otlp-grpc-endpoint", "127.0.0.1:4317"]
        argv += ["--otlp-exporter-endpoint", "http://127.0.0.1:4319", "--otlp-exporter-protocol", "http"]
        argv += ["--logs-batch-max-size", "1000000"]  # when Rotel splits a batch, one part loses its resource
        self._child = subprocess.Popen(self._instance.space.enter(argv))

    def stop(self) -> None:
        if self._child is not None:
            self._child.terminate()
            self._child.wait(30)

    def records(self) -> Iterator[tuple[dict[str, str], LogRecord]]:
        """Yield each record with its resource."""
        for body in self.sink.log_requests[:]:
            for group in ExportLogsServiceRequest.FromString(gzip.decompress(body)).resource_logs:
                resource = {one.key: one.value.string_value for one in group.resource.attributes}
                yield from ((resource, record) for scope in group.scope_logs for record in scope.log_records)

    def texts(self, attribute: str = "log.iostream") -> list[str]:
        """Return the text of each record whose first attribute has this name."""
        return [one.body.string_value for _, one in self.records() if one.attributes[0].key == attribute]


@contextlib.contextmanager
def collecting(instance: Instance) -> Iterator[Collector]:
    """Yield a collector that is not started yet. The node sends its logs there from its next start on."""
    channel = instance.space.socket()
    channel.bind(("127.0.0.1", 4319))
    instance.extra += ["--otlp-url", "http://127.0.0.1:4318/v1/logs", "--otlp-logs"]
    with OtlpReceiver(channel) as sink:
        made = Collector(instance, sink)
        try:
            yield made
        finally:
            made.stop()
