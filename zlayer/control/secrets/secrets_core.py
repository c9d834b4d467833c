"""Decides which version of a secret a service uses, and who may use a secret. Pure; secret values never get here.

A revision contains the versions of its secrets, as it contains the digests of its images: a new version is a change of
the service like any other. rollback_values_core.py decides which values a rollback restores.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from zlayer.control.rollout.deployment_core import last_good
from zlayer.errors import SecretRefusedError
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.deployment import Deployment, environment_deployment
from zlayer.model.edge.http_rules import BasicAuth
from zlayer.model.previews import PREVIEW
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.security.secrets import SecretRecord, describe_preview_readers, generated_prefix
from zlayer.model.storage.roles import find_original, treatment_of
from zlayer.model.storage.stored_passwords import live_passwords

KEPT_VERSIONS = 3  # always kept, even if no revision names them: a revision that does may be about to be written
_KNOWN_DEPLOYS = 32  # more than the kept revisions

_RANDOM = "  # with --random, `secret set` generates a value"


def with_versions(spec: Deployment, secrets: Mapping[str, SecretRecord]) -> Deployment:
    """Return `spec` with the newest version of each secret that it names. Raises SecretRefusedError."""
    check_secrets(spec, secrets)
    services = {
        name: msgspec.structs.replace(
            service,
            secrets={secret: secrets[secret].version for secret in service.secret_places},
            live_passwords=live_passwords(spec, service),
        )
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


def plan_generated(
    spec: Deployment, existing: Collection[str], revisions: Iterable[Deployment], now: float
) -> list[SecretRecord]:
    """Return the records of the deployment's generated secrets that do not exist yet."""
    missing = [name for name in spec.generated if name not in existing]
    specs = list(revisions) if missing else []
    versions = {name: newest_referenced(name, specs) + 1 for name in missing}
    return [
        SecretRecord(name=name, version=version, rolled=version, may_use=(spec.key,), made_at=now, changed_at=now)
        for name, version in versions.items()
    ]


def check_secrets(spec: Deployment, secrets: Mapping[str, SecretRecord]) -> None:
    """Raise SecretRefusedError, which lists every secret that the deployment cannot use, with the fix."""
    problems: dict[str, tuple[str, str]] = {}  # secret → reason why it cannot be used, and the fix
    for name, service in spec.services.items():
        for secret, place in service.secret_places.items():
            record = secrets.get(secret)
            source = find_original(service)  # a copy may use what its original may use
            user = source if source and record is not None and record.lets(source.lower()) else spec.name
            grantee = spec.grantee if spec.branch else user
            problem = _find_problem(secret, record, user, grantee, in_text=secret in service.text_secrets)
            if problem is not None and spec.branch and secret.startswith(generated_prefix(spec.base)):
                own = secret.removeprefix(generated_prefix(spec.base))
                problem = problem[0], f"write $R:{own} for a value of its own; {secret} is production's"
            elif problem is not None and record is not None and not record.lets_use(user.lower(), grantee.lower()):
                problem = problem[0], _advise_on_grant(spec, record, problem[1])
            if problem is not None:
                problems.setdefault(secret, (f"{problem[0]} (services.{name}.{place})", problem[1]))
    if problems:
        raise SecretRefusedError(
            f"{spec.name} cannot use {' and '.join(problems)}",
            why="; ".join(why for why, _ in problems.values()),
            fix="; ".join(fix for _, fix in problems.values()) + ("" if problems.keys() <= secrets.keys() else _RANDOM),
        )


def _find_problem(
    name: str, secret: SecretRecord | None, deployment: str, grantee: str, *, in_text: bool
) -> tuple[str, str] | None:
    if secret is None:
        return f"there is no secret {name}", f"zlayer secret set {name} --grant {grantee}"
    if not secret.lets_use(deployment.lower(), grantee.lower()):
        return f"{name} is not granted to {grantee}", f"zlayer secret grant {name} {grantee}"
    if in_text and not secret.is_text:
        return f"{name} is not text, and a text cannot contain it", f"use {name} in `files`, as `secret: {name}`"
    return None


def _advise_on_grant(spec: Deployment, secret: SecretRecord, command: str) -> str:
    """Return the fix for a secret that is not granted. If `command` would let previews read the value of another
    deployment, the fix starts with the safe way, and says what the grant exposes."""
    name, readers = secret.name, describe_preview_readers(secret.name)
    otherwise = f"or, if you accept that {readers}: {command}"
    if spec.branch and secret.lets(spec.base.lower()):
        return (
            f"give previews their own value in place of {name}: `${{URL:SERVICE}}` for a database, which in a compose "
            f"project has the password in .env.{PREVIEW}; else `$R:NAME`, or another secret in "
            f"environments.{PREVIEW}.services. It is production's: after a grant to {spec.grantee}, {readers}"
        )
    if spec.branch:
        return f"write `$R:NAME` or another secret in environments.{PREVIEW}.services; {otherwise}"
    if environment_deployment(spec.base or spec.name, PREVIEW).lower() in secret.may_use:
        return f"give {spec.name} another secret; {otherwise}"
    return command


def login_secrets(spec: Deployment) -> dict[str, str]:
    """Return the secrets in `auth: {basic: …}`, each with a service that names it."""
    return {
        endpoint.auth.secret: service.name
        for service in spec.services.values()
        for endpoint in service.endpoints
        if isinstance(endpoint.auth, BasicAuth)
    }


