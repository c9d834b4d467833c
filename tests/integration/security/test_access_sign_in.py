"""People sign in to the API with an identity provider."""

import asyncio
import os
import re
import socket
import ssl
import sys
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import parse_qs, quote, urlsplit

import msgspec
import pytest
import yaml
from rig.control.control_plane import shop
from rig.node.dataplane.tls import Authority
from rig.security.issuer import ADA, CLIENT, Issuer
from rig.security.signing_in import UPGRADED, VERIFIER, Person, cluster_for, text
from rig.waiting import DEADLINE_S

from zlayer.base.ca_bundles import create_tls_context
from zlayer.model.editions import EditionRecord
from zlayer.security.access.provider_client import challenge_of
from zlayer.store import CLUSTER

LIST = "/api/v1/deployments"


@pytest.fixture
async def person(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Person]:
    issuer = Issuer(tmp_path)
    with issuer.serving():
        async with cluster_for(issuer, tmp_path, monkeypatch) as made:
            yield made


async def test_a_person_signs_in_until_the_role_is_taken_away(person: Person) -> None:
    place = f"127.0.0.1:{person.remote.port}"
    client = ("--client-id", CLIENT[0], "--issuer", person.issuer.url, "--issuer-ca", str(person.issuer.ca))
    added = await person.zlayer("sign-in", "add", "keycloak", *client, "--host", place, stdin=f"{CLIENT[1]}\n".encode())
    assert added.out == f"https://{place}/auth/callback\n"
    await person.zlayer("sign-in", "grant", "ada@example.com", "--role", "operator", "--deployment", "shop")
    signed_in = await person.fetch(await person.open())
    assert (signed_in.json["name"], signed_in.json["expires_in"]) == ("ada@example.com", 8 * 3600)
    token = signed_in.json["access_token"]
    who = (await person.remote.get("/api/v1/auth/verify", token)).json
    assert who == {"kind": "token", "name": "ada@example.com", "roles": ["operator"], "deployments": ["shop"]}
    listed = (await person.zlayer("sign-in", "ls")).out
    assert re.search(f"keycloak +{person.issuer.url} +https://{place}/auth/callback", listed)
    assert re.search("ada@example.com +operator +shop +keycloak", listed)
    assert re.search(r"ada@example.com +127.0.0.1 +302 +sign-in", (await person.zlayer("access", "log")).out)
    await person.zlayer("sign-in", "grant", "ada@example.com", "--revoke")
    refused = await person.remote.get(LIST, token)
    assert (refused.status, refused.json["message"]) == (401, "your rights have changed since you signed in")


async def test_a_provider_stays_while_people_sign_in_with_it_at_endpoints(person: Person) -> None:
    await person.add()
    auth = "expose: public, host: a.test, auth: {oidc: keycloak, users: [a@b.test]}"
    endpoint = f"{{name: web, protocol: https, port: 80, {auth}}}"
    service = f"{{image: {{name: 'registry.test/web:1'}}, endpoints: [{endpoint}]}}"
    deployed = await person.remote.plane.deploy(f"version: v1\ndeployment: wiki\nservices: {{web: {service}}}\n")
    assert deployed.status == 201, deployed.body
    kept = await person.remote.plane.zlayer("sign-in", "rm", "keycloak", "--yes")
    assert (kept.code, "people sign in with keycloak at wiki/web" in kept.err) == (1, True), kept
    assert "keycloak" in (await person.zlayer("sign-in", "ls")).out


async def test_sign_out_ends_a_session_but_no_other_token(person: Person) -> None:
    await person.add()
    await person.grant("@example.com")
    session, other = await person.token(), await person.remote.token("reader")
    for token, status in ((session, 401), (other, 200)):
        assert (await person.remote.request("POST", "/auth/sign-out", token=token)).status == 204
        assert (await person.remote.get(LIST, token)).status == status


