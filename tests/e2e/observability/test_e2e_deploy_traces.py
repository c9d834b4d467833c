"""A deploy is one trace, from the command line until requests are routed to the new replicas."""

import os
import signal
from collections.abc import Iterator

import pytest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status
from rig.instance import Instance
from rig.observability.otlp_receiver import OtlpReceiver
from rig.specs import web

pytestmark = pytest.mark.root

PORT = 4318
CHORE = """\
version: v1
deployment: chores
services:
  once:
    rtype: job
    image: {name: 127.0.0.1:3675/zlayer/web:v1}
    command: {entrypoint: [/bin/false]}
    job: {retries: 0}
"""
CALLER = "4bf92f3577b34da6a3ce929d0e0e4736"


@pytest.fixture
def receiver(instance: Instance) -> Iterator[OtlpReceiver]:
    channel = instance.space.socket()
    channel.bind(("127.0.0.1", PORT))
    with OtlpReceiver(channel) as made:
        yield made


@pytest.mark.long
def test_a_deploy_is_one_trace_even_if_the_control_process_is_killed(
    instance: Instance, receiver: OtlpReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    instance.extra += ["--otlp-url", f"http://127.0.0.1:{PORT}"]
    instance.start()
    monkeypatch.setenv("TRACEPARENT", f"00-{CALLER}-00f067aa0ba902b7-01")
    instance.deploy(web(replicas=1))
    assert instance.get("/")[0] == 200
    instance.wait(lambda: receiver.spans, "the first trace")
    tree = receiver.tree(CALLER)
    assert tree[""] == ["deploy shop"]
    assert tree["deploy shop"] == ["roll shop.web"]
    assert tree["roll shop.web"] == ["replica shop.web.1"]
    steps = tree["replica shop.web.1"]
    assert {"place", "pull", "create", "attach", "start", "first healthy check", "route"} <= set(steps)
    assert steps[0] == "place"
    assert steps[-2:] == ["route", "first request"]
    (request,) = (one for one in receiver.spans if one.name == "first request")
    assert request.events[0].attributes[0].value.string_value == "first request: GET was answered with 200"

    second = CALLER[::-1]
    monkeypatch.setenv("TRACEPARENT", f"00-{second}-00f067aa0ba902b7-01")
    instance.zlayer("deploy", "--detach", str(instance.spec_file(web("v2", replicas=1))))
    instance.wait(lambda: any(one["revision"] == 2 for one in instance.replicas("shop/web")), "the new replica")
    instance.kill_server()
    instance.start()
    instance.wait(lambda: receiver.tree(second), "the second trace", 40)
    tree = receiver.tree(second)
    assert tree[""] == ["deploy shop"]
    assert tree["deploy shop"] == ["roll shop.web"]
    assert "replica shop.web.1" in tree["roll shop.web"]
    assert {"drain shop.web.1", "stop shop.web.1"} <= set(tree["roll shop.web"])
    assert tree["replica shop.web.1"][-1] == "route"
    assert receiver.resources[0]["service.name"] == "zlayer"


@pytest.mark.long
def test_runs_and_restarts_are_separate_linked_traces(
    instance: Instance, receiver: OtlpReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{PORT}")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-tenant=a%2Cb")
    monkeypatch.setenv("OTEL_SERVICE_NAME", "edge")
    instance.start()
    instance.deploy(web(replicas=1))
    instance.deploy(CHORE, check=False)
    (replica,) = instance.replicas("shop/web")
    os.kill(replica["pid"], signal.SIGKILL)

    def roots() -> dict[str, Span]:
        return {one.name: one for one in receiver.spans if not one.parent_span_id}

    names = {"deploy shop", "deploy chores", "run chores.once", "restart shop.web.1"}
    instance.wait(lambda: names <= roots().keys(), "all traces", 40)
    found = roots()
    for later, deploy in (("run chores.once", "deploy chores"), ("restart shop.web.1", "deploy shop")):
        (link,) = found[later].links
        assert (link.trace_id, link.span_id) == (found[deploy].trace_id, found[deploy].span_id)
        assert found[later].trace_id != found[deploy].trace_id
    assert found["run chores.once"].status.code == Status.STATUS_CODE_ERROR
    assert {"create", "start", "process"} <= set(receiver.tree()["run chores.once"])
    assert receiver.tree()["restart shop.web.1"][-1] == "route"
    assert receiver.headers[0]["x-tenant"] == "a,b"
    assert receiver.resources[0]["service.name"] == "edge"
