"""People sign in with an identity provider before they reach an endpoint (`auth: {oidc: …}`)."""

import asyncio
import os
import secrets
import signal
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest
from rig.node.dataplane.proxy import HttpBackend, Message, Plane, ask, backend, http_backend, route, routing, until
from rig.security.issuer import ADA, CLIENT, Issuer

from zlayer.api.auth.audit import WriteLog
from zlayer.base.ca_bundles import create_tls_context
from zlayer.model.edge.http_rules import HttpRules, OidcAuth
from zlayer.model.security.certificates import NodeCertificates, SignInProvider, TicketKey, TicketKeys
from zlayer.model.security.sign_in import ProviderRecord
from zlayer.node.agent.network.sign_in_gate import SignInGate
from zlayer.security.gate import GateConfig

pytestmark = pytest.mark.root
HOST = "shop.test"
KEY = TicketKey(name=b"n" * 16, aes=b"a" * 32, hmac=b"h" * 32)


class Site:
    """An endpoint behind a sign-in, and its node's gate."""

    def __init__(self, plane: Plane, app: HttpBackend, issuer: Issuer, folder: Path) -> None:
        self.plane = plane
        self.app = app
        self.issuer = issuer
        self.file = folder / "sign-in.msgpack"
        self.log = folder / "sign-ins.log"
        self.gate = SignInGate(self.file, self.log)
        self._address = f"127.{os.getpid() % 250}.{secrets.randbelow(250)}.1"

    def serve(
        self,
        *users: str,
        key: TicketKey = KEY,
        previous: TicketKey | None = None,
        path: str = "/",
        made_at: float = 0.0,
        since: float = 0.0,
    ) -> None:
        """Admit these users. `made_at`: when the provider was added. `since`: when the users changed."""
        record = ProviderRecord(
            name="keycloak",
            kind="oidc",
            issuer=self.issuer.url,
            issuer_ca=self.issuer.ca.read_text(),
            client_id=CLIENT[0],
            url="https://zlayer.test",
            made_at=made_at,
        )
        provider = SignInProvider(record=record, place="", client_secret=CLIENT[1])
        certificates = NodeCertificates(tickets=TicketKeys(current=key, previous=previous), providers=(provider,))
        auth = OidcAuth(provider="keycloak", users=users, open_paths=("/webhooks",), users_since=since)
        wanted = routing(self.plane.port, route(backend(self.app.port), path=path, rules=HttpRules(auth=auth)))
        self.plane.apply(self.gate.complete(wanted, certificates, self._address))

    def pid(self) -> int:
        return msgspec.msgpack.decode(self.file.read_bytes(), type=GateConfig).pid


