"""The data plane through API and command line: a real one behind a real server."""

import json
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from rig.api.remote import reached
from rig.control.control_plane import ControlPlane, serving, shop
from rig.node.dataplane.proxy import Plane, backend, free_port, get, http_backend, ok, route, routing, until

from zlayer.cli.proxy.requests import render_request
from zlayer.model.edge.proxy import ProxyRequest, ProxyStatus, ProxyTop
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import DataPlaneCollector


@asynccontextmanager
async def proxied(api: ControlPlane, allocation: str = "shop.web.1", target: str = "/hello") -> AsyncIterator[None]:
    """Send five requests through a data plane."""
    plane, port = api.dataplane, free_port()
    api.proxy_folder.mkdir()
    keeper = Plane(api.proxy_folder, 1)
    keeper.start_supervisor()
    try:
        async with http_backend(ok(b"hello")) as up:
            await plane.start()
            await plane.apply(routing(port, route(backend(up.port, name=allocation))), NodeCertificates())
            for _ in range(5):
                assert (await get(port, target, host="shop.example")).status == 200
            counters = plane.counters
            assert counters is not None
            slot = plane.endpoint_slots["test", "web", "http"]
            await until(lambda: counters.endpoint(slot).latency_count == 5)  # a response is sent before it is counted
            yield
    finally:
        plane.close()
        keeper.stop()
        shutil.rmtree(api.proxy_folder)


async def test_top_slow_and_trace_show_the_requests(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, proxied(api):
        top = msgspec.json.decode((await api.get("/api/v1/proxy/top")).body, type=ProxyTop)
        (endpoint,), (only,) = top.endpoints, top.backends
        assert (endpoint.endpoint, endpoint.requests, endpoint.errors) == ("test/web/http", 5, 0)
        assert (only.backend, only.requests, only.connections) == ("shop.web.1", 5, 1)
        assert endpoint.latency.total == only.latency.total == 5
        found = (await api.get("/api/v1/proxy/requests?slowest=true&limit=3")).body
        slow = msgspec.json.decode(found, type=list[ProxyRequest])
        assert [client.duration_us for client in slow] == sorted((client.duration_us for client in slow), reverse=True)
        one = slow[0]
        assert (one.host, one.target, one.backend, one.status) == ("shop.example", "/hello", "shop.web.1", 200)
        names = ["routed", "chosen", "connected", "sent", "first_byte", "end"]
        assert [step.name for step in one.steps] == names
        assert abs(one.at - api.clock.now()) < 60
        shown = await api.zlayer("proxy", "trace", one.trace_id)
        assert (shown.code, shown.err) == (0, "")
        assert "shop.example/hello" in shown.out
        assert "first_byte" in shown.out
        shown = await api.zlayer("proxy", "slow", "-n", "2", "--json")
        assert len(json.loads(shown.out)) == 2
        shown = await api.zlayer("proxy", "top", "--once", "--every", "10ms")
        assert "test/web/http" in shown.out
        assert "shop.web.1" in shown.out
        missing = await api.zlayer("proxy", "trace", "--host", "nobody.example")
        assert missing.code != 0
        assert "the proxy has no such request" in missing.err


async def test_a_reader_neither_sees_nor_searches_queries(tmp_path: Path) -> None:
    async with serving(tmp_path) as api, reached(api) as remote, proxied(api, target="/reset?token=abc"):

        async def targets(role: str, path: str) -> set[str]:
            answer = await remote.get(f"/api/v1/proxy/requests?path={path}", await remote.token(role))
            return {request["target"] for request in answer.json}

        assert await targets("operator", "/reset%3Ftoken=a") == {"/reset?token=abc"}
        assert await targets("reader", "/reset") == {"/reset"}
        assert await targets("reader", "/reset%3Ftoken=a") == set()


async def test_replicas_have_the_same_names_as_in_the_status(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        (replica,) = api.deployments.service("shop", "web").instances
        async with proxied(api, replica.allocation):
            for words in (("top", "--once", "--every", "10ms"), ("slow", "-n", "1")):
                shown = (await api.zlayer("proxy", *words)).out
                assert (replica.name in shown, replica.allocation in shown) == (True, False), shown
            found = msgspec.json.decode((await api.get("/api/v1/proxy/requests")).body, type=list[ProxyRequest])
    # as a later control process reports a request of a removed replica
    forgotten = msgspec.structs.replace(found[0], backend="")
    assert "-> a removed replica, attempt 1" in render_request(forgotten, {})


async def test_status_shows_the_processes_and_upgrade_replaces_the_worker(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, proxied(api):
        before = msgspec.json.decode((await api.get("/api/v1/proxy/status")).body, type=ProxyStatus)
        assert (before.state, before.threads, before.listeners, before.unbound) == ("serving", 1, 1, ())
        # Both calls come before the upgrade: after it, the old worker may exit between them.
        shown = await api.zlayer("proxy", "status", "--json")
        assert (await api.zlayer("proxy", "status", "-o", "json")) == shown
        shown = await api.zlayer("proxy", "upgrade", "--threads", "2")
        assert (shown.code, shown.err) == (0, "")
        assert "2 threads" in shown.out
        after = msgspec.json.decode((await api.zlayer("proxy", "status", "--json")).out, type=ProxyStatus)
        assert (after.threads, after.max_connections) == (2, before.max_connections)
        assert (after.keeper.pid, after.worker.pid != before.worker.pid) == (before.keeper.pid, True)
        assert after.worker.generation == before.worker.generation + 1
        assert (await api.request("POST", "/api/v1/proxy/upgrade", {"threads": 1000})).status == 400
        shown = await api.zlayer("proxy", "status")
        assert f"pid {after.worker.pid}, {after.worker.generation} before it" in shown.out


async def test_without_a_data_plane_the_commands_report_it(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        for argv in (("proxy", "top"), ("proxy", "slow"), ("proxy", "status")):
            shown = await api.zlayer(*argv)
            assert shown.code != 0
            assert "data plane" in shown.err
            assert "zlayer events" in shown.err


async def test_the_metrics_are_valid_and_complete(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, proxied(api):
        registry = CollectorRegistry()
        registry.register(DataPlaneCollector(api.dataplane))
        families = {
            family.name: family for family in text_string_to_metric_families(generate_latest(registry).decode())
        }
    duration = families["zlayer_proxy_request_duration_seconds"]
    labels = {"deployment": "test", "service": "web", "endpoint": "http"}
    buckets = [sample for sample in duration.samples if sample.name.endswith("_bucket")]
    assert [bucket.value for bucket in buckets] == sorted(bucket.value for bucket in buckets)
    assert buckets[-1].labels == {**labels, "le": "+Inf"}
    assert buckets[-1].value == 5
    quantiles = {
        sample.labels["quantile"]: sample.value
        for sample in families["zlayer_proxy_request_duration_quantile_seconds"].samples
        if "quantile" in sample.labels
    }
    assert list(quantiles) == ["0.5", "0.9", "0.99", "0.999"]
    assert 0 < quantiles["0.5"] <= quantiles["0.999"] < 10
    requests = {sample.labels["class"]: sample.value for sample in families["zlayer_proxy_requests"].samples}
    assert requests["2xx"] == 5
    of_backend = {
        sample.labels["backend"]: sample.value for sample in families["zlayer_proxy_backend_requests"].samples
    }
    assert of_backend == {"shop.web.1": 5}
