"""`otlp_logs` with a real OpenTelemetry collector (Rotel). The app `shop` of tests/apps has the flood of lines."""

from collections.abc import Iterator

import pytest
from rig.instance import Instance
from rig.observability.collector import Collector, collecting
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(400)]


@pytest.fixture
def collector(instance: Instance) -> Iterator[Collector]:
    with collecting(instance) as made:
        yield made


def writer(script: str) -> str:
    command = {"entrypoint": ["python3", "-c", script]}
    return deployment("shop", web=service(command=command, endpoints=[], health={}, logs={"max_size": "2M"}))


def test_lines_and_events_name_their_service(instance: Instance, collector: Collector) -> None:
    instance.start()
    instance.deploy(
        writer("import os, signal; os.write(2, 'caf\\xe9 \\x1b[1m\\n'.encode() + b'\\xff\\n'); signal.pause()")
    )
    instance.kill_server()  # neither the lines nor the events were sent
    collector.start()
    instance.start()
    instance.wait(lambda: collector.texts() == ["café \x1b[1m", "\ufffd"], "the lines")
    instance.wait(lambda: any("rolled-out" in text for text in collector.texts("zlayer.event")), "the events")
    resource, record = next(entry for entry in collector.records() if entry[1].body.string_value == "\ufffd")
    assert record.attributes[0].value.string_value == "stderr"
    assert resource.pop("zlayer.allocation")
    assert resource == {
        "service.name": "web",
        "service.namespace": "shop",
        "service.instance.id": "shop.web.1",
        "deployment.environment.name": "production",
        "host.name": instance.name,
    }
    instance.zlayer("scale", "shop/web", "0")
    instance.wait(lambda: any("scaled" in text for text in collector.texts("zlayer.event")), "a later event")

    instance.stop_server()
    instance.extra.remove("--otlp-logs")
    instance.start()
    assert not (instance.data / "logs" / "unsent").exists()