async def test_only_the_browser_that_started_gets_the_token_and_once(person: Person) -> None:
    await person.add()
    await person.grant("@example.com")
    answer = await person.open()
    assert (await person.fetch(answer, "of another browser")).status == 401
    assert (await person.fetch(answer)).status == 200
    assert (await person.fetch(answer)).status == 401
    forged = await person.remote.get("/auth/callback?code=x&state=AAAA&error=%3Cb%3E")
    assert (forged.status, "does not belong to a sign-in" in text(forged)) == (401, True)


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"nonce": "of another sign-in"}, "its claim nonce belongs to another sign-in"),
        ({"aud": "another client"}, "its claim aud is 'another client'"),
        ({"iss": "https://elsewhere.example"}, "its claim iss is 'https://elsewhere.example'"),
        ({"exp": 1_000_000_000}, "its claim exp says that it expired"),
        ({"email_verified": False}, "has not verified the address Ada@example.com"),
        ({"email_verified": "false"}, "has not verified the address"),
        ({"email": "<script>@x y"}, "did not send an e-mail address"),
    ],
)
async def test_a_wrong_id_token_signs_nobody_in(person: Person, changed: dict[str, object], why: str) -> None:
    await person.add()
    await person.grant("@example.com")
    person.issuer.changed = changed
    refused = await person.open()
    assert (refused.status, refused.headers["content-type"]) == (401, "text/html; charset=utf-8")
    assert why in text(refused)


async def test_people_sign_in_only_after_all_nodes_were_upgraded(person: Person) -> None:
    await person.remote.plane.tables.edition.put(CLUSTER, EditionRecord(edition=1))
    await person.remote.plane.until(
        lambda: person.remote.plane.cache.find(person.remote.plane.tables.edition, CLUSTER).value != UPGRADED
    )
    refused = await person.add()
    assert (refused.status, "people cannot sign in yet" in refused.json["message"]) == (422, True)


async def test_a_person_without_a_role_learns_whom_to_ask(person: Person) -> None:
    await person.add()
    await person.grant("bob@example.com")
    person.issuer.person = {**ADA, "email": "$(id)@example.com"}
    refused = await person.open()
    assert (refused.status, "$(id)@example.com has no access to this cluster" in text(refused)) == (403, True)
    assert "ask root to type: zlayer sign-in grant '$(id)@example.com'" in text(refused)


async def test_the_providers_error_stays_text(person: Person) -> None:
    await person.add()
    person.issuer.error = "access_denied"
    refused = await person.open()
    assert b"keycloak refused the sign-in" in refused.body
    assert b"access_denied: &lt;b&gt;no&lt;/b&gt;" in refused.body


async def test_a_provider_that_does_not_answer_is_reported(person: Person) -> None:
    await person.add()
    url = person.issuer.url
    with socket.socket() as closed:  # bound, but it does not listen
        closed.bind(("127.0.0.1", 0))
        person.issuer.url = f"https://127.0.0.1:{closed.getsockname()[1]}"
        refused = await person.add("authelia")
    assert (refused.status, "does not describe itself" in refused.json["message"]) == (503, True)
    person.issuer.url = url
    started = await person.remote.get(f"/auth/sign-in/keycloak?challenge={challenge_of(VERIFIER)}")
    state = parse_qs(urlsplit(started.headers["location"]).query)["state"][0]
    person.remote.plane.access.providers.client._discovered.clear()
    person.issuer.url = "https://elsewhere.example"  # the provider now describes another issuer
    refused_page = await person.remote.get(f"/auth/callback?code=x&state={quote(state)}")
    assert (refused_page.status, "calls itself" in text(refused_page)) == (503, True)


async def test_scopes_that_the_client_may_not_request_are_left_out(person: Person) -> None:
    await person.add()
    await person.grant("@example.com")
    person.issuer.scopes = {"openid", "email"}
    assert (await person.fetch(await person.open())).status == 200


async def test_claims_may_be_in_the_user_info_only(person: Person) -> None:
    await person.add()
    await person.grant("group:ops", "operator")
    await person.grant("@example.com")
    person.issuer.in_user_info = ("email", "email_verified", "groups")
    who = (await person.remote.get("/api/v1/auth/verify", await person.token())).json
    assert (who["name"], who["roles"]) == ("ada@example.com", ["operator"])


async def test_github_confirms_addresses_and_teams(person: Person) -> None:
    await person.add("github")
    grant = await person.grant("ada@example.com", "deployer")
    signed_in = await person.fetch(await person.open("github"))
    assert signed_in.json["name"] == "ada@example.com"  # not the primary address, which has no role
    await person.remote.plane.request("DELETE", f"/api/v1/access/grants/{grant}")
    await person.grant("group:acme/ops", "admin")
    assert (await person.fetch(await person.open("github"))).json["name"] == "private@example.net"


