"""Targets for backups of services' data, and the restic repositories there."""

from collections.abc import Awaitable, Callable, Sequence

import msgspec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from zlayer.base.clock import Clock
from zlayer.data.backups.branches_core import describe_branch
from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.deployment import BackupPolicy
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.model.storage.data import (
    CLUSTER_REPOSITORY,
    NO_TARGET,
    BackupTarget,
    Repository,
    TargetRecord,
    TargetRequest,
    check_target,
    repository_address,
)
from zlayer.model.storage.generations import Generation, Stamp
from zlayer.model.storage.lineage_core import Branch, Lineage
from zlayer.security.keys import SealingKey
from zlayer.store import CLUSTER, Record, Tables, WatchCache

PASSWORD_BYTES = 32
_NO_DATA = Generation()
ADD_TARGET = "zlayer backup target add NAME ADDRESS"


def repository_password(recovery_key: SealingKey, name: str) -> str:
    """Return the password of a repository, derived from the recovery key (HKDF, RFC 5869).

    So the recovery key opens all repositories, and a node that knows one password cannot open others.
    """
    kdf = HKDF(SHA256(), PASSWORD_BYTES, salt=None, info=b"zlayer data " + name.encode())
    return kdf.derive(recovery_key.secret).hex()


class DataTargets:
    """Adds, lists and removes targets.

    `recovery_keys` returns the present recovery key and the earlier ones. `check` writes a test file to a repository
    and returns the time that it took.
    """

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: Sealer,
        clock: Clock,
        recovery_keys: Callable[[], Awaitable[Sequence[SealingKey]]],
        check: Callable[[Repository], Awaitable[float]],
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._recovery_keys = recovery_keys
        self._check = check

    def name_only_backups(self, name: str) -> tuple[str, ...]:
        """Return DEPLOYMENT/SERVICE of the services that have a backup at this target, and at no other one."""
        others = {key[0] for key in self._cache.snapshot(self._tables.data_targets)} - {name}
        backups = self._cache.snapshot(self._tables.data_backups).items()
        places = {("/".join(key[:2]), one.value.target) for key, one in backups if not one.value.is_expired}
        elsewhere = {service for service, target in places if target in others}
        return tuple(sorted(service for service, target in places if target == name and service not in elsewhere))

    def list(self) -> Sequence[BackupTarget]:
        """Return all targets; the first one is the default."""
        return [
            BackupTarget(
                name=record.key[0],
                address=record.value.address,
                added_at=record.value.added_at,
                has_all=record.value.has_all,
                has_images=bool(record.value.has_images),
            )
            for record in self._sorted()
        ]

    @property
    def default_policy(self) -> BackupPolicy | None:
        """How to back up services whose deployment file does not mention backups; None: not at all."""
        names = tuple(record.key[0] for record in self._sorted() if record.value.has_all)
        return BackupPolicy(to=names) if names else None

    @property
    def changed_at(self) -> float:
        """When a target was last added or changed; 0: there is none."""
        records = self._cache.snapshot(self._tables.data_targets).values()
        return max((record.value.changed_at for record in records), default=0.0)

    @property
    def rivals(self) -> Sequence[Branch]:
        """The other branches, by the last listing of each target."""
        found = (one for record in self._sorted() for one in record.value.rivals)
        return list({one.writer: one for one in sorted(found, key=lambda one: one.wrote_at)}.values())

    @property
    def lineage(self) -> Lineage:
        """The cluster's writer and its ancestors."""
        stored = self._cache.find(self._tables.lineage, CLUSTER).value or Lineage()
        listed_at = max((record.value.listed_at for record in self._sorted()), default=stored.heir_at)
        return msgspec.structs.replace(stored, is_forked=bool(self.rivals), is_unlisted=listed_at < stored.heir_at)

    @property
    def keeps_former_keys(self) -> bool:
        """Whether another server may still need an earlier recovery key for the targets."""
        return bool(self._sorted()) and not self.lineage.is_heir(self._clock.now())

    async def describe_keys(self) -> str:
        """Return a text that changes when the repositories need other passwords; empty: no key was ever replaced."""
        keys = await self._recovery_keys()
        return " ".join(key.id for key in (keys if self.keeps_former_keys else keys[:1])) if keys[1:] else ""

    async def settle(self, branch: str) -> str:
        """Declare this cluster's branch to be production, and return a description of the others. Their snapshots
        stay. Raises ConflictError."""
        tables, rivals, now = self._tables, self.rivals, self._clock.now()
        stored = self._cache.find(tables.lineage, CLUSTER)
        lineage = stored.value or Lineage()
        if not rivals:
            raise ConflictError("there is no fork to settle", why="the last listing of each target had no other branch")
        if branch != lineage.writer:
            fix = (
                "type this on the server of that branch, or take its data: zlayer backup restore --from ADDRESS --at ID"
            )
            raise ConflictError(f"this server is of the branch {lineage.writer}, not {branch!r}", fix=fix)
        ended = {one.writer: max(now, one.wrote_at) for one in rivals}
        guards = [tables.lineage.compare(stored), *map(tables.data_targets.compare, self._sorted())]
        writes = [
            tables.lineage.op_put(CLUSTER, msgspec.structs.replace(lineage, supersedes=lineage.supersedes | ended)),
            *(
                tables.data_targets.op_put(one.key, msgspec.structs.replace(one.value, rivals=()))
                for one in self._sorted()
            ),
        ]
        if not await self._cache.write(tables, guards, writes):
            raise ConflictError("a target is being changed", fix="try again")
        return " and ".join(map(describe_branch, rivals))

    async def put(self, name: str, request: TargetRequest) -> BackupTarget:
        """Test a target, and store it only if the test passes. Raises InvalidError, DataBackupError,
        NotFoundError."""
        if not request.address and not request.credentials:
            known = self._find(name)
            request = msgspec.structs.replace(request, address=known.value.address, credentials=self._unseal(known))
        check_target(name, request)
        took_s = await self._check(await self._repository(request.address, request.credentials, CLUSTER_REPOSITORY))
        records = self._tables.data_targets
        stored = await records.get(name)
        now = self._clock.now()
        added_at = stored.value.added_at if stored.value is not None else now
        sealed = None
        if request.credentials:
            place = place_of(records.store_key(name), "credentials")
            sealed = self._sealer.seal(msgspec.json.encode(request.credentials), place)
        had_all = stored.value is not None and stored.value.has_all
        has_all = had_all if request.has_all is None else request.has_all
        had_images = stored.value.has_images if stored.value is not None else True
        has_images = had_images if request.has_images is None else request.has_images
        record = TargetRecord(
            address=request.address,
            credentials=sealed,
            added_at=added_at,
            changed_at=now,
            has_all=has_all,
            has_images=has_images,
            is_unlisted=True,
            rivals=stored.value.rivals if stored.value is not None else (),
        )
        if not await self._cache.write(self._tables, (records.compare(stored),), (records.op_put(name, record),)):
            raise ConflictError(f"the target {name} is being changed", fix="try again")
        return BackupTarget(
            name=name,
            address=request.address,
            added_at=added_at,
            took_s=took_s,
            has_all=has_all,
            has_images=bool(has_images),
        )

    async def remove(self, name: str) -> None:
        """Forget a target. Its backups stay there. Raises NotFoundError."""
        record, records = self._find(name), self._tables.data_targets
        if not await self._cache.write(self._tables, (records.compare(record),), (records.op_delete(name),)):
            raise ConflictError(f"the target {name} is being changed", fix="try again")

    async def open(self, name: str, deployment: str, generation: Generation = _NO_DATA) -> tuple[str, Repository]:
        """Return a target's name and the repository of a deployment there; empty `name`: the first target.

        `generation`: of the data that will be stored. Raises NotFoundError, SealError.
        """
        record = self._find(name)
        return record.key[0], await self._repository(
            record.value.address, self._unseal(record), deployment.lower(), generation
        )

    def images_choice(self, name: str) -> bool | None:
        """Return `TargetRecord.has_images`. Raises NotFoundError."""
        return self._find(name).value.has_images

    def _unseal(self, record: Record[TargetRecord]) -> dict[str, str]:
        if record.value.credentials is None:
            return {}
        place = place_of(self._tables.data_targets.store_key(record.key), "credentials")
        return msgspec.json.decode(self._sealer.unseal(record.value.credentials, place), type=dict[str, str])

    async def _repository(
        self, address: str, credentials: dict[str, str], name: str, generation: Generation = _NO_DATA
    ) -> Repository:
        keys, lineage, is_kept = await self._recovery_keys(), self.lineage, self.keeps_former_keys
        password, *former = [repository_password(key, name) for key in keys]
        inherited = next((key for key in keys if 0 < key.made_at <= lineage.writers[-1].since), keys[0])
        return Repository(
            address=repository_address(address, name),
            password=password,
            former_passwords=() if is_kept else tuple(former),
            kept_passwords=tuple(former) if is_kept else (),
            ancestor_password=repository_password(inherited, name) if is_kept and inherited is not keys[0] else "",
            credentials=credentials,
            tags=Stamp(lineage.writer, generation.id, generation.origin).tags,
            # Only what nodes need: each change interrupts their uploads
            lineage=Lineage(
                writers=lineage.writers,
                is_forked=lineage.is_forked and len(lineage.writers) > 1,
                is_unlisted=lineage.is_unlisted,
            ),
            is_read_only=lineage.is_rehearsal,
        )

    def _find(self, name: str) -> Record[TargetRecord]:
        targets = self._sorted()
        if not targets:
            fix = ADD_TARGET.replace("NAME", name or "NAME")
            raise NotFoundError(NO_TARGET, fix=fix)
        for record in targets:
            if name in ("", record.key[0]):
                return record
        raise NotFoundError(
            f"there is no target {name}",
            why=f"there are: {', '.join(record.key[0] for record in targets)}",
            fix=f"if it was removed, add it with the same name: zlayer backup target add {name} ADDRESS",
        )

    def _sorted(self) -> Sequence[Record[TargetRecord]]:
        records = self._cache.snapshot(self._tables.data_targets).values()
        return sorted(records, key=lambda record: (record.value.added_at, record.key))
