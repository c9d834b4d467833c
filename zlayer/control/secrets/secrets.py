"""Creates, grants and deletes the secrets of services. Their values are stored sealed.

Each deploy is guarded by the records of the secrets that it names, and each change here by the record that every deploy
writes: so no running service loses access to its secrets.
"""

import re
import secrets
import string
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.changes import MAX_TRIES, conflict_error
from zlayer.control.secrets.secrets_core import (
    as_deployed,
    is_superseded,
    login_secrets,
    may_start,
    newest_referenced,
    specs_in_use,
    unused_versions,
    users_of,
)
from zlayer.errors import ConflictError, InvalidError, NotFoundError, SecretRefusedError, TooLargeError
from zlayer.model.deployment import Deployment
from zlayer.model.origins import short_hash
from zlayer.model.plan import SecretChange
from zlayer.model.records import RevisionRecord
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.logins import parse_logins
from zlayer.model.security.sealed import Sealer
from zlayer.model.security.secrets import (
    EVERYONE,
    MAX_SECRET_BYTES,
    SealedSecret,
    SecretRecord,
    SecretRequest,
    SecretValue,
    SecretView,
    StoredVariable,
    refuse_shared_secret,
)
from zlayer.store import (
    ADMISSION,
    Compare,
    Delete,
    Operation,
    Put,
    Tables,
    WatchCache,
    read_sealed_secret,
    version_key,
    views_of,
)

MAX_BYTES = MAX_SECRET_BYTES
MAX_NAME_CHARS = 200
GENERATED_CHARS = 50  # Django warns of a shorter SECRET_KEY
_LOGIN_LINES = "write one line USER:PASSWORD for each user, with the password itself"
_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]*(?:/[A-Za-z0-9_.:-]+)*", re.ASCII)  # as deployment files may write it
_DEPLOYMENT = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{1,61}[A-Za-z0-9]", re.ASCII)


class StagedSecret(msgspec.Struct, frozen=True):
    """A new version that a deploy stores in the transaction of its revision."""

    before: SecretRecord | None
    after: SecretRecord
    writes: Sequence[Operation]  # of the values


