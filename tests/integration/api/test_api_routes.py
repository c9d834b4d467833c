"""Deployments, services, events, node and probes over a real server with a real store."""

import asyncio
import importlib
import os
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families
from rig.control.control_plane import ControlPlane, serving, shop

from zlayer.api.auth.callers import PEER, Peer
from zlayer.node.agent import ImageUse
from zlayer.node.runtime import ExecResult

LIST = "/api/v1/deployments"


async def test_a_body_with_too_many_levels_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        nested = await api.request("POST", LIST, b"[" * 200_000, {"Content-Type": "application/json"})
        assert (nested.status, "nested too deeply" in nested.json["message"]) == (400, True)


async def test_an_empty_list_is_an_empty_array(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        answer = await api.get(LIST)
        assert (answer.status, answer.json) == (200, [])


async def test_a_new_deployment_is_a_201_with_the_revision_as_etag(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        answer = await api.deploy(shop())
        assert (answer.status, answer.headers["etag"]) == (201, '"1"')
        assert answer.json["services"] == ["web"]
        assert answer.json["is_changed"] is True


async def test_an_unchanged_file_is_a_200_with_the_same_revision(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deploy(shop())
        answer = await api.deploy(shop())
        assert (answer.status, answer.headers["etag"], answer.json["is_changed"]) == (200, '"1"', False)


async def test_a_changed_file_is_a_201_with_the_next_revision(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deploy(shop())
        answer = await api.deploy(shop(tag="v2"))
        assert (answer.status, answer.headers["etag"]) == (201, '"2"')


async def test_fields_without_effect_are_reported_as_warnings(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        (warning,) = (await api.deploy(shop())).json["warnings"]
        assert warning.startswith("web: registry.test/web:v1 cannot be looked up, ")  # the registry does not exist
        answer = await api.deploy(shop() + "    network: {join: {mode: token}}\n")
        assert any("network.join" in line for line in answer.json["warnings"])


async def test_the_list_has_the_documented_fields(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        (entry,) = (await api.get(LIST)).json
        assert entry["created_at"] > 0
        assert {key: entry[key] for key in ("name", "status", "service_count", "revision")} == {
            "name": "shop",
            "status": "ready",
            "service_count": 1,
            "revision": 1,
        }


async def test_a_list_is_read_in_pages(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        for name in ("carrot", "apple", "Banana"):
            await api.deploy(shop(name))
        first = (await api.get(f"{LIST}?limit=2")).json
        rest = (await api.get(f"{LIST}?limit=2&after={first[-1]['name']}")).json
        assert [entry["name"] for entry in first + rest] == ["apple", "Banana", "carrot"]


async def test_the_list_is_computed_once_for_each_revision_and_never_outdated(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        calls = 0
        compute = api.deployments.list

        def counted(*arguments, **options):
            nonlocal calls
            calls += 1
            return compute(*arguments, **options)

        api.deployments.list = counted
        for number in range(1, 4):
            await api.deploy(shop(f"shop-{number}"))
            answers = await asyncio.gather(*(api.get(LIST) for _ in range(20)))
            assert {len(answer.json) for answer in answers} == {number}
        assert calls < 40  # 60 requests are sent; a busy machine recomputes the list once a second


async def test_lists_continue_after_a_name(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        for name in ("Blog", "news", "shop"):
            await api.deploy(shop(name))
        for after, expected in (("", ["Blog", "news"]), ("blog", ["news", "shop"]), ("shop", [])):
            query = f"?limit=2&after={after}"
            assert [entry["name"] for entry in (await api.get(LIST + query)).json] == expected
            states = (await api.get(f"/api/v1/status{query}")).json
            assert [state["deployment"]["name"] for state in states] == expected
            assert all([service["name"] for service in state["services"]] == ["web"] for state in states)


async def test_names_are_case_insensitive(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop("shop"))
        assert (await api.get(f"{LIST}/SHOP")).json["name"] == "shop"


async def test_a_deployment_is_read_with_its_etag(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        answer = await api.get(f"{LIST}/shop")
        assert (answer.status, answer.headers["etag"], answer.json["status"]) == (200, '"1"', "ready")


async def test_the_status_contains_every_replica(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=3))
        status = (await api.get(f"{LIST}/shop/status")).json
        assert status["deployment"]["name"] == "shop"
        assert [replica["name"] for replica in status["services"][0]["instances"]] == [
            f"shop.web.{n}" for n in (1, 2, 3)
        ]


async def test_the_spec_is_returned_as_yaml_that_deploys_unchanged(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        answer = await api.get(f"{LIST}/shop/spec")
        assert answer.headers["content-type"].startswith("application/yaml")
        assert yaml.safe_load(answer.body)["deployment"] == "shop"
        assert (await api.get(f"{LIST}/shop")).headers["etag"] == answer.headers["etag"]


async def test_services_are_listed_and_read(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        (summary,) = (await api.get(f"{LIST}/shop/services")).json
        assert {key: summary[key] for key in ("name", "deployment", "status", "replicas", "desired_replicas")} == {
            "name": "web",
            "deployment": "shop",
            "status": "ready",
            "replicas": 2,
            "desired_replicas": 2,
        }
        details = (await api.get(f"{LIST}/shop/services/web")).json
        assert details["endpoints"][0]["url"] == "http://127.0.0.1/shop"
        assert set(details["metrics"]) == {"cpu_percent", "memory_percent", "rps"}


async def test_scaling_returns_the_new_number_and_starts_replicas(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        answer = await api.request("POST", f"{LIST}/shop/services/web/scale", {"replicas": 3})
        assert (answer.status, answer.json["desired_replicas"]) == (200, 3)
        await api.until(lambda: api.deployments.service("shop", "web").replicas == 3)


async def test_deleting_is_a_204_and_later_reads_are_a_404(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        answer = await api.request("DELETE", f"{LIST}/shop")
        assert (answer.status, answer.body) == (204, b"")
        await api.until(lambda: not api.deployments.list())
        assert (await api.get(f"{LIST}/shop")).status == 404


async def test_exec_returns_exit_code_and_output(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        seen = []

        def run(container: str, argv: tuple[str, ...]) -> ExecResult:
            seen.append((container, argv))
            return ExecResult(3, b"out \xff", b"err", True)

        api.runtime.on_exec = run
        answer = await api.request(
            "POST", f"{LIST}/shop/services/web/exec", {"command": ["ls", "/"], "replica": 2, "timeout_s": 5}
        )
        assert answer.json == {"code": 3, "stdout": "out \N{REPLACEMENT CHARACTER}", "stderr": "err", "truncated": True}
        second = api.deployments.service("shop", "web").instances[1]
        assert seen == [(second.container, ("ls", "/"))]


async def test_the_python_api_of_the_first_release_still_serves_deployments_and_commands(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        api.runtime.on_exec = lambda container, argv: ExecResult(3, container.encode(), b"")
        old = importlib.import_module("zlayer.api")
        with pytest.warns(DeprecationWarning, match="ApiDoors is now"):
            api_doors = old.ApiDoors
        with pytest.warns(DeprecationWarning, match="create_app is now"):
            create_app = old.create_app
        doors = api_doors(
            admission=api.admission,
            certificates=api.certificates,
            clock=api.clock,
            decisions=api.decisions,
            deployments=api.deployments,
            image_use=lambda: ImageUse({}, is_known=True),
            images=api.images,
            log_path=api.agent.log_path,
            node=api.node_view,
            proxy=api.dataplane,
            pull_secrets=api.pull_secrets,
            runtime=api.runtime,
        )
        app = create_app(doors, api.config.api)

        async def as_root(scope: Any, receive: Any, send: Any) -> None:
            await app({**scope, PEER: Peer(pid=1, uid=0, gid=0)}, receive, send)

        async with httpx.AsyncClient(transport=httpx.ASGITransport(app=as_root), base_url="http://node") as client:
            assert [deployment["name"] for deployment in (await client.get(LIST)).json()] == ["shop"]
            answer = await client.post(f"{LIST}/shop/services/web/exec", json={"command": ["ls"], "timeout_s": 5})
            replica = api.deployments.service("shop", "web").instances[0]
            assert (answer.json()["code"], answer.json()["stdout"]) == (3, replica.container)
            assert (await client.get("/api/v1/backups")).status_code == 422  # the first release had no backups
            assert (await client.post(LIST, json={"spec": shop("other")})).status_code == 201


async def test_events_are_ordered_by_time(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        await api.deployed(shop("other"))
        kinds = [entry["kind"] for entry in (await api.get("/api/v1/events?deployment=shop")).json]
        assert kinds[0] == "deployed"
        times = [entry["at"] for entry in (await api.get("/api/v1/events")).json]
        assert times == sorted(times)
        assert len((await api.get("/api/v1/events?limit=1")).json) == 1
        of_service = (await api.get("/api/v1/events?deployment=shop&service=web")).json
        assert {entry["service"] for entry in of_service} <= {"web"}


async def test_the_node_reports_its_state(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        node = (await api.get("/api/v1/node")).json
        assert (node["node"], node["is_ready"], node["checks"]["store"]) == ("node-1", True, "ok")


async def test_a_ready_node_answers_every_probe_with_200(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        for path in ("/livez", "/health/live", "/readyz", "/health/ready", "/healthz"):
            answer = await api.get(path)
            assert (answer.status, answer.json["status"], answer.json["checks"]) == (200, "ok", {}), path
            assert answer.json["version"]
            assert answer.json["uptime_secs"] >= 0


async def test_an_unready_node_is_live_and_reports_the_reason(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False, store=False) as api:
        assert (await api.get("/livez")).status == 200
        answer = await api.get("/readyz")
        assert (answer.status, answer.json["checks"]["store"]) == (503, "cannot be read")


async def test_readyz_verbose_shows_the_checks_of_a_ready_node(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        assert (await api.get("/readyz?verbose")).json["checks"] == {"store": "ok", "agent": "ok"}


async def test_metrics_are_prometheus_text(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        answer = await api.get("/metrics")
        assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
        assert list(text_string_to_metric_families(answer.body.decode()))


async def test_metrics_are_openmetrics_if_the_client_accepts_it(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        answer = await api.get("/metrics", Accept="application/openmetrics-text; version=1.0.0")
        assert answer.headers["content-type"].startswith("application/openmetrics-text; version=1.0.0")
        assert list(openmetrics.text_string_to_metric_families(answer.body.decode()))


async def test_the_newer_prometheus_content_type_has_one_charset(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        answer = await api.get("/metrics", Accept="text/plain;version=1.0.0")
        assert answer.headers["content-type"].count("charset=") == 1


async def test_a_write_with_the_current_revision_succeeds(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        etag = (await api.deploy(shop())).headers["etag"]
        assert (await api.deploy(shop(tag="v2"), If_Match=etag)).status == 201


async def test_if_match_star_replaces_and_never_creates(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.deploy(shop(), If_Match="*")).status == 412
        assert (await api.deploy(shop())).status == 201
        assert (await api.deploy(shop(tag="v2"), If_Match="*")).status == 201
        assert (await api.request("DELETE", f"{LIST}/shop", headers={"If-Match": "*"})).status == 204


async def test_if_none_match_creates_and_never_replaces(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.deploy(shop(), If_None_Match="*")).status == 201
        assert (await api.deploy(shop(tag="v2"), If_None_Match="*")).status == 412


async def test_fifty_concurrent_deploys_create_one_revision_for_each_change(tmp_path: Path) -> None:
    """Equal files: one 201. Different files: each 201 is a separate revision, without gaps, and every request gets a
    response."""
    async with serving(tmp_path, controllers=False) as api:
        equal = await asyncio.gather(*(api.deploy(shop()) for _ in range(50)))
        assert sorted(answer.status for answer in equal) == [200] * 49 + [201]
        different = await asyncio.gather(*(api.deploy(shop(tag=f"v{n}")) for n in range(2, 52)))
        made = sorted(answer.json["revision"] for answer in different if answer.status == 201)
        assert made == list(range(2, 2 + len(made)))
        assert {answer.status for answer in different} <= {201, 409}
        history = api.deployments.history("shop")
        assert [entry.revision for entry in history][-1] == made[-1]
        assert (await api.get(f"{LIST}/shop")).json["revision"] == made[-1]


async def test_every_write_is_logged_with_its_caller(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", logger="zlayer.api")
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        await api.request("POST", f"{LIST}/shop/services/web/scale", {"replicas": 1}, {"X-Request-Id": "abc-1"})
        await api.request("POST", f"{LIST}/shop/services/web/exec", {"command": ["env", "secret"]})
        await api.request("DELETE", f"{LIST}/shop")
    writes = [record.__dict__ for record in caplog.records if record.message == "api write"]
    assert [entry["action"] for entry in writes] == ["deploy", "scale", "exec", "delete"]
    assert all(entry["deployment"] == "shop" and entry["revision"] == 1 for entry in writes)
    assert all((entry["uid"], entry["pid"]) == (os.getuid(), os.getpid()) for entry in writes)
    assert writes[1]["request_id"] == "abc-1"
    assert "secret" not in str(writes[2])


async def test_every_response_has_a_request_id(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.get("/livez", **{"X-Request-Id": "my-1"})).headers["x-request-id"] == "my-1"
        new = (await api.get("/livez", **{"X-Request-Id": "not a token"})).headers["x-request-id"]
        assert len(new) == 16


async def test_responses_do_not_name_the_server_software(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert "server" not in (await api.get("/livez")).headers


async def test_reads_succeed_while_fifty_clients_write(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        reads = asyncio.gather(*(api.get(f"{LIST}/shop/status") for _ in range(50)))
        writes = asyncio.gather(*(_scale(api, count) for count in range(50)))
        assert {answer.status for answer in await reads} == {200}
        assert {answer.status for answer in await writes} <= {200, 409}


async def _scale(api: ControlPlane, count: int):
    return await api.request("POST", f"{LIST}/shop/services/web/scale", {"replicas": 1 + count % 3})
