"""Rules that let CI jobs deploy without a stored secret, and the login of such a job."""

import re
import secrets
import ssl
from collections.abc import Sequence

import msgspec

from zlayer.base.ca_bundles import create_tls_context
from zlayer.base.clock import Clock
from zlayer.errors import InvalidError, NotFoundError, StoreUnavailableError, UnauthorizedError
from zlayer.model.security.access import TrustRecord, TrustRequest, TrustView, ci_audience
from zlayer.security.access.issuers import IssuerKeys
from zlayer.security.access.oidc_core import (
    PROVIDERS,
    TrustedJob,
    check_events,
    check_id_token,
    check_issuer,
    read_id_token,
)
from zlayer.security.access.roles_core import is_valid_name
from zlayer.store import CLUSTER, Tables, WatchCache

MAX_RULES = 1000
_ID_BYTES = 8
_WORKFLOW = re.compile(r"[^/@\s]{1,120}\.ya?ml")
_REPOSITORY = re.compile(r"[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)+")  # groups of GitLab may be nested


class TrustRules:
    """Adds, lists and removes rules, and finds the one for a job. All calls may raise StoreError."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock) -> None:
        """`clock` must be the wall clock."""
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._keys = IssuerKeys(tables, cache, clock)

    @property
    def cluster(self) -> str:
        """The ID of this cluster. Raises StoreUnavailableError."""
        identity = self._cache.find(self._tables.identity, CLUSTER).value
        if identity is None:
            raise StoreUnavailableError("the cluster has no identity yet", fix="try again")
        return identity.id

    async def add(self, request: TrustRequest, by: str) -> TrustView:
        """Add a rule, or return the one that says the same. Raises InvalidError."""
        repository, deployment = request.repository.strip(), request.deployment.lower()
        if not _REPOSITORY.fullmatch(repository) or not is_valid_name(repository):
            raise InvalidError(f"{repository[:100]!r} is not a repository", fix="use OWNER/NAME, without an address")
        if not is_valid_name(deployment) or "." in deployment or "/" in deployment:
            raise InvalidError(f"{request.deployment[:100]!r} is not the name of a deployment", fix="--deployment NAME")
        if not is_valid_name(request.branch) or request.branch.startswith("refs/"):
            raise InvalidError(f"{request.branch[:100]!r} is not the name of a branch", fix="--branch main")
        workflow = request.workflow.removeprefix(".github/workflows/")
        if workflow and request.provider != "github":
            raise InvalidError("only rules for GitHub can name a workflow", fix="leave --workflow out")
        if workflow and not (_WORKFLOW.fullmatch(workflow) and workflow.isprintable()):
            raise InvalidError(f"{workflow[:100]!r} is not the file of a workflow", fix="--workflow deploy.yml")
        try:
            create_tls_context(ca_pem=request.issuer_ca)
        except (ssl.SSLError, ValueError) as exc:
            raise InvalidError("the issuer's CA cannot be read", fix="--issuer-ca FILE, a certificate in PEM") from exc
        rule = TrustRecord(
            id=secrets.token_hex(_ID_BYTES),
            provider=request.provider,
            issuer=check_issuer(request.issuer or PROVIDERS[request.provider].issuer),
            repository=repository,
            branch=request.branch,
            deployment=deployment,
            workflow=workflow,
            previews=request.previews,
            events=check_events(request.provider, request.events),
            issuer_ca=request.issuer_ca,
            made_at=self._clock.now(),
            by=by,
        )
        rules = self._rules()
        if len(rules) >= MAX_RULES:
            raise InvalidError(f"there are {MAX_RULES} rules", fix="remove unused ones: zlayer access trust ls")
        same = next((one for one in rules if _subject(one) == _subject(rule)), None)
        if same is not None:
            rule = msgspec.structs.replace(same, issuer_ca=request.issuer_ca or same.issuer_ca)
        if rule != same:
            await self._cache.write(self._tables, (), (self._tables.access_trust.op_put(rule.id, rule),))
        return _view(rule)

    def list(self) -> Sequence[TrustView]:
        """List the rules by repository."""
        return [_view(rule) for rule in sorted(self._rules(), key=lambda rule: (rule.repository, rule.made_at))]

    async def remove(self, rule_id: str) -> None:
        """Remove a rule, which also invalidates the tokens of its jobs. Raises NotFoundError."""
        found = await self._tables.access_trust.get(rule_id)
        if found.value is None:
            raise NotFoundError(f"there is no rule {rule_id}", fix="zlayer access trust ls")
        deletions = [self._tables.access_trust.op_delete(rule_id)]
        if not any(rule.issuer == found.value.issuer and rule.id != rule_id for rule in self._rules()):
            deletions.append(self._tables.access_issuers.op_delete(found.value.issuer))
        await self._cache.write(self._tables, (), deletions)

    async def find(self, id_token: str, deployment: str) -> TrustedJob:
        """Return the rule for a CI job. Raises UnauthorizedError, UnreachableError.

        The rule then accepts no other repository, not even one that gets the same name later.
        """
        unverified = read_id_token(id_token)
        rules = [rule for rule in self._rules() if rule.issuer == unverified.issuer]
        if not rules:
            raise UnauthorizedError(
                "the CI's ID token is refused",
                why=f"its claim iss is {unverified.issuer[:100]!r}; no rule names this issuer",
                fix="on a server: zlayer access trust add",
            )
        keys = await self._keys.find(unverified.issuer, unverified.key_id)
        job = check_id_token(id_token, keys, rules, ci_audience(self.cluster), deployment, self._clock.now())
        if job.rule.repository_id:
            return job
        table = self._tables.access_trust
        found = self._cache.find(table, job.rule.id)
        if found.value == job.rule:
            pinned = msgspec.structs.replace(job.rule, repository_id=job.repository_id)
            if await self._cache.write(self._tables, (table.compare(found),), (table.op_put(pinned.id, pinned),)):
                return job._replace(rule=pinned)
        return await self.find(id_token, deployment)  # another login was faster, or the rule was changed

    def _rules(self) -> Sequence[TrustRecord]:
        return [record.value for record in self._cache.snapshot(self._tables.access_trust, partial=True).values()]


def _subject(rule: TrustRecord) -> tuple[object, ...]:
    return (
        rule.provider,
        rule.issuer,
        rule.repository.lower(),
        rule.branch,
        rule.deployment,
        rule.workflow,
        rule.previews,
        rule.events,
    )


def _view(rule: TrustRecord) -> TrustView:
    return TrustView(**{name: getattr(rule, name) for name in TrustView.__struct_fields__})