class Secrets:
    """The secrets of the cluster. Every call may raise StoreError; those that seal or open values also SealError."""

    def __init__(self, tables: Tables, cache: WatchCache, sealer: Sealer, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock

    async def put(
        self, name: str, asked: SecretRequest, check: Callable[[str, bytes], Awaitable[None]] | None = None
    ) -> tuple[SecretView, bool]:
        """Create, change or grant a secret; return whether it has a new version. An equal value creates none. `check`
        gets the name and the new value of an existing secret, and may refuse the value.

        Raises InvalidError, TooLargeError, NotFoundError (a new secret needs a value), ConflictError (a service that
        uses the secret would lose access).
        """
        _check_name(name)
        value = _value_of(asked)
        grant, revoke = _keys_of(asked.grant), _keys_of(asked.revoke)
        for _ in range(MAX_TRIES):
            no_deploy = await self._guard_deploys()
            stored = await self._tables.secrets.get(name)
            before, now = stored.value, self._clock.now()
            if before is None and value is None:
                raise NotFoundError(f"there is no secret {name}", fix=f"zlayer secret set {name}")
            after = before or SecretRecord(
                name=name, version=newest_referenced(name, self._revision_specs()), made_at=now, changed_at=now
            )
            after = msgspec.structs.replace(after, may_use=tuple(sorted((set(after.may_use) | grant) - revoke)))
            writes: tuple[Operation, ...] = ()
            if value is not None and value != (newest := await self._open_newest(before)):
                self._check_new_logins(name, value)
                if check is not None and newest is not None:
                    await check(name, value)
                after, writes = await self._new_version(after, value)
            if after == before:
                return self._view_of(after), False
            if before is not None:
                self._check_users(before, after)
            guards = (self._tables.secrets.compare(stored), no_deploy)
            put = self._tables.secrets.op_put(name, after)
            new_value = next((write for write in writes if isinstance(write, Put)), None)
            if await self._cache.write(self._tables, guards, [put, *writes], receipt=new_value):
                return self._view_of(after), bool(writes)
        raise conflict_error(f"secret {name}")

    async def stage(
        self,
        spec: Deployment,
        values: Mapping[str, str],
        check: Callable[[str, bytes], Awaitable[None]],
        taken_back: Collection[str] = (),
    ) -> tuple[dict[str, SecretChange], Sequence[StagedSecret]]:
        """Compare the values of a deploy with the stored ones. Return the differences, and what `spec` has to store.

        `taken_back`: the secrets that return to their default. Changes nothing. Raises as `put` does.
        """
        changes, staged = dict[str, SecretChange](), []
        used, now = {name for service in spec.services.values() for name in service.secret_places}, self._clock.now()
        for name, text in values.items():
            _check_name(name)
            if name not in used:
                raise InvalidError(f"the file does not use the secret {name}", fix=f"zlayer secret set {name}")
            value, before = (
                _value_of(SecretRequest(text=text)) or b"",
                self._cache.find(self._tables.secrets, name).value,
            )
            if before is not None:
                if before.may_use != (spec.grantee,):
                    raise refuse_shared_secret(self._view_of(before), spec.grantee)
                kept = await self.read_values(name)
                equal = [version for version in kept if kept[version] == value]
                if before.version in equal:
                    continue
                if equal and is_superseded(before, max(equal), taken_back):
                    changes[name] = "superseded"
                    continue
                if before.version in kept:
                    await check(name, value)
            self._check_new_logins(name, value, spec)
            version = newest_referenced(name, self._revision_specs())
            new = SecretRecord(name=name, version=version, may_use=(spec.grantee,), made_at=now, changed_at=now)
            after, writes = await self._new_version(before or new, value)
            changes[name] = "new" if before is None else "changed"
            staged.append(StagedSecret(before, as_deployed(after), writes))
        return changes, staged

    async def stage_variable(
        self,
        name: str,
        text: str | None,
        variable: StoredVariable | None,
        grantee: str,
        check: Callable[[str, bytes], Awaitable[None]],
    ) -> StagedSecret | None:
        """Return what gives a secret this value, and makes it this variable; None: it is so already. Without `text` or
        `variable`, that part stays. A new secret is granted to `grantee`. Changes nothing. Raises as `put` does."""
        before, now = self._cache.find(self._tables.secrets, name).value, self._clock.now()
        after = before or SecretRecord(
            name=name, version=newest_referenced(name, self._revision_specs()), made_at=now, changed_at=now
        )
        if variable is not None:
            after = msgspec.structs.replace(after, variable=variable, may_use=tuple(sorted({*after.may_use, grantee})))
        writes: tuple[Operation, ...] = ()
        if text is not None and (value := text.encode()) != (newest := await self._open_newest(before)):
            self._check_new_logins(name, value)
            if newest is not None:
                await check(name, value)
            after, writes = await self._new_version(after, value)
        return StagedSecret(before, after, writes) if after != before else None

    async def compare(
        self, spec: Deployment, hashes: Mapping[str, str], taken_back: Collection[str] = ()
    ) -> dict[str, SecretChange]:
        """Return the differences as `stage` does, for `DeployRequest.secret_hashes`."""
        changes: dict[str, SecretChange] = {}
        for name, asked in hashes.items():
            _check_name(name)
            record = self._cache.find(self._tables.secrets, name).value
            kept = await self.read_values(name) if record is not None and record.may_use == (spec.grantee,) else {}
            equal = [version for version in kept if short_hash(name, kept[version].decode(errors="replace")) == asked]
            if record is None or record.version not in equal:
                is_kept = record and equal and is_superseded(record, max(equal), taken_back)
                changes[name] = "superseded" if is_kept else "changed"
        return changes

    async def remove(self, name: str) -> None:
        """Delete a secret with all its versions. Raises NotFoundError, and ConflictError while services use it."""
        for _ in range(MAX_TRIES):
            no_deploy = await self._guard_deploys()
            stored = await self._tables.secrets.get(name)
            if stored.value is None:
                raise NotFoundError(f"there is no secret {name}", fix="zlayer secret ls")
            users = users_of(self._specs_in_use()).get(name, ())
            if users:
                raise ConflictError(
                    f"secret {name} is in use",
                    why=f"{', '.join(users)} could not start without it",
                    fix="remove it from their files and deploy them first",
                )
            values = Delete(self._tables.secret_values.store_key(name) + "/", prefix=True)
            guards = (self._tables.secrets.compare(stored), no_deploy)
            if await self._cache.write(self._tables, guards, (self._tables.secrets.op_delete(name), values)):
                return
        raise conflict_error(f"secret {name}")

    async def list(self) -> Sequence[SecretView]:
        """Return all secrets by name, without their values."""
        versions = await self._version_keys()
        users = users_of(self._specs_in_use())
        records = [record.value for _, record in sorted(self._cache.snapshot(self._tables.secrets).items())]
        return [
            _describe_secret(record, users, is_lost=version_key(record.name, record.version) not in versions)
            for record in records
        ]

    async def read_values(self, name: str) -> dict[int, bytes]:
        """Return the kept values of a secret, by version."""
        versions = [int(version) for _, version in await self._version_keys(name)]
        found = {version: await read_sealed_secret(self._tables, name, version) for version in versions}
        return {version: self.open(sealed) for version, sealed in found.items() if sealed is not None}

    async def check_logins(self, spec: Deployment) -> None:
        """Raise SecretRefusedError if a secret in `auth: {basic: …}` has hashes or no logins.

        Secrets that the deployment may not use are not opened: admission refuses them.
        """
        for name, service in login_secrets(spec).items():
            record = (await self._tables.secrets.get(name)).value
            may_use = record is not None and record.lets_use(spec.key, spec.grantee)
            value = await self._open_newest(record) if record is not None and may_use else None
            if value is not None and (problem := parse_logins(value).problem):
                raise SecretRefusedError(
                    f"{spec.name}/{service} cannot use {name} for logins",
                    why=problem,
                    fix=f"zlayer secret set {name}  # {_LOGIN_LINES}",
                )

    def open(self, sealed: SealedSecret) -> bytes:
        """Return the value of one version."""
        return self._sealer.unseal(sealed.value, sealed.place)

    def generate(self, record: SecretRecord) -> SecretValue:
        """Return a random value for the record's version. Letters and digits need no quoting in URLs, SQL or shells."""
        alphabet = string.ascii_letters + string.digits
        return self._seal(record, "".join(secrets.choice(alphabet) for _ in range(GENERATED_CHARS)).encode())

    # -- helpers -------------------------------------------------------------------------------------------------------

    def _seal(self, record: SecretRecord, value: bytes) -> SecretValue:
        key = self._tables.secret_values.store_key(version_key(record.name, record.version))
        sealed = self._sealer.seal(value, place_of(key, "value"))
        return SecretValue(name=record.name, version=record.version, value=sealed, made_at=record.changed_at)

    async def _new_version(self, before: SecretRecord, value: bytes) -> tuple[SecretRecord, tuple[Operation, ...]]:
        """Return the record with a new version, and the operations that write it and delete unneeded versions."""
        values, name = self._tables.secret_values, before.name
        known = [int(version) for _, version in await self._version_keys(name)]
        version = max([before.version, *known]) + 1  # after an undo, the current version is not the newest
        after = msgspec.structs.replace(before, version=version, is_text=_is_text(value), changed_at=self._clock.now())
        unused = set(unused_versions(name, known, self._revision_specs())) - set(before.deployed)  # senders have them
        deletes = (values.op_delete(version_key(name, old)) for old in sorted(unused))
        return after, (values.op_put(version_key(name, version), self._seal(after, value)), *deletes)

    async def _open_newest(self, record: SecretRecord | None) -> bytes | None:
        if record is None:
            return None
        sealed = await read_sealed_secret(self._tables, record.name, record.version)
        return None if sealed is None else self.open(sealed)

    def _check_new_logins(self, name: str, value: bytes, *asked: Deployment) -> None:
        """Raise ConflictError if an endpoint takes its logins from the secret, and the value has hashes or none."""
        for spec in (
            *(record.value.spec for record in self._cache.snapshot(self._tables.deployments).values()),
            *asked,
        ):
            if (service := login_secrets(spec).get(name)) and (problem := parse_logins(value).problem):
                raise ConflictError(
                    f"{name} cannot have this value",
                    why=f"{spec.name}/{service} uses it for logins, and {problem}",
                    fix=_LOGIN_LINES,
                )

    def _check_users(self, before: SecretRecord, after: SecretRecord) -> None:
        """Raise ConflictError when a service that uses the secret could not start any more."""
        for spec in self._specs_in_use():
            for service in spec.services.values():
                place = service.secret_places.get(after.name)
                if place is None:
                    continue
                if before.lets_use(spec.key, spec.grantee) and not after.lets_use(spec.key, spec.grantee):
                    raise ConflictError(
                        f"{after.name} cannot be revoked from {spec.name}",
                        why=f"{spec.name}/{service.name} uses it",
                        fix="remove it from the file and deploy that first",
                    )
                if after.name in service.text_secrets and before.is_text and not after.is_text:
                    raise ConflictError(
                        f"{after.name} cannot have this value",
                        why=f"it is not text, and {spec.name}/{service.name} uses it in {place}",
                        fix="use it in `files` there, or set a text",
                    )

    async def _guard_deploys(self) -> Compare:
        """Return a guard that fails when a user deploys after `_specs_in_use` was read."""
        admission = await self._tables.admission.get(ADMISSION)
        await self._cache.reached(admission.mod_revision)
        return self._tables.admission.compare(admission)

    async def _version_keys(self, name: str = "") -> set[tuple[str, ...]]:
        """Return the keys of the stored versions, of one secret or of all."""
        values = self._tables.secret_values
        prefix = f"{values.store_key(name)}/" if name else values.prefix
        return {values.parts(item.key) for item in (await self._tables.store.range(prefix)).items}

    def _revision_specs(self) -> Iterator[Deployment]:
        return (record.value.spec for record in self._cache.snapshot(self._tables.revisions).values())

    def _specs_in_use(self) -> Sequence[Deployment]:
        cache, tables = self._cache, self._tables
        revisions: dict[str, dict[int, RevisionRecord]] = {}
        for key, record in cache.snapshot(tables.revisions).items():
            revisions.setdefault(key[0], {})[record.value.revision] = record.value
        deployments = [record.value for record in cache.snapshot(tables.deployments).values()]
        starting = [view.allocation for view in views_of(cache, tables).values() if may_start(view)]
        return tuple(specs_in_use(deployments, revisions, starting))

    def _view_of(self, record: SecretRecord) -> SecretView:
        return _describe_secret(record, users_of(self._specs_in_use()), is_lost=False)


def _describe_secret(record: SecretRecord, users: Mapping[str, tuple[str, ...]], *, is_lost: bool) -> SecretView:
    return SecretView(
        name=record.name,
        version=record.version,
        may_use=record.may_use,
        used_by=users.get(record.name, ()),
        made_at=record.made_at,
        changed_at=record.changed_at,
        is_lost=is_lost,
    )


def _check_name(name: str) -> None:
    is_dotted = not {".", ".."}.isdisjoint(name.split("/"))  # clients use such names as paths
    if len(name) > MAX_NAME_CHARS or is_dotted or not _NAME.fullmatch(name):
        raise InvalidError(
            f"{name[:100]!r} is not a valid secret name",
            why=f"names start with a letter and have up to {MAX_NAME_CHARS} letters, digits, _ . - and /",
            fix="examples: db-password, shop/db-password",
        )


def _keys_of(deployments: Sequence[str]) -> set[str]:
    for name in deployments:
        if name != EVERYONE and not _DEPLOYMENT.fullmatch(name):
            raise InvalidError(
                f"{name[:100]!r} is not a valid deployment name",
                fix="use the name from the `deployment:` line of the file",
            )
    return {name.lower() for name in deployments}


def _value_of(asked: SecretRequest) -> bytes | None:
    if asked.text is not None and asked.data is not None:
        raise InvalidError("a secret has one value", why="both text and data were sent", fix="send one of them")
    value = asked.data if asked.text is None else asked.text.encode()
    if value is not None and not value:
        raise InvalidError("the value is empty", why="nothing was changed", fix="send a value")
    if value is not None and len(value) > MAX_BYTES:
        raise TooLargeError(
            "the value is too large for a secret",
            why=f"it has {len(value)} bytes, {MAX_BYTES} are allowed",
            fix="encrypt the data, store it in a volume, and keep only its key as a secret",
        )
    return value


def _is_text(value: bytes) -> bool:
    """Return whether an environment variable can hold the value."""
    try:
        return "\0" not in value.decode()
    except UnicodeDecodeError:
        return False
