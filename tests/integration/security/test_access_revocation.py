"""Each kind of credential goes through each way to revoke it: it is refused afterwards, or the command has said that
it is not."""

import asyncio
import json
import re
import time

import pytest
from rig.security.issuer import Issuer
from rig.security.signing_in import cluster_for
from rig.waiting import until

from zlayer.model.cluster import TokenRecord
from zlayer.model.security.access import RevokedRecord, TrustRequest

ACCESS = "/api/v1/access"
WAYS = ("revoke ID", "revoke NAME", "revoke -", "key rm ID", "key rm NAME")
OF_TOKENS = ("revoke ID", "revoke -")
ENDED_BY = {
    "key": WAYS,
    "invitation": WAYS,
    "token": OF_TOKENS,
    "earlier token": OF_TOKENS,
    "login": OF_TOKENS,
    "session": OF_TOKENS,
    "CI job": OF_TOKENS,
}


@pytest.fixture
async def person(tmp_path, monkeypatch):
    issuer = Issuer(tmp_path)
    with issuer.serving():
        async with cluster_for(issuer, tmp_path, monkeypatch) as made:
            await made.add()
            yield made


async def works(person, text):
    return {200: True, 401: False}[(await person.remote.get("/api/v1/auth/verify", text)).status]


def id_of(person, text):
    return person.remote.plane.access.verifier.principal(text).id


async def create(person, kind, name, maker="", **more):
    """Return the text of a new credential. `maker`: the credential that creates it."""
    access = person.remote.plane.access

    async def post(path):
        body, token = {"name": name, "role": "admin", **more}, maker or await person.remote.token()
        return (await person.remote.request("POST", f"{ACCESS}/{path}", body, token=token)).json

    match kind:
        case "key" | "token":
            return (await post(f"{kind}s"))[kind]
        case "invitation":
            return (await post("invitations"))["key"]["key"]
        case "earlier token":  # without a record or a basis
            return (await access._issue_token(name, ("admin",), (), 3600)).token
        case "login":
            body = {"api_key": f"{name}-key", "api_secret": await create(person, "key", f"{name}-key")}
            return (await person.remote.request("POST", "/auth/token", body)).json["access_token"]
        case "session":
            await person.grant("@example.com", "admin")
            return await person.token()
        case _:
            rule = await access.trust.add(TrustRequest(provider="github", repository="a/b", deployment="shop"), "")
            return (await access._issue_token(name, ("deployer",), ("shop",), 900, trust=rule.id)).token


@pytest.mark.parametrize("kind", ENDED_BY)
async def test_a_credential_is_refused_or_the_command_has_said_that_it_is_not(person, kind):
    for number, way in enumerate(WAYS):
        name = f"bob{number}"
        text = await create(person, kind, name)
        children = [await create(person, child, "spare", text) for child in ("token", "key") if kind != "CI job"]
        argv = way.replace("ID", id_of(person, text)).replace("NAME", name).split()
        ended = await person.remote.plane.zlayer("access", *argv, stdin=text.encode())
        assert (ended.code == 0, bool(ended.out), not await works(person, text)) == (way in ENDED_BY[kind],) * 3, ended
        for child in children if ended.code == 0 else ():
            assert not await works(person, child) or id_of(person, child) in ended.err, ended


@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("key", "access key rm bob"),
        ("login", "access key rm bob-key"),
        ("session", "sign-in grant @example.com --revoke"),
        ("session", "sign-in grant ada@example.com --role reader"),
        ("session", "sign-in rm keycloak --yes"),
        ("earlier token", "access rotate --revoke-all"),
    ],
)
async def test_tokens_end_with_the_basis_of_their_maker_and_leave_the_list(person, kind, command):
    maker = await create(person, kind, "bob")
    child = await create(person, "token", "spare", maker)
    texts = maker, child, await create(person, "token", "spare", child)
    assert (await person.zlayer("access", "token", "ls")).out.count(" spare  admin") == 2
    await person.zlayer(*command.split())
    assert [await works(person, text) for text in texts] == [False] * 3
    assert "spare" not in [view.name for view in await person.remote.plane.access.list_tokens()]


async def test_a_token_expires_with_the_key_that_created_it(person):
    token = await create(person, "token", "spare", await create(person, "key", "bob", ttl_s=600), ttl_s=86400)
    assert person.remote.plane.access.verifier.claims(token).exp <= time.time() + 600


