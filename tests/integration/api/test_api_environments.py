"""Generated secrets, environments and `images_from` against the real API and store."""

import json
import shutil

import msgspec
import pytest
from rig.api.remote import reached
from rig.cli.docker_engine import DockerEngine
from rig.control.control_plane import serving, shop
from rig.node.image_rig import build, file, image, layer

from zlayer.model.editions import KNOWN
from zlayer.model.node import NodeRecord
from zlayer.model.storage.volumes import VolumeRecord

FILE = """\
version: v1
deployment: shop
services:
  web:
    image: {name: registry.test/web:v1}
    env: {KEY: $R:key}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
environments:
  staging: {}
"""
BUILT = FILE.replace("name: registry.test/web:v1", "build: .")
PATH = "/api/v1/deployments"


async def post(api, spec=FILE, *, path=PATH, **more):
    return await api.request("POST", path, {"spec": spec, **more})


async def secrets_of(api):
    return {secret["name"]: secret["may_use"] for secret in (await api.get("/api/v1/secrets")).json}


async def test_a_deploy_generates_each_secret_once_and_a_refused_one_none(tmp_path):
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        assert (await post(api, path="/api/v1/plan")).json["notes"] == ["secrets to generate: shop/key"]
        assert (await post(api, FILE.replace("$R:key", "$R:key, B: $S:missing"))).status >= 400
        assert await secrets_of(api) == {}
        assert [(await post(api, environment=name)).status for name in ("", "staging", "")] == [201, 201, 200]
        assert await secrets_of(api) == {"shop/key": ["shop"], "shop-staging/key": ["shop-staging"]}
        values = [await api.secrets.read_values(name) for name in ("shop/key", "shop-staging/key")]
        assert values[0] != values[1]
        assert [(len(value[1]), value[1].isalnum()) for value in values] == [(50, True)] * 2

        assert (await post(api, FILE.partition("environments")[0])).status < 400
        assert await api.secrets.read_values("shop/key") == values[0]
        inherited = await post(api, FILE.replace("$R:key", "$S:shop/key"), environment="staging")
        assert inherited.json["fix"] == "zlayer secret grant shop/key shop-staging"


async def test_a_literal_key_of_a_running_app_is_replaced_only_after_a_yes(tmp_path):
    plain = FILE.partition("environments")[0]
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        assert (await post(api, f"{plain}expand: false\n")).status == 201
        refused = await post(api, plain)
        assert (refused.status, "$$R:key" in refused.json["fix"], await secrets_of(api)) == (409, True, {})
        assert (await post(api, plain.replace("$R:", "$$R:"))).status == 200
        assert (await post(api, plain, accepts_losses=True)).status < 400
        assert await secrets_of(api) == {"shop/key": ["shop"]}


async def test_a_database_with_data_gets_no_generated_password(tmp_path):
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        volume = api.tables.volumes.op_put(("shop", "db"), VolumeRecord(node="nffffffffffff"))  # a lost node
        await api.cache.write(api.tables, (), [volume])
        text = "version: v1\ndeployment: shop\nservices:\n  db: {mysql: 9, image: {name: registry.test/db:1}}\n"
        refused = await post(api, text, path="/api/v1/plan")
        assert (refused.status, "zlayer secret set shop/db.root --grant shop" in refused.json["fix"]) == (409, True)
        # PostgreSQL needs no password for the change
        assert (await post(api, text.replace("mysql: 9", "postgres: 17"), path="/api/v1/plan")).status == 200


async def test_an_environment_and_an_unrelated_deployment_do_not_replace_each_other(tmp_path):
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.use_newest_edition()
        await api.deploy(shop("shop-staging", expose="internal"))
        refused = await post(api, environment="staging")
        assert (refused.status, "no environment of shop" in refused.json["message"]) == (409, True)
        assert (await post(api, images_from="staging")).status == 409
        assert (await remote.get(f"{PATH}/shop-staging", await remote.token("admin", "shop"))).status == 403

        assert (await post(api, FILE.replace("staging", "test"), environment="test")).status == 201
        refused = await api.deploy(shop("shop-test", expose="internal"))
        assert (refused.status, "--env test" in refused.json["fix"]) == (409, True)


async def test_a_token_for_production_has_the_environments_that_exist(tmp_path):
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.use_newest_edition()
        app, staging = [await remote.token("deployer", name) for name in ("shop", "shop-staging")]
        both = await remote.token("deployer", "shop", "shop-staging")

        async def deploy(token, **more):
            return (await remote.request("POST", PATH, {"spec": FILE, **more}, token=token)).status

        assert await deploy(app) == 201
        assert [await deploy(token, environment="staging") for token in (app, staging, both)] == [403, 403, 201]
        assert [await deploy(token, environment="staging") for token in (app, staging)] == [200, 200]
        assert [await deploy(staging), await deploy(staging, images_from="staging")] == [403, 403]
        assert await deploy(staging, environment="staging", images_from="production") == 403
        listed = [
            [(one["name"], one["base"]) for one in (await remote.get(PATH, token)).json] for token in (app, staging)
        ]
        assert listed == [[("shop", ""), ("shop-staging", "shop")], [("shop-staging", "shop")]]


