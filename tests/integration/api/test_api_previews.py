"""Previews of branches against the real API, store and controllers."""

import asyncio
import contextlib

import pytest
from rig.api.remote import reached
from rig.control.control_plane import NODE, serving
from rig.waiting import DEADLINE_S

from zlayer.config import SpecLimits
from zlayer.data.previews import Previews
from zlayer.errors import ConflictError
from zlayer.model.previews import preview_name
from zlayer.model.records import ScaleRecord
from zlayer.model.security.access import ApiKeyRequest
from zlayer.model.storage.data import RestoreRecord
from zlayer.model.storage.volumes import VolumeRecord
from zlayer.spec import parse

FILE = """\
version: v1
deployment: shop
services:
  web:
    image: {name: registry.test/web:v1}
    env: {KEY: $R:key, HOST: "${HOST:web}"}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
    endpoints: [{name: web, protocol: http, host: shop.example.com, port: 80, expose: public}]
  worker: {image: {name: registry.test/web:v1}, update: {min_healthy_time: 0s}, stop: {grace: 0s, drain: 0s}}
environments:
  staging: {host: staging.example.com, services: {web: {env: {STAGE: "yes"}}}}
  preview: {host: "*.preview.example.net", like: staging, max: 2, allow: 10.0.0.0/8}
"""
PATH = "/api/v1/deployments"
NAME = "shop-preview-cart"


async def ship(api, spec=FILE, branch="cart"):
    target = {"environment": "preview", "branch": branch} if branch else {}
    return await api.request("POST", PATH, {"spec": spec, **target})


def with_web(fields):
    return FILE.replace("max: 2", f"max: 2, services: {{web: {{{fields}}}}}")


@contextlib.asynccontextmanager
async def production(folder, text=FILE):
    async with serving(folder) as api:
        await api.use_newest_edition()
        deployed = await ship(api, text, "")
        assert deployed.status == 201, deployed.json
        yield api


def previews_of(api):
    deps = api.deps()
    return Previews(api.tables, api.cache, api.clock, api.admission, deps.data.volumes, deps.nodes)


def keys(api, table):
    return sorted("/".join(key) for key in api.cache.snapshot(table))


def test_branches_get_different_names_that_fit_a_host():
    names = [preview_name(one) for one in ("fix-cart", "fix/cart", "Fix_cart", "x" * 99, "x" * 98, "ä")]
    assert (names[0], len(set(names)), max(map(len, names))) == ("fix-cart", 6, 30)
    assert [preview_name(name) for name in names] == names


async def test_production_decides_the_policy_and_the_branch_the_services(tmp_path):
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        assert "ship production once" in (await ship(api)).json["fix"]
        await ship(api, branch="")
        own = with_web("resources: {memory: 9Gi}, scale: {mode: fixed, replicas: 5}")
        own = (
            own.replace("*.preview.example.net", "*.example.com")
            .replace("max: 2", "max: 9")
            .replace("10.0.0.0/8", "0.0.0.0/0")
        )
        shipped = await ship(api, own)
        assert "host, max, allow in environments.preview had no effect" in str(shipped.json["warnings"])
        assert api.deployments.record(NAME).spec.previews is None
        web = api.deployments.record(NAME).spec.services["web"]
        [endpoint] = web.endpoints
        assert (web.env["HOST"], web.env["STAGE"]) == ("cart.preview.example.net", "yes")
        assert (endpoint.hosts, endpoint.allow, endpoint.robots) == ((web.env["HOST"],), ("10.0.0.0/8",), ("noindex",))
        assert (web.scale.min, web.scale.max, web.resources.memory_bytes) == (0, 1, 512 << 20)
        assert [(await ship(api, own, branch)).status for branch in ("b", "cart")] == [201, 200]
        assert f"zlayer down {NAME}" in (await ship(api, own, "c")).json["fix"]


async def test_a_branch_may_sleep_sooner_and_its_stored_spec_is_a_valid_file(tmp_path):
    async with production(tmp_path) as api:
        for idle, idle_s in (("1m", 60), ("1d", 900)):
            shipped = await ship(api, with_web(f"scale: {{min: 0, idle: {idle}}}"))
            assert "no effect" not in str(shipped.json["warnings"])
            scale = api.deployments.record(NAME).spec.services["web"].scale
            assert (scale.idle_s, scale.stop_after_s) == (idle_s, 0)
        stored = (await api.get(f"{PATH}/{NAME}/spec")).body
        assert parse(stored, source="", limits=SpecLimits()).require().services["web"].scale == scale
        (tmp_path / "shop.yaml").write_text(FILE)
        dumped = await api.zlayer("spec", "dump", str(tmp_path / "shop.yaml"), "--env", "preview")
        assert "branch.preview.example.net" in dumped.out, dumped