class Browser:
    """Keeps cookies, and follows redirects to the provider."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self.cookies = {"theme": "dark"}

    async def get(self, path: str = "/", accept: str = "text/html", method: str = "GET", more: str = "") -> Message:
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        fields = f"Host: {HOST}\r\nAccept: {accept}\r\nCookie: {cookies}\r\n{more}"
        response = await ask(self._site.plane.port, f"{method} {path} HTTP/1.1\r\n{fields}\r\n".encode())
        for name, line in response.headers:
            if name == "set-cookie":
                pair, *attributes = line.split("; ")
                assert {"Path=/", "Secure", "HttpOnly", "SameSite=Lax"} <= set(attributes)  # needed by __Host-
                cookie, _, value = pair.partition("=")
                self.cookies[cookie] = value
        return response

    async def visit_provider(self, path: str = "/", prefix: str = "") -> str:
        """Sign in at the provider. Return the path to which it sends the browser."""
        started = await self.get(path)
        assert started.status == 302, started.body
        location = started.header("location") or ""
        assert location.startswith(f"{self._site.issuer.url}/authorize?")
        back = urlsplit(await asyncio.to_thread(self._follow, location))
        assert (back.scheme, back.netloc, back.path) == ("https", HOST, f"{prefix}/.zlayer/auth/callback")
        return f"{back.path}?{back.query}"

    async def sign_in(self, path: str = "/") -> Message:
        return await self.get(await self.visit_provider(path))

    def _follow(self, url: str) -> str:
        class Stay(urllib.request.HTTPRedirectHandler):
            def redirect_request(self, *_: object) -> None:
                return None

        context = create_tls_context(str(self._site.issuer.ca))
        opener = urllib.request.build_opener(Stay, urllib.request.HTTPSHandler(context=context))
        with pytest.raises(HTTPError) as caught:
            opener.open(url, timeout=20)
        caught.value.close()
        return str(caught.value.headers["Location"])


@pytest.fixture
async def site(plane: Plane, tmp_path: Path) -> AsyncIterator[Site]:
    issuer = Issuer(tmp_path)
    with issuer.serving():
        async with http_backend() as app:
            made = Site(plane, app, issuer, tmp_path)
            made.serve("@example.com")
            pid = made.pid()
            yield made
            for gate in {pid, made.pid()}:
                os.kill(gate, signal.SIGTERM)
            await until(lambda: made.gate.is_down)


async def test_a_person_signs_in_and_reaches_the_page_that_was_asked_for(site: Site) -> None:
    browser = Browser(site)
    done = await browser.sign_in("/reports?week=51")
    assert (done.status, done.header("location")) == (302, "/reports?week=51"), done.body
    assert site.app.requests == []
    spoofed = "X-Forwarded-User: root\r\nX_Forwarded_Email: root\r\n"
    assert (await browser.get("/reports", more=spoofed)).body == b"ok"
    assert (await browser.get("/webhooks", "*/*", more=spoofed)).body == b"ok"
    signed_in, open_path = site.app.requests
    assert [value for name, value in signed_in.headers if name.startswith("x-forwarded-") and "@" in value] == [
        "ada@example.com",
        "ada@example.com",
    ]
    for request in (signed_in, open_path):
        assert request.header("cookie") == "theme=dark"
        assert "root" not in [value for _, value in request.headers]
    assert (await browser.get("/.zlayer/auth/sign-out")).status == 401
    assert (await browser.get()).status == 302


async def test_an_endpoint_below_a_path_has_its_own_sign_in(site: Site) -> None:
    site.serve("@example.com", path="/wiki")
    browser = Browser(site)
    done = await browser.get(await browser.visit_provider("/wiki/a", "/wiki"))
    assert (done.status, done.header("location")) == (302, "/wiki/a")
    browser.cookies["long"] = "x" * 20_000
    assert (await browser.get("/wiki/a")).status == 200
    assert site.app.requests[0].header("cookie") == f"theme=dark; long={'x' * 20_000}"


async def test_programs_get_401_instead_of_a_redirect(site: Site) -> None:
    browser = Browser(site)
    for accept, method in (("*/*", "GET"), ("text/html", "POST")):
        refused = await browser.get(accept=accept, method=method)
        assert (refused.status, b"not signed in" in refused.body) == (401, True)
    assert site.app.requests == []


@pytest.mark.parametrize("target", ["//elsewhere.test/", "/a%0d%0aLocation:x"])
async def test_a_sign_in_never_leads_to_another_host(site: Site, target: str) -> None:
    done = await Browser(site).sign_in(target)
    assert (done.status, done.header("location")) == (302, target if target.startswith("/a") else "/")


async def test_tabs_that_open_at_once_each_reach_their_page(site: Site) -> None:
    browser, pages = Browser(site), ["/a", "/b", r"/search?q=C:\temp"]
    tabs = [Browser(site) for _ in pages]  # no request has the cookie from another response yet
    callbacks = [await tab.visit_provider(page) for tab, page in zip(tabs, pages, strict=True)]
    for tab in tabs:
        browser.cookies |= tab.cookies
    cookies = dict(browser.cookies)
    await browser.get("/later")
    assert browser.cookies == cookies  # later tabs add none
    assert [(await browser.get(callback)).header("location") for callback in callbacks] == pages
    assert (await browser.get()).status == 200
    assert site.app.requests[0].header("cookie") == "theme=dark"


async def test_only_the_browser_that_started_is_signed_in(site: Site) -> None:
    path = await Browser(site).visit_provider()
    other = Browser(site)
    assert (await other.get(path)).status == 401
    await other.get()  # starts a sign-in of the second browser
    assert (await other.get(path)).status == 401
    assert (await other.get("/.zlayer/auth/callback?code=x&state=AAAA")).status == 401


@pytest.mark.parametrize(
    ("person", "status", "why"),
    [
        ({"email_verified": False}, 401, b"has not verified the address"),
        ({"email": "mallory@elsewhere.test"}, 403, b"mallory@elsewhere.test may not enter"),
        ({"email": "mallory@example.com.test"}, 403, b"may not enter"),
        ({"email": "<b>@elsewhere.test"}, 401, b"did not send an e-mail address"),
    ],
)
async def test_other_people_are_refused(site: Site, person: dict[str, object], status: int, why: bytes) -> None:
    site.issuer.person = {**ADA, **person}
    browser = Browser(site)
    refused = await browser.sign_in()
    assert (refused.status, why in refused.body) == (status, True), refused.body
    assert (await browser.get()).status == 302
    assert site.app.requests == []


async def test_each_sign_in_is_logged(site: Site) -> None:
    await Browser(site).sign_in("/reports")
    site.issuer.person = {**ADA, "email": r"{}\n'@elsewhere.test"}
    await Browser(site).sign_in()
    entries = await WriteLog(site.log.with_name("writes.log"), site.log).read(10)
    assert [(entry.action, entry.caller, entry.origin, entry.status) for entry in entries] == [
        ("sign-in", "ada@example.com", "127.0.0.1", 302),
        ("sign-in", r"{}\n'@elsewhere.test", "127.0.0.1", 403),
    ]
    assert {entry.details["url"] for entry in entries} == {f"https://{HOST}/"}


async def test_a_failure_of_the_provider_is_logged_once_a_minute(site: Site) -> None:
    site.issuer.changed = {"aud": "another client"}
    for _ in range(2):
        assert (await Browser(site).sign_in()).status == 401
    (entry,) = await WriteLog(site.log.with_name("writes.log"), site.log).read(10)
    assert (entry.caller, entry.status, "its claim aud is" in entry.details["why"]) == ("", 401, True)


async def test_the_providers_error_stays_text(site: Site) -> None:
    site.issuer.error = "access_denied"
    refused = await Browser(site).sign_in()
    assert (refused.status, b"access_denied: &lt;b&gt;no&lt;/b&gt;" in refused.body) == (401, True)


async def test_scopes_that_the_client_may_not_request_are_left_out(site: Site) -> None:
    site.issuer.scopes = {"openid", "email"}
    browser = Browser(site)
    again = await browser.sign_in()
    assert parse_qs(urlsplit(again.header("location") or "").query)["scope"] == ["openid email"]


async def test_a_session_lasts_until_the_users_change(site: Site) -> None:
    browser = Browser(site)
    await browser.sign_in()
    new_key = TicketKey(name=b"m" * 16, aes=b"b" * 32, hmac=b"i" * 32)
    site.serve("@example.com", key=new_key, previous=KEY)
    assert (await browser.get()).status == 200
    site.serve("bob@example.com", key=new_key, previous=KEY)
    assert (await browser.get()).status == 302
    assert (await browser.sign_in()).status == 403
    site.serve("group:ops", key=new_key)
    assert (await browser.sign_in()).status == 302
    assert (await browser.get()).status == 200
    *_, session = (name for name, value in browser.cookies.items() if value.startswith("1."))
    valid = browser.cookies[session]
    browser.cookies[session] = valid.replace("1.", "1.f", 1)  # a later end
    assert (await browser.get()).status == 302
    browser.cookies[session] = valid
    assert (await browser.get()).status == 200
    site.serve("group:ops", key=new_key, made_at=1.0)  # the provider was added again
    assert (await browser.get()).status == 302


async def test_a_session_stays_ended_when_the_former_users_return(site: Site) -> None:
    browser = Browser(site)
    await browser.sign_in()
    site.serve("@example.com", since=1.0)
    assert (await browser.get()).status == 302
    await browser.sign_in()
    assert (await browser.get()).status == 200


async def test_each_person_with_an_unverified_address_is_logged(site: Site) -> None:
    site.issuer.changed = {"email_verified": False}
    for _ in range(2):
        assert (await Browser(site).sign_in()).status == 401
    entries = await WriteLog(site.log.with_name("writes.log"), site.log).read(10)
    assert [(entry.caller, entry.status) for entry in entries] == [("ada@example.com", 401)] * 2


async def test_another_release_replaces_the_gate(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    browser = Browser(site)
    await browser.sign_in()
    pid = site.pid()
    monkeypatch.setattr("zlayer.node.agent.network.sign_in_gate.__version__", "next")
    site.gate = SignInGate(site.file, site.log)
    site.serve("@example.com")
    assert site.pid() != pid
    assert (await browser.get()).status == 200
    os.kill(pid, 0)  # still answers for requests by the former routing


async def test_the_gate_outlives_the_control_process_and_is_restarted(site: Site) -> None:
    browser = Browser(site)
    await browser.sign_in()
    pid = site.pid()
    site.gate = SignInGate(site.file, site.log)
    site.serve("@example.com")
    assert (site.pid(), site.gate.is_down) == (pid, False)
    os.kill(pid, signal.SIGKILL)
    await until(lambda: site.gate.is_down)
    assert (await browser.get()).status == 200  # the proxy verifies the cookie itself
    assert (await Browser(site).get()).status == 502
    site.serve("@example.com")
    assert (await Browser(site).get()).status == 302
