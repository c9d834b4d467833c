"""Routes for access tokens, API keys and the key that signs tokens."""

import asyncio
from typing import Annotated, Any

from litestar import Controller, Request, delete, get, post
from litestar.params import FromPath, JSONBody, QueryParameter

from zlayer.api.auth.callers import caller_name, log_write, principal_of
from zlayer.api.deps import MACHINE, Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.errors import InvalidError, NotServedError, UnauthorizedError
from zlayer.model.security.access import (
    AccessToken,
    AccessTokenRequest,
    AccessTokenView,
    ApiKeyRequest,
    ApiKeyView,
    ApiPlace,
    BearerToken,
    KeyLogin,
    NewApiKey,
    NewInvitation,
    NewTrust,
    PrincipalView,
    RevokedToken,
    RevokeTokenRequest,
    RotateRequest,
    SigningKeyView,
    TrustRequest,
    TrustView,
    WriteEntry,
)
from zlayer.security.access import PRINCIPAL, Principal
from zlayer.security.keys import fingerprint_of

Caller = Request[Any, Any, Any]
REFUSAL_S = 1.0  # delay after a wrong API key


class AccessRoutes(Controller):
    """`/api/v1/access`."""

    path = "/api/v1/access"
    tags = ["Access"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "admin"}  # noqa: RUF012

    @post("/tokens", status_code=201, responses=problems(400, 413, 415))
    async def create_access_token(self, data: JSONBody[AccessTokenRequest], deps: Deps, request: Caller) -> AccessToken:
        """Issue a token for the API over TCP.

        The token's text is only in this response. It ends with the caller's API key or grant.
        """
        token = await deps.access.create_token(data, caller_name(request), principal_of(request))
        log_write(request, "create-access-token", "", token=token.id, to=token.name, role=data.role)
        return token

    @get("/tokens", responses=problems())
    async def list_access_tokens(self, deps: Deps) -> list[AccessTokenView]:
        """List the valid tokens that users have created, by name, without their text."""
        return list(await deps.access.list_tokens())

    @post("/revoke", status_code=200, responses=problems(400, 401, 404, 413, 415))
    async def revoke_access_token(
        self, data: JSONBody[RevokeTokenRequest], deps: Deps, request: Caller
    ) -> RevokedToken:
        """Revoke a token or an API key, given by its id or its text."""
        revoked = await deps.access.revoke(data.token, caller_name(request))
        log_write(request, "revoke-access-token", "", token=revoked.id)
        return revoked

    @post("/rotate", status_code=200, responses=problems(400, 413, 415))
    async def rotate_signing_key(self, data: JSONBody[RotateRequest], deps: Deps, request: Caller) -> SigningKeyView:
        """Sign tokens with a new key from now on.

        Tokens that were signed with older keys stay valid, unless `is_forced` is set.
        """
        key = await deps.access.rotate(data)
        log_write(request, "rotate-signing-key", "", key=key.id, forced=data.is_forced)
        return key

    @get("/log", responses=problems(400), opt={MACHINE: True})
    async def list_writes(
        self, deps: Deps, limit: Annotated[int, QueryParameter(ge=1, le=10_000)] = 50
    ) -> list[WriteEntry]:
        """List the newest writes of this node's API, the oldest first, with caller, origin and result."""
        return list(await deps.write_log.read(limit))

    @get("/keys", responses=problems())
    async def list_api_keys(self, deps: Deps) -> list[ApiKeyView]:
        """List the API keys by name, without their secret text."""
        return list(deps.access.list_keys())

    @post("/keys", status_code=201, responses=problems(400, 413, 415))
    async def create_api_key(self, data: JSONBody[ApiKeyRequest], deps: Deps, request: Caller) -> NewApiKey:
        """Create an API key, which is valid until it expires or is removed.

        The key's text is only in this response.
        """
        key = await deps.access.create_key(data, caller_name(request), principal_of(request))
        log_write(request, "create-api-key", "", key=key.view.id, to=key.view.name, role=data.role)
        return key

    @post("/invitations", status_code=201, responses=problems(400, 413, 415, 422))
    async def invite(self, data: JSONBody[ApiKeyRequest], deps: Deps, request: Caller) -> NewInvitation:
        """Create an API key for a command line on another machine.

        The response also has the addresses of the API and the fingerprint of its CA.
        """
        place = await _find_api(deps)
        key = await deps.access.create_key(data, caller_name(request), principal_of(request))
        log_write(request, "invite", "", key=key.view.id, to=key.view.name, role=data.role)
        return NewInvitation(key=key, places=place.places, ca_fingerprint=place.ca_fingerprint)

    @get("/invitations", responses=problems(422))
    async def get_api_place(self, deps: Deps) -> ApiPlace:
        """Return what a command line on another machine needs to reach the API. Its user must sign in."""
        return await _find_api(deps)

    @delete("/keys/{key:str}", status_code=204, responses=problems(404))
    async def remove_api_key(self, key: FromPath[str], deps: Deps, request: Caller) -> None:
        """Remove an API key. Tokens that were issued for it become invalid."""
        await deps.access.remove_key(key)
        log_write(request, "remove-api-key", "", key=key)

    @get("/trust", responses=problems())
    async def list_trust(self, deps: Deps) -> list[TrustView]:
        """List the rules that let CI jobs deploy, by repository."""
        return list(deps.access.trust.list())

    @post("/trust", status_code=201, responses=problems(400, 413, 415))
    async def add_trust(self, data: JSONBody[TrustRequest], deps: Deps, request: Caller) -> NewTrust:
        """Let CI jobs of a repository's branch deploy one deployment. An equal rule is returned instead.

        The response also has what the jobs need; none of it is secret.
        """
        rule = await deps.access.trust.add(data, caller_name(request))
        log_write(request, "add-trust", rule.deployment, rule=rule.id, repository=rule.repository, branch=rule.branch)
        authority = await deps.certificates.authority()
        return NewTrust(
            rule=rule,
            cluster=deps.access.trust.cluster,
            places=await deps.api_addresses(),
            ca_fingerprint=fingerprint_of(authority.certificate_pem),
        )

    @delete("/trust/{rule:str}", status_code=204, responses=problems(404))
    async def remove_trust(self, rule: FromPath[str], deps: Deps, request: Caller) -> None:
        """Remove a rule. Tokens of its CI jobs become invalid."""
        await deps.access.trust.remove(rule)
        log_write(request, "remove-trust", "", rule=rule)


