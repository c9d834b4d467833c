"""Writes changes of the desired state: a pure function decides over the stored records, and its result is written if
these are still the same; else the function decides again.

The functions are in operator_actions.py, revisions.py and job_requests.py. The retries, the order among concurrent
requests and the events are here.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Generic, TypeAlias, TypeVar

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.errors import ConflictError, NotFoundError, PreconditionFailedError
from zlayer.model.deployment import Service
from zlayer.model.records import Decision, DeploymentRecord
from zlayer.store import ADMISSION, Compare, Found, Operation, Record, Records, Tables, WatchCache

T = TypeVar("T")

ANY_REVISION = -1  # as `if_revision`: any revision, but the deployment must exist
MAX_TRIES = 8  # in conflicts with other writers; each try starts from what the other writer wrote


class StoredState(msgspec.Struct, frozen=True, kw_only=True):
    """What a decision is based on: the records of one revision of the store, and the time."""

    tables: Tables
    cache: WatchCache
    config: Config
    now: float

    def find(self, records: Records[T], *key: str) -> Found[T]:
        """Return a record or its absence. `records.compare` creates a transaction's guard from either."""
        return self.cache.find(records, *key)

    def deployment(self, name: str, if_revision: int | None = None) -> Record[DeploymentRecord]:
        """Return a deployment's record. Raises NotFoundError, PreconditionFailedError."""
        record = self.cache.snapshot(self.tables.deployments).get((name.lower(),))
        if record is None:
            raise NotFoundError(f"there is no deployment {name}", fix="to list all: zlayer status")
        check_revision(record.value, name, if_revision)
        return record

    def replicas(self, *deployments: str) -> int:
        """Return how many replicas the deployments are to have in total."""
        keys = {name.lower() for name in deployments}
        return sum(
            record.value.wanted for key, record in self.cache.snapshot(self.tables.scale).items() if key[0] in keys
        )

    def free_addresses(self, deployment: str) -> int | None:
        """Return how many containers of the deployment the nodes have addresses for, beside the replicas of all others;
        None: no node is known yet."""
        nodes, deployments = self.cache.snapshot(self.tables.nodes), self.cache.snapshot(self.tables.deployments)
        others = (
            key for (key,), record in deployments.items() if key != deployment.lower() and not record.value.deleting
        )
        return len(nodes) * self.config.scheduler.addresses_of_node - self.replicas(*others) if nodes else None


class Change(msgspec.Struct, Generic[T], frozen=True, kw_only=True):
    """What to write if all `guards` hold, and the answer to return then. Without writes, the answer is returned at
    once."""

    answer: T
    guards: Sequence[Compare] = ()
    writes: Sequence[Operation] = ()
    decisions: Sequence[Decision] = ()


Decide: TypeAlias = Callable[[StoredState], Change[T]]


class ChangeWriter:
    """Writes changes one after another, since concurrent changes of the same record would conflict until their tries
    are used up."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._lock = asyncio.Lock()

    def read(self) -> StoredState:
        """Return the stored state that a decision would be based on now."""
        return StoredState(tables=self._tables, cache=self._cache, config=self._config, now=self._clock.now())

    async def change(self, subject: str, decide: Decide[T]) -> T:
        """Write what `decide` returns, and return its answer once the cache shows the change. `subject`: for errors,
        "deployment shop".

        Raises what `decide` raises, StoreUnavailableError, and ConflictError after too many conflicts.
        """
        for _ in range(MAX_TRIES):
            async with self._lock:
                change = decide(self.read())
                has_writes = bool(change.writes or change.decisions)
                if await (self.write(change) if has_writes else self._has_seen_all_deploys()):
                    return change.answer
        raise conflict_error(subject)

    async def _has_seen_all_deploys(self) -> bool:
        """Ask the store, and wait until the cache has its last deploy. Without this, a server that is cut off would
        report "nothing to change" from its outdated records."""
        known = self._cache.revision
        last = await self._tables.admission.get(ADMISSION)
        await self._cache.reached(last.mod_revision)
        return last.mod_revision <= known

    async def write(self, change: Change[T]) -> bool:
        """Write a change and return when the cache shows it. False: a guard failed, and the cache shows the other
        writer's change."""
        events = [*map(self._tables.op_put_decision, change.decisions)]
        writes, receipt = [*change.writes, *events], events[0] if events else None
        return not writes or await self._cache.write(self._tables, change.guards, writes, receipt=receipt) > 0


def conflict_error(subject: str) -> ConflictError:
    """Return the error for `MAX_TRIES` conflicts in a row."""
    return ConflictError(
        f"{subject} could not be changed",
        why=f"others changed the same records at the same time, {MAX_TRIES} times in a row",
        fix="try again",
    )


def require_service(record: DeploymentRecord, name: str) -> Service:
    """Return the service as it is declared. Raises NotFoundError, which lists the services."""
    service = record.spec.services.get(name)
    if service is None:
        raise NotFoundError(
            f"{record.spec.name} has no service {name}",
            why=f"its services: {', '.join(sorted(record.spec.services)) or 'none'}",
            fix="name one of them",
        )
    return service


def check_revision(record: DeploymentRecord | None, name: str, if_revision: int | None) -> None:
    """Raise PreconditionFailedError when the deployment is not at `if_revision` (0: new, None: any)."""
    current = record.revision if record is not None else 0
    if if_revision is not None and if_revision != current and not (current and if_revision == ANY_REVISION):
        raise PreconditionFailedError(
            f"deployment {name} is at revision {current}, not {if_revision}"
            if current
            else f"there is no deployment {name}",
            why="it was changed after you read it",
            fix="read it again, then send the change with the new revision",
        )


def check_not_deleting(record: DeploymentRecord) -> None:
    """Raise ConflictError when the deployment is being deleted."""
    if record.deleting:
        raise ConflictError(
            f"deployment {record.spec.name} is being deleted",
            why="its replicas are still draining or stopping",
            fix="wait until `zlayer status` no longer lists it, then deploy again",
        )