async def test_github_ignores_the_case_of_groups_and_lists_them_in_pages(person: Person) -> None:
    await person.add("github")
    person.issuer.organizations = [*(f"other-{number}" for number in range(100)), "Acme"]
    await person.grant("group:Other")
    assert "must have approved the OAuth app" in text(await person.open("github"))
    await person.grant("group:ACME", "admin")
    await person.grant("group:acme", "operator")  # replaces the former
    token = (await person.fetch(await person.open("github"))).json["access_token"]
    assert await person.roles(token) == ["operator"]
    assert person.issuer.github_tokens == set()  # GitHub keeps only ten


@pytest.mark.parametrize("expires", [True, False])
async def test_a_session_with_github_lasts_until_github_refuses_its_token(person: Person, expires: bool) -> None:
    await person.add("github")
    await person.grant("@example.com")
    person.issuer.github_expires = expires
    token = await person.command_line_token("github")
    for _ in range(2):
        if expires:
            person.issuer.revoke(*person.issuer.github_tokens)
        assert (await person.renew(token)).status == 200
    person.issuer.revoke()
    ended = await person.renew(token)
    assert (ended.status, ended.json["fix"]) == (401, "sign in again")


async def test_only_the_scope_that_the_client_lacks_is_left_out(person: Person) -> None:
    await person.add()
    await person.grant("@example.com")
    for scope in ("groups", "offline_access"):
        person.issuer.scopes = {"openid", "email", scope}
        await person.command_line_token()
        assert parse_qs(urlsplit(person.visited[-1]).query)["scope"] == [f"openid email {scope}"]
    person.issuer.scopes = {"openid"}
    assert "the scopes openid email" in text(await person.open())


async def test_an_operator_trusts_the_addresses_of_an_own_provider_only(person: Person) -> None:
    client = ("--client-id", CLIENT[0], "--trust-emails", "--issuer", person.issuer.url)
    client += ("--issuer-ca", str(person.issuer.ca))
    await person.zlayer("sign-in", "add", "keycloak", *client, stdin=CLIENT[1].encode())
    await person.grant("@example.com")
    person.issuer.person = {**ADA, "email_verified": False}
    assert await person.roles(await person.token()) == ["reader"]
    assert "keycloak: addresses count without verification" in (await person.zlayer("sign-in", "ls")).err
    refused = await person.add("github", trusts_emails=True)
    assert (refused.status, b"anybody can enter any address" in refused.body) == (400, True), refused.body


async def test_the_verification_of_another_address_does_not_count(person: Person) -> None:
    await person.add()
    await person.grant("@example.com")
    person.issuer.in_user_info, person.issuer.changed = ("email_verified",), {"email": "boss@example.com"}
    assert "has not verified the address boss@example.com" in text(await person.open())


async def test_the_command_line_gets_a_token_that_it_can_renew(person: Person) -> None:
    await person.add()
    await person.grant("@example.com")
    page = await person.open(more="&port=4711")
    assert (page.status, "Sign in the command line as ada@example.com?" in text(page)) == (200, True)
    (code,) = re.findall(r'href="http://127\.0\.0\.1:4711/\?code=([\w-]+)"', page.body.decode())
    token = (await person.remote.request("POST", "/auth/sign-in", {"code": code, "verifier": VERIFIER})).json
    assert token["expires_in"] == 3600
    renewal = {"refresh_token": token["refresh_token"]}
    table = person.remote.plane.tables.access_sessions
    for role in ("operator", "admin"):  # each renewal asks the provider, and applies the current role
        await person.grant("@example.com", role)
        (session,) = (await table.list()).items
        await table.put(session.key, msgspec.structs.replace(session.value, checked_at=0.0))
        renewed = await person.remote.request("POST", "/auth/sign-in", renewal)
        assert renewed.status == 200, renewed.body
        who = (await person.remote.get("/api/v1/auth/verify", renewed.json["access_token"])).json
        assert who["roles"] == [role]
    await person.remote.plane.request("POST", "/api/v1/access/revoke", {"token": session.key[0]})
    assert (await person.remote.request("POST", "/auth/sign-in", renewal)).status == 401