async def test_a_key_is_named_although_the_key_between_was_removed(person):
    between = await create(person, "key", "between", await create(person, "key", "bob"))
    last = await create(person, "key", "last", between)
    await person.remote.plane.access.revoke(between, "bob")
    warnings = (await person.zlayer("access", "key", "rm", "bob")).err
    assert (f"key rm {id_of(person, last)}" in warnings, "rotate --revoke-all" in warnings) == (True, True)


async def test_the_unused_join_tokens_of_a_removed_key_are_named(person):
    await create(person, "key", "bob")
    plane, now = person.remote.plane, person.remote.plane.clock.now()
    for id_, by, life_s in (("own", "bob", 600), ("expired", "bob", -1), ("other", "eve", 600)):
        record = TokenRecord(id=id_, made_at=now - 60, expires_at=now + life_s, by=by)
        await plane.cache.write(plane.tables, (), (plane.tables.tokens.op_put(id_, record),))
    warnings = (await person.zlayer("access", "key", "rm", "bob")).err
    assert re.findall(r"zlayer token rm (\w+)", warnings) == ["own"]


async def test_ids_of_other_things_are_refused_and_an_unknown_one_gets_a_warning(person):
    plane = person.remote.plane
    rule = plane.access.verifier.claims(await create(person, "CI job", "job")).trust
    for text, advice in ((rule, "access trust rm"), (await person.grant("@example.com"), "sign-in grant")):
        ended = await plane.zlayer("access", "revoke", text)
        assert (ended.code != 0, ended.out, advice in ended.err) == (True, "", True)
    assert "no recorded token" in (await person.zlayer("access", "revoke", "0" * 16)).err


async def test_the_api_removes_a_key_whose_id_an_earlier_client_revokes(person):
    key = await create(person, "key", "bob")
    await person.remote.request("POST", f"{ACCESS}/revoke", {"token": id_of(person, key)}, token=key)
    assert (await works(person, key), person.remote.plane.access.list_keys()) == (False, [])


async def test_a_key_that_an_earlier_release_has_revoked_is_refused_and_deleted(person):
    plane, key, other = person.remote.plane, await create(person, "key", "bob"), await create(person, "key", "eve")
    revocation = plane.tables.access_revoked.op_put(id_of(person, key), RevokedRecord(expires_at=time.time() + 60))
    await plane.cache.write(plane.tables, (), (revocation,))
    assert (await works(person, key), await works(person, other)) == (False, True)
    async with asyncio.TaskGroup() as group:
        turn = group.create_task(plane.access.remove_revoked_keys())
        await until(lambda: [view.name for view in plane.access.list_keys()] == ["eve"])
        turn.cancel()


async def test_lists_and_the_log_name_the_owner_the_rights_and_the_object(person):
    invited = await person.zlayer("ctx", "invite", "prod", "--name", "ada", "--deployment", "shop", "--previews")
    assert "For ada: reader of shop" in invited.err
    key_id = re.search(r"(\w+) +ada +reader\+previews", (await person.zlayer("access", "key", "ls")).out)[1]
    await person.zlayer("access", "key", "rm", "ada")
    assert re.search(f"remove-api-key +{key_id}", (await person.zlayer("access", "log")).out)


async def test_the_log_has_each_secret_of_a_deploy_and_an_undo_names_those_that_go_back(person):
    web = "{image: {name: 'registry.test/web:1'}, env: {A: '$S:first', B: '$S:second'}}"
    spec, token = f"version: v1\ndeployment: shop\nservices: {{web: {web}}}\n", await person.remote.token()
    for secrets in ({"first": "1", "second": "2"}, {"first": "3"}):
        sent = await person.remote.request(
            "POST", "/api/v1/deployments", {"spec": spec, "secrets": secrets}, token=token
        )
        assert sent.status in (200, 201), sent.body
    entry = json.loads((await person.zlayer("access", "log", "-n", "2", "-o", "json")).out)[0]
    assert {"secret:first", "secret:second"} <= entry["details"].keys()
    undone = await person.zlayer("rollout", "undo", "shop", "--to", "1", "--no-wait")
    assert ("zlayer secret rotate first" in undone.err, "second" in undone.err) == (True, False)
