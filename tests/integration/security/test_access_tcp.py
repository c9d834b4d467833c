"""The API over TCP: authentication, rate limits and time limits."""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import jwt
import msgspec
import pytest
from rig.api.remote import Remote, reached
from rig.control.control_plane import CONFIG, ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.base.ca_bundles import split_certificates
from zlayer.model.security.access import ApiKeyRequest, RotateRequest
from zlayer.node.runtime import Command, Size
from zlayer.security.keys import create_authority

LIST = "/api/v1/deployments"


@pytest.fixture
async def remote(tmp_path: Path) -> AsyncIterator[Remote]:
    async with serving(tmp_path) as plane, reached(plane) as remote:
        yield remote


async def test_a_token_grants_access_and_names_who_deployed(remote: Remote) -> None:
    token = await remote.token("deployer")
    made = await remote.request("POST", LIST, {"spec": shop()}, token=token)
    assert made.status == 201, made.body
    assert [deployment["name"] for deployment in (await remote.get(LIST, token)).json] == ["shop"]
    (revision,) = (await remote.get(f"{LIST}/shop/revisions", token)).json
    assert revision["by"] == "ada"


async def test_without_a_token_only_probes_and_the_ca_are_accessible(remote: Remote) -> None:
    for path in (LIST, "/metrics", "/api/v1/node"):
        refused = await remote.get(path)
        assert (refused.status, refused.headers["www-authenticate"]) == (401, 'Bearer realm="zlayer"'), path
        assert "zlayer access token create" in refused.json["fix"]
    assert (await remote.get("/livez")).status == 200
    assert (await remote.get("/readyz")).status == 200
    assert (await remote.get("/api/v1/ca")).body.decode() == remote.authority_pem


async def test_a_refused_token_is_named_in_the_challenge(remote: Remote) -> None:
    refused = await remote.get(LIST, "nonsense")
    expected = 'Bearer realm="zlayer", error="invalid_token"'
    assert (refused.status, refused.headers["www-authenticate"]) == (401, expected)


async def test_a_client_that_trusts_another_ca_sends_no_request(remote: Remote) -> None:
    token = await remote.token()
    remote.authority_pem, _ = create_authority("somebody else", 1_700_000_000.0)
    with pytest.raises(ssl.SSLCertVerificationError):
        await remote.get(LIST, token)


async def test_clients_with_the_old_and_the_new_ca_connect_after_a_rotation(remote: Remote) -> None:
    old, token = remote.authority_pem, await remote.token()
    changed = await remote.request("POST", "/api/v1/certificates/ca/rotate", {}, token=token)
    new, *earlier = split_certificates(changed.body.decode())
    assert earlier == [old]
    assert (await remote.get("/api/v1/ca")).body == changed.body
    remote.listening.listener.renew_certificate()  # as the server's loop does
    remote.authority_pem = new
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                assert (await remote.get(LIST, token)).status == 200
                break
            except ssl.SSLCertVerificationError:
                await asyncio.sleep(0.02)
    remote.authority_pem = old
    assert (await remote.get(LIST, token)).status == 200


async def test_a_revoked_token_is_refused_at_once(remote: Remote) -> None:
    admin, token = await remote.token(), await remote.token()
    assert (await remote.get(LIST, token)).status == 200
    assert (await remote.request("POST", "/api/v1/access/revoke", {"token": token}, token=admin)).status == 200
    refused = await remote.get(LIST, token)
    assert (refused.status, refused.json["message"]) == (401, "the token was revoked")
    assert (await remote.get(LIST, admin)).status == 200


async def test_a_token_survives_a_key_rotation_unless_it_is_forced(remote: Remote) -> None:
    access, old = remote.plane.access, await remote.token()
    await access.rotate(RotateRequest(algorithm="HS256"))
    new = await remote.token()
    assert [(await remote.get(LIST, one)).status for one in (old, new)] == [200, 200]
    await access.rotate(RotateRequest(is_forced=True))
    refused = await remote.get(LIST, new)
    assert "does not have the key that signed it" in refused.json["message"]


async def test_an_api_key_and_its_tokens_are_valid_until_the_key_is_removed(remote: Remote) -> None:
    made = await remote.plane.access.create_key(ApiKeyRequest(name="ci", deployments=("Shop",)), "root")
    login = {"api_key": made.view.id, "api_secret": made.key}
    given = await remote.request("POST", "/auth/token", login)
    assert (given.json["token_type"], given.json["expires_in"]) == ("Bearer", 3600)
    for word in (made.key, given.json["access_token"]):
        who = (await remote.get("/api/v1/auth/verify", word)).json
        assert (who["name"], who["roles"], who["deployments"]) == ("ci", ["reader"], ["shop"])
    await remote.plane.access.remove_key(made.view.id)
    assert "it was removed" in (await remote.get(LIST, made.key)).json["message"]
    assert "API key was removed" in (await remote.get(LIST, given.json["access_token"])).json["message"]
    assert (await remote.request("POST", "/auth/token", login)).status == 401