async def test_a_branch_gets_nothing_outside_its_preview(tmp_path):
    public = "name: web, port: 80, expose: public"
    tcp = "name: a, port: 81, expose: public, protocol: tcp, listen: 2222"
    refused = {
        "privileged: true": "all privileges",
        "volumes: [{host: /srv/shop, target: /data}]": "the folder /srv/shop",
        "devices: [/dev/fuse]": "/dev/fuse",
        "ulimits: {rtprio: 99}": "has no such `rtprio`",
        "ulimits: {memlock: -1}": "has no such `memlock`",
        f"endpoints: [{{{public}, protocol: http, host: fix-cart.preview.example.net}}]": "cannot have the host",
        "capabilities: {add: [SYS_ADMIN]}": "SYS_ADMIN",
        "network: {host_ports: [5432]}": "port 5432",
        "env: {A: $E:TOKEN}": "no variable of the node",
        "env: {A: $S:shop/key}": "not granted to shop-preview",
        "env: {A: $S:common}": "not granted to shop-preview",
        f"endpoints: [{{{public}, protocol: http, host: other.example.com}}]": "cannot have the host",
        f"endpoints: [{{{public}, protocol: https, http3: true}}]": "production does not use HTTP/3",
        f"endpoints: [{{{public}, protocol: http, listen: 8099}}]": "does not listen",
        f"endpoints: [{{{public}, protocol: http}}, {{{tcp}}}]": "can be public",
    }
    async with production(tmp_path) as api:
        for name, grant in (("common", "*"), ("test", "shop-preview")):
            stored = await api.request("PUT", f"/api/v1/secrets/{name}", {"text": "x", "grant": [grant]})
            assert stored.status < 300, stored.json
        for fields, why in refused.items():
            assert why in str((await ship(api, with_web(fields))).json), fields
        assert (await ship(api, with_web("env: {A: $S:shop/key}"))).json["fix"].startswith("write $R:key ")
        assert keys(api, api.tables.deployments) == ["shop"]
        assert (await ship(api, with_web("env: {A: $S:test}"))).status == 201


async def test_a_branch_cannot_make_a_shared_port_expect_a_proxy_header(tmp_path):
    text = FILE.replace("protocol: http,", "protocol: https, proxy_protocol: in,")
    plain = "{web: {endpoints: [{name: web, protocol: http, port: 80, expose: public, proxy_protocol: in}]}}"
    async with production(tmp_path, text) as api:
        refused = await ship(api, text.replace("max: 2", f"max: 2, services: {plain}"))
        assert refused.status == 403
        assert "does not expect a PROXY header" in str(refused.json)
        assert (await ship(api, text)).status == 201


@pytest.mark.parametrize(("parallelism", "status"), [(5, 201), (6, 403)])
async def test_a_preview_has_few_more_containers_than_production(tmp_path, parallelism, status):
    job = f"  load: {{rtype: job, image: {{name: registry.test/web:v1}}, job: {{parallelism: {parallelism}}}}}\n"
    async with production(tmp_path) as api:
        answer = await ship(api, FILE.replace("environments:", f"{job}environments:"))
        assert answer.status == status, answer.json


async def test_a_preview_does_not_take_the_volumes_of_an_earlier_deployment(tmp_path):
    async with production(tmp_path) as api:
        await api.cache.write(api.tables, (), [api.tables.volumes.op_put((NAME, "db"), VolumeRecord(node=None))])
        assert "has left volumes" in (await ship(api)).json["message"]