@pytest.mark.long
async def test_status_groups_environments_under_their_app(tmp_path):
    (path := tmp_path / "shop.yaml").write_text(FILE)
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await post(api)
        await api.deploy(shop("shop-blog", expose="internal"))
        done = await api.zlayer("deploy", str(path), "--env", "staging", "--detach")
        assert done.out == "shop-staging revision 1\n", done
        assert (await api.zlayer("deploy", str(path), "--env", "")).code == 2
        rows = [line.split()[:2] for line in (await api.zlayer("status")).out.splitlines() if line.startswith("shop")]
        assert rows == [["shop/web", "production"], ["shop-staging/web", "staging"], ["shop-blog/web", "-"]]
        assert (await api.zlayer("status", "shop")).out.splitlines()[-1].split()[:3] == ["staging", "shop-staging", "1"]


@pytest.mark.root
async def test_production_takes_the_digests_of_staging_if_they_fit(tmp_path):
    build.write_layout(tmp_path / "layout", [image(layer(file("a", "b")))])
    name = "zlayer.local/shop-staging/web:1"
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.use_newest_edition()
        assert "zlayer ship --env staging" in (await post(api, BUILT, images_from="staging")).json["fix"]
        pushed = await api.zlayer("push", str(tmp_path / "layout"), name)
        assert pushed.code == 0, pushed
        await post(api, BUILT, environment="staging", built={"web": name}, note="4e1a9c2")
        await api.until(lambda: api.deployments.get("shop-staging").status == "ready")
        await api.request("POST", f"{PATH}/shop-staging/restart?same_image=true")  # a revision without a note
        await api.until(lambda: api.deployments.get("shop-staging").status == "ready")

        other_build = BUILT.replace("staging: {}", "staging: {services: {web: {image: {build: {args: {A: b}}}}}}")
        for spec, note, words in [(BUILT, "0123abc", "this folder is at 0123abc"), (other_build, "4e1a9c2", "differs")]:
            refused = await post(api, spec, images_from="staging", note=note)
            assert (refused.status, words in json.dumps(refused.json)) == (409, True), refused

        body, token = (
            {"spec": BUILT, "images_from": "staging", "note": "4e1a9c2d"},
            await remote.token("deployer", "shop"),
        )
        taken = await remote.request("POST", PATH, body, token=token)
        assert taken.json.get("taken") == "web from shop-staging revision 2 (4e1a9c2)", taken
        own, theirs = (api.deployments.record(one).spec.services["web"].image for one in ("shop", "shop-staging"))
        assert (own.digest, own.name) == (theirs.digest, f"zlayer.local/shop/web:{theirs.digest[7:19]}")
        assert {one["name"] for one in (await api.get("/api/v1/images")).json} >= {name, own.name}

        await post(api, BUILT.replace("KEY", "K"), environment="staging", built={"web": name}, note="4e1a9c2+changes")
        await api.until(lambda: api.deployments.get("shop-staging").status == "ready")
        assert "not committed" in json.dumps((await remote.request("POST", PATH, body, token=token)).json)
        await api.request("POST", f"{PATH}/shop-staging/services/web/scale", {"replicas": 0})
        assert "is not ready" in (await remote.request("POST", PATH, body, token=token)).json["message"]


@pytest.mark.root
@pytest.mark.long
async def test_an_image_for_two_processors_is_promoted_whole(tmp_path):
    (project := tmp_path / "shop").mkdir()
    (project / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    (project / "zlayer.yaml").write_text(BUILT)
    with DockerEngine(has_bridge=False) as docker:
        async with serving(tmp_path) as api:
            await api.use_newest_edition()
            labels = {"zlayer.arch": "arm64"}
            arm = NodeRecord(id="arm", name="arm", version="0", cpu_millicores=1, memory_bytes=1, labels=labels)
            await api.tables.nodes.put("arm", msgspec.structs.replace(arm, editions=KNOWN))
            for words in (("--env", "staging"), ("--from", "staging")):
                done = await api.zlayer("ship", str(project), *words, "--detach", within_s=100, **docker.env)
                assert done.code == 0, done
                await api.until(lambda: api.deployments.get("shop-staging").status == "ready")
            assert "taken     web from shop-staging revision 1; nothing is built" in done.err
            assert sorted(api.deployments.record("shop").spec.services["web"].image.architectures) == ["amd64", "arm64"]


@pytest.mark.root
async def test_a_static_site_is_promoted_without_its_folder(tmp_path):
    (dist := tmp_path / "shop" / "dist").mkdir(parents=True)
    (dist / "index.html").write_text("<h1>Shop</h1>")
    site = "  web: {static: ./dist, endpoints: [{name: web, protocol: http}], update: {min_healthy_time: 0s}}\n"
    (dist.parent / "zlayer.yaml").write_text(
        f"version: v1\ndeployment: shop\nservices:\n{site}environments: {{s: {{}}}}"
    )
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        staged = await api.zlayer("ship", str(dist.parent), "--env", "s", "--detach")
        assert staged.code == 0, staged
        await api.until(lambda: api.deployments.get("shop-s").status == "ready")
        shutil.rmtree(dist)
        taken = await api.zlayer("ship", str(dist.parent), "--from", "s", "--detach")
        assert taken.code == 0, taken
        own, theirs = (api.deployments.record(name).spec.services["web"] for name in ("shop", "shop-s"))
        assert (own.image.digest, own.static) == (theirs.image.digest, theirs.static)