async def test_a_token_without_a_signature_is_refused(remote: Remote) -> None:
    key_id = jwt.get_unverified_header(await remote.token())["kid"]
    claims = {"sub": "eve", "exp": 9_000_000_000, "iss": "zlayer", "aud": "zlayer", "roles": ["admin"]}
    refused = await remote.get(LIST, jwt.encode(claims, None, "none", {"kid": key_id}))
    assert refused.status == 401
    assert "its key signs by EdDSA, but it names another algorithm" in refused.json["message"]


async def test_a_scoped_token_sees_only_its_deployments(remote: Remote) -> None:
    for name in ("shop", "blog"):
        await remote.plane.deploy(shop(name))
    token = await remote.token("operator", "Blog")
    assert [deployment["name"] for deployment in (await remote.get(LIST, token)).json] == ["blog"]
    assert {event["deployment"] for event in (await remote.get("/api/v1/events", token)).json} == {"blog"}
    assert (await remote.get(f"{LIST}/BLOG", token)).status == 200
    assert (await remote.get("/api/v1/volumes/moves", token)).json == []
    paths = (f"{LIST}/shop", f"{LIST}/shop/services", "/api/v1/why?target=shop", "/api/v1/node", "/api/v1/jobs/x")
    for path in (*paths, "/api/v1/volumes/shop/data/move"):
        refused = await remote.get(path, token)
        assert refused.status == 403, path
        assert "is limited to blog" in refused.json["message"]
    refused = await remote.request("POST", LIST, {"spec": shop("shop", "v2")}, token=token)
    assert refused.status == 403


async def test_remote_callers_cannot_refer_to_files_of_the_node(remote: Remote) -> None:
    token = await remote.token()
    spec = shop().replace("registry.test/web:v1", "oci:/etc/secrets")
    for path, body in (
        (LIST, {"spec": spec, "folder": "/"}),
        ("/api/v1/plan", {"spec": spec}),
        ("/api/v1/images/pull", {"reference": "oci-archive:/etc/passwd"}),
        ("/api/v1/images/push", {"reference": "oci:/etc", "target": f"127.0.0.1:{remote.port}/x:1"}),
    ):
        refused = await remote.request("POST", path, body, token=token)
        assert (refused.status, "only be used from the node itself" in refused.json["message"]) == (403, True), path


async def test_a_caller_above_the_rate_limit_gets_a_retry_after(tmp_path: Path) -> None:
    slow = msgspec.structs.replace(CONFIG.api, requests_per_s=1)
    async with serving(tmp_path, msgspec.structs.replace(CONFIG, api=slow)) as plane, reached(plane) as remote:
        token = await remote.token()
        assert plane.app._authenticator is not None
        plane.app._authenticator._now = lambda: 1000.0  # a fixed time, independent of the machine's speed
        assert [(await remote.get(LIST, token)).status for _ in range(2)] == [200, 200]
        refused = await remote.get(LIST, token)
        assert (refused.status, refused.json["error"]) == (429, "rate_limited")
        assert refused.headers["retry-after"] == "1"
        assert [(await plane.get(LIST)).status for _ in range(5)] == [200] * 5  # the unix socket has no limit


async def test_an_incomplete_request_is_closed_in_time(tmp_path: Path) -> None:
    quick = msgspec.structs.replace(CONFIG.api, head_s=0.2)
    async with serving(tmp_path, msgspec.structs.replace(CONFIG, api=quick)) as plane, reached(plane) as remote:
        async with remote.connected(b"GET /livez HTTP/1.1\r\nHost:") as (reader, _), asyncio.timeout(DEADLINE_S):
            assert b"408 Request Timeout" in await reader.read()
        async with remote.connected(b"") as (reader, _), asyncio.timeout(DEADLINE_S):
            assert await _rest(reader) == b""


async def _rest(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.read()
    except OSError:
        return b""


class Waiting(Command):
    """A command that runs until its input ends."""

    def __init__(self) -> None:
        reader, writer = os.pipe()
        self._reader = reader
        self._ended = asyncio.Event()
        super().__init__(writer, {})

    async def wait(self) -> int:
        await self._ended.wait()
        return 0

    async def resize(self, size: Size) -> None:
        del size

    async def close_input(self) -> None:
        self._ended.set()

    async def end(self) -> None:
        os.close(self._reader)


async def test_a_terminal_session_is_accessible_only_to_its_caller(
    remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    plane: ControlPlane = remote.plane
    await plane.deployed(shop())

    async def opened(*_: object) -> Command:
        return Waiting()

    monkeypatch.setattr(plane.runtime, "open_command", opened)
    mine, other = await remote.token("operator"), await remote.token("operator")
    head = f"POST {LIST}/shop/services/web/sessions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {mine}\r\n"
    body = b'{"command": ["cat"], "input": true}'
    head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    async with remote.connected(head.encode() + body) as (reader, _):
        answer = await asyncio.wait_for(reader.readuntil(b'"}'), DEADLINE_S)
        session = answer.rpartition(b':"')[2].removesuffix(b'"}').decode()
        path, piece = f"/api/v1/sessions/{session}/input", {"data": "aGk="}
        assert (await remote.request("POST", path, piece, token=other)).status == 404
        assert (await remote.request("POST", path, piece, token=mine)).status == 204, answer
