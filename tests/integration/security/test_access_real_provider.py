"""People sign in with a real provider, which is set up to send scopes and claims as well-known providers do."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from rig.security.oidc_provider import OidcProvider
from rig.security.signing_in import Person, cluster_for, text

pytestmark = pytest.mark.long

ADA = {"email": "ada@example.com", "email_verified": True, "groups": ["ops"]}
EMAIL = ["email", "email_verified"]
GROUP_IDS = [f"{number:036}" for number in range(199)]


class Product(NamedTuple):
    """The claims of each scope, and the other ways in which providers differ."""

    claims: dict[str, list[str]]
    person: dict[str, object] = ADA
    is_in_id_token: bool = True  # False: only the UserInfo endpoint has the claims
    client_scopes: str = ""
    discovery: dict[str, str] = {}  # noqa: RUF012


PRODUCTS = {
    "oidc-provider": Product({"email": EMAIL, "groups": ["groups"]}, is_in_id_token=False),
    # the mapper for groups belongs to the client, not to a scope
    "keycloak": Product({"openid": ["sub", "groups"], "email": EMAIL, "profile": ["name"]}),
    # its default scopes: docs/content/configuration/identity-providers/openid-connect/clients.md
    "authelia": Product(
        {"email": EMAIL, "groups": ["groups"], "profile": ["name"]},
        is_in_id_token=False,
        client_scopes="openid groups profile email",
    ),
    # blueprints/system/providers-oauth2.yaml
    "authentik": Product({"email": EMAIL, "profile": ["name", "groups"]}, {**ADA, "email_verified": False}),
    "pocket-id": Product({"email": EMAIL, "groups": ["groups"], "profile": ["name"]}, {**ADA, "email_verified": False}),
    # learn.microsoft.com/entra/identity-platform/optional-claims-reference; a token has up to 200 groups
    "entra": Product(
        {"openid": ["sub", "groups"], "email": ["email", "xms_edov"], "profile": ["name"]},
        {"email": "ada@example.com", "xms_edov": True, "groups": [*GROUP_IDS, "ops"]},
        discovery={"cloud_instance_name": "microsoftonline.com"},
    ),
    "google": Product({"openid": ["sub", "hd"], "email": EMAIL, "profile": ["name"]}),
}


@contextlib.asynccontextmanager
async def signing_in(name: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Person]:
    product, provider = PRODUCTS[name], OidcProvider(folder)
    provider.set_person(product.person)
    settings: dict[str, Any] = {
        "claims": product.claims,
        "conformIdTokenClaims": not product.is_in_id_token,
        "discovery": product.discovery,
    }
    async with cluster_for(provider, folder, monkeypatch) as person:
        with provider.serving(f"https://127.0.0.1:{person.remote.port}/auth/callback", settings, product.client_scopes):
            yield person


@pytest.mark.parametrize("name", ["oidc-provider", "keycloak", "authelia", "entra"])
async def test_a_group_has_its_role_on_the_dashboard_and_the_command_line(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with signing_in(name, tmp_path, monkeypatch) as person:
        await person.add()
        await person.grant("group:ops", "operator")
        await person.grant("@example.com")
        assert await person.roles(await person.token()) == ["operator"]
        assert await person.roles((await person.command_line_token())["access_token"]) == ["operator"]
        assert name != "entra" or not any("prompt=" in url for url in person.visited)


@pytest.mark.parametrize("name", ["authentik", "pocket-id"])
async def test_addresses_that_are_not_verified_count_only_if_the_operator_trusts_them(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with signing_in(name, tmp_path, monkeypatch) as person:
        await person.add()
        await person.grant("group:ops", "operator")
        refused = await person.open()
        assert (refused.status, "--trust-emails" in text(refused)) == (401, True), text(refused)
        await person.add(trusts_emails=True)
        assert await person.roles(await person.token()) == ["operator"]


async def test_each_renewal_gets_the_current_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with signing_in("oidc-provider", tmp_path, monkeypatch) as person:
        await person.add()
        await person.grant("group:ops", "operator")
        await person.grant("group:staff")
        token = await person.command_line_token()
        assert token["refresh_token"]
        for group, role in (("staff", "reader"), ("ops", "operator")):  # each refresh token works once
            person.issuer.set_person({**ADA, "groups": [group]})
            assert await person.roles((await person.renew(token)).json["access_token"]) == [role]
        person.issuer.set_person({**ADA, "groups": []})
        assert (await person.renew(token)).status == 403


async def test_a_private_google_account_is_not_of_the_domain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with signing_in("google", tmp_path, monkeypatch) as person:
        monkeypatch.setattr("zlayer.security.access.provider_client.GOOGLE", person.issuer.url)
        await person.add()
        await person.grant("@example.com")
        refused = await person.open()
        assert (refused.status, "is a private account" in text(refused)) == (403, True), text(refused)
        person.issuer.set_person({**ADA, "hd": "example.com"})
        assert await person.roles(await person.token()) == ["reader"]