@post("/auth/token", status_code=200, tags=["Access"], responses=problems(400, 401, 413, 415), opt={"role": "anybody"})
async def log_in(data: JSONBody[KeyLogin], deps: Deps, request: Caller) -> BearerToken:
    """Exchange an API key for a token that is valid for an hour and has the same permissions.

    The ID token of a CI job is exchanged for a token that is valid for 15 minutes and for one deployment, if a rule of
    `/api/v1/access/trust` allows it.
    """
    if data.id_token and (data.api_key or data.api_secret):
        raise InvalidError("a login takes an API key or an ID token, not both", fix="leave one of them empty")
    try:
        if not data.id_token:
            return await deps.access.login(data)
        token, rule = await deps.access.login_job(data)
        log_write(request, "log-in-ci-job", rule.deployment, rule=rule.id, repository=rule.repository)
        return token
    except UnauthorizedError:
        await asyncio.sleep(REFUSAL_S)
        raise


@get("/api/v1/auth/verify", tags=["Access"], responses=problems(401), opt={"role": "reader", "scope": "own"})
async def verify(request: Caller) -> PrincipalView:
    """Return the authenticated caller."""
    principal = request.scope.get(PRINCIPAL)
    assert isinstance(principal, Principal)  # noqa: S101  (the route's role requires it)
    return PrincipalView(
        kind=principal.kind,
        name=principal.name,
        roles=principal.roles,
        deployments=principal.deployments,
        previews=principal.previews,
    )


async def _find_api(deps: ServerDeps) -> ApiPlace:
    addresses = await deps.api_addresses()
    if not addresses:
        raise NotServedError(
            "this node's API is not served to other machines",
            fix="write `api_listen: ADDRESS` into /etc/zlayer/config.yaml, then `systemctl reload zlayer`; or use "
            "ssh: zlayer ctx add NAME ssh://root@HOST",
        )
    authority = await deps.certificates.authority()
    return ApiPlace(places=addresses, ca_fingerprint=fingerprint_of(authority.certificate_pem))


ACCESS_ROUTES: tuple[Any, ...] = (AccessRoutes, log_in, verify)
