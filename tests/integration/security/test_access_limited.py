"""A caller who is limited to one deployment reaches no other, and streams end with their token."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.api.browser import browsing
from rig.api.remote import Answer, Remote, reached
from rig.control.control_plane import serving, shop
from rig.node.image_rig import Answer as FakeAnswer
from rig.node.image_rig import fake_registry, file, image, layer
from rig.waiting import DEADLINE_S

from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.security.access import ApiKeyRequest
from zlayer.node.images import Credential
from zlayer.store import CLUSTER

pytestmark = pytest.mark.root

LOGIN = Credential("bank", "secret")


@pytest.fixture
async def remote(tmp_path: Path) -> AsyncIterator[Remote]:
    async with serving(tmp_path) as plane, reached(plane) as remote:
        yield remote


def site(name: str, host: str, path: str = "/") -> str:
    return shop(name, replicas=1).replace(f"path: /{name}", f"host: {host}, path: {path}")


async def deploy(remote: Remote, token: str, spec: str, route: str = "deployments") -> Answer:
    return await remote.request("POST", f"/api/v1/{route}", {"spec": spec}, token=token)


async def test_neither_deploy_nor_undo_takes_the_host_of_another_deployment(remote: Remote) -> None:
    limited, full = await remote.token("deployer", "shop"), await remote.token("deployer")
    login = site("shop", "bank.example", "/login")
    assert (await deploy(remote, limited, login)).status == 201  # the host is still free
    warned = await deploy(remote, full, site("bank", "bank.example"))
    assert "bank shares bank.example with shop" in warned.json["warnings"][0]
    assert (await deploy(remote, limited, site("shop", "shop.example"))).status == 201
    for refused in (
        await deploy(remote, limited, login),
        await deploy(remote, limited, login, "plan"),
        await remote.request("POST", "/api/v1/deployments/shop/undo", {"to": 1}, token=limited),
    ):
        assert (refused.status, "another deployment serves bank.example" in refused.json["message"]) == (403, True)
    assert remote.plane.deployments.record("shop").revision == 2
    assert (await deploy(remote, full, login)).status == 201
    assert (await deploy(remote, limited, login.replace(":v1", ":v2"))).status == 201


async def down(remote: Remote) -> None:
    await remote.plane.admission.delete("shop")
    await remote.plane.until(lambda: ("shop",) not in remote.plane.cache.snapshot(remote.plane.tables.deployments))


async def test_a_deleted_deployment_keeps_what_it_was_allowed(remote: Remote) -> None:
    limited, full = await remote.token("deployer", "shop"), await remote.token("deployer")
    plain = site("shop", "bank.example", "/shop")
    granted = plain + "    volumes: [{host: /srv/shop, target: /data}]\n"
    assert (await deploy(remote, full, site("bank", "bank.example"))).status == 201
    assert (await deploy(remote, full, granted)).status == 201
    await down(remote)
    assert (await deploy(remote, limited, granted.replace("/srv/shop", "/srv/bank"))).status == 403
    assert (await deploy(remote, limited, granted)).status == 201
    assert (await deploy(remote, full, plain)).status == 201  # takes the folder away
    assert (await deploy(remote, limited, granted)).status == 403
    await down(remote)
    assert (await deploy(remote, limited, granted)).status == 403


async def test_a_deleted_deployment_loses_a_host_that_another_has_taken_since(remote: Remote) -> None:
    limited, login = await remote.token("deployer", "shop"), site("shop", "bank.example", "/login")
    assert (await deploy(remote, limited, login)).status == 201
    await down(remote)
    await remote.plane.deployed(site("bank", "bank.example"))
    refused = await deploy(remote, limited, login)
    assert (refused.status, "another deployment serves bank.example" in refused.json["message"]) == (403, True)


async def test_only_the_last_deleted_deployments_are_recorded(remote: Remote, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.control.admission.operator_actions.MAX_DELETED", 2)
    plane = remote.plane
    for name in ("first", "second", "third"):
        await plane.deploy(shop(name))
        await plane.admission.delete(name)
    assert sorted(plane.cache.snapshot(plane.tables.deleted)) == [("second",), ("third",)]


@pytest.mark.parametrize("is_pull_secret", [True, False])
async def test_a_private_image_needs_a_login_that_the_deployment_has(remote: Remote, is_pull_secret: bool) -> None:
    limited, full = await remote.token("deployer", "shop"), await remote.token("admin")
    async with fake_registry(image(layer(file("page", "of bank")))) as registry:
        denied = FakeAnswer(401, b"", {"WWW-Authenticate": 'Basic realm="test"'})
        allowed = {"/v2/": FakeAnswer(200, b"{}")}
        registry.hook = lambda asked: (
            allowed.get(asked.path) if asked.headers.get("authorization") == LOGIN.basic else denied
        )
        body = {"username": LOGIN.username, "password": LOGIN.password, "secret": "bank" * is_pull_secret}
        assert (
            await remote.request("PUT", f"/api/v1/registries/{registry.address}/login", body, token=full)
        ).status == 204
        plain = shop().replace("registry.test/web:v1", registry.reference())
        named = plain.replace(":v1}", ":v1, pull_secret: bank}")
        for spec, why in ((plain, "has to send it without another login"), (named, "the pull secret bank is new")):
            refused = await deploy(remote, limited, spec)
            assert (refused.status, why in refused.json["message"]) == (403, True), refused.body
        granted = named if is_pull_secret else plain
        assert (await deploy(remote, full, granted)).status == 201
        assert (await deploy(remote, limited, granted.replace("replicas: 2", "replicas: 1"))).status == 201
        await down(remote)
        assert (await deploy(remote, limited, granted)).status == 201
        registry.hook = None  # the image is public now
        assert (
            await deploy(
                remote,
                await remote.token("deployer", "blog"),
                plain.replace("shop", "blog").replace("public", "internal"),
            )
        ).status == 201


async def test_answers_say_nothing_about_other_deployments(remote: Remote) -> None:
    volume = "    volumes: [{name: ledger, target: /data}]\n"
    await remote.plane.deployed(site("crm", "shop.crm.example") + volume)
    await remote.plane.deployed(site("shop", "shop.example"))
    token = await remote.token("reader", "shop")
    for target in ("shop.crm.example/", "shop.crm.example/x/y", "http://shop.crm.example", "crm/web"):
        assert (await remote.get(f"/api/v1/why?target={target}", token)).status == 403, target
    assert (await remote.get("/api/v1/why?target=shop.web", token)).status == 200
    assert (await remote.get("/api/v1/volumes/crm/ledger", await remote.token())).status != 404
    missing = await remote.get("/api/v1/volumes/shop/data", token)
    assert (missing.status, b"crm" in missing.body) == (404, False), missing.body


async def test_a_limited_caller_reads_its_standby_and_operates_its_restored_copy(remote: Remote) -> None:
    plane, token = remote.plane, await remote.token("operator", "shop")
    await plane.deployed(shop(replicas=1, expose="internal"))
    upgraded = plane.tables.edition.op_put(CLUSTER, EditionRecord(edition=KNOWN.newest))
    await plane.cache.write(plane.tables, (), (upgraded,))
    spec = plane.deployments.record("shop").spec
    copies = {"shop-web-standby": {"follows": "shop/web"}, "shop-restored": {"copy_of": "shop"}}
    for name, fields in {**copies, "shop-db-standby": {}, "blog-restored": {"copy_of": "blog"}}.items():
        services = {"web": msgspec.structs.replace(spec.services["web"], **fields)}
        await plane.admission.admit(msgspec.structs.replace(spec, name=name, services=services))
        read = await remote.get(f"/api/v1/deployments/{name}/logs", token)
        assert (read.status == 403) == (name not in copies), name
        assert (await deploy(remote, token, shop(name, expose="internal"))).status == 403
        removed = await remote.request("DELETE", f"/api/v1/deployments/{name}", token=token)
        assert removed.status == (204 if name == "shop-restored" else 403), name


async def test_a_limited_caller_may_restore_beside_unless_another_deployment_has_the_name(remote: Remote) -> None:
    await remote.plane.deployed(shop(replicas=1))
    token, route = await remote.token("operator", "shop"), "/api/v1/deployments/shop/services/web/restore"
    without_backup = await remote.request("POST", route, {"is_beside": True}, token=token)
    assert (without_backup.status, "backup" in without_backup.json["message"]) == (404, True), without_backup.body
    await remote.plane.deployed(shop("shop-restored", replicas=1))
    assert (await remote.request("POST", route, {"is_beside": True}, token=token)).status == 403


async def test_a_deployer_purges_only_the_caches_of_its_deployment(remote: Remote) -> None:
    await remote.plane.use_newest_edition()
    await remote.plane.deployed(shop(replicas=1).replace("path: /shop", "path: /shop, cache: true"))
    route = "/api/v1/deployments/shop/services/web/cache/purge"
    for role, deployment, status in (("deployer", "shop", 200), ("deployer", "blog", 403), ("reader", "shop", 403)):
        assert (await remote.request("POST", route, {}, token=await remote.token(role, deployment))).status == status


@contextlib.asynccontextmanager
async def limited_link(remote: Remote, role: str) -> AsyncIterator[str]:
    """Run `zlayer ui` with a token for shop, and yield its link."""
    place = {"ZLAYER_HOST": f"https://127.0.0.1:{remote.port}", "ZLAYER_SOCKET": "", "ZLAYER_CA": remote.authority_pem}
    child = await remote.plane.spawn("ui", ZLAYER_TOKEN=await remote.token(role, "shop"), **place)
    assert child.stdout is not None
    try:
        yield (await asyncio.wait_for(child.stdout.readline(), DEADLINE_S)).decode().strip()
    finally:
        with contextlib.suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


async def test_a_limited_caller_gets_a_link_to_the_dashboard(remote: Remote) -> None:
    async with limited_link(remote, "reader") as link:
        assert "/ui/#token=" in link


@pytest.mark.long
@pytest.mark.timeout(240)
async def test_the_dashboard_shows_a_limited_caller_its_deployment(remote: Remote, tmp_path: Path) -> None:
    for name in ("shop", "bank"):
        await remote.plane.deployed(shop(name, replicas=1))
    is_read = "document.querySelector('main h1') && !document.body.innerText.includes('Loading…')"
    async with limited_link(remote, "deployer") as link, browsing(tmp_path) as browser:
        await browser.open(link)
        for place in ("", "deployment/shop", "service/shop/web", "why/shop/web", "activity", "deploy/shop"):
            await browser.until(is_read)
            await browser.run(f"location.hash = '#/{place}'")
            await browser.until(f"{is_read} && document.querySelector('main').innerText.includes('shop')")
            text = await browser.run("document.body.innerText")
            assert ("may not" in text, "bank" in text) == (False, False), text


@pytest.mark.parametrize("end", ["revoked", "expired", "key removed"])
async def test_a_stream_ends_with_its_token(remote: Remote, end: str) -> None:
    await remote.plane.deployed(shop(replicas=1))
    token = await remote.token("reader", ttl_s=3 if end == "expired" else 3600)
    if end == "key removed":
        token = (await remote.plane.access.create_key(ApiKeyRequest(name="ci", role="reader"), "root")).key
    head = f"GET /api/v1/deployments/shop/watch HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    async with remote.connected(head.encode()) as (reader, _), asyncio.timeout(DEADLINE_S):
        assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
        if end != "expired":
            await remote.plane.access.revoke(token, "root")
        assert not (await reader.read()).endswith(b"0\r\n\r\n")  # cut: a regular end would mean "deleted"


async def test_a_session_says_that_its_token_was_revoked(remote: Remote) -> None:
    await remote.plane.deployed(shop(replicas=1))
    token = await remote.token("reader")
    head = (
        f"POST /api/v1/deployments/shop/services/web/attach HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
        "Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
    )
    async with remote.connected(head.encode()) as (reader, _), asyncio.timeout(DEADLINE_S):
        assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
        await remote.plane.access.revoke(token, "root")
        assert b'"error":"the token was revoked' in await reader.readuntil(b"\r\n0\r\n\r\n")