async def test_a_laptop_signs_in_and_stays_signed_in(person: Person, tmp_path: Path) -> None:
    await person.add()
    await person.grant("@example.com", "operator")
    plane, place = person.remote.plane, f"127.0.0.1:{person.remote.port}"
    invited = await person.zlayer("ctx", "invite", "prod", "--sign-in")
    laptop = {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / "home"), "DISPLAY": ""}
    child = await plane.spawn(*invited.out.split()[1:], **laptop)
    assert child.stderr is not None
    assert await asyncio.wait_for(child.stderr.readline(), DEADLINE_S) == b"Open this page to sign in:\n"
    url = (await child.stderr.readline()).decode().strip()
    assert url.startswith(f"https://{place}/auth/sign-in/keycloak?")
    page = await person.remote.get(url.removeprefix(f"https://{place}"))
    page = await person._come_back(await asyncio.to_thread(person._visit, page.headers["location"]))
    (link,) = re.findall(r'href="(http://127\.0\.0\.1:[^"]+)"', page.body.decode())
    assert "Go back to the terminal" in await asyncio.to_thread(lambda: urllib.request.urlopen(link).read().decode())
    out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    assert out == b"prod: you are ada@example.com there (operator)\n", err

    contexts = tmp_path / "home" / "zlayer" / "contexts.yaml"
    first = yaml.safe_load(contexts.read_text())["contexts"]["prod"]
    contexts.write_text(contexts.read_text().replace(str(first["expires_at"]), "1.0"))
    assert (await plane.zlayer("get", "node", "-o", "name", **laptop)).out == "node-1\n"
    second = yaml.safe_load(contexts.read_text())["contexts"]["prod"]
    assert second["expires_at"] > first["expires_at"]

    await plane.access.revoke(second["token"], "root")
    contexts.write_text(contexts.read_text().replace(str(second["expires_at"]), "1.0"))
    ended = await plane.zlayer("get", "node", **laptop)
    assert (ended.code, "try: zlayer ctx sign-in prod" in ended.err) == (1, True), ended

    await person.add("authelia")
    child = await plane.spawn("ctx", "sign-in", **laptop)
    assert child.stderr is not None
    try:
        lines = [await asyncio.wait_for(child.stderr.readline(), DEADLINE_S) for _ in range(2)]
        assert b"/auth/sign-in/keycloak?" in lines[1], lines  # the context remembers its provider
    finally:
        if child.returncode is None:
            child.kill()
        await child.communicate()


async def test_a_code_can_be_pasted_into_a_terminal(person: Person, tmp_path: Path) -> None:
    await person.add()
    await person.grant("@example.com")
    invited = await person.zlayer("ctx", "invite", "prod", "--sign-in")
    ours, theirs = os.openpty()
    env = {**os.environ, "ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / "home"), "DISPLAY": ""}
    argv = (sys.executable, "-m", "zlayer", *invited.out.split()[1:])
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(*argv, stdin=theirs, stdout=pipe, stderr=pipe, env=env)
    os.close(theirs)
    assert child.stderr is not None
    shown = (await asyncio.wait_for(child.stderr.readuntil(b"shows: "), DEADLINE_S)).decode()
    (url,) = re.findall(r"https://\S+", shown)
    page = await person.remote.get(urlsplit(url)._replace(scheme="", netloc="").geturl())
    page = await person._come_back(await asyncio.to_thread(person._visit, page.headers["location"]))
    (code,) = re.findall("<code>(.*)</code>", page.body.decode())
    os.write(ours, f"\n  {code} \n".encode())
    out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    os.close(ours)
    assert out == b"prod: you are ada@example.com there (reader)\n", err

    sessions = person.remote.plane.tables.access_sessions
    assert len((await sessions.list()).items) == 1
    laptop = {name: env[name] for name in ("ZLAYER_SOCKET", "XDG_CONFIG_HOME")}
    assert (await person.remote.plane.zlayer("ctx", "rm", "prod", **laptop)).code == 0
    assert (await sessions.list()).items == ()


async def test_browsers_get_the_certificate_of_the_host_where_people_sign_in(person: Person) -> None:
    host, plane, port = "zlayer.example.test", person.remote.plane, person.remote.port
    request = {"client_id": CLIENT[0], "issuer": person.issuer.url, "issuer_ca": person.issuer.ca.read_text()}
    added = await plane.request("PUT", "/api/v1/access/providers/keycloak", {**request, "host": host})
    assert added.json["redirect_uri"] == f"https://{host}:{port}/auth/callback"

    async def connect(authority_pem: str) -> None:
        """Repeat until the listener, which follows changes in the background, has the certificate."""
        context = create_tls_context(ca_pem=authority_pem)
        async with asyncio.timeout(DEADLINE_S):
            while True:
                try:
                    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=host)
                except ssl.SSLCertVerificationError:
                    await asyncio.sleep(0.05)
                else:
                    return writer.close()

    await connect(person.remote.authority_pem)
    authority = Authority()
    material = authority.issue(host)
    await plane.certificates.add("zlayer", material.chain_pem.decode(), material.key_pem.decode())
    await connect(authority.pem.decode())
    assert (await person.remote.get("/livez")).status == 200  # the command line still gets that of the cluster


