"""The server adapts a Compose project to what the machine already has: other sites, and its own host folders."""

import json

import pytest
from rig.control.control_plane import serving

from zlayer.config import Config

PORT = {"name": "tcp-8080", "protocol": "tcp", "port": 8080, "expose": "public", "listen": Config().http_port}


def file_of(name, **fields):
    service = {"image": {"name": "registry.test/web:v1"}, "update": {"min_healthy_time": "0s"}} | fields
    return json.dumps({"version": "v1", "deployment": name, "services": {"app": service}})


def app_of(api):
    return api.deployments.record("front").spec.services["app"]


@pytest.mark.parametrize("protocol", ["http", "https"])
async def test_a_project_shares_the_http_port_with_a_site(tmp_path, protocol):
    site = {"name": "web", "protocol": protocol, "port": 8080, "expose": "public", "host": "site.localhost"}
    project = file_of("front", like_docker=True, endpoints=[PORT])
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        assert (await api.deploy(file_of("site", endpoints=[site]))).status == 201
        assert (await api.deploy(file_of("front", endpoints=[PORT]))).status == 409
        answer = await api.deploy(project)
        assert (answer.status, app_of(api).endpoints[0].protocol) == (201, "http")
        assert any("X-Forwarded-For" in warning for warning in answer.json["warnings"])
        assert (await api.deploy(project)).status == 200
        stored = await api.get("/api/v1/deployments/front/spec")
        assert (await api.request("POST", "/api/v1/plan", {"spec": stored.body.decode()})).status == 200


async def test_a_project_that_has_the_http_port_alone_forwards_bytes(tmp_path):
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await api.deploy(file_of("front", like_docker=True, endpoints=[PORT]))
        assert app_of(api).endpoints[0].protocol == "tcp"


async def test_a_project_keeps_its_host_folder_after_down(tmp_path):
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await api.deployed(file_of("front", volumes=[{"host": "/srv/front/data", "target": "/data"}]))
        assert (await api.zlayer("down", "front")).code == 0
        mounts = [{"source": "./data", "target": "/data"}, {"source": "./new", "target": "/new"}]
        assert (await api.deploy(file_of("front", like_docker=True, volumes=mounts))).status == 201
        assert [volume.host or volume.name for volume in app_of(api).volumes] == ["/srv/front/data", "new"]
