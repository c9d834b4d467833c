"""Random sequences of calls behave like a dict with a list of changes; hypothesis prints how to reproduce a failure."""

import asyncio
import shutil
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test
from rig.waiting import DEADLINE_S

from zlayer.base.clock import Clock, ManualClock
from zlayer.config import StoreLimits
from zlayer.errors import CompactedError
from zlayer.store import (
    FIRST_REVISION,
    Delete,
    DeleteResult,
    KeyValue,
    Put,
    Store,
    TxnResult,
    WatchBatch,
    absent,
    exists,
)

MakeStore = Callable[[Path, Clock, StoreLimits], AbstractAsyncContextManager[Store]]

KEYS = st.sampled_from(["a", "a/", "a/1", "a/1/x", "a/2", "a0", "b", "b/é", "b/\U0001f600", "c%2F"])
PREFIXES = st.sampled_from(["a", "a/", "a/1", "b", "b/", "none"])
VALUES = st.binary(max_size=8)
PUTS = st.builds(Put, KEYS, VALUES)
OPERATIONS = st.lists(PUTS | st.builds(Delete, KEYS) | st.builds(Delete, PREFIXES, st.just(True)), max_size=5)


def is_allowed(operations: list[Put | Delete]) -> bool:
    """Return whether a transaction is valid: it may write each key once; deleting a key twice is allowed."""
    puts = [operation.key for operation in operations if isinstance(operation, Put)]
    deletes = [operation for operation in operations if isinstance(operation, Delete)]
    hit = any(key == gone.key or (gone.prefix and key.startswith(gone.key)) for key in puts for gone in deletes)
    return len(puts) == len(set(puts)) and not hit


class Model:
    """A dict with the changes of each revision."""

    def __init__(self) -> None:
        self.live: dict[str, KeyValue] = {}
        self.past: dict[int, dict[str, KeyValue]] = {FIRST_REVISION: {}}
        self.changes: dict[int, list[tuple[str, KeyValue, KeyValue | None]]] = {}
        self.revision = FIRST_REVISION
        self.compacted = 0

    def apply(self, operations: Sequence[Put | Delete]) -> list[int]:
        """Run one transaction; return how many keys each operation deleted (0 for a put)."""
        changes: list[tuple[str, KeyValue, KeyValue | None]] = []
        revision = self.revision + 1
        counts = []
        for operation in operations:
            hits: list[str] = []
            match operation:
                case Put(key, value):
                    old = self.live.get(key)
                    created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
                    self.live[key] = KeyValue(key, value, created, revision, version)
                    changes.append(("put", self.live[key], old))
                case Delete(key, prefix):
                    hits = sorted((k for k in self.live if k == key or (prefix and k.startswith(key))), key=str.encode)
                    for hit in hits:
                        changes.append(("delete", KeyValue(hit, b"", 0, revision, 0), self.live.pop(hit)))
            counts.append(len(hits))
        if changes:
            self.revision = revision
            self.changes[revision] = changes
        self.past[self.revision] = dict(self.live)
        return counts


