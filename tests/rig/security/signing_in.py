"""A person who signs in to the API with an identity provider."""

import asyncio
import contextlib
import re
import urllib.request
from collections.abc import AsyncIterator
from html import unescape
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urljoin, urlsplit

import msgspec
import pytest

from rig.api.remote import Remote, reached
from rig.control.control_plane import Answer, Ended, serving
from rig.security.issuer import CLIENT
from zlayer.base.ca_bundles import create_tls_context
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.security.access.provider_client import challenge_of
from zlayer.store import CLUSTER

UPGRADED = EditionRecord(edition=KNOWN.newest)
VERIFIER = "of the browser"


class Person:
    """A person at a browser, and the cluster to which that person signs in."""

    def __init__(self, remote: Remote, issuer: Any) -> None:
        """`issuer`: an Issuer or an OidcProvider."""
        self.remote = remote
        self.issuer = issuer
        self.visited: list[str] = []  # pages of the provider

    async def zlayer(self, *argv: str, stdin: bytes = b"") -> Ended:
        """Type a command on the server."""
        ended = await self.remote.plane.zlayer(*argv, stdin=stdin)
        assert ended.code == 0, ended
        return ended

    async def add(self, name: str = "keycloak", **more: object) -> Answer:
        """Let people sign in with the issuer."""
        request = {
            "client_id": CLIENT[0],
            "client_secret": CLIENT[1],
            "issuer": self.issuer.url,
            "issuer_ca": self.issuer.ca.read_text(),
            **more,
        }
        return await self.remote.plane.request("PUT", f"/api/v1/access/providers/{name}", request)

    async def grant(self, who: str, role: str = "reader", *deployments: str) -> str:
        """Give people a role, and return the grant's ID."""
        request = {"who": who, "role": role, "deployments": deployments}
        granted = await self.remote.plane.request("POST", "/api/v1/access/grants", request)
        assert granted.status == 201, granted.body
        return str(granted.json["id"])

    async def open(self, name: str = "keycloak", more: str = "") -> Answer:
        """Follow the redirects of a sign-in, and return the last response of the API."""
        started = await self.remote.get(f"/auth/sign-in/{name}?challenge={challenge_of(VERIFIER)}{more}")
        if started.status != 302:
            return started
        return await self._come_back(await asyncio.to_thread(self._visit, started.headers["location"]))

    async def _come_back(self, url: str) -> Answer:
        parts = urlsplit(url)
        assert (parts.netloc, parts.path) == (f"127.0.0.1:{self.remote.port}", "/auth/callback")
        answer = await self.remote.get(f"{parts.path}?{parts.query}")
        if answer.status == 302 and answer.headers["location"].startswith(self.issuer.url):
            return await self._come_back(await asyncio.to_thread(self._visit, answer.headers["location"]))
        return answer

    async def fetch(self, answer: Answer, verifier: str = VERIFIER) -> Answer:
        """Fetch the token as the dashboard does."""
        assert answer.status == 302, text(answer)
        code = answer.headers["location"].removeprefix("/ui/#signed-in=")
        return await self.remote.request("POST", "/auth/sign-in", {"code": code, "verifier": verifier})

    async def token(self) -> str:
        return str((await self.fetch(await self.open())).json["access_token"])

    async def command_line_token(self, name: str = "keycloak") -> dict[str, Any]:
        """Sign in as the command line does, and return the response with its tokens."""
        page = await self.open(name, "&port=0")
        assert page.status == 200, text(page)
        (code,) = re.findall("<code>(.*)</code>", page.body.decode())
        return dict((await self.remote.request("POST", "/auth/sign-in", {"code": code, "verifier": VERIFIER})).json)

    async def renew(self, token: dict[str, Any]) -> Answer:
        """Renew the only session, as if an hour had passed."""
        table = self.remote.plane.tables.access_sessions
        (session,) = (await table.list()).items
        await table.put(session.key, msgspec.structs.replace(session.value, checked_at=0.0))
        return await self.remote.request("POST", "/auth/sign-in", {"refresh_token": token["refresh_token"]})

    async def roles(self, token: str) -> list[str]:
        """Return the roles that the API sees in a token."""
        return list((await self.remote.get("/api/v1/auth/verify", token)).json["roles"])

    def _visit(self, url: str) -> str:
        """Sign in at the provider, and return where it sends the browser."""

        class Stay(urllib.request.HTTPRedirectHandler):
            def redirect_request(self, *_: object) -> None:
                return None

        context = create_tls_context(str(self.issuer.ca))
        handlers = (Stay, urllib.request.HTTPSHandler(context=context), urllib.request.HTTPCookieProcessor())
        opener = urllib.request.build_opener(*handlers)
        while url.startswith(f"{self.issuer.url}/"):
            self.visited.append(url)
            with pytest.raises(HTTPError) as caught:
                opener.open(url, timeout=20)
            with caught.value as response:
                assert "Location" in response.headers, response.read()
                url = urljoin(url, response.headers["Location"])
        return url


def text(answer: Answer) -> str:
    """Return the text of a page."""
    return unescape(re.sub(r"<[^>]*>", " ", answer.body.decode()))


@contextlib.asynccontextmanager
async def cluster_for(issuer: Any, folder: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Person]:
    """Serve an API that browsers reach."""
    places: list[str] = []

    async def api_addresses() -> tuple[str, ...]:
        return tuple(places)

    monkeypatch.setattr("rig.control.control_plane._no_addresses", api_addresses)
    async with serving(folder) as plane, reached(plane) as remote:
        places.append(f"127.0.0.1:{remote.port}")
        await plane.cache.write(plane.tables, (), (plane.tables.edition.op_put(CLUSTER, UPGRADED),))
        yield Person(remote, issuer)