def uses_older_version(spec: Deployment, name: str, version: int) -> bool:
    """Return whether a service uses an older version of the secret than `version`."""
    return any(service.secrets.get(name, version) < version for service in spec.services.values())


def with_version(spec: Deployment, name: str, version: int) -> Deployment:
    """Return `spec` with this version of the secret wherever a service uses an older one."""
    services = {
        key: msgspec.structs.replace(service, secrets={**service.secrets, name: version})
        if service.secrets.get(name, version) < version
        else service
        for key, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


def restored_secrets(
    before: Deployment, earlier: RevisionRecord, secrets: Mapping[str, SecretRecord], others: Iterable[Deployment]
) -> Iterator[SecretRecord]:
    """Yield the records that make the values of an earlier revision current, when it replaces `before`. Otherwise the
    next deploy would use the undone values again. A value stays current while one of the `others` runs with it."""
    used, restored = versions_of([before]), versions_of([earlier.spec])
    elsewhere = versions_of(other for other in others if other.key != before.key)
    for name in sorted(restored.keys() & secrets.keys()):
        secret, version = secrets[name], restored[name]
        is_undone = used.get(name) == secret.version != version and elsewhere.get(name) != secret.version
        if is_undone and secret.made_at <= earlier.created_at:  # else the earlier value was deleted with its secret
            yield msgspec.structs.replace(secret, version=version, rolled=version)


def versions_of(specs: Iterable[Deployment]) -> dict[str, int]:
    """Return the newest version of each secret that services use. Standbys and restored copies do not count."""
    services = [service for spec in specs if treatment_of(spec).has_own_settings for service in spec.services.values()]
    return dict(sorted(pair for one in services for pair in one.secrets.items()))


def may_start(view: AllocationView) -> bool:
    """Return whether containers of the allocation may still be created: not while it drains, nor after its run has
    ended."""
    allocation = view.allocation
    has_ended = bool(allocation.run) and view.status is not None and view.status.phase == "stopped"
    return allocation.desired != "stopped" and allocation.draining_since is None and not has_ended


def changed_secrets(before: Deployment, after: Deployment) -> tuple[str, ...]:
    """Return the secrets of which a service would get another version."""
    pairs = [
        (before.services[name].secrets, service.secrets)
        for name, service in after.services.items()
        if name in before.services
    ]
    return tuple(sorted({name for old, new in pairs for name in new if old.get(name, new[name]) != new[name]}))


def specs_in_use(
    deployments: Iterable[DeploymentRecord],
    revisions: Mapping[str, Mapping[int, RevisionRecord]],
    allocations: Collection[Allocation],
) -> Iterator[Deployment]:
    """Yield the specs that containers may be created from now or after a roll-back. `revisions`: by deployment's key.
    `allocations`: those that may start."""
    running: dict[tuple[str, int], set[str]] = {}
    for allocation in allocations:
        running.setdefault((allocation.deployment.lower(), allocation.revision), set()).add(allocation.service)
    for record in deployments:
        yield record.spec
        kept = revisions.get(record.spec.key, {})
        current, good = kept.get(record.revision), last_good(record, kept)
        if good is not None and (current is None or not current.good):
            yield good.spec
        for number, revision in kept.items():  # an unchanged database keeps its first revision for good
            if names := running.get((record.spec.key, number)):
                services = {name: one for name, one in revision.spec.services.items() if name in names}
                yield msgspec.structs.replace(revision.spec, services=services)


def users_of(specs: Iterable[Deployment]) -> dict[str, tuple[str, ...]]:
    """Return, by secret, DEPLOYMENT/SERVICE of all services that use it."""
    users: dict[str, set[str]] = {}
    for spec in specs:
        for service in spec.services.values():
            for secret in service.secret_places:
                users.setdefault(secret, set()).add(f"{spec.name}/{service.name}")
    return {secret: tuple(sorted(names)) for secret, names in users.items()}


def newest_referenced(name: str, specs: Iterable[Deployment]) -> int:
    """Return the newest version that a revision references; 0: none. A secret that is created again continues after it,
    so that a version number never gets a second value."""
    return max((service.secrets.get(name, 0) for spec in specs for service in spec.services.values()), default=0)


def unused_versions(name: str, known: Sequence[int], specs: Iterable[Deployment]) -> tuple[int, ...]:
    """Return the versions of a secret that nothing can restore. `specs`: of every kept revision."""
    referenced = {service.secrets.get(name, 0) for spec in specs for service in spec.services.values()}
    return tuple(version for version in sorted(known)[:-KEPT_VERSIONS] if version not in referenced)


def as_deployed(secret: SecretRecord) -> SecretRecord:
    """Return the record with the note that its version has come with a deploy."""
    return msgspec.structs.replace(secret, deployed=(*secret.deployed, secret.version)[-_KNOWN_DEPLOYS:])


def as_confirmed(secret: SecretRecord) -> SecretRecord:
    """Return the record as if an operator had stored its version, which supersedes those of earlier deploys."""
    earlier = tuple(version for version in secret.deployed if version != secret.version)
    return msgspec.structs.replace(secret, deployed=earlier or secret.deployed)


def is_superseded(secret: SecretRecord, version: int, taken_back: Collection[str]) -> bool:
    """Return whether an operator has replaced this version by hand, so that a deploy must not bring its value back."""
    if secret.name in taken_back and not secret.is_rotated:
        return False
    return version < secret.version and not {version + 1, secret.version} <= set(secret.deployed)