@pytest.mark.parametrize("end", ["down", "expiry"])
async def test_an_ended_preview_leaves_nothing(tmp_path, end):
    text = FILE.replace("max: 2", "keep: 1ms") if end == "expiry" else FILE
    async with production(tmp_path, text) as api:
        assert (await ship(api)).status == 201
        names = ("shop", NAME, copy := f"{NAME}-restored-tqu8ic")
        volumes = [api.tables.volumes.op_put((name, "db"), VolumeRecord(node=NODE)) for name in names]
        loaded = RestoreRecord(volume=(NAME, "db"), kept=(copy, "db"), node=NODE, backup="the dump", at=1.0)
        await api.cache.write(api.tables, (), (*volumes, api.tables.data_restores.op_put((NAME, "db", copy), loaded)))
        if end == "down":
            await api.request("DELETE", f"{PATH}/{NAME}")
        previews = previews_of(api)
        async with asyncio.timeout(DEADLINE_S):
            while NAME in keys(api, api.tables.deployments):
                await previews.watch_ends()
                if (record := api.cache.find(api.tables.deployments, NAME).value) and record.is_cleared:
                    await api.until(lambda: NAME not in keys(api, api.tables.deployments))
        assert (keys(api, api.tables.secrets), keys(api, api.tables.volumes)) == (["shop/key"], ["shop/db"])
        assert not await api.secrets.read_values(f"{NAME}/key")
        assert not keys(api, api.tables.data_restores)


async def test_mysql_gets_more_memory_than_other_services_of_a_preview(tmp_path):
    text = FILE.replace("environments:", "  my: {mysql: 8.4}\nenvironments:")
    async with production(tmp_path, text) as api:
        assert (await ship(api, text)).status == 201
        services = api.cache.find(api.tables.deployments, NAME).value.spec.services
        assert services["my"].resources.memory_bytes == 1 << 30


async def test_workers_run_only_while_their_preview_is_awake(tmp_path):
    queue = "  queue: {image: {name: registry.test/web:v1}, endpoints: [{name: a, protocol: tcp, port: 81}]}\n"
    async with production(tmp_path) as api:
        await ship(api, FILE.replace("environments:", f"{queue}environments:"))  # the worker keeps it awake
        await api.until(lambda: (NAME, "queue") in api.cache.snapshot(api.tables.scale))
        previews, table = previews_of(api), api.tables.scale
        for wanted in (0, 1):
            scale = ScaleRecord(wanted=wanted, by="demand", reason="", at=api.clock.now())
            await api.cache.write(api.tables, (), [table.op_put((NAME, "web"), scale)])
            await previews.watch_sleep()
            assert [api.cache.find(table, name, "worker").value.wanted for name in (NAME, "shop")] == [wanted, 1]


async def test_a_token_for_previews_changes_nothing_else(tmp_path):
    async with production(tmp_path) as api, reached(api) as remote:
        asked = ApiKeyRequest(name="agent", deployments=("shop",), previews=True)
        agent = (await api.access.create_key(asked, "root")).key
        job = (await api.access._issue_token("ci", ("reader",), (NAME,), 60, previews=("shop/cart",))).token
        app, other = [await remote.token("deployer", name) for name in ("shop", "blog")]

        async def deploy(token, environment="preview", branch=""):
            body = {"spec": FILE, "environment": environment, "branch": branch}
            return (await remote.request("POST", PATH, body, token=token)).status

        async def name_image(token, owner):
            body = {"reference": f"zlayer.local/{owner}/web:a", "digest": "sha256:" + "0" * 64}
            return (await remote.request("POST", "/api/v1/images/import", body, token=token)).status != 403

        assert [await name_image(job, owner) for owner in (NAME, "shop-preview-b", "shop")] == [True, False, False]
        assert [await name_image(agent, owner) for owner in (NAME, "shop", "blog")] == [True, False, False]
        assert [await deploy(token, branch="cart") for token in (other, job, agent, app)] == [403, 201, 200, 200]
        assert [await deploy(token, branch="b") for token in (job, agent)] == [403, 201]
        assert {await deploy(token, name) for token in (job, agent) for name in ("", "staging")} == {403}
        assert [(await remote.get(f"{PATH}/shop", token)).status for token in (job, agent)] == [403, 200]
        removals = ((job, "shop"), (agent, "shop"), (job, "shop-preview-b"), (agent, "shop-preview-b"), (job, NAME))
        statuses = [(await remote.request("DELETE", f"{PATH}/{name}", token=token)).status for token, name in removals]
        assert statuses == [403, 403, 403, 204, 204]