class StoreMachine(RuleBasedStateMachine):
    make_store: MakeStore  # this and the next attribute are set by the test
    tells_previous: bool

    @initialize()
    def start(self) -> None:
        self.runner = asyncio.Runner()
        self.folder = Path(tempfile.mkdtemp(prefix="zt-store-"))
        self.model = Model()
        self.runner.run(self._open())

    async def _open(self) -> None:
        self.context = type(self).make_store(self.folder, ManualClock(), StoreLimits())
        self.store = await self.context.__aenter__()

    async def _close(self) -> None:
        await self.context.__aexit__(None, None, None)

    def teardown(self) -> None:
        if hasattr(self, "runner"):
            try:
                self.runner.run(self._close())
            finally:
                self.runner.close()
                shutil.rmtree(self.folder)

    @rule(operations=OPERATIONS.filter(is_allowed))
    def txn(self, operations: list[Put | Delete]) -> None:
        async def run() -> TxnResult:
            return await self.store.txn((), operations)

        result = self.runner.run(run())
        counts = [response.deleted if isinstance(response, DeleteResult) else 0 for response in result.responses]
        assert counts == self.model.apply(operations)
        assert result.revision == self.model.revision

    @rule(key=KEYS, then=PUTS, orelse=PUTS, wants=st.booleans())
    def guarded(self, key: str, then: Put, orelse: Put, wants: bool) -> None:
        async def run() -> TxnResult:
            return await self.store.txn([exists(key) if wants else absent(key)], [then], [orelse])

        expected = (key in self.model.live) is wants
        self.model.apply([then if expected else orelse])
        assert self.runner.run(run()).succeeded is expected

    @rule(key=KEYS, value=VALUES, shift=st.integers(-1, 1))
    def put_if(self, key: str, value: bytes, shift: int) -> None:
        found = self.model.live.get(key)
        now = found.mod_revision if found else 0
        guess = max(0, now + shift)
        assert self.runner.run(self._put_if(key, value, guess)) is (guess == now)
        if guess == now:
            self.model.apply([Put(key, value)])

    async def _put_if(self, key: str, value: bytes, revision: int) -> bool:
        return await self.store.put(key, value, if_revision=revision)

    @rule(share=st.floats(0, 1))
    def compact(self, share: float) -> None:
        target = int(self.model.revision * share)

        async def run() -> None:
            await self.store.compact(target)

        self.runner.run(run())
        self.model.compacted = max(self.model.compacted, target)

    @rule()
    def restart(self) -> None:
        self.runner.run(self._close())
        self.runner.run(self._open())

    @rule(prefix=PREFIXES | st.just(""), limit=st.integers(1, 4))
    def pages(self, prefix: str, limit: int) -> None:
        async def run() -> list[KeyValue]:
            items: list[KeyValue] = []
            after: str | None = None
            while True:
                page = await self.store.range(prefix, limit=limit, after=after)
                items += page.items
                if not page.more:
                    return items
                after = items[-1].key

        expected = sorted((kv for key, kv in self.model.live.items() if key.startswith(prefix)), key=_by_key)
        assert self.runner.run(run()) == expected

    @rule(share=st.floats(0, 1))
    def past(self, share: float) -> None:
        revision = max(FIRST_REVISION, int(self.model.revision * share))

        async def run() -> list[KeyValue] | None:
            try:
                return list((await self.store.range("", revision=revision)).items)
            except CompactedError:
                return None

        expected = sorted(self.model.past[revision].values(), key=_by_key) if revision >= self.model.compacted else None
        assert self.runner.run(run()) == expected

    @rule(prefix=PREFIXES | st.just(""))
    def watch(self, prefix: str) -> None:
        start = self.model.compacted + 1
        expected = {
            revision: [
                (kind, kv, previous if self.tells_previous else None)
                for kind, kv, previous in changes
                if kv.key.startswith(prefix)
            ]
            for revision, changes in self.model.changes.items()
            if revision >= start
        }
        expected = {revision: changes for revision, changes in expected.items() if changes}

        async def run() -> list[WatchBatch]:
            async with asyncio.timeout(DEADLINE_S), self.store.watch(prefix, from_revision=start) as batches:
                return [await anext(batches) for _ in expected]

        received = self.runner.run(run())
        assert {
            batch.revision: [(event.kind, event.kv, event.previous) for event in batch.events] for batch in received
        } == expected

    @invariant()
    def same(self) -> None:
        async def run() -> tuple[list[KeyValue], int]:
            return list((await self.store.range("")).items), await self.store.revision()

        if hasattr(self, "runner"):
            assert self.runner.run(run()) == (sorted(self.model.live.values(), key=_by_key), self.model.revision)


def _by_key(kv: KeyValue) -> bytes:
    return kv.key.encode()


def test_any_sequence_of_calls_behaves_like_a_dict(make_store: MakeStore, request: pytest.FixtureRequest) -> None:
    is_etcd = "etcd" in request.node.callspec.id
    own = {"make_store": staticmethod(make_store), "tells_previous": not is_etcd}
    machine = type("Machine", (StoreMachine,), own)
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=15 if is_etcd else 40,
            stateful_step_count=30,
            deadline=None,
            suppress_health_check=[HealthCheck.too_slow],
        ),
    )