@pytest.mark.parametrize(("wide", "narrow"), [("group:ops", "ada@example.com"), ("@example.com", "group:ops")])
async def test_a_role_that_counts_first_ends_sessions_with_the_other(person: Person, wide: str, narrow: str) -> None:
    await person.add()
    await person.grant(wide, "operator")
    token = await person.token()
    await person.grant("bob@example.com")
    await person.grant("group:others", "operator")
    assert (await person.remote.get(LIST, token)).status == 200
    await person.grant(narrow, "reader")
    refused = await person.remote.get(LIST, token)
    assert (refused.status, refused.json["message"]) == (401, "your rights have changed since you signed in")
    assert (await person.remote.get("/api/v1/auth/verify", await person.token())).json["roles"] == ["reader"]


async def test_a_pattern_gets_no_role(person: Person) -> None:
    await person.add()
    for who in ("*@example.com", "@*.example.com"):
        refused = await person.remote.plane.request("POST", "/api/v1/access/grants", {"who": who})
        assert (refused.status, "@example.com" in refused.json.get("fix", "")) == (400, True)


async def test_a_refused_person_is_not_told_to_create_a_token(person: Person) -> None:
    await person.add()
    await person.grant("ada@example.com", "reader", "shop")
    token = await person.token()
    for path in ("/api/v1/access/grants", f"{LIST}/blog"):
        refused = await person.remote.get(path, token)
        assert (refused.status, "zlayer sign-in grant ada@example.com" in refused.json["fix"]) == (403, True)
    await person.remote.plane.access.revoke(token, "root")
    assert "ctx sign-in" in (await person.remote.get(LIST, token)).json["fix"]


async def test_the_log_names_refused_people_and_whom_a_role_is_for(person: Person) -> None:
    await person.add()
    await person.grant("bob@example.com")
    await person.open()
    person.issuer.changed = {"email_verified": False}
    await person.open()
    log = (await person.zlayer("access", "log")).out
    assert re.findall(r"ada@example.com +127.0.0.1 +(40.) +sign-in", log) == ["403", "401"]
    assert re.search(r"grant +bob@example.com", log)


async def test_typical_mistakes_with_a_provider(person: Person) -> None:
    refused = await person.add(issuer_ca="")
    assert ("--issuer-ca" in refused.json["fix"], b"_ssl.c" in refused.body) == (True, False)
    added = await person.add(issuer=f"{person.issuer.url}/.well-known/openid-configuration", host="zlayer.test:443")
    assert added.json.get("issuer") == person.issuer.url
    assert (await person.add()).json["redirect_uri"] == "https://zlayer.test/auth/callback"  # without `host`


async def test_why_names_an_auth_service_that_does_not_answer(person: Person) -> None:
    plane, auth = (
        person.remote.plane,
        "auth: {forward: web.sso, except: /shop/open}, redirects: {/shop/old: /shop/open}",
    )
    await plane.use_newest_edition()
    await plane.deployed(shop(replicas=1).replace("protocol: http", f"{auth}, protocol: http"))

    async def why(path: str) -> tuple[str, str]:
        view = (await plane.request("GET", f"/api/v1/why?target=http://shop.test/shop{path}")).json
        return view["state"], view["cause"]

    assert "status 502" in (await why("/"))[1]  # sso is not deployed
    await plane.deployed(shop("sso", replicas=1))
    assert "is served by 1 replica" in (await why("/"))[1]
    await plane.admission.scale("sso", "web", 0)
    await plane.until(lambda: plane.deployments.service("sso", "web").replicas == 0)
    state, cause = await why("/")
    assert (state, "status 502" in cause, "sso/web" in cause) == ("wrong", True, True)
    assert "is served by 1 replica" in (await why("/open/a"))[1]
    assert "is redirected to http://shop.test/shop/open" in (await why("/old"))[1]
