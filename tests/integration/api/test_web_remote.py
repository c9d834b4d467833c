"""The dashboard from another machine: over TLS, with a pasted token or an identity provider."""

from pathlib import Path

import pytest
from rig.api.browser import browsing
from rig.api.remote import Remote, reached
from rig.control.control_plane import serving, shop
from rig.security.issuer import ADA, CLIENT, Issuer

from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.store import CLUSTER

SERVICES = '[aria-label^="Services of "]'
SIGN_OUT = "[...document.querySelectorAll('.tools button')].at(-1).click()"

pytestmark = [pytest.mark.root, pytest.mark.long]


async def test_a_pasted_token_shows_the_deployments_in_its_scope(tmp_path: Path) -> None:
    async with serving(tmp_path) as api, reached(api) as remote:
        for name in ("shop", "lab"):
            await api.deployed(shop(name))
        tokens = [await remote.token("reader", "shop"), await remote.token("reader")]
        # The browser does not know the cluster's CA.
        async with browsing(tmp_path, "--ignore-certificate-errors") as browser:
            await browser.open(f"https://127.0.0.1:{remote.port}/")
            for token, shown in zip(tokens, (["shop"], ["lab", "shop"]), strict=True):
                await browser.until("document.querySelector('#token') !== null")
                await browser.run("document.querySelector('#token').focus()")
                await browser.call("Input.insertText", text=token)
                await browser.run("document.querySelector('form button').click()")
                names = f"[...document.querySelectorAll('{SERVICES}')].map(one => one.ariaLabel.split(' ').at(-1))"
                await browser.until(f"{names}.length > 0")
                assert await browser.run(names) == shown
                assert await browser.run("location.pathname") == "/ui/"
                await browser.run(SIGN_OUT)


async def test_links_to_services_lead_to_the_host_at_which_the_browser_reaches_the_api(tmp_path: Path) -> None:
    addresses = {
        "10.0.0.5:5432": "[2001:db8::7]:5432",
        "http://[fd00::5]:8080/": "http://[2001:db8::7]:8080/",
        "http://192.88.99.1/": "http://192.88.99.1/",
        "https://10.example.com/": "https://10.example.com/",
    }
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.deployed(shop())
        rule = "--host-resolver-rules=MAP web-1.example 127.0.0.1"
        async with browsing(tmp_path, "--ignore-certificate-errors", rule) as browser:
            for place, host in (
                (f"web-1.example:{remote.port}/ui/", "web-1.example"),
                (f"127.0.0.1:{remote.port}/ui/?host=%5B2001%3Adb8%3A%3A7%5D", "[2001:db8::7]"),  # as `zlayer ui` prints
            ):
                await browser.open(f"https://{place}#token={await remote.token('reader')}")
                await browser.until(f"[...document.links].some(one => one.href === 'http://{host}/shop')")
            module = "document.querySelector('script[src]').src.replace('main.js', 'address.js')"
            shown = f"import({module}).then(one => {[*addresses]}.map(one.addressFromHere))"
            assert await browser.run(shown) == [*addresses.values()]


async def test_a_person_signs_in_with_a_provider_and_out_again(tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    with issuer.serving():
        async with serving(tmp_path) as api, reached(api) as remote:
            await api.deployed(shop())
            upgraded = api.tables.edition.op_put(CLUSTER, EditionRecord(edition=KNOWN.newest))
            await api.cache.write(api.tables, (), (upgraded,))
            provider = {"client_id": CLIENT[0], "client_secret": CLIENT[1], "issuer": issuer.url}
            provider |= {"issuer_ca": issuer.ca.read_text(), "host": f"localhost:{remote.port}"}
            assert (await api.request("PUT", "/api/v1/access/providers/keycloak", provider)).status == 200
            assert (await api.request("POST", "/api/v1/access/grants", {"who": "@example.com"})).status == 201
            async with browsing(tmp_path, "--ignore-certificate-errors") as browser:
                await browser.open(f"https://localhost:{remote.port}/ui/#/deployment/shop")
                button = "[...document.querySelectorAll('button')].find(one => one.textContent.endsWith('Keycloak'))"
                await browser.until(f"{button} !== undefined")
                assert await browser.faults() == []
                await browser.run(f"{button}.click()")
                await browser.until("document.title === 'shop – zlayer'")
                assert await browser.run("location.hash") == "#/deployment/shop"
                token = await browser.run("sessionStorage['zlayer.token']")
                assert (await remote.get("/api/v1/auth/verify", token)).json["name"] == "ada@example.com"
                await browser.run(SIGN_OUT)
                await browser.until(f"{button} !== undefined")
                assert (await remote.get("/api/v1/auth/verify", token)).json["message"] == "the token was revoked"
                await browser.open(f"https://127.0.0.1:{remote.port}/")  # another name than the provider knows
                await browser.until(f"location.host.startsWith('127') && {button} !== undefined")
                await browser.run(f"{button}.click()")
                shown = f"document.querySelector('{SERVICES}') !== null"
                await browser.until(f"location.host.startsWith('localhost') && {shown}")
                await browser.run(SIGN_OUT)
                await browser.until(f"{button} !== undefined")
                issuer.person = {**ADA, "email": "eve@elsewhere.example"}
                await browser.run(f"{button}.click()")
                await browser.until("document.body?.innerText.includes('eve@elsewhere.example has no access')")
                assert await browser.faults() == []
                await browser.open("about:blank")  # a tab that has kept a token which the server now refuses
                await browser.open(f"https://localhost:{remote.port}/ui/#token={await revoked_token(remote)}")
                await browser.until(f"{button} !== undefined && document.body.innerText.includes('revoked')")


async def revoked_token(remote: Remote) -> str:
    token = await remote.token("reader")
    await remote.plane.access.revoke(token, "root")
    return token