async def test_a_key_for_previews_builds_only_on_a_node_whose_label_admits_it(tmp_path):
    async with production(tmp_path) as api, reached(api) as remote:
        asked = ApiKeyRequest(name="agent", deployments=("shop",), previews=True)
        agent, app = (await api.access.create_key(asked, "root")).key, await remote.token("deployer", "shop")
        [node] = [record.value.name for record in api.cache.snapshot(api.tables.nodes).values()]
        await api.until(lambda: api.cache.snapshot(api.tables.stats))

        async def find_builder(token):
            return [(await remote.get(f"/api/v1/builds/builder?builder={name}", token)).status for name in ("", node)]

        await api.zlayer("node", "label", node, "builder=yes")
        assert (await find_builder(agent), await find_builder(app)) == ([404, 403], [200, 200])
        for name, status in (("", 404), (node, 403)):
            refused = await remote.request("PUT", f"/api/v1/builds?builder={name}", token=agent)
            assert (refused.status, "builder=previews" in refused.json["fix"]) == (status, True)
        await api.zlayer("node", "label", node, "builder=previews")
        assert await find_builder(agent) == await find_builder(app) == [200, 200]


@pytest.mark.long
async def test_ship_previews_the_branch_that_is_checked_out(tmp_path):
    (folder := tmp_path / "app").mkdir()
    (folder / "zlayer.yaml").write_text(FILE)
    await (await asyncio.create_subprocess_exec("git", "init", "-q", "-b", "fix/cart", str(folder))).wait()
    async with production(tmp_path) as api:
        done = await api.zlayer("ship", str(folder / "zlayer.yaml"), "--detach", "--preview")
        assert f"shop-preview-{preview_name('fix/cart')}" in keys(api, api.tables.deployments), done


async def test_the_job_that_masks_data_does_not_run_on_its_source(tmp_path):
    job = "  mask: {rtype: job, job: {on_deploy: register}, image: {name: registry.test/web:v1}}\n"
    text = FILE.replace("environments:", f"{job}environments:").replace("max: 2", "data: production, prepare: mask")
    async with production(tmp_path, text) as api:
        assert "add the job" in (await ship(api, text)).json["fix"]  # it has no database to prepare
        with pytest.raises(ConflictError, match="would change the real data"):
            await api.deps().jobs.trigger("shop.mask")


async def test_a_branch_keeps_no_more_logs_and_stops_no_slower_than_production(tmp_path):
    async with production(tmp_path) as api:
        shipped = await ship(api, with_web("logs: {max_size: 1Gi}, stop: {grace: 30m}, ulimits: {nofile: 65536}"))
        assert shipped.status == 201, shipped.json
        web = api.deployments.record(NAME).spec.services["web"]
        assert (web.logs, web.stop.grace_s) == (api.deployments.record("shop").spec.services["web"].logs, 60)


async def test_a_long_name_of_a_service_fits_the_host_of_a_long_branch(tmp_path):
    endpoint = "{name: web, protocol: http, host: api.example.com, port: 80, expose: public}"
    service = f"  {'a' * 35}: {{image: {{name: registry.test/web:v1}}, endpoints: [{endpoint}]}}\n"
    text = FILE.replace("environments:", f"{service}environments:")
    async with production(tmp_path, text) as api:
        shipped = await ship(api, text, "dependabot/npm_and_yarn/express-5.1.0")
        assert shipped.status == 201, shipped.json


async def test_a_range_that_contains_the_containers_omits_them(tmp_path):
    text = FILE.replace("port: 80, expose: public", "port: 80, expose: public, allow: [10.0.0.0/8]")
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        for file, omits in ((FILE, False), (text, True)):
            assert "allow" not in str((await ship(api, file, "")).json["warnings"])
            (record,) = api.cache.snapshot(api.tables.deployments).values()
            assert record.value.allow_omits_containers == omits


async def test_a_branch_cannot_prevent_the_change_of_a_shared_secret(tmp_path):
    database = "  db: {postgres: 17, env: {POSTGRES_PASSWORD: $S:shared}}\n"
    async with production(tmp_path) as api:
        await api.request("PUT", "/api/v1/secrets/shared", {"text": "x", "grant": ["shop-preview"]})
        assert (await ship(api, FILE.replace("environments:", f"{database}environments:"))).status == 201
        rotated = await api.request("PUT", "/api/v1/secrets/shared", {"text": "y"})
        assert (rotated.status, rotated.json["locked_out"]) == (201, [f"{NAME}/db"])
