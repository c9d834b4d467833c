"""`zlayer secret` against the real API and store: grants, refusals, and rollouts that survive a kill."""

import asyncio
import json
import os
import pty
import sys
from pathlib import Path

import pytest
from rig.control.control_plane import ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.store import CLUSTER

PASSWORD = "s3cret-horse"


def using(name: str = "db", deployment: str = "shop", tag: str = "v1") -> str:
    """Return `shop` with the secret in an environment variable of its service."""
    return shop(deployment, tag, replicas=1).replace("    image:", f"    env: {{PASSWORD: '$S:{name}'}}\n    image:")


def versions(api: ControlPlane, deployment: str = "shop") -> dict[str, int]:
    return api.deployments.record(deployment).spec.services["web"].secrets


async def test_a_secret_is_set_granted_listed_and_removed(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        made = await api.zlayer("secret", "set", "shop/db", stdin=f"{PASSWORD}\n".encode())
        assert (made.code, "zlayer secret grant shop/db DEPLOYMENT" in made.out) == (0, True), made
        assert (await api.deploy(using("shop/db"))).json["fix"] == "zlayer secret grant shop/db shop"
        assert (await api.zlayer("secret", "grant", "shop/db", "Shop")).out == "shop/db: for shop\n"
        await api.deployed(using("shop/db"))
        listed = await api.zlayer("secret", "ls", "-o", "json")
        (shown,) = json.loads(listed.out)
        assert [shown[name] for name in ("name", "version", "may_use", "used_by")] == [
            "shop/db",
            1,
            ["shop"],
            ["shop/web"],
        ]
        for words in (["rm", "-y", "shop/db"], ["grant", "shop/db", "shop", "--revoke"]):
            refused = await api.zlayer("secret", *words)
            assert (refused.code, "shop/web" in refused.err) == (1, True), refused
        await api.deployed(shop(replicas=1))
        await api.until(lambda: api.cache.snapshot(api.tables.revisions)["shop", "00000002"].value.good)
        assert (await api.zlayer("secret", "rm", "-y", "shop/db")).code == 0
        assert (await api.store.range("secrets/")).items == ()
        assert (await api.zlayer("secret", "rm", "-y", "shop/db")).code == 1
        again = await api.zlayer("secret", "set", "shop/db", stdin=b"another")
        assert "version 2" in again.out  # version 1 is still named by the first revision and had another value


async def test_a_value_on_the_command_line_is_refused_and_not_repeated(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        for words in (["db", PASSWORD], [f"db={PASSWORD}"]):
            for command in ("set", "rotate"):
                done = await api.zlayer("secret", command, *words)
                assert (done.code, PASSWORD in done.err + done.out) == (2, False)
                assert "history" in done.err
        assert (await api.zlayer("secret", "set", "db")).code == 2  # standard input is empty
        assert "no secret db" in (await api.zlayer("secret", "rotate", "db", stdin=b"x")).err


@pytest.mark.parametrize(
    ("name", "body", "status"),
    [
        ("db", {"text": ""}, 400),
        ("db", {"text": "a", "data": "YQ=="}, 400),
        ("db", {"text": "a", "grant": ["a b"]}, 400),
        ("db", {"text": "x" * 102_401}, 413),
        ("db", {"grant": ["shop"]}, 404),
        ("1st", {"text": "a"}, 400),
        ("a/../b", {"text": "a"}, 400),
        ("db", {"value": "a"}, 400),
    ],
)
async def test_an_invalid_secret_is_refused(tmp_path: Path, name: str, body: object, status: int) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.request("PUT", f"/api/v1/secrets/{name}", body)).status == status
        assert (await api.get("/api/v1/secrets")).json == []


async def test_a_new_value_restarts_its_services_although_the_server_was_killed(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.zlayer("secret", "set", "db", "--grant", "shop", "--grant", "other", stdin=b"one")
        await api.deployed(using())
        await api.deployed(using(deployment="other"))
        await api.deployed(shop("third"))
    async with serving(tmp_path, controllers=False) as api:
        assert "version 2" in (await api.zlayer("secret", "rotate", "db", stdin=b"two")).out
        assert "already" in (await api.zlayer("secret", "set", "db", stdin=b"two\r\n")).out
        assert versions(api) == {"db": 1}
    async with serving(tmp_path) as api:
        await api.until(lambda: versions(api) == versions(api, "other") == {"db": 2})
        await api.until(lambda: api.deployments.get("shop").status == "ready")
        assert api.deployments.get("third").revision == 1


async def test_a_roll_back_or_undo_makes_the_old_value_current(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.zlayer("secret", "set", "db", "--grant", "shop", stdin=b"one")
        await api.deployed(using())
        record = api.deployments.record("shop")
        await api.zlayer("secret", "set", "db", stdin=b"two")
        await api.until(lambda: versions(api) == {"db": 2} and secrets(api)[0].rolled == 2)
        found = api.cache.snapshot(api.tables.deployments)["shop",]
        good = api.cache.snapshot(api.tables.revisions)["shop", "00000001"].value
        assert await api.admission.roll_back(found, good, "it did not get healthy")
        await api.zlayer("secret", "set", "other", stdin=b"x")  # triggers another turn of the loop
        await api.until(lambda: all(secret.rolled == secret.version for secret in secrets(api)))
        assert versions(api) == record.spec.services["web"].secrets == {"db": 1}
        await api.deploy(using())
        assert versions(api) == {"db": 1}
        assert "version 3" in (await api.zlayer("secret", "set", "db", stdin=b"three")).out
        await api.until(lambda: versions(api) == {"db": 3})
        await api.admission.undo("shop", to=1)
        await api.deploy(using())
        assert versions(api) == {"db": 1}


async def test_an_undo_leaves_a_value_current_that_another_deployment_uses(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.zlayer("secret", "set", "db", "--grant", "*", stdin=b"one")
        await api.deployed(using())
        await api.zlayer("secret", "set", "db", stdin=b"two")
        await api.until(lambda: versions(api) == {"db": 2})
        assert (await api.deploy(using(deployment="other"))).status == 201
        await api.admission.undo("shop", to=1)
        assert (versions(api), [secret.version for secret in secrets(api)]) == ({"db": 1}, [2])


async def test_after_the_sealing_keys_were_lost_a_secret_accepts_a_new_value(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.zlayer("secret", "set", "db", "--grant", "shop", stdin=b"one")
        await api.deployed(using())
    (tmp_path / "identity" / "sealing.keys").unlink()
    async with serving(tmp_path) as api:
        refused = await api.zlayer("secret", "set", "db", stdin=b"two")
        assert (refused.code, "sealing" in refused.err) == (1, True)
        assert (await api.zlayer("keys", "reset", "--yes")).code == 0
        assert "1 (lost)" in (await api.zlayer("secret", "ls")).out
        assert "version 2" in (await api.zlayer("secret", "set", "db", stdin=b"one")).out
        await api.until(lambda: versions(api) == {"db": 2})


async def test_a_typed_value_is_not_echoed(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        ours, theirs = pty.openpty()
        words = [sys.executable, "-m", "zlayer", "secret", "set", "db"]
        env = {**os.environ, "ZLAYER_SOCKET": str(api.socket)}
        child = await asyncio.create_subprocess_exec(*words, stdin=theirs, stdout=theirs, stderr=theirs, env=env)
        os.close(theirs)
        shown = b""
        async with asyncio.timeout(DEADLINE_S):
            for question in (b"Value of db: ", b"Repeat for confirmation: "):
                while question not in shown:
                    shown += await asyncio.to_thread(os.read, ours, 4096)
                os.write(ours, f"{PASSWORD}\n".encode())
            assert await child.wait() == 0
        shown += os.read(ours, 4096)
        os.close(ours)
        assert PASSWORD.encode() not in shown
        sealed = await api.upstream.secret("db", 1)
        assert sealed is not None
        assert api.secrets.open(sealed) == PASSWORD.encode()


def secrets(api: ControlPlane) -> list[object]:
    return [record.value for record in api.cache.snapshot(api.tables.secrets).values()]


async def test_the_secrets_of_a_file_are_stored_together_or_not_at_all(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        for text, problem in (
            (b"a=1\nb=dk3$hq9x!\n", "-:2: a $ in the value of b"),
            (b"a=1\n_x=2\n", "_x is not a secret's name"),
        ):
            refused = await api.zlayer("secret", "import", "-", stdin=text)
            assert (refused.code, problem in refused.err) == (2, True), refused
        assert (await api.store.range("secrets/")).items == ()
        text = b'\xef\xbb\xbf# of shop\r\ndb="p@ss\\$word"\r\ntoken=abc  \r\n'
        stored = await api.zlayer("secret", "import", "-", "--grant", "shop", stdin=text)
        assert stored.out == "db: version 1, for shop\ntoken: version 1, for shop\n"
        again = await api.zlayer("secret", "set", "db", stdin=b"p@ss$word")
        assert "it has this value already" in again.out


def behind_login(deployment: str = "shop") -> str:
    """Return a deployment whose endpoint requires the logins in the secret `staging`."""
    endpoint = "{name: web, protocol: https, port: 80, expose: public, host: a.test, auth: {basic: staging}}"
    service = f"{{image: {{name: 'registry.test/web:1'}}, endpoints: [{endpoint}]}}"
    return f"version: v1\ndeployment: {deployment}\nservices: {{web: {service}}}\n"


async def test_logins_that_cannot_work_are_refused(tmp_path: Path) -> None:
    hashed, path = "# from nginx\nada:$apr1$abcdefgh$4vq2Yw0lSN1c1nDk0Vh1b/\n", "/api/v1/secrets/staging"
    async with serving(tmp_path) as api:
        upgraded = api.tables.edition.op_put(CLUSTER, EditionRecord(edition=KNOWN.newest))
        await api.cache.write(api.tables, (), (upgraded,))
        assert (await api.request("PUT", path, {"text": hashed, "grant": ["shop"]})).status == 201  # no login yet
        refused = await api.deploy(behind_login())
        assert refused.json["type"].endswith("secret-refused")
        assert b"line 2 has the hash of a password" in refused.body
        assert b"apr1" not in refused.body
        assert b"hash" not in (await api.deploy(behind_login("blog"))).body  # not granted
        await api.request("PUT", path, {"text": f"ada:{PASSWORD}"})
        assert (await api.deploy(behind_login())).status == 201
        for text, why in ((hashed, b"has the hash"), (PASSWORD, b"no line is USER:PASSWORD"), ("#a:b", b"no line")):
            changed = await api.request("PUT", path, {"text": text})
            assert (changed.status, why in changed.body) == (409, True), changed.body
        assert (await api.request("PUT", path, {"text": "bob:other"})).json["version"] == 3


async def test_no_roll_back_restores_replaced_logins(tmp_path: Path) -> None:
    def image_of(api: ControlPlane) -> str:
        return api.deployments.record("shop").spec.services["web"].image.name

    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await api.request("PUT", "/api/v1/secrets/staging", {"text": "ada:old", "grant": ["shop"]})
        first, second = (
            shop(tag=tag, replicas=1).replace("protocol: http", "auth: {basic: staging}, protocol: http")
            for tag in ("v1", "v2")
        )
        await api.deployed(first)
        await api.until(lambda: api.deployments.history("shop")[0].good)
        (good,), first_image = api.deployments.history("shop"), image_of(api)
        await api.deployed(second)
        await api.until(lambda: all(revision.good for revision in api.deployments.history("shop")))
        await api.request("PUT", "/api/v1/secrets/staging", {"text": "ada:new"})
        await api.until(lambda: versions(api) == {"staging": 2})
        await api.admission.undo("shop")  # skips the revision that differs by its logins only
        assert (image_of(api), versions(api), secrets(api)[0].version) == (first_image, {"staging": 2}, 2)
        await api.deployed(second)
        assert await api.admission.roll_back(api.cache.snapshot(api.tables.deployments)["shop",], good, "it crashed")
        assert (image_of(api), versions(api), secrets(api)[0].version) == (first_image, {"staging": 2}, 2)
